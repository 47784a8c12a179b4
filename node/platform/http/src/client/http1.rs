//! A pool of HTTP/1.1 connections to one address.
//!
//! A connection has no task of its own. The task that sends a request polls the connection, so a
//! call needs no spawn, no channel and no wake-up of another thread. Idle connections are not
//! polled. When one is used again, the first poll shows whether the server has closed it, before
//! any byte of the request is written. Dropping an unfinished exchange (a request and its response)
//! closes its connection, so the app can notice that the caller has cancelled.
//!
//! The connection that was used last is reused first. Idle connections are closed before the server
//! does it (after 5 s in the servers of the SDKs). A request is sent again only if no byte of it
//! was written. At most [`PoolLimits::max_connections`] are in use at a time, and further callers
//! wait ([`Http1Pool::with_queue`]). A new connection is opened only if none is idle.
//!
//! An app that shuts down closes its port, and all connections on which it has not read a request.
//! A request may just have arrived on one of them. It counts as not sent if that can be established
//! (`ExchangeStart::looks_unread`).
//!
//! Sources: RFC 9112, section 9.3, on persistent connections and on requests that may be sent
//! again. RFC 1122, section 4.2.2.13, on closing a connection with unread data.

mod connection;

use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use callboard_base::clock;
use callboard_base::shares::FairShares;
use callboard_util::Instant;
use http::header::{HeaderValue, TRANSFER_ENCODING};
use http::{Method, Request, Response};
use http_body::{Body as _, Frame};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

pub use self::connection::{ALWAYS_OPEN, SendError, WriteGate};
use self::connection::{
    ConnectionDriver, ExchangeFailure, ExchangeStart, Http1Connection, KEEP_ALIVE_THRESHOLD,
    exchange,
};
use super::egress;
use super::forward_proxy::ServerRoute;
use super::net::{DialError, ServerAddress, describe};
use crate::body::Body;
use crate::limits::MAX_HEADERS;
use crate::open_count::OpenCounter;

/// How long a request waits for a free connection. The limit is needed because the requests that
/// use the connections may themselves wait for this one.
pub const CONNECTION_WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// The limits of a pool.
#[derive(Debug, Clone, Copy)]
pub struct PoolLimits {
    /// How many connections may be in use at a time.
    pub max_connections: usize,
    /// How many idle connections are kept.
    pub max_idle: usize,
    /// How long an idle connection is kept.
    pub idle_timeout: Duration,
    /// The largest head of a response in bytes.
    pub max_head_bytes: usize,
}

/// The connections to one server. Its owner calls [`Http1Pool::sweep`] from time to time.
pub struct Http1Pool {
    route: ServerRoute,
    limits: PoolLimits,
    idle: Mutex<Vec<IdleConnection>>,
    permits: Arc<Semaphore>,
    /// Counts the requests that wait for a free connection.
    waiting: Arc<OpenCounter>,
    max_wait: Duration,
    /// The limit shared with other pools. See [`Http1Pool::with_shared_limit`].
    shared_limit: OnceLock<Arc<FairShares>>,
}

struct IdleConnection {
    /// Boxed, because it is large and is moved with every request.
    connection: Box<Http1Connection>,
    since: Instant,
}

impl Http1Pool {
    /// Creates a pool in which any number of requests may wait for a free connection, each for 30
    /// s. Opens no connection yet.
    pub fn new(route: impl Into<ServerRoute>, limits: PoolLimits) -> Arc<Self> {
        Self::with_queue(route, limits, usize::MAX, CONNECTION_WAIT_TIMEOUT)
    }

    /// Creates a pool in which up to `max_waiting` requests may wait for a free connection, each
    /// for `max_wait`. Further ones fail at once.
    pub fn with_queue(
        route: impl Into<ServerRoute>,
        limits: PoolLimits,
        max_waiting: usize,
        max_wait: Duration,
    ) -> Arc<Self> {
        Arc::new(Self {
            route: route.into(),
            limits,
            idle: Mutex::new(Vec::new()),
            permits: Arc::new(Semaphore::new(limits.max_connections)),
            waiting: OpenCounter::new(max_waiting),
            max_wait,
            shared_limit: OnceLock::new(),
        })
    }

