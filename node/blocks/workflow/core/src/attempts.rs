//! Groups the events of a history into tasks, each with all its attempts.
//!
//! The runtime repeats no task. A worker that retries one sets a *retry timer* after the failure,
//! and then schedules another task. The timer and the next attempt carry the *retry key* of the
//! first attempt: the execution id of an activity, or the instance id of a child. A retry that a
//! workflow's own code makes has no such key, and shows as separate tasks.

use std::collections::{BTreeMap, BTreeSet};

use callboard_proto::taskhub::history_event::EventType;
use callboard_proto::taskhub::timer_created_event::Origin;
use callboard_proto::taskhub::{HistoryEvent, TaskFailureDetails};

use crate::events::{EventRole, awaited_event, role};

/// An activity, a timer or a child, with all its attempts.
#[derive(Debug, Clone, PartialEq)]
pub struct TaskAttempts<'a> {
    /// The position of the first attempt among the events.
    pub position: usize,
    /// The event that began the first attempt.
    pub first: &'a HistoryEvent,
    /// The number of attempts that have begun.
    pub count: u32,
    /// The result of the latest attempt. For the timeout of a wait, it may be the awaited event.
    pub result: Option<&'a HistoryEvent>,
    /// The result of the latest attempt that has failed.
    pub last_failure: Option<&'a HistoryEvent>,
    /// The retry timer that follows the latest attempt.
    pub retry_timer: Option<&'a HistoryEvent>,
}

/// How far a task has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TaskProgress {
    /// The latest attempt has no result.
    Open,
    /// The latest attempt has failed, and another one is planned.
    Retrying,
    /// The latest attempt has succeeded.
    Succeeded,
    /// The latest attempt has failed, and no other one is planned.
    Failed,
}

impl TaskAttempts<'_> {
    /// Returns how far the task has come.
    pub fn progress(&self) -> TaskProgress {
        match self.result {
            None => TaskProgress::Open,
            Some(_) if self.retry_timer.is_some() => TaskProgress::Retrying,
            Some(result) if is_failure(result) => TaskProgress::Failed,
            Some(_) => TaskProgress::Succeeded,
        }
    }
}

/// Returns the tasks of these events, in the order of their first attempts.
pub fn group_attempts<'a>(
    events: impl IntoIterator<Item = &'a HistoryEvent>,
) -> Vec<TaskAttempts<'a>> {
    let mut grouper = AttemptGrouper::default();
    for (position, event) in events.into_iter().enumerate() {
        match role(event) {
            EventRole::Task => grouper.on_task(position, event),
            EventRole::ResultOf(id) => grouper.on_result(id, event),
            EventRole::Signal => grouper.on_signal(event),
            // A worker sets a retry timer in the turn that gives it the failure.
            EventRole::Frame => grouper.failed_in_turn.clear(),
            EventRole::Message => {}
        }
    }
    grouper.tasks
}

/// Returns the error with which this event ends an activity, a child or the execution.
pub fn failure_details(event: &HistoryEvent) -> Option<&TaskFailureDetails> {
    if let Some(EventType::TaskFailed(failed)) = &event.event_type {
        failed.failure_details.as_ref()
    } else if let Some(EventType::ChildWorkflowInstanceFailed(failed)) = &event.event_type {
        failed.failure_details.as_ref()
    } else if let Some(EventType::ExecutionCompleted(end)) = &event.event_type {
        end.failure_details.as_ref()
    } else {
        None
    }
}

/// The state of [`group_attempts`]. Each `usize` is an index into `tasks`.
#[derive(Default)]
struct AttemptGrouper<'a> {
    tasks: Vec<TaskAttempts<'a>>,
    /// The attempts without a result, by the id of their action.
    open: BTreeMap<i32, usize>,
    /// The latest task with each retry key.
    by_key: BTreeMap<&'a str, usize>,
    /// The tasks that have failed in the current turn, and have no retry timer yet.
    failed_in_turn: BTreeSet<usize>,
    /// The ids of the timeouts of waits, by the uppercase name of the awaited event.
    timeouts: BTreeMap<String, BTreeSet<i32>>,
}

