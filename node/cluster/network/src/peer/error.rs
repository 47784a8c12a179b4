//! The errors of calls between nodes, and whether a failed call is safe to retry.
//!
//! That depends on where the call was when it failed. As long as its frame waits in this node's own
//! queue, nothing can have happened: the call is `NotSent`. Once the frame was handed to the
//! stream, this node cannot know how far it got. Without a response the call is then `Lost` or
//! `TimedOut`. A refusal is a response, and its class says what happened.

use std::fmt::Display;

use bytes::Bytes;
use callboard_proto::calls::ActorError;
use callboard_proto::peer as wire;
use callboard_types::ErrorClass;
use prost::Message;

/// The maximum length of a failure's text on the wire.
const MAX_TEXT_BYTES: usize = 1 << 10;
/// Code of failures that the transport itself reports.
pub const TRANSPORT: u32 = 0;
/// Code of a failure of a handler that only its text explains.
const PLAIN_CODE: u32 = 1;
/// Code of a failure whose detail is an [`ActorError`].
const DETAILED_CODE: u32 = 3;
/// Code of a failure for a request that its sender may not send.
const FORBIDDEN_CODE: u32 = 4;

/// Why a call has no response, and whether it may have had an effect.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    /// No byte of the call left this node's own queue: it is safe to make it again.
    #[error("not sent: {0}")]
    NotSent(String),
    /// The link ended after the call was sent and before the response came. The call may have had
    /// its effect.
    #[error("lost: {0}")]
    Lost(String),
    /// The call was sent and no response came in time. It may have had its effect.
    #[error("no answer in time")]
    TimedOut,
    /// The response is a failure, from the handler or from the transport.
    #[error("refused: {0}")]
    Refused(PeerFailure),
}

/// A failure that the other node returned as its response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text} ({class:?}, {code})")]
pub struct PeerFailure {
    /// What may have happened at the other node, and so whether the caller may try again.
    pub class: ErrorClass,
    /// The error code, which is [`TRANSPORT`] for failures of the transport. The two sides of each
    /// kind of call agree on the other codes.
    pub code: u32,
    /// A description for logs. It is truncated to 1 KiB on the wire.
    pub text: String,
    /// Data for the caller, as large as a body may be.
    pub detail: Bytes,
}

impl PeerFailure {
    /// Creates a failure without a detail.
    pub fn new(class: ErrorClass, code: u32, text: impl Into<String>) -> Self {
        Self {
            class,
            code,
            text: text.into(),
            detail: Bytes::new(),
        }
    }

    /// Creates the failure for a request that is malformed or does not fit this node, and had no
    /// effect.
    pub fn rejected(reason: impl Display) -> Self {
        Self::new(ErrorClass::Rejected, PLAIN_CODE, reason.to_string())
    }

    /// Creates the failure for a request that an enrolled gateway may not send.
    pub fn forbidden(what: impl Display) -> Self {
        let text = format!("this enrolled gateway may not send that: {what}");
        Self::new(ErrorClass::Rejected, FORBIDDEN_CODE, text)
    }

    /// Whether the receiver has refused the request because of its sender.
    pub fn is_forbidden(&self) -> bool {
        self.code == FORBIDDEN_CODE
    }

    /// Creates the failure for work that the handler cannot do now. The caller may retry.
    pub fn busy(reason: impl Display) -> Self {
        Self::new(ErrorClass::Busy, PLAIN_CODE, reason.to_string())
    }

    /// The error of an owner or a host, if the detail has one.
    pub(crate) fn actor_error(&self) -> Option<ActorError> {
        ActorError::decode(self.detail.clone())
            .ok()
            .filter(|error| *error != ActorError::default())
    }

    pub(super) fn transport(class: ErrorClass, text: impl Into<String>) -> Self {
        Self::new(class, TRANSPORT, text)
    }

    /// Encodes the failure without its detail, which is sent as the body.
    pub(super) fn to_wire(&self) -> wire::Failure {
        let class = match self.class {
            ErrorClass::Rejected => wire::Class::Rejected,
            ErrorClass::Redirected => wire::Class::Redirected,
            ErrorClass::Busy => wire::Class::Busy,
            ErrorClass::Unknown => wire::Class::Unknown,
            ErrorClass::Fenced => wire::Class::Fenced,
            ErrorClass::Fatal => wire::Class::Fatal,
        };

        wire::Failure {
            class: class.into(),
            code: self.code,
            text: self.text[..truncated_len(&self.text)].to_owned(),
        }
    }

    pub(super) fn from_wire(head: wire::Failure, detail: Bytes) -> Self {
        let class = match head.class() {
            wire::Class::Rejected => ErrorClass::Rejected,
            wire::Class::Redirected => ErrorClass::Redirected,
            wire::Class::Busy => ErrorClass::Busy,
            wire::Class::Fenced => ErrorClass::Fenced,
            // A fatal error of the other node is not fatal here. This node only knows that the call
            // may have had its effect.
            wire::Class::Unknown | wire::Class::Fatal | wire::Class::Unspecified => {
                ErrorClass::Unknown
            }
        };

        Self {
            class,
            code: head.code,
            text: head.text,
            detail,
        }
    }
}

impl From<ActorError> for PeerFailure {
    fn from(error: ActorError) -> Self {
        Self {
            detail: error.encode_to_vec().into(),
            ..Self::new(ErrorClass::Rejected, DETAILED_CODE, "")
        }
    }
}

/// Returns the length to which `text` is truncated on the wire.
fn truncated_len(text: &str) -> usize {
    text.floor_char_boundary(MAX_TEXT_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_is_decoded_as_it_was_encoded() {
        for class in [
            ErrorClass::Rejected,
            ErrorClass::Redirected,
            ErrorClass::Busy,
            ErrorClass::Unknown,
            ErrorClass::Fenced,
        ] {
            let failure = PeerFailure {
                class,
                code: 7,
                text: "no".to_owned(),
                detail: Bytes::from_static(b"owner"),
            };
            assert_eq!(
                PeerFailure::from_wire(failure.to_wire(), failure.detail.clone()),
                failure
            );
        }
    }

    #[test]
    fn a_fatal_failure_of_another_node_is_unknown_here() {
        let failure = PeerFailure::new(ErrorClass::Fatal, 1, "disk");
        assert_eq!(
            PeerFailure::from_wire(failure.to_wire(), Bytes::new()).class,
            ErrorClass::Unknown
        );
        let strange = wire::Failure {
            class: 99,
            code: 1,
            text: String::new(),
        };
        assert_eq!(
            PeerFailure::from_wire(strange, Bytes::new()).class,
            ErrorClass::Unknown
        );
    }

    #[test]
    fn the_error_of_an_actor_travels_in_the_detail() {
        let error = ActorError {
            code: 1,
            owner: 7,
            ..ActorError::default()
        };
        let failure = PeerFailure::from(error.clone());
        assert_eq!(
            (failure.code, &failure.detail[..]),
            (3, &[0x08_u8, 1, 0x28, 7][..])
        );
        assert_eq!(failure.actor_error(), Some(error));
        assert_eq!(PeerFailure::busy("full").actor_error(), None);
    }

    #[test]
    fn a_text_is_cut_between_characters() {
        let failure = PeerFailure::new(
            ErrorClass::Busy,
            1,
            format!("{}é", "x".repeat(MAX_TEXT_BYTES - 1)),
        );
        assert_eq!(failure.to_wire().text.len(), MAX_TEXT_BYTES - 1);
    }
}
