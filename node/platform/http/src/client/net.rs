//! Connections to apps and external endpoints, over TCP or TLS.
//!
//! Each connection counts the bytes that it has written. If no byte of a request was written, it
//! certainly had no effect.

use std::io;
use std::net::{Ipv6Addr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use callboard_base::clock;
use callboard_base::sockets::TcpStream;
use socket2::TcpKeepalive;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};

use super::egress;

/// Detects a server whose machine is gone. HTTP/2 pings are not an option: gRPC servers refuse them
/// at this rate.
const KEEPALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(10))
    .with_interval(Duration::from_secs(5))
    .with_retries(3);

/// The default address of apps.
const LOOPBACK: &str = "127.0.0.1";
/// Callers take a refused connection as proof that the app's process has ended. If the attempt over
/// IPv6 delays that news for longer than this, a new process may have started, so the dial counts as
/// timed out.
const MAX_REFUSAL_AGE: Duration = Duration::from_millis(100);

/// The address of a server, and how to connect to it.
#[derive(Clone)]
pub struct ServerAddress {
    /// A host name or an IP address. An IPv6 address may be in brackets.
    pub host: String,
    /// The TCP port.
    pub port: u16,
    /// The TLS settings, or `None` for plain TCP.
    pub tls: Option<TlsTarget>,
    /// The time limit for connecting, and again for the TLS handshake.
    pub timeout: Duration,
    /// Whether the server is outside the node and its cluster, so that the rules of [`egress`]
    /// apply.
    pub is_external: bool,
}

/// How to begin TLS with a server.
#[derive(Clone)]
pub struct TlsTarget {
    /// The trusted authorities, the client certificate and the protocols to offer.
    pub config: Arc<ClientConfig>,
    /// The name that the server's certificate must have. A host name is also sent in the handshake
    /// (SNI).
    pub name: ServerName<'static>,
}

/// Why no connection could be opened. No byte of a request was written.
#[derive(Debug, thiserror::Error)]
pub enum DialError {
    /// No process listens at this `host:port`.
    #[error("dial tcp {0}: connect: connection refused")]
    Refused(String),
    /// This `host:port` has not responded within [`ServerAddress::timeout`].
    #[error("dial tcp {0}: i/o timeout")]
    Timeout(String),
    /// Any other failure at this `host:port`, for example a name that does not resolve or a
    /// forbidden address.
    #[error("dial tcp {0}: {1}")]
    Io(String, io::Error),
    /// The TLS handshake failed or took too long.
    #[error("tls: {}", tls_text(.0))]
    Tls(io::Error),
}

impl ServerAddress {
    /// Returns `host:port`, with an IPv6 address in brackets.
    pub fn authority(&self) -> String {
        if self.host.contains(':') && !self.host.starts_with('[') {
            format!("[{}]:{}", self.host, self.port)
        } else {
            format!("{}:{}", self.host, self.port)
        }
    }

    /// Opens a connection, with TLS if the address requests it. The meter counts the bytes that are
    /// written to it.
    ///
    /// # Errors
    ///
    /// The errors of [`ServerAddress::connect`], and [`DialError::Tls`] if the handshake fails.
    pub async fn dial(&self) -> Result<(ClientStream, Arc<ByteMeter>), DialError> {
        self.secure(self.connect().await?).await
    }

    /// Begins TLS on a connection to the server, if it needs that.
    ///
    /// # Errors
    ///
    /// [`DialError::Tls`] if the handshake fails or takes too long.
    pub async fn secure(
        &self,
        tcp: TcpStream,
    ) -> Result<(ClientStream, Arc<ByteMeter>), DialError> {
        let Some(tls) = &self.tls else {
            return Ok(ClientStream::plain(tcp));
        };

        let handshake = TlsConnector::from(tls.config.clone()).connect(tls.name.clone(), tcp);
        match tokio::time::timeout(self.timeout, handshake).await {
            Ok(Ok(stream)) => Ok(ClientStream::metered(ClientIo::Tls(Box::new(stream)))),
            Ok(Err(error)) => Err(DialError::Tls(error)),
            Err(_) => Err(DialError::Tls(io::Error::new(
                io::ErrorKind::TimedOut,
                "handshake timeout",
            ))),
        }
    }