    /// Counts the connections of a new pool against a limit that it shares with other pools. Above
    /// the server's share of it, requests fail with [`SendError::Busy`].
    #[must_use]
    pub fn with_shared_limit(self: Arc<Self>, shared_limit: &Arc<FairShares>) -> Arc<Self> {
        self.shared_limit.get_or_init(|| shared_limit.clone());
        self
    }

    /// The address of the server, also if a proxy is in between.
    pub fn address(&self) -> &ServerAddress {
        &self.route.address
    }

    /// The server and its proxy.
    pub fn route(&self) -> &ServerRoute {
        &self.route
    }

    /// Whether no request uses the pool.
    pub fn is_unused(&self) -> bool {
        self.permits.available_permits() == self.limits.max_connections
    }

    /// Whether it has no connections at all.
    pub fn is_empty(&self) -> bool {
        self.is_unused() && self.idle.lock().is_empty()
    }

    /// Sends a request, and returns the head of the response. The request must have a `Host`. Its
    /// URI must be in origin form, unless a proxy needs the absolute form
    /// ([`ServerRoute::absolute_form_proxy`]).
    ///
    /// # Errors
    ///
    /// Any [`SendError`]. [`SendError::is_unsent`] says whether the request may be sent again.
    pub async fn send(
        self: &Arc<Self>,
        mut request: Request<Body>,
        gate: WriteGate<'_>,
    ) -> Result<Response<HttpExchange>, SendError> {
        // With the version of the original request, hyper might not send a body of unknown length.
        *request.version_mut() = http::Version::HTTP_11;
        if self.address().is_external {
            egress::mark(request.headers_mut());
        }
        if request.method() == Method::GET && request.body().known_length().is_none() {
            // Without this header, hyper omits the body of a `GET`.
            request
                .headers_mut()
                .insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
        }

        let permit = self.acquire_permit().await?;
        loop {
            let idle = self.take_idle();
            let is_new = idle.is_none();
            let mut connection = match idle {
                Some(connection) => connection,
                // Boxed, because dialling is rare and would make the future of each call larger.
                None => Box::pin(self.connect()).await?,
            };

            let start = ExchangeStart::new(&request, &connection.meter);
            match exchange(&mut connection, request, gate).await {
                Ok(response) => return Ok(self.attach_connection(response, connection, permit)),
                // The server had closed the idle connection, so try another one.
                Err(ExchangeFailure {
                    error: SendError::NotSent(_),
                    unsent: Some(unsent),
                }) if !is_new => {
                    request = *unsent;
                }
                Err(ExchangeFailure {
                    error: lost @ SendError::Lost(_),
                    ..
                }) if start.looks_unread(&connection.meter) => {
                    return Err(Box::pin(self.shutdown_error()).await.unwrap_or(lost));
                }
                Err(ExchangeFailure { error, .. }) => return Err(error),
            }
        }
    }

    /// Dials the server again, and returns the refusal if the server has closed its port. An
    /// external server does not count, because a load balancer in front of it may reset a
    /// connection whose request it has passed on.
    async fn shutdown_error(&self) -> Option<SendError> {
        if self.address().is_external {
            return None;
        }
        let refusal = self.address().connect().await.err()?;
        matches!(refusal, DialError::Refused(_)).then_some(refusal.into())
    }

    /// Waits until one more connection may be in use.
    async fn acquire_permit(&self) -> Result<OwnedSemaphorePermit, SendError> {
        if let Ok(permit) = self.permits.clone().try_acquire_owned() {
            return Ok(permit);
        }

        let _queue_slot = self
            .waiting
            .try_acquire()
            .ok_or_else(|| self.busy_error())?;
        match tokio::time::timeout(self.max_wait, self.permits.clone().acquire_owned()).await {
            Ok(Ok(permit)) => Ok(permit),
            Ok(Err(_closed)) => Err(SendError::NotSent("the pool is closed".to_owned())),
            Err(_elapsed) => Err(self.busy_error()),
        }
    }

    fn busy_error(&self) -> SendError {
        SendError::Busy(format!(
            "all connections to {} are in use",
            self.address().authority()
        ))
    }

