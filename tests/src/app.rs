//! A scriptable app: an HTTP server in the test's own process that records what reaches it.
//!
//! It speaks HTTP/1.1 and HTTP/2 on one port, with TLS if a test needs that, and gRPC with
//! [`crate::grpc`]. Handlers for path prefixes give the responses. The last installed handler has
//! priority, so a test changes a response by installing another handler. Without a handler, the app
//! is an actor host that does nothing: 200 for everything under `/actors/`, its configuration at
//! `/dapr/config`, 200 at `/healthz`, 404 elsewhere.
//!
//! For responses that no HTTP server would send, a test writes the bytes itself: [`App::raw`],
//! [`App::scripted`].

mod reply;

use std::future::Future;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use chrono::{DateTime, Utc};
use futures_util::future::BoxFuture;
use http::header::{CONNECTION, HeaderValue};
use http::{HeaderMap, Method, Request, Response, Version};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use parking_lot::Mutex;
pub use reply::Reply;
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;

use crate::raw::read_request;
use crate::wait::{Gate, eventually};

type Error = Box<dyn std::error::Error + Send + Sync>;
type Handler = Box<dyn Fn(Call) -> BoxFuture<'static, Reply> + Send + Sync>;
type StreamHandler = Box<dyn Fn(Request<Incoming>) -> BoxFuture<'static, Reply> + Send + Sync>;
type RawResponse = Box<dyn Fn(&str) -> Vec<u8> + Send + Sync>;
type Script = Box<dyn Fn(TcpStream) -> BoxFuture<'static, ()> + Send + Sync>;

/// A request that reached the app.
#[derive(Debug, Clone)]
pub struct Call {
    pub method: Method,
    /// The path exactly as it was received.
    pub path: String,
    pub query: Option<String>,
    pub version: Version,
    pub headers: HeaderMap,
    pub body: Bytes,
    /// When its head arrived.
    pub begun: Instant,
    /// The wall-clock time of `begun`. Unlike `begun`, it is affected by clock changes.
    pub arrived: DateTime<Utc>,
    /// When its response was ready; `None` while the handler runs, or if the peer disconnected
    /// first.
    pub ended: Option<Instant>,
}

/// The maximum number of concurrent calls on one HTTP/2 connection.
pub const MAX_STREAMS: u32 = 100;

/// How long connections may take to close after the app has ended.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);

/// A response with a shorter body than its head declares.
pub const TRUNCATED_RESPONSE: &str =
    "HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: 999\r\n\r\n\"ok\"";

const ANY_PORT: SocketAddr = SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::LOCALHOST, 0));

impl Call {
    fn from_head(head: &http::request::Parts) -> Self {
        Self {
            method: head.method.clone(),
            path: head.uri.path().to_owned(),
            query: head.uri.query().map(str::to_owned),
            version: head.version,
            headers: head.headers.clone(),
            body: Bytes::new(),
            begun: Instant::now(),
            arrived: Utc::now(),
            ended: None,
        }
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).and_then(|value| value.to_str().ok())
    }

    #[track_caller]
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|error| {
            panic!(
                "{} {}: not JSON ({error}): {:?}",
                self.method, self.path, self.body
            )
        })
    }

    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }
}

enum Route {
    Buffered(Handler),
    Stream(StreamHandler),
}

/// How the app serves a connection.
enum ServingMode {
    Http,
    Tls(TlsAcceptor),
    Raw(RawResponse),
    Script(Script),
}

struct Inner {
    mode: ServingMode,
    config: Mutex<Value>,
    calls: Mutex<Vec<Call>>,
    /// Path prefixes and their handlers. The last match wins.
    routes: Mutex<Vec<(String, Arc<Route>)>>,
    connections: AtomicUsize,
    accepted: AtomicUsize,
    closing: Notify,
    closed: AtomicBool,
}

impl Inner {
    /// Records a call, and returns its index.
    fn record(&self, call: Call) -> usize {
        let mut calls = self.calls.lock();
        calls.push(call);
        calls.len() - 1
    }

