//! Sends errors between nodes. The other node decodes the same error, so a client gets the same
//! text wherever the owner is.
//!
//! On the wire, an error is a code with three general fields, `text`, `number` and `other`, whose
//! meaning depends on the code.

use std::time::Duration;

use callboard_actors_core::mailbox::TurnRefusal;
use callboard_app::{CallbackRefusal, Error as AppError};
use callboard_machine::partition::CommandRejection;
use callboard_machine::partition::idempotency::KeyRefusal;
use callboard_machine::partition::topic::TopicRejection;
use callboard_proto::calls::ActorError;
use callboard_proto::calls::actor_error::Code;
use callboard_types::{NodeId, PartitionId};

use super::convert::encode_duration;
use super::host_error::Error as HostError;
use super::owner_error::Error;

/// The `number` of `AppNotSent` if the app had no free connection.
const OVERLOADED: u64 = 1;

/// Encodes an owner's error for another node. `owner` is the partition's owner, as far as this node
/// knows.
pub fn encode(error: &Error, owner: Option<NodeId>) -> ActorError {
    let owner = owner.map_or(0, |owner| owner.0);
    let plain = |code| (code, String::new(), 0, 0);
    let with_text = |code: Code, text: &str| (code, text.to_owned(), 0, 0);
    let with_number = |code: Code, number: u64| (code, String::new(), number, 0);

    let (code, text, number, other) = match error {
        Error::NotServing(partition) => with_number(Code::NotServing, u64::from(partition.0)),
        Error::Cut => plain(Code::Cut),
        Error::NoHost => plain(Code::NoHost),
        Error::Quarantined => plain(Code::Quarantined),
        Error::Refused(refusal) => plain(match refusal {
            TurnRefusal::StackDepth => Code::StackDepth,
            TurnRefusal::MailboxFull => Code::MailboxFull,
            TurnRefusal::TooManyWaiting => Code::TooManyWaiting,
            TurnRefusal::TooManyActivations => Code::TooManyActivations,
            TurnRefusal::TurnRunning => Code::TurnRunning,
            TurnRefusal::Superseded => Code::Superseded,
            TurnRefusal::EpochOver => Code::NotServing,
        }),
        Error::NoTurn(waited, obstacle) => {
            (Code::NoTurn, obstacle.clone(), encode_duration(*waited), 0)
        }
        Error::Deadlock(cycle) => with_text(Code::Deadlock, cycle),
        Error::App(error) => {
            return ActorError {
                owner,
                ..encode_app_error(error)
            };
        }
        Error::Unknown(reason) => with_text(Code::OutcomeUnknown, reason),
        Error::Fenced => plain(Code::Fenced),
        Error::Rejected(CommandRejection::Restoring) => plain(Code::Restoring),
        Error::Rejected(CommandRejection::ReminderExists { name }) => {
            with_text(Code::ReminderExists, name)
        }
        Error::Rejected(CommandRejection::StaleWrite { given, last }) => {
            (Code::StaleWrite, String::new(), *given, *last)
        }
        // `other` says whether there is a revision.
        Error::Rejected(CommandRejection::Unexpected { key, revision }) => (
            Code::Unexpected,
            key.clone(),
            revision.unwrap_or_default(),
            u64::from(revision.is_some()),
        ),
        Error::Rejected(CommandRejection::Key(refusal)) => {
            with_number(Code::KeyRefused, *refusal as u64)
        }
        Error::Rejected(CommandRejection::Topic(rejection)) => match rejection {
            TopicRejection::BacklogFull { topic } => with_text(Code::BacklogFull, topic),
            TopicRejection::AlreadySeen => plain(Code::AlreadySeen),
            TopicRejection::TooManyGroups => plain(Code::TooManyGroups),
        },
        Error::TooLarge(reason) => with_text(Code::TooLarge, reason),
        Error::Unwanted => plain(Code::Unwanted),
        Error::Callback(CallbackRefusal::Closed) => plain(Code::CallbackClosed),
        Error::Callback(CallbackRefusal::Unlisted) => plain(Code::CallbackUnlisted),
        Error::TopicBudgetFull(topic) => with_text(Code::TopicBudgetFull, topic),
        Error::TooManyReminders(limit) => with_number(Code::TooManyReminders, *limit as u64),
        Error::DiskFull => plain(Code::DiskFull),
        Error::Forbidden(text) => with_text(Code::Forbidden, text),
        Error::Storage(text) => with_text(Code::Storage, text),
    };

    ActorError {
        code: code.into(),
        text,
        number,
        other,
        owner,
    }
}

