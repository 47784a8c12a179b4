//! Turns the state and the history of a workflow instance into lines for operators. The texts come
//! from apps, so each is truncated.
//!
//! A *step* here is an activity, a timer or a child: one event begins it, and its result ends it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use callboard_admin::workflows::{
    WorkflowAddress, WorkflowDetails, WorkflowEventLine, WorkflowLine, WorkflowPhase,
};
use callboard_proto::taskhub::history_event::EventType;
use callboard_proto::taskhub::timer_created_event::Origin;
use callboard_proto::taskhub::{
    HistoryEvent, OrchestrationStatus, TaskFailureDetails, TimerCreatedEvent, WorkflowState,
};
use callboard_types::Timestamp;
use callboard_util::human;
use callboard_workflow_core::description::InstanceDescription;
use callboard_workflow_core::events::{NEVER, awaited_event, from_wire, to_wire};
use callboard_workflow_core::keys::InstanceKey;

use crate::error::Error;
use crate::search::FoundInstance;

/// The maximum length of the input, the output and the error of an instance.
const MAX_DETAIL_CHARS: usize = 64 << 10;
/// The maximum length of a text in a list.
const MAX_LINE_CHARS: usize = 2 << 10;

/// Returns the details that the state of an instance provides.
pub fn details(key: &InstanceKey, state: &WorkflowState) -> WorkflowDetails {
    let truncate_detail = |text: &String| human::ellipsize(text, MAX_DETAIL_CHARS);
    let parent = |id| WorkflowAddress {
        app: state
            .parent_app_id
            .clone()
            .unwrap_or_else(|| key.app.to_string()),
        id,
    };

    WorkflowDetails {
        instance: instance_line(key, state),
        parent: state
            .parent_instance_id
            .clone()
            .filter(|id| !id.is_empty())
            .map(parent),
        input: state.input.as_ref().map(truncate_detail),
        output: state.output.as_ref().map(truncate_detail),
        error: state
            .failure_details
            .as_ref()
            .map(|failure| truncate_detail(&error_text(failure))),
        ..WorkflowDetails::default()
    }
}

/// Returns the line for a search result, or `None` if the instance has been purged since.
///
/// If the instance cannot be read, the line has the data of the search and the error.
pub fn found_line(
    found: &FoundInstance,
    result: Result<Option<WorkflowState>, Error>,
) -> Option<WorkflowLine> {
    let state = result.transpose()?.unwrap_or_else(|error| WorkflowState {
        name: found.name.clone(),
        workflow_status: found.status,
        created_timestamp: Some(to_wire(found.created)),
        last_updated_timestamp: Some(to_wire(found.updated)),
        failure_details: Some(TaskFailureDetails {
            error_message: format!("the instance cannot be read: {error}"),
            ..Default::default()
        }),
        ..Default::default()
    });
    Some(instance_line(&found.key, &state))
}

fn instance_line(key: &InstanceKey, state: &WorkflowState) -> WorkflowLine {
    WorkflowLine {
        namespace: key.namespace.to_string(),
        app: key.app.to_string(),
        id: key.id.to_string(),
        name: state.name.clone(),
        status: phase(state.workflow_status()),
        created_at: human::rfc3339(from_wire(state.created_timestamp)),
        updated_at: human::rfc3339(from_wire(state.last_updated_timestamp)),
        custom_status: state.custom_status.as_deref().and_then(line_text),
        failure: state
            .failure_details
            .as_ref()
            .and_then(|failure| line_text(&failure.error_message)),
        blocked: None,
    }
}

pub const fn wire_status(phase: WorkflowPhase) -> OrchestrationStatus {
    match phase {
        WorkflowPhase::Pending => OrchestrationStatus::Pending,
        WorkflowPhase::Running => OrchestrationStatus::Running,
        WorkflowPhase::Suspended => OrchestrationStatus::Suspended,
        WorkflowPhase::Stalled => OrchestrationStatus::Stalled,
        WorkflowPhase::Completed => OrchestrationStatus::Completed,
        WorkflowPhase::Failed => OrchestrationStatus::Failed,
        WorkflowPhase::Terminated => OrchestrationStatus::Terminated,
    }
}

/// Converts a status of the protocol to a phase. The fallback is never used: no instance has one of
/// the protocol's two other statuses.
pub fn phase(status: OrchestrationStatus) -> WorkflowPhase {
    WorkflowPhase::ALL
        .into_iter()
        .find(|phase| wire_status(*phase) == status)
        .unwrap_or(WorkflowPhase::Terminated)
}