    /// Records that the response to the call at `index` is ready.
    fn record_response(&self, index: usize, begun: Instant) {
        // A test may have cleared the list meanwhile.
        let mut calls = self.calls.lock();
        if let Some(call) = calls.get_mut(index).filter(|call| call.begun == begun) {
            call.ended = Some(Instant::now());
        }
    }
}

/// Counts a connection as open until it is dropped.
struct AppConnectionGuard(Arc<Inner>);

impl AppConnectionGuard {
    fn new(inner: Arc<Inner>) -> Self {
        inner.connections.fetch_add(1, Ordering::SeqCst);
        inner.accepted.fetch_add(1, Ordering::SeqCst);
        Self(inner)
    }
}

impl Drop for AppConnectionGuard {
    fn drop(&mut self) {
        self.0.connections.fetch_sub(1, Ordering::SeqCst);
    }
}

/// A running test app. Dropping it closes its port and all its connections.
pub struct App {
    pub address: SocketAddr,
    inner: Arc<Inner>,
    accept_task: JoinHandle<()>,
}

impl App {
    /// Starts an app that hosts these actor types with default settings.
    pub async fn hosting(types: &[&str]) -> Self {
        Self::configured(json!({ "entities": types })).await
    }

    /// Starts an app that hosts no actors.
    pub async fn plain() -> Self {
        Self::configured(json!({})).await
    }

    /// Starts an app that serves `config` at `/dapr/config`.
    pub async fn configured(config: Value) -> Self {
        Self::listening(config, 0).await
    }

    /// Starts an app on a specific port, for tests in which the app starts after its node.
    pub async fn listening(config: Value, port: u16) -> Self {
        Self::bind(config, SocketAddr::from((Ipv4Addr::LOCALHOST, port))).await
    }

    /// Starts an app on a specific address, such as one in a network that the test has created.
    pub async fn bind(config: Value, address: SocketAddr) -> Self {
        Self::start(ServingMode::Http, config, address).await
    }

    /// Starts an app that serves over TLS.
    pub async fn with_tls(config: Value, tls: ServerConfig) -> Self {
        Self::start(
            ServingMode::Tls(TlsAcceptor::from(Arc::new(tls))),
            config,
            ANY_PORT,
        )
        .await
    }

    /// Starts an app that writes the bytes that `response` returns for a request's path, and then
    /// closes the connection. Only the node's own requests get regular responses.
    pub async fn raw(
        config: Value,
        response: impl Fn(&str) -> Vec<u8> + Send + Sync + 'static,
    ) -> Self {
        Self::start(ServingMode::Raw(Box::new(response)), config, ANY_PORT).await
    }

    /// Starts an app that passes each connection to `script`, which reads and writes the bytes
    /// itself. It records no calls.
    pub async fn scripted<F>(script: impl Fn(TcpStream) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        Self::start(
            ServingMode::Script(Box::new(move |stream| Box::pin(script(stream)))),
            json!({}),
            ANY_PORT,
        )
        .await
    }

    async fn start(mode: ServingMode, config: Value, address: SocketAddr) -> Self {
        let inner = Arc::new(Inner {
            mode,
            config: Mutex::new(config),
            calls: Mutex::default(),
            routes: Mutex::default(),
            connections: AtomicUsize::new(0),
            accepted: AtomicUsize::new(0),
            closing: Notify::new(),
            closed: AtomicBool::new(false),
        });

        let (address, accept_task) = listen(address, inner.clone()).await;
        Self {
            address,
            inner,
            accept_task,
        }
    }

    pub fn port(&self) -> u16 {
        self.address.port()
    }

    /// Replaces the configuration served at `/dapr/config`.
    pub fn set_config(&self, config: Value) {
        *self.inner.config.lock() = config;
    }

