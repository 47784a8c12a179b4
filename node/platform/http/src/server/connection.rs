//! Serves one connection: recognises its protocol, passes its requests to the handler, and closes
//! it.
//!
//! A *published* handler serves untrusted clients, and gets stricter limits. A connection is
//! *evicted* when its port is full and needs the slot for a new client (see `table`).

use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use callboard_base::clock;
use callboard_base::held::HeldMemory;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use http::{HeaderValue, Request, Response, StatusCode, header};
use hyper::body::Incoming;
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};

use super::activity::{ConnectionActivity, ConnectionVerdict, HeadProgress};
use super::handler::ErasedHandler;
use super::header_guard::PREFACE;
use super::served_body::ServedRequest;
use super::shared::ServerShared;
use super::stream::ServerStream;
use super::table::ConnectionSlot;
use super::target_escaper::TargetEscaper;
use super::unread::RequestTasks;
use super::{HeaderGuard, OpenCounter, OpenGuard, ServedResponse, ServerProtocols, upgrade};
use crate::CONNECTION_WINDOW;
use crate::client::egress;
use crate::error::text;
use crate::limits::MAX_HEADERS;

/// The maximum number of concurrent requests on an HTTP/2 connection.
///
/// An SDK sends all calls of its app over one connection, and one call may wait for another to
/// complete, so this exceeds the number of requests that the node handles at a time. All
/// connections of a server share this limit, because a request costs its client only a few bytes.
pub(super) const MAX_STREAMS: u32 = 20_000;
/// The number of requests that each connection may have in addition to the shared limit.
const RESERVED_STREAMS: usize = 8;
/// The maximum number of concurrent requests per connection on a port for untrusted clients.
const MAX_PUBLISHED_STREAMS: u32 = 256;
const STREAM_WINDOW: u32 = 256 * 1024;
/// How many bytes of a response an HTTP/2 connection buffers for a slow client.
const SEND_BUFFER: usize = 256 * 1024;
const PUBLISHED_SEND_BUFFER: usize = 32 * 1024;
/// How many bytes an HTTP/1.1 connection reads ahead.
const READ_BUFFER: usize = 64 * 1024;
/// The longest path with its query, unless the limit for headers is higher. The longest key of an
/// actor with the longest id fits, even if each of their bytes is escaped.
const MAX_TARGET_BYTES: usize = 32 * 1024;
/// A head that is too large by less than this is still read, so that the response can say so.
const HEAD_SLACK: usize = 64 * 1024;
/// How often an HTTP/2 client that sends nothing is pinged.
const PING_INTERVAL: Duration = Duration::from_secs(60);
const PING_TIMEOUT: Duration = Duration::from_secs(20);
/// The maximum interval between two checks whether a connection is stuck or idle.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Serves an accepted connection until it ends, is evicted, or is cut by the server.
pub(super) async fn run(
    shared: Arc<ServerShared>,
    stream: Box<dyn ServerStream>,
    handler: ErasedHandler,
    slot: ConnectionSlot,
    _count_guard: OpenGuard,
) {
    let activity = slot.activity.clone();
    let mut stream = WatchedStream::new(stream, activity.clone(), Some(slot));

    let served = async {
        let opened = async {
            let transport = poll_fn(|cx| stream.inner.poll_transport(cx)).await;
            let (is_http2, stream) = detect_protocol(&shared, stream).await?;
            io::Result::Ok((transport, is_http2, stream))
        };
        let (transport, is_http2, stream) = tokio::select! {
            biased;
            () = shared.closing.cancelled() => return Ok(()),
            opened = tokio::time::timeout(shared.limits.head_timeout, opened) => match opened {
                Ok(opened) => opened?,
                Err(_) => return Ok(()),
            },
        };

        let handler = handler.with_transport(transport);
        if is_http2 {
            serve_http2(&shared, stream, handler).await
        } else {
            serve_http1(&shared, stream, handler).await
        }
    };

    let result: Result<(), BoxError> = tokio::select! {
        biased;
        () = poll_when_woken(shared.cut.cancelled()) => Ok(()),
        result = served => result,
        () = activity.evicted() => Ok(()),
    };
    if let Err(error) = result {
        // Clients may leave at any time, so this does not concern operators.
        tracing::trace!(error, "a connection ended");
    }
}

