//! Bodies: their ends, their limits, and how fast they must come.

use super::*;

#[tokio::test]
async fn a_full_body_ends_with_its_only_chunk() {
    let mut body = Body::full("abc");
    assert_eq!(body.known_length(), Some(3));
    assert_eq!(body.next_chunk().await.unwrap().unwrap(), "abc");
    assert!(body.is_end_stream());
    assert!(body.next_chunk().await.unwrap().is_none());
}

#[tokio::test]
async fn trailers_come_after_the_last_chunk() {
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", "0".parse().unwrap());
    for bytes in ["abc", ""] {
        let mut body = Body::with_trailers(Bytes::from_static(bytes.as_bytes()), trailers.clone());
        let mut frames = Vec::new();
        while let Some(frame) = std::future::poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await
        {
            assert!(!frames.contains(&"trailers"));
            frames.push(if frame.unwrap().is_trailers() {
                "trailers"
            } else {
                "data"
            });
        }
        assert_eq!(
            frames,
            if bytes.is_empty() {
                vec!["trailers"]
            } else {
                vec!["data", "trailers"]
            }
        );
        assert!(body.is_end_stream());
    }
}

#[tokio::test]
async fn collecting_joins_chunks_and_stops_at_the_limit() {
    for (limit, expected) in [(6, Some("abcdef")), (5, None)] {
        let (sender, body) = Body::channel(4);
        for chunk in ["ab", "cd", "ef"] {
            sender
                .send(Ok(Bytes::from_static(chunk.as_bytes())))
                .await
                .unwrap();
        }
        drop(sender);
        match (body.collect(limit).await, expected) {
            (Ok(bytes), Some(text)) => assert_eq!(bytes, text),
            (Err(Error::TooLarge), None) => {}
            (other, _) => panic!("limit {limit}: {other:?}"),
        }
    }
}

#[tokio::test]
async fn the_client_of_a_wrapped_request_that_is_too_large_can_send_its_rest() {
    let (sender, body) = Body::channel(1);
    let sending = async move {
        for _ in 0..10 {
            sender
                .send(Ok(Bytes::from_static(b"ab")))
                .await
                .expect("the node still reads");
        }
    };
    let (collected, ()) = tokio::join!(Body::stream(body).collect_request(3), sending);
    assert!(matches!(collected, Err(Error::TooLarge)), "{collected:?}");
}

#[tokio::test]
async fn a_sender_that_fails_is_an_error_and_not_the_end() {
    let (sender, body) = Body::channel(1);
    sender
        .send(Err(Error::Aborted("gone".into())))
        .await
        .unwrap();
    assert!(matches!(body.collect(10).await, Err(Error::Aborted(why)) if why == "gone"));
}

#[tokio::test(start_paused = true)]
async fn a_body_that_stops_arriving_is_an_error() {
    let (sender, body) = Body::channel(1);
    sender.send(Ok(Bytes::from_static(b"a"))).await.unwrap();
    assert!(matches!(body.collect(10).await, Err(Error::Stalled)));
    drop(sender);
}

/// Collects a body whose chunks of `size` bytes arrive at an interval. Returns the result and the
/// time it took.
async fn dripped(chunks: usize, size: usize, every: Duration) -> (Result<usize, Error>, Duration) {
    let (sender, body) = Body::channel(1);
    let start = callboard_base::clock::runtime();
    let sending = async move {
        for _ in 0..chunks {
            tokio::time::sleep(every).await;
            if sender
                .send(Ok(Bytes::from(vec![b'x'; size])))
                .await
                .is_err()
            {
                return;
            }
        }
    };
    let (collected, ()) = tokio::join!(body.collect(64 << 20), sending);
    (collected.map(|bytes| bytes.len()), start.elapsed())
}

#[tokio::test(start_paused = true)]
async fn a_body_that_arrives_too_slowly_is_an_error() {
    let (collected, after) = dripped(100, 1, Duration::from_secs(29)).await;
    assert!(matches!(collected, Err(Error::Slow)), "{collected:?}");
    // The sender notices the end only when it sends its next chunk.
    assert!(
        after >= COLLECT_TIMEOUT && after < COLLECT_TIMEOUT + CHUNK_TIMEOUT,
        "{after:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_large_body_may_take_longer_than_a_small_one() {
    let (collected, after) = dripped(100, 1 << 20, Duration::from_secs(20)).await;
    assert!(matches!(collected, Err(Error::TooLarge)), "{collected:?}");
    let (collected, after_whole) = dripped(60, 1 << 20, Duration::from_secs(20)).await;
    assert_eq!(collected.ok(), Some(60 << 20));
    assert!(after > COLLECT_TIMEOUT && after_whole > COLLECT_TIMEOUT * 10);
}

#[tokio::test]
async fn a_full_body_over_the_limit_is_refused() {
    assert!(matches!(
        Body::full("abcd").collect(3).await,
        Err(Error::TooLarge)
    ));
}

/// A body that declares 4 MiB, and then stalls after two chunks of one byte.
struct FalseLength(u8);

impl HttpBody for FalseLength {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        self.0 += 1;
        if self.0 > 2 {
            return Poll::Pending;
        }
        Poll::Ready(Some(Ok(Frame::data(Bytes::from_static(b"a")))))
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(4 << 20)
    }
}

#[tokio::test]
async fn a_body_counts_with_the_bytes_that_have_arrived() {
    let memory = HeldMemory::for_unread_body(BodyOrigin::External);
    let body = Body::stream(FalseLength(0)).counted(memory.clone());

    let mut collecting = std::pin::pin!(body.collect(4 << 20));
    assert!(futures_util::poll!(&mut collecting).is_pending());
    assert_eq!(memory.bytes(), 2);
}
