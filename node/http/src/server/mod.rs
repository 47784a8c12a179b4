//! The HTTP server that all APIs of the node use.
//!
//! Each connection has one task. The first bytes show whether the client speaks HTTP/1.1 or HTTP/2 without TLS. An
//! HTTP/1.1 client may also ask for HTTP/2 with `Upgrade: h2c` (`upgrade`).
//!
//! There are limits for the number of connections (503 above it), the size of a request's head (431 above it), the time
//! in which a head must arrive, and the time that a connection may be idle. The handler decides how long an answer may
//! take: during a request, a connection is cut only if its client does not read. If an HTTP/2 client does not read one
//! of its answers, only this one ends (`unread`). Compressed headers are measured before they are decoded
//! (`header_guard`).
//!
//! A server that has as many connections as it may closes idle ones before it refuses a client (`table`).
//!
//! When the server closes, it accepts no more connections, waits for the requests in flight, and cuts the rest after
//! the grace period.
//!
//! Sources: RFC 9110 (HTTP), RFC 9112 (HTTP/1.1), and RFC 9113, section 3.3 (HTTP/2 with prior knowledge).

mod activity;
mod connection;
mod header_guard;
mod table;
pub mod tls;
mod unread;
pub(crate) mod upgrade;

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

pub use activity::{OpenCount, OpenCounter};
use callboard_base::sockets::{BoundTcp, TcpListener, TcpStream};
use callboard_base::tasks::{TaskKind, Tasks};
pub use header_guard::HeaderGuard;
use http::{Request, Response};
use hyper::body::Incoming;
pub use table::{ConnectionPlace, ConnectionTable};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

use self::tls::{OptionalTlsListener, TlsListener};
use super::body::Body;

/// Answers requests. It is cloned for each connection, so it should be cheap to clone.
pub trait RequestHandler: Clone + Send + Sync + 'static {
    /// Whether the handler is meant for strangers. All others refuse the calls that a node sends for its callers: see
    /// [`egress`](super::client::egress).
    const IS_PUBLISHED: bool = false;

    /// Answers one request. The server drops the future if the client leaves.
    fn handle(&self, request: Request<Incoming>) -> impl Future<Output = Response<ServedAnswer>> + Send;

    /// The handler for a connection of this client.
    fn connected(&self, _client: SocketAddr) -> Self {
        self.clone()
    }

    /// The handler of a connection, once its transport is known. That is before its first request.
    fn with_transport(self, _transport: ConnectionTransport) -> Self {
        self
    }
}

/// How the bytes of a connection travel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConnectionTransport {
    /// Clear text. The port has no certificate, or the client is on this machine.
    Clear,
    /// Encrypted.
    Tls,
    /// Clear text from another machine, although the port has a certificate.
    Exposed,
}

/// The body of an answer, and the count that it holds until its end.
#[derive(Debug)]
pub struct ServedAnswer {
    /// What the client gets.
    pub body: Body,
    /// The request's place in a limit of the handler. It is free again when the body has been sent or dropped.
    pub slot: Option<OpenCount>,
}

impl From<Body> for ServedAnswer {
    fn from(body: Body) -> Self {
        Self { body, slot: None }
    }
}

/// The protocols that a server accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServerProtocols {
    /// Only HTTP/1.1.
    Http1,
    /// HTTP/1.1, and HTTP/2 without TLS: at once or after `Upgrade: h2c`.
    Http1AndH2c,
    /// Only HTTP/2 without TLS, as gRPC clients speak it.
    H2c,
}

/// The limits of a server.
#[derive(Debug, Clone, Copy)]
pub struct ServerLimits {
    /// The most open connections of all its listeners together, with those that have become websockets.
    pub connections: usize,
    /// The largest head of a request in bytes.
    pub head: usize,
    /// How long a head may take. Counts from its first byte or, for the first request, from the start of the
    /// connection.
    pub head_time: Duration,
    /// How long a connection may be idle between two requests.
    pub idle: Duration,
    /// How long a client may read nothing while an answer waits for it.
    pub unread: Duration,
}