/// Polls `event` only when it has woken the task. Each request wakes the task several times, and a
/// poll of a token or a timer takes a lock. `FuturesUnordered` avoids those polls by giving `event`
/// its own waker.
async fn poll_when_woken<T>(event: impl Future<Output = T>) -> T {
    let mut events = FuturesUnordered::from_iter([event]);
    events.select_next_some().await
}

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Reads until it is clear which protocol the client speaks. Returns whether it is HTTP/2, and a
/// stream that replays the bytes that were read.
///
/// The preface of HTTP/2 is always read here, within the caller's time limit: hyper would wait for
/// it for ever, and a connection without it could not be closed gracefully.
pub(super) async fn detect_protocol(
    shared: &ServerShared,
    mut stream: WatchedStream,
) -> io::Result<(bool, WatchedStream)> {
    match shared.protocols {
        ServerProtocols::Http1 => return Ok((false, stream)),
        ServerProtocols::Http1AndH2c | ServerProtocols::H2c => {}
    }

    let mut prefix = BytesMut::with_capacity(2 << 10);
    loop {
        if stream.inner.read_buf(&mut prefix).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }

        let compared = prefix.len().min(PREFACE.len());
        if prefix[..compared] != PREFACE[..compared] {
            // If the server speaks only HTTP/2, hyper refuses the connection.
            stream.buffered = prefix.freeze();
            return Ok((shared.protocols == ServerProtocols::H2c, stream));
        }
        if compared == PREFACE.len() {
            stream.buffered = prefix.freeze();
            return Ok((true, stream));
        }
    }
}

async fn serve_http1(
    shared: &Arc<ServerShared>,
    mut stream: WatchedStream,
    handler: ErasedHandler,
) -> Result<(), BoxError> {
    // Trusted clients may send the unescaped bytes in a URL that Dapr accepts. A port for untrusted
    // clients keeps hyper's strict parsing.
    if !handler.is_published {
        stream.escape_targets();
    }

    let activity = stream.activity.clone();
    let service = {
        let shared = shared.clone();
        let activity = activity.clone();
        service_fn(move |mut request: Request<Incoming>| {
            let served =
                ServedRequest::new(shared.clone(), activity.on_request(), &request, &handler);
            let handler = handler.clone();
            async move {
                let shared = served.shared();
                if let Some(mut refusal) = refuse_head(&handler, &request, shared.limits.head) {
                    refusal
                        .headers_mut()
                        .insert(header::CONNECTION, HeaderValue::from_static("close"));
                    return Ok(served.respond(refusal));
                }

                if shared.protocols == ServerProtocols::Http1AndH2c
                    && upgrade::is_requested(&request)
                {
                    let connection = served.in_flight.connection().clone();
                    match Box::pin(upgrade::begin(shared, request, handler.clone(), connection))
                        .await
                    {
                        Ok(switching) => {
                            return Ok::<_, Infallible>(served.respond(switching));
                        }
                        Err(unchanged) => request = *unchanged,
                    }
                }

                let response = handler.handle(request).await;
                if response.status() == StatusCode::SWITCHING_PROTOCOLS {
                    // Another task takes over the socket.
                    served.in_flight.connection().set_stream(true);
                }
                Ok(served.respond(response))
            }
        })
    };

    let mut builder = http1::Builder::new();
    builder
        .header_read_timeout(None)
        // Some clients expect header names in the form that Go writes.
        .title_case_headers(true)
        .max_headers(MAX_HEADERS)
        .max_header_size(shared.limits.head + HEAD_SLACK)
        .max_buf_size(READ_BUFFER.max(shared.limits.head + HEAD_SLACK));

    let connection = builder
        .serve_connection(TokioIo::new(stream), service)
        .with_upgrades();
    drive(shared, connection, &activity, HeadProgress::Visible).await
}

