//! TLS termination for a server, with a certificate from files that may change.
//!
//! The handshake is part of the connection's own task, so a slow client does not delay other
//! clients.
//!
//! A port may accept both clear text and TLS. The first byte tells them apart (RFC 8446, section
//! 5.1), and the handler learns the [`ConnectionTransport`].

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use callboard_base::sockets::{TcpListener, TcpStream};
use callboard_base::tasks::{TaskKind, Tasks};
use callboard_config::ServerCertificate;
use callboard_util::text;
use futures_util::future::BoxFuture;
use parking_lot::RwLock;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::Accept;
pub use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::crypto::ring::sign;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::server::{ClientHello, ResolvesServerCert};
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::rustls::{self, ServerConfig};
use tokio_rustls::server::TlsStream;

use super::stream::{AcceptConnections, ConnectionTransport, ServerStream};

/// How often the files are read again.
const RELOAD_INTERVAL: Duration = Duration::from_secs(30);
/// The first byte of a TLS connection. No HTTP request begins with it.
const HANDSHAKE_RECORD: u8 = 22;

/// Why a server has no certificate.
#[derive(Debug, thiserror::Error)]
pub enum CertificateError {
    /// This file cannot be read.
    #[error("{path}: {why}", path = .0.display(), why = .1)]
    File(PathBuf, io::Error),
    /// This file lacks what the text names.
    #[error("{path}: holds no {what} in PEM form", path = .0.display(), what = .1)]
    Content(PathBuf, &'static str),
    /// The key is of an unknown kind, or does not belong to the certificate.
    #[error("the certificate cannot be used: {0}")]
    Unusable(#[from] rustls::Error),
}

/// Creates an acceptor that reloads the certificate files periodically. Connections get the newest
/// usable certificate.
///
/// # Errors
///
/// A file cannot be read, or the key does not belong to the certificate.
pub fn acceptor(files: ServerCertificate, tasks: &Tasks) -> Result<TlsAcceptor, CertificateError> {
    let current = Arc::new(CurrentCertificate(RwLock::new(load_certificate(&files)?)));
    let config = ServerConfig::builder_with_provider(Arc::new(crate::crypto::provider()))
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_cert_resolver(current.clone());

    tasks.spawn(
        TaskKind::Service,
        "certificate",
        reload_periodically(files, current, tasks.clone()),
    );
    Ok(TlsAcceptor::from(Arc::new(config)))
}

/// Checks that the files contain a usable certificate and key.
///
/// # Errors
///
/// As for [`acceptor`].
pub fn check(files: &ServerCertificate) -> Result<(), CertificateError> {
    load_certificate(files).map(drop)
}

async fn reload_periodically(
    files: ServerCertificate,
    current: Arc<CurrentCertificate>,
    tasks: Tasks,
) {
    loop {
        tokio::select! {
            biased;
            () = tasks.stopping() => return,
            () = tokio::time::sleep(RELOAD_INTERVAL) => {}
        }

        match load_certificate(&files) {
            Ok(certified_key) => *current.0.write() = certified_key,
            Err(error) => tracing::warn!(%error, "the last certificate stays in use"),
        }
    }
}

fn load_certificate(files: &ServerCertificate) -> Result<Arc<CertifiedKey>, CertificateError> {
    let read = |path: &PathBuf| match std::fs::read(path) {
        Ok(bytes) => Ok(text::decode_pem(&bytes).into_bytes()),
        Err(error) => Err(CertificateError::File(path.clone(), error)),
    };
    let key = PrivateKeyDer::from_pem_slice(&read(&files.key)?)
        .map_err(|_| CertificateError::Content(files.key.clone(), "private key"))?;
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&read(&files.chain)?).collect();
    let chain = chain.ok().filter(|chain| !chain.is_empty());
    let chain = chain.ok_or(CertificateError::Content(
        files.chain.clone(),
        "certificate",
    ))?;

    let certified_key = CertifiedKey::new(chain, sign::any_supported_type(&key)?);
    certified_key.keys_match()?;
    Ok(Arc::new(certified_key))
}

#[derive(Debug)]
struct CurrentCertificate(RwLock<Arc<CertifiedKey>>);

impl ResolvesServerCert for CurrentCertificate {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.0.read().clone())
    }
}

