//! `Upgrade: h2c`: an HTTP/1.1 request that asks to continue the connection in HTTP/2.
//!
//! The server responds with 101, and then serves the request as stream 1 of an HTTP/2 connection.
//! hyper supports only connections that begin with HTTP/2. So this module builds such a beginning:
//! the client's preface and SETTINGS, then the request as a HEADERS frame (with its body as DATA),
//! then the rest of the client's data. The client's SETTINGS frame comes first and only once, so
//! that it applies to the response and is acknowledged once.
//!
//! If the offer is malformed, or the body is larger than the initial flow-control window, the
//! request is served in HTTP/1.1. RFC 7540, 3.2 allows a server to ignore the offer.
//!
//! The frames follow RFC 9113, section 4.1, and the header block RFC 7541, sections 5.1 and 6.2.2.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use callboard_base::tasks::TaskKind;
use http::header::{CONNECTION, HOST, HeaderName, HeaderValue, TRANSFER_ENCODING, UPGRADE};
use http::{HeaderMap, Request, Response, StatusCode};
use http_body::Body as _;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::activity::ConnectionActivity;
use super::connection::{WatchedStream, detect_protocol, serve_http2};
use super::handler::{ErasedHandler, ServedResponse};
use super::header_guard::PREFACE;
use super::shared::ServerShared;
use super::stream::ServerStream;
use crate::body::Body;

const HTTP2_SETTINGS: HeaderName = HeaderName::from_static("http2-settings");
/// The window of a stream before the client's SETTINGS apply. A body of this size can be sent at
/// once.
const INITIAL_WINDOW: u64 = 65_535;
/// The largest frame before the client's SETTINGS apply.
pub const MAX_FRAME_SIZE: usize = 16_384;
/// The length of a frame's header in bytes.
pub const FRAME_HEAD: usize = 9;
/// The length of one entry of a SETTINGS frame in bytes.
const SETTING_BYTES: usize = 6;
/// The stream on which the upgrade request continues.
const UPGRADE_STREAM_ID: u32 = 1;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const CONTINUATION: u8 = 9;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

/// Whether the request offers an upgrade that the server accepts.
pub(super) fn is_requested(request: &Request<Incoming>) -> bool {
    let headers = request.headers();
    if !headers.contains_key(UPGRADE) {
        return false;
    }

    let body_fits = request
        .body()
        .size_hint()
        .exact()
        .is_some_and(|length| length <= INITIAL_WINDOW);
    body_fits && offers_h2c(headers)
}

/// Whether the headers are a well-formed offer: `Upgrade: h2c`, exactly one `HTTP2-Settings`, and
/// both in `Connection`.
pub fn offers_h2c(headers: &HeaderMap) -> bool {
    let has_token = |name: &HeaderName, token: &str| {
        let values = headers
            .get_all(name)
            .iter()
            .filter_map(|value| value.to_str().ok());
        values
            .flat_map(|value| value.split(','))
            .any(|item| item.trim().eq_ignore_ascii_case(token))
    };

    let mut settings = headers.get_all(HTTP2_SETTINGS).iter();
    let (Some(only), None) = (settings.next(), settings.next()) else {
        return false;
    };

    let decoded = URL_SAFE_NO_PAD.decode(only.as_bytes().trim_ascii_end());
    has_token(&UPGRADE, "h2c")
        && has_token(&CONNECTION, "upgrade")
        && has_token(&CONNECTION, "http2-settings")
        && decoded.is_ok_and(|settings| settings.len() % SETTING_BYTES == 0)
}

/// Responds with 101, and serves the connection in HTTP/2 from then on. The connection keeps its
/// slot in the server's table.
///
/// Gives the request back to be served in HTTP/1.1 if the counter of connections is at its limit.
pub(super) async fn begin(
    shared: &Arc<ServerShared>,
    mut request: Request<Incoming>,
    handler: ErasedHandler,
    activity: Arc<ConnectionActivity>,
) -> Result<Response<ServedResponse>, Box<Request<Incoming>>> {
    let Some(count_guard) = shared.connections.try_acquire() else {
        return Err(Box::new(request));
    };

    let upgraded = hyper::upgrade::on(&mut request);
    let (head, body) = request.into_parts();
    let Ok(body) = Body::incoming(body, head.version, INITIAL_WINDOW)
        .collect(INITIAL_WINDOW)
        .await
    else {
        // The connection is broken, or the declared length is wrong.
        let mut refusal = Response::new(ServedResponse::from(Body::empty()));
        *refusal.status_mut() = StatusCode::BAD_REQUEST;
        return Ok(refusal);
    };

    let frames = encode_frames(&head, &body);
    let upgraded_shared = shared.clone();
    shared
        .tasks
        .spawn(TaskKind::Work, "h2c-upgrade", async move {
            let _count_guard = count_guard;
            let shared = upgraded_shared;
            let served = async {
                let upgraded = tokio::time::timeout(shared.limits.head_timeout, upgraded).await??;
                // The HTTP/1.1 stream inside `upgraded` still holds the slot.
                let slot = None;
                let replay = WatchedStream::new(
                    Box::new(UpgradeReplay::new(TokioIo::new(upgraded), frames)),
                    activity.clone(),
                    slot,
                );
                let (_is_http2, stream) = tokio::time::timeout(
                    shared.limits.head_timeout,
                    detect_protocol(&shared, replay),
                )
                .await??;
                serve_http2(&shared, stream, handler).await
            };

            let result: Result<(), Box<dyn std::error::Error + Send + Sync>> = tokio::select! {
                biased;
                () = shared.cut.cancelled() => Ok(()),
                () = shared.tasks.stopping() => Ok(()),
                result = served => result,
                () = activity.evicted() => Ok(()),
            };
            if let Err(error) = result {
                tracing::trace!(error, "an upgraded connection ended");
            }
        });

    let mut switching = Response::new(ServedResponse::from(Body::empty()));
    *switching.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    switching
        .headers_mut()
        .insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    switching
        .headers_mut()
        .insert(UPGRADE, HeaderValue::from_static("h2c"));
    Ok(switching)
}

