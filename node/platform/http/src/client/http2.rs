//! A pool of HTTP/2 connections to one address, with or without TLS. Many calls share each
//! connection.
//!
//! Another connection is opened only if each one has `CALLS_PER_CONNECTION` calls. If the server
//! allows fewer streams, calls wait on the connection. A call that never left this process, or that
//! the server refused without processing it, counts as not sent. All other failed calls may have
//! had an effect. Idle connections are closed after a while, before the server closes them.
//!
//! Fewer calls share a connection to another node. There, data waits for apps and for slow clients,
//! and it uses up the flow-control window that all calls of the connection share. Websockets share
//! connections only with each other.
//!
//! Sources: RFC 9113, section 5.2 (flow control) and section 8.7 (which requests the server has not
//! processed).

use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use callboard_base::clock;
use callboard_base::sockets::TcpStream;
use callboard_base::tasks::{TaskKind, Tasks};
use callboard_util::Instant;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use http::{Request, Response, Uri, uri};
use http_body::{Body as _, Frame, SizeHint};
use hyper::body::Incoming;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::{Mutex, MutexGuard};
use tokio_rustls::rustls::pki_types::CertificateDer;

use super::http1::{ReadError, SendError, WriteGate};
use super::net::{ClientStream, DialError, ServerAddress, describe};
use crate::body::Body;
use crate::grpc::headers::is_grpc;
use crate::{CONNECTION_WINDOW, body, tunnel_mark};

/// How many calls share a connection before another one is opened.
const CALLS_PER_CONNECTION: usize = 2_048;
/// The maximum number of connections in a pool.
const MAX_CONNECTIONS: usize = 8;
/// The maximum number of connections to another node. A node accepts 4,096 connections from all
/// others together at most, including those for Raft. These suffice for 8,192 calls and event
/// streams.
const MAX_CONNECTIONS_TO_NODE: usize = 64;
/// The weight of a call to another node: 128 such calls, or 32 with a large body,
/// share a connection. Even if none of their data is read, half of the window is left.
const NODE_CALL_WEIGHT: usize = CALLS_PER_CONNECTION / 128;
const NODE_UPLOAD_WEIGHT: usize = CALLS_PER_CONNECTION / 32;
/// The weight of a websocket. The other node buffers 4 MiB for each, so only all 16 of a connection
/// together can use up its window.
const TUNNEL_WEIGHT: usize = CALLS_PER_CONNECTION / 16;
/// A body is large if it is longer than this, in bytes, or if its length is unknown.
const SMALL_BODY: u64 = 64 * 1024;
/// The flow-control window of a call, in bytes.
const STREAM_WINDOW: u32 = 256 * 1024;
/// How often a node that sends nothing is pinged, and how long it may take to respond.
const PING_INTERVAL: Duration = Duration::from_secs(10);
const PING_TIMEOUT: Duration = Duration::from_secs(15);

/// Opens a connection to a server, without TLS.
pub type ConnectionOpener =
    Box<dyn Fn(ServerAddress) -> BoxFuture<'static, Result<TcpStream, DialError>> + Send + Sync>;