pub(super) struct TlsListener {
    pub listener: TcpListener,
    pub acceptor: TlsAcceptor,
}

impl AcceptConnections for TlsListener {
    type Stream = TlsConnection;

    async fn next(&self) -> io::Result<(TlsConnection, SocketAddr)> {
        let (stream, client) = self.listener.next().await?;
        Ok((
            TlsConnection::Handshake(Box::new(self.acceptor.accept(stream))),
            client,
        ))
    }
}

/// A listener that accepts TLS and clear text on one port.
pub(super) struct OptionalTlsListener(pub TlsListener);

impl AcceptConnections for OptionalTlsListener {
    type Stream = TlsConnection;

    async fn next(&self) -> io::Result<(TlsConnection, SocketAddr)> {
        let Self(TlsListener { listener, acceptor }) = self;
        let (stream, client) = listener.next().await?;
        let detected = TlsConnection::detect(stream, client.ip(), acceptor.clone());
        Ok((TlsConnection::Detecting(Box::pin(detected)), client))
    }
}

/// Whether both ends of a TCP connection are on this machine.
pub fn is_local_connection(local: IpAddr, peer: IpAddr) -> bool {
    peer.to_canonical().is_loopback() || peer == local
}

/// A connection to a port with a certificate. Its first read or write drives the handshake.
pub(super) enum TlsConnection {
    /// Waits for the first byte.
    Detecting(BoxFuture<'static, TlsConnection>),
    Clear(TcpStream, ConnectionTransport),
    Handshake(Box<Accept<TcpStream>>),
    Open(Box<TlsStream<TcpStream>>),
    Failed,
}

impl TlsConnection {
    async fn detect(stream: TcpStream, client: IpAddr, acceptor: TlsAcceptor) -> Self {
        let is_local = stream
            .local_addr()
            .is_ok_and(|local| is_local_connection(local.ip(), client));
        let first_byte = stream.peek().await;
        match first_byte {
            Some(HANDSHAKE_RECORD) => Self::Handshake(Box::new(acceptor.accept(stream))),
            Some(_) if is_local => Self::Clear(stream, ConnectionTransport::Clear),
            Some(_) => Self::Clear(stream, ConnectionTransport::Exposed),
            None => Self::Failed,
        }
    }

    /// Completes the detection and the handshake, and returns the stream for application data.
    fn poll_open(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Pin<&mut dyn ServerStream>>> {
        ready!(self.poll_transport(cx));
        if let Self::Handshake(handshake) = self {
            match ready!(Pin::new(handshake).poll(cx)) {
                Ok(stream) => *self = Self::Open(Box::new(stream)),
                Err(error) => {
                    *self = Self::Failed;
                    return Poll::Ready(Err(error));
                }
            }
        }

        let stream: &mut dyn ServerStream = match self {
            Self::Clear(stream, _) => stream,
            Self::Open(stream) => &mut **stream,
            Self::Detecting(_) | Self::Handshake(_) | Self::Failed => {
                return Poll::Ready(Err(io::ErrorKind::NotConnected.into()));
            }
        };
        Poll::Ready(Ok(Pin::new(stream)))
    }
}

impl ServerStream for TlsStream<TcpStream> {}

impl ServerStream for TlsConnection {
    fn reset_on_drop(&self) {
        if let Self::Clear(stream, _) = self {
            stream.reset_on_drop();
        }
    }

    fn poll_transport(&mut self, cx: &mut Context<'_>) -> Poll<ConnectionTransport> {
        if let Self::Detecting(detected) = self {
            *self = ready!(detected.as_mut().poll(cx));
        }
        Poll::Ready(if let Self::Clear(_, transport) = self {
            *transport
        } else {
            ConnectionTransport::Tls
        })
    }
}

impl AsyncRead for TlsConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.poll_open(cx))?.poll_read(cx, buf)
    }
}

impl AsyncWrite for TlsConnection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_open(cx))?.poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_open(cx))?.poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_open(cx))?.poll_shutdown(cx)
    }
}
