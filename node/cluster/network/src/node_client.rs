//! How the actor router and the owners talk to other nodes: send a request, get a response.
//!
//! An error says whether the request may have arrived. A request that was certainly not sent can
//! safely be sent again. One that may have arrived cannot, because it could take effect twice.

use std::time::Duration;

use bytes::Bytes;
use callboard_proto::calls::ActorError;
use callboard_types::NodeId;
use futures_util::future::BoxFuture;

use crate::peer::{Kind, PeerError, PeerRequest, decode_response, encode_request};

pub use crate::peer::MAX_BODY;

/// Why a request has no response.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum LinkError {
    /// The request certainly did not arrive.
    #[error("the node cannot be reached: {0}")]
    NotSent(String),
    /// The request may have arrived.
    #[error("the connection to the node was lost: {0}")]
    Lost(String),
    /// The request arrived and was refused.
    #[error("{text}")]
    Refused {
        /// The reason, for logs.
        text: String,
        /// The error of an owner or a host. `None` if the node had no capacity for the request, or
        /// did not understand it.
        error: Option<ActorError>,
    },
}

impl From<PeerError> for LinkError {
    fn from(error: PeerError) -> Self {
        match error {
            PeerError::NotSent(text) => Self::NotSent(text),
            PeerError::Lost(text) => Self::Lost(text),
            PeerError::TimedOut => Self::Lost("no answer in time".to_owned()),
            PeerError::Refused(failure) => Self::Refused {
                error: failure.actor_error(),
                text: failure.text,
            },
        }
    }
}

/// Sends requests to other nodes. The cluster implements it over links, and tests do so in memory.
pub trait NodeClient: Send + Sync + 'static {
    /// Sends a body and waits for the response, at most for `timeout`. If the future is dropped
    /// early, the request is cancelled where possible.
    fn send(
        &self,
        to: NodeId,
        kind: Kind,
        body: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Bytes, LinkError>>;
}

impl dyn NodeClient {
    /// Sends a request as [`NodeClient::send`] does, and decodes its response. The future does not
    /// hold the request.
    ///
    /// # Errors
    ///
    /// Any [`LinkError`]. A response that cannot be decoded counts as `Lost`.
    pub fn request<'a, R: PeerRequest<L>, L>(
        &'a self,
        to: NodeId,
        request: &R,
        timeout: Duration,
    ) -> impl Future<Output = Result<R::Response, LinkError>> + use<'a, R, L> {
        let (kind, body) = encode_request::<R, L>(request);
        let sent = self.send(to, kind, body, timeout);
        async move { decode_response::<R, L>(sent.await?).map_err(LinkError::from) }
    }
}