impl<'a> AttemptGrouper<'a> {
    fn on_task(&mut self, position: usize, event: &'a HistoryEvent) {
        if let Some(key) = retry_timer_key(event)
            && let Some(index) = self.find_failed(key)
        {
            self.failed_in_turn.remove(&index);
            self.by_key.insert(key, index);
            self.tasks[index].retry_timer = Some(event);
            return;
        }

        let key = attempt_key(event);
        let retried = key.and_then(|key| self.find(key, TaskProgress::Retrying));
        let index = retried.unwrap_or_else(|| self.add_task(position, event));

        let task = &mut self.tasks[index];
        task.count += 1;
        task.result = None;
        task.retry_timer = None;

        self.open.insert(event.event_id, index);
        self.by_key.extend(key.map(|key| (key, index)));
    }

    fn on_result(&mut self, id: i32, event: &'a HistoryEvent) {
        let Some(index) = self.open.remove(&id) else {
            return;
        };

        let task = &mut self.tasks[index];
        task.result = Some(event);
        if is_failure(event) {
            task.last_failure = Some(event);
            self.failed_in_turn.insert(index);
        }
    }

    /// Lets an external event end the oldest wait for it.
    fn on_signal(&mut self, event: &'a HistoryEvent) {
        let Some(EventType::EventRaised(raised)) = &event.event_type else {
            return;
        };
        let Some(timeouts) = self.timeouts.get_mut(&raised.name.to_uppercase()) else {
            return;
        };

        let mut oldest_first = std::iter::from_fn(|| timeouts.pop_first());
        if let Some(id) = oldest_first.find(|id| self.open.contains_key(id)) {
            self.on_result(id, event);
        }
    }

    /// Adds a task without attempts, and returns its index.
    fn add_task(&mut self, position: usize, first: &'a HistoryEvent) -> usize {
        if let Some(EventType::TimerCreated(timer)) = &first.event_type
            && let Some(name) = awaited_event(timer)
        {
            let timeouts = self.timeouts.entry(name.to_uppercase()).or_default();
            timeouts.insert(first.event_id);
        }

        self.tasks.push(TaskAttempts {
            position,
            first,
            count: 0,
            result: None,
            last_failure: None,
            retry_timer: None,
        });
        self.tasks.len() - 1
    }

    /// Finds the task that a retry timer belongs to.
    ///
    /// Some SDKs derive the key from the instance id, so in a rerun it differs from that of the
    /// copied attempt. The timer then belongs to a task that has failed in the same turn.
    fn find_failed(&self, key: &str) -> Option<usize> {
        self.find(key, TaskProgress::Failed)
            .or(self.failed_in_turn.first().copied())
    }

    fn find(&self, key: &str, progress: TaskProgress) -> Option<usize> {
        let index = *self.by_key.get(key)?;
        (self.tasks[index].progress() == progress).then_some(index)
    }
}

fn is_failure(result: &HistoryEvent) -> bool {
    failure_details(result).is_some()
}

/// Returns the retry key of an activity or a child.
fn attempt_key(event: &HistoryEvent) -> Option<&str> {
    if let Some(EventType::TaskScheduled(activity)) = &event.event_type {
        Some(&activity.task_execution_id)
    } else if let Some(EventType::ChildWorkflowInstanceCreated(child)) = &event.event_type {
        let first_attempt = child.retry_parent_instance_info.as_ref();
        Some(first_attempt.map_or(&child.instance_id, |first| &first.instance_id))
    } else {
        None
    }
}

/// Returns the retry key of a retry timer.
fn retry_timer_key(event: &HistoryEvent) -> Option<&str> {
    let Some(EventType::TimerCreated(timer)) = &event.event_type else {
        return None;
    };
    match timer.origin.as_ref()? {
        Origin::ActivityRetry(activity) => Some(&activity.task_execution_id),
        Origin::ChildWorkflowRetry(child) => Some(&child.instance_id),
        Origin::CreateTimer(_) | Origin::ExternalEvent(_) => None,
    }
}
