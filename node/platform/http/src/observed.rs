//! Bodies that are observed while they are read. The metrics need this, because they count the end
//! of a response.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body::{Body as HttpBody, Frame, SizeHint};

use super::body::{Body, Error};

/// The result of one read from a body: a frame, an error, or `None` at the end.
pub type ReadFrame<'a> = Option<&'a Result<Frame<Bytes>, Error>>;

struct ObservedBody<F> {
    body: Body,
    observe: F,
}

impl Body {
    /// Calls `observe` with the result of every read.
    ///
    /// `observe` is dropped with the body, when it ends or its reader drops it. An in-memory body
    /// is returned unchanged, and `observe` is dropped immediately.
    #[must_use]
    pub fn observed(self, observe: impl FnMut(ReadFrame<'_>) + Send + Unpin + 'static) -> Self {
        match self.length_in_memory() {
            Some(_) => self,
            None => Self::stream(ObservedBody {
                body: self,
                observe,
            }),
        }
    }

    /// Keeps `guard` alive for as long as the body streams.
    #[must_use]
    pub fn holding(self, guard: impl Send + Unpin + 'static) -> Self {
        self.observed(move |_frame| {
            // This makes the closure capture the guard.
            let _guard = &guard;
        })
    }
}

impl<F: FnMut(ReadFrame<'_>) + Unpin> HttpBody for ObservedBody<F> {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        let this = self.get_mut();
        let frame = std::task::ready!(Pin::new(&mut this.body).poll_frame(cx));
        (this.observe)(frame.as_ref());
        Poll::Ready(frame)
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
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[tokio::test]
    async fn an_observer_sees_what_is_read_and_is_dropped_with_the_body() {
        let seen = Arc::new(AtomicUsize::new(0));
        let observed = |body: Body| {
            let seen = seen.clone();
            body.observed(move |frame| {
                let data = frame.and_then(|frame| frame.as_ref().ok()?.data_ref());
                seen.fetch_add(data.map_or(0, Bytes::len), Ordering::SeqCst);
            })
        };
        let (sender, body) = Body::channel(1);
        let mut body = observed(body);
        sender.send(Ok(Bytes::from_static(b"abc"))).await.unwrap();
        assert_eq!(body.next_chunk().await.unwrap().unwrap(), "abc");
        assert_eq!(
            (seen.load(Ordering::SeqCst), Arc::strong_count(&seen)),
            (3, 2)
        );
        drop(body);
        assert_eq!(Arc::strong_count(&seen), 1);
        let whole = observed(Body::full("abc"));
        assert_eq!(
            (whole.as_full().unwrap().len(), Arc::strong_count(&seen)),
            (3, 1)
        );
    }
}
