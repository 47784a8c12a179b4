//! The body type of all requests and responses.
//!
//! A small body is just [`Bytes`]. The body of a request streams from its connection, up to the
//! node's size limit. Other streams are boxed once. Dropping a body stops its sender. A streaming
//! body holds one chunk in memory at a time; only [`Body::collect`], which has a limit, holds more.
//!
//! If a request's body is too large, the rest of it is read for a moment and dropped. Most clients
//! read the response only after they have sent everything, and would otherwise never see the error.
//!
//! A body that is collected must arrive fast enough. A client that stops sending, or sends very
//! slowly, gets an error. Otherwise its request would count against the node's limits for ever.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use callboard_base::held::{BodyMemoryFull, BodyOrigin, HeldMemory};
use http::{HeaderMap, StatusCode, Version};
use http_body::{Body as HttpBody, Frame, SizeHint};
use hyper::body::Incoming;
use tokio::sync::mpsc;
use tokio::time::Instant;

/// Why a body could not be read to its end.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The body is larger than the limit for requests or the limit of [`Body::collect`].
    #[error("stream too large: --max-body-size sets the limit")]
    TooLarge,
    /// No data arrived for [`CHUNK_TIMEOUT`].
    #[error("the body stopped coming")]
    Stalled,
    /// The body arrived more slowly than [`COLLECT_TIMEOUT`] and [`MIN_COLLECT_RATE`] allow.
    #[error("the body came too slowly")]
    Slow,
    /// The connection failed, or the data broke the rules of HTTP.
    #[error("{0}")]
    Read(#[from] hyper::Error),
    /// The bodies that the node holds have reached their common limit.
    #[error(transparent)]
    NoMemory(#[from] BodyMemoryFull),
    /// The sender of the body has failed.
    #[error("{0}")]
    Aborted(String),
}

impl Error {
    /// The status for the sender of the body.
    pub const fn status(&self) -> StatusCode {
        match self {
            Error::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Error::Stalled | Error::Slow => StatusCode::REQUEST_TIMEOUT,
            Error::NoMemory(_) => StatusCode::SERVICE_UNAVAILABLE,
            Error::Read(_) | Error::Aborted(_) => StatusCode::BAD_REQUEST,
        }
    }
}

/// The longest gap between the chunks of a body that is collected.
pub const CHUNK_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a collected body of any size may take.
pub const COLLECT_TIMEOUT: Duration = Duration::from_secs(60);
/// A body may take longer than [`COLLECT_TIMEOUT`] if it arrives at this rate, in bytes per second.
pub const MIN_COLLECT_RATE: u64 = 16 << 10;
/// How much is read of a body that is too large, and for how long.
const DISCARD_BYTES: u64 = 64 << 20;
const DISCARD_TIMEOUT: Duration = Duration::from_secs(2);

/// Polls for the next frame of a body from the network. Returns an error if the body ends before
/// its declared length, or, in HTTP/2 without a length, before the end of its stream: hyper reports
/// a reset with `NO_ERROR` as a normal end.
pub(crate) fn poll_incoming(
    incoming: &mut Incoming,
    version: Version,
    cx: &mut Context<'_>,
) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
    let frame = std::task::ready!(Pin::new(&mut *incoming).poll_frame(cx));
    if frame.is_some() || incoming.is_end_stream() {
        return Poll::Ready(frame.map(|frame| frame.map_err(Error::from)));
    }

    let reason = match incoming.size_hint().exact() {
        Some(missing) => (missing > 0).then_some("the body is shorter than its content-length"),
        // In HTTP/1, hyper itself reports a missing last chunk.
        None => (version == Version::HTTP_2)
            .then_some("the stream was reset before the end of the body"),
    };
    Poll::Ready(reason.map(|reason| Err(Error::Aborted(reason.to_owned()))))
}

/// A boxed stream of frames.
pub type BoxBody = Pin<Box<dyn HttpBody<Data = Bytes, Error = Error> + Send>>;

/// The body of a request or a response.
pub struct Body {
    kind: BodyKind,
    /// The reservation that collected data is charged to. See [`Body::counted`].
    memory: Option<Arc<HeldMemory>>,
}

