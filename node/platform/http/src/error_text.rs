//! Reads the start of a failed response, so that operators can see why a call has failed. The
//! response keeps its whole body.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::Response;
use http::header::CONTENT_ENCODING;
use http_body::{Body as HttpBody, Frame, SizeHint};

use crate::body::{Body, Error};

/// How long the head of a failed response waits for its body. Many servers send the two separately.
const BODY_WAIT: Duration = Duration::from_millis(100);

/// Returns the first chunk of the body, if there is a response and its status is 5xx.
pub async fn peek(response: Option<&mut Response<Body>>) -> Bytes {
    let Some(response) = response.filter(|response| {
        response.status().is_server_error() && !response.headers().contains_key(CONTENT_ENCODING)
    }) else {
        return Bytes::new();
    };

    match response.body().as_full() {
        Some(whole) => whole.clone(),
        // Boxed, so that calls which succeed do not pay for the size of this future.
        None => Box::pin(peek_stream(response.body_mut())).await,
    }
}

async fn peek_stream(body: &mut Body) -> Bytes {
    let next = poll_fn(|cx| Pin::new(&mut *body).poll_frame(cx));
    let first = match tokio::time::timeout(BODY_WAIT, next).await {
        Ok(Some(first)) => first,
        Ok(None) => {
            *body = Body::empty();
            return Bytes::new();
        }
        Err(_elapsed) => return Bytes::new(),
    };

    let text = first.as_ref().ok().and_then(Frame::data_ref);
    let text = text.cloned().unwrap_or_default();
    *body = Body::stream(PeekedBody {
        first_length: text.len() as u64,
        first: Some(first),
        rest: std::mem::take(body),
    });
    text
}

/// A body whose first frame was already read.
struct PeekedBody {
    first: Option<Result<Frame<Bytes>, Error>>,
    first_length: u64,
    rest: Body,
}

impl HttpBody for PeekedBody {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        self.first_length = 0;
        match self.first.take() {
            Some(first) => Poll::Ready(Some(first)),
            None => Pin::new(&mut self.rest).poll_frame(cx),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.first.is_none() && self.rest.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let rest = self.rest.size_hint().exact();
        rest.map_or_else(SizeHint::default, |rest| {
            SizeHint::with_exact(rest + self.first_length)
        })
    }
}
