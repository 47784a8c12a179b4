//! The errors of an owner. A caller gets the same error from an owner on this node and from one on
//! another node.

use std::borrow::Cow;
use std::fmt::{Debug, Display};
use std::time::Duration;

use callboard_actors_core::mailbox::TurnRefusal;
use callboard_app::{CallbackRefusal, Error as AppError};
use callboard_machine::limits::LimitExceeded;
use callboard_machine::partition::CommandRejection;
use callboard_network::peer::PeerId;
use callboard_raft::NotOwner;
use callboard_types::{ErrorClass, PartitionId};

/// Why a request about an actor failed at its owner.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// This node does not own the partition at the moment. Nothing happened.
    #[error("this node does not own partition {0} at the moment")]
    NotServing(PartitionId),
    /// A planned change could not wait any longer for the turn. What it has done so far stays; what
    /// it still does has no effect.
    #[error(
        "the outcome is not known: the turn was cut off, because its app or a node has stopped \
         before its end"
    )]
    Cut,
    /// No app of the node hosts the type. Nothing happened.
    #[error("the actor type is not hosted")]
    NoHost,
    /// Each host of the type has quarantined the actor. Nothing happened.
    #[error(
        "each app that hosts the actor may still run a handler of it that was cut off (see \
         --orphan-timeout), or refuses to deactivate its old instance (see the log of its node)"
    )]
    Quarantined,
    /// The mailbox has no capacity for the call, or its chain of reentrant calls is too deep.
    /// Nothing happened.
    #[error(transparent)]
    Refused(#[from] TurnRefusal),
    /// The call waited for its turn until its deadline. Nothing happened. The text is either empty,
    /// or a full stop and a space followed by what the actor is doing.
    #[error("the actor is busy: the call has waited {0:.0?} for its turn{1}")]
    NoTurn(Duration, String),
    /// The call closed a cycle of calls that wait for each other; the field names them. Nothing
    /// happened.
    #[error(
        "deadlock: {0}. Each of these calls waits for the next one, so the last one was refused \
         and has not run"
    )]
    Deadlock(String),
    /// The app has not responded. The error's class says whether it may have received the request.
    #[error(transparent)]
    App(AppError),
    /// The request may have had an effect: its response was lost, or this node lost the partition
    /// before it could release it.
    #[error("the outcome is not known: {0}")]
    Unknown(Cow<'static, str>),
    /// Another activation of the actor has replaced the one that the token belongs to. Nothing was
    /// written.
    #[error("superseded: the actor's activation is over")]
    Fenced,
    /// The state machine refused the command. Nothing was written.
    #[error(transparent)]
    Rejected(#[from] CommandRejection),
    /// The command or the response would be larger than allowed. Nothing was written.
    #[error("{0}")]
    TooLarge(String),
    /// The reminder or timer that requested the turn no longer exists. Nothing happened.
    #[error("the reminder or timer no longer exists")]
    Unwanted,
    /// The call comes from the ingress, and its method is not open to external clients. Nothing
    /// reached the app.
    #[error(transparent)]
    Callback(CallbackRefusal),
    /// All topics together have used their share of a disk; the field names the refused one.
    /// Nothing was written.
    #[error(
        "topic {0} takes no events: the topics have used their share of the disk. See `callboard \
         topics`"
    )]
    TopicBudgetFull(String),
    /// The actor has as many reminders as it may; the field is the limit. Nothing was written.
    #[error("an actor has at most {0} reminders")]
    TooManyReminders(usize),
    /// The disks that store the actor are nearly full. Nothing was written.
    #[error("the disks that store this actor are nearly full: only what is deleted can be written")]
    DiskFull,
    /// The sender is an enrolled gateway that may not send this request, or the owner has no data
    /// directory for a write. Nothing happened.
    #[error("{0}")]
    Forbidden(String),
    /// The owner's replica cannot read its rows.
    #[error("read the store: {0}")]
    Storage(String),
}

impl Error {
    /// Writes to the audit log that the enrolled gateway `sender` may not send `what`, and returns
    /// the error for it.
    pub fn forbidden(sender: &PeerId, what: impl Display) -> Self {
        Self::Forbidden(sender.refuse(&what.to_string()).text)
    }

    /// Returns the error's class: what the caller may conclude, and whether it may retry.
    pub fn class(&self) -> ErrorClass {
        match self {
            Error::NotServing(_) => ErrorClass::Redirected,
            Error::NoHost | Error::NoTurn(..) | Error::TooManyReminders(_) | Error::DiskFull => {
                ErrorClass::Busy
            }
            Error::Quarantined | Error::Callback(CallbackRefusal::Unlisted) => ErrorClass::Busy,
            Error::Callback(CallbackRefusal::Closed) | Error::Forbidden(_) => ErrorClass::Rejected,
            Error::Rejected(CommandRejection::Restoring) => ErrorClass::Busy,
            Error::Refused(refusal) => refusal.class(),
            Error::App(error) => error.class(),
            Error::TopicBudgetFull(_) => ErrorClass::Busy,
            Error::Unknown(_) | Error::Cut => ErrorClass::Unknown,
            Error::Fenced => ErrorClass::Fenced,
            Error::Rejected(_) | Error::TooLarge(_) | Error::Unwanted | Error::Deadlock(_) => {
                ErrorClass::Rejected
            }
            Error::Storage(_) => ErrorClass::Fatal,
        }
    }
}

impl From<LimitExceeded> for Error {
    fn from(exceeded: LimitExceeded) -> Self {
        Error::TooLarge(exceeded.to_string())
    }
}

impl From<NotOwner> for Error {
    fn from(error: NotOwner) -> Self {
        Error::NotServing(error.partition)
    }
}