/// Returns the lines for one page of the history, which is followed by the inbox.
pub fn event_lines(
    instance_app: &str,
    description: &InstanceDescription,
    page: Range<usize>,
) -> Vec<WorkflowEventLine> {
    let InstanceDescription {
        state,
        history,
        inbox,
        ..
    } = description;
    let has_ended = phase(state.workflow_status()).has_ended();
    let steps: BTreeMap<_, _> = history
        .iter()
        .filter_map(|event| Some((EventFacts::from_event(event).step?, event)))
        .collect();
    let ended: BTreeSet<_> = history
        .iter()
        .chain(inbox)
        .filter_map(|event| EventFacts::from_event(event).ends)
        .collect();

    let with_turns = history.iter().scan(0, |turn, event| {
        if matches!(event.event_type, Some(EventType::WorkflowStarted(_))) {
            *turn += 1;
        }
        Some((Some(*turn), event))
    });

    let line = |(turn, event): (Option<u32>, &HistoryEvent)| {
        let facts = EventFacts::from_event(event);
        // A result has only the number of its step, so take the names from the event that began it.
        let origin = facts
            .ends
            .and_then(|step| steps.get(&step).copied())
            .unwrap_or(event);
        let EventFacts { name, instance, .. } = EventFacts::from_event(origin);
        let app = target_app(origin).unwrap_or(instance_app);

        WorkflowEventLine {
            turn,
            kind: facts.kind.to_owned(),
            title: line_text(facts.title),
            at: human::rfc3339(from_wire(event.timestamp)),
            step: facts.step,
            ends: facts.ends,
            is_open: !has_ended
                && !facts.is_timeout
                && facts.step.is_some_and(|step| !ended.contains(&step)),
            name: line_text(name),
            app: line_text(app).filter(|app| app != instance_app),
            instance: line_text(instance).map(|id| WorkflowAddress {
                app: app.to_owned(),
                id,
            }),
            fire_at: facts.fire_at.filter(|at| *at < NEVER).map(human::rfc3339),
            status: facts.status,
            execution_id: line_text(facts.execution),
            data: facts.data.and_then(line_text),
            error: facts
                .error
                .and_then(|failure| line_text(&error_text(failure))),
        }
    };

    with_turns
        .chain(inbox.iter().map(|event| (None, event)))
        .take(page.end)
        .skip(page.start)
        .map(line)
        .collect()
}

/// Returns the app that an event names as the target of its action.
pub fn target_app(event: &HistoryEvent) -> Option<&str> {
    event.router.as_ref()?.target_app_id.as_deref()
}

/// The facts that one event provides without its context. An empty text means that it is missing.
#[derive(Default)]
pub struct EventFacts<'a> {
    kind: &'static str,
    pub title: &'static str,
    /// The step that this event begins.
    pub step: Option<i32>,
    /// The step whose result this event is.
    pub ends: Option<i32>,
    /// Whether the step is a timeout. If the awaited event comes first, no event ends the step.
    pub is_timeout: bool,
    pub name: &'a str,
    pub instance: &'a str,
    execution: &'a str,
    pub fire_at: Option<Timestamp>,
    status: Option<WorkflowPhase>,
    pub data: Option<&'a str>,
    pub error: Option<&'a TaskFailureDetails>,
}

impl<'a> EventFacts<'a> {
    pub fn from_event(event: &'a HistoryEvent) -> Self {
        let new = |kind, title, data: &'a Option<String>| Self {
            kind,
            title,
            data: data.as_deref(),
            ..Self::default()
        };
        let status_change = |kind, title, data, status| Self {
            status: Some(status),
            ..new(kind, title, data)
        };
        let step = Some(event.event_id);

