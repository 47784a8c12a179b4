//! The listeners and streams on which a server runs.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::task::{Context, Poll};
use std::time::Duration;

use callboard_base::sockets::{TcpListener, TcpStream};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{UnixListener, UnixStream};

/// Detects a client that has disappeared without closing the connection, even during a request.
const KEEPALIVE: socket2::TcpKeepalive = socket2::TcpKeepalive::new()
    .with_time(Duration::from_secs(60))
    .with_interval(Duration::from_secs(15));

/// Whether a connection is encrypted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConnectionTransport {
    /// Clear text. The port has no certificate, or the client is on this machine.
    Clear,
    /// Encrypted.
    Tls,
    /// Clear text from another machine, although the port has a certificate.
    Exposed,
}

/// The byte stream of an accepted connection.
pub(crate) trait ServerStream: AsyncRead + AsyncWrite + Unpin + Send + 'static {
    /// Makes the client see an error, and not a normal end, when the stream is dropped. TLS does so
    /// by itself, and a Unix socket cannot.
    fn reset_on_drop(&self) {}

    /// Returns the connection's transport. On a port that accepts both TLS and clear text, this
    /// waits for the client's first byte.
    fn poll_transport(&mut self, _cx: &mut Context<'_>) -> Poll<ConnectionTransport> {
        Poll::Ready(ConnectionTransport::Clear)
    }
}

impl ServerStream for TcpStream {
    fn reset_on_drop(&self) {
        TcpStream::reset_on_drop(self);
    }
}

impl ServerStream for UnixStream {}

/// A listener from which the server accepts connections.
pub(super) trait AcceptConnections: Send + Sync + 'static {
    type Stream: ServerStream;

    /// Accepts the next connection, and returns it with the address of its client.
    fn next(&self) -> impl Future<Output = io::Result<(Self::Stream, SocketAddr)>> + Send;
}

impl AcceptConnections for TcpListener {
    type Stream = TcpStream;

    async fn next(&self) -> io::Result<(TcpStream, SocketAddr)> {
        let (stream, client) = self.accept().await?;
        stream.keep_alive(&KEEPALIVE);
        Ok((stream, client))
    }
}

impl AcceptConnections for UnixListener {
    type Stream = UnixStream;

    /// Reports the loopback address, because the clients of a Unix socket are on this machine.
    async fn next(&self) -> io::Result<(UnixStream, SocketAddr)> {
        self.accept()
            .await
            .map(|(stream, _)| (stream, (Ipv4Addr::LOCALHOST, 0).into()))
    }
}
