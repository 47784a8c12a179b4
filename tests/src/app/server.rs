//! The test app's server: accepts connections, records each request, and runs its handler.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Instant;

use futures_util::future::BoxFuture;
use http::header::{CONNECTION, HeaderValue};
use http::{Request, Response, Version};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio_rustls::TlsAcceptor;

use super::Error;
use super::call::Call;
use super::reply::{self, Reply};
use crate::raw::read_request;
use crate::wait::{TIMEOUT, eventually};

pub(super) type Handler = Box<dyn Fn(Call) -> BoxFuture<'static, Reply> + Send + Sync>;
pub(super) type StreamHandler =
    Box<dyn Fn(Request<Incoming>) -> BoxFuture<'static, Reply> + Send + Sync>;
type RawResponse = Box<dyn Fn(&str) -> Vec<u8> + Send + Sync>;
type Script = Box<dyn Fn(TcpStream) -> BoxFuture<'static, ()> + Send + Sync>;

/// The maximum number of concurrent calls on one HTTP/2 connection.
pub const MAX_STREAMS: u32 = 100;

pub(super) enum Route {
    Buffered(Handler),
    Stream(StreamHandler),
}

/// How the app serves a connection.
pub(super) enum ServingMode {
    Http,
    Tls(TlsAcceptor),
    Raw(RawResponse),
    Script(Script),
}

/// What an `App` shares with the tasks that serve its connections.
pub(super) struct TestAppState {
    pub(super) mode: ServingMode,
    pub(super) config: Mutex<Value>,
    pub(super) calls: Mutex<Vec<Call>>,
    /// Path prefixes and their handlers. The last match wins.
    pub(super) routes: Mutex<Vec<(String, Arc<Route>)>>,
    pub(super) open_connections: AtomicUsize,
    pub(super) accepted_connections: AtomicUsize,
    /// Tells the accept task to close the port.
    pub(super) closing: Notify,
    pub(super) is_port_closed: AtomicBool,
}

impl TestAppState {
    /// Records a call, and returns its index.
    fn record(&self, call: Call) -> usize {
        let mut calls = self.calls.lock();
        calls.push(call);
        calls.len() - 1
    }

    /// Records that the response to the call at `index` is ready.
    fn record_response(&self, index: usize, started_at: Instant) {
        // A test may have cleared the list meanwhile, so the start time confirms that `index` is
        // still this call.
        let mut calls = self.calls.lock();
        if let Some(call) = calls
            .get_mut(index)
            .filter(|call| call.started_at == started_at)
        {
            call.ended_at = Some(Instant::now());
        }
    }
}

/// Counts a connection as open until it is dropped.
struct AppConnectionGuard(Arc<TestAppState>);

impl AppConnectionGuard {
    fn new(inner: Arc<TestAppState>) -> Self {
        inner.open_connections.fetch_add(1, Ordering::SeqCst);
        inner.accepted_connections.fetch_add(1, Ordering::SeqCst);
        Self(inner)
    }
}

impl Drop for AppConnectionGuard {
    fn drop(&mut self) {
        self.0.open_connections.fetch_sub(1, Ordering::SeqCst);
    }
}

/// Binds `address` on the background runtime. Returns the bound address and the accept task.
pub(super) async fn listen(
    address: SocketAddr,
    inner: Arc<TestAppState>,
) -> (SocketAddr, JoinHandle<()>) {
    let (address_sender, address_receiver) = tokio::sync::oneshot::channel();
    let accept_task = crate::background().spawn(async move {
        let listener = bind(address).await;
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

/// Waits until the port is unused, and binds it. A child process that another test spawns has a
/// copy of each socket until it executes its program, so a closed listener may live on that long.
async fn bind(address: SocketAddr) -> TcpListener {
    let try_bind = move || async move {
        match TcpListener::bind(address).await {
            Err(error) if error.kind() == ErrorKind::AddrInUse => None,
            bound => Some(bound.expect("bind the app")),
        }
    };
    eventually(TIMEOUT, &format!("{address} is unused"), try_bind).await
}

async fn accept(listener: TcpListener, inner: Arc<TestAppState>) {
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
            let inner = &guard.0;
            // Errors of a connection are ignored: the test causes or notices them.
            match &inner.mode {
                ServingMode::Http => serve(inner, stream).await,
                ServingMode::Tls(acceptor) => {
                    if let Ok(stream) = acceptor.accept(stream).await {
                        serve(inner, stream).await;
                    }
                }
                ServingMode::Raw(response) => drop(serve_raw(inner, stream, response).await),
                ServingMode::Script(script) => script(stream).await,
            }
        });
    }

    drop(listener);
    while connections.join_next().await.is_some() {}
}

async fn serve(
    inner: &Arc<TestAppState>,
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
) {
    let service = service_fn(|request| handle(inner.clone(), request));
    let mut server = auto::Builder::new(TokioExecutor::new());
    server.http2().max_concurrent_streams(MAX_STREAMS);
    let _ = server.serve_connection(TokioIo::new(stream), service).await;
}

/// Records a request and runs the handler for its path.
async fn handle(
    inner: Arc<TestAppState>,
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

    let started_at = call.started_at;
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

    inner.record_response(index, started_at);
    let mut response = reply.into_response()?;
    if version < Version::HTTP_2 && inner.is_port_closed.load(Ordering::SeqCst) {
        response
            .headers_mut()
            .insert(CONNECTION, HeaderValue::from_static("close"));
    }
    Ok(response)
}

/// Reads one request, writes the raw response, and closes the connection.
async fn serve_raw(
    inner: &TestAppState,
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
    let started_at = call.started_at;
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
    inner.record_response(index, started_at);

    // Read the rest. Otherwise the connection is reset when it closes, and the response is lost.
    while stream.read(&mut [0; 4096]).await? > 0 {}
    Ok(())
}

fn default_reply(inner: &TestAppState, path: &str) -> Reply {
    match path {
        "/dapr/config" => Reply::ok().json(&*inner.config.lock()),
        "/healthz" => Reply::ok(),
        path if path.starts_with("/actors/") => Reply::ok(),
        _ => Reply::status(404),
    }
}