enum BodyKind {
    Empty,
    Full(Bytes),
    Incoming {
        incoming: Incoming,
        version: Version,
        /// How many more bytes are allowed. `None` if the body was too large.
        remaining: Option<u64>,
    },
    Channel(mpsc::Receiver<Result<Bytes, Error>>),
    /// The rest of a body in memory that ends with trailers.
    WithTrailers(Bytes, Box<HeaderMap>),
    Stream(BoxBody),
}

impl Body {
    const fn from_kind(kind: BodyKind) -> Self {
        Self { kind, memory: None }
    }

    /// Charges the data that is collected from this body to `memory`, a reservation against the
    /// node's limit for all bodies. Data that is only forwarded is not charged.
    #[must_use]
    pub fn counted(self, memory: Arc<HeldMemory>) -> Self {
        Self {
            memory: Some(memory),
            ..self
        }
    }

    /// The memory of [`Body::counted`].
    pub fn memory(&self) -> Option<Arc<HeldMemory>> {
        self.memory.clone()
    }

    /// The origin of the [`Body::counted`] memory. A body that is not counted is the node's own.
    pub fn origin(&self) -> BodyOrigin {
        self.memory
            .as_ref()
            .map_or(BodyOrigin::Own, |memory| memory.origin())
    }

    /// Creates a body without data, whose length is known to be 0.
    pub const fn empty() -> Self {
        Self::from_kind(BodyKind::Empty)
    }

    /// Creates a body in memory. Its length is known, and it is sent as one chunk.
    pub fn full(bytes: impl Into<Bytes>) -> Self {
        let bytes = bytes.into();
        if bytes.is_empty() {
            Self::from_kind(BodyKind::Empty)
        } else {
            Self::from_kind(BodyKind::Full(bytes))
        }
    }

    /// Creates a body in memory that ends with trailers.
    pub fn with_trailers(bytes: Bytes, trailers: HeaderMap) -> Self {
        Self::from_kind(BodyKind::WithTrailers(bytes, Box::new(trailers)))
    }

    /// Wraps the body of a request, of which at most `limit` bytes are read. `version` is that of
    /// the request.
    pub fn incoming(incoming: Incoming, version: Version, limit: u64) -> Self {
        if incoming.is_end_stream() {
            Self::from_kind(BodyKind::Empty)
        } else {
            Self::from_kind(BodyKind::Incoming {
                incoming,
                version,
                remaining: Some(limit),
            })
        }
    }

    /// Wraps the body of a request like [`Body::incoming`], with [`Body::counted`] memory. The
    /// memory stays charged until the returned reservation is dropped, which should be when the
    /// request has its response.
    pub fn received(
        incoming: Incoming,
        version: Version,
        limit: u64,
        origin: BodyOrigin,
    ) -> (Self, Arc<HeldMemory>) {
        let memory = HeldMemory::for_unread_body(origin);
        let body = Self::incoming(incoming, version, limit).counted(memory.clone());
        (body, memory)
    }

    /// Creates a body fed by the returned sender, `capacity` chunks ahead of its reader.
    pub fn channel(capacity: usize) -> (mpsc::Sender<Result<Bytes, Error>>, Self) {
        let (sender, receiver) = mpsc::channel(capacity);
        (sender, Self::from_kind(BodyKind::Channel(receiver)))
    }

    /// Creates a body whose reader gets this error.
    pub fn failed(error: Error) -> Self {
        let (sender, body) = Self::channel(1);
        // This cannot fail, because the channel is open and empty.
        let _ = sender.try_send(Err(error));
        body
    }

    /// Creates a body that `body` produces frame by frame, with its trailers and its size hint.
    pub fn stream(body: impl HttpBody<Data = Bytes, Error = Error> + Send + 'static) -> Self {
        Self::from_kind(BodyKind::Stream(Box::pin(body)))
    }

