//! Helpers that build and classify the protobuf events of a workflow's history, and convert their
//! timestamps.

use callboard_policy::workflow::ACCESS_DENIED;
use callboard_proto::Timestamp as WireTime;
use callboard_proto::taskhub::history_event::EventType;
use callboard_proto::taskhub::timer_created_event::Origin;
use callboard_proto::taskhub::{
    ExecutionStartedEvent, HistoryEvent, OrchestrationStatus, TaskFailureDetails, TimerCreatedEvent,
};
use callboard_types::Timestamp;

/// The id of each event that no action has caused.
pub(crate) const NO_ID: i32 = -1;
/// The year 9999. Workers set a timer in that year for a wait without a timeout.
pub const NEVER: Timestamp = Timestamp::from_secs(253_370_764_800);
/// How many causes of a failure are kept. Decoders stop at a depth of 100, so a deeper one would
/// make its row unreadable.
const MAX_CAUSES: usize = 32;

/// Converts a timestamp to the format of events.
pub fn to_wire(time: Timestamp) -> WireTime {
    WireTime {
        seconds: time.as_secs(),
        nanos: (time.as_micros().rem_euclid(1_000_000) * 1_000) as i32,
    }
}

/// Converts the time of an event, clamped to the years 1970 to 9999. It is rounded up, so that no
/// timer is early.
pub fn from_wire(time: Option<WireTime>) -> Timestamp {
    let WireTime { seconds, nanos } = time.unwrap_or_default();
    let micros = seconds
        .saturating_mul(1_000_000)
        .saturating_add((i64::from(nanos) + 999).div_euclid(1_000));
    Timestamp(micros.clamp(0, NEVER.0))
}

/// Whether an instance with this status has ended.
pub fn is_terminal(status: OrchestrationStatus) -> bool {
    matches!(
        status,
        OrchestrationStatus::Completed
            | OrchestrationStatus::Failed
            | OrchestrationStatus::Terminated
    )
}

/// Returns the short name of a status, such as `RUNNING`.
pub fn status_name(status: OrchestrationStatus) -> &'static str {
    status
        .as_str_name()
        .trim_start_matches("ORCHESTRATION_STATUS_")
}

/// Formats random bits as a version 4 UUID.
pub fn uuid(random: u128) -> String {
    let hex = format!("{random:032x}");
    format!(
        "{}-{}-4{}-a{}-{}",
        &hex[..8],
        &hex[8..12],
        &hex[13..16],
        &hex[17..20],
        &hex[20..]
    )
}

/// Builds a non-retriable failure that the runtime has found.
pub(crate) fn failure(error_type: &str, message: impl ToString) -> TaskFailureDetails {
    TaskFailureDetails {
        error_type: error_type.to_owned(),
        error_message: message.to_string(),
        is_non_retriable: true,
        ..TaskFailureDetails::default()
    }
}

/// The failure of a task that its target app does not allow.
pub fn access_denied() -> TaskFailureDetails {
    failure("WorkflowAccessPolicyDenied", ACCESS_DENIED)
}

/// Truncates the chain of causes of a worker's failure to what a row can hold.
pub fn truncate_causes(mut details: TaskFailureDetails) -> TaskFailureDetails {
    let deepest_kept =
        (0..MAX_CAUSES).try_fold(&mut details, |outer, _| outer.inner_failure.as_deref_mut());
    if let Some(deepest_kept) = deepest_kept {
        deepest_kept.inner_failure = None;
    }
    details
}

pub(crate) fn event(time: Timestamp, event_type: EventType) -> HistoryEvent {
    HistoryEvent {
        event_id: NO_ID,
        timestamp: Some(to_wire(time)),
        router: None,
        event_type: Some(event_type),
    }
}

pub(crate) fn as_start(event: &HistoryEvent) -> Option<&ExecutionStartedEvent> {
    if let Some(EventType::ExecutionStarted(start)) = &event.event_type {
        Some(start)
    } else {
        None
    }
}

/// The named version that the first turn of a history has chosen.
pub(crate) fn named_version(history: &[HistoryEvent]) -> Option<&str> {
    let Some(EventType::WorkflowStarted(turn)) = &history.first()?.event_type else {
        return None;
    };
    turn.version.as_ref()?.name.as_deref()
}

/// The app at which the action of this event takes effect.
pub(crate) fn target_app(event: &HistoryEvent) -> &str {
    event.router.as_ref().map_or("", |router| {
        router
            .target_app_id
            .as_deref()
            .unwrap_or(&router.source_app_id)
    })
}

/// The name of the event whose timeout this timer is. Older workers name the timer after it, and
/// give no origin.
pub fn awaited_event(timer: &TimerCreatedEvent) -> Option<&str> {
    match &timer.origin {
        Some(Origin::ExternalEvent(awaited)) => Some(&awaited.name),
        Some(Origin::CreateTimer(_) | Origin::ActivityRetry(_) | Origin::ChildWorkflowRetry(_)) => {
            None
        }
        None => timer.name.as_deref(),
    }
}

/// What an event means for the tasks of a history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EventRole {
    /// An action that gets a result: an activity, a timer or a child.
    Task,
    /// An action that gets no result.
    Message,
    /// The result of the task with this id.
    ResultOf(i32),
    /// An external event, a suspension or a resumption.
    Signal,
    /// The beginning or the end of a turn or an execution.
    Frame,
}

pub(crate) fn role(event: &HistoryEvent) -> EventRole {
    let Some(event_type) = &event.event_type else {
        return EventRole::Frame;
    };
    match event_type {
        EventType::TaskScheduled(_)
        | EventType::TimerCreated(_)
        | EventType::ChildWorkflowInstanceCreated(_) => EventRole::Task,
        EventType::EventSent(_) | EventType::DetachedWorkflowInstanceCreated(_) => {
            EventRole::Message
        }
        EventType::TaskCompleted(result) => EventRole::ResultOf(result.task_scheduled_id),
        EventType::TaskFailed(result) => EventRole::ResultOf(result.task_scheduled_id),
        EventType::ChildWorkflowInstanceCompleted(result) => {
            EventRole::ResultOf(result.task_scheduled_id)
        }
        EventType::ChildWorkflowInstanceFailed(result) => {
            EventRole::ResultOf(result.task_scheduled_id)
        }
        EventType::TimerFired(fired) => EventRole::ResultOf(fired.timer_id),
        EventType::EventRaised(_)
        | EventType::ExecutionSuspended(_)
        | EventType::ExecutionResumed(_) => EventRole::Signal,
        EventType::WorkflowStarted(_)
        | EventType::ExecutionStarted(_)
        | EventType::ExecutionCompleted(_)
        | EventType::ExecutionTerminated(_)
        | EventType::ExecutionStalled(_) => EventRole::Frame,
    }
}

/// Whether a worker is suspended after it has replayed these events.
pub(crate) fn is_suspended_after(events: &[HistoryEvent]) -> bool {
    let latest_first = events
        .iter()
        .rev()
        .filter_map(|event| event.event_type.as_ref());
    let mut since_resume =
        latest_first.take_while(|event| !matches!(event, EventType::ExecutionResumed(_)));
    since_resume.any(|event| matches!(event, EventType::ExecutionSuspended(_)))
}