    /// Installs a handler for requests whose path begins with `prefix`.
    pub fn on<F>(&self, prefix: &str, handler: impl Fn(Call) -> F + Send + Sync + 'static)
    where
        F: Future<Output = Reply> + Send + 'static,
    {
        let handler: Handler = Box::new(move |call| Box::pin(handler(call)));
        self.inner
            .routes
            .lock()
            .push((prefix.to_owned(), Arc::new(Route::Buffered(handler))));
    }

    /// Installs a handler that streams the body of requests whose path begins with `prefix`. Their
    /// recorded body is empty.
    pub fn on_stream<F>(
        &self,
        prefix: &str,
        handler: impl Fn(Request<Incoming>) -> F + Send + Sync + 'static,
    ) where
        F: Future<Output = Reply> + Send + 'static,
    {
        let handler: StreamHandler = Box::new(move |request| Box::pin(handler(request)));
        self.inner
            .routes
            .lock()
            .push((prefix.to_owned(), Arc::new(Route::Stream(handler))));
    }

    /// Installs a fixed status and body for requests whose path begins with `prefix`.
    pub fn respond_with(&self, prefix: &str, status: u16, body: &str) {
        let body = Bytes::copy_from_slice(body.as_bytes());
        self.on(prefix, move |_| {
            let reply = Reply::status(status).body(body.clone());
            async { reply }
        });
    }

    /// Holds requests whose path begins with `prefix` at a gate, and then responds with an
    /// empty 200.
    pub fn hold_at(&self, prefix: &str, gate: &Arc<Gate>) {
        let gate = gate.clone();
        self.on(prefix, move |_| {
            let gate = gate.clone();
            async move {
                gate.enter().await;
                Reply::ok()
            }
        });
    }

    /// Returns all requests that have reached the app, in order of arrival.
    pub fn calls(&self) -> Vec<Call> {
        self.inner.calls.lock().clone()
    }

    /// Returns all requests except the node's configuration and subscription queries, which it may
    /// repeat at any time.
    pub fn invocations(&self) -> Vec<Call> {
        let mut calls = self.calls();
        calls.retain(|call| !["/dapr/config", "/dapr/subscribe"].contains(&call.path.as_str()));
        calls
    }

    /// Returns the requests whose path begins with `prefix`.
    pub fn calls_to(&self, prefix: &str) -> Vec<Call> {
        self.inner
            .calls
            .lock()
            .iter()
            .filter(|call| call.path.starts_with(prefix))
            .cloned()
            .collect()
    }

    pub fn count(&self, prefix: &str) -> usize {
        self.inner
            .calls
            .lock()
            .iter()
            .filter(|call| call.path.starts_with(prefix))
            .count()
    }

    /// Counts the requests with this HTTP method whose path begins with `prefix`.
    pub fn count_with_method(&self, method: &str, prefix: &str) -> usize {
        let calls = self.inner.calls.lock();
        calls
            .iter()
            .filter(|call| call.method.as_str() == method && call.path.starts_with(prefix))
            .count()
    }

    /// Waits until at least `count` requests with this prefix have arrived. Returns all of them.
    pub async fn wait_for(&self, count: usize, prefix: &str, timeout: Duration) -> Vec<Call> {
        let description = format!("{count} requests to {prefix}");
        eventually(timeout, &description, async || {
            (self.count(prefix) >= count).then(|| self.calls_to(prefix))
        })
        .await
    }

    /// Waits until at least `count` requests with this prefix have a response.
    pub async fn wait_for_responses(
        &self,
        count: usize,
        prefix: &str,
        timeout: Duration,
    ) -> Vec<Call> {
        let description = format!("{count} answered requests to {prefix}");
        eventually(timeout, &description, async || {
            let calls = self.calls_to(prefix);
            (calls.iter().filter(|call| call.ended.is_some()).count() >= count).then_some(calls)
        })
        .await
    }

    /// The number of open connections.
    pub fn connections(&self) -> usize {
        self.inner.connections.load(Ordering::SeqCst)
    }

    /// The number of connections that were accepted so far, including those without a request.
    pub fn accepted(&self) -> usize {
        self.inner.accepted.load(Ordering::SeqCst)
    }

    pub fn forget_calls(&self) {
        self.inner.calls.lock().clear();
    }

    /// Stops accepting connections but finishes running requests, like a server in a graceful
    /// shutdown. An HTTP/1.1 connection closes after its next response. HTTP/2 connections stay
    /// open.
    pub fn close_port(&self) {
        self.inner.closed.store(true, Ordering::SeqCst);
        self.inner.closing.notify_one();
    }

    /// Stops listening and cuts every connection, as the end of its process would.
    pub async fn stop(mut self) {
        self.die().await;
    }

    /// Stops the app like [`App::stop`], but allows it to be started again.
    pub async fn die(&mut self) {
        self.accept_task.abort();
        // The listener ends with its task, and the connections a moment later.
        let _ = (&mut self.accept_task).await;

        let are_closed =
            async || (self.inner.connections.load(Ordering::SeqCst) == 0).then_some(());
        eventually(
            CLOSE_TIMEOUT,
            "the app's connections are closed",
            are_closed,
        )
        .await;
    }

    /// Waits until HTTP/2 clients have closed their side too, after [`App::die`].
    ///
    /// Until then, a client may still write a request to the dead connection, and cannot know
    /// whether the app has read it.
    pub async fn wait_clients_closed(&self) {
        /// `TCP_ESTABLISHED` and `TCP_CLOSE_WAIT`, as proc_net(5) shows them.
        const OPEN_STATES: [&str; 2] = ["01", "08"];

        let port = format!(":{:04X}", self.address.port());
        let is_open_client = |line: &str| {
            let fields: Vec<_> = line.split_whitespace().collect();
            matches!(
                fields[..],
                [_, _, remote, state, ..] if remote.ends_with(&port) && OPEN_STATES.contains(&state)
            )
        };

        eventually(
            CLOSE_TIMEOUT,
            "the app's clients have closed their connections",
            async || {
                let sockets =
                    std::fs::read_to_string("/proc/net/tcp").expect("the kernel lists its sockets");
                (!sockets.lines().any(is_open_client)).then_some(())
            },
        )
        .await;
    }

    /// Listens on the same address again, after [`App::die`].
    pub async fn start_again(&mut self) {
        self.inner.closed.store(false, Ordering::SeqCst);
        (_, self.accept_task) = listen(self.address, self.inner.clone()).await;
    }
}

impl Drop for App {
    fn drop(&mut self) {
        self.accept_task.abort();
    }
}

/// Returns an id that no other test in this process uses.
pub fn unique(prefix: &str) -> String {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    format!("{prefix}-{}", NEXT.fetch_add(1, Ordering::Relaxed))
}

/// Returns `/actors/{kind}/{id}/`, the path prefix under which an app receives an actor's requests.
pub fn actor_path_prefix(kind: &str, id: &str) -> String {
    format!("/actors/{kind}/{id}/")
}

/// Binds `address` on the background runtime. Returns the bound address and the accept task.
async fn listen(address: SocketAddr, inner: Arc<Inner>) -> (SocketAddr, JoinHandle<()>) {
    let (address_sender, address_receiver) = tokio::sync::oneshot::channel();
    let accept_task = crate::background().spawn(async move {
        let listener = TcpListener::bind(address).await.expect("bind the app");
        address_sender
            .send(listener.local_addr().expect("know the own address"))
            .expect("the test waits");
        accept(listener, inner).await;
    });
    (
        address_receiver.await.expect("the app is bound"),
        accept_task,
    )
}

async fn accept(listener: TcpListener, inner: Arc<Inner>) {
    // Dropped with this task, which ends every connection.
    let mut connections = tokio::task::JoinSet::new();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = inner.closing.notified() => break,
        };
        let Ok((stream, _)) = accepted else { break };