/// Returns the error, and the partition's owner if the other node has named it. A code that only a
/// later version knows counts as an unknown outcome, so that the request is not retried.
pub fn decode(error: ActorError) -> (Error, Option<NodeId>) {
    let owner = (error.owner != 0).then_some(NodeId(error.owner));
    let code = error.code();
    let text = error.text;
    let number = error.number;
    let partition = || PartitionId(u32::try_from(number).unwrap_or(u32::MAX));

    let error = match code {
        Code::NotServing => Error::NotServing(partition()),
        Code::Cut => Error::Cut,
        Code::NoHost => Error::NoHost,
        Code::Quarantined => Error::Quarantined,
        Code::StackDepth => TurnRefusal::StackDepth.into(),
        Code::MailboxFull => TurnRefusal::MailboxFull.into(),
        Code::TooManyWaiting => TurnRefusal::TooManyWaiting.into(),
        Code::TooManyActivations => TurnRefusal::TooManyActivations.into(),
        Code::TurnRunning => TurnRefusal::TurnRunning.into(),
        Code::Superseded => TurnRefusal::Superseded.into(),
        Code::NoTurn => Error::NoTurn(Duration::from_millis(number), text),
        Code::Deadlock => Error::Deadlock(text),
        Code::AppNotInitialized => Error::App(AppError::NotInitialized),
        Code::AppUnhealthy => Error::App(AppError::Unhealthy),
        Code::AppNotSent => Error::App(decode_not_sent(text, number)),
        Code::AppLost => Error::App(AppError::Lost(text)),
        Code::AppSilent => Error::App(AppError::Unresponsive(text)),
        Code::AppTimedOut => Error::App(AppError::TimedOut(text)),
        Code::AppInvalid => Error::App(AppError::Invalid(text)),
        Code::AppTooLarge => Error::App(AppError::TooLarge { limit: number }),
        Code::Fenced => Error::Fenced,
        Code::Restoring => Error::Rejected(CommandRejection::Restoring),
        Code::ReminderExists => Error::Rejected(CommandRejection::ReminderExists { name: text }),
        Code::StaleWrite => Error::Rejected(CommandRejection::StaleWrite {
            given: number,
            last: error.other,
        }),
        Code::Unexpected => Error::Rejected(CommandRejection::Unexpected {
            key: text,
            revision: (error.other != 0).then_some(number),
        }),
        Code::KeyRefused => match KeyRefusal::from_number(number) {
            Some(refusal) => Error::Rejected(CommandRejection::Key(refusal)),
            None => Error::Unknown("the owner has refused the idempotency key".into()),
        },
        Code::BacklogFull => {
            Error::Rejected(CommandRejection::Topic(TopicRejection::BacklogFull {
                topic: text,
            }))
        }
        Code::AlreadySeen => Error::Rejected(CommandRejection::Topic(TopicRejection::AlreadySeen)),
        Code::TooManyGroups => {
            Error::Rejected(CommandRejection::Topic(TopicRejection::TooManyGroups))
        }
        Code::Unwanted => Error::Unwanted,
        Code::CallbackClosed => Error::Callback(CallbackRefusal::Closed),
        Code::CallbackUnlisted => Error::Callback(CallbackRefusal::Unlisted),
        Code::TopicBudgetFull => Error::TopicBudgetFull(text),
        Code::TooManyReminders => {
            Error::TooManyReminders(usize::try_from(number).unwrap_or(usize::MAX))
        }
        Code::TooLarge => Error::TooLarge(text),
        Code::DiskFull => Error::DiskFull,
        Code::Forbidden => Error::Forbidden(text),
        Code::Storage => Error::Storage(text),
        // `NotActive` and `Lapsed` are errors of a host. An owner does not send them.
        Code::OutcomeUnknown | Code::Unspecified | Code::NotActive | Code::Lapsed => {
            Error::Unknown(text.into())
        }
    };
    (error, owner)
}

