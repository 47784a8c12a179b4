//! Inspects a worker's response as a whole: whether it ends the execution, and whether the worker's
//! code fits the history. It fits if it has the workflow's version, and reports the *patches*
//! (named changes of the code) of earlier turns in the same order.

use callboard_proto::taskhub::workflow_action::WorkflowActionType as Action;
use callboard_proto::taskhub::{self as wire, WorkflowAction};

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

/// Returns why the worker's code does not fit the history, if it does not.
pub(crate) fn version_conflict(
    version: Option<&str>,
    past_patches: &[String],
    response: &wire::WorkflowResponse,
) -> Option<(wire::StalledReason, String)> {
    let mut actions = response
        .actions
        .iter()
        .filter_map(|action| action.workflow_action_type.as_ref());
    if actions.any(|action| matches!(action, Action::WorkflowVersionNotAvailable(_))) {
        let description = format!("Version not available: {}", version.unwrap_or_default());
        return Some((wire::StalledReason::VersionNotAvailable, description));
    }

    let patches = response
        .version
        .as_ref()
        .map_or(&[][..], |version| &version.patches);
    if patches.starts_with(past_patches) {
        return None;
    }

    let [past, current] = [past_patches, patches].map(|patches| patches.join(", "));
    let description =
        format!("Patch mismatch. History patches: [{past}], current patches: [{current}]. ");
    Some((wire::StalledReason::PatchMismatch, description))
}
