//! Admits and ends *streams*: websockets, and responses of server-sent events.
//!
//! A stream may last for days, so it does not count as a call. Where it enters the node, it takes a
//! permit of the spare connections ([`descriptors::SPARE`]). All other limits on its way let it go
//! when the head of its response has passed.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use callboard_base::descriptors;
use callboard_base::problems::NodeProblems;
use callboard_base::shares::FairPermit;
use futures_util::future::BoxFuture;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, Method, Response};
use http_body::{Body as HttpBody, Frame};

use crate::body::{self, Body};
use crate::error::{ApiCode, ApiError};

/// Where a stream enters the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum StreamEntry {
    /// The HTTP API.
    Api,
    /// The ingress, or the port of the app for clients of the registry.
    Public,
    /// The port for other nodes.
    Node,
}

/// The party to which a stream is charged. No single entry or user can take all permits.
#[derive(Debug, Clone, Copy)]
pub struct StreamUser<'a> {
    /// Where its request has arrived.
    pub entry: StreamEntry,
    /// A client's address, or the id of an app.
    pub name: &'a str,
    /// The list that gets a refusal.
    pub problems: &'a NodeProblems,
}

impl StreamUser<'_> {
    /// Takes a permit for one more stream.
    ///
    /// # Errors
    ///
    /// The user or the entry has used up its share.
    pub fn admit(self) -> Result<FairPermit, ApiError> {
        let permit = descriptors::SPARE.try_acquire_in_group(self.entry, self.name);
        permit.ok_or_else(|| {
            let reason = "too many websockets and event streams are open on this node";
            ApiError::overloaded(self.problems, "streams", reason)
        })
    }

    /// Makes the body of an event stream hold a permit. `method` is that of its request.
    ///
    /// # Errors
    ///
    /// The same as for [`Self::admit`]. The server has responded already, so the error promises no
    /// effect only for a `GET`.
    pub fn admit_events(
        self,
        method: &Method,
        response: Response<Body>,
    ) -> Result<Response<Body>, ApiError> {
        match self.admit() {
            Ok(permit) => Ok(response.map(|body| body.holding(permit))),
            Err(refusal) if method == Method::GET => Err(refusal),
            Err(refusal) => Err(ApiError::new(ApiCode::OutcomeUnknown, refusal.message)),
        }
    }
}

/// Whether a response has server-sent events, and has not ended yet.
pub fn is_event_stream(response: &Response<Body>) -> bool {
    response.body().length_in_memory().is_none() && announces_events(response.headers())
}

/// Whether these headers of a response announce server-sent events.
pub fn announces_events(headers: &HeaderMap) -> bool {
    const EVENTS: &[u8] = b"text/event-stream";
    headers
        .get(CONTENT_TYPE)
        .and_then(|value| value.as_bytes().get(..EVENTS.len()))
        .is_some_and(|start| start.eq_ignore_ascii_case(EVENTS))
}

/// Ends a stream without an error when `end` resolves, so that its client connects again.
pub fn until(body: Body, end: impl Future<Output = ()> + Send + 'static) -> Body {
    Body::stream(EndingBody {
        body,
        end: Some(Box::pin(end)),
    })
}

struct EndingBody {
    body: Body,
    end: Option<BoxFuture<'static, ()>>,
}

impl HttpBody for EndingBody {
    type Data = Bytes;
    type Error = body::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, body::Error>>> {
        if let Some(end) = &mut self.end
            && end.as_mut().poll(cx).is_ready()
        {
            self.end = None;
            self.body = Body::empty();
        }
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}