        let Some(kind) = &event.event_type else {
            return new("Unknown", "", &None);
        };
        match kind {
            EventType::WorkflowStarted(_) => new("WorkflowStarted", "", &None),
            EventType::ExecutionStarted(start) => Self {
                name: &start.name,
                execution: start
                    .workflow_instance
                    .as_ref()
                    .and_then(|instance| instance.execution_id.as_deref())
                    .unwrap_or(""),
                ..new("ExecutionStarted", "Started", &start.input)
            },
            EventType::ExecutionCompleted(end) => Self {
                error: end.failure_details.as_ref(),
                ..status_change(
                    "ExecutionCompleted",
                    "Ended",
                    &end.result,
                    phase(end.workflow_status()),
                )
            },
            EventType::ExecutionTerminated(end) => status_change(
                "ExecutionTerminated",
                "Terminated",
                &end.input,
                WorkflowPhase::Terminated,
            ),
            EventType::ExecutionSuspended(details) => status_change(
                "ExecutionSuspended",
                "Suspended",
                &details.input,
                WorkflowPhase::Suspended,
            ),
            EventType::ExecutionResumed(details) => status_change(
                "ExecutionResumed",
                "Resumed",
                &details.input,
                WorkflowPhase::Running,
            ),
            EventType::ExecutionStalled(details) => status_change(
                "ExecutionStalled",
                "Stalled",
                &details.description,
                WorkflowPhase::Stalled,
            ),
            EventType::TaskScheduled(task) => Self {
                step,
                name: &task.name,
                execution: &task.task_execution_id,
                ..new("TaskScheduled", "Activity called", &task.input)
            },
            EventType::TaskCompleted(task) => Self {
                ends: Some(task.task_scheduled_id),
                execution: &task.task_execution_id,
                ..new("TaskCompleted", "Activity returned", &task.result)
            },
            EventType::TaskFailed(task) => Self {
                ends: Some(task.task_scheduled_id),
                execution: &task.task_execution_id,
                error: task.failure_details.as_ref(),
                ..new("TaskFailed", "Activity failed", &None)
            },
            EventType::ChildWorkflowInstanceCreated(child) => Self {
                step,
                name: &child.name,
                instance: &child.instance_id,
                ..new("ChildWorkflowCreated", "Child started", &child.input)
            },
            EventType::ChildWorkflowInstanceCompleted(child) => Self {
                ends: Some(child.task_scheduled_id),
                ..new("ChildWorkflowCompleted", "Child returned", &child.result)
            },
            EventType::ChildWorkflowInstanceFailed(child) => Self {
                ends: Some(child.task_scheduled_id),
                error: child.failure_details.as_ref(),
                ..new("ChildWorkflowFailed", "Child failed", &None)
            },
            EventType::DetachedWorkflowInstanceCreated(other) => Self {
                instance: &other.instance_id,
                ..new("DetachedWorkflowCreated", "Workflow started", &None)
            },
            EventType::TimerCreated(timer) => Self {
                step,
                ..Self::from_timer(timer)
            },
            EventType::TimerFired(timer) => Self {
                ends: Some(timer.timer_id),
                ..new("TimerFired", "Timer fired", &None)
            },
            EventType::EventRaised(raised) => Self {
                name: &raised.name,
                ..new("EventRaised", "Event received", &raised.input)
            },
            EventType::EventSent(sent) => Self {
                name: &sent.name,
                instance: &sent.instance_id,
                ..new("EventSent", "Event sent", &sent.input)
            },
        }
    }

    fn from_timer(timer: &'a TimerCreatedEvent) -> Self {
        let base = Self {
            kind: "TimerCreated",
            fire_at: Some(from_wire(timer.fire_at)),
            ..Self::default()
        };
        let is_retry = matches!(
            timer.origin,
            Some(Origin::ActivityRetry(_) | Origin::ChildWorkflowRetry(_))
        );

        match awaited_event(timer) {
            Some(name) => Self {
                title: "Event awaited",
                name,
                is_timeout: true,
                ..base
            },
            None => Self {
                title: if is_retry {
                    "Retry planned"
                } else {
                    "Timer set"
                },
                name: timer.name(),
                ..base
            },
        }
    }
}

/// Formats the type, the message and the stack trace of an error and of its causes.
pub fn error_text(failure: &TaskFailureDetails) -> String {
    let text = |failure: &TaskFailureDetails| {
        let trace = failure.stack_trace.as_deref().unwrap_or_default();
        format!("{}: {}\n{trace}", failure.error_type, failure.error_message)
            .trim_end()
            .to_owned()
    };
    let causes = std::iter::successors(Some(failure), |failure| failure.inner_failure.as_deref());
    causes.map(text).collect::<Vec<_>>().join("\nCaused by ")
}

/// Truncates a text for a list. Returns `None` if it is empty.
pub fn line_text(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| human::ellipsize(text, MAX_LINE_CHARS))
}

#[cfg(test)]
mod tests {
    use callboard_workflow_core::rows::CorruptInstance;

    use super::*;

    #[test]
    fn a_list_shows_an_unreadable_instance_and_no_purged_one() {
        let key = InstanceKey::new("default", "shop", "7");
        let found = FoundInstance {
            key,
            name: "order".into(),
            status: 0,
            created: Timestamp(1),
            updated: Timestamp(2),
        };
        let line = found_line(&found, Err(CorruptInstance.into())).unwrap();
        assert_eq!([line.id, line.name], ["7", "order"]);
        assert!(line.failure.unwrap().contains("damaged"));
        assert!(found_line(&found, Ok(None)).is_none());
    }
}