/// Encodes the request as the frames of stream 1.
pub fn encode_frames(head: &http::request::Parts, body: &[u8]) -> Bytes {
    let block = header_block(head);
    let mut frames = BytesMut::with_capacity(block.len() + body.len() + 4 * FRAME_HEAD);

    let mut rest = &block[..];
    let mut kind = HEADERS;
    loop {
        let (part, after) = rest.split_at(rest.len().min(MAX_FRAME_SIZE));
        let end_headers = if after.is_empty() { END_HEADERS } else { 0 };
        let end_stream = if kind == HEADERS && body.is_empty() {
            END_STREAM
        } else {
            0
        };
        put_frame(&mut frames, kind, end_headers | end_stream, part);
        if after.is_empty() {
            break;
        }
        (rest, kind) = (after, CONTINUATION);
    }

    let mut chunks = body.chunks(MAX_FRAME_SIZE).peekable();
    while let Some(chunk) = chunks.next() {
        let flags = if chunks.peek().is_none() {
            END_STREAM
        } else {
            0
        };
        put_frame(&mut frames, DATA, flags, chunk);
    }
    frames.freeze()
}

fn put_frame(frames: &mut BytesMut, kind: u8, flags: u8, payload: &[u8]) {
    frames.put_uint(payload.len() as u64, 3);
    frames.put_u8(kind);
    frames.put_u8(flags);
    frames.put_u32(UPGRADE_STREAM_ID);
    frames.put_slice(payload);
}

/// Encodes the head as HPACK literals without indexing, which are valid in any state of the
/// decoder.
fn header_block(head: &http::request::Parts) -> BytesMut {
    let mut block = BytesMut::with_capacity(512);
    let path = head.uri.path_and_query().map_or("/", |path| path.as_str());
    let authority = head
        .headers
        .get(HOST)
        .map_or(&b""[..], HeaderValue::as_bytes);

    put_literal(&mut block, b":method", head.method.as_str().as_bytes());
    put_literal(&mut block, b":scheme", b"http");
    put_literal(&mut block, b":path", path.as_bytes());
    if !authority.is_empty() {
        put_literal(&mut block, b":authority", authority);
    }

    for (name, value) in &head.headers {
        let is_http1_only = [CONNECTION, UPGRADE, HTTP2_SETTINGS, HOST, TRANSFER_ENCODING]
            .contains(name)
            || ["keep-alive", "proxy-connection", "te"].contains(&name.as_str());
        if !is_http1_only {
            put_literal(&mut block, name.as_str().as_bytes(), value.as_bytes());
        }
    }
    block
}

fn put_literal(block: &mut BytesMut, name: &[u8], value: &[u8]) {
    // 0 begins a literal field with a new name, without indexing.
    block.put_u8(0);
    for text in [name, value] {
        put_length(block, text.len());
        block.put_slice(text);
    }
}

/// Writes a length with a prefix of seven bits. The eighth bit says that the text is not
/// compressed.
fn put_length(block: &mut BytesMut, length: usize) {
    if length < 127 {
        block.put_u8(length as u8);
        return;
    }

    block.put_u8(127);
    let mut rest = length - 127;
    while rest >= 128 {
        block.put_u8((rest % 128) as u8 | 128);
        rest /= 128;
    }
    block.put_u8(rest as u8);
}

/// A stream that inserts the request after the client's preface and SETTINGS.
struct UpgradeReplay<S> {
    inner: S,
    state: ReplayState,
}

enum ReplayState {
    /// Reading the client's preface and its first frame.
    Opening { gathered: BytesMut, frames: Bytes },
    /// Returning the combined data.
    Returning(Bytes),
    /// Returning the client's data unchanged.
    PassThrough,
}

impl<S> UpgradeReplay<S> {
    fn new(inner: S, frames: Bytes) -> Self {
        Self {
            inner,
            state: ReplayState::Opening {
                gathered: BytesMut::new(),
                frames,
            },
        }
    }
}

