//! A rerun: a new workflow instance that has the history of an ended one up to a task, and runs
//! that task again. The earlier tasks that had no result at that point run again, too.
//!
//! The sender of an external event does not send it again to the copy. So a rerun can keep the
//! events that arrived after the task: they wait in the inbox of the copy, like any early event.
//! A child that starts again is a new instance, which has none of its events: see
//! [`restarted_children`]. They are not passed on, because the copy may start other children than
//! the original did, and a payment must not reach the wrong one.

use std::collections::BTreeSet;

use callboard_proto::taskhub::history_event::EventType;
use callboard_proto::taskhub::{
    EventRaisedEvent, ExecutionStartedEvent, HistoryEvent, OrchestrationStatus,
    RerunParentInstanceInfo, RerunWorkflowFromEventRequest,
};
use prost::Message;

use crate::actions::{ActionRecorder, child_id};
use crate::attempts::{TaskAttempts, TaskProgress, group_attempts};
use crate::events::{EventRole, as_start, is_suspended_after, is_terminal, role, to_wire};
use crate::execution::Execution;
use crate::history::child_address;
use crate::limits::{MAX_INBOX_BYTES, MAX_INBOX_EVENTS, check_limit};
use crate::refusal::InstanceRefusal;
use crate::refusal::InstanceRefusalKind::{Invalid, NoSuchEvent};
use crate::requests::{InstanceOperation, InstanceRerun};
use crate::rows::InstanceAddress;
use crate::scope::InstanceScope;

/// What happens to the external events that arrived after the task that runs again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LaterEvents {
    /// The copy gets them again.
    Keep,
    /// The copy does not get them, as in Dapr.
    Drop,
}

/// A rule that chooses the task at which a rerun begins, whatever its number in the history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RerunStep<'a> {
    /// The first task. Some SDKs count from 0, and some from 1.
    First,
    /// The first call of the activity with this name.
    Activity(&'a str),
    /// The last activity or child that failed in a failed instance, or that a termination has
    /// interrupted.
    Unfinished,
}

impl RerunStep<'_> {
    /// Returns the id of the task's first attempt, so that the copy has all its retries again.
    /// Returns `None` if the history has no such task.
    pub fn find(self, source: &Execution) -> Option<u32> {
        let tasks = group_attempts(source.history.events());
        let task = match self {
            Self::First => tasks.first(),
            Self::Activity(name) => tasks.iter().find(|task| is_activity(task, name)),
            Self::Unfinished => tasks
                .iter()
                .rfind(|task| is_unfinished(task, source.status())),
        };
        task?.first.event_id.try_into().ok()
    }
}

fn is_activity(task: &TaskAttempts<'_>, name: &str) -> bool {
    matches!(
        &task.first.event_type,
        Some(EventType::TaskScheduled(activity)) if activity.name == name
    )
}

/// Whether this task has kept an instance with this final status from completing.
fn is_unfinished(task: &TaskAttempts<'_>, status: OrchestrationStatus) -> bool {
    let is_timer = matches!(task.first.event_type, Some(EventType::TimerCreated(_)));
    match task.progress() {
        TaskProgress::Failed => status == OrchestrationStatus::Failed,
        TaskProgress::Open | TaskProgress::Retrying => {
            status == OrchestrationStatus::Terminated && !is_timer
        }
        TaskProgress::Succeeded => false,
    }
}

/// Builds the request that creates the copy. `request` must name both instances.
///
/// # Errors
///
/// The source runs or is a child, the request does not fit the event that it names, or the events
/// to keep do not fit into an inbox.
pub fn copy(
    source: &Execution,
    request: &RerunWorkflowFromEventRequest,
    later_events: LaterEvents,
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
    let position = find_task(history, *event_id).ok_or_else(|| {
        NoSuchEvent.because(format!("does not have history event with ID '{event_id}'"))
    })?;

    let mut events = history[..=position].to_vec();
    let finished = finished_tasks(&events);
    // Children that had not finished start again, with ids of the new instance.
    for event in &mut events {
        if let Some(EventType::ChildWorkflowInstanceCreated(child)) = &mut event.event_type
            && !finished.contains(&event.event_id)
        {
            child.instance_id = child_id(request.new_instance_id(), event.event_id);
        }
    }
    apply_overrides(&mut events[position], request)?;

    let kept_events = match later_events {
        // An event that arrived during the last turn is still in the inbox.
        LaterEvents::Keep => events_to_keep(history[position..].iter().chain(&source.inbox))?,
        LaterEvents::Drop => Vec::new(),
    };

    let next = history
        .get(position + 1)
        .and_then(|event| event.event_type.as_ref());
    Ok(InstanceOperation::Rerun(InstanceRerun {
        events,
        needs_turn: !matches!(next, Some(EventType::WorkflowStarted(_))),
        kept_events,
    }))
}

