//! Compresses the responses of ingress routes that have the setting `compress`. Each chunk is sent
//! as it arrives, so no body is held in memory. Large chunks are compressed in the compute pool.

use std::io::Write;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use callboard_base::tasks::Tasks;
use callboard_http::body;
use callboard_http::body::Body;
use callboard_util::work::INLINE_BYTES;
use flate2::Compression;
use flate2::write::GzEncoder;
use futures_util::stream::{BoxStream, StreamExt, try_unfold};
use http::header::{
    ACCEPT_RANGES, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_TYPE, ETAG, HeaderName, HeaderValue,
    VARY,
};
use http::{Response, StatusCode};
use http_body::{Body as HttpBody, Frame};

/// The smallest body that is compressed. A shorter one fits into one packet anyway.
const MIN_BODY_BYTES: u64 = 1_024;

/// Returns whether the response is worth compressing and, if so, adds `Vary: Accept-Encoding`.
pub fn mark_if_compressible(response: &mut Response<Body>) -> bool {
    let text = |name: HeaderName| {
        response
            .headers()
            .get(name)
            .and_then(|value| value.to_str().ok())
            .unwrap_or_default()
            .to_ascii_lowercase()
    };

    let content_type = text(CONTENT_TYPE);
    // A stream of events is not compressed, because it would keep the memory of its encoder for
    // hours.
    let is_text = ["text/", "json", "xml", "javascript"]
        .iter()
        .any(|part| content_type.contains(*part))
        && !content_type.starts_with("text/event-stream");
    let is_compressible = is_text
        && response.status() != StatusCode::PARTIAL_CONTENT
        && response
            .body()
            .known_length()
            .is_none_or(|length| length >= MIN_BODY_BYTES)
        && text(CONTENT_ENCODING).is_empty()
        && !text(CACHE_CONTROL).contains("no-transform");

    if is_compressible {
        response
            .headers_mut()
            .append(VARY, HeaderValue::from_static("Accept-Encoding"));
    }
    is_compressible
}

/// Compresses the response body as a stream. The work counts against `user`'s share of the compute
/// pool.
pub fn compress(mut response: Response<Body>, tasks: Tasks, user: String) -> Response<Body> {
    let headers = response.headers_mut();
    headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    headers.remove(ACCEPT_RANGES);

    // A strong tag stands for exact bytes (RFC 9110, section 8.8.3), so it becomes a weak one.
    let strong = headers
        .get(ETAG)
        .filter(|tag| !tag.as_bytes().starts_with(b"W/"));
    if let Some(weak) =
        strong.and_then(|tag| HeaderValue::from_bytes(&[&b"W/"[..], tag.as_bytes()].concat()).ok())
    {
        headers.insert(ETAG, weak);
    }

    let encoder = Some(GzEncoder::new(Vec::new(), Compression::fast()));
    response.map(|body| {
        let parts = try_unfold(
            GzipChunkEncoder {
                body,
                encoder,
                tasks,
                user,
            },
            GzipChunkEncoder::next_chunk,
        );
        Body::stream(GzipBody(Box::pin(parts)))
    })
}

struct GzipChunkEncoder {
    body: Body,
    /// The encoder, or `None` once the body has ended. It writes to memory, which cannot fail.
    encoder: Option<GzEncoder<Vec<u8>>>,
    tasks: Tasks,
    user: String,
}

impl GzipChunkEncoder {
    /// Compresses the next chunk. Trailers are dropped, because they may describe the plain bytes.
    async fn next_chunk(mut self) -> Result<Option<(Bytes, Self)>, body::Error> {
        let Some(mut encoder) = self.encoder.take() else {
            return Ok(None);
        };
        let Some(plain) = self.body.next_chunk().await? else {
            return Ok(Some((
                Bytes::from(encoder.finish().unwrap_or_default()),
                self,
            )));
        };

        let is_small = plain.len() <= INLINE_BYTES;
        let compress_chunk = move || {
            let _ = encoder.write_all(&plain).and_then(|()| encoder.flush());
            encoder
        };
        let encoder = if is_small {
            Ok(compress_chunk())
        } else {
            let budget_steps = 0;
            self.tasks
                .external_compute()
                .run(&self.user, budget_steps, move |_| compress_chunk())
                .await
        };
        let mut encoder = encoder.map_err(|busy| body::Error::Aborted(busy.to_string()))?;

        let output = std::mem::take(encoder.get_mut());
        self.encoder = Some(encoder);
        Ok(Some((Bytes::from(output), self)))
    }
}

struct GzipBody(BoxStream<'static, Result<Bytes, body::Error>>);

impl HttpBody for GzipBody {
    type Data = Bytes;
    type Error = body::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, body::Error>>> {
        self.get_mut().0.poll_next_unpin(cx).map_ok(Frame::data)
    }
}

#[cfg(test)]
mod tests {
    use callboard_http::compression;

    use super::*;

    #[tokio::test]
    async fn long_texts_are_compressed_and_can_be_unpacked() {
        for (kind, length, is_worth) in [
            ("application/json", 5_000, true),
            ("application/json", 20_000, true),
            ("application/json", 100, false),
            ("image/png", 5_000, false),
            ("text/event-stream", 5_000, false),
        ] {
            let plain = Bytes::from(vec![b'a'; length]);
            let mut response = Response::new(Body::full(plain.clone()));
            response
                .headers_mut()
                .insert(CONTENT_TYPE, HeaderValue::from_static(kind));
            assert_eq!(
                mark_if_compressible(&mut response),
                is_worth,
                "{kind} {length}"
            );
            let (mut head, body) = compress(response, Tasks::new(), String::new()).into_parts();
            let packed = body.collect(1_000).await.unwrap();
            assert_eq!(
                compression::decode(&mut head.headers, packed, 20_000, |_| Ok(())),
                Ok(plain)
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_large_part_needs_a_thread_of_the_pool() {
        let tasks = Tasks::new();
        let mut running = Vec::new();
        while let Ok(permit) = tasks.compute().admit("route").await {
            running.push(permit);
        }
        for (length, is_sent) in [(INLINE_BYTES, true), (INLINE_BYTES + 1, false)] {
            let plain = Response::new(Body::full(vec![b'a'; length]));
            let packed = compress(plain, tasks.clone(), "route".to_owned()).into_body();
            assert_eq!(packed.collect(1_000).await.is_ok(), is_sent, "{length}");
        }
    }
}
