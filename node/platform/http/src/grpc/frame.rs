//! Messages on a gRPC stream. Before each message there is one byte that says whether it is
//! compressed, and four with its length.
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

/// The number of bytes before a message.
const HEAD: usize = 5;
/// How many bytes of a message that is too large are kept, and how long they may take.
const BEGINNING: usize = 4_096;
const BEGINNING_WITHIN: Duration = Duration::from_millis(500);
/// The most fields of a message, at all levels.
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
    Cut,
    /// A unary call has data after its message.
    #[error("the call takes one message, and there are more")]
    More,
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
            Error::Cut | Error::More | Error::Malformed(_) => Code::Internal,
            Error::Body(body::Error::Silent | body::Error::Slow) => Code::DeadlineExceeded,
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
pub fn put(message: &impl Message) -> Bytes {
    let length = message.encoded_len();
    let mut frame = BytesMut::with_capacity(HEAD + length);
    frame.put_u8(0);
    // Larger messages are refused earlier.
    frame.put_u32(u32::try_from(length).unwrap_or(u32::MAX));
    // Encoding into a growing buffer cannot fail.
    let _ = message.encode(&mut frame);
    frame.freeze()
}

/// Decodes a message of a client or an app. Its fields count as body memory while the second value
/// lives.
///
/// # Errors
///
/// [`Error::OverBudget`] or [`Error::Malformed`].
pub fn decode<M: Name + Default>(message: Bytes) -> Result<(M, Option<HeldMemory>), Error> {
    let memory = (message.len() > INLINE_BYTES)
        .then(|| hold_fields(&M::full_name(), &message))
        .transpose()?;
    Ok((M::decode(message)?, memory))
}

/// As [`decode`], but a large message is decoded in `pool`, in the share of `user`.
///
/// # Errors
///
/// As [`decode`]. [`Error::OverBudget`] also if the message gets no thread.
pub async fn decode_in<M: Name + Default + 'static>(
    pool: &ComputePool,
    user: &str,
    message: Bytes,
) -> Result<(M, Option<HeldMemory>), Error> {
    if message.len() <= LARGE_BODY {
        decode(message)
    } else {
        pool.run(user, 0, move |_| decode(message)).await?
    }
}

/// Counts the memory that a message needs when it is decoded. `name` is the full name of its type.
///
/// # Errors
///
/// The message has too many fields, or the node has no memory for them.
pub fn hold_fields(name: &str, message: &[u8]) -> Result<HeldMemory, OverBudget> {
    let fields = count_fields(name, message, MAX_FIELDS + 1);
    OverBudget::at_most(fields, MAX_FIELDS, "protobuf fields")?;
    HeldMemory::of_tree(fields * FIELD_BYTES)
}

/// The messages of a body, one after the other.
pub struct GrpcMessages {
    body: Body,
    /// Data that has been read but not returned.
    read: BytesMut,
    /// The largest message in bytes.
    limit: u64,
    /// Counts a large message while it arrives. `None`: see [`uncounted`](Self::uncounted).
    memory: Option<HeldMemory>,
}

impl GrpcMessages {
    /// `limit` is the largest message in bytes. The stream as a whole has no limit.
    pub fn new(body: Body, limit: u64) -> Self {
        Self {
            body,
            read: BytesMut::new(),
            limit,
            memory: Some(HeldMemory::default()),
        }
    }

    /// For the stream with the answers of an app. It must not end because the requests have filled
    /// the body memory.
    #[must_use]
    pub fn uncounted(self) -> Self {
        Self {
            memory: None,
            ..self
        }
    }

    /// The next message, without a time limit. `None` at the end of the stream. A large one is
    /// decoded in `pool`, in the share of `user`.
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
                    .resize(self.read.len().saturating_sub(LARGE_BODY) as u64)
                    .map_err(body::Error::from)?;
            }
            if let Some(message) = take(&mut self.read, self.limit)? {
                if message.len() > LARGE_BODY {
                    // The rest would keep the large buffer for as long as the stream lasts.
                    self.read = BytesMut::from(&self.read[..]);
                }
                return Ok(Some(decode_in(pool, user, message).await?.0));
            }
            match self.body.next_chunk().await? {
                Some(chunk) => self.read.extend_from_slice(&chunk),
                None if self.read.is_empty() => return Ok(None),
                None => return Err(Error::Cut),
            }
        }
    }
}

/// Reads a body that has exactly one message, for [`decode`]. Fails if the body arrives too slowly.
///
/// # Errors
///
/// As [`GrpcMessages::next`]. [`Error::Cut`] if there is no message, and [`Error::More`] if there
/// are several.
pub async fn one(mut body: Body, limit: u64) -> Result<Bytes, Error> {
    let mut whole = read_one(&mut body, limit).await;
    if let Err(Error::TooLarge { beginning, .. }) = &mut whole {
        let _elapsed =
            tokio::time::timeout(BEGINNING_WITHIN, read_beginning(&mut body, beginning)).await;
    }
    if let Err(
        Error::TooLarge { .. }
        | Error::Compressed
        | Error::More
        | Error::Body(body::Error::NoMemory(_)),
    ) = whole
    {
        // The client may still be sending, and reads the error only after that.
        body.discard().await;
    }
    whole
}

