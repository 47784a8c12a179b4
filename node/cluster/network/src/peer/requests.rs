//! The hook for service invocations between nodes. Their bodies are streamed, so they are plain
//! HTTP requests on the peer port, and not calls on a link.

use std::sync::Arc;

use callboard_types::GatewayIdentity;
use futures_util::future::BoxFuture;
use hyper::body::Incoming;

use crate::mtls::SpiffeId;

/// Serves HTTP requests of other nodes that are not calls. Their bodies are streamed in both
/// directions.
pub trait InvocationHandler: Send + Sync + 'static {
    /// Handles one request. [`caller`] says which app has sent it.
    fn serve(
        &self,
        request: http::Request<Incoming>,
    ) -> BoxFuture<'static, http::Response<tonic::body::Body>>;
}

/// The app whose node has sent an invocation. For calls see [`PeerId::app`](super::PeerId::app).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RequestCaller {
    /// Links are not encrypted: only the request itself names its caller.
    Unproven,
    /// The app that a valid certificate names. `None` if it names no app: then the name in the
    /// request must not be trusted.
    Proven(Option<Arc<SpiffeId>>),
}

/// Returns what the connection has proved about the sender of a request.
///
/// A request that arrived by another route is `Unproven`.
pub fn caller<B>(request: &http::Request<B>) -> RequestCaller {
    request
        .extensions()
        .get()
        .cloned()
        .unwrap_or(RequestCaller::Unproven)
}

/// Returns the proven identity of the sender of a request, if that is an enrolled gateway.
pub fn calling_gateway<B>(request: &http::Request<B>) -> Option<Arc<GatewayIdentity>> {
    request.extensions().get().cloned()
}

/// The path prefix of invocations. The rest of the path is for the app.
pub const INVOKE_PATH: &str = "/callboard.peer.v1.Invoke";
