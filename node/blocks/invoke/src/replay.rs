//! Makes a streaming request body replayable for another instance.
//!
//! The body streams as usual, and the node keeps a copy of what was read. If an attempt fails, the
//! next one gets this part again, and then the rest of the stream. If more than the limit was read,
//! there is no next attempt.
//!
//! Frames are copied rather than shared, because a frame of a few bytes can keep a whole buffer of
//! its connection in memory. Only a body that comes in one frame is shared.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use callboard_base::held::HeldMemory;
use callboard_http::body::{Body, Error};
use http::HeaderMap;
use http_body::{Body as HttpBody, Frame, SizeHint};
use parking_lot::Mutex;

/// The body of a request that may go to several instances, one after the other.
pub(super) struct ReplayableBody(Arc<Mutex<SharedStream>>);

/// The state that all attempts share.
struct SharedStream {
    /// The part of the body that no attempt has read yet.
    rest: Body,
    /// The part that was already read, or `None` if no further attempt is possible.
    buffer: Option<BodyReplayBuffer>,
    /// The number of the current attempt.
    attempt: usize,
    /// The task that waits for the next frame.
    reader: Option<Waker>,
}

/// A copy of the part of a body that was already read.
struct BodyReplayBuffer {
    /// A body that came in one frame. It is not copied.
    whole: Option<Bytes>,
    data: Vec<u8>,
    trailers: Option<HeaderMap>,
    /// The maximum number of bytes to buffer.
    limit: usize,
    /// Counts the copy against the node's memory limit for bodies.
    memory: Arc<HeldMemory>,
}

impl ReplayableBody {
    /// Wraps `body`, which stays replayable until more than `limit` bytes have been read.
    pub(super) fn new(body: Body, limit: usize) -> Self {
        let buffer = BodyReplayBuffer {
            whole: None,
            data: Vec::new(),
            trailers: None,
            limit,
            memory: HeldMemory::for_unread_body(body.origin()),
        };
        Self(Arc::new(Mutex::new(SharedStream {
            rest: body,
            buffer: Some(buffer),
            attempt: 0,
            reader: None,
        })))
    }

    /// Returns the whole body for the current attempt.
    pub(super) fn body(&self) -> Body {
        let (attempt, memory) = {
            let stream = self.0.lock();
            let (data, trailers) = match &stream.buffer {
                Some(buffer) => (buffer.data(), buffer.trailers.clone()),
                None => (Bytes::new(), None),
            };
            let attempt = BodyAttempt {
                number: stream.attempt,
                data,
                trailers,
                stream: self.0.clone(),
            };
            (attempt, stream.rest.memory())
        };

        let body = Body::stream(attempt);
        match memory {
            Some(memory) => body.counted(memory),
            None => body,
        }
    }

    /// Begins the next attempt, if it can have the whole body. The body of the previous attempt
    /// then ends with an error.
    pub(super) fn rewind(&self) -> bool {
        let reader = {
            let mut stream = self.0.lock();
            if stream.buffer.is_none() {
                return false;
            }
            stream.attempt += 1;
            stream.reader.take()
        };

        // The previous attempt may be waiting for a frame that only the next one will get. Wake it,
        // so that it ends.
        if let Some(reader) = reader {
            reader.wake();
        }
        true
    }
}

impl Drop for ReplayableBody {
    /// Frees the buffer, since no further attempt follows. The current one may still read.
    fn drop(&mut self) {
        self.0.lock().buffer = None;
    }
}

impl SharedStream {
    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        let next = Pin::new(&mut self.rest).poll_frame(cx);
        match &next {
            Poll::Ready(Some(Ok(frame))) => self.buffer_frame(frame),
            // The rest of the body is lost, so no further attempt could send all of it.
            Poll::Ready(Some(Err(_))) => self.buffer = None,
            Poll::Ready(None) => {}
            Poll::Pending => self.reader = self.buffer.is_some().then(|| cx.waker().clone()),
        }
        next
    }

    fn buffer_frame(&mut self, frame: &Frame<Bytes>) {
        let Some(buffer) = &mut self.buffer else {
            return;
        };
        if let Some(trailers) = frame.trailers_ref() {
            buffer.trailers = Some(trailers.clone());
        }

        let Some(data) = frame.data_ref() else { return };
        let length = buffer.data.len() + data.len();
        if length > buffer.limit || buffer.memory.grow_to(length as u64).is_err() {
            self.buffer = None;
        } else if buffer.data.is_empty() && self.rest.is_end_stream() {
            buffer.whole = Some(data.clone());
        } else {
            buffer.data.extend_from_slice(data);
        }
    }
}

impl BodyReplayBuffer {
    fn data(&self) -> Bytes {
        self.whole
            .clone()
            .unwrap_or_else(|| Bytes::copy_from_slice(&self.data))
    }
}

/// The body of one attempt.
struct BodyAttempt {
    number: usize,
    /// The data that earlier attempts have read.
    data: Bytes,
    trailers: Option<HeaderMap>,
    stream: Arc<Mutex<SharedStream>>,
}

impl HttpBody for BodyAttempt {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        let Self {
            number,
            data,
            trailers,
            stream,
        } = self.get_mut();
        let mut stream = stream.lock();
        if stream.attempt != *number {
            return Poll::Ready(Some(Err(Error::Aborted(
                "the request goes to another instance".to_owned(),
            ))));
        }

