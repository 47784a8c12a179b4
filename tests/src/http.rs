//! The HTTP client of the tests.
//!
//! Each request opens its own connection, so that no test depends on the pool of another; a
//! [`Session`] keeps them. Paths are sent as they are written. For requests that hyper refuses to
//! send, use [`crate::raw`].

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryStreamExt;
use http::{HeaderMap, Method, Request, Response, Version};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use serde::Serialize;
use serde_json::Value;
use tokio::sync::mpsc;

/// The default response timeout. It exceeds a node's longest wait, which is the router's 15 s.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(40);
/// The pool size of a client that never reuses a connection.
const NO_IDLE_CONNECTIONS: usize = 0;

type Error = Box<dyn std::error::Error + Send + Sync>;
type OutBody = BoxBody<Bytes, Error>;

/// A builder for one HTTP request.
#[must_use]
pub struct TestRequest {
    address: SocketAddr,
    method: Method,
    path: String,
    headers: Vec<(String, String)>,
    body: OutBody,
    h2: bool,
    timeout: Duration,
}

/// Starts building a request to the server at `address`.
pub fn request(address: SocketAddr, method: &str, path: &str) -> TestRequest {
    TestRequest {
        address,
        method: method.parse().expect("a method"),
        path: path.to_owned(),
        headers: Vec::new(),
        body: full_body(Bytes::new()),
        h2: false,
        timeout: RESPONSE_TIMEOUT,
    }
}

/// Percent-encodes `text` for use as a path segment or a query value.
pub fn encode(text: &str) -> String {
    let encode_byte = |byte: u8| {
        let is_plain = byte.is_ascii_alphanumeric() || b"-._~".contains(&byte);
        if is_plain {
            char::from(byte).to_string()
        } else {
            format!("%{byte:02X}")
        }
    };
    text.bytes().map(encode_byte).collect()
}

fn full_body(bytes: Bytes) -> OutBody {
    Full::new(bytes).map_err(|never| match never {}).boxed()
}

impl TestRequest {
    pub fn header(mut self, name: &str, value: &str) -> Self {
        self.headers.push((name.to_owned(), value.to_owned()));
        self
    }

    pub fn body(mut self, body: impl Into<Bytes>) -> Self {
        self.body = full_body(body.into());
        self
    }

    pub fn json(self, body: &impl Serialize) -> Self {
        let text = serde_json::to_vec(body).expect("JSON of a test's own value");
        self.header("content-type", "application/json").body(text)
    }

    /// Streams a body of unknown length from the returned sender. The body ends when the sender is
    /// dropped.
    pub fn chunked(mut self) -> (Self, mpsc::Sender<Bytes>) {
        let (sender, receiver) = mpsc::channel(4);
        self.body = StreamBody::new(frames(receiver)).boxed();
        (self, sender)
    }

    /// Uses HTTP/2 without TLS, by prior knowledge.
    pub fn h2(mut self) -> Self {
        self.h2 = true;
        self
    }

    /// Overrides the default response timeout.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Sends the request and reads the whole response. Panics if there is none.
    pub async fn send(self) -> TestResponse {
        let request_line = format!("{} {}", self.method, self.path);
        self.try_send()
            .await
            .unwrap_or_else(|error| panic!("{request_line}: {error}"))
    }

    /// Sends the request on a new connection and reads the whole response.
    pub async fn try_send(self) -> Result<TestResponse, Error> {
        let client = client(self.h2, NO_IDLE_CONNECTIONS);
        self.send_with(&client).await
    }

    /// Sends the request and returns as soon as the response head has arrived, with the body
    /// unread.
    pub async fn open(self) -> Result<Response<Incoming>, Error> {
        let client = client(self.h2, NO_IDLE_CONNECTIONS);
        Ok(client.request(self.build()?).await?)
    }

    async fn send_with(
        self,
        client: &Client<HttpConnector, OutBody>,
    ) -> Result<TestResponse, Error> {
        let timeout = self.timeout;
        let response = async {
            let (head, body) = client
                .request(self.build()?)
                .await
                .map_err(with_cause)?
                .into_parts();
            let body = body.collect().await?.to_bytes();
            Ok(TestResponse {
                status: head.status.as_u16(),
                version: head.version,
                headers: head.headers,
                body,
            })
        };

        tokio::time::timeout(timeout, response)
            .await
            .map_err(|_| format!("no whole answer within {timeout:?}"))?
    }