/// Returns the children of `source` that a rerun from the task `event_id` starts again: those that
/// had not finished by then, and all later ones.
pub fn restarted_children(source: &Execution, event_id: u32) -> Vec<InstanceAddress> {
    let history = source.history.events();
    let Some(position) = find_task(history, event_id) else {
        return Vec::new();
    };

    let finished = finished_tasks(&history[..position]);
    history
        .iter()
        .filter(|event| !finished.contains(&event.event_id))
        .filter_map(child_address)
        .collect()
}

/// Returns the name of the first external event that the execution has received.
pub fn first_received_event(execution: &Execution) -> Option<&str> {
    let mut events = execution.history.events().iter().chain(&execution.inbox);
    events.find_map(|event| {
        let Some(EventType::EventRaised(raised)) = &event.event_type else {
            return None;
        };
        Some(raised.name.as_str())
    })
}

/// Whether these events could be the result of [`copy`] for an instance of `app`: it is no child,
/// and `app` has scheduled all its tasks.
pub fn is_own_history(events: &[HistoryEvent], app: &str) -> bool {
    let is_child = events
        .iter()
        .filter_map(as_start)
        .any(|start| start.parent_instance.is_some());
    let has_own_tasks = events
        .iter()
        .filter(|event| role(event) == EventRole::Task)
        .all(|task| {
            task.router
                .as_ref()
                .is_some_and(|router| router.source_app_id == app)
        });

    !is_child && has_own_tasks
}

/// Returns the position of the task with this id.
fn find_task(history: &[HistoryEvent], event_id: u32) -> Option<usize> {
    history
        .iter()
        .position(|event| u32::try_from(event.event_id) == Ok(event_id))
}

/// Returns the ids of the tasks that have a result among these events.
fn finished_tasks(events: &[HistoryEvent]) -> BTreeSet<i32> {
    let mut finished = BTreeSet::new();
    for event in events {
        if let EventRole::ResultOf(task) = role(event) {
            finished.insert(task);
        }
    }
    finished
}

/// Collects the external events, and checks that they fit into an inbox.
fn events_to_keep<'a>(
    events: impl Iterator<Item = &'a HistoryEvent>,
) -> Result<Vec<EventRaisedEvent>, InstanceRefusal> {
    let mut kept = Vec::new();
    let mut bytes = 0;
    for event in events {
        if let Some(EventType::EventRaised(raised)) = &event.event_type {
            kept.push(raised.clone());
            bytes += event.encoded_len();
        }
    }

    check_limit("events to keep", kept.len(), MAX_INBOX_EVENTS)
        .and(check_limit(
            "bytes of events to keep",
            bytes,
            MAX_INBOX_BYTES,
        ))
        .map_err(|over| Invalid.because(format!("{over}; choose a later step, or drop them")))?;
    Ok(kept)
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
    execution.meta.is_copy = true;
    execution.meta.first_turn = Some(scope.now.0);
    execution.meta.needs_turn = rerun.needs_turn;
    execution.meta.is_suspended = is_suspended_after(&rerun.events);
    execution.refresh_status();

    let finished = finished_tasks(&rerun.events);
    for mut event in rerun.events {
        if let Some(EventType::ExecutionStarted(start)) = &mut event.event_type {
            start.clone_from(&execution.start);
        }
        // An activity or a child that runs again begins now. A timer keeps its due time.
        let runs_again = role(&event) == EventRole::Task
            && !finished.contains(&event.event_id)
            && !matches!(event.event_type, Some(EventType::TimerCreated(_)));
        if runs_again {
            event.timestamp = Some(to_wire(scope.now));
        }
        execution.history.push(event);
    }

    for event in rerun.kept_events {
        // No worker can empty this inbox yet, so a full one is no reason to try again.
        execution
            .signal(scope, EventType::EventRaised(event))
            .map_err(|refusal| Invalid.because(refusal))?;
    }

    let open: Vec<i32> = execution
        .history
        .open_tasks()
        .map(|task| task.event_id)
        .collect();
    let now = scope.now;
    let bytes = execution.sizes();
    let mut recorder = ActionRecorder::new(scope, &mut execution.history, now, bytes);
    // The ids of these children come from the request, not from the workflow's code. An ended
    // instance with such an id is unrelated, and must not be replaced.
    let launched = open
        .into_iter()
        .try_for_each(|id| recorder.launch(id, true))
        .and_then(|()| recorder.finish());
    for (id, details) in launched.map_err(|fault| Invalid.because(fault))? {
        execution.resolve_task(scope, id, None, Some(details));
    }
    Ok(execution)
}
