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

mod call;
mod reply;
mod server;

use std::future::Future;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::Request;
use hyper::body::Incoming;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;

pub use self::call::Call;
pub use self::reply::Reply;
pub use self::server::MAX_STREAMS;
use self::server::{Handler, Route, ServingMode, StreamHandler, TestAppState, listen};
use crate::ports;
use crate::wait::{Gate, eventually};

type Error = Box<dyn std::error::Error + Send + Sync>;
/// How long connections may take to close after the app has ended.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);

/// A response with a shorter body than its head declares.
pub const TRUNCATED_RESPONSE: &str =
    "HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: 999\r\n\r\n\"ok\"";

/// A running test app. Dropping it closes its port and all its connections.
pub struct App {
    pub address: SocketAddr,
    inner: Arc<TestAppState>,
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
        Self::listening(config, ports::free()).await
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
            ports::free_address(),
        )
        .await
    }

    /// Starts an app that writes the bytes that `response` returns for a request's path, and then
    /// closes the connection. Only the node's own requests get regular responses.
    pub async fn raw(
        config: Value,
        response: impl Fn(&str) -> Vec<u8> + Send + Sync + 'static,
    ) -> Self {
        Self::start(
            ServingMode::Raw(Box::new(response)),
            config,
            ports::free_address(),
        )
        .await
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
            ports::free_address(),
        )
        .await
    }

    async fn start(mode: ServingMode, config: Value, address: SocketAddr) -> Self {
        let inner = Arc::new(TestAppState {
            mode,
            config: Mutex::new(config),
            calls: Mutex::default(),
            routes: Mutex::default(),
            open_connections: AtomicUsize::new(0),
            accepted_connections: AtomicUsize::new(0),
            closing: Notify::new(),
            is_port_closed: AtomicBool::new(false),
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
            (calls.iter().filter(|call| call.ended_at.is_some()).count() >= count).then_some(calls)
        })
        .await
    }

    /// The number of open connections.
    pub fn connections(&self) -> usize {
        self.inner.open_connections.load(Ordering::SeqCst)
    }

    /// The number of connections that were accepted so far, including those without a request.
    pub fn accepted(&self) -> usize {
        self.inner.accepted_connections.load(Ordering::SeqCst)
    }

    pub fn forget_calls(&self) {
        self.inner.calls.lock().clear();
    }

    /// Stops accepting connections but finishes running requests, like a server in a graceful
    /// shutdown. An HTTP/1.1 connection closes after its next response. HTTP/2 connections stay
    /// open.
    pub fn close_port(&self) {
        self.inner.is_port_closed.store(true, Ordering::SeqCst);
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
            async || (self.inner.open_connections.load(Ordering::SeqCst) == 0).then_some(());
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
        self.inner.is_port_closed.store(false, Ordering::SeqCst);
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

/// Returns `/actors/{actor_type}/{id}/`, the path prefix under which an app receives an actor's
/// requests.
pub fn actor_path_prefix(actor_type: &str, id: &str) -> String {
    format!("/actors/{actor_type}/{id}/")
}
