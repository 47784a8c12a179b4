//! TLS before a server, with a certificate from files that may change.
//!
//! The handshake is part of the connection's own task, so a slow client does not delay other clients.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use callboard_base::sockets::{TcpListener, TcpStream};
use callboard_base::tasks::{TaskKind, Tasks};
use parking_lot::RwLock;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::rustls::crypto::ring::{default_provider, sign};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::server::{ClientHello, ResolvesServerCert};
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::rustls::{self, ServerConfig};
use tokio_rustls::server::TlsStream;
use tokio_rustls::{Accept, TlsAcceptor};

use super::stream::{AcceptConnections, ServerStream};

/// How often the files are read again.
const READ_EVERY: Duration = Duration::from_secs(30);

/// The files of a server's certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerCertificate {
    /// The certificate, followed by the intermediate ones.
    pub chain: PathBuf,
    /// The private key of the certificate, in PEM form.
    pub key: PathBuf,
}

/// Why a server has no certificate.
#[derive(Debug, thiserror::Error)]
pub enum CertificateError {
    /// This file cannot be read, or is not in PEM form.
    #[error("{path}: {why}", path = .0.display(), why = .1)]
    File(PathBuf, rustls::pki_types::pem::Error),
    /// The key is of an unknown kind, or does not belong to the certificate.
    #[error("the certificate cannot be used: {0}")]
    Unusable(#[from] rustls::Error),
}

impl ServerCertificate {
    /// Reads the files now, and again while the node runs: connections get the newest certificate that can be used.
    ///
    /// # Errors
    ///
    /// A file cannot be read, or the key does not belong to the certificate.
    pub fn acceptor(self, tasks: &Tasks) -> Result<TlsAcceptor, CertificateError> {
        let shown = Arc::new(ShownCertificate(RwLock::new(self.read()?)));
        let config = ServerConfig::builder_with_provider(Arc::new(default_provider()))
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_cert_resolver(shown.clone());
        tasks.spawn(TaskKind::Service, "certificate", self.follow(shown, tasks.clone()));
        Ok(TlsAcceptor::from(Arc::new(config)))
    }

    async fn follow(self, shown: Arc<ShownCertificate>, tasks: Tasks) {
        loop {
            tokio::select! {
                biased;
                () = tasks.stopping() => return,
                () = tokio::time::sleep(READ_EVERY) => {}
            }
            match self.read() {
                Ok(read) => *shown.0.write() = read,
                Err(error) => tracing::warn!(%error, "the last certificate stays in use"),
            }
        }
    }

    fn read(&self) -> Result<Arc<CertifiedKey>, CertificateError> {
        let file = |path: &PathBuf| {
            let path = path.clone();
            move |why| CertificateError::File(path, why)
        };
        let chain = CertificateDer::pem_file_iter(&self.chain).and_then(Iterator::collect);
        let key = PrivateKeyDer::from_pem_file(&self.key).map_err(file(&self.key))?;
        let read = CertifiedKey::new(chain.map_err(file(&self.chain))?, sign::any_supported_type(&key)?);
        read.keys_match()?;
        Ok(Arc::new(read))
    }
}

#[derive(Debug)]
struct ShownCertificate(RwLock<Arc<CertifiedKey>>);

impl ResolvesServerCert for ShownCertificate {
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
        Ok((TlsConnection::Handshake(Box::new(self.acceptor.accept(stream))), client))
    }
}

pub(super) enum TlsConnection {
    Handshake(Box<Accept<TcpStream>>),
    Open(Box<TlsStream<TcpStream>>),
    Failed,
}

impl TlsConnection {
    fn poll_open(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Pin<&mut TlsStream<TcpStream>>>> {
        if let Self::Handshake(handshake) = self {
            match ready!(Pin::new(handshake).poll(cx)) {
                Ok(stream) => *self = Self::Open(Box::new(stream)),
                Err(error) => {
                    *self = Self::Failed;
                    return Poll::Ready(Err(error));
                }
            }
        }
        Poll::Ready(match self {
            Self::Open(stream) => Ok(Pin::new(&mut **stream)),
            Self::Handshake(_) | Self::Failed => Err(io::ErrorKind::NotConnected.into()),
        })
    }
}

impl ServerStream for TlsConnection {}

impl AsyncRead for TlsConnection {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_open(cx))?.poll_read(cx, buf)
    }
}

impl AsyncWrite for TlsConnection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_open(cx))?.poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_open(cx))?.poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_open(cx))?.poll_shutdown(cx)
    }
}
