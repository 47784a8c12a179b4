//! The responses of the test app.

use bytes::Bytes;
use http::{HeaderMap, Response};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Empty, Full, StreamBody};
use serde::Serialize;
use tokio::sync::mpsc;

use super::Error;
use crate::http::frames;

pub(super) type Body = BoxBody<Bytes, Error>;

/// The response that a handler returns.
pub struct Reply {
    status: u16,
    headers: Vec<(String, String)>,
    body: ReplyBody,
    trailers: HeaderMap,
}

enum ReplyBody {
    Whole(Bytes),
    Chunks(mpsc::Receiver<Bytes>),
    /// No response: the connection is closed.
    HangUp,
}

impl Reply {
    pub fn status(status: u16) -> Self {
        Self {
            status,
            headers: Vec::new(),
            body: ReplyBody::Whole(Bytes::new()),
            trailers: HeaderMap::new(),
        }
    }

    pub fn ok() -> Self {
        Self::status(200)
    }

    /// Closes the connection instead of responding.
    pub fn hang_up() -> Self {
        Self {
            body: ReplyBody::HangUp,
            ..Self::status(200)
        }
    }

    pub fn header(mut self, name: &str, value: &str) -> Self {
        self.headers.push((name.to_owned(), value.to_owned()));
        self
    }

    pub fn body(mut self, body: impl Into<Bytes>) -> Self {
        self.body = ReplyBody::Whole(body.into());
        self
    }

    /// Adds a trailer, which follows the body over HTTP/2.
    pub fn trailer(mut self, name: &'static str, value: &str) -> Self {
        self.trailers
            .insert(name, value.parse().expect("a header value"));
        self
    }

    pub fn json(self, body: &impl Serialize) -> Self {
        let text = serde_json::to_vec(body).expect("JSON of a test's own value");
        self.header("content-type", "application/json").body(text)
    }

    /// Sends the head at once, and each part of the body when the test sends it.
    pub fn stream(mut self) -> (Self, mpsc::Sender<Bytes>) {
        let (sender, receiver) = mpsc::channel(1);
        self.body = ReplyBody::Chunks(receiver);
        (self, sender)
    }

    /// Converts the reply into a response for hyper. A hang-up becomes an error.
    pub(super) fn into_response(self) -> Result<Response<Body>, Error> {
        let mut response = Response::builder().status(self.status);
        for (name, value) in self.headers {
            response = response.header(name, value);
        }

        let body = match self.body {
            ReplyBody::Whole(bytes) if bytes.is_empty() => {
                Empty::new().map_err(|never| match never {}).boxed()
            }
            ReplyBody::Whole(bytes) => Full::new(bytes).map_err(|never| match never {}).boxed(),
            ReplyBody::Chunks(receiver) => StreamBody::new(frames(receiver)).boxed(),
            ReplyBody::HangUp => return Err("this answer is withheld".into()),
        };
        let trailers = self.trailers;
        let body = if trailers.is_empty() {
            body
        } else {
            body.with_trailers(async { Some(Ok(trailers)) }).boxed()
        };

        Ok(response.body(body)?)
    }
}