    pub(super) async fn resolve(&self) -> io::Result<Vec<SocketAddr>> {
        let host = self.host.trim_start_matches('[').trim_end_matches(']');
        Ok(tokio::net::lookup_host((host, self.port)).await?.collect())
    }

    /// Opens a TCP connection, for requests or only to check the port.
    ///
    /// Some programs that listen on `localhost` use only its IPv6 address (Node.js, Vite). So if
    /// 127.0.0.1 refuses, this tries `[::1]`.
    ///
    /// # Errors
    ///
    /// [`DialError::Refused`], [`DialError::Timeout`], or [`DialError::Io`] for any other failure.
    pub async fn connect(&self) -> Result<TcpStream, DialError> {
        let connect_checked = async |addresses: &[SocketAddr]| {
            if self.is_external {
                egress::check(addresses)?;
            }
            TcpStream::connect(addresses).await
        };
        let connect = async {
            match connect_checked(&self.resolve().await?).await {
                Err(refused)
                    if refused.kind() == io::ErrorKind::ConnectionRefused
                        && self.host == LOOPBACK =>
                {
                    let refused_at = clock::monotonic();
                    let over_ipv6 =
                        connect_checked(&[(Ipv6Addr::LOCALHOST, self.port).into()]).await;
                    if clock::monotonic().saturating_since(refused_at) <= MAX_REFUSAL_AGE {
                        over_ipv6.map_err(|_| refused)
                    } else {
                        over_ipv6.map_err(|_| io::ErrorKind::TimedOut.into())
                    }
                }
                connected => connected,
            }
        };

        match tokio::time::timeout(self.timeout, connect).await {
            Ok(Ok(tcp)) => {
                tcp.keep_alive(&KEEPALIVE);
                Ok(tcp)
            }
            Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => {
                Err(DialError::Refused(self.authority()))
            }
            Ok(Err(error)) => Err(DialError::Io(self.authority(), error)),
            Err(_) => Err(DialError::Timeout(self.authority())),
        }
    }
}

/// Formats a hyper error with its causes. Uses Dapr's text if there is one.
pub fn describe(error: &hyper::Error) -> String {
    if error.is_incomplete_message() {
        return "EOF".to_owned();
    }

    let mut text = error.to_string();
    let mut source = std::error::Error::source(error);
    while let Some(inner) = source {
        // Another node resets the stream with `INTERNAL_ERROR` if a body that it forwards ends
        // early.
        let is_truncation = |error: &h2::Error| {
            error.is_reset() && error.reason() == Some(h2::Reason::INTERNAL_ERROR)
        };
        if inner.downcast_ref().is_some_and(is_truncation) {
            return "unexpected EOF".to_owned();
        }

        let inner_text = match inner.downcast_ref::<std::io::Error>() {
            Some(io) => tls_text(io),
            None => inner.to_string(),
        };
        if !text.contains(&inner_text) {
            text.push_str(": ");
            text.push_str(&inner_text);
        }
        source = inner.source();
    }
    text
}

/// Formats the error of a failed handshake. For a certificate that is not trusted, it is Dapr's
/// text.
fn tls_text(error: &io::Error) -> String {
    use tokio_rustls::rustls::Error as Rustls;
    let inner = error
        .get_ref()
        .and_then(|inner| inner.downcast_ref::<Rustls>());
    match inner {
        Some(error @ Rustls::InvalidCertificate(_)) => {
            format!("failed to verify certificate: {error}")
        }
        Some(error) => error.to_string(),
        None => error.to_string(),
    }
}

/// Counts the bytes of a connection, and records a reset.
#[derive(Debug, Default)]
pub struct ByteMeter {
    written: AtomicU64,
    read: AtomicU64,
    is_reset: AtomicBool,
    /// Whether the next read without data asks the kernel if the other side has closed the
    /// connection. The async runtime would notice that only a little later, especially on a busy
    /// machine.
    checks_eof: AtomicBool,
}

impl ByteMeter {
    pub(crate) fn written(&self) -> u64 {
        self.written.load(Ordering::Relaxed)
    }

    pub(crate) fn read(&self) -> u64 {
        self.read.load(Ordering::Relaxed)
    }