    /// Opens a connection, unless there is an idle one that the server has not closed. Sends no
    /// request.
    ///
    /// # Errors
    ///
    /// [`SendError::Busy`] if no connection becomes free in time. [`SendError::Dial`] or
    /// [`SendError::NotSent`] if none can be opened.
    pub async fn ensure_connected(&self) -> Result<(), SendError> {
        let _permit = self.acquire_permit().await?;
        let open = std::iter::from_fn(|| self.take_idle()).find_map(|mut connection| {
            connection
                .driver
                .drive_without_waker()
                .then_some(connection)
        });

        let connection = match open {
            Some(connection) => connection,
            None => Box::pin(self.connect()).await?,
        };
        self.idle.lock().push(IdleConnection {
            connection,
            since: clock::monotonic(),
        });
        Ok(())
    }

    /// Closes the connections that have been idle for too long.
    pub fn sweep(&self) {
        let now = clock::monotonic();
        // The oldest ones are first.
        let stale: Vec<IdleConnection> = {
            let mut idle = self.idle.lock();
            let stale_count = idle.partition_point(|entry| {
                now.saturating_since(entry.since) > self.limits.idle_timeout
            });
            idle.drain(..stale_count).collect()
        };
        // Close the sockets outside the lock.
        drop(stale);
    }

    /// Takes the most recently used connection, unless it has been idle for too long.
    fn take_idle(&self) -> Option<Box<Http1Connection>> {
        let now = clock::monotonic();
        let mut idle = self.idle.lock();
        let mut last = idle.pop()?;
        let idle_for = now.saturating_since(last.since);
        if idle_for <= self.limits.idle_timeout {
            last.connection.is_warm =
                last.connection.responses >= KEEP_ALIVE_THRESHOLD && idle_for < WARM_WINDOW;
            return Some(last.connection);
        }

        // The newest connection is too old, so all are.
        let stale = std::mem::take(&mut *idle);
        drop(idle);
        drop(stale);
        None
    }

    fn return_idle(&self, connection: Box<Http1Connection>) {
        // Idle connections must not take the last shared permits from other servers.
        if self
            .shared_limit
            .get()
            .is_some_and(|shared_limit| shared_limit.is_crowded())
        {
            return;
        }

        let since = clock::monotonic();
        let mut idle = self.idle.lock();
        if idle.len() < self.limits.max_idle {
            idle.push(IdleConnection { connection, since });
        }
    }

    async fn connect(&self) -> Result<Box<Http1Connection>, SendError> {
        let server = (&self.address().host, self.address().port);
        let shared_permit = self
            .shared_limit
            .get()
            .map(|shared_limit| {
                shared_limit
                    .try_acquire(server)
                    .ok_or_else(|| self.busy_error())
            })
            .transpose()?;

        let (stream, meter) = self.route.dial().await?;
        let (sender, future) = http1::Builder::new()
            .max_headers(MAX_HEADERS)
            .max_header_size(self.limits.max_head_bytes)
            .max_buf_size(READ_BUFFER.max(self.limits.max_head_bytes))
            .handshake(TokioIo::new(stream))
            .await
            .map_err(|error| SendError::NotSent(error.to_string()))?;

        Ok(Box::new(Http1Connection {
            sender,
            driver: ConnectionDriver::new(future),
            meter,
            responses: 0,
            is_warm: false,
            shared_permit,
        }))
    }

    fn attach_connection(
        self: &Arc<Self>,
        response: Response<Incoming>,
        connection: Box<Http1Connection>,
        permit: OwnedSemaphorePermit,
    ) -> Response<HttpExchange> {
        response.map(|incoming| HttpExchange {
            incoming,
            connection: Some(connection),
            has_waited: false,
            pool: self.clone(),
            permit: Some(permit),
        })
    }
}

/// How long a kept-alive connection counts as warm after a response. A warm connection is reused
/// without asking the kernel whether it is still open. Within this time a server closes it only if
/// it shuts down, and no check could rule that out.
const WARM_WINDOW: Duration = Duration::from_millis(1);

/// How many bytes a connection reads ahead.
const READ_BUFFER: usize = 64 * 1024;

/// The body of a response, and the connection it arrives on.
pub struct HttpExchange {
    incoming: Incoming,
    /// The connection, or `None` once it has been returned to the pool or has failed.
    connection: Option<Box<Http1Connection>>,
    /// Whether the last poll was pending, so that the next one probably finds data.
    has_waited: bool,
    pool: Arc<Http1Pool>,
    /// `None` after [`HttpExchange::leave_pool`].
    permit: Option<OwnedSemaphorePermit>,
}

