//! The body of an app's response, over HTTP/1 or HTTP/2.
//!
//! Data that has arrived together with the head is read at once, so that a small response needs
//! neither a box nor an open connection. The rest streams.
//!
//! A body that ends before its declared length is an error, whatever the reason: a caller must
//! never mistake a part for the whole body.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{Bytes, BytesMut};
use callboard_base::held::{ResponseRoom, SMALL_RESPONSE};
use callboard_http::body;
use callboard_http::body::Body;
use callboard_http::client::http1::{HttpExchange, ReadError};
use callboard_http::client::http2::Http2Response;
use http_body::{Frame, SizeHint};

use super::{AppChannelInner, AppSlot};
use crate::Error;

/// The number of already received bytes above which a body is streamed instead of buffered.
const MAX_EAGER_READ_BYTES: u64 = 64 * 1024;

/// The room that a large response gets at first if it declares no length.
const UNDECLARED_LENGTH: u64 = 4 << 20;

/// The body of a response that is still arriving.
pub enum AppResponse {
    /// An exchange that occupies its connection until it ends.
    Http1(HttpExchange),
    /// One stream of a shared connection.
    Http2(Http2Response),
}

impl AppResponse {
    /// Polls for the next chunk of the body. Yields `None` at its end. Ignores trailers.
    pub fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, ReadError>>> {
        match self {
            AppResponse::Http1(exchange) => exchange.poll_chunk(cx),
            AppResponse::Http2(response) => response.poll_chunk(cx),
        }
    }

    /// Converts the response into a body with trailers. Only HTTP/2 is supported.
    ///
    /// # Errors
    ///
    /// The response came over HTTP/1.
    pub(crate) fn into_body(self, slot: Option<AppSlot>) -> Result<Body, &'static str> {
        match self {
            AppResponse::Http1(_) => Err("gRPC needs HTTP/2"),
            AppResponse::Http2(response) => Ok(response.into_body(slot)),
        }
    }

    fn is_end(&self) -> bool {
        match self {
            AppResponse::Http1(exchange) => exchange.is_end(),
            AppResponse::Http2(response) => response.is_end(),
        }
    }

    pub(super) fn declared_length(&self) -> Option<u64> {
        match self {
            AppResponse::Http1(exchange) => exchange.declared_length(),
            AppResponse::Http2(response) => response.declared_length(),
        }
    }
}

impl AppChannelInner {
    /// Reads a whole response of at most `limit` bytes.
    pub(super) async fn read_whole(
        &self,
        mut response: AppResponse,
        limit: u64,
    ) -> Result<Bytes, Error> {
        let declared = response.declared_length();
        let mut whole = BytesMut::new();
        let mut room: Option<ResponseRoom> = None;

        while let Some(chunk) = std::future::poll_fn(|cx| response.poll_chunk(cx)).await {
            let chunk = chunk.map_err(|error| {
                self.on_connection_failed();
                Error::Lost(error.to_string())
            })?;
            let length = (whole.len() + chunk.len()) as u64;
            if length > limit {
                return Err(Error::TooLarge { limit });
            }
            if whole.is_empty() && response.is_end() {
                return Ok(chunk);
            }

            // The rest of a large response waits at the app until the node has room for it.
            match &mut room {
                Some(room) => room.grow_to(length),
                None if length >= SMALL_RESPONSE as u64 => {
                    let expected = declared.unwrap_or(UNDECLARED_LENGTH).min(limit);
                    room = Some(Box::pin(ResponseRoom::wait_for(expected)).await);
                    whole.reserve(declared.map_or(0, |_| expected as usize));
                }
                None => {}
            }
            whole.extend_from_slice(&chunk);
        }

        Ok(whole.freeze())
    }
}

/// Makes the body of a response that comes from another node or an external server.
pub async fn stream_body(response: AppResponse) -> Body {
    stream_app_body(response, None, None).await
}

