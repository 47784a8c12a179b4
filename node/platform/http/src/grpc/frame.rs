//! Framing of messages on a gRPC stream. Each message has a prefix: a one-byte compression flag and
//! a four-byte length.
//!
//! A message can grow a lot when it is decoded. So the fields of a large one are counted first, and
//! charged to the *body memory*, the node's limit for all bodies that it holds.
//!
//! Source: "gRPC over HTTP2", the rule `Length-Prefixed-Message`.

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use callboard_base::compute::ComputePool;
use callboard_base::held::HeldMemory;
use callboard_proto::count_fields;
use callboard_util::work::{INLINE_BYTES, LARGE_BODY, OverBudget};
use prost::{Message, Name};

use super::{Code, GrpcStatus};
use crate::body;
use crate::body::{Body, CollectPace};

/// The length of a message's prefix, in bytes.
const PREFIX_LEN: usize = 5;
/// How many leading bytes of an oversized message are kept for the error.
const MAX_BEGINNING_BYTES: usize = 4_096;
/// How long to wait for the leading bytes of an oversized message.
const BEGINNING_TIMEOUT: Duration = Duration::from_millis(500);
/// The maximum number of fields in a message, including nested ones.
const MAX_FIELDS: u64 = 400_000;
/// The memory of a decoded field, in bytes.
const FIELD_BYTES: u64 = 256;

