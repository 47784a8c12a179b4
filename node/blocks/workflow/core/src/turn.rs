//! A turn of a workflow: a worker (the app's SDK) replays the history with the events of the inbox,
//! and responds with actions.
//!
//! A replay has no effect, so a turn may begin before its events are durable, and may be abandoned
//! at any time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use callboard_proto::taskhub::history_event::EventType;
use callboard_proto::taskhub::{self as wire, OrchestrationStatus as Status};
use callboard_types::Timestamp;
use prost::Message;

use crate::actions::{ActionRecorder, ExecutionFault};
use crate::events::{
    EventRole, event, failure, from_wire, is_suspended_after, is_terminal, named_version, role,
    truncate_causes,
};
use crate::execution::Execution;
use crate::limits::{MAX_EVENTS, MAX_STATUS_BYTES, check_limit};
use crate::notes::{ExecutionSpan, NoteSubject};
use crate::rows::InstanceMeta;
use crate::scope::InstanceScope;
use crate::stall::{Stall, StallKind};
use crate::worker_response::{ResponseFit, response_fit, take_completion};

/// The delay before a turn is repeated that has exceeded a limit while messages were undelivered.
const OUTBOX_RETRY_DELAY: Duration = Duration::from_secs(10);

/// What is left to do after the actions of a turn are in the history.
struct RecordedActions {
    /// The action that ends or continues the execution, with its id.
    completion: Option<(i32, wire::CompleteWorkflowAction)>,
    /// The tasks that fail at once.
    unreachable: Vec<(i32, wire::TaskFailureDetails)>,
}

/// Begins a turn with the events of the inbox, and returns the request for the worker.
pub(crate) fn begin(execution: &mut Execution, now: Timestamp) -> Arc<wire::WorkflowRequest> {
    let time = execution.tick(now);
    let count = execution.events_for_turn();
    execution.turn = Some((time, count));

    let started = event(
        time,
        EventType::WorkflowStarted(wire::WorkflowStartedEvent::default()),
    );
    execution.history.request(
        [started]
            .into_iter()
            .chain(execution.inbox[..count].iter().cloned())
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

    let history = &execution.history;
    let fit = response_fit(
        named_version(history.events()),
        history.patches(),
        &response,
    );
    if let ResponseFit::Conflicts(stall) = fit {
        return execution.stall(scope.now, &stall);
    }

    let mut version = response.version.take().unwrap_or_default();
    // Record only the patches that are new in this turn.
    version.patches.drain(..history.patches().len());
    let version = (version.encoded_len() > 0).then_some(version);
    let moved = execution.move_inbox_to_history(time, version, events_given);
    let length_before_actions = execution.history.events().len();

    match record_actions(execution, scope, response) {
        Ok(actions) => {
            record_progress(execution, scope, time);
            conclude(execution, scope, actions);
        }
        Err(ExecutionFault::Limit(over)) => {
            execution.undo_move(moved);
            // The outbox counts against the limits, and it empties by itself.
            let is_sending = scope.outbox.count() > 0;
            let stall = Stall {
                retry_at: is_sending.then(|| scope.now.saturating_add(OUTBOX_RETRY_DELAY)),
                ..Stall::over_limit(StallKind::Limit, &over)
            };
            return execution.stall(scope.now, &stall);
        }
        Err(fault @ ExecutionFault::Invalid(..)) => {
            execution.history.split_off(length_before_actions);
            record_progress(execution, scope, time);
            execution.fail(scope, failure("InvalidWorkflowAction", fault));
        }
    }
    true
}

/// Records that a worker has run the turn that began at `time`. That ends a stall.
fn record_progress(execution: &mut Execution, scope: &mut InstanceScope, time: Timestamp) {
    if execution.meta.first_turn.is_none() {
        execution.meta.first_turn = Some(time.0);
        let due = from_wire(execution.start.scheduled_start_timestamp)
            .max(Timestamp(execution.meta.created));
        execution.record_note(scope, due, NoteSubject::Scheduling);
    }

    execution.meta.needs_turn = false;
    execution.clear_stall(scope.now);
}

/// Adds the actions of a response to the history and the outbox. After an error, the outbox is
/// unchanged, and the caller must remove the events.
fn record_actions(
    execution: &mut Execution,
    scope: &mut InstanceScope,
    response: wire::WorkflowResponse,
) -> Result<RecordedActions, ExecutionFault> {
    let wire::WorkflowResponse {
        mut actions,
        custom_status,
        ..
    } = response;
    let completion = take_completion(&mut actions);

    let mut added_bytes = custom_status.as_ref().map_or(0, String::len);
    check_limit("bytes in its custom status", added_bytes, MAX_STATUS_BYTES)?;

    let mut bytes = execution.sizes();
    if let Some((id, completion)) = &completion {
        let status = completion.workflow_status();
        if status == Status::ContinuedAsNew {
            bytes.unstored += bytes_for_next_execution(execution);
        } else if !is_terminal(status) {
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
        added_bytes += completion.encoded_len() * copies;
    }
    bytes.total += added_bytes;
    bytes.unstored += added_bytes;

    let time = execution.tick(scope.now);
    let mut recorder = ActionRecorder::new(scope, &mut execution.history, time, bytes);
    recorder.record_all(actions)?;
    let unreachable = recorder.finish()?;
    execution.meta.custom_status = custom_status;

    Ok(RecordedActions {
        completion,
        unreachable,
    })
}

/// Returns the size of what a continue-as-new would copy from this execution.
fn bytes_for_next_execution(execution: &Execution) -> usize {
    let signals = execution
        .inbox
        .iter()
        .filter(|event| role(event) == EventRole::Signal);
    let propagated = execution
        .history
        .inherited()
        .map_or(0, |_| execution.history.bytes());
    signals.map(Message::encoded_len).sum::<usize>() + propagated
}

/// Ends or continues the execution if its actions say so, and fails its unreachable tasks.
fn conclude(execution: &mut Execution, scope: &mut InstanceScope, actions: RecordedActions) {
    match actions.completion {
        Some((_, next)) if next.workflow_status() == Status::ContinuedAsNew => {
            continue_as_new(execution, scope, next)
        }
        Some((id, completion)) => {
            let end = wire::ExecutionCompletedEvent {
                workflow_status: completion.workflow_status,
                result: completion.result,
                failure_details: completion.failure_details.map(truncate_causes),
            };
            execution.end(scope, id, end);
        }
        None => {}
    }

    for (id, details) in actions.unreachable {
        execution.resolve_task(scope, id, None, Some(details));
    }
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
        is_continued: true,
        stalls: Vec::new(),
        stall_retry_at: None,
        losses: BTreeMap::new(),
        inbox_offset: 0,
        ..previous.meta
    };
    execution.refresh_status();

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
