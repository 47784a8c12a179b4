//! Builds the app's callback for a reminder or a job, and classifies the response.
//!
//! An *occurrence* is one due time of a schedule, and a *firing* is its delivery. A `FiringStep`
//! names the occurrence, and says how many missed ones were left out before it.

use callboard_actors_core::missed::FiringStep;
use callboard_app::call::{AppCall, OCCURRENCE, PERMANENT};
use callboard_app::{Error as AppError, path};
use callboard_dapr::reminder::callback_body;
use callboard_types::{ActorKey, ErrorClass};
use http::header::HeaderValue;
use http::{HeaderMap, HeaderName};

use crate::protocol::BoxedResponse;
use crate::protocol::host_error::Error as HostError;
use crate::protocol::owner_error::Error;

/// The header that says when the occurrence was due, in RFC 3339.
const DUE: HeaderName = HeaderName::from_static("callboard-reminder-due");
/// The header that says how many firings before this one were left out, if any.
const MISSED: HeaderName = HeaderName::from_static("callboard-reminder-missed");
/// The three corresponding headers for a run of a job. A run that is repeated has the same values
/// again.
const JOB_OCCURRENCE: HeaderName = HeaderName::from_static("callboard-job-occurrence");
const JOB_DUE: HeaderName = HeaderName::from_static("callboard-job-due");
const JOB_MISSED: HeaderName = HeaderName::from_static("callboard-job-missed");

/// The result of one try to fire an occurrence.
pub(super) enum FiringResult {
    /// The app has handled the firing. A hand-over waits until this response is dropped.
    Handled(BoxedResponse),
    /// The app responded with an error, or not at all. This uses up an attempt of the failure
    /// policy.
    Failed(String),
    /// The app says that it will never handle this reminder.
    Permanent(String),
    /// The app was not called, or has ended.
    Postponed,
    /// No app hosts the type.
    NoHost,
    /// The app was not called, because the reminder was deleted or replaced.
    Unwanted,
}

/// Builds the request for a reminder. Without a step, the firing is not one of the schedule, and
/// has no number.
pub(crate) fn reminder_callback(
    actor: &ActorKey,
    name: &str,
    data: Option<&[u8]>,
    step: Option<FiringStep>,
) -> AppCall {
    let mut call = AppCall::callback(path::reminder(actor, name), callback_body(data));
    if let Some(step) = step {
        call.headers
            .extend(step_headers(step, [OCCURRENCE, DUE, MISSED]));
    }
    call
}

pub(crate) fn job_headers(step: FiringStep) -> HeaderMap {
    step_headers(step, [JOB_OCCURRENCE, JOB_DUE, JOB_MISSED])
}

/// Converts a host's error for a job. The refusals that concern only actors count as not sent.
pub(crate) fn job_error(error: HostError) -> Error {
    match error {
        HostError::App(error) => Error::App(error),
        HostError::Cut => Error::Cut,
        HostError::NotActive
        | HostError::Fenced
        | HostError::Full
        | HostError::Quarantined
        | HostError::Lapsed
        | HostError::Callback(_)
        | HostError::Unwanted => Error::App(AppError::NotSent(error.to_string())),
    }
}

/// Builds the headers, under these names, that tell the app the number of the firing, when it was
/// due, and how many it has missed.
fn step_headers(
    step: FiringStep,
    [number_name, due_name, missed_name]: [HeaderName; 3],
) -> HeaderMap {
    let mut headers = HeaderMap::new();
    headers.insert(number_name, HeaderValue::from(step.number));
    if step.missed > 0 {
        headers.insert(missed_name, HeaderValue::from(step.missed));
    }

    let due = chrono::DateTime::from_timestamp_micros(step.due.as_micros())
        .map(|due| due.to_rfc3339_opts(chrono::SecondsFormat::Micros, true))
        .and_then(|due| HeaderValue::from_str(&due).ok());
    if let Some(due) = due {
        headers.insert(due_name, due);
    }
    headers
}

/// Decides what the response to a firing, or its error, means for the reminder.
pub(super) fn classify_response(response: Result<BoxedResponse, Error>) -> FiringResult {
    match response {
        Ok(response) if response.status().is_success() => FiringResult::Handled(response),
        Ok(response) => {
            let text: String = String::from_utf8_lossy(response.body())
                .chars()
                .take(256)
                .collect();
            let reason = format!("({}) {text}", response.status().as_u16());
            if response.headers().contains_key(&PERMANENT) {
                FiringResult::Permanent(reason)
            } else {
                FiringResult::Failed(reason)
            }
        }
        Err(Error::NoHost) => FiringResult::NoHost,
        Err(Error::Unwanted) => FiringResult::Unwanted,
        // The app or its node has ended.
        Err(Error::App(AppError::Lost(_))) => FiringResult::Postponed,
        Err(Error::App(
            error @ (AppError::Unresponsive(_) | AppError::TimedOut(_) | AppError::TooLarge { .. }),
        )) => FiringResult::Failed(error.to_string()),
        Err(error) => match error.class() {
            ErrorClass::Rejected => FiringResult::Failed(error.to_string()),
            ErrorClass::Redirected
            | ErrorClass::Busy
            | ErrorClass::Unknown
            | ErrorClass::Fenced
            | ErrorClass::Fatal => FiringResult::Postponed,
        },
    }
}
