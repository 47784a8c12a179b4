//! The history of a workflow: the events of past turns (replays by a worker), and the *open* tasks,
//! which are the activities, timers and children without a result.
//!
//! The events are kept in the request for the worker, so a turn copies none of them. All else is
//! derived from them, one event at a time: an instance that is loaded again has the same open
//! tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use callboard_proto::taskhub::history_event::EventType;
use callboard_proto::taskhub::{
    HistoryEvent, HistoryPropagationScope, OrchestrationStatus, PropagatedHistory,
    PropagatedHistoryChunk, WorkflowRequest,
};
use callboard_types::Timestamp;
use prost::Message;

use crate::events::{EventRole, NEVER, as_start, awaited_event, from_wire, role, target_app};
use crate::rows::InstanceAddress;

/// The history of one execution, with indexes of its actions and open tasks.
#[derive(Debug, Default)]
pub(crate) struct ExecutionHistory {
    request: Arc<WorkflowRequest>,
    /// The encoded size of the events, and of the propagated history.
    bytes: usize,
    /// The position of each action's event, by its id.
    actions: BTreeMap<i32, usize>,
    /// The tasks that have a result neither here nor in the inbox, each with the time of the first
    /// event of the turn that has scheduled it.
    open: BTreeMap<i32, Timestamp>,
    /// The time of the first event of the latest turn.
    turn_cause: Option<Timestamp>,
    /// The timeouts of waits for events, by the event's uppercase name. The inbox does not change
    /// them.
    timeouts: BTreeSet<(String, i32)>,
    /// The names of the code patches that past turns have recorded, in order.
    patches: Arc<Vec<String>>,
}

impl ExecutionHistory {
    pub fn new(
        instance_id: &str,
        execution_id: &str,
        propagated_history: Option<PropagatedHistory>,
    ) -> Self {
        let request = WorkflowRequest {
            instance_id: instance_id.to_owned(),
            execution_id: Some(execution_id.to_owned()),
            propagated_history,
            ..WorkflowRequest::default()
        };
        Self {
            bytes: request.encoded_len(),
            request: Arc::new(request),
            ..Self::default()
        }
    }