impl Default for ServerLimits {
    fn default() -> Self {
        let (head_time, idle) = (Duration::from_secs(10), Duration::from_secs(180));
        Self { connections: 10_000, head: 4 << 10, head_time, idle, unread: Duration::MAX }
    }
}

/// Serves any number of listeners; clones share the connections.
#[derive(Clone)]
pub struct HttpServer {
    shared: Arc<ServerShared>,
}

struct ServerShared {
    tasks: Tasks,
    limits: ServerLimits,
    protocols: ServerProtocols,
    /// Cancelled when the server stops accepting connections. Requests in flight may end.
    closing: CancellationToken,
    /// Cancelled when all connections are cut.
    cut: CancellationToken,
    table: Arc<ConnectionTable>,
    /// The connections that the server still serves itself. It waits for these when it closes.
    connections: Arc<OpenCounter>,
    refusals: Arc<OpenCounter>,
    /// The HTTP/2 requests in flight, beyond the first few of each connection.
    streams: Arc<OpenCounter>,
}

/// How many connections above the limit are answered with 503 at a time: a sixteenth of the limit, and at most this
/// many. Further ones are just closed.
const REFUSALS: usize = 64;
/// How long such an answer may take.
const REFUSAL_TIME: Duration = Duration::from_secs(1);
/// The pause after a failed accept. Its usual cause is a lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Detects a client that has disappeared without closing the connection, even during a request.
const KEEPALIVE: socket2::TcpKeepalive =
    socket2::TcpKeepalive::new().with_time(Duration::from_secs(60)).with_interval(Duration::from_secs(15));

const REFUSAL: &[u8] = b"HTTP/1.1 503 Service Unavailable\r\ncontent-type: application/json\r\nretry-after: 1\r\n\
    connection: close\r\ncontent-length: 68\r\n\r\n{\"errorCode\":\"ERR_OVERLOADED\",\"message\":\"too many open connections\"}";

impl HttpServer {
    /// A server without listeners. Its connections are tasks of `tasks`.
    pub fn new(tasks: Tasks, protocols: ServerProtocols, limits: ServerLimits) -> Self {
        let (closing, cut) = (CancellationToken::new(), CancellationToken::new());
        let (table, connections) = (ConnectionTable::new(limits.connections), OpenCounter::new(usize::MAX));
        let refusals = OpenCounter::new((limits.connections / 16).clamp(1, REFUSALS));
        let streams = OpenCounter::new(connection::STREAMS as usize);
        let shared = ServerShared { tasks, limits, protocols, closing, cut, table, connections, refusals, streams };
        Self { shared: Arc::new(shared) }
    }

    /// Accepts connections on `listener` until the server closes.
    ///
    /// # Errors
    ///
    /// The runtime does not accept the socket.
    pub fn serve<H: RequestHandler>(
        &self,
        name: &'static str,
        listener: impl Into<BoundTcp>,
        handler: H,
    ) -> io::Result<()> {
        self.accept_on(name, listener.into().start()?, handler);
        Ok(())
    }

    /// Like [`serve`](Self::serve), over TLS.
    ///
    /// # Errors
    ///
    /// The runtime does not accept the socket.
    pub fn serve_tls<H: RequestHandler>(
        &self,
        name: &'static str,
        listener: impl Into<BoundTcp>,
        acceptor: TlsAcceptor,
        handler: H,
    ) -> io::Result<()> {
        self.accept_on(name, TlsListener { listener: listener.into().start()?, acceptor }, handler);
        Ok(())
    }

    /// Like [`serve`](Self::serve). With an `acceptor`, the port also takes TLS. The handler decides what an
    /// [exposed](ConnectionTransport::Exposed) connection may do.
    ///
    /// # Errors
    ///
    /// The runtime does not accept the socket.
    pub fn serve_optional_tls<H: RequestHandler>(
        &self,
        name: &'static str,
        listener: impl Into<BoundTcp>,
        acceptor: Option<&TlsAcceptor>,
        handler: H,
    ) -> io::Result<()> {
        let Some(acceptor) = acceptor.cloned() else { return self.serve(name, listener, handler) };
        let listener = TlsListener { listener: listener.into().start()?, acceptor };
        self.accept_on(name, OptionalTlsListener(listener), handler);
        Ok(())
    }