/// Why the body of a response could not be read to its end.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The server closed the connection properly, but before the declared length was reached.
    #[error("unexpected EOF")]
    Short,
    /// The connection failed, or the body is malformed. The text says how.
    #[error("{0}")]
    Broken(String),
}

impl HttpExchange {
    /// The declared length of the rest of the body.
    pub fn declared_length(&self) -> Option<u64> {
        self.incoming.size_hint().exact()
    }

    /// Makes the connection count against no limit of its pool, and close at the end. The caller
    /// must count it, as [`streams`](crate::streams) does.
    pub fn leave_pool(&mut self) {
        self.permit = None;
        if let Some(connection) = &mut self.connection {
            connection.shared_permit = None;
        }
    }

    /// Whether the body is known to have no more data.
    pub fn is_end(&self) -> bool {
        self.incoming.is_end_stream()
    }

    /// Polls for the next chunk of the body. At the end, the connection returns to the pool if it
    /// can be used again.
    pub fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, ReadError>>> {
        loop {
            match std::task::ready!(self.poll_frame(cx))? {
                None => {
                    self.finish();
                    return Poll::Ready(None);
                }
                Some(frame) => {
                    if let Ok(data) = frame.into_data() {
                        if self.incoming.is_end_stream() {
                            self.finish();
                        }
                        return Poll::Ready(Some(Ok(data)));
                    }
                }
            }
        }
    }

    /// Polls for the next frame, and drives the connection as far as that needs. Only the
    /// connection produces more data, so only it needs the task's waker.
    fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Option<Frame<Bytes>>, ReadError>> {
        let mut no_waker = Context::from_waker(Waker::noop());
        let mut take_frame = || Pin::new(&mut self.incoming).poll_frame(&mut no_waker);
        let is_expected = std::mem::take(&mut self.has_waited);

        let frame = match (take_frame(), &mut self.connection) {
            (Poll::Ready(frame), _) => Some(frame),
            (Poll::Pending, None) => None,
            (Poll::Pending, Some(connection)) => {
                let polled = connection.driver.poll_for(cx, is_expected, take_frame);
                self.has_waited = polled.is_pending();
                std::task::ready!(polled)
            }
        };

        let Some(frame) = frame else {
            return Poll::Ready(Err(ReadError::Broken("connection closed".to_owned())));
        };
        Poll::Ready(frame.transpose().map_err(|error| {
            self.connection = None;
            read_error(&error)
        }))
    }

    /// Reads the whole body. Returns `None` if it is larger than `limit`.
    ///
    /// # Errors
    ///
    /// The body ends before it is complete.
    pub async fn collect(mut self, limit: u64) -> Result<Option<Bytes>, ReadError> {
        let Some(first) = std::future::poll_fn(|cx| self.poll_chunk(cx))
            .await
            .transpose()?
        else {
            return Ok(Some(Bytes::new()));
        };
        if first.len() as u64 > limit {
            return Ok(None);
        }
        if self.is_end() {
            return Ok(Some(first));
        }

        let mut buffer = BytesMut::from(&*first);
        while let Some(chunk) = std::future::poll_fn(|cx| self.poll_chunk(cx))
            .await
            .transpose()?
        {
            if (buffer.len() + chunk.len()) as u64 > limit {
                return Ok(None);
            }
            buffer.extend_from_slice(&chunk);
        }
        Ok(Some(buffer.freeze()))
    }

    /// Returns the connection to the pool, if it can be used again.
    fn finish(&mut self) {
        let Some(mut connection) = self.connection.take() else {
            return;
        };
        if self.permit.is_some() && connection.make_ready() {
            self.pool.return_idle(connection);
        }
    }
}

impl Drop for HttpExchange {
    fn drop(&mut self) {
        // The caller does not read the body of a response that has none, so return the connection
        // here.
        if self.connection.is_some() && self.incoming.is_end_stream() {
            self.finish();
        }
    }
}

fn read_error(error: &hyper::Error) -> ReadError {
    let mut source = std::error::Error::source(error);
    while let Some(inner) = source {
        if let Some(io) = inner.downcast_ref::<std::io::Error>()
            && io.kind() == std::io::ErrorKind::UnexpectedEof
        {
            return ReadError::Short;
        }
        source = inner.source();
    }
    ReadError::Broken(describe(error))
}
