//! The start of a connection between two nodes: detects TLS and verifies the peer's certificate.
//!
//! When one node encrypts its links and the other does not, both should log that reason. So the
//! dialled node inspects the first byte. If a peer sends plain text to a node that encrypts, the
//! node responds in plain text, with a refusal and nothing else. If a peer sends TLS to a node that
//! does not encrypt, the node responds with a TLS alert that is used for nothing else.
//!
//! A *permissive* node, whose cluster is just switching mTLS on, serves both kinds of peers. It
//! dials with TLS, and retries without TLS if it gets that alert.

use std::io;
use std::sync::Arc;

use callboard_base::sockets::TcpStream;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::{AlertDescription, CertificateError, Error as TlsError};
use tokio_rustls::{TlsAcceptor, TlsConnector, client, server};
use tokio_util::either::Either;

use super::RequestCaller;
use crate::mtls::{CertifiedGateway, SecuredLinks, SpiffeId};

/// First byte of a TLS handshake record. HTTP never begins with it.
const TLS_HANDSHAKE_BYTE: u8 = 22;
/// A TLS record with the fatal alert "no application protocol": links are not encrypted here.
const NOT_ENCRYPTED_ALERT: [u8; 7] = [21, 3, 3, 0, 2, 2, 120];
/// The size of the buffer that consumes the first message of a TLS handshake. If the socket is
/// closed with unread bytes, the peer does not get the alert.
const CLIENT_HELLO_BUFFER_BYTES: usize = 4 << 10;

pub(super) type AcceptedStream = Either<TcpStream, server::TlsStream<TcpStream>>;
pub(super) type DialledStream = Either<TcpStream, client::TlsStream<TcpStream>>;

/// The authentication state of a peer that has dialled this node.
#[derive(Debug, Clone)]
pub(super) enum DiallerAuth {
    /// Links are not encrypted: every peer may talk, and its identity is not proven.
    Open,
    /// The peer has presented a valid certificate, which may name an app.
    Verified {
        app: Option<Arc<SpiffeId>>,
        /// `None` for a full member.
        gateway: Option<CertifiedGateway>,
        chain: Arc<[CertificateDer<'static>]>,
    },
    /// The peer is refused, and is sent nothing but this reason.
    Refused(Arc<str>),
}

impl DiallerAuth {
    /// Returns what the peer's certificate says, if the peer is an enrolled gateway.
    pub fn gateway(&self) -> Option<&CertifiedGateway> {
        match self {
            DiallerAuth::Verified { gateway, .. } => gateway.as_ref(),
            DiallerAuth::Open | DiallerAuth::Refused(_) => None,
        }
    }

    pub fn caller(&self) -> RequestCaller {
        match self {
            DiallerAuth::Verified { app, .. } => RequestCaller::Proven(app.clone()),
            DiallerAuth::Open | DiallerAuth::Refused(_) => RequestCaller::Unproven,
        }
    }
}

/// Why an accepted connection is not served.
#[derive(Debug)]
pub(super) enum RefusedDialler {
    /// The peer has closed the connection or sent no valid TLS.
    Gone,
    /// The peer is refused for this reason.
    Refused(String),
}

/// Performs the handshake on an accepted connection.
pub(super) async fn accept(
    mut stream: TcpStream,
    secured: Option<&SecuredLinks>,
) -> Result<(AcceptedStream, DiallerAuth), RefusedDialler> {
    let first_byte = stream.peek().await.ok_or(RefusedDialler::Gone)?;

    match (secured, first_byte == TLS_HANDSHAKE_BYTE) {
        (None, false) => Ok((Either::Left(stream), DiallerAuth::Open)),
        (None, true) => {
            let alert = async {
                let _ = stream.read(&mut [0; CLIENT_HELLO_BUFFER_BYTES]).await?;
                stream.write_all(&NOT_ENCRYPTED_ALERT).await?;
                stream.shutdown().await
            };
            // The peer may have left. This node logs the reason as well.
            let _ = alert.await;
            Err(RefusedDialler::Refused(
                "it encrypts its links (mTLS), and this cluster does not".to_owned(),
            ))
        }
        (Some(secured), false) if secured.is_permissive() => {
            Ok((Either::Left(stream), DiallerAuth::Open))
        }
        (Some(_), false) => {
            let reason = "this cluster encrypts its links (mTLS), and the node does not encrypt: \
                       give it the cluster's join token (CALLBOARD_JOIN_TOKEN), which `callboard \
                       token` prints";
            Ok((Either::Left(stream), DiallerAuth::Refused(reason.into())))
        }
        (Some(secured), true) => {
            let accepted = TlsAcceptor::from(secured.server()).accept(stream).await;
            let stream = accepted.map_err(|error| match as_tls_error(&error) {
                Some(TlsError::AlertReceived(_)) => RefusedDialler::Refused(
                    "it does not accept the certificate of this node; its own log says why"
                        .to_owned(),
                ),
                Some(_) | None => RefusedDialler::Gone,
            })?;

            let (_, session) = stream.get_ref();
            let chain: Arc<[_]> = session.peer_certificates().unwrap_or_default().into();
            let auth = match secured.verify_client(&chain) {
                Ok(app) => DiallerAuth::Verified {
                    app: app.map(Arc::new),
                    gateway: CertifiedGateway::from_chain(&chain),
                    chain,
                },
                Err(reason) => DiallerAuth::Refused(reason.to_string().into()),
            };
            Ok((Either::Right(stream), auth))
        }
    }
}

/// Why the handshake of an outbound connection failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum HandshakeError {
    /// A later attempt may succeed.
    Failed(String),
    /// One of the two nodes refuses the other for this reason.
    Refused(String),
    /// The other node does not encrypt its links. [`NOT_ENCRYPTED`] has the reason for logs.
    NotEncrypted,
}

pub(super) const NOT_ENCRYPTED: &str = "this node encrypts its links (mTLS), and the cluster \
     there does not: leave out --enable-mtls and the join token, or add --mtls-permissive";

/// Performs the handshake on an outbound connection.
pub(super) async fn connect(
    stream: TcpStream,
    secured: Option<&SecuredLinks>,
) -> Result<DialledStream, HandshakeError> {
    let Some(secured) = secured else {
        return Ok(Either::Left(stream));
    };

    let connected = TlsConnector::from(secured.client())
        .connect(SecuredLinks::server_name(), stream)
        .await;
    connected
        .map(Either::Right)
        .map_err(|error| match as_tls_error(&error) {
            Some(TlsError::InvalidCertificate(CertificateError::Other(reason))) => {
                HandshakeError::Refused(reason.0.to_string())
            }
            Some(
                TlsError::AlertReceived(AlertDescription::NoApplicationProtocol)
                | TlsError::InvalidMessage(_),
            ) => HandshakeError::NotEncrypted,
            Some(_) | None => HandshakeError::Failed(format!("the TLS handshake failed: {error}")),
        })
}

/// Returns the certificates that the dialled node has shown. There are none without TLS.
pub(super) fn dialled_chain(stream: &DialledStream) -> Vec<CertificateDer<'static>> {
    match stream {
        Either::Left(_) => Vec::new(),
        Either::Right(stream) => {
            let (_, session) = stream.get_ref();
            session.peer_certificates().unwrap_or_default().to_vec()
        }
    }
}

fn as_tls_error(error: &io::Error) -> Option<&TlsError> {
    error.get_ref()?.downcast_ref()
}