        if !data.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(std::mem::take(data)))));
        }
        if let Some(trailers) = trailers.take() {
            return Poll::Ready(Some(Ok(Frame::trailers(trailers))));
        }
        stream.poll_next(cx)
    }

    fn is_end_stream(&self) -> bool {
        let stream = self.stream.lock();
        let is_replayed = self.data.is_empty() && self.trailers.is_none();
        is_replayed && stream.attempt == self.number && stream.rest.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.data.len() as u64) + self.stream.lock().rest.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A body of known length that comes letter by letter.
    struct Letters(&'static str);

    impl HttpBody for Letters {
        type Data = Bytes;
        type Error = Error;

        fn poll_frame(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
            let text = self.0;
            let (first, rest) = text.split_at(text.len().min(1));
            self.0 = rest;
            Poll::Ready(
                (!first.is_empty()).then(|| Ok(Frame::data(Bytes::from_static(first.as_bytes())))),
            )
        }

        fn is_end_stream(&self) -> bool {
            self.0.is_empty()
        }

        fn size_hint(&self) -> SizeHint {
            SizeHint::with_exact(self.0.len() as u64)
        }
    }

    fn letters(limit: usize) -> ReplayableBody {
        ReplayableBody::new(Body::stream(Letters("abcd")), limit)
    }

    /// Reads this many chunks, and joins them.
    async fn read(body: &mut Body, chunks: usize) -> String {
        let mut text = String::new();
        for _ in 0..chunks {
            let chunk = body
                .next_chunk()
                .await
                .expect("the body is whole")
                .expect("there is a chunk");
            text.push_str(&String::from_utf8_lossy(&chunk));
        }
        text
    }

    #[tokio::test]
    async fn each_attempt_gets_the_whole_body_however_much_the_last_one_has_read() {
        for chunks in 0..=4 {
            let source = letters(4);
            assert_eq!(read(&mut source.body(), chunks).await, "abcd"[..chunks]);
            assert!(source.rewind(), "{chunks}");
            let mut next = source.body();
            assert_eq!(
                (next.known_length(), next.is_end_stream()),
                (Some(4), false),
                "{chunks}"
            );
            // What was read before comes as one chunk.
            let left = 4 - chunks + usize::from(chunks > 0);
            assert_eq!(read(&mut next, left).await, "abcd");
            assert_eq!(
                (next.known_length(), next.is_end_stream()),
                (Some(0), true),
                "{chunks}"
            );
            assert!(next.next_chunk().await.unwrap().is_none());
        }
    }

    #[tokio::test]
    async fn the_trailers_are_sent_again_too() {
        let trailers: HeaderMap = [(http::header::ETAG, http::HeaderValue::from_static("7"))]
            .into_iter()
            .collect();
        let source = ReplayableBody::new(
            Body::with_trailers(Bytes::from_static(b"ab"), trailers.clone()),
            2,
        );
        for attempt in 0..3 {
            let mut body = source.body();
            assert_eq!(read(&mut body, 1).await, "ab", "{attempt}");
            assert!(!body.is_end_stream());
            let last = std::future::poll_fn(|cx| Pin::new(&mut body).poll_frame(cx))
                .await
                .unwrap()
                .unwrap();
            assert_eq!(last.trailers_ref(), Some(&trailers), "{attempt}");
            assert!(body.is_end_stream() && source.rewind());
        }
    }

    #[tokio::test]
    async fn a_body_of_which_too_much_was_read_is_not_sent_again_but_goes_on() {
        let source = letters(2);
        let mut body = source.body();
        assert_eq!(read(&mut body, 3).await, "abc");
        assert!(!source.rewind());
        assert_eq!(read(&mut body, 1).await, "d");
    }

    #[tokio::test]
    async fn a_body_that_has_failed_is_not_sent_again() {
        let (sender, body) = Body::channel(1);
        let source = ReplayableBody::new(body, 8);
        sender.send(Err(Error::Stalled)).await.unwrap();
        assert!(matches!(
            source.body().next_chunk().await,
            Err(Error::Stalled)
        ));
        assert!(!source.rewind());
    }

    #[tokio::test]
    async fn an_attempt_gets_nothing_more_when_the_next_one_has_begun() {
        let (sender, body) = Body::channel(1);
        let source = ReplayableBody::new(body, 8);
        let mut first = source.body();
        let (waited, is_begun) = tokio::join!(first.next_chunk(), async { source.rewind() });
        assert!(
            is_begun && matches!(waited, Err(Error::Aborted(_))),
            "{waited:?}"
        );
        sender.send(Ok(Bytes::from_static(b"ab"))).await.unwrap();
        assert!(first.next_chunk().await.is_err() && !first.is_end_stream());
        assert_eq!(read(&mut source.body(), 1).await, "ab");
    }

    #[tokio::test]
    async fn the_last_attempt_keeps_what_it_has_not_read_yet() {
        let source = letters(4);
        read(&mut source.body(), 2).await;
        assert!(source.rewind());
        let mut last = source.body();
        drop(source);
        assert_eq!(read(&mut last, 3).await, "abcd");
    }
}