/// Examines the verified certificates of a server, before anything is sent to it. Returns `None` if
/// they are valid for as long as the connection lasts.
pub type CertificateCheck = Box<
    dyn Fn(&[CertificateDer<'static>]) -> Result<Option<CertificateWatch>, DialError> + Send + Sync,
>;

/// The events that end the trust in a server's certificate.
pub struct CertificateWatch {
    /// When this resolves, the connection finishes its calls, and later calls use another one.
    pub expired: BoxFuture<'static, ()>,
    /// When this resolves, the connection closes at once, and its calls fail.
    pub revoked: BoxFuture<'static, ()>,
}

/// The connections to one server. Its owner calls [`Http2Pool::sweep`] from time to time.
pub struct Http2Pool {
    address: ServerAddress,
    authority: uri::Authority,
    /// The largest header list of a response in bytes.
    max_head_bytes: usize,
    /// How long a connection without calls is kept.
    idle_timeout: Duration,
    /// Whether the server is another node. Only nodes are pinged, because an app's server may close
    /// a connection on which it gets pings.
    to_node: bool,
    opener: OnceLock<ConnectionOpener>,
    certificate_check: OnceLock<CertificateCheck>,
    tasks: Tasks,
    connections: Mutex<Vec<Arc<Http2Connection>>>,
    /// Held while a connection is opened. Contains when and why the last attempt failed.
    dialling: tokio::sync::Mutex<Option<(Instant, String)>>,
}

struct Http2Connection {
    sender: http2::SendRequest<Body>,
    /// The sum of the weights of the calls in flight.
    total_weight: AtomicUsize,
    /// When the last call ended, or when the connection was opened.
    idle_since: Mutex<Instant>,
    /// Whether the server's certificate has expired.
    has_expired: Arc<AtomicBool>,
    is_for_tunnels: bool,
}

impl Http2Connection {
    fn takes_calls(&self) -> bool {
        !self.sender.is_closed() && !self.has_expired.load(Ordering::Relaxed)
    }

    fn is_stale(&self, idle_timeout: Duration) -> bool {
        let idle_timeout = if self.is_for_tunnels {
            Duration::ZERO
        } else {
            idle_timeout
        };
        self.total_weight.load(Ordering::Acquire) == 0
            && clock::monotonic().saturating_since(*self.idle_since.lock()) > idle_timeout
    }
}

/// Counts a call on a connection until it is dropped.
struct ConnectionUse {
    connection: Arc<Http2Connection>,
    weight: usize,
}

impl ConnectionUse {
    fn new(connection: &Arc<Http2Connection>, weight: usize) -> Self {
        connection.total_weight.fetch_add(weight, Ordering::Relaxed);
        Self {
            connection: connection.clone(),
            weight,
        }
    }
}

impl Drop for ConnectionUse {
    fn drop(&mut self) {
        *self.connection.idle_since.lock() = clock::monotonic();
        self.connection
            .total_weight
            .fetch_sub(self.weight, Ordering::Release);
    }
}

impl Http2Pool {
    /// Creates a pool without connecting. `max_head_bytes` limits the header list of a response.
    /// A connection without calls is closed after `idle_timeout`.
    ///
    /// # Errors
    ///
    /// The host of `address` is not valid in a URI.
    pub fn new(
        address: ServerAddress,
        max_head_bytes: usize,
        idle_timeout: Duration,
        tasks: Tasks,
    ) -> Result<Arc<Self>, uri::InvalidUri> {
        let to_node = false;
        Self::open(address, max_head_bytes, idle_timeout, to_node, tasks)
    }

    /// Creates a pool for another node of the cluster. Its connections stay open until pings show
    /// that the node is gone.
    ///
    /// # Errors
    ///
    /// The same as for [`Http2Pool::new`].
    pub fn to_node(
        address: ServerAddress,
        max_head_bytes: usize,
        tasks: Tasks,
    ) -> Result<Arc<Self>, uri::InvalidUri> {
        let idle_timeout = Duration::MAX;
        let to_node = true;
        Self::open(address, max_head_bytes, idle_timeout, to_node, tasks)
    }

    fn open(
        address: ServerAddress,
        max_head_bytes: usize,
        idle_timeout: Duration,
        to_node: bool,
        tasks: Tasks,
    ) -> Result<Arc<Self>, uri::InvalidUri> {
        let authority = address.authority().parse()?;
        Ok(Arc::new(Self {
            address,
            authority,
            max_head_bytes,
            idle_timeout,
            to_node,
            opener: OnceLock::new(),
            certificate_check: OnceLock::new(),
            tasks,
            connections: Mutex::default(),
            dialling: tokio::sync::Mutex::default(),
        }))
    }

    /// Uses `opener` instead of [`ServerAddress::connect`]. Only the first call has an effect.
    pub fn set_opener(&self, opener: ConnectionOpener) {
        self.opener.get_or_init(|| opener);
    }

    /// Applies `check` to each connection that is opened. Only the first call has an effect.
    pub fn set_certificate_check(&self, check: CertificateCheck) {
        self.certificate_check.get_or_init(|| check);
    }

    /// The address of the server.
    pub fn address(&self) -> &ServerAddress {
        &self.address
    }

    /// Opens a connection if there is none. Sends no request.
    ///
    /// # Errors
    ///
    /// [`SendError::Dial`] or [`SendError::NotSent`] if no connection can be opened.
    pub async fn ensure_connected(&self) -> Result<(), SendError> {
        // Require capacity for the heaviest call. A call whose body can be sent only once must not
        // fail because it needs a new connection.
        let weight = if self.to_node { NODE_UPLOAD_WEIGHT } else { 1 };
        self.acquire_connection(weight).await.map(drop)
    }

    /// Sends a request whose URI is in origin form.
    ///
    /// # Errors
    ///
    /// A [`SendError`] other than `Busy` and `Malformed`. [`SendError::is_unsent`] says whether the
    /// request may be sent again.
    pub async fn send(
        &self,
        request: Request<Body>,
        gate: WriteGate<'_>,
    ) -> Result<Response<Http2Response>, SendError> {
        let weight = self.call_weight(&request);
        let (mut request, body_error) = capture_body_error(self.with_absolute_uri(request));
        if !self.to_node
            && request
                .headers()
                .get(http::header::CONTENT_TYPE)
                .is_some_and(is_grpc)
        {
            request = without_length(request);
        }

        // A connection may have ended since it was last used. Nothing was sent then, and the second
        // try opens another one.
        for _ in 0..2 {
            let connection_use = self.acquire_connection(weight).await?;
            let mut sender = connection_use.connection.sender.clone();
            if let Err(error) = sender.ready().await {
                self.forget(&connection_use.connection);
                tracing::trace!(%error, "an HTTP/2 connection to the app has ended");
                continue;
            }

            if !gate() {
                return Err(SendError::Forbidden);
            }
            match sender.try_send_request(request).await {
                Ok(response) => {
                    return Ok(response.map(|incoming| Http2Response {
                        incoming,
                        _connection_use: connection_use,
                    }));
                }
                Err(mut failed) => match failed.take_message() {
                    Some(unsent) => {
                        self.forget(&connection_use.connection);
                        request = unsent;
                    }
                    None => {
                        let error = failed.into_error();
                        let reason = body_error.as_ref().and_then(|body_error| body_error.get());
                        return Err(reason.map_or_else(
                            || classify(&error),
                            |reason| SendError::Body(reason.clone()),
                        ));
                    }
                },
            }
        }
        Err(SendError::NotSent("the connection was closed".to_owned()))
    }

    /// Converts a request to HTTP/2, with the scheme and the authority in its URI.
    fn with_absolute_uri(&self, mut request: Request<Body>) -> Request<Body> {
        request.headers_mut().remove(http::header::HOST);
        let mut parts = std::mem::take(request.uri_mut()).into_parts();
        parts.scheme = Some(if self.address.tls.is_some() {
            uri::Scheme::HTTPS
        } else {
            uri::Scheme::HTTP
        });
        parts.authority = Some(self.authority.clone());
        if parts.path_and_query.is_none() {
            parts.path_and_query = Some(uri::PathAndQuery::from_static("/"));
        }

        // This cannot fail, because scheme, authority and path are all set.
        *request.uri_mut() = Uri::from_parts(parts).unwrap_or_default();
        *request.version_mut() = http::Version::HTTP_2;
        request
    }

    /// Returns how many calls this request counts as on its connection.
    fn call_weight(&self, request: &Request<Body>) -> usize {
        if tunnel_mark::is_tunnel(request) {
            return TUNNEL_WEIGHT;
        }
        let is_small = request
            .body()
            .known_length()
            .is_some_and(|length| length <= SMALL_BODY);
        match (self.to_node, is_small) {
            (false, _) => 1,
            (true, true) => NODE_CALL_WEIGHT,
            (true, false) => NODE_UPLOAD_WEIGHT,
        }
    }

    /// Reserves capacity for a call of this `weight` on a connection. Opens one if necessary.
    async fn acquire_connection(&self, weight: usize) -> Result<ConnectionUse, SendError> {
        if let Some(connection_use) = self.try_acquire_connection(weight) {
            return Ok(connection_use);
        }

        let requested_at = clock::monotonic();
        let mut last_failure = self.dialling.lock().await;
        if let Some(connection_use) = self.try_acquire_connection(weight) {
            return Ok(connection_use);
        }
        // This call has waited while another one tried to connect, so it gets the same error.
        if let Some((_, reason)) = last_failure
            .as_ref()
            .filter(|(failed_at, _)| *failed_at >= requested_at)
        {
            return Err(SendError::NotSent(reason.clone()));
        }

        let connection = self
            .connect(weight == TUNNEL_WEIGHT)
            .await
            .inspect_err(|error| *last_failure = Some((clock::monotonic(), error.to_string())))?;
        let connection_use = ConnectionUse::new(&connection, weight);
        self.connections.lock().push(connection);
        Ok(connection_use)
    }

    /// Reserves capacity on the least used connection. Returns `None` if all are full and another
    /// one may be opened.
    fn try_acquire_connection(&self, weight: usize) -> Option<ConnectionUse> {
        let connections = self.prune_connections();
        let is_tunnel = weight == TUNNEL_WEIGHT;
        let usable = connections
            .iter()
            .filter(|connection| connection.is_for_tunnels == is_tunnel);
        let least_used = usable
            .clone()
            .min_by_key(|connection| connection.total_weight.load(Ordering::Relaxed))?;
        let full = least_used.total_weight.load(Ordering::Relaxed) + weight > CALLS_PER_CONNECTION;
        let max_connections = if is_tunnel {
            usize::MAX
        } else if self.to_node {
            MAX_CONNECTIONS_TO_NODE
        } else {
            MAX_CONNECTIONS
        };
        (!full || usable.count() >= max_connections).then(|| ConnectionUse::new(least_used, weight))
    }

    /// Closes the connections that have been idle for too long.
    pub fn sweep(&self) {
        drop(self.prune_connections());
    }

    /// Drops connections that take no more calls or were idle for too long, and returns the others.
    fn prune_connections(&self) -> MutexGuard<'_, Vec<Arc<Http2Connection>>> {
        let mut connections = self.connections.lock();
        connections.retain(|connection| {
            connection.takes_calls() && !connection.is_stale(self.idle_timeout)
        });
        connections
    }

    fn forget(&self, ended: &Arc<Http2Connection>) {
        self.connections
            .lock()
            .retain(|connection| !Arc::ptr_eq(connection, ended));
    }

    /// Connects to the server, and checks its certificates.
    async fn dial(&self) -> Result<(ClientStream, Option<CertificateWatch>), DialError> {
        let (stream, _meter) = match self.opener.get() {
            Some(open) => {
                self.address
                    .secure(open(self.address.clone()).await?)
                    .await?
            }
            None => self.address.dial().await?,
        };

        let watch = match self.certificate_check.get() {
            Some(check) => check(stream.server_certificates())?,
            None => None,
        };
        Ok((stream, watch))
    }

    fn connect(
        &self,
        is_for_tunnels: bool,
    ) -> BoxFuture<'_, Result<Arc<Http2Connection>, SendError>> {
        Box::pin(async move {
            let (stream, watch) = self.dial().await?;
            let (expired, revoked) = watch
                .map(|watch| (watch.expired, watch.revoked.shared()))
                .unzip();

            let mut builder = http2::Builder::new(ConnectionSpawner {
                spawner: TaskSpawner(self.tasks.clone()),
                revoked,
            });
            builder
                .timer(TokioTimer::new())
                .initial_stream_window_size(STREAM_WINDOW)
                .initial_connection_window_size(CONNECTION_WINDOW)
                .max_header_list_size(u32::try_from(self.max_head_bytes).unwrap_or(u32::MAX));
            if self.to_node {
                builder
                    .keep_alive_interval(PING_INTERVAL)
                    .keep_alive_timeout(PING_TIMEOUT);
            }

            let handshake = tokio::time::timeout(
                self.address.timeout,
                builder.handshake(TokioIo::new(stream)),
            )
            .await;
            let (sender, driver) = match handshake {
                Ok(Ok(parts)) => parts,
                Ok(Err(error)) => return Err(SendError::NotSent(describe(&error))),
                Err(_) => return Err(SendError::NotSent("HTTP/2 handshake timeout".to_owned())),
            };

            let has_expired = Arc::<AtomicBool>::default();
            let expiry = record_expiry(expired, has_expired.clone());
            let tasks = self.tasks.clone();
            self.tasks.spawn(TaskKind::Work, "app-http2", async move {
                tokio::select! {
                    biased;
                    () = tasks.stopping() => {}
                    () = expiry => {}
                    result = driver => if let Err(error) = result {
                        tracing::debug!(
                            error = %describe(&error),
                            "an HTTP/2 connection to the app ended"
                        );
                    },
                }
            });

            let idle_since = Mutex::new(clock::monotonic());
            Ok(Arc::new(Http2Connection {
                sender,
                total_weight: AtomicUsize::new(0),
                idle_since,
                has_expired,
                is_for_tunnels,
            }))
        })
    }
}