    /// The length, if it is known in advance.
    pub fn known_length(&self) -> Option<u64> {
        match &self.kind {
            BodyKind::Empty => Some(0),
            BodyKind::Full(bytes) => Some(bytes.len() as u64),
            BodyKind::Incoming { incoming, .. } => incoming.size_hint().exact(),
            BodyKind::Channel(_) | BodyKind::WithTrailers(..) => None,
            BodyKind::Stream(body) => body.size_hint().exact(),
        }
    }

    /// The length of the data, if it is in memory.
    pub fn length_in_memory(&self) -> Option<u64> {
        match &self.kind {
            BodyKind::Empty => Some(0),
            BodyKind::Full(bytes) | BodyKind::WithTrailers(bytes, _) => Some(bytes.len() as u64),
            BodyKind::Incoming { .. } | BodyKind::Channel(_) | BodyKind::Stream(_) => None,
        }
    }

    /// Whether the declared length is over the limit, so that reading will fail with
    /// [`Error::TooLarge`].
    pub fn is_declared_too_large(&self) -> bool {
        match &self.kind {
            BodyKind::Incoming {
                incoming,
                remaining,
                ..
            } => remaining.is_none_or(|remaining| incoming.size_hint().lower() > remaining),
            BodyKind::Empty
            | BodyKind::Full(_)
            | BodyKind::Channel(_)
            | BodyKind::WithTrailers(..)
            | BodyKind::Stream(_) => false,
        }
    }

    fn mark_too_large(&mut self) {
        if let BodyKind::Incoming { remaining, .. } = &mut self.kind {
            *remaining = None;
        }
    }

    /// The whole body, if it is already in memory.
    pub fn as_full(&self) -> Option<&Bytes> {
        static EMPTY: Bytes = Bytes::new();

        match &self.kind {
            BodyKind::Empty => Some(&EMPTY),
            BodyKind::Full(bytes) => Some(bytes),
            BodyKind::Incoming { .. }
            | BodyKind::Channel(_)
            | BodyKind::WithTrailers(..)
            | BodyKind::Stream(_) => None,
        }
    }

    /// Reads the whole body, of at most `limit` bytes. A body of one chunk is not copied.
    ///
    /// # Errors
    ///
    /// [`Error::TooLarge`] above `limit` or above the body's own limit, and otherwise as
    /// [`Body::next_chunk_paced`].
    pub async fn collect(mut self, limit: u64) -> Result<Bytes, Error> {
        match self.kind {
            BodyKind::Empty => return Ok(Bytes::new()),
            BodyKind::Full(bytes) if bytes.len() as u64 <= limit => return Ok(bytes),
            BodyKind::Full(_) => return Err(Error::TooLarge),
            BodyKind::Incoming { .. }
            | BodyKind::Channel(_)
            | BodyKind::WithTrailers(..)
            | BodyKind::Stream(_) => {}
        }

        let collected = self.read_to_end(limit).await;
        if matches!(collected, Err(Error::TooLarge | Error::NoMemory(_))) {
            self.discard().await;
        }
        collected
    }

    /// Reads the whole body like [`Body::collect`], for a request whose body may be wrapped in a
    /// [stream](Body::stream). `collect` drops a stream that is too large at once, which is right
    /// only for a response. This function first discards the rest, so that the client can read the
    /// error.
    ///
    /// # Errors
    ///
    /// The same as for [`Body::collect`].
    pub async fn collect_request(mut self, limit: u64) -> Result<Bytes, Error> {
        if !matches!(self.kind, BodyKind::Stream(_)) {
            return self.collect(limit).await;
        }

        let collected = self.read_to_end(limit).await;
        if matches!(collected, Err(Error::TooLarge | Error::NoMemory(_))) {
            discard_rest(&mut self).await;
        }
        collected
    }