    pub fn events(&self) -> &[HistoryEvent] {
        &self.request.past_events
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn patches(&self) -> &Arc<Vec<String>> {
        &self.patches
    }

    /// The history that was propagated to this execution at its start.
    pub fn inherited(&self) -> Option<&PropagatedHistory> {
        self.request.propagated_history.as_ref()
    }

    /// The event of an action.
    pub fn action(&self, id: i32) -> Option<&HistoryEvent> {
        self.events().get(*self.actions.get(&id)?)
    }

    pub fn is_open(&self, id: i32) -> bool {
        self.open.contains_key(&id)
    }

    pub fn open_tasks(&self) -> impl Iterator<Item = &HistoryEvent> {
        self.open.keys().filter_map(|id| self.action(*id))
    }

    /// The open activities, each with the time of the event that has led to it.
    pub fn open_activities(&self) -> impl Iterator<Item = (&HistoryEvent, Timestamp)> {
        self.open
            .iter()
            .filter_map(|(id, cause)| Some((self.action(*id)?, *cause)))
            .filter(|(task, _)| matches!(task.event_type, Some(EventType::TaskScheduled(_))))
    }

    /// The timers that will fire, each with its id.
    pub fn open_timers(&self) -> impl Iterator<Item = (Timestamp, i32)> {
        self.open_tasks().filter_map(|task| {
            let Some(EventType::TimerCreated(timer)) = &task.event_type else {
                return None;
            };
            let due = from_wire(timer.fire_at);
            (due < NEVER).then_some((due, task.event_id))
        })
    }

    /// Closes a task, and returns whether it was open. This ensures one result for each task.
    pub fn close(&mut self, id: i32) -> bool {
        self.open.remove(&id).is_some()
    }

    /// Appends an event, and updates all that is derived from the events.
    pub fn push(&mut self, event: HistoryEvent) {
        let role = role(&event);
        let time = from_wire(event.timestamp);
        let begins_turn = matches!(event.event_type, Some(EventType::WorkflowStarted(_)));
        self.turn_cause = (!begins_turn).then(|| self.turn_cause.unwrap_or(time));

        if matches!(role, EventRole::Task | EventRole::Message) {
            self.actions.insert(event.event_id, self.events().len());
        }

        if role == EventRole::Task {
            self.open
                .insert(event.event_id, self.turn_cause.unwrap_or(time));
            self.timeouts.extend(timeout_key(&event));
        } else if let EventRole::ResultOf(id) = role {
            self.close(id);
            if let Some(timeout) = self.action(id).and_then(timeout_key) {
                self.timeouts.remove(&timeout);
            }
        } else if let Some(EventType::EventRaised(raised)) = &event.event_type {
            self.cancel_oldest_timeout(raised.name.to_uppercase());
        } else if let Some(EventType::WorkflowStarted(turn)) = &event.event_type
            && let Some(version) = &turn.version
        {
            Arc::make_mut(&mut self.patches).extend_from_slice(&version.patches);
        } else if let Some(EventType::ExecutionCompleted(end)) = &event.event_type {
            // Code that succeeds may have called activities without waiting for them, and those
            // must still run. All other tasks are abandoned.
            let has_succeeded = end.workflow_status() == OrchestrationStatus::Completed;
            self.open = if has_succeeded {
                let activities = self.open_activities();
                activities
                    .map(|(task, cause)| (task.event_id, cause))
                    .collect()
            } else {
                BTreeMap::new()
            };
        }

        self.bytes += event.encoded_len();
        Arc::make_mut(&mut self.request).past_events.push(event);
    }

    fn cancel_oldest_timeout(&mut self, name: String) {
        let oldest = self
            .timeouts
            .range((name.clone(), i32::MIN)..=(name, i32::MAX))
            .next()
            .cloned();
        if let Some(timeout) = oldest {
            self.timeouts.remove(&timeout);
            let (_, timer_id) = timeout;
            self.close(timer_id);
        }
    }

    /// Keeps only the first `length` events, rebuilds the indexes from them, and returns the other
    /// events.
    pub fn split_off(&mut self, length: usize) -> Vec<HistoryEvent> {
        let mut request = Arc::unwrap_or_clone(std::mem::take(&mut self.request));
        let removed = request.past_events.split_off(length);
        *self = Self::new(
            &request.instance_id,
            &request.execution_id.unwrap_or_default(),
            request.propagated_history,
        );

        for event in request.past_events {
            self.push(event);
        }
        removed
    }

    /// Returns the request for a turn. Drop it before the next change, which would copy the history
    /// otherwise.
    pub fn request(&mut self, new_events: Vec<HistoryEvent>) -> Arc<WorkflowRequest> {
        Arc::make_mut(&mut self.request).new_events = new_events;
        self.request.clone()
    }

    /// All children, including those that have ended.
    pub fn children(&self) -> BTreeSet<InstanceAddress> {
        self.events().iter().filter_map(child_address).collect()
    }

    /// Returns the history that a task sees: the events up to its own, or all events if `task` is
    /// `None`.
    pub fn propagate(
        &self,
        app: &str,
        scope: HistoryPropagationScope,
        task: Option<i32>,
    ) -> Option<PropagatedHistory> {
        let mut chunks = match scope {
            HistoryPropagationScope::None => return None,
            HistoryPropagationScope::OwnHistory => Vec::new(),
            HistoryPropagationScope::Lineage => self
                .inherited()
                .map(|parents| parents.chunks.clone())
                .unwrap_or_default(),
        };

        let count = task
            .and_then(|id| self.actions.get(&id))
            .map_or(usize::MAX, |position| position + 1);
        chunks.push(PropagatedHistoryChunk {
            raw_events: self
                .events()
                .iter()
                .take(count)
                .map(|event| event.encode_to_vec().into())
                .collect(),
            app_id: app.to_owned(),
            instance_id: self.request.instance_id.clone(),
            workflow_name: self.events().iter().find_map(as_start)?.name.clone(),
        });
        Some(PropagatedHistory {
            scope: scope.into(),
            chunks,
        })
    }
}

pub(crate) fn child_address(event: &HistoryEvent) -> Option<InstanceAddress> {
    let Some(EventType::ChildWorkflowInstanceCreated(child)) = &event.event_type else {
        return None;
    };
    Some(InstanceAddress {
        app: target_app(event).to_owned(),
        id: child.instance_id.clone(),
    })
}

fn timeout_key(event: &HistoryEvent) -> Option<(String, i32)> {
    let Some(EventType::TimerCreated(timer)) = &event.event_type else {
        return None;
    };
    Some((awaited_event(timer)?.to_uppercase(), event.event_id))
}
