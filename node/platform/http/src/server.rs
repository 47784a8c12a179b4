//! The HTTP server that all APIs of the node use.
//!
//! Each connection has one task. The first bytes show whether the client speaks HTTP/1.1 or HTTP/2
//! without TLS. An HTTP/1.1 client may also ask for HTTP/2 with `Upgrade: h2c` (`upgrade`).
//!
//! There are limits for the number of connections (503 above it), the size of a request's head (431
//! above it), the time in which a head must arrive, and the time that a connection may be idle. The
//! handler decides how long a response may take: during a request, a connection is cut only if its
//! client does not read. If an HTTP/2 client does not read one of its responses, only that response
//! is aborted (`unread`). Compressed headers are measured before they are decoded (`header_guard`).
//! Over HTTP/1.1, a path or a query may have all bytes that Dapr accepts (`target_escaper`).
//!
//! A server at its connection limit closes idle connections before it refuses a client (`table`).
//!
//! `connection` serves one connection, `activity` tracks its timeouts, and `served_body` hands it
//! the responses. `stream` and `tls` are the listeners, `handler` is the trait that an API
//! implements, `limits` has the settings, and `shared` the state of all connections.
//!
//! When the server closes, it accepts no more connections, waits for the requests in flight, and
//! cuts the rest after the grace period.
//!
//! Sources: RFC 9110 (HTTP), RFC 9112 (HTTP/1.1), and RFC 9113, section 3.3 (HTTP/2 with prior
//! knowledge).

mod activity;
mod connection;
mod handler;
mod header_guard;
mod limits;
mod served_body;
mod shared;
mod stream;
mod table;
mod target_escaper;
pub mod tls;
mod unread;
pub(crate) mod upgrade;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use callboard_base::sockets::BoundTcp;
use callboard_base::tasks::{TaskKind, Tasks};
pub use header_guard::HeaderGuard;
pub use table::{ConnectionSlot, ConnectionTable, PortGroup};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixListener;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

use self::handler::ErasedHandler;
pub use self::handler::{RequestHandler, ResponseFuture, ServedResponse};
pub use self::limits::{ServerLimits, ServerProtocols};
use self::shared::ServerShared;
pub use self::stream::ConnectionTransport;
use self::stream::{AcceptConnections, ServerStream};
use self::tls::{OptionalTlsListener, TlsListener};
use super::error::report_overload;
pub use super::open_count::{OpenCounter, OpenGuard};

/// Serves any number of listeners; clones share the connections.
#[derive(Clone)]
pub struct HttpServer {
    shared: Arc<ServerShared>,
}

/// The maximum number of excess connections that get a 503 concurrently. A server allows a
/// sixteenth of its connection limit, up to this number, and just closes further ones.
const MAX_CONCURRENT_REFUSALS: usize = 64;
/// How long refusing a connection may take.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(1);
/// The delay after a failed accept. Its usual cause is a lack of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

const REFUSAL_RESPONSE: &[u8] = b"HTTP/1.1 503 Service Unavailable\r\n\
    content-type: application/json\r\n\
    retry-after: 1\r\n\
    connection: close\r\n\
    content-length: 68\r\n\r\n\
    {\"errorCode\":\"ERR_OVERLOADED\",\"message\":\"too many open connections\"}";

impl HttpServer {
    /// Creates a server without listeners. Its connections are spawned on `tasks`.
    pub fn new(tasks: Tasks, protocols: ServerProtocols, limits: ServerLimits) -> Self {
        Self::in_group(tasks, protocols, limits, &PortGroup::default())
    }

    /// Creates a server that lends connection capacity to the other servers of `group`, and borrows
    /// from them.
    pub fn in_group(
        tasks: Tasks,
        protocols: ServerProtocols,
        limits: ServerLimits,
        group: &PortGroup,
    ) -> Self {
        let closing = CancellationToken::new();
        let cut = CancellationToken::new();
        let table = ConnectionTable::in_group(limits.connections, group);
        let connections = OpenCounter::new(usize::MAX);
        let refusals =
            OpenCounter::new((limits.connections / 16).clamp(1, MAX_CONCURRENT_REFUSALS));
        let streams = OpenCounter::new(connection::MAX_STREAMS as usize);

        let shared = ServerShared {
            tasks,
            limits,
            protocols,
            closing,
            cut,
            table,
            connections,
            refusals,
            streams,
        };
        Self {
            shared: Arc::new(shared),
        }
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
        self.spawn_accept_loop(name, listener.into().start()?, ErasedHandler::new(handler));
        Ok(())
    }