        while connections.try_join_next().is_some() {}
        let guard = AppConnectionGuard::new(inner.clone());
        connections.spawn(async move {
            // If this fails, the test is only slower.
            let _ = stream.set_nodelay(true);
            // Errors of a connection are ignored: the test causes or notices them.
            match &guard.0.mode {
                ServingMode::Http => serve(&guard.0, stream).await,
                ServingMode::Tls(acceptor) => {
                    if let Ok(stream) = acceptor.accept(stream).await {
                        serve(&guard.0, stream).await;
                    }
                }
                ServingMode::Raw(response) => drop(serve_raw(&guard.0, stream, response).await),
                ServingMode::Script(script) => script(stream).await,
            }
        });
    }

    drop(listener);
    while connections.join_next().await.is_some() {}
}

async fn serve(inner: &Arc<Inner>, stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static) {
    let service = service_fn(|request| handle(inner.clone(), request));
    let mut server = auto::Builder::new(TokioExecutor::new());
    server.http2().max_concurrent_streams(MAX_STREAMS);
    let _ = server.serve_connection(TokioIo::new(stream), service).await;
}

/// Records a request and runs the handler for its path.
async fn handle(
    inner: Arc<Inner>,
    request: Request<Incoming>,
) -> Result<Response<reply::Body>, Error> {
    let (head, body) = request.into_parts();
    let mut call = Call::from_head(&head);
    let route = {
        let routes = inner.routes.lock();
        routes
            .iter()
            .rev()
            .find(|(prefix, _)| call.path.starts_with(prefix.as_str()))
            .map(|(_, route)| route.clone())
    };

    let begun = call.begun;
    let version = call.version;
    let (index, reply) = match route.as_deref() {
        Some(Route::Stream(handler)) => {
            let index = inner.record(call);
            (index, handler(Request::from_parts(head, body)).await)
        }
        buffered => {
            call.body = body.collect().await?.to_bytes();
            let index = inner.record(call.clone());
            let reply = match buffered {
                Some(Route::Buffered(handler)) => handler(call).await,
                _ => default_reply(&inner, &call.path),
            };
            (index, reply)
        }
    };

    inner.record_response(index, begun);
    let mut response = reply.into_response()?;
    if version < Version::HTTP_2 && inner.closed.load(Ordering::SeqCst) {
        response
            .headers_mut()
            .insert(CONNECTION, HeaderValue::from_static("close"));
    }
    Ok(response)
}

