//! A rerun: a new workflow instance that has the history of an ended one up to a task, and runs
//! that task again. The earlier tasks that had no result at that point run again, too.

use std::collections::BTreeSet;

use callboard_proto::taskhub::history_event::EventType;
use callboard_proto::taskhub::{
    ExecutionStartedEvent, HistoryEvent, RerunParentInstanceInfo, RerunWorkflowFromEventRequest,
};

use crate::actions::{ActionRecorder, child_id};
use crate::events::{EventRole, as_start, is_suspended_after, is_terminal, role};
use crate::execution::Execution;
use crate::refusal::InstanceRefusal;
use crate::refusal::InstanceRefusalKind::{Invalid, NoSuchEvent};
use crate::requests::{InstanceOperation, InstanceRerun};
use crate::scope::InstanceScope;

/// Builds the request that creates the copy. `request` must name both instances.
///
/// # Errors
///
/// The source runs or is a child, or the request does not fit the event that it names.
pub fn copy(
    source: &Execution,
    request: &RerunWorkflowFromEventRequest,
) -> Result<InstanceOperation, InstanceRefusal> {
    let RerunWorkflowFromEventRequest {
        source_instance_id: id,
        event_id,
        ..
    } = request;
    if !is_terminal(source.status()) {
        return Err(Invalid.because(format!("'{id}' is not in a terminal state")));
    }
    if source.start.parent_instance.is_some() {
        return Err(Invalid.because(format!("'{id}': cannot rerun from child-workflows")));
    }

    let history = source.history.events();
    let position = history
        .iter()
        .position(|event| u32::try_from(event.event_id) == Ok(*event_id));
    let position = position.ok_or_else(|| {
        NoSuchEvent.because(format!("does not have history event with ID '{event_id}'"))
    })?;

    let mut events = history[..=position].to_vec();
    let mut finished = BTreeSet::new();
    // Children that had not finished start again, with ids of the new instance.
    for event in events.iter_mut().rev() {
        if let EventRole::ResultOf(task) = role(event) {
            finished.insert(task);
        } else if let Some(EventType::ChildWorkflowInstanceCreated(child)) = &mut event.event_type
            && !finished.contains(&event.event_id)
        {
            child.instance_id = child_id(request.new_instance_id(), event.event_id);
        }
    }
    apply_overrides(&mut events[position], request)?;

    let next = history
        .get(position + 1)
        .and_then(|event| event.event_type.as_ref());
    Ok(InstanceOperation::Rerun(InstanceRerun {
        events,
        needs_turn: !matches!(next, Some(EventType::WorkflowStarted(_))),
    }))
}

/// Applies the request's input and child id to the task that runs again.
fn apply_overrides(
    target: &mut HistoryEvent,
    request: &RerunWorkflowFromEventRequest,
) -> Result<(), InstanceRefusal> {
    let id = target.event_id;
    let source = Some(RerunParentInstanceInfo {
        instance_id: request.source_instance_id.clone(),
    });
    let refuse_child_id = |kind| match request.new_child_workflow_instance_id {
        Some(_) => Err(Invalid.because(format!(
            "cannot set new child workflow instance ID on {kind} event '{id}'"
        ))),
        None => Ok(()),
    };

    let input = if let Some(EventType::TaskScheduled(activity)) = &mut target.event_type {
        refuse_child_id("activity")?;
        activity.rerun_parent_instance_info = source;
        Some(&mut activity.input)
    } else if let Some(EventType::TimerCreated(timer)) = &mut target.event_type {
        refuse_child_id("timer")?;
        timer.rerun_parent_instance_info = source;
        None
    } else if let Some(EventType::ChildWorkflowInstanceCreated(child)) = &mut target.event_type {
        if let Some(chosen) = &request.new_child_workflow_instance_id {
            child.instance_id.clone_from(chosen);
        }
        child.rerun_parent_instance_info = source;
        Some(&mut child.input)
    } else if let Some(EventType::DetachedWorkflowInstanceCreated(_)) = target.event_type {
        return Err(Invalid.because(format!(
            "event '{id}' is a detached workflow spawn and cannot be rerun"
        )));
    } else {
        return Err(NoSuchEvent.because(format!(
            "target event with ID '{id}' is not an event that can be rerun"
        )));
    };

    if request.overwrite_input {
        let input = input
            .ok_or_else(|| Invalid.because(format!("cannot write input to timer event '{id}'")))?;
        input.clone_from(&request.input);
    }
    Ok(())
}

/// Creates the execution of the copy, and launches its open tasks.
pub(crate) fn begin(
    scope: &mut InstanceScope,
    rerun: InstanceRerun,
) -> Result<Execution, InstanceRefusal> {
    let start = rerun
        .events
        .iter()
        .find_map(as_start)
        .ok_or_else(|| Invalid.because("the history has no start"))?;
    let start = ExecutionStartedEvent {
        workflow_span_id: None,
        scheduled_start_timestamp: None,
        ..start.clone()
    };

    let mut execution = Execution::begin(scope, start, None);
    // `begin` has queued a start event, but the copied history brings its own.
    execution.inbox.clear();
    execution.inbox_bytes = 0;
    execution.meta.first_turn = Some(scope.now.0);
    execution.meta.needs_turn = rerun.needs_turn;
    execution.meta.is_suspended = is_suspended_after(&rerun.events);
    execution.refresh_status();

    for mut event in rerun.events {
        if let Some(EventType::ExecutionStarted(start)) = &mut event.event_type {
            start.clone_from(&execution.start);
        }
        execution.history.push(event);
    }

    let open: Vec<i32> = execution
        .history
        .open_tasks()
        .map(|task| task.event_id)
        .collect();
    let now = scope.now;
    let reserved_bytes = 0;
    let mut recorder = ActionRecorder::new(scope, &mut execution.history, now, reserved_bytes);
    let launched = open
        .into_iter()
        .try_for_each(|id| recorder.launch(id))
        .and_then(|()| recorder.finish());
    for (id, details) in launched.map_err(|fault| Invalid.because(fault))? {
        execution.resolve_task(scope, id, None, Some(details));
    }
    Ok(execution)
}
