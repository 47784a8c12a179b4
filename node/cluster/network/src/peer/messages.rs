//! The trait that declares a call between nodes, and the codecs of its bodies.
//!
//! [`PeerHandlers::serve`](super::PeerHandlers::serve) and the `request` methods encode and decode,
//! so callers and handlers see no bytes. Only the Raft groups have a format of their own.

use std::fmt::Display;

use bytes::Bytes;
use callboard_proto::calls as wire;
use callboard_proto::count_fields;
use callboard_proto::peer::Kind;
use callboard_raft::Storable;
use prost::{Message, Name};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::error::{PeerError, PeerFailure};
use super::senders::AllowedSenders;

/// Declares a call to a node, or to a service at the owner of a partition. `Self` is the request.
///
/// [`declare_calls!`](crate::declare_calls) implements it. If the request is a type of another
/// crate, the orphan rule requires some type of the declaring crate as `Local`. Callers and
/// handlers never name it: it is inferred, because a request has only one declaration.
pub trait PeerRequest<Local = ()>: Sized + Send + Sync + 'static {
    /// Selects the handler. It is unique, and never changes.
    const ID: PeerCallId;
    /// The nodes that may send it. The receiver refuses all others.
    const SENDERS: AllowedSenders<Self>;
    /// Whether the handler is cancelled when the caller leaves.
    const CANCELLATION: CallCancellation = CallCancellation::CancelWithCaller;
    /// The handler's response on success. The handler must limit its size.
    type Response: Send + 'static;
    /// The handler's response on failure.
    type Refusal;
    /// The encoding of the request and of the response.
    type Codec: BodyCodec<Self> + BodyCodec<Self::Response>;
}

/// Supplies the refusal of a call whose declaration names none.
#[doc(hidden)]
pub type RefusalOrDefault<R = PeerFailure> = R;

/// The identity of a call.
#[derive(Debug, Clone, Copy)]
pub enum PeerCallId {
    /// A number of `peer.proto`, for calls that are frequent or must begin in order.
    Kind(Kind),
    /// A name without a line break, which needs no entry in `peer.proto`.
    ///
    /// On a link, the call has [`Kind::Question`], and both bodies begin with a header line. In the
    /// request it is the name. In the response it is empty, except that a shared store (the storage
    /// node of all nodes of a machine) names the node in whose process it runs.
    Name(&'static str),
}

impl PeerCallId {
    /// Returns the name of the call, or of its kind.
    pub fn name(self) -> &'static str {
        match self {
            Self::Kind(kind) => kind.as_str_name(),
            Self::Name(name) => name,
        }
    }
}

/// Whether the handler of a call is cancelled when its caller leaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CallCancellation {
    /// The work always runs to its end, even when the caller has left.
    RunToCompletion,
    /// The work is also dropped when its caller leaves, its time is up, or the link is lost.
    CancelWithCaller,
}

/// An encoding for requests or responses of type `T`.
pub trait BodyCodec<T> {
    /// Encodes the value for the wire.
    fn encode(value: &T) -> Bytes;

    /// Decodes the result of [`BodyCodec::encode`].
    ///
    /// # Errors
    ///
    /// The bytes are not a value of this type.
    fn decode(body: Bytes) -> Result<T, UndecodableBody>;
}

/// The codec for protobuf messages, and for a [`StoredBody`].
pub struct ProtobufBodies;

impl<M: Message + Default> BodyCodec<M> for ProtobufBodies {
    fn encode(value: &M) -> Bytes {
        value.encode_to_vec().into()
    }

    fn decode(body: Bytes) -> Result<M, UndecodableBody> {
        <M as Message>::decode(body).map_err(UndecodableBody::Message)
    }
}

/// Supplies the codec of a protobuf call whose declaration names none.
#[doc(hidden)]
pub type CodecOrDefault<C = ProtobufBodies> = C;

/// The codec for protobuf messages with lists that an enrolled gateway may send, as a request or
/// as a response.
///
/// It limits their fields, because their size does not limit their memory: an entry of two bytes
/// can become a struct of two hundred.
pub struct FieldLimitedBodies;

impl FieldLimitedBodies {
    /// The maximum number of fields in a message, including nested ones.
    pub const MAX_FIELDS: u64 = 1_000_000;

    /// Checks an encoded `M` without decoding it.
    ///
    /// # Errors
    ///
    /// It has more than [`Self::MAX_FIELDS`].
    pub fn check<M: Name>(encoded: &[u8]) -> Result<(), UndecodableBody> {
        let is_short = encoded.len() as u64 <= Self::MAX_FIELDS;
        let count = || count_fields(&M::full_name(), encoded, Self::MAX_FIELDS + 1);
        if is_short || count() <= Self::MAX_FIELDS {
            Ok(())
        } else {
            Err(UndecodableBody::TooManyFields)
        }
    }
}