/// Why a message cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The prefix declares a message above the limit.
    #[error(
        "grpc: received message larger than max ({length} vs. {limit}); --max-body-size sets the \
         limit"
    )]
    TooLarge {
        /// The declared length in bytes.
        length: u64,
        /// The largest allowed length in bytes.
        limit: u64,
        /// The first bytes of the message, which may say what it is about.
        beginning: Vec<u8>,
    },
    /// The prefix marks the message as compressed.
    #[error("grpc: compressed messages are not supported")]
    Compressed,
    /// The body ended before a message was complete.
    #[error("the stream ended inside a message")]
    Truncated,
    /// A unary call has data after its message.
    #[error("the call takes one message, and there are more")]
    TrailingData,
    /// The bytes are not a protobuf message of the expected type.
    #[error("grpc: error unmarshalling request: {0}")]
    Malformed(#[from] prost::DecodeError),
    /// The message has too many fields, or the node has no memory for them.
    #[error(transparent)]
    OverBudget(#[from] OverBudget),
    /// The body could not be read.
    #[error(transparent)]
    Body(#[from] body::Error),
}

impl Error {
    /// The status with which the call ends.
    pub fn code(&self) -> Code {
        match self {
            Error::TooLarge { .. } | Error::Body(body::Error::TooLarge) => Code::ResourceExhausted,
            Error::OverBudget(over) if over.is_transient() => Code::Unavailable,
            Error::OverBudget(_) => Code::ResourceExhausted,
            Error::Compressed => Code::Unimplemented,
            Error::Truncated | Error::TrailingData | Error::Malformed(_) => Code::Internal,
            Error::Body(body::Error::Stalled | body::Error::Slow) => Code::DeadlineExceeded,
            Error::Body(
                body::Error::Read(_) | body::Error::Aborted(_) | body::Error::NoMemory(_),
            ) => Code::Unavailable,
        }
    }
}

impl From<Error> for GrpcStatus {
    fn from(error: Error) -> Self {
        GrpcStatus::new(error.code(), error.to_string())
    }
}

/// Encodes a message with its prefix.
pub fn encode(message: &impl Message) -> Bytes {
    let length = message.encoded_len();
    let mut frame = BytesMut::with_capacity(PREFIX_LEN + length);
    // The flag: not compressed.
    frame.put_u8(0);
    // A message whose length does not fit into four bytes has been refused earlier.
    frame.put_u32(u32::try_from(length).unwrap_or(u32::MAX));
    // Encoding into a growing buffer cannot fail.
    let _ = message.encode(&mut frame);
    frame.freeze()
}

/// Adds the prefix to a message that [`read_unary`] has returned.
pub fn with_prefix(message: &[u8]) -> Bytes {
    let length = u32::try_from(message.len()).unwrap_or(u32::MAX);
    [&[0][..], &length.to_be_bytes(), message].concat().into()
}

/// Decodes a message from a client or an app. Its fields count as body memory until the returned
/// `HeldMemory` is dropped.
///
/// # Errors
///
/// [`Error::OverBudget`] or [`Error::Malformed`].
pub fn decode<M: Name + Default>(message: Bytes) -> Result<(M, Option<HeldMemory>), Error> {
    let memory = if message.len() > INLINE_BYTES {
        Some(reserve_field_memory(&M::full_name(), &message)?)
    } else {
        None
    };
    Ok((M::decode(message)?, memory))
}

/// Decodes a message like [`decode`], but offloads a large one to `pool`, whose threads are shared
/// fairly among the callers with different names in `user`.
///
/// # Errors
///
/// As [`decode`]. [`Error::OverBudget`] also if the message gets no thread.
pub async fn decode_in_pool<M: Name + Default + 'static>(
    pool: &ComputePool,
    user: &str,
    message: Bytes,
) -> Result<(M, Option<HeldMemory>), Error> {
    if message.len() <= LARGE_BODY {
        decode(message)
    } else {
        let steps = 0;
        pool.run(user, steps, move |_budget| decode(message))
            .await?
    }
}

/// Reserves the memory that a message needs when it is decoded. `name` is the full name of its
/// type.
///
/// # Errors
///
/// The message has too many fields, or the node has no memory for them.
pub fn reserve_field_memory(name: &str, message: &[u8]) -> Result<HeldMemory, OverBudget> {
    let fields = count_fields(name, message, MAX_FIELDS + 1);
    OverBudget::check_limit(fields, MAX_FIELDS, "protobuf fields")?;
    HeldMemory::for_tree(fields * FIELD_BYTES)
}

/// Reads the messages of a streaming body one at a time.
pub struct GrpcMessages {
    body: Body,
    /// Data that has been read but not returned.
    buffer: BytesMut,
    /// The maximum size of a message, in bytes.
    limit: u64,
    /// The memory reserved for a large message while it arrives. `None` after
    /// [`uncounted`](Self::uncounted).
    memory: Option<HeldMemory>,
}

impl GrpcMessages {
    /// Creates a reader for messages of up to `limit` bytes each. The stream as a whole has no
    /// limit.
    pub fn new(body: Body, limit: u64) -> Self {
        Self {
            memory: Some(HeldMemory::new(body.origin())),
            body,
            buffer: BytesMut::new(),
            limit,
        }
    }

    /// Exempts this stream from the body memory limit.
    ///
    /// The stream of an app's responses needs this: it must not fail because requests have filled
    /// the body memory.
    #[must_use]
    pub fn uncounted(self) -> Self {
        Self {
            memory: None,
            ..self
        }
    }

    /// Reads the next message, without a time limit. Returns `None` at the end of the stream.
    ///
    /// A large message is decoded in `pool`, where it counts against the share of `user`.
    ///
    /// # Errors
    ///
    /// The message is too large, compressed, incomplete or malformed, it gets no memory or no
    /// thread, or the body fails.
    pub async fn next<M: Name + Default + 'static>(
        &mut self,
        pool: &ComputePool,
        user: &str,
    ) -> Result<Option<M>, Error> {
        loop {
            if let Some(memory) = &self.memory {
                memory
                    .resize(self.buffer.len().saturating_sub(LARGE_BODY) as u64)
                    .map_err(body::Error::from)?;
            }

            if let Some(message) = take_message(&mut self.buffer, self.limit)? {
                if message.len() > LARGE_BODY {
                    // Without a copy, the remaining bytes would keep the large buffer alive for as
                    // long as the stream lasts.
                    self.buffer = BytesMut::from(&self.buffer[..]);
                }
                let (decoded, _memory) = decode_in_pool(pool, user, message).await?;
                return Ok(Some(decoded));
            }

            match self.body.next_chunk().await? {
                Some(chunk) => self.buffer.extend_from_slice(&chunk),
                None if self.buffer.is_empty() => return Ok(None),
                None => return Err(Error::Truncated),
            }
        }
    }
}

