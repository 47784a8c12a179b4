//! Applies a deadline to the body of a response, because the timeout of a resiliency policy covers
//! the whole response.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use callboard_http::body::{Body, Error};
use callboard_resources::executor::CallTimeout;
use http::Response;
use http_body::{Body as HttpBody, Frame, SizeHint};
use tokio::time::{Instant, Sleep};

struct TimedBody {
    body: Body,
    deadline: Pin<Box<Sleep>>,
    /// The error if the body has not ended in time.
    timeout: CallTimeout,
}

/// Ends the body with an error at `deadline`. A body that has already arrived stays as it is.
pub fn with_deadline(
    response: Response<Body>,
    deadline: Instant,
    timeout: CallTimeout,
) -> Response<Body> {
    response.map(|body| match body.as_full() {
        Some(_) => body,
        None => Body::stream(TimedBody {
            body,
            deadline: Box::pin(tokio::time::sleep_until(deadline)),
            timeout,
        }),
    })
}

impl HttpBody for TimedBody {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        if let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(cx) {
            return Poll::Ready(frame);
        }

        std::task::ready!(self.deadline.as_mut().poll(cx));
        self.body = Body::empty();
        Poll::Ready(Some(Err(Error::Aborted(self.timeout.to_string()))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_body_that_takes_too_long_ends_with_an_error() {
        let limit = Duration::from_secs(5);
        let (sender, body) = Body::channel(2);
        let mut body = with_deadline(
            Response::new(body),
            callboard_base::clock::runtime() + limit,
            CallTimeout(limit),
        )
        .into_body();
        sender.send(Ok(Bytes::from_static(b"a"))).await.unwrap();
        assert_eq!(body.next_chunk().await.unwrap().unwrap(), "a");
        let error = body.next_chunk().await.unwrap_err();
        assert_eq!(
            error.to_string(),
            "context deadline exceeded: no answer within 5s"
        );
        assert!(sender.is_closed(), "the sender is told to stop");
    }
}