pub(super) async fn serve_http2(
    shared: &Arc<ServerShared>,
    stream: WatchedStream,
    handler: ErasedHandler,
) -> Result<(), BoxError> {
    let (max_streams, send_buffer) = if handler.is_published {
        (MAX_PUBLISHED_STREAMS, PUBLISHED_SEND_BUFFER)
    } else {
        (MAX_STREAMS, SEND_BUFFER)
    };

    let activity = stream.activity.clone();
    let service = {
        let activity = activity.clone();
        let reserved = OpenCounter::new(RESERVED_STREAMS);
        service_fn(move |request: Request<Incoming>| {
            let mut served =
                ServedRequest::new(shared.clone(), activity.on_request(), &request, &handler);
            let handler = handler.clone();

            // Decide before the future runs, so that a refused request is freed at once.
            let slot = reserved
                .try_acquire()
                .or_else(|| shared.streams.try_acquire());
            let head_size = target_size(&request) + headers_size(&request);
            let memory = HeldMemory::for_head(request.headers().len(), head_size);
            let admitted = if let (Some(slot), Some(memory)) = (slot, memory) {
                let checked = match refuse_head(&handler, &request, shared.limits.head) {
                    None => Ok(request),
                    Some(refusal) => Err(refusal),
                };
                Some((slot, memory, checked))
            } else {
                None
            };

            async move {
                // This code says that the request had no effect (RFC 9113, 8.7).
                let (slot, _memory, checked) = admitted.ok_or(h2::Reason::REFUSED_STREAM)?;
                let response = match checked {
                    Ok(request) => handler.handle(request).await,
                    Err(refusal) => refusal,
                };

                served.stream_slot = Some(slot);
                Ok::<_, h2::Error>(served.respond(response))
            }
        })
    };

    let executor = RequestTasks {
        tasks: shared.tasks.clone(),
        unread_timeout: shared.limits.unread_timeout,
    };
    let connection = http2::Builder::new(executor)
        .timer(TokioTimer::new())
        .max_concurrent_streams(max_streams)
        .max_header_list_size(u32::try_from(shared.limits.head + HEAD_SLACK).unwrap_or(u32::MAX))
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_send_buf_size(send_buffer)
        .keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_TIMEOUT)
        .serve_connection(TokioIo::new(HeaderGuard::new(stream)), service);
    drive(shared, connection, &activity, HeadProgress::Hidden).await
}

/// A connection that can shut down after its requests in flight have completed.
trait GracefulConnection: Future<Output = hyper::Result<()>> {
    fn begin_shutdown(self: Pin<&mut Self>);
}

impl<I, S> GracefulConnection for http1::UpgradeableConnection<I, S>
where
    S: hyper::service::HttpService<Incoming>,
    S::Error: Into<BoxError>,
    I: hyper::rt::Read + hyper::rt::Write + Unpin + Send + 'static,
    S::ResBody: http_body::Body<Data = Bytes> + 'static,
    <S::ResBody as http_body::Body>::Error: Into<BoxError>,
    Self: Future<Output = hyper::Result<()>>,
{
    fn begin_shutdown(self: Pin<&mut Self>) {
        self.graceful_shutdown();
    }
}

impl<I, S, E> GracefulConnection for http2::Connection<I, S, E>
where
    S: hyper::service::HttpService<Incoming>,
    S::Error: Into<BoxError>,
    I: hyper::rt::Read + hyper::rt::Write + Unpin,
    S::ResBody: http_body::Body + 'static,
    <S::ResBody as http_body::Body>::Error: Into<BoxError>,
    E: hyper::rt::bounds::Http2ServerConnExec<S::Future, S::ResBody>,
    Self: Future<Output = hyper::Result<()>>,
{
    fn begin_shutdown(self: Pin<&mut Self>) {
        self.graceful_shutdown();
    }
}

/// Serves the connection until it ends, the server closes, or the connection is idle or stuck.
async fn drive(
    shared: &ServerShared,
    connection: impl GracefulConnection,
    activity: &ConnectionActivity,
    heads: HeadProgress,
) -> Result<(), BoxError> {
    let mut connection = std::pin::pin!(connection);
    let mut closing = std::pin::pin!(poll_when_woken(shared.closing.cancelled()));
    let mut is_ending = false;
    let interval = CHECK_INTERVAL
        .min(shared.limits.head_timeout / 2)
        .min(shared.limits.idle_timeout / 2);
    let mut checks = tokio::time::interval(interval.max(Duration::from_millis(1)));
    checks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);

    loop {
        tokio::select! {
            biased;
            () = &mut closing, if !is_ending => {
                is_ending = true;
                connection.as_mut().begin_shutdown();
            }
            result = &mut connection => return Ok(result?),
            _ = poll_when_woken(checks.tick()) => {
                match activity.verdict(clock::monotonic(), &shared.limits, heads) {
                    ConnectionVerdict::Keep => {}
                    ConnectionVerdict::Idle => connection.as_mut().begin_shutdown(),
                    ConnectionVerdict::Stuck => return Err("the client was too slow".into()),
                }
            }
        }
    }
}