/// Reads a body that has exactly one message, for [`decode`]. Fails if the body arrives too slowly.
///
/// # Errors
///
/// As [`GrpcMessages::next`]. [`Error::Truncated`] if there is no message, and
/// [`Error::TrailingData`] if there are several.
pub async fn read_unary(body: Body, limit: u64) -> Result<Bytes, Error> {
    read_unary_after(None, body, limit).await
}

/// The first bytes of a unary call, by which a server can decide whether to read the others.
#[derive(Debug)]
pub struct UnaryStart {
    /// All that was read, with the prefix.
    read: Bytes,
    rest: Body,
}

impl UnaryStart {
    /// Reads until the body ends, or until more than `length` bytes of its message have arrived.
    ///
    /// # Errors
    ///
    /// The body fails, or arrives too slowly.
    pub async fn read(mut body: Body, length: u64) -> Result<Self, Error> {
        let mut pace = CollectPace::default();
        let mut read = BytesMut::new();
        while read.len() as u64 <= PREFIX_LEN as u64 + length
            && let Some(chunk) = body.next_chunk_paced(&mut pace).await?
        {
            read.extend_from_slice(&chunk);
        }

        Ok(Self {
            read: read.freeze(),
            rest: body,
        })
    }

    /// The bytes of the message that have arrived.
    pub fn bytes(&self) -> Bytes {
        self.read.slice(PREFIX_LEN.min(self.read.len())..)
    }

    /// Reads the rest, and returns the message like [`read_unary`].
    ///
    /// # Errors
    ///
    /// The same as for [`read_unary`].
    pub async fn finish(self, limit: u64) -> Result<Bytes, Error> {
        read_unary_after(Some(self.read), self.rest, limit).await
    }

    /// Drops the message. See [`Body::discard`].
    pub async fn discard(mut self) {
        self.rest.discard().await;
    }
}

/// Reads a unary call. `start` has the bytes that were already taken from `body`.
async fn read_unary_after(
    start: Option<Bytes>,
    mut body: Body,
    limit: u64,
) -> Result<Bytes, Error> {
    let mut result = read_single_message(start, &mut body, limit).await;
    if let Err(Error::TooLarge { beginning, .. }) = &mut result {
        let _elapsed =
            tokio::time::timeout(BEGINNING_TIMEOUT, read_beginning(&mut body, beginning)).await;
    }

    if let Err(
        Error::TooLarge { .. }
        | Error::Compressed
        | Error::TrailingData
        | Error::Body(body::Error::NoMemory(_)),
    ) = result
    {
        // The client may still be sending, and reads the error only after that.
        body.discard().await;
    }

    result
}

/// Reads a stream until its first message is complete, and returns all bytes that were read, for
/// [`extract_message`]. They may include later messages.
///
/// # Errors
///
/// The message is too large, compressed or incomplete, or the body fails.
pub async fn read_through_first(body: &mut Body, limit: u64) -> Result<Bytes, Error> {
    let mut pace = CollectPace::default();
    let mut buffer = BytesMut::new();
    while parse_prefix(&buffer, limit)?.is_none_or(|length| buffer.len() < PREFIX_LEN + length) {
        let chunk = body.next_chunk_paced(&mut pace).await?;
        buffer.extend_from_slice(&chunk.ok_or(Error::Truncated)?);
    }
    Ok(buffer.freeze())
}

/// Reads the leading bytes of an oversized message into `beginning`.
async fn read_beginning(body: &mut Body, beginning: &mut Vec<u8>) {
    while beginning.len() < MAX_BEGINNING_BYTES
        && let Ok(Some(chunk)) = body.next_chunk().await
    {
        beginning.extend(chunk.iter().take(MAX_BEGINNING_BYTES - beginning.len()));
    }
}