/// Encodes the error of a host for an owner on another node.
pub fn encode_host_error(error: &HostError) -> ActorError {
    let plain = |code: Code| ActorError {
        code: code.into(),
        ..ActorError::default()
    };
    match error {
        HostError::NotActive => plain(Code::NotActive),
        HostError::Fenced => plain(Code::Fenced),
        HostError::Full => plain(Code::TooManyActivations),
        HostError::Quarantined => plain(Code::Quarantined),
        HostError::Lapsed => plain(Code::Lapsed),
        HostError::Cut => plain(Code::Cut),
        HostError::Unwanted => plain(Code::Unwanted),
        HostError::Callback(CallbackRefusal::Closed) => plain(Code::CallbackClosed),
        HostError::Callback(CallbackRefusal::Unlisted) => plain(Code::CallbackUnlisted),
        HostError::App(error) => encode_app_error(error),
    }
}

/// Decodes the error of a host on another node.
pub fn decode_host_error(error: ActorError) -> HostError {
    match error.code() {
        Code::NotActive => HostError::NotActive,
        Code::Fenced => HostError::Fenced,
        Code::TooManyActivations => HostError::Full,
        Code::Quarantined => HostError::Quarantined,
        Code::Lapsed => HostError::Lapsed,
        Code::Cut => HostError::Cut,
        Code::Unwanted => HostError::Unwanted,
        Code::CallbackClosed => HostError::Callback(CallbackRefusal::Closed),
        Code::CallbackUnlisted => HostError::Callback(CallbackRefusal::Unlisted),
        Code::AppNotInitialized => HostError::App(AppError::NotInitialized),
        Code::AppUnhealthy => HostError::App(AppError::Unhealthy),
        Code::AppNotSent => HostError::App(decode_not_sent(error.text, error.number)),
        Code::AppSilent => HostError::App(AppError::Unresponsive(error.text)),
        Code::AppTimedOut => HostError::App(AppError::TimedOut(error.text)),
        Code::AppInvalid => HostError::App(AppError::Invalid(error.text)),
        Code::AppTooLarge => HostError::App(AppError::TooLarge {
            limit: error.number,
        }),
        // Of these, a host sends only `AppLost`. The others are treated like it: the outcome is not
        // known.
        Code::AppLost
        | Code::Unspecified
        | Code::NotServing
        | Code::NoHost
        | Code::StackDepth
        | Code::MailboxFull
        | Code::TooManyWaiting
        | Code::TurnRunning
        | Code::Superseded
        | Code::NoTurn
        | Code::Deadlock
        | Code::OutcomeUnknown
        | Code::ReminderExists
        | Code::StaleWrite
        | Code::Restoring
        | Code::Unexpected
        | Code::KeyRefused
        | Code::TopicBudgetFull
        | Code::TooManyReminders
        | Code::BacklogFull
        | Code::AlreadySeen
        | Code::TooManyGroups
        | Code::TooLarge
        | Code::DiskFull
        | Code::Forbidden
        | Code::Storage => HostError::App(AppError::Lost(error.text)),
    }
}

fn decode_not_sent(text: String, number: u64) -> AppError {
    if number == OVERLOADED {
        AppError::Overloaded
    } else {
        AppError::NotSent(text)
    }
}

fn encode_app_error(error: &AppError) -> ActorError {
    let (code, text, number) = match error {
        AppError::NotInitialized => (Code::AppNotInitialized, String::new(), 0),
        AppError::Unhealthy => (Code::AppUnhealthy, String::new(), 0),
        AppError::NotSent(text) => (Code::AppNotSent, text.clone(), 0),
        AppError::Overloaded => (Code::AppNotSent, error.to_string(), OVERLOADED),
        AppError::Forbidden => (Code::AppNotSent, error.to_string(), 0),
        AppError::Lost(text) => (Code::AppLost, text.clone(), 0),
        AppError::Unresponsive(text) => (Code::AppSilent, text.clone(), 0),
        AppError::TimedOut(text) => (Code::AppTimedOut, text.clone(), 0),
        AppError::Invalid(text) => (Code::AppInvalid, text.clone(), 0),
        AppError::TooLarge { limit } => (Code::AppTooLarge, String::new(), *limit),
    };
    ActorError {
        code: code.into(),
        text,
        number,
        ..ActorError::default()
    }
}
