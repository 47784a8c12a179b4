//! Recognises the failures that say something about a worker's code, and nothing about the
//! instance. During a deployment, another worker may not have them.
//!
//! The protocol has no code for these failures, so this is the one place that reads error texts.
//! They are those of the published SDKs: `dapr` 1.19 for Python, `@dapr/dapr` 3.18 and 3.19, Java
//! 1.16 to 1.19, durabletask-go 0.11 to 0.15, and .NET 1.18, which does not detect non-determinism.
//! A failure that is not recognised counts like any other.

use callboard_proto::taskhub::TaskFailureDetails;

use self::SdkError::{NonDeterminism, UnknownActivity, UnknownWorkflow};

/// A failure that an SDK reports in place of the result of an app's code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SdkError {
    /// The worker has not registered the activity.
    UnknownActivity,
    /// The worker has not registered the workflow.
    UnknownWorkflow,
    /// The workflow's code takes other steps than its history has.
    NonDeterminism,
}

const JAVA_STATE: &str = "java.lang.IllegalStateException";
const JAVA_REPLAY: &str = "io.dapr.durabletask.NonDeterministicOrchestratorException";
const GO_ERROR: &str = "*errors.errorString";
const GO_WRAPPED: &str = "*fmt.wrapError";
/// The text that the Go SDK puts before the error of an activity or a child.
const GO_TASK_FAILURE: &str = "task failed with an error: ";

/// Each error with its type and its message. A `*` in the message stands for any text.
#[rustfmt::skip]
const SDK_ERRORS: [(SdkError, &str, &str); 17] = [
    // Python and JavaScript
    (UnknownActivity, "ActivityNotRegisteredError", "*"),
    (UnknownWorkflow, "OrchestratorNotRegisteredError", "*"),
    (NonDeterminism, "NonDeterminismError", "*"),
    // JavaScript since 3.19
    (UnknownActivity, "Error", "Activity '*' is not registered."),
    (UnknownWorkflow, "Error", "Orchestrator '*' is not registered."),
    // Java
    (UnknownActivity, JAVA_STATE, "No activity task named '*' is registered."),
    (UnknownWorkflow, JAVA_STATE, "No factory found for orchestrator: *"),
    (NonDeterminism, JAVA_REPLAY, "*"),
    // Go
    (UnknownActivity, "TaskActivityNotRegistered", "*"),
    (UnknownWorkflow, GO_ERROR, "orchestrator named '*' is not registered"),
    (UnknownWorkflow, GO_ERROR, "workflow named '*' is not registered"),
    (UnknownWorkflow, GO_ERROR, "versioned workflow '*' does not have a latest version registered"),
    (NonDeterminism, GO_ERROR, "a previous execution called *"),
    (NonDeterminism, GO_ERROR, "*: a previous execution called *"),
    (NonDeterminism, GO_WRAPPED, "*: a previous execution called *"),
    // .NET
    (UnknownActivity, "ActivityNotFoundException", "Activity '*' not found"),
    (UnknownWorkflow, "WorkflowNotFound", "Workflow '*' is not registered in this app."),
];

impl SdkError {
    /// Returns the error that a worker reports with this failure, if it is one of these.
    ///
    /// A workflow that fails because its activity or its child has failed with such an error is
    /// not recognised: its own code is in order.
    pub fn recognize(failure: &TaskFailureDetails) -> Option<Self> {
        let message = &failure.error_message;
        let (error, ..) = SDK_ERRORS.iter().find(|(_, error_type, pattern)| {
            *error_type == failure.error_type && matches_pattern(pattern, message)
        })?;
        (!message.contains(GO_TASK_FAILURE)).then_some(*error)
    }
}

/// Whether `text` equals `pattern`, in which each `*` stands for any text.
fn matches_pattern(pattern: &str, text: &str) -> bool {
    let Some((literal, rest)) = pattern.split_once('*') else {
        return pattern == text;
    };
    let Some(text) = text.strip_prefix(literal) else {
        return false;
    };

    match rest.split_once('*') {
        None => text.ends_with(rest),
        Some((next, _)) => text
            .find(next)
            .is_some_and(|start| matches_pattern(rest, &text[start..])),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::events::failure;

    #[test]
    fn only_the_error_of_the_worker_itself_is_recognised() {
        let replay = "a previous execution called CreateTimer with sequence number 0";
        for (error_type, message, expected) in [
            (
                GO_ERROR,
                "workflow named 'a' is not registered",
                Some(UnknownWorkflow),
            ),
            (GO_ERROR, "workflow named 'a' is not registered yet", None),
            (
                GO_ERROR,
                "task failed with an error: workflow named 'a' is not registered",
                None,
            ),
            (GO_ERROR, replay, Some(NonDeterminism)),
            (GO_WRAPPED, &format!("pay: {replay}"), Some(NonDeterminism)),
            (
                GO_WRAPPED,
                &format!("pay: task failed with an error: {replay}"),
                None,
            ),
            (
                JAVA_STATE,
                "No activity task named 'a' is registered.",
                Some(UnknownActivity),
            ),
            (JAVA_STATE, "the cart is empty", None),
            (
                "Error",
                "Activity 'a' is not registered.",
                Some(UnknownActivity),
            ),
            (
                "Error",
                "Orchestrator 'a' is not registered.",
                Some(UnknownWorkflow),
            ),
            ("Error", "User 'a' is not registered.", None),
            (
                "TaskFailedError",
                "Activity function 'a' is not registered.",
                None,
            ),
        ] {
            let recognized = SdkError::recognize(&failure(error_type, message));
            assert_eq!(recognized, expected, "{message}");
        }
    }
}
