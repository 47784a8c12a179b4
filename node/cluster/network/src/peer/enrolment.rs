//! The call by which a gateway gets its certificate. It needs no link, because only a node with a
//! certificate gets one.

use std::net::IpAddr;
use std::time::Duration;

use callboard_base::sockets::TcpStream;
use callboard_base::tasks::Tasks;
use callboard_proto::peer::peer_client::PeerClient;
use callboard_proto::peer::{EnrolRequest, GatewayCertificate};
use futures_util::future::BoxFuture;
use http::Uri;
use tokio_util::sync::CancellationToken;
use tonic::{Code, Status};

use super::handshake::HandshakeError;
use super::http2::{self, KeepAlive};
use crate::mtls::SecuredLinks;

/// The timeout of one attempt, including the connection.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum size of a response, in bytes. A chain of three certificates has about 1,500.
const MAX_RESPONSE_BYTES: usize = 64 << 10;

/// Checks the proofs of gateways, and signs their certificates.
pub trait EnrolmentHandler: Send + Sync + 'static {
    /// Handles the request of an unauthenticated client at the address `client`.
    fn enrol(
        &self,
        client: IpAddr,
        request: EnrolRequest,
    ) -> BoxFuture<'_, Result<GatewayCertificate, EnrolmentFailure>>;
}

/// Why a gateway has got no certificate.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EnrolmentFailure {
    /// The node does not accept the proof, or is not of the gateway's cluster.
    #[error("{0}")]
    Refused(String),
    /// The proof was not checked. Another node, or a later attempt, may succeed.
    #[error("{0}")]
    Unavailable(String),
}

impl From<EnrolmentFailure> for Status {
    fn from(failure: EnrolmentFailure) -> Self {
        match failure {
            EnrolmentFailure::Refused(reason) => Status::permission_denied(reason),
            EnrolmentFailure::Unavailable(reason) => Status::unavailable(reason),
        }
    }
}

/// Requests a certificate from the node at `address`. The proof is sent only if `secured` accepts
/// that node as a full member.
///
/// # Errors
///
/// See [`EnrolmentFailure`]. An attempt takes ten seconds at most.
pub async fn request_certificate(
    address: &str,
    secured: &SecuredLinks,
    request: EnrolRequest,
    tasks: &Tasks,
) -> Result<GatewayCertificate, EnrolmentFailure> {
    let cut = CancellationToken::new();
    let _cut_on_return = cut.clone().drop_guard();

    let attempt = connect_and_request(address, secured, request, cut, tasks);
    let result = tokio::time::timeout(ATTEMPT_TIMEOUT, attempt).await;
    result.unwrap_or_else(|_| Err(EnrolmentFailure::Unavailable("no response in time".into())))
}

async fn connect_and_request(
    address: &str,
    secured: &SecuredLinks,
    request: EnrolRequest,
    cut: CancellationToken,
    tasks: &Tasks,
) -> Result<GatewayCertificate, EnrolmentFailure> {
    let stream = TcpStream::connect(address)
        .await
        .map_err(|error| EnrolmentFailure::Unavailable(error.to_string()))?;
    let keep_alive = KeepAlive {
        interval: ATTEMPT_TIMEOUT,
        timeout: ATTEMPT_TIMEOUT,
    };
    let connection = http2::connect(stream, Some(secured), keep_alive, cut, tasks)
        .await
        .map_err(from_handshake_error)?;
    if connection.gateway.is_some() {
        let reason = "the node there is an enrolled gateway, and only storage nodes sign";
        return Err(EnrolmentFailure::Unavailable(reason.to_owned()));
    }

    let mut client = PeerClient::with_origin(connection, Uri::from_static("http://peer"))
        .max_decoding_message_size(MAX_RESPONSE_BYTES);
    match client.enrol(request).await {
        Ok(response) => Ok(response.into_inner()),
        Err(status) if status.code() == Code::PermissionDenied => {
            Err(EnrolmentFailure::Refused(status.message().to_owned()))
        }
        Err(status) => Err(EnrolmentFailure::Unavailable(http2::describe(&status))),
    }
}

fn from_handshake_error(error: HandshakeError) -> EnrolmentFailure {
    match error {
        HandshakeError::Failed(reason) => EnrolmentFailure::Unavailable(reason),
        HandshakeError::Refused(_) => EnrolmentFailure::Refused(
            "its certificate is not accepted. It is in another cluster, its clock is more than a \
             day off, or the cluster's keys were changed: then this gateway needs a new enrolment \
             token or --cluster-authority"
                .to_owned(),
        ),
        HandshakeError::NotEncrypted => EnrolmentFailure::Refused(
            "its cluster does not encrypt its links: gateways enrol only with mTLS".to_owned(),
        ),
    }
}