/// Makes the body of an invocation's response. The body holds `slot` until it ends.
pub(super) async fn stream_app_body(
    response: AppResponse,
    channel: Option<Arc<AppChannelInner>>,
    slot: Option<AppSlot>,
) -> Body {
    let mut response = response;
    let mut later_chunks = BytesMut::new();
    let declared = response.declared_length();
    let mut first_chunk: Option<Bytes> = None;

    // Take the chunks that have already arrived, without waiting for more.
    let rest = loop {
        if response.is_end() {
            return Body::full(concat_chunks(first_chunk, later_chunks));
        }
        match std::future::poll_fn(|cx| Poll::Ready(response.poll_chunk(cx))).await {
            Poll::Ready(None) => return Body::full(concat_chunks(first_chunk, later_chunks)),
            Poll::Ready(Some(Ok(chunk))) if first_chunk.is_none() => first_chunk = Some(chunk),
            Poll::Ready(Some(Ok(chunk))) => later_chunks.extend_from_slice(&chunk),
            Poll::Ready(Some(Err(error))) => break BodyRest::Failed(error),
            Poll::Pending => break BodyRest::Streaming(response),
        }
        if later_chunks.len() as u64 > MAX_EAGER_READ_BYTES {
            break BodyRest::Streaming(response);
        }
    };

    let buffered = concat_chunks(first_chunk, later_chunks);
    Body::stream(StreamedBody::new(buffered, rest, declared, channel, slot))
}

fn concat_chunks(first: Option<Bytes>, more: BytesMut) -> Bytes {
    match first {
        None => Bytes::new(),
        Some(first) if more.is_empty() => first,
        Some(first) => {
            let mut whole = BytesMut::with_capacity(first.len() + more.len());
            whole.extend_from_slice(&first);
            whole.extend_from_slice(&more);
            whole.freeze()
        }
    }
}

/// A body that has not arrived completely.
struct StreamedBody {
    /// The data that arrived together with the head.
    buffered: Bytes,
    rest: BodyRest,
    /// How many bytes of the declared length are still missing.
    remaining: Option<u64>,
    /// The app channel, which learns of a broken connection. `None` for external endpoints.
    channel: Option<Arc<AppChannelInner>>,
    _slot: Option<AppSlot>,
}

/// The part of a body that follows the buffered data.
enum BodyRest {
    Streaming(AppResponse),
    Failed(ReadError),
    Ended,
}

impl StreamedBody {
    fn new(
        buffered: Bytes,
        rest: BodyRest,
        remaining: Option<u64>,
        channel: Option<Arc<AppChannelInner>>,
        slot: Option<AppSlot>,
    ) -> Self {
        Self {
            buffered,
            rest,
            remaining,
            channel,
            _slot: slot,
        }
    }
}

impl http_body::Body for StreamedBody {
    type Data = Bytes;
    type Error = body::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, body::Error>>> {
        if !self.buffered.is_empty() {
            let chunk = std::mem::take(&mut self.buffered);
            if let Some(remaining) = &mut self.remaining {
                *remaining = remaining.saturating_sub(chunk.len() as u64);
            }
            return Poll::Ready(Some(Ok(Frame::data(chunk))));
        }

        let failure = match &mut self.rest {
            BodyRest::Streaming(response) => match std::task::ready!(response.poll_chunk(cx)) {
                Some(Ok(chunk)) => {
                    if let Some(remaining) = &mut self.remaining {
                        *remaining = remaining.saturating_sub(chunk.len() as u64);
                    }
                    return Poll::Ready(Some(Ok(Frame::data(chunk))));
                }
                None => {
                    self.rest = BodyRest::Ended;
                    return Poll::Ready(None);
                }
                Some(Err(error)) => error.to_string(),
            },
            BodyRest::Failed(error) => error.to_string(),
            BodyRest::Ended => return Poll::Ready(None),
        };

        if let Some(channel) = &self.channel {
            channel.on_connection_failed();
        }
        self.rest = BodyRest::Ended;
        Poll::Ready(Some(Err(body::Error::Aborted(failure))))
    }

    fn is_end_stream(&self) -> bool {
        self.buffered.is_empty()
            && match &self.rest {
                BodyRest::Streaming(response) => response.is_end(),
                BodyRest::Failed(_) => false,
                BodyRest::Ended => true,
            }
    }

    fn size_hint(&self) -> SizeHint {
        self.remaining
            .map_or_else(SizeHint::default, SizeHint::with_exact)
    }
}