/// Sets `has_expired` when `expired` resolves. Never returns, because the connection stays open.
async fn record_expiry(expired: Option<BoxFuture<'static, ()>>, has_expired: Arc<AtomicBool>) {
    if let Some(expired) = expired {
        expired.await;
        has_expired.store(true, Ordering::Relaxed);
    }
    std::future::pending().await
}

/// Returns the request, and a cell that gets the reason if its body fails. hyper itself reports
/// only that it has reset the stream. A body in memory cannot fail, and gets no cell.
fn capture_body_error(request: Request<Body>) -> (Request<Body>, Option<Arc<OnceLock<String>>>) {
    if request.body().as_full().is_some() {
        return (request, None);
    }

    let failure = Arc::<OnceLock<String>>::default();
    let request = request.map(|body| {
        Body::stream(ErrorCapturingBody {
            body,
            failure: failure.clone(),
        })
    });
    (request, Some(failure))
}

/// A body that records its first error in `failure`.
struct ErrorCapturingBody {
    body: Body,
    failure: Arc<OnceLock<String>>,
}

impl http_body::Body for ErrorCapturingBody {
    type Data = Bytes;
    type Error = body::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, body::Error>>> {
        let frame = std::task::ready!(Pin::new(&mut self.body).poll_frame(cx));
        if let Some(Err(error)) = &frame {
            // Only the first error counts.
            let _ = self.failure.set(error.to_string());
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Makes a gRPC call go out without `content-length`. The server would show the header to its app
/// as metadata. If the app passed its metadata on to another call, the length would be wrong there
/// (RFC 9113, section 8.1.1).
fn without_length(mut request: Request<Body>) -> Request<Body> {
    request.headers_mut().remove(http::header::CONTENT_LENGTH);
    request.map(|body| Body::stream(UnsizedBody(body)))
}

/// A body without a size hint. hyper would write the hint into a header.
struct UnsizedBody(Body);

impl http_body::Body for UnsizedBody {
    type Data = Bytes;
    type Error = body::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, body::Error>>> {
        Pin::new(&mut self.0).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }
}

fn classify(error: &hyper::Error) -> SendError {
    let mut source = std::error::Error::source(error);
    while let Some(inner) = source {
        if let Some(body) = inner.downcast_ref::<body::Error>() {
            return SendError::Body(body.to_string());
        }
        if let Some(h2) = inner.downcast_ref::<h2::Error>() {
            let unprocessed = h2.reason() == Some(h2::Reason::REFUSED_STREAM)
                || (h2.is_go_away() && h2.is_remote() && h2.reason() == Some(h2::Reason::NO_ERROR));
            if unprocessed {
                return SendError::NotSent(describe(error));
            }
        }
        source = inner.source();
    }
    SendError::Lost(describe(error))
}

/// Runs hyper's tasks as tasks of the node.
#[derive(Clone)]
pub struct TaskSpawner(pub Tasks);

impl<F> hyper::rt::Executor<F> for TaskSpawner
where
    F: Future<Output = ()> + Send + 'static,
{
    fn execute(&self, future: F) {
        self.0.spawn(TaskKind::Work, "http2", future);
    }
}

/// Runs the tasks of one connection until its server's certificate is revoked.
///
/// One of these tasks has the socket. Dropping hyper's handles instead would close the connection
/// only after its last stream.
#[derive(Clone)]
struct ConnectionSpawner {
    spawner: TaskSpawner,
    revoked: Option<Shared<BoxFuture<'static, ()>>>,
}

impl<F> hyper::rt::Executor<F> for ConnectionSpawner
where
    F: Future<Output = ()> + Send + 'static,
{
    fn execute(&self, future: F) {
        let Some(revoked) = self.revoked.clone() else {
            return self.spawner.execute(future);
        };

        self.spawner.execute(async move {
            tokio::select! {
                biased;
                () = revoked => {}
                () = future => {}
            }
        });
    }
}

/// The body of a response.
pub struct Http2Response {
    incoming: Incoming,
    _connection_use: ConnectionUse,
}

/// A body with its trailers that also holds another value until it ends.
struct HeldBody<H> {
    response: Http2Response,
    _held: H,
}

impl<H: Unpin> http_body::Body for HeldBody<H> {
    type Data = Bytes;
    type Error = body::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, body::Error>>> {
        body::poll_incoming(&mut self.response.incoming, http::Version::HTTP_2, cx)
    }

    fn is_end_stream(&self) -> bool {
        self.response.incoming.is_end_stream()
    }
}

impl Http2Response {
    /// Converts the response into a body with its trailers. `held` is dropped when the body ends.
    pub fn into_body(self, held: impl Send + Unpin + 'static) -> Body {
        Body::stream(HeldBody {
            response: self,
            _held: held,
        })
    }

    /// The length of the rest of the body in bytes, if the server has sent `content-length`.
    pub fn declared_length(&self) -> Option<u64> {
        self.incoming.size_hint().exact()
    }

    /// Whether the body is known to have no more data.
    pub fn is_end(&self) -> bool {
        self.incoming.is_end_stream()
    }

    /// Polls for the next chunk of the body. Yields `None` at its end. Ignores trailers.
    pub fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, ReadError>>> {
        loop {
            match std::task::ready!(body::poll_incoming(
                &mut self.incoming,
                http::Version::HTTP_2,
                cx
            )) {
                None => return Poll::Ready(None),
                Some(Ok(frame)) => {
                    if let Ok(data) = frame.into_data() {
                        return Poll::Ready(Some(Ok(data)));
                    }
                }
                Some(Err(error)) => {
                    let reason = if let body::Error::Read(error) = &error {
                        describe(error)
                    } else {
                        error.to_string()
                    };
                    return Poll::Ready(Some(Err(ReadError::Broken(reason))));
                }
            }
        }
    }

    /// Reads the whole body. Returns `None` if it is larger than `limit`.
    ///
    /// # Errors
    ///
    /// [`ReadError::Broken`] if the body ends before it is complete.
    pub async fn collect(mut self, limit: u64) -> Result<Option<Bytes>, ReadError> {
        let mut whole = BytesMut::new();
        while let Some(chunk) = std::future::poll_fn(|cx| self.poll_chunk(cx))
            .await
            .transpose()?
        {
            if (whole.len() + chunk.len()) as u64 > limit {
                return Ok(None);
            }
            if whole.is_empty() && self.is_end() {
                return Ok(Some(chunk));
            }
            whole.extend_from_slice(&chunk);
        }
        Ok(Some(whole.freeze()))
    }
}

#[cfg(test)]
mod tests {
    use super::super::http1::ALWAYS_OPEN;
    use super::*;

    #[tokio::test]
    async fn an_answer_that_is_reset_with_no_error_before_its_end_is_not_whole() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (host, port) = (
            "127.0.0.1".to_owned(),
            listener.local_addr().unwrap().port(),
        );
        let address = ServerAddress {
            host,
            port,
            tls: None,
            timeout: Duration::from_secs(5),
            is_external: false,
        };
        let pool = Http2Pool::new(address, 4_096, Duration::MAX, Tasks::new()).unwrap();
        let (begun, mut streams) = tokio::sync::mpsc::channel(1);
        let server = async {
            let mut connection = h2::server::handshake(listener.accept().await.unwrap().0)
                .await
                .unwrap();
            while let Some(Ok((_request, mut respond))) = connection.accept().await {
                let mut stream = respond.send_response(Response::new(()), false).unwrap();
                stream
                    .send_data(Bytes::from_static(b"part"), false)
                    .unwrap();
                begun.send(stream).await.unwrap();
            }
        };
        let client = async {
            for is_whole in [true, false] {
                let mut response = pool
                    .send(Request::new(Body::empty()), ALWAYS_OPEN)
                    .await
                    .unwrap()
                    .into_body();
                assert_eq!(
                    std::future::poll_fn(|cx| response.poll_chunk(cx))
                        .await
                        .unwrap()
                        .unwrap(),
                    "part"
                );
                let mut stream: h2::SendStream<Bytes> = streams.recv().await.unwrap();
                if is_whole {
                    stream.send_data(Bytes::new(), true).unwrap();
                } else {
                    stream.send_reset(h2::Reason::NO_ERROR);
                }
                assert_eq!(response.collect(100).await.is_ok(), is_whole);
            }
        };
        tokio::select! {
            biased;
            () = client => {}
            () = server => panic!("the connection has ended"),
        }
    }

    #[tokio::test]
    async fn few_calls_with_large_bodies_share_a_connection_to_another_node() {
        // The connections stay in its queue. That is enough, because no request is sent.
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let (host, port) = (
            "127.0.0.1".to_owned(),
            listener.local_addr().unwrap().port(),
        );
        let address = ServerAddress {
            host,
            port,
            tls: None,
            timeout: Duration::from_secs(5),
            is_external: false,
        };
        let app = Http2Pool::new(address.clone(), 4_096, Duration::MAX, Tasks::new()).unwrap();
        let node = Http2Pool::to_node(address, 4_096, Tasks::new()).unwrap();
        let (_sender, streamed) = Body::channel(1);
        let (small, large) = (Request::new(Body::full("small")), Request::new(streamed));
        for (pool, request, connections) in
            [(&app, &large, 1), (&node, &small, 1), (&node, &large, 4)]
        {
            let mut used = Vec::new();
            for _ in 0..100 {
                used.push(
                    pool.acquire_connection(pool.call_weight(request))
                        .await
                        .unwrap(),
                );
            }
            assert_eq!(pool.connections.lock().len(), connections);
        }
    }
}