/// Reads one request, writes the raw response, and closes the connection.
async fn serve_raw(
    inner: &Inner,
    mut stream: TcpStream,
    response: &RawResponse,
) -> Result<(), Error> {
    let request = read_request(&mut stream).await?;
    let mut line = request.split(' ');
    let method = line.next().unwrap_or_default();
    let path = line.next().unwrap_or_default();
    let (head, ()) = Request::builder()
        .method(method)
        .uri(path)
        .body(())?
        .into_parts();
    let call = Call::from_head(&head);
    let begun = call.begun;
    let index = inner.record(call);

    let bytes = match path {
        "/dapr/config" => {
            let config = inner.config.lock().to_string();
            let length = config.len();
            format!(
                "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{config}"
            )
            .into_bytes()
        }
        "/dapr/subscribe" => {
            b"HTTP/1.1 404 Not Found\r\nconnection: close\r\ncontent-length: 0\r\n\r\n".to_vec()
        }
        "/healthz" => b"HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 0\r\n\r\n".to_vec(),
        path => response(path),
    };

    stream.write_all(&bytes).await?;
    stream.shutdown().await?;
    inner.record_response(index, begun);

    // Read the rest. Otherwise the connection is reset when it closes, and the response is lost.
    while stream.read(&mut [0; 4096]).await? > 0 {}
    Ok(())
}

fn default_reply(inner: &Inner, path: &str) -> Reply {
    match path {
        "/dapr/config" => Reply::ok().json(&*inner.config.lock()),
        "/healthz" => Reply::ok(),
        path if path.starts_with("/actors/") => Reply::ok(),
        _ => Reply::status(404),
    }
}
