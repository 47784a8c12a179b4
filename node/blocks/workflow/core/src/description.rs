//! Describes for operators what a workflow instance has done, and what it waits for.
//!
//! An instance that has not ended always waits for something. A *turn* is one replay of its history
//! by a worker. It is *stalled* if it cannot go on with the workers or the limits that its app has
//! now.

use std::collections::BTreeMap;

use callboard_proto::taskhub::history_event::EventType;
use callboard_proto::taskhub::{HistoryEvent, OrchestrationStatus, WorkflowState};
use callboard_types::Timestamp;

use crate::attempts::{TaskAttempts, failure_details, group_attempts};
use crate::events::{NEVER, awaited_event, from_wire, is_terminal, target_app};
use crate::execution::Execution;
use crate::history::child_address;
use crate::keys::InstanceKey;
use crate::outbox::InstanceOutbox;
use crate::rows::{CorruptInstance, InstanceRows};

/// The description of one instance for operators.
#[derive(Debug, Clone, PartialEq)]
pub struct InstanceDescription {
    /// The state, with all payloads.
    pub state: WorkflowState,
    /// The events of past turns, and the latest stalls.
    pub history: Vec<HistoryEvent>,
    /// The events that wait for a turn.
    pub inbox: Vec<HistoryEvent>,
    /// What the instance waits for, most significant first.
    pub waits: Vec<InstanceWait>,
}

/// One thing that an instance waits for.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct InstanceWait {
    /// What is awaited.
    pub reason: WaitReason,
    /// When the wait began.
    pub since: Timestamp,
}

/// The kinds of an [`InstanceWait`], most significant first.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum WaitReason {
    /// A worker whose code or limit fits the history.
    Stalled {
        /// What does not fit.
        description: String,
    },
    /// A client that resumes it.
    Suspended,
    /// A result that will not come, because the child has ended or is gone. Only the rows of the
    /// child show this.
    LostChild {
        /// The id of the child.
        id: String,
    },
    /// The time of its start.
    ScheduledStart {
        /// The scheduled time.
        at: Timestamp,
    },
    /// A replay by a worker of its own app.
    Turn,
    /// The next attempt of a task that has failed.
    Retry {
        /// When it is due.
        at: Timestamp,
        /// What is tried again.
        task: RetriedTask,
        /// How many attempts have failed.
        attempts: u32,
        /// The message of the latest failure.
        last_error: String,
    },
    /// The result of an activity.
    Activity {
        /// The name of the activity.
        name: String,
        /// The app that runs it.
        app: String,
    },
    /// The arrival of a message at another instance.
    Delivery {
        /// The app of that instance.
        app: String,
        /// Its id.
        id: String,
    },
    /// The end of a child.
    Child {
        /// The app of the child.
        app: String,
        /// Its id.
        id: String,
    },
    /// An external event.
    Event {
        /// The name of the event, if the worker has given it.
        name: Option<String>,
        /// The timeout of the wait.
        until: Option<Timestamp>,
    },
    /// A timer.
    Timer {
        /// When it is due.
        at: Timestamp,
    },
}

/// A task that a worker retries.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum RetriedTask {
    /// The activity with this name.
    Activity(String),
    /// A child of the workflow with this name.
    Child(String),
}

impl InstanceDescription {
    /// Describes the instance with these rows, or returns `None` if it does not exist.
    ///
    /// # Errors
    ///
    /// The rows are corrupt.
    pub fn from_rows(
        key: &InstanceKey,
        rows: &InstanceRows,
    ) -> Result<Option<Self>, CorruptInstance> {
        let Some(execution) = Execution::load(key, rows)? else {
            return Ok(None);
        };

        let has_ended = is_terminal(execution.status());
        let mut waits = if has_ended {
            Vec::new()
        } else {
            non_task_waits(&execution)
        };
        waits.extend(task_waits(&execution));
        for (target, row) in InstanceOutbox::load(rows)?.pending() {
            let reason = WaitReason::Delivery {
                app: target.app.clone(),
                id: target.id.clone(),
            };
            waits.push(InstanceWait {
                reason,
                since: Timestamp(row.created),
            });
        }

        // No task is open, so only an external event can move the workflow on.
        if waits.is_empty() && !has_ended {
            let reason = WaitReason::Event {
                name: None,
                until: None,
            };
            waits.push(InstanceWait {
                reason,
                since: Timestamp(execution.meta.updated),
            });
        }
        waits.sort();

        let mut history = execution.history.events().to_vec();
        for stall in &execution.meta.stalls {
            let first_later = history
                .iter()
                .position(|event| from_wire(event.timestamp) > from_wire(stall.timestamp));
            history.insert(first_later.unwrap_or(history.len()), stall.clone());
        }

        let state = execution.state();
        Ok(Some(Self {
            state,
            history,
            inbox: if has_ended {
                Vec::new()
            } else {
                execution.inbox
            },
            waits,
        }))
    }