async fn read_beginning(body: &mut Body, beginning: &mut Vec<u8>) {
    while beginning.len() < BEGINNING
        && let Ok(Some(chunk)) = body.next_chunk().await
    {
        beginning.extend(chunk.iter().take(BEGINNING - beginning.len()));
    }
}

async fn read_one(body: &mut Body, limit: u64) -> Result<Bytes, Error> {
    let mut pace = CollectPace::default();
    let first = body.chunk_in_time(&mut pace).await?.ok_or(Error::Cut)?;
    // Usually the message is in one chunk and need not be copied.
    let whole = match length(&first, limit)? {
        Some(length) if first.len() == HEAD + length => first.slice(HEAD..),
        Some(_) | None => {
            let mut read = BytesMut::from(&first[..]);
            loop {
                match take(&mut read, limit)? {
                    Some(whole) if read.is_empty() => break whole,
                    Some(_) => return Err(Error::More),
                    None => {}
                }
                read.extend_from_slice(&body.chunk_in_time(&mut pace).await?.ok_or(Error::Cut)?);
            }
        }
    };
    // Wait for the end of the body.
    while let Some(more) = body.chunk_in_time(&mut pace).await? {
        if !more.is_empty() {
            return Err(Error::More);
        }
    }
    Ok(whole)
}

/// Takes the first message out of the data, if it is complete.
fn take(read: &mut BytesMut, limit: u64) -> Result<Option<Bytes>, Error> {
    let Some(length) = length(read, limit)? else {
        return Ok(None);
    };
    if read.len() < HEAD + length {
        return Ok(None);
    }
    read.advance(HEAD);
    Ok(Some(read.split_to(length).freeze()))
}

/// The message in a body that has been read completely.
///
/// # Errors
///
/// [`Error::TooLarge`], [`Error::Compressed`], or [`Error::Cut`] if the message is incomplete.
pub fn whole(mut frame: Bytes, limit: u64) -> Result<Bytes, Error> {
    match length(&frame, limit)? {
        Some(length) if frame.len() >= HEAD + length => {
            frame.advance(HEAD);
            Ok(frame.slice(..length))
        }
        Some(_) | None => Err(Error::Cut),
    }
}

/// The length of the message that begins here. `None` if its prefix is not complete.
fn length(read: &[u8], limit: u64) -> Result<Option<usize>, Error> {
    let Some([compressed, length @ ..]) = read.first_chunk::<HEAD>() else {
        return Ok(None);
    };
    let length = u32::from_be_bytes(*length);
    if u64::from(length) > limit {
        let beginning = read[HEAD..read.len().min(HEAD + BEGINNING)].to_vec();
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
        Ok(decode(one(body, limit).await?)?.0)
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
        let bytes = put(&pair("value"));
        for size in [1, 4, 5, 6, 100] {
            let read = one_pair(in_pieces(bytes.clone(), size).await, 100)
                .await
                .unwrap();
            assert_eq!(read, pair("value"), "{size}");
        }
    }

    #[tokio::test]
    async fn a_unary_call_has_one_message() {
        let two: Vec<u8> = [pair("a"), pair("b")].iter().flat_map(put).collect();
        for size in [1, 100] {
            let read = one_pair(in_pieces(two.clone().into(), size).await, 100).await;
            assert!(matches!(read, Err(Error::More)), "{size}: {read:?}");
        }
    }

    #[tokio::test]
    async fn messages_come_one_after_the_other_and_then_the_end() {
        let bytes: Vec<u8> = ["a", "", "ccc"]
            .iter()
            .flat_map(|value| put(&pair(value)))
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
        let error = one_pair(Body::full(put(&pair(&"x".repeat(100)))), 50)
            .await
            .unwrap_err();
        let text =
            "grpc: received message larger than max (105 vs. 50); --max-body-size sets the limit";
        assert_eq!(error.to_string(), text);
        assert_eq!(error.code(), Code::ResourceExhausted);
    }

    #[tokio::test]
    async fn the_beginning_of_a_message_over_the_limit_is_kept() {
        let sent = put(&pair(&"x".repeat(2 * BEGINNING)));
        for size in [HEAD, sent.len()] {
            let error = one(in_pieces(sent.clone(), size).await, 50)
                .await
                .unwrap_err();
            assert!(
                matches!(error, Error::TooLarge { beginning, .. } if beginning == sent[HEAD..][..BEGINNING])
            );
        }
    }

    #[tokio::test]
    async fn an_incomplete_or_malformed_message_is_an_error() {
        let whole = put(&pair("value"));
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
        let bytes: Vec<u8> = sent.iter().flat_map(put).collect();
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
                GrpcMessages::new(Body::full(put(&pair(&"x".repeat(length)))), u64::MAX);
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
