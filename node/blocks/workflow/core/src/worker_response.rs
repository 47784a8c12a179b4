//! Inspects a worker's response as a whole: whether it ends the execution, and whether the worker's
//! code fits the history. It fits if it has the workflow's version, reports the *patches* (named
//! changes of the code) of earlier turns in the same order, and takes the steps of the history.

use callboard_proto::taskhub::workflow_action::WorkflowActionType as Action;
use callboard_proto::taskhub::{self as wire, WorkflowAction};

use crate::sdk_errors::SdkError;
use crate::stall::{Stall, StallKind};

/// How the code of a worker fits the history that it has replayed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ResponseFit {
    /// The response counts.
    Fits,
    /// The worker has other code for the workflow. The response would stall the execution.
    Conflicts(Stall),
    /// The worker does not know the workflow. The response would fail the execution.
    NotRegistered,
}

/// Takes the first completion out of the actions, with its id. A continue-as-new also removes the
/// tasks, because no execution would take their results.
pub(crate) fn take_completion(
    actions: &mut Vec<WorkflowAction>,
) -> Option<(i32, wire::CompleteWorkflowAction)> {
    let completions = actions.extract_if(.., |action| {
        matches!(
            action.workflow_action_type,
            Some(Action::CompleteWorkflow(_))
        )
    });
    let first = completions.min_by_key(|action| action.id)?;
    let Some(Action::CompleteWorkflow(completion)) = first.workflow_action_type else {
        return None;
    };

    if completion.workflow_status() == wire::OrchestrationStatus::ContinuedAsNew {
        let is_task = |action: &Action| {
            matches!(
                action,
                Action::ScheduleTask(_) | Action::CreateTimer(_) | Action::CreateChildWorkflow(_)
            )
        };
        actions.retain(|action| !action.workflow_action_type.as_ref().is_some_and(is_task));
    }
    Some((first.id, completion))
}

/// Judges a response by the named version and the patches that the history has.
pub(crate) fn response_fit(
    version: Option<&str>,
    past_patches: &[String],
    response: &wire::WorkflowResponse,
) -> ResponseFit {
    let actions = || {
        let all = response.actions.iter();
        all.filter_map(|action| action.workflow_action_type.as_ref())
    };
    let completions = || {
        actions().filter_map(|action| {
            let Action::CompleteWorkflow(completion) = action else {
                return None;
            };
            Some(completion)
        })
    };

    // The SDKs for Java and .NET end the workflow as stalled, in place of the action.
    if actions().any(|action| matches!(action, Action::WorkflowVersionNotAvailable(_)))
        || completions().any(|end| end.workflow_status() == wire::OrchestrationStatus::Stalled)
    {
        let description = format!("Version not available: {}", version.unwrap_or_default());
        return ResponseFit::Conflicts(StallKind::VersionNotAvailable.because(description));
    }

    let sdk_error = completions()
        .filter_map(|completion| completion.failure_details.as_ref())
        .find_map(|failure| Some((SdkError::recognize(failure)?, &failure.error_message)));
    // Dapr stalls for the missing patches, so the instance must not fail.
    if let Some((SdkError::UnknownWorkflow, message)) = sdk_error
        && !past_patches.is_empty()
    {
        return ResponseFit::Conflicts(StallKind::NotRegistered.because(message));
    }

    let patches = response
        .version
        .as_ref()
        .map_or(&[][..], |version| &version.patches);
    if !patches.starts_with(past_patches) {
        let [past, current] = [past_patches, patches].map(|patches| patches.join(", "));
        let description =
            format!("Patch mismatch. History patches: [{past}], current patches: [{current}]. ");
        return ResponseFit::Conflicts(StallKind::PatchMismatch.because(description));
    }

    match sdk_error {
        Some((SdkError::NonDeterminism, message)) => ResponseFit::Conflicts(
            StallKind::NonDeterminism.because(format!("Non-determinism: {message}")),
        ),
        Some((SdkError::UnknownWorkflow, _)) => ResponseFit::NotRegistered,
        Some((SdkError::UnknownActivity, _)) | None => ResponseFit::Fits,
    }
}