    /// Accepts TLS connections on `listener` until the server closes.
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
        self.spawn_accept_loop(
            name,
            TlsListener {
                listener: listener.into().start()?,
                acceptor,
            },
            ErasedHandler::new(handler),
        );
        Ok(())
    }

    /// Accepts plaintext connections, and also TLS connections if there is an `acceptor`. The
    /// handler decides what an [exposed](ConnectionTransport::Exposed) connection may do.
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
        let Some(acceptor) = acceptor.cloned() else {
            return self.serve(name, listener, handler);
        };

        let listener = TlsListener {
            listener: listener.into().start()?,
            acceptor,
        };
        self.spawn_accept_loop(
            name,
            OptionalTlsListener(listener),
            ErasedHandler::new(handler),
        );
        Ok(())
    }

    /// Accepts connections on a Unix socket until the server closes.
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
        self.spawn_accept_loop(
            name,
            UnixListener::from_std(listener)?,
            ErasedHandler::new(handler),
        );
        Ok(())
    }

    /// Accepts connections until the server closes or this future is dropped.
    ///
    /// Use this for a port that may close before the node stops. With an `acceptor`, the port
    /// accepts only TLS.
    ///
    /// # Errors
    ///
    /// The runtime does not accept the socket.
    pub async fn accept<H: RequestHandler>(
        &self,
        listener: BoundTcp,
        acceptor: Option<TlsAcceptor>,
        handler: H,
    ) -> io::Result<()> {
        let listener = listener.start()?;
        let handler = ErasedHandler::new(handler);
        match acceptor {
            Some(acceptor) => {
                self.shared
                    .accept_until_closed(TlsListener { listener, acceptor }, handler)
                    .await
            }
            None => self.shared.accept_until_closed(listener, handler).await,
        }
        Ok(())
    }

    /// The number of open connections.
    pub fn connections(&self) -> usize {
        self.shared.connections.count()
    }

    /// Stops accepting, lets requests in flight end within `grace`, then cuts the rest. Returns how
    /// many connections were cut during a request.
    pub async fn close(&self, grace: Duration) -> usize {
        self.shared.closing.cancel();
        let drain_result =
            tokio::time::timeout(grace, self.shared.connections.wait_for_zero()).await;
        let busy_connections = if drain_result.is_ok() {
            0
        } else {
            self.shared.table.busy_count()
        };

        self.shared.cut.cancel();
        busy_connections
    }

    fn spawn_accept_loop<L: AcceptConnections>(
        &self,
        name: &'static str,
        listener: L,
        handler: ErasedHandler,
    ) {
        let shared = self.shared.clone();
        self.shared
            .tasks
            .spawn(TaskKind::Service, name, async move {
                shared.accept_until_closed(listener, handler).await;
                // A service task that ends before the node counts as failed, so wait.
                shared.tasks.stopping().await;
                shared.cut.cancel();
            });
    }
}

impl ServerShared {
    async fn accept_until_closed<L: AcceptConnections>(
        self: &Arc<Self>,
        listener: L,
        handler: ErasedHandler,
    ) {
        tokio::select! {
            biased;
            () = self.closing.cancelled() => {}
            () = self.tasks.stopping() => {}
            () = self.accept_loop(&listener, &handler) => {}
        }
    }

    async fn accept_loop<L: AcceptConnections>(
        self: &Arc<Self>,
        listener: &L,
        handler: &ErasedHandler,
    ) {
        loop {
            match listener.next().await {
                Ok((stream, client)) => {
                    let slot = self.table.admit(client.ip()).await;
                    self.on_connection(Box::new(stream), slot, handler.for_client(client));
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection");
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                }
            }
        }
    }

    /// Spawns a task that serves the connection, or refuses it if it has no slot.
    fn on_connection(
        self: &Arc<Self>,
        stream: Box<dyn ServerStream>,
        slot: Option<ConnectionSlot>,
        handler: ErasedHandler,
    ) {
        if let (Some(slot), Some(count_guard)) = (slot, self.connections.try_acquire()) {
            let task = connection::run(self.clone(), stream, handler, slot, count_guard);
            self.tasks.spawn(TaskKind::Work, "connection", task);
            return;
        }

        report_overload(
            self.tasks.problems(),
            "connections",
            "too many open connections",
        );

        // If there are too many refusals as well, just close the connection.
        if let Some(count_guard) = self.refusals.try_acquire() {
            self.tasks
                .spawn(TaskKind::Work, "refusal", refuse(stream, count_guard));
        }
    }
}

/// Responds that there are too many connections. Reads first, because closing a socket with unread
/// data would discard the response.
async fn refuse(mut stream: Box<dyn ServerStream>, _count_guard: OpenGuard) {
    let respond = async {
        let mut request = [0; 4096];
        let _read = stream.read(&mut request).await?;
        stream.write_all(REFUSAL_RESPONSE).await?;
        stream.shutdown().await
    };
    // The connection is closed in any case.
    let _ = tokio::time::timeout(REFUSAL_TIMEOUT, respond).await;
}

#[cfg(test)]
mod tests;