    async fn read_to_end(&mut self, limit: u64) -> Result<Bytes, Error> {
        if self.is_declared_too_large() || self.size_hint().lower() > limit {
            return Err(Error::TooLarge);
        }

        let mut pace = CollectPace::default();
        let Some(first) = self.next_chunk_paced(&mut pace).await? else {
            return Ok(Bytes::new());
        };
        if first.len() as u64 > limit {
            return Err(Error::TooLarge);
        }
        if self.is_end_stream() {
            return Ok(first);
        }

        let Some(mut next) = self.next_chunk_paced(&mut pace).await? else {
            return Ok(first);
        };

        // The declared length may be false, so the allocation depends on what has arrived.
        let arrived = first.len() + next.len();
        let declared_rest = usize::try_from(self.size_hint().lower()).unwrap_or(usize::MAX);
        let expected_rest = declared_rest.min(arrived * PREALLOCATION_FACTOR);
        let mut whole = BytesMut::with_capacity(arrived + expected_rest);
        whole.extend_from_slice(&first);
        loop {
            if (whole.len() + next.len()) as u64 > limit {
                return Err(Error::TooLarge);
            }
            whole.extend_from_slice(&next);
            match self.next_chunk_paced(&mut pace).await? {
                Some(chunk) => next = chunk,
                None => return Ok(whole.freeze()),
            }
        }
    }

    /// Reads the next chunk of data. Ignores trailers.
    ///
    /// # Errors
    ///
    /// [`Error::TooLarge`] if a request's body passes its limit. [`Error::Read`] or
    /// [`Error::Aborted`] if its sender fails.
    pub async fn next_chunk(&mut self) -> Result<Option<Bytes>, Error> {
        std::future::poll_fn(|cx| self.poll_chunk(cx)).await
    }

    /// Reads a chunk like [`next_chunk`](Self::next_chunk), for a reader that keeps the chunks.
    /// Fails if the body arrives too slowly, or if there is no memory for it.
    ///
    /// # Errors
    ///
    /// [`Error::Stalled`] or [`Error::Slow`] if the chunk is late, [`Error::NoMemory`] if the node
    /// cannot hold it, and otherwise as [`Body::next_chunk`].
    pub async fn next_chunk_paced(
        &mut self,
        pace: &mut CollectPace,
    ) -> Result<Option<Bytes>, Error> {
        // Usually the chunk has already arrived, and no timer is needed.
        let ready = std::future::poll_fn(|cx| Poll::Ready(self.poll_chunk(cx))).await;
        let chunk = match ready {
            Poll::Ready(chunk) => chunk,
            Poll::Pending => {
                let (deadline, timeout_error) = pace.deadline();
                tokio::time::timeout_at(deadline, self.next_chunk())
                    .await
                    .unwrap_or(Err(timeout_error))
            }
        };

        if let Ok(Some(chunk)) = &chunk {
            pace.received += chunk.len() as u64;
            if let Some(memory) = &self.memory {
                memory.receive(pace.received)?;
            }
        }
        chunk
    }

    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Error>> {
        loop {
            let frame = std::task::ready!(Pin::new(&mut *self).poll_frame(cx));
            match frame.transpose()?.map(Frame::into_data) {
                Some(Ok(data)) => return Poll::Ready(Ok(Some(data))),
                Some(Err(_trailers)) => {}
                None => return Poll::Ready(Ok(None)),
            }
        }
    }

    /// Reads and drops the rest of the body, within limits, so that a client that is still sending
    /// can read the response.
    pub async fn discard(&mut self) {
        if let BodyKind::Incoming { incoming, .. } = &mut self.kind {
            discard_rest(incoming).await;
        }
    }
}

async fn discard_rest(body: &mut (impl HttpBody<Data = Bytes> + Unpin)) {
    let mut remaining = DISCARD_BYTES;
    let reading = async {
        while let Some(Ok(frame)) =
            std::future::poll_fn(|cx| Pin::new(&mut *body).poll_frame(cx)).await
        {
            remaining = remaining.saturating_sub(frame.data_ref().map_or(0, Bytes::len) as u64);
            if remaining == 0 {
                return;
            }
        }
    };

    // Whether it was read to its end does not matter.
    let _ = tokio::time::timeout(DISCARD_TIMEOUT, reading).await;
}

/// Measures how fast a collected body arrives.
#[derive(Debug, Default)]
pub struct CollectPace {
    /// When the reader had to wait for the first time. The time before that does not count.
    since: Option<Instant>,
    received: u64,
}