/// Reads one message and checks that the body ends after it.
async fn read_single_message(
    start: Option<Bytes>,
    body: &mut Body,
    limit: u64,
) -> Result<Bytes, Error> {
    let mut pace = CollectPace::after(start.as_ref().map_or(0, Bytes::len) as u64);
    let first = match start {
        Some(start) => start,
        None => body
            .next_chunk_paced(&mut pace)
            .await?
            .ok_or(Error::Truncated)?,
    };

    // Usually the message is in one chunk and need not be copied.
    let message = match parse_prefix(&first, limit)? {
        Some(length) if first.len() == PREFIX_LEN + length => first.slice(PREFIX_LEN..),
        Some(_) | None => {
            let mut buffer = BytesMut::from(&first[..]);
            loop {
                match take_message(&mut buffer, limit)? {
                    Some(message) if buffer.is_empty() => break message,
                    Some(_) => return Err(Error::TrailingData),
                    None => {}
                }
                let chunk = body
                    .next_chunk_paced(&mut pace)
                    .await?
                    .ok_or(Error::Truncated)?;
                buffer.extend_from_slice(&chunk);
            }
        }
    };

    // Wait for the end of the body.
    while let Some(chunk) = body.next_chunk_paced(&mut pace).await? {
        if !chunk.is_empty() {
            return Err(Error::TrailingData);
        }
    }
    Ok(message)
}

/// Takes the first message out of the buffer, if it is complete.
fn take_message(buffer: &mut BytesMut, limit: u64) -> Result<Option<Bytes>, Error> {
    let Some(length) = parse_prefix(buffer, limit)? else {
        return Ok(None);
    };
    if buffer.len() < PREFIX_LEN + length {
        return Ok(None);
    }

    buffer.advance(PREFIX_LEN);
    Ok(Some(buffer.split_to(length).freeze()))
}

/// Extracts the message from a fully buffered body.
///
/// # Errors
///
/// [`Error::TooLarge`], [`Error::Compressed`], or [`Error::Truncated`] if the message is
/// incomplete.
pub fn extract_message(mut frame: Bytes, limit: u64) -> Result<Bytes, Error> {
    match parse_prefix(&frame, limit)? {
        Some(length) if frame.len() >= PREFIX_LEN + length => {
            frame.advance(PREFIX_LEN);
            Ok(frame.slice(..length))
        }
        Some(_) | None => Err(Error::Truncated),
    }
}

/// Parses the prefix at the start of `buffer` and returns the message length, or `None` if the
/// prefix is incomplete.
fn parse_prefix(buffer: &[u8], limit: u64) -> Result<Option<usize>, Error> {
    let Some([compressed, length @ ..]) = buffer.first_chunk::<PREFIX_LEN>() else {
        return Ok(None);
    };

    let length = u32::from_be_bytes(*length);
    if u64::from(length) > limit {
        let beginning =
            buffer[PREFIX_LEN..buffer.len().min(PREFIX_LEN + MAX_BEGINNING_BYTES)].to_vec();
        return Err(Error::TooLarge {
            length: length.into(),
            limit,
            beginning,
        });
    }

    if *compressed != 0 {
        return Err(Error::Compressed);
    }
    Ok(Some(length as usize))
}

#[cfg(test)]
mod tests {
    use callboard_proto::dapr::runtime::SetMetadataRequest as Pair;

    use super::*;

    async fn one_pair(body: Body, limit: u64) -> Result<Pair, Error> {
        Ok(decode(read_unary(body, limit).await?)?.0)
    }

    fn pair(value: &str) -> Pair {
        Pair {
            key: "k".to_owned(),
            value: value.to_owned(),
        }
    }

    async fn in_pieces(bytes: Bytes, size: usize) -> Body {
        let (sender, body) = Body::channel(1 + bytes.len() / size);
        for piece in bytes.chunks(size) {
            sender
                .send(Ok(Bytes::copy_from_slice(piece)))
                .await
                .unwrap();
        }
        body
    }

    #[tokio::test]
    async fn a_message_may_arrive_in_pieces_of_any_size() {
        let bytes = encode(&pair("value"));
        for size in [1, 4, 5, 6, 100] {
            let read = one_pair(in_pieces(bytes.clone(), size).await, 100)
                .await
                .unwrap();
            assert_eq!(read, pair("value"), "{size}");
        }
    }

    #[tokio::test]
    async fn the_start_of_a_message_can_be_read_before_its_rest() {
        let sent = encode(&pair("a long value"));
        let message = sent.slice(PREFIX_LEN..);
        for (length, arrived) in [(3, 4), (100, message.len())] {
            let body = in_pieces(sent.clone(), 1).await;
            let start = UnaryStart::read(body, length).await.unwrap();
            assert_eq!(start.bytes(), message[..arrived]);
            assert_eq!(start.finish(100).await.unwrap(), message);
        }
    }