impl<M: Name + Default> BodyCodec<M> for FieldLimitedBodies {
    fn encode(value: &M) -> Bytes {
        <ProtobufBodies as BodyCodec<M>>::encode(value)
    }

    fn decode(body: Bytes) -> Result<M, UndecodableBody> {
        Self::check::<M>(&body)?;
        <ProtobufBodies as BodyCodec<M>>::decode(body)
    }
}

/// A body in the format of records on disk: a version byte, then the message.
pub struct StoredBody<T>(pub T);

impl<T: Storable> BodyCodec<StoredBody<T>> for ProtobufBodies {
    fn encode(value: &StoredBody<T>) -> Bytes {
        Storable::encode(&value.0)
    }

    fn decode(body: Bytes) -> Result<StoredBody<T>, UndecodableBody> {
        <T as Storable>::decode(&body)
            .map(StoredBody)
            .map_err(UndecodableBody::Record)
    }
}

/// The codec for serde types.
///
/// Give a field that is added later `#[serde(default)]`, because a cluster may run two versions.
pub struct JsonBodies;

impl<T: Serialize + DeserializeOwned> BodyCodec<T> for JsonBodies {
    fn encode(value: &T) -> Bytes {
        // If encoding fails, the body is empty. That is not JSON, so the receiver reports it.
        serde_json::to_vec(value).unwrap_or_default().into()
    }

    fn decode(body: Bytes) -> Result<T, UndecodableBody> {
        serde_json::from_slice(&body).map_err(UndecodableBody::Json)
    }
}

/// Why a body cannot be decoded.
#[derive(Debug, thiserror::Error)]
pub enum UndecodableBody {
    /// The bytes are not the protobuf message.
    #[error(transparent)]
    Message(prost::DecodeError),
    /// The message exceeds [`FieldLimitedBodies::MAX_FIELDS`].
    #[error("the message has too many fields")]
    TooManyFields,
    /// The bytes are not the JSON of the type.
    #[error(transparent)]
    Json(serde_json::Error),
    /// The record of a [`StoredBody`] is corrupt, or has an unknown version.
    #[error(transparent)]
    Record(callboard_storage::Error),
}

/// The error of a handler.
pub trait PeerRefusal: Into<PeerFailure> + Send + 'static {
    /// Creates the refusal of a request that cannot be decoded.
    fn malformed(reason: impl Display) -> Self;
}

impl PeerRefusal for PeerFailure {
    fn malformed(reason: impl Display) -> Self {
        Self::rejected(reason)
    }
}

impl PeerRefusal for wire::ActorError {
    fn malformed(reason: impl Display) -> Self {
        Self {
            code: wire::actor_error::Code::AppInvalid.into(),
            text: reason.to_string(),
            ..Self::default()
        }
    }
}

/// Puts a header line before the body of a [named call](PeerCallId::Name).
pub(super) fn with_header(header: &str, body: &[u8]) -> Bytes {
    [header.as_bytes(), b"\n".as_slice(), body].concat().into()
}

/// Splits the result of [`with_header`]. A header that is missing or not text counts as empty.
pub(crate) fn split_header(body: &Bytes) -> (&str, Bytes) {
    let Some(end) = body.iter().position(|byte| *byte == b'\n') else {
        return ("", Bytes::new());
    };
    let header = std::str::from_utf8(&body[..end]).unwrap_or_default();
    (header, body.slice(end + 1..))
}

/// Encodes a request for a link.
#[inline(always)]
pub(crate) fn encode_request<R: PeerRequest<L>, L>(request: &R) -> (Kind, Bytes) {
    let body = <R::Codec as BodyCodec<R>>::encode(request);
    match R::ID {
        PeerCallId::Kind(kind) => (kind, body),
        PeerCallId::Name(name) => (Kind::Question, with_header(name, &body)),
    }
}

/// Decodes the response to an `R`. A response that cannot be decoded counts as lost: the request
/// may have had its effect.
pub(crate) fn decode_response<R: PeerRequest<L>, L>(body: Bytes) -> Result<R::Response, PeerError> {
    let body = match R::ID {
        PeerCallId::Kind(_) => body,
        PeerCallId::Name(_) => {
            let (_holder, response) = split_header(&body);
            response
        }
    };
    <R::Codec as BodyCodec<R::Response>>::decode(body).map_err(|reason| {
        tracing::warn!(kind = ?R::ID, why = %reason, "the answer of another node cannot be decoded");
        PeerError::Lost(reason.to_string())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_with_too_many_fields_is_not_decoded() {
        // Each `[0x0a, 0]` is an empty entry of the list of types.
        let decode = |entries: u64| -> Result<wire::Hosted, _> {
            FieldLimitedBodies::decode([0x0a, 0].repeat(entries as usize).into())
        };

        assert!(decode(FieldLimitedBodies::MAX_FIELDS).is_ok());
        let refused = decode(FieldLimitedBodies::MAX_FIELDS + 1);
        assert!(matches!(refused, Err(UndecodableBody::TooManyFields)));
    }
}
