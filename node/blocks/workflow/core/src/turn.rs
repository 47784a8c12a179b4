//! A turn of a workflow: a worker (the app's SDK) replays the history with the events of the inbox,
//! and responds with actions.
//!
//! A replay has no effect, so a turn may begin before its events are durable, and may be abandoned
//! at any time.

use std::sync::Arc;

use callboard_proto::taskhub::history_event::EventType;
use callboard_proto::taskhub::{self as wire, OrchestrationStatus as Status};
use callboard_types::Timestamp;
use prost::Message;

use crate::actions::{ActionRecorder, ExecutionFault};
use crate::events::{
    EventRole, event, from_wire, is_suspended_after, is_terminal, role, truncate_causes,
};
use crate::execution::Execution;
use crate::limits::{MAX_EVENTS, MAX_INSTANCE_BYTES, check_limit};
use crate::notes::{ExecutionSpan, NoteSubject};
use crate::rows::InstanceMeta;
use crate::scope::InstanceScope;
use crate::worker_response::{take_completion, version_conflict};

/// Begins a turn with all events of the inbox, and returns the request for the worker.
pub(crate) fn begin(execution: &mut Execution, now: Timestamp) -> Arc<wire::WorkflowRequest> {
    let time = execution.tick(now);
    execution.turn = Some((time, execution.inbox.len()));

    let started = event(
        time,
        EventType::WorkflowStarted(wire::WorkflowStartedEvent::default()),
    );
    execution.history.request(
        [started]
            .into_iter()
            .chain(execution.inbox.iter().cloned())
            .collect(),
    )
}

/// Takes the response to the latest turn. Returns whether it has an effect.
pub(crate) fn finish(
    execution: &mut Execution,
    scope: &mut InstanceScope,
    mut response: wire::WorkflowResponse,
) -> bool {
    let Some((time, events_given)) = execution.turn.take() else {
        return false;
    };

    let conflict = version_conflict(
        execution.history.version(),
        execution.history.patches(),
        &response,
    );
    if let Some((reason, description)) = conflict {
        return execution.stall(scope.now, reason, &description);
    }

    let mut version = response.version.take().unwrap_or_default();
    // Record only the patches that are new in this turn.
    version.patches.drain(..execution.history.patches().len());
    let bytes = execution.bytes() + version.encoded_len();
    if let Err(over) = check_limit("bytes in its history", bytes, MAX_INSTANCE_BYTES) {
        execution.fail(scope, &over.into());
        return true;
    }

    execution.move_inbox_to_history(
        time,
        (version.encoded_len() > 0).then_some(version),
        events_given,
    );
    if execution.meta.first_turn.is_none() {
        execution.meta.first_turn = Some(time.0);
        let due = from_wire(execution.start.scheduled_start_timestamp)
            .max(Timestamp(execution.meta.created));
        execution.record_note(scope, due, NoteSubject::Scheduling);
    }
    execution.refresh_status();

    let length_before_actions = execution.history.events().len();
    if let Err(fault) = apply_actions(execution, scope, response) {
        execution.history.truncate(length_before_actions);
        execution.fail(scope, &fault);
    }
    true
}

/// Records the actions of a response, and ends or continues the execution if they say so.
fn apply_actions(
    execution: &mut Execution,
    scope: &mut InstanceScope,
    response: wire::WorkflowResponse,
) -> Result<(), ExecutionFault> {
    let wire::WorkflowResponse {
        mut actions,
        custom_status,
        ..
    } = response;
    let completion = take_completion(&mut actions);

    let mut reserved_bytes = execution.inbox_bytes + custom_status.as_ref().map_or(0, String::len);
    if let Some((id, completion)) = &completion {
        let status = completion.workflow_status();
        if !is_terminal(status) && status != Status::ContinuedAsNew {
            return Err(ExecutionFault::Invalid(
                *id,
                "a workflow cannot end with this status".to_owned(),
            ));
        }
        check_limit(
            "events to carry over",
            completion.carryover_events.len(),
            MAX_EVENTS,
        )?;
        // The message to the parent is a second copy.
        let is_child = execution.start.parent_instance.is_some();
        let copies = if is_child { 2 } else { 1 };
        reserved_bytes += completion.encoded_len() * copies;
    }

    let time = execution.tick(scope.now);
    let mut recorder = ActionRecorder::new(scope, &mut execution.history, time, reserved_bytes);
    recorder.record_all(actions)?;
    let unreachable = recorder.finish()?;
    execution.meta.custom_status = custom_status;

    match completion {
        Some((_, next)) if next.workflow_status() == Status::ContinuedAsNew => {
            continue_as_new(execution, scope, next)
        }
        Some((
            id,
            wire::CompleteWorkflowAction {
                workflow_status,
                result,
                failure_details,
                ..
            },
        )) => {
            let failure_details = failure_details.map(truncate_causes);
            execution.end(
                scope,
                id,
                wire::ExecutionCompletedEvent {
                    workflow_status,
                    result,
                    failure_details,
                },
            );
        }
        None => {}
    }

    for (id, details) in unreachable {
        execution.resolve_task(scope, id, None, Some(details));
    }
    Ok(())
}

/// Replaces the execution by a new one, which inherits its suspension and unhandled events.
fn continue_as_new(
    execution: &mut Execution,
    scope: &mut InstanceScope,
    action: wire::CompleteWorkflowAction,
) {
    execution.record_end_note(scope, Status::ContinuedAsNew, None);

    let mut start = wire::ExecutionStartedEvent {
        name: execution.start.name.clone(),
        version: action.new_version,
        input: action.result,
        parent_instance: execution.start.parent_instance.clone(),
        tags: execution.start.tags.clone(),
        ..Default::default()
    };
    if ExecutionSpan::from_start(&execution.start).is_some() {
        ExecutionSpan::begin_trace(&mut start, scope.random());
    }

    let history = &execution.history;
    let propagated = history
        .inherited()
        .and_then(|parents| history.propagate(&scope.key.app, parents.scope(), None));
    let previous = std::mem::replace(execution, Execution::begin(scope, start, propagated));
    let InstanceMeta {
        created, updated, ..
    } = execution.meta;
    let execution_id = execution.id().to_owned();
    execution.meta = InstanceMeta {
        created,
        updated,
        execution_id,
        first_turn: Some(created),
        stalls: Vec::new(),
        ..previous.meta
    };

    if is_suspended_after(previous.history.events()) {
        execution.accept(
            scope.now,
            EventType::ExecutionSuspended(Default::default()),
            None,
        );
    }

    // The worker has not seen the events that came during its turn, so it could not carry them
    // over.
    let unseen = previous
        .inbox
        .into_iter()
        .filter(|event| role(event) == EventRole::Signal);
    let carried = action
        .carryover_events
        .into_iter()
        .filter(|event| matches!(event.event_type, Some(EventType::EventRaised(_))));
    for signal in carried.chain(unseen).filter_map(|event| event.event_type) {
        execution.accept(scope.now, signal, None);
    }
}