    #[tokio::test]
    async fn a_unary_call_has_one_message() {
        let two: Vec<u8> = [pair("a"), pair("b")].iter().flat_map(encode).collect();
        for size in [1, 100] {
            let read = one_pair(in_pieces(two.clone().into(), size).await, 100).await;
            assert!(matches!(read, Err(Error::TrailingData)), "{size}: {read:?}");
        }
    }

    #[tokio::test]
    async fn messages_come_one_after_the_other_and_then_the_end() {
        let bytes: Vec<u8> = ["a", "", "ccc"]
            .iter()
            .flat_map(|value| encode(&pair(value)))
            .collect();
        let pool = ComputePool::default();
        for size in [1, 7, 100] {
            let mut messages = GrpcMessages::new(in_pieces(bytes.clone().into(), size).await, 100);
            for value in ["a", "", "ccc"] {
                assert_eq!(
                    messages.next::<Pair>(&pool, "app").await.unwrap(),
                    Some(pair(value))
                );
            }
            assert!(messages.next::<Pair>(&pool, "app").await.unwrap().is_none());
        }
    }

    #[tokio::test]
    async fn a_message_over_the_limit_is_refused_by_its_declared_length() {
        let error = one_pair(Body::full(encode(&pair(&"x".repeat(100)))), 50)
            .await
            .unwrap_err();
        let text =
            "grpc: received message larger than max (105 vs. 50); --max-body-size sets the limit";
        assert_eq!(error.to_string(), text);
        assert_eq!(error.code(), Code::ResourceExhausted);
    }

    #[tokio::test]
    async fn the_beginning_of_a_message_over_the_limit_is_kept() {
        let sent = encode(&pair(&"x".repeat(2 * MAX_BEGINNING_BYTES)));
        for size in [PREFIX_LEN, sent.len()] {
            let error = read_unary(in_pieces(sent.clone(), size).await, 50)
                .await
                .unwrap_err();
            assert!(
                matches!(error, Error::TooLarge { beginning, .. } if beginning == sent[PREFIX_LEN..][..MAX_BEGINNING_BYTES])
            );
        }
    }

    #[tokio::test]
    async fn an_incomplete_or_malformed_message_is_an_error() {
        let whole = encode(&pair("value"));
        for (bytes, code) in [
            (Bytes::new(), Code::Internal),
            (whole.slice(..3), Code::Internal),
            (whole.slice(..whole.len() - 1), Code::Internal),
            (Bytes::from_static(b"\x01\0\0\0\0"), Code::Unimplemented),
            (Bytes::from_static(b"\0\0\0\0\x01\xff"), Code::Internal),
        ] {
            assert_eq!(
                one_pair(Body::full(bytes.clone()), 100)
                    .await
                    .unwrap_err()
                    .code(),
                code,
                "{bytes:?}"
            );
        }
    }

    #[tokio::test]
    async fn a_large_message_of_a_stream_counts_until_the_next_one_is_read() {
        let pool = ComputePool::default();
        let sent = [pair(&"x".repeat(2 * LARGE_BODY)), pair("small")];
        let bytes: Vec<u8> = sent.iter().flat_map(encode).collect();
        let mut messages = GrpcMessages::new(in_pieces(bytes.into(), 1_000).await, u64::MAX);
        for (message, counts) in sent.into_iter().zip([true, false]) {
            assert_eq!(
                messages.next::<Pair>(&pool, "app").await.unwrap(),
                Some(message)
            );
            assert_eq!(messages.memory.as_ref().unwrap().bytes() > 0, counts);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_large_message_of_a_stream_needs_a_thread_of_the_pool() {
        let pool = ComputePool::default();
        let mut running = Vec::new();
        while let Ok(permit) = pool.admit("app").await {
            running.push(permit);
        }
        for (length, refusal) in [(100, None), (LARGE_BODY, Some(Code::Unavailable))] {
            let mut messages =
                GrpcMessages::new(Body::full(encode(&pair(&"x".repeat(length)))), u64::MAX);
            assert_eq!(
                messages
                    .next::<Pair>(&pool, "app")
                    .await
                    .err()
                    .map(|error| error.code()),
                refusal
            );
        }
    }
}