    /// Returns the waits for children to which no message is on the way, each with the key of the
    /// child.
    pub fn awaited_children(
        &self,
        namespace: &str,
    ) -> impl Iterator<Item = (&InstanceWait, InstanceKey)> {
        let is_running = !is_terminal(self.state.workflow_status());
        self.waits.iter().filter_map(move |wait| {
            let WaitReason::Child { app, id } = &wait.reason else {
                return None;
            };

            let delivery = WaitReason::Delivery {
                app: app.clone(),
                id: id.clone(),
            };
            // While a message to the child is pending, its start may not have arrived.
            let has_started = self
                .waits
                .binary_search_by(|other| other.reason.cmp(&delivery))
                .is_err();
            (is_running && has_started).then(|| (wait, InstanceKey::new(namespace, &**app, &**id)))
        })
    }
}

/// Returns the waits that are not for tasks.
fn non_task_waits(execution: &Execution) -> Vec<InstanceWait> {
    let meta = &execution.meta;
    let mut waits = Vec::new();
    let mut add = |reason, event: Option<&HistoryEvent>| {
        let since = event.map_or(Timestamp(meta.created), |event| from_wire(event.timestamp));
        waits.push(InstanceWait { reason, since });
    };

    if meta.status() == OrchestrationStatus::Stalled
        && let Some(event) = meta.stalls.last()
        && let Some(EventType::ExecutionStalled(stall)) = &event.event_type
    {
        add(
            WaitReason::Stalled {
                description: stall.description().to_owned(),
            },
            Some(event),
        );
    }

    if meta.is_suspended {
        let mut events = execution.history.events().iter().chain(&execution.inbox);
        add(
            WaitReason::Suspended,
            events
                .rfind(|event| matches!(event.event_type, Some(EventType::ExecutionSuspended(_)))),
        );
    }

    if let Some(at) = meta.starts_at {
        add(WaitReason::ScheduledStart { at: Timestamp(at) }, None);
    }
    if execution.needs_turn() {
        add(WaitReason::Turn, execution.inbox.first());
    }
    waits
}

/// Returns a wait for each open task.
fn task_waits(execution: &Execution) -> impl Iterator<Item = InstanceWait> {
    let mut retries: BTreeMap<_, _> = group_attempts(execution.history.events())
        .iter()
        .filter_map(retry_wait)
        .collect();

    execution
        .history
        .open_tasks()
        .filter_map(move |task| retries.remove(&task.event_id).or_else(|| task_wait(task)))
}

/// Returns the id of a task's retry timer, and the wait that the timer stands for.
fn retry_wait(attempts: &TaskAttempts<'_>) -> Option<(i32, InstanceWait)> {
    let timer_event = attempts.retry_timer?;
    let Some(EventType::TimerCreated(timer)) = &timer_event.event_type else {
        return None;
    };

    let first = attempts.first.event_type.as_ref()?;
    let task = if let EventType::TaskScheduled(activity) = first {
        RetriedTask::Activity(activity.name.clone())
    } else if let EventType::ChildWorkflowInstanceCreated(child) = first {
        RetriedTask::Child(child.name.clone())
    } else {
        return None;
    };

    let reason = WaitReason::Retry {
        at: from_wire(timer.fire_at),
        task,
        attempts: attempts.count,
        last_error: failure_details(attempts.last_failure?)?
            .error_message
            .clone(),
    };
    let since = from_wire(timer_event.timestamp);
    Some((timer_event.event_id, InstanceWait { reason, since }))
}

fn task_wait(task: &HistoryEvent) -> Option<InstanceWait> {
    let reason = if let Some(EventType::TaskScheduled(activity)) = &task.event_type {
        WaitReason::Activity {
            name: activity.name.clone(),
            app: target_app(task).to_owned(),
        }
    } else if let Some(EventType::TimerCreated(timer)) = &task.event_type {
        let at = from_wire(timer.fire_at);
        match awaited_event(timer) {
            Some(name) => WaitReason::Event {
                name: Some(name.to_owned()),
                until: (at < NEVER).then_some(at),
            },
            None => WaitReason::Timer { at },
        }
    } else {
        child_address(task).map(|child| WaitReason::Child {
            app: child.app,
            id: child.id,
        })?
    };

    Some(InstanceWait {
        reason,
        since: from_wire(task.timestamp),
    })
}