    fn build(self) -> Result<Request<OutBody>, Error> {
        let mut request = Request::builder()
            .method(self.method)
            .uri(format!("http://{}{}", self.address, self.path));
        for (name, value) in self.headers {
            request = request.header(name, value);
        }
        Ok(request.body(self.body)?)
    }
}

/// Adds the cause to the message of a client error, which names only the step that failed.
fn with_cause(error: hyper_util::client::legacy::Error) -> Error {
    let error = anyhow::Error::from(error);
    let text = format!("{error:#}");
    error.context(text).into()
}

/// Builds a client that keeps up to `max_idle` idle connections to each server.
fn client(h2: bool, max_idle: usize) -> Client<HttpConnector, OutBody> {
    let mut connector = HttpConnector::new();
    connector.set_nodelay(true);
    Client::builder(TokioExecutor::new())
        .http2_only(h2)
        .pool_max_idle_per_host(max_idle)
        .build(connector)
}

/// A client that reuses its connections. It retries a request only if the connection ended
/// before the first byte was sent, so no request has its effect twice.
pub struct Session(Client<HttpConnector, OutBody>);

impl Default for Session {
    fn default() -> Self {
        let h2 = false;
        Self(client(h2, usize::MAX))
    }
}

impl Session {
    /// Creates a session that sends all its requests over one connection of HTTP/2.
    pub fn h2() -> Self {
        let h2 = true;
        Self(client(h2, usize::MAX))
    }

    /// Sends the request on a pooled connection and reads the whole response.
    pub async fn send(&self, request: TestRequest) -> Result<TestResponse, Error> {
        request.send_with(&self.0).await
    }
}

/// Turns a channel of chunks into a stream of body frames.
pub fn frames(
    receiver: mpsc::Receiver<Bytes>,
) -> impl futures_util::Stream<Item = Result<Frame<Bytes>, Error>> {
    futures_util::stream::unfold(receiver, async |mut receiver| {
        receiver.recv().await.map(|chunk| (Ok(chunk), receiver))
    })
    .map_ok(Frame::data)
}

/// An HTTP response whose body has been read completely.
#[derive(Debug, Clone)]
pub struct TestResponse {
    pub status: u16,
    pub version: Version,
    pub headers: HeaderMap,
    pub body: Bytes,
}

impl TestResponse {
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    #[track_caller]
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|error| {
            panic!(
                "status {}, body is not JSON ({error}): {}",
                self.status,
                self.text()
            )
        })
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).and_then(|value| value.to_str().ok())
    }

    /// Expects this status, with any body.
    #[track_caller]
    pub fn expect(self, status: u16) -> Self {
        assert!(
            self.status == status,
            "status {} instead of {status}: {}",
            self.status,
            self.text()
        );
        self
    }

    /// Expects 204 and an empty body.
    #[track_caller]
    pub fn expect_empty(self) -> Self {
        let response = self.expect(204);
        assert!(
            response.body.is_empty(),
            "204 with a body: {}",
            response.text()
        );
        response
    }

    /// Expects a JSON error with a message that contains `part`.
    #[track_caller]
    pub fn expect_error(self, status: u16, code: &str, part: &str) -> Self {
        let response = self.expect(status);
        let content_type = response.header("content-type").unwrap_or_default();
        assert!(
            content_type.starts_with("application/json"),
            "content-type {content_type:?}"
        );

        let error = response.json();
        assert!(
            error["errorCode"] == code,
            "errorCode {} instead of {code}: {}",
            error["errorCode"],
            response.text()
        );

        let message = error["message"].as_str().unwrap_or_default();
        assert!(
            message.contains(part),
            "message {message:?} does not contain {part:?}"
        );
        response
    }
}

/// Sends the same chunk several times as a streamed body.
pub async fn send_chunks(sender: mpsc::Sender<Bytes>, chunk: Bytes, times: usize) {
    for _ in 0..times {
        // The reader may stop early. The test notices that by the response.
        if sender.send(chunk.clone()).await.is_err() {
            return;
        }
    }
}

/// Reads a body to its end and returns its length in bytes.
pub async fn read_body_length(mut body: Incoming) -> usize {
    let mut length = 0;
    while let Some(frame) = body.frame().await {
        length += frame
            .expect("the body is whole")
            .data_ref()
            .map_or(0, Bytes::len);
    }
    length
}
