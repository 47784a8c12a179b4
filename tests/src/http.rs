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

/// Longer than any answer of the product takes: its longest wait is that of the router, 15 s.
const ANSWER_WITHIN: Duration = Duration::from_secs(40);

type Error = Box<dyn std::error::Error + Send + Sync>;
type OutBody = BoxBody<Bytes, Error>;

/// A request in the making.
#[must_use]
pub struct Outgoing {
    to: SocketAddr,
    method: Method,
    path: String,
    headers: Vec<(String, String)>,
    body: OutBody,
    h2: bool,
    within: Duration,
}

pub fn request(to: SocketAddr, method: &str, path: &str) -> Outgoing {
    Outgoing {
        to,
        method: method.parse().expect("a method"),
        path: path.to_owned(),
        headers: Vec::new(),
        body: whole(Bytes::new()),
        h2: false,
        within: ANSWER_WITHIN,
    }
}

/// A text as one segment of a path, or one value of a query.
pub fn encode(text: &str) -> String {
    let encoded = |byte: u8| {
        let is_plain = byte.is_ascii_alphanumeric() || b"-._~".contains(&byte);
        if is_plain {
            char::from(byte).to_string()
        } else {
            format!("%{byte:02X}")
        }
    };
    text.bytes().map(encoded).collect()
}

fn whole(bytes: Bytes) -> OutBody {
    Full::new(bytes).map_err(|never| match never {}).boxed()
}

impl Outgoing {
    pub fn header(mut self, name: &str, value: &str) -> Self {
        self.headers.push((name.to_owned(), value.to_owned()));
        self
    }

    pub fn body(mut self, body: impl Into<Bytes>) -> Self {
        self.body = whole(body.into());
        self
    }

    pub fn json(self, body: &impl Serialize) -> Self {
        let text = serde_json::to_vec(body).expect("JSON of a test's own value");
        self.header("content-type", "application/json").body(text)
    }

    /// A body of unknown length, fed through the sender; it ends when the sender is dropped.
    pub fn chunked(mut self) -> (Self, mpsc::Sender<Bytes>) {
        let (sender, receiver) = mpsc::channel(4);
        self.body = StreamBody::new(frames(receiver)).boxed();
        (self, sender)
    }

    /// HTTP/2 without TLS, by prior knowledge.
    pub fn h2(mut self) -> Self {
        self.h2 = true;
        self
    }

    /// Waits this long for the answer, instead of the usual time.
    pub fn within(mut self, bound: Duration) -> Self {
        self.within = bound;
        self
    }

    /// Returns the whole answer. Without one, the test fails.
    pub async fn send(self) -> Answer {
        let what = format!("{} {}", self.method, self.path);
        self.try_send()
            .await
            .unwrap_or_else(|error| panic!("{what}: {error}"))
    }

    /// The whole answer, or why there is none.
    pub async fn try_send(self) -> Result<Answer, Error> {
        let client = client(self.h2, 0);
        self.over(&client).await
    }

    /// Returns the answer when its head has arrived. The body is still to be read.
    pub async fn open(self) -> Result<Response<Incoming>, Error> {
        let client = client(self.h2, 0);
        Ok(client.request(self.request()?).await?)
    }

    async fn over(self, client: &Client<HttpConnector, OutBody>) -> Result<Answer, Error> {
        let within = self.within;
        let answer = async {
            let (head, body) = client
                .request(self.request()?)
                .await
                .map_err(with_cause)?
                .into_parts();
            let body = body.collect().await?.to_bytes();
            Ok(Answer {
                status: head.status.as_u16(),
                version: head.version,
                headers: head.headers,
                body,
            })
        };
        tokio::time::timeout(within, answer)
            .await
            .map_err(|_| format!("no whole answer within {within:?}"))?
    }

    fn request(self) -> Result<Request<OutBody>, Error> {
        let mut request = Request::builder()
            .method(self.method)
            .uri(format!("http://{}{}", self.to, self.path));
        for (name, value) in self.headers {
            request = request.header(name, value);
        }
        Ok(request.body(self.body)?)
    }
}

/// Names the cause, too: the client's error names only the step that failed.
fn with_cause(error: hyper_util::client::legacy::Error) -> Error {
    let error = anyhow::Error::from(error);
    let text = format!("{error:#}");
    error.context(text).into()
}

/// A client that keeps up to `idle` idle connections to each server.
fn client(h2: bool, idle: usize) -> Client<HttpConnector, OutBody> {
    let mut connector = HttpConnector::new();
    connector.set_nodelay(true);
    Client::builder(TokioExecutor::new())
        .http2_only(h2)
        .pool_max_idle_per_host(idle)
        .build(connector)
}

/// Keeps its connections, for many requests. It repeats a request only if the connection ended
/// before the first byte was sent, so no request has its effect twice.
pub struct Session(Client<HttpConnector, OutBody>);

impl Default for Session {
    fn default() -> Self {
        Self(client(false, usize::MAX))
    }
}

impl Session {
    /// The whole answer, or why there is none.
    pub async fn send(&self, request: Outgoing) -> Result<Answer, Error> {
        request.over(&self.0).await
    }
}

/// The chunks of a receiver as the frames of a body.
pub fn frames(
    receiver: mpsc::Receiver<Bytes>,
) -> impl futures_util::Stream<Item = Result<Frame<Bytes>, Error>> {
    futures_util::stream::unfold(receiver, async |mut receiver| {
        receiver.recv().await.map(|chunk| (Ok(chunk), receiver))
    })
    .map_ok(Frame::data)
}

/// A whole answer.
#[derive(Debug, Clone)]
pub struct Answer {
    pub status: u16,
    pub version: Version,
    pub headers: HeaderMap,
    pub body: Bytes,
}

impl Answer {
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
        let answer = self.expect(204);
        assert!(answer.body.is_empty(), "204 with a body: {}", answer.text());
        answer
    }

    /// Expects a JSON error with a message that contains `part`.
    #[track_caller]
    pub fn expect_error(self, status: u16, code: &str, part: &str) -> Self {
        let answer = self.expect(status);
        let kind = answer.header("content-type").unwrap_or_default();
        assert!(
            kind.starts_with("application/json"),
            "content-type {kind:?}"
        );
        let error = answer.json();
        assert!(
            error["errorCode"] == code,
            "errorCode {} instead of {code}: {}",
            error["errorCode"],
            answer.text()
        );
        let message = error["message"].as_str().unwrap_or_default();
        assert!(
            message.contains(part),
            "message {message:?} does not contain {part:?}"
        );
        answer
    }
}

/// Sends the same chunk several times as a streamed body.
pub async fn send_chunks(sender: mpsc::Sender<Bytes>, chunk: Bytes, times: usize) {
    for _ in 0..times {
        // The reader may stop early. The test notices that by the answer.
        if sender.send(chunk.clone()).await.is_err() {
            return;
        }
    }
}

/// The length of a body that is read to its end.
pub async fn length_of(mut body: Incoming) -> usize {
    let mut length = 0;
    while let Some(frame) = body.frame().await {
        length += frame
            .expect("the body is whole")
            .data_ref()
            .map_or(0, Bytes::len);
    }
    length
}