/// Returns a refusal if the request may not reach this handler, has too long a URL or too many
/// headers, or has more than `limit` bytes of them.
fn refuse_head(
    handler: &ErasedHandler,
    request: &Request<Incoming>,
    limit: usize,
) -> Option<Response<ServedResponse>> {
    if !handler.is_published && egress::is_marked(request.headers()) {
        let message = "a node does not call the APIs of a node for its callers";
        return Some(text(StatusCode::FORBIDDEN, message).map(ServedResponse::from));
    }

    if request.headers().len() > MAX_HEADERS {
        let message = format!("the request has more than {MAX_HEADERS} headers");
        return Some(
            text(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, message).map(ServedResponse::from),
        );
    }

    let size = target_size(request);
    let allowed = MAX_TARGET_BYTES.max(limit);
    if size > allowed {
        let message = format!("the URL of the request has {size} bytes, and {allowed} are allowed");
        return Some(text(StatusCode::URI_TOO_LONG, message).map(ServedResponse::from));
    }

    let size = headers_size(request);
    (size > limit).then(|| {
        let message = format!(
            "the headers of the request have {size} bytes, and {limit} are allowed: \
             see --read-buffer-size"
        );
        text(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, message).map(ServedResponse::from)
    })
}

fn target_size(request: &Request<Incoming>) -> usize {
    let target = request.uri().path_and_query();
    target.map_or(0, |target| target.as_str().len())
}

/// Returns the size of the request's headers in HTTP/1.1, where two bytes follow each name and each
/// value.
fn headers_size(request: &Request<Incoming>) -> usize {
    let headers = request.headers().iter();
    headers
        .map(|(name, value)| name.as_str().len() + value.len() + 4)
        .sum()
}

/// A stream that first returns the data that was read to recognise the protocol, and that records
/// when bytes pass.
pub(super) struct WatchedStream {
    /// Bytes that are returned before anything more is read from `inner`.
    buffered: Bytes,
    inner: Box<dyn ServerStream>,
    escaper: Option<TargetEscaper>,
    activity: Arc<ConnectionActivity>,
    /// The connection's slot. The stream holds it so that the connection still counts after an
    /// upgrade.
    _slot: Option<ConnectionSlot>,
}

impl Drop for WatchedStream {
    fn drop(&mut self) {
        if self.activity.needs_reset() {
            self.inner.reset_on_drop();
        }
    }
}

impl WatchedStream {
    pub(super) fn new(
        inner: Box<dyn ServerStream>,
        activity: Arc<ConnectionActivity>,
        slot: Option<ConnectionSlot>,
    ) -> Self {
        Self {
            buffered: Bytes::new(),
            inner,
            escaper: None,
            activity,
            _slot: slot,
        }
    }

    /// Escapes the targets of all requests. Call it before the first read.
    fn escape_targets(&mut self) {
        let escaper = self.escaper.insert(TargetEscaper::default());
        if let Some(rewritten) = escaper.rewrite(&self.buffered) {
            self.buffered = rewritten.into();
        }
    }

    fn record_write<T>(&self, polled: Poll<T>) -> Poll<T> {
        self.activity
            .on_write(polled.is_pending(), clock::monotonic);
        polled
    }
}

impl AsyncRead for WatchedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        while self.buffered.is_empty() {
            let filled_before = buf.filled().len();
            std::task::ready!(Pin::new(&mut self.inner).poll_read(cx, buf))?;
            let read = &buf.filled()[filled_before..];
            if !read.is_empty() {
                self.activity.on_read(clock::monotonic);
            }

            let Some(rewritten) = self
                .escaper
                .as_mut()
                .and_then(|escaper| escaper.rewrite(read))
            else {
                return Poll::Ready(Ok(()));
            };
            buf.set_filled(filled_before);
            self.buffered = rewritten.into();
        }

        let length = self.buffered.len().min(buf.remaining());
        buf.put_slice(&self.buffered[..length]);
        self.buffered.advance(length);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for WatchedStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.inner).poll_write(cx, buf);
        self.record_write(polled)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.inner).poll_write_vectored(cx, bufs);
        self.record_write(polled)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.inner).poll_flush(cx);
        self.record_write(polled)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}