/// Returns the offset at which the client's first frame ends, or `None` if more data is needed.
/// That frame must be SETTINGS.
///
/// # Errors
///
/// `InvalidData` if the bytes cannot be the beginning of a preface and a SETTINGS frame.
pub fn opening_length(gathered: &[u8]) -> io::Result<Option<usize>> {
    let malformed = || {
        io::Error::new(
            io::ErrorKind::InvalidData,
            "not the opening of an HTTP/2 connection",
        )
    };

    let compared = gathered.len().min(PREFACE.len());
    if gathered[..compared] != PREFACE[..compared] {
        return Err(malformed());
    }

    let Some(&[high, middle, low, kind, flags, ..]) =
        gathered.get(PREFACE.len()..PREFACE.len() + FRAME_HEAD)
    else {
        return Ok(None);
    };
    let length = u32::from_be_bytes([0, high, middle, low]) as usize;
    if kind != SETTINGS || flags != 0 || length > MAX_FRAME_SIZE {
        return Err(malformed());
    }

    let end = PREFACE.len() + FRAME_HEAD + length;
    Ok((gathered.len() >= end).then_some(end))
}

impl<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> ServerStream for UpgradeReplay<S> {}

impl<S: AsyncRead + Unpin> AsyncRead for UpgradeReplay<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        loop {
            match &mut this.state {
                ReplayState::PassThrough => return Pin::new(&mut this.inner).poll_read(cx, buf),
                ReplayState::Returning(ready) => {
                    let length = ready.len().min(buf.remaining());
                    buf.put_slice(&ready[..length]);
                    ready.advance(length);
                    if ready.is_empty() {
                        this.state = ReplayState::PassThrough;
                    }
                    return Poll::Ready(Ok(()));
                }
                ReplayState::Opening { gathered, frames } => {
                    if let Some(end) = opening_length(gathered)? {
                        let rest = gathered.split_off(end);
                        gathered.extend_from_slice(frames);
                        gathered.extend_from_slice(&rest);
                        this.state = ReplayState::Returning(std::mem::take(gathered).freeze());
                        continue;
                    }

                    let mut scratch = [0; 1024];
                    let mut scratch = ReadBuf::new(&mut scratch);
                    std::task::ready!(Pin::new(&mut this.inner).poll_read(cx, &mut scratch))?;
                    if scratch.filled().is_empty() {
                        return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
                    }
                    gathered.extend_from_slice(scratch.filled());
                }
            }
        }
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for UpgradeReplay<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lengths_are_hpack_integers_of_seven_bits() {
        for (length, expected) in [
            (0, vec![0]),
            (126, vec![126]),
            (127, vec![127, 0]),
            (1337, vec![127, 186, 9]),
        ] {
            let mut block = BytesMut::new();
            put_length(&mut block, length);
            assert_eq!(block, expected, "{length}");
        }
    }

    #[test]
    fn a_long_head_continues_in_a_second_frame() {
        let request = Request::builder()
            .uri("/x")
            .header("a", "v".repeat(20_000))
            .body(())
            .unwrap();
        let (head, ()) = request.into_parts();
        let frames = encode_frames(&head, b"");
        assert_eq!((frames[3], frames[4]), (HEADERS, END_STREAM));
        let second = FRAME_HEAD + MAX_FRAME_SIZE;
        assert_eq!(
            (frames[second + 3], frames[second + 4]),
            (CONTINUATION, END_HEADERS)
        );
    }

    #[test]
    fn a_connection_must_begin_with_a_preface_and_settings() {
        let mut good = PREFACE.to_vec();
        assert_eq!(opening_length(&good[..5]).unwrap(), None);
        good.extend_from_slice(&[0, 0, 6, SETTINGS, 0, 0, 0, 0, 0]);
        assert_eq!(opening_length(&good).unwrap(), None);
        good.extend_from_slice(&[0, 4, 0, 0, 1, 0, 99]);
        assert_eq!(opening_length(&good).unwrap(), Some(good.len() - 1));
        assert!(opening_length(b"GET / HTTP/1.1").is_err());
        let mut other = PREFACE.to_vec();
        other.extend_from_slice(&[0, 0, 0, DATA, 0, 0, 0, 0, 0]);
        assert!(opening_length(&other).is_err());
    }

    #[test]
    fn an_offer_needs_all_three_headers() {
        let offer = |pairs: &[(&'static str, &'static str)]| {
            let headers: HeaderMap = pairs
                .iter()
                .map(|(name, value)| {
                    (
                        HeaderName::from_static(name),
                        HeaderValue::from_static(value),
                    )
                })
                .collect();
            offers_h2c(&headers)
        };
        let connection = ("connection", "Upgrade, HTTP2-Settings");
        assert!(offer(&[
            connection,
            ("upgrade", "h2c"),
            ("http2-settings", "AAMAAABkAAQAAP__")
        ]));
        assert!(!offer(&[
            connection,
            ("upgrade", "websocket"),
            ("http2-settings", "")
        ]));
        assert!(!offer(&[connection, ("upgrade", "h2c")]));
        assert!(!offer(&[
            connection,
            ("upgrade", "h2c"),
            ("http2-settings", "!!")
        ]));
        assert!(!offer(&[
            ("connection", "upgrade"),
            ("upgrade", "h2c"),
            ("http2-settings", "")
        ]));
    }
}
