//! The errors of the actors API.
//!
//! Exceeded limits, a missing owner and unknown outcomes have the same codes on all endpoints,
//! because callers handle them in the same way. All other errors have the endpoint's own code and
//! Dapr's text.

use std::fmt::Display;

use callboard_actors_core::mailbox::TurnRefusal;
use callboard_app::CallbackRefusal;
use callboard_dapr::reminder::schedule;
use callboard_handler::idempotency;
use callboard_http::error::{ApiCode, ApiError, TRANSIENT_RETRY_AFTER};
use callboard_machine::partition::CommandRejection;
use http::StatusCode;

use crate::Error;
use crate::owner::Error as OwnerError;

/// The code and the text for an endpoint's own errors.
#[derive(Debug, Clone, Copy)]
pub struct EndpointErrors {
    code: ApiCode,
    /// The beginning of the text.
    prefix: &'static str,
}

pub(crate) const INVOKE: EndpointErrors = EndpointErrors {
    code: ApiCode::ActorInvokeMethod,
    prefix: "error invoke actor method",
};
pub(crate) const SAVE_STATE: EndpointErrors = EndpointErrors {
    code: ApiCode::ActorStateTransactionSave,
    prefix: "error saving actor transaction state",
};
pub(crate) const GET_STATE: EndpointErrors = EndpointErrors {
    code: ApiCode::ActorStateGet,
    prefix: "error getting actor state",
};
pub(crate) const PUT_REMINDER: EndpointErrors = EndpointErrors {
    code: ApiCode::ActorReminderCreate,
    prefix: "error creating actor reminder",
};
pub(crate) const GET_REMINDER: EndpointErrors = EndpointErrors {
    code: ApiCode::ActorReminderGet,
    prefix: "error getting actor reminder",
};
pub(crate) const DELETE_REMINDER: EndpointErrors = EndpointErrors {
    code: ApiCode::ActorReminderDelete,
    prefix: "error deleting actor reminder",
};
pub(crate) const PUT_TIMER: EndpointErrors = EndpointErrors {
    code: ApiCode::ActorTimerCreate,
    prefix: "error creating actor timer",
};
pub(crate) const GET_TIMER: EndpointErrors = EndpointErrors {
    code: ApiCode::ActorTimerGet,
    prefix: "error getting actor timer",
};
pub(crate) const LIST_TIMERS: EndpointErrors = EndpointErrors {
    code: ApiCode::ActorTimerList,
    prefix: "error listing actor timers",
};
/// The errors of an import of state.
pub const IMPORT: EndpointErrors = EndpointErrors {
    code: ApiCode::ActorStateTransactionSave,
    prefix: "error importing state",
};
pub(crate) const DELETE_ACTOR: EndpointErrors = EndpointErrors {
    code: ApiCode::ActorStateTransactionSave,
    prefix: "error deleting actor",
};

impl EndpointErrors {
    /// Returns an error with the endpoint's own code.
    pub fn error(self, reason: impl Display) -> ApiError {
        ApiError::new(self.code, format!("{}: {reason}", self.prefix))
    }

    /// Returns the error for an invalid schedule, and logs how to write a valid one.
    pub(crate) fn schedule_error(self, error: &schedule::Error) -> ApiError {
        match error.hint() {
            Some(hint) => self.error(error).log_hint(hint),
            None => self.error(error),
        }
    }

    /// Converts `error` to the common API error if there is one, and otherwise to the endpoint's
    /// own.
    pub fn api_error(self, error: &Error) -> ApiError {
        common_error(error).unwrap_or_else(|| self.error(error))
    }
}

/// Converts an error that is the same on all endpoints. Returns `None` if each endpoint has its
/// own.
pub fn common_error(error: &Error) -> Option<ApiError> {
    let owner_error = match error {
        Error::Closed => {
            return Some(ApiError::new(
                ApiCode::ActorRuntimeClosed,
                error.to_string(),
            ));
        }
        Error::NoHost(..)
        | Error::NotActive
        | Error::Orphan(_)
        | Error::ReminderNotFound(_)
        | Error::Invalid(_) => {
            return None;
        }
        Error::Owner(owner_error) => owner_error,
    };

    let code = match owner_error {
        OwnerError::Refused(TurnRefusal::StackDepth) => ApiCode::ActorStackDepth,
        OwnerError::Refused(TurnRefusal::MailboxFull) => ApiCode::TooManyRequests,
        OwnerError::Refused(TurnRefusal::TooManyWaiting | TurnRefusal::TooManyActivations)
        | OwnerError::TopicBudgetFull(_)
        | OwnerError::TooManyReminders(_)
        | OwnerError::App(callboard_app::Error::Overloaded)
        | OwnerError::DiskFull => ApiCode::Overloaded,
        OwnerError::Refused(TurnRefusal::TurnRunning) => ApiCode::Conflict,
        OwnerError::NotServing(_)
        | OwnerError::Rejected(CommandRejection::Restoring)
        | OwnerError::NoTurn(..)
        | OwnerError::Quarantined
        | OwnerError::Callback(CallbackRefusal::Unlisted)
        | OwnerError::Refused(TurnRefusal::EpochOver) => ApiCode::Unavailable,
        OwnerError::Unknown(_) | OwnerError::Cut | OwnerError::Refused(TurnRefusal::Superseded) => {
            ApiCode::OutcomeUnknown
        }
        OwnerError::Rejected(CommandRejection::Key(refusal)) => idempotency::refusal_code(*refusal),
        OwnerError::Callback(CallbackRefusal::Closed) | OwnerError::Forbidden(_) => {
            ApiCode::PermissionDenied
        }
        OwnerError::TooLarge(_) => ApiCode::BadRequest,
        OwnerError::NoHost
        | OwnerError::Unwanted
        | OwnerError::Deadlock(_)
        | OwnerError::App(_)
        | OwnerError::Fenced
        | OwnerError::Rejected(_)
        | OwnerError::Storage(_) => return None,
    };

    let api_error = ApiError::new(code, owner_error.to_string());
    Some(match api_error.status {
        StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS => {
            api_error.retry_after(TRANSIENT_RETRY_AFTER)
        }
        _other => api_error,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_have_the_same_error_on_all_endpoints_and_other_failures_do_not() {
        for endpoint in [INVOKE, PUT_REMINDER] {
            let full = endpoint.api_error(&Error::Owner(OwnerError::TooManyReminders(7)));
            assert_eq!(
                (full.code, full.retry_after, &*full.message),
                (
                    ApiCode::Overloaded,
                    Some(TRANSIENT_RETRY_AFTER),
                    "an actor has at most 7 reminders"
                )
            );
        }
        let own = GET_STATE.api_error(&Error::Owner(OwnerError::Fenced));
        assert_eq!((own.code, own.retry_after), (ApiCode::ActorStateGet, None));
        assert_eq!(
            own.message,
            "error getting actor state: superseded: the actor's activation is over"
        );
    }
}
