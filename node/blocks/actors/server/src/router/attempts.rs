//! Interprets a failed attempt of the router: whether it may be retried, and what a later error can
//! promise.

use callboard_actors_core::router::RouteFailure;
use callboard_app::{CallbackRefusal, Error as AppError};

use crate::protocol::ActorRequest;
use crate::protocol::owner_error::Error as OwnerError;

/// Classifies an error for the retry rule. If the request is idempotent, a lost response counts as
/// "not reached".
pub(super) fn classify_failure(error: &OwnerError, request: &ActorRequest) -> RouteFailure {
    match error {
        OwnerError::NotServing(_) => RouteFailure::NotOwner,
        OwnerError::Cut if request.turn().is_some_and(|turn| turn.key.is_some()) => {
            RouteFailure::Cut
        }
        OwnerError::NoHost => RouteFailure::NoHost,
        OwnerError::Quarantined
            if request
                .timeout()
                .is_some_and(|remaining| !remaining.is_zero()) =>
        {
            RouteFailure::Quarantined
        }
        OwnerError::App(AppError::NotSent(_) | AppError::Unhealthy)
        | OwnerError::Callback(CallbackRefusal::Unlisted) => RouteFailure::AppAway,
        OwnerError::Unknown(_) if request.is_idempotent() => RouteFailure::Unreachable,
        OwnerError::Refused(_)
        | OwnerError::Cut
        | OwnerError::Quarantined
        | OwnerError::NoTurn(..)
        | OwnerError::Deadlock(_)
        | OwnerError::App(_)
        | OwnerError::Unknown(_)
        | OwnerError::Fenced
        | OwnerError::Rejected(_)
        | OwnerError::TooLarge(_)
        | OwnerError::Unwanted
        | OwnerError::Callback(CallbackRefusal::Closed)
        | OwnerError::TooManyReminders(_)
        | OwnerError::TopicBudgetFull(_)
        | OwnerError::DiskFull
        | OwnerError::Forbidden(_)
        | OwnerError::Storage(_) => RouteFailure::Final,
    }
}

/// Adjusts the error of a write of which an earlier attempt got no response. That attempt may have
/// taken effect, even if the next owner refuses the write. Only the log's own response is certain.
pub(super) fn after_lost_response(error: OwnerError) -> OwnerError {
    // During a restore, the log refuses a write before it checks whether it is a repetition. So
    // that refusal says nothing about the first attempt.
    let is_restoring = matches!(
        error,
        OwnerError::Rejected(callboard_machine::partition::CommandRejection::Restoring)
    );
    if matches!(error, OwnerError::Unknown(_) | OwnerError::Rejected(_)) && !is_restoring {
        return error;
    }
    OwnerError::Unknown(format!("the first attempt got no answer; the last one: {error}").into())
}

/// Adjusts the error of a call that has run again after a planned change cut its first turn off.
/// Most errors promise that the call had no effect, but the first turn may have had one.
pub(super) fn after_cut(error: OwnerError) -> OwnerError {
    if matches!(
        error,
        OwnerError::Cut | OwnerError::Unknown(_) | OwnerError::Rejected(_)
    ) {
        return error;
    }
    OwnerError::Unknown(format!("the first attempt was cut off; the last one: {error}").into())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use callboard_actors_core::handlers::WriteOrigin;
    use callboard_app::call::AppCall;
    use callboard_base::clock;
    use callboard_machine::partition::CommandRejection;
    use callboard_machine::partition::idempotency::IdempotencyKey;
    use callboard_types::{
        Activation, ActorKey, ClusterId, Epoch, FencingToken, PartitionId, WriteNumber,
    };

    use super::*;
    use crate::protocol::{ActorTurn, WriteAuthor};

    #[test]
    fn a_call_that_was_cut_off_may_have_had_an_effect_whatever_becomes_of_its_repetition() {
        for error in [
            OwnerError::Deadlock("a -> a".to_owned()),
            OwnerError::NoHost,
        ] {
            assert!(matches!(after_cut(error), OwnerError::Unknown(_)));
        }
    }

    #[test]
    fn only_a_call_with_an_idempotency_key_runs_again_after_a_cut() {
        let key = IdempotencyKey {
            id: "7".into(),
            fingerprint: String::new(),
            window_micros: 1,
        };
        for (key, failure) in [
            (Some(Box::new(key)), RouteFailure::Cut),
            (None, RouteFailure::Final),
        ] {
            let call = AppCall::callback(Default::default(), Vec::new());
            let turn = ActorTurn {
                key,
                ..ActorTurn::call(ActorKey::new("default", "Cat", "felix"), call, None)
            };
            assert_eq!(
                classify_failure(&OwnerError::Cut, &ActorRequest::Turn(Arc::new(turn))),
                failure
            );
        }
    }

    #[test]
    fn only_a_write_with_a_number_is_sent_again_after_a_lost_answer() {
        let (partition, epoch, activation) = (PartitionId(0), Epoch(1), Activation(1));
        let token = FencingToken {
            cluster: ClusterId(1),
            recovery_generation: 0,
            partition,
            epoch,
            activation,
        };
        for (number, failure) in [
            (Some(WriteNumber(1)), RouteFailure::Unreachable),
            (None, RouteFailure::Final),
        ] {
            let author = Some(WriteAuthor {
                token,
                number,
                origin: WriteOrigin::Unknown,
            });
            let write = ActorRequest::Commit {
                author,
                ops: Vec::new(),
                now: clock::wall(),
            };
            assert_eq!(
                classify_failure(&OwnerError::Unknown("lost".into()), &write),
                failure
            );
        }
    }

    #[test]
    fn a_write_without_an_answer_may_have_taken_effect_whatever_the_next_owner_says() {
        for refusal in [
            OwnerError::Fenced,
            OwnerError::NotServing(PartitionId(3)),
            OwnerError::DiskFull,
        ] {
            let told = after_lost_response(refusal);
            assert!(matches!(told, OwnerError::Unknown(_)), "{told}");
        }
        let rejection = CommandRejection::ReminderExists { name: "r".into() };
        let told = after_lost_response(OwnerError::Rejected(rejection));
        assert!(matches!(told, OwnerError::Rejected(_)), "{told}");
    }
}