    /// Like [`serve`](Self::serve), on a Unix socket.
    ///
    /// # Errors
    ///
    /// The runtime does not accept the socket.
    pub fn serve_unix<H: RequestHandler>(
        &self,
        name: &'static str,
        listener: std::os::unix::net::UnixListener,
        handler: H,
    ) -> io::Result<()> {
        listener.set_nonblocking(true)?;
        self.accept_on(name, UnixListener::from_std(listener)?, handler);
        Ok(())
    }

    /// How many connections are open.
    pub fn connections(&self) -> usize {
        self.shared.connections.count()
    }

    /// Stops accepting, lets requests in flight end within `grace`, then cuts the rest. Returns how many were cut.
    pub async fn close(&self, grace: Duration) -> usize {
        self.shared.closing.cancel();
        let ended = tokio::time::timeout(grace, self.shared.connections.ended()).await;
        let left = if ended.is_ok() { 0 } else { self.shared.connections.count() };
        self.shared.cut.cancel();
        left
    }

    fn accept_on<L: AcceptConnections, H: RequestHandler>(&self, name: &'static str, listener: L, handler: H) {
        let shared = self.shared.clone();
        self.shared.tasks.spawn(TaskKind::Service, name, async move {
            tokio::select! {
                biased;
                () = shared.closing.cancelled() => {}
                () = shared.tasks.stopping() => {}
                () = shared.accept_all(&listener, &handler) => {}
            }
            drop(listener);
            // A service task that ends before the node counts as failed, so wait.
            shared.tasks.stopping().await;
            shared.cut.cancel();
        });
    }
}

impl ServerShared {
    async fn accept_all<L: AcceptConnections, H: RequestHandler>(self: &Arc<Self>, listener: &L, handler: &H) {
        loop {
            match listener.next().await {
                Ok((stream, client)) => {
                    let place = self.table.admit(client.ip()).await;
                    self.on_connection(stream, place, handler.connected(client));
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    fn on_connection<S: ServerStream, H: RequestHandler>(
        self: &Arc<Self>,
        stream: S,
        place: Option<ConnectionPlace>,
        handler: H,
    ) {
        match place.zip(self.connections.take()) {
            Some((place, counted)) => {
                let task = connection::run(self.clone(), stream, handler, place, counted);
                self.tasks.spawn(TaskKind::Work, "connection", task);
            }
            None => {
                // If there are too many refusals as well, just close the connection.
                if let Some(counted) = self.refusals.take() {
                    self.tasks.spawn(TaskKind::Work, "refusal", refuse(stream, counted));
                }
            }
        }
    }
}

/// Answers that there are too many connections. Reads first, because closing a socket with unread data would discard
/// the answer.
async fn refuse<S: ServerStream>(mut stream: S, _counted: OpenCount) {
    let answered = async {
        let mut request = [0; 4096];
        let _read = stream.read(&mut request).await?;
        stream.write_all(REFUSAL).await?;
        stream.shutdown().await
    };
    // The connection is closed in any case.
    let _ = tokio::time::timeout(REFUSAL_TIME, answered).await;
}

pub(crate) trait ServerStream: AsyncRead + AsyncWrite + Unpin + Send + 'static {
    /// Makes the client see an error, and not a normal end, when the stream is dropped. TLS does so by itself, and a
    /// Unix socket cannot.
    fn reset_on_drop(&self) {}

    /// On a port that takes both TLS and clear text, this waits for the client's first byte.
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

trait AcceptConnections: Send + Sync + 'static {
    type Stream: ServerStream;

    /// The next connection, and the address of its client.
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

    /// Clients of a Unix socket are on this machine.
    async fn next(&self) -> io::Result<(UnixStream, SocketAddr)> {
        self.accept().await.map(|(stream, _)| (stream, (Ipv4Addr::LOCALHOST, 0).into()))
    }
}

#[cfg(test)]
#[path = "server_test.rs"]
mod tests;