impl CollectPace {
    /// Creates the pace of a body of which `received` bytes have already been read.
    pub(crate) fn after(received: u64) -> Self {
        Self {
            since: None,
            received,
        }
    }

    /// Returns the deadline of the next chunk, and the error for missing it.
    fn deadline(&mut self) -> (Instant, Error) {
        let now = callboard_base::clock::runtime();
        let since = *self.since.get_or_insert(now);
        let chunk_deadline = now + CHUNK_TIMEOUT;
        let rate_deadline =
            since + COLLECT_TIMEOUT + Duration::from_secs(self.received / MIN_COLLECT_RATE);

        if chunk_deadline < rate_deadline {
            (chunk_deadline, Error::Stalled)
        } else {
            (rate_deadline, Error::Slow)
        }
    }
}

/// How many bytes may be allocated in advance for each of the first bytes of a body.
const PREALLOCATION_FACTOR: usize = 16;

impl HttpBody for Body {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        match &mut self.kind {
            BodyKind::Empty => Poll::Ready(None),
            BodyKind::Full(bytes) => {
                let bytes = std::mem::take(bytes);
                self.kind = BodyKind::Empty;
                Poll::Ready(Some(Ok(Frame::data(bytes))))
            }
            BodyKind::Incoming {
                incoming,
                version,
                remaining: Some(remaining),
            } => {
                let frame = match std::task::ready!(poll_incoming(incoming, *version, cx)) {
                    Some(Ok(frame)) => frame,
                    end => return Poll::Ready(end),
                };

                let length = frame.data_ref().map_or(0, Bytes::len) as u64;
                match remaining.checked_sub(length) {
                    Some(rest) => *remaining = rest,
                    None => {
                        self.mark_too_large();
                        return Poll::Ready(Some(Err(Error::TooLarge)));
                    }
                }
                Poll::Ready(Some(Ok(frame)))
            }
            BodyKind::Incoming {
                remaining: None, ..
            } => Poll::Ready(None),
            BodyKind::Channel(receiver) => receiver
                .poll_recv(cx)
                .map(|chunk| chunk.map(|chunk| chunk.map(Frame::data))),
            BodyKind::WithTrailers(bytes, _) if !bytes.is_empty() => {
                Poll::Ready(Some(Ok(Frame::data(std::mem::take(bytes)))))
            }
            BodyKind::WithTrailers(_, trailers) => {
                let trailers = std::mem::take(&mut **trailers);
                self.kind = BodyKind::Empty;
                Poll::Ready(Some(Ok(Frame::trailers(trailers))))
            }
            BodyKind::Stream(body) => body.as_mut().poll_frame(cx),
        }
    }

    fn is_end_stream(&self) -> bool {
        match &self.kind {
            BodyKind::Empty => true,
            BodyKind::Full(_) | BodyKind::Channel(_) | BodyKind::WithTrailers(..) => false,
            BodyKind::Incoming { incoming, .. } => incoming.is_end_stream(),
            BodyKind::Stream(body) => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.kind {
            BodyKind::Empty => SizeHint::with_exact(0),
            BodyKind::Full(bytes) => SizeHint::with_exact(bytes.len() as u64),
            BodyKind::Incoming { incoming, .. } => incoming.size_hint(),
            BodyKind::Channel(_) | BodyKind::WithTrailers(..) => SizeHint::default(),
            BodyKind::Stream(body) => body.size_hint(),
        }
    }
}

impl Default for Body {
    fn default() -> Self {
        Self::empty()
    }
}

impl From<Bytes> for Body {
    fn from(bytes: Bytes) -> Self {
        Self::full(bytes)
    }
}

impl std::fmt::Debug for Body {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let kind = match &self.kind {
            BodyKind::Empty => "Empty",
            BodyKind::Full(_) => "Full",
            BodyKind::Incoming { .. } => "Incoming",
            BodyKind::Channel(_) => "Channel",
            BodyKind::WithTrailers(..) => "Ending",
            BodyKind::Stream(_) => "Stream",
        };
        write!(f, "Body::{kind}")
    }
}

#[cfg(test)]
mod tests;