    pub(crate) fn is_reset(&self) -> bool {
        self.is_reset.load(Ordering::Relaxed)
    }

    pub(crate) fn set_eof_check(&self, enabled: bool) {
        self.checks_eof.store(enabled, Ordering::Relaxed);
    }

    fn take_eof_check(&self) -> bool {
        self.checks_eof.swap(false, Ordering::Relaxed)
    }
}

/// An open connection to a server, over TCP or TLS.
pub struct ClientStream {
    io: ClientIo,
    meter: Arc<ByteMeter>,
}

enum ClientIo {
    Tcp(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
}

impl AsyncRead for ClientStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let read = match &mut self.io {
            ClientIo::Tcp(tcp) => Pin::new(tcp).poll_read(cx, buf),
            ClientIo::Tls(tls) => Pin::new(tls).poll_read(cx, buf),
        };
        if let Poll::Ready(result) = &read {
            self.record_read(result, buf.filled().len() - before);
        }

        let has_ended = read.is_pending() && self.meter.take_eof_check() && self.tcp().has_ended();
        // A successful read without data signals the end of the stream.
        if has_ended { Poll::Ready(Ok(())) } else { read }
    }
}

impl AsyncWrite for ClientStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let result = match &mut self.io {
            ClientIo::Tcp(tcp) => Pin::new(tcp).poll_write(cx, buf),
            ClientIo::Tls(tls) => Pin::new(tls).poll_write(cx, buf),
        };
        self.record_write(result)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let result = match &mut self.io {
            ClientIo::Tcp(tcp) => Pin::new(tcp).poll_write_vectored(cx, bufs),
            ClientIo::Tls(tls) => Pin::new(tls).poll_write_vectored(cx, bufs),
        };
        self.record_write(result)
    }

    fn is_write_vectored(&self) -> bool {
        match &self.io {
            ClientIo::Tcp(tcp) => tcp.is_write_vectored(),
            ClientIo::Tls(tls) => tls.is_write_vectored(),
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.io {
            ClientIo::Tcp(tcp) => Pin::new(tcp).poll_flush(cx),
            ClientIo::Tls(tls) => Pin::new(tls).poll_flush(cx),
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.io {
            ClientIo::Tcp(tcp) => Pin::new(tcp).poll_shutdown(cx),
            ClientIo::Tls(tls) => Pin::new(tls).poll_shutdown(cx),
        }
    }
}

impl ClientStream {
    pub(super) fn plain(tcp: TcpStream) -> (Self, Arc<ByteMeter>) {
        Self::metered(ClientIo::Tcp(tcp))
    }

    fn metered(io: ClientIo) -> (Self, Arc<ByteMeter>) {
        let meter = Arc::new(ByteMeter::default());
        (
            Self {
                io,
                meter: meter.clone(),
            },
            meter,
        )
    }

    /// Returns the certificates that the server has shown. There are none without TLS.
    pub(super) fn server_certificates(&self) -> &[CertificateDer<'static>] {
        match &self.io {
            ClientIo::Tcp(_) => &[],
            ClientIo::Tls(tls) => {
                let (_tcp, session) = tls.get_ref();
                session.peer_certificates().unwrap_or_default()
            }
        }
    }

    fn tcp(&self) -> &TcpStream {
        match &self.io {
            ClientIo::Tcp(tcp) => tcp,
            ClientIo::Tls(tls) => {
                let (tcp, _session) = tls.get_ref();
                tcp
            }
        }
    }

    fn record_read(&self, result: &io::Result<()>, bytes: usize) {
        let is_reset = result
            .as_ref()
            .is_err_and(|error| error.kind() == io::ErrorKind::ConnectionReset);
        if bytes > 0 {
            self.meter.read.fetch_add(bytes as u64, Ordering::Relaxed);
        } else if is_reset || self.tcp().is_reset_after_end() {
            self.meter.is_reset.store(true, Ordering::Relaxed);
        }
    }

    fn record_write(&self, result: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        if let Poll::Ready(Ok(bytes)) = &result {
            self.meter
                .written
                .fetch_add(*bytes as u64, Ordering::Relaxed);
        }
        result
    }
}
