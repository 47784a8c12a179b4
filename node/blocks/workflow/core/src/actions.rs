//! Turns each action of a worker into a history event and a message. A worker's response is
//! untrusted input: it cannot choose its source app, leave its namespace, or exceed a limit.
//!
//! A worker is the app's SDK, which runs the workflow code; an action is what that code asks for,
//! such as an activity, a timer or a child. Messages to other instances wait in the outbox.

use std::collections::BTreeSet;

use callboard_proto::taskhub::history_event::EventType;
use callboard_proto::taskhub::workflow_action::WorkflowActionType as Action;
use callboard_proto::taskhub::{
    self as wire, HistoryEvent, TaskFailureDetails, TaskRouter, WorkflowAction,
};
use callboard_types::Timestamp;
use prost::Message;

use crate::events::{access_denied, as_start, event, failure, target_app, uuid};
use crate::history::ExecutionHistory;
use crate::keys::InstanceKey;
use crate::limits::{
    MAX_APPS, MAX_EVENTS, MAX_INSTANCE_BYTES, MAX_NAME_BYTES, MAX_OPEN_TASKS, MAX_STEP_BYTES,
    OverWorkflowLimit, check_limit,
};
use crate::notes::ExecutionSpan;
use crate::requests::{InstanceOperation, InstanceStart};
use crate::rows::{InstanceAddress, OutboxRow};
use crate::scope::InstanceScope;

/// Why the actions of a turn cannot be recorded.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ExecutionFault {
    /// The execution stalls, because other code may stay within the limit.
    #[error("the workflow has {0}")]
    Limit(#[from] OverWorkflowLimit),
    /// The execution fails.
    #[error("action {0} of the worker is invalid: {1}")]
    Invalid(i32, String),
}

/// The sizes that the limits of an instance apply to.
#[derive(Debug, Clone, Copy)]
pub(crate) struct InstanceBytes {
    /// The size of the whole instance.
    pub total: usize,
    /// The size of what the next commit writes.
    pub unstored: usize,
}

/// Adds the actions of one turn to a history. After a fault, the caller truncates the history, and
/// nothing is sent.
pub(crate) struct ActionRecorder<'a> {
    scope: &'a mut InstanceScope,
    history: &'a mut ExecutionHistory,
    time: Timestamp,
    trace: Option<wire::TraceContext>,
    /// The sizes before the first action.
    initial: InstanceBytes,
    initial_history_bytes: usize,
    messages: Vec<OutboxRow>,
    message_bytes: usize,
    /// The ids of the tasks whose target is invalid or forbidden, each with its failure.
    unreachable: Vec<(i32, TaskFailureDetails)>,
}

impl<'a> ActionRecorder<'a> {
    /// Creates a recorder. `bytes` is what the execution needs without the actions and without the
    /// outbox.
    pub fn new(
        scope: &'a mut InstanceScope,
        history: &'a mut ExecutionHistory,
        time: Timestamp,
        bytes: InstanceBytes,
    ) -> Self {
        let trace = history
            .events()
            .iter()
            .find_map(as_start)
            .and_then(ExecutionSpan::child_context);
        let initial = InstanceBytes {
            total: bytes.total + scope.outbox.bytes(),
            unstored: bytes.unstored + scope.outbox.unstored_bytes(),
        };

        Self {
            initial,
            initial_history_bytes: history.bytes(),
            scope,
            history,
            time,
            trace,
            messages: Vec::new(),
            message_bytes: 0,
            unreachable: Vec::new(),
        }
    }

    /// Records the new actions in the order of their ids.
    pub fn record_all(&mut self, mut actions: Vec<WorkflowAction>) -> Result<(), ExecutionFault> {
        // A suspended worker repeats actions that the history has already.
        actions.retain(|action| self.history.action(action.id).is_none());
        check_limit("open tasks", actions.len(), MAX_OPEN_TASKS)?;
        actions.sort_by_key(|action| action.id);
        actions
            .into_iter()
            .try_for_each(|action| self.record(action))
    }

    /// Fills the outbox. Returns the tasks that fail at once, because their target cannot exist or
    /// is out of reach.
    pub fn finish(self) -> Result<Vec<(i32, TaskFailureDetails)>, ExecutionFault> {
        self.check_size()?;
        check_limit(
            "open tasks",
            self.history.open_tasks().count(),
            MAX_OPEN_TASKS,
        )?;
        check_limit(
            "undelivered messages",
            self.scope.outbox.count() + self.messages.len(),
            MAX_OPEN_TASKS,
        )?;

        let mut apps: BTreeSet<&str> = self.history.open_tasks().map(target_app).collect();
        apps.extend(
            self.scope
                .outbox
                .pending()
                .map(|(target, _)| target.app.as_str()),
        );
        apps.extend(
            self.messages
                .iter()
                .flat_map(|row| &row.targets)
                .map(|target| target.app.as_str()),
        );
        check_limit("apps with open tasks", apps.len(), MAX_APPS)?;

        for row in self.messages {
            self.scope.outbox.push(row);
        }
        Ok(self.unreachable)
    }

    fn record(
        &mut self,
        WorkflowAction {
            id,
            router,
            workflow_action_type,
        }: WorkflowAction,
    ) -> Result<(), ExecutionFault> {
        let invalid = |reason: &str| ExecutionFault::Invalid(id, reason.to_owned());
        if id < 0 || self.history.action(id).is_some() {
            return Err(invalid("its id is negative, or used twice"));
        }
        let action = workflow_action_type.ok_or_else(|| invalid("its kind is unknown"))?;

        let requested = router.or_else(|| inner_router(&action)).unwrap_or_default();
        let router = TaskRouter {
            target_app_id: requested.target_app_id.filter(|app| !app.is_empty()),
            target_app_namespace: requested
                .target_app_namespace
                .filter(|namespace| !namespace.is_empty()),
            ..self.scope.router()
        };

        let recorded = match action {
            Action::ScheduleTask(task) => self.activity_scheduled(task)?,
            Action::CreateChildWorkflow(child) => self.child_created(id, child),
            Action::CreateTimer(timer) => timer_created(timer),
            Action::CreateDetachedWorkflow(detached) => {
                let instance_id = detached.instance_id.clone();
                self.send_to(id, &router, &instance_id, self.detached_start(detached))?;
                EventType::DetachedWorkflowInstanceCreated(
                    wire::DetachedWorkflowInstanceCreatedEvent { instance_id },
                )
            }
            Action::SendEvent(wire::SendEventAction {
                instance,
                name,
                data: input,
            }) => {
                let instance_id = instance.unwrap_or_default().instance_id;
                let raised = wire::EventRaisedEvent {
                    name: name.clone(),
                    input: input.clone(),
                };
                self.send_to(id, &router, &instance_id, InstanceOperation::Raise(raised))?;
                EventType::EventSent(wire::EventSentEvent {
                    instance_id,
                    name,
                    input,
                })
            }
            Action::TerminateWorkflow(wire::TerminateWorkflowAction {
                instance_id,
                reason,
                recurse,
            }) => {
                let terminated = wire::ExecutionTerminatedEvent {
                    input: reason,
                    recurse,
                };
                return self.send_to(
                    id,
                    &router,
                    &instance_id,
                    InstanceOperation::Terminate(terminated),
                );
            }
            // The execution has already handled these.
            Action::CompleteWorkflow(_) | Action::WorkflowVersionNotAvailable(_) => return Ok(()),
        };

        self.history.push(HistoryEvent {
            event_id: id,
            router: Some(router),
            ..event(self.time, recorded)
        });
        self.launch(id, false)
    }

    /// Checks the target of a task that the history has, and starts it if it is a child. If the
    /// child `needs_unused_id`, it fails instead of replacing an instance that has ended.
    pub fn launch(&mut self, id: i32, needs_unused_id: bool) -> Result<(), ExecutionFault> {
        let Some(HistoryEvent {
            event_type: Some(task),
            router: Some(router),
            ..
        }) = self.history.action(id)
        else {
            return Ok(());
        };

        if let EventType::ChildWorkflowInstanceCreated(child) = task {
            match self.resolve_address(router, &child.instance_id) {
                Ok(target) => self.send(target, self.child_start(id, child, needs_unused_id)),
                Err(details) => self.unreachable.push((id, details)),
            }
        } else if let EventType::TaskScheduled(_) = task
            && let Err(details) = self.resolve_address(router, &self.scope.key.id)
        {
            self.unreachable.push((id, details));
        }
        self.check_size()
    }

    fn check_size(&self) -> Result<(), ExecutionFault> {
        check_limit(
            "events in its history",
            self.history.events().len(),
            MAX_EVENTS,
        )?;

        let added = self.history.bytes() - self.initial_history_bytes + self.message_bytes;
        let InstanceBytes { total, unstored } = self.initial;
        check_limit("bytes in its history", total + added, MAX_INSTANCE_BYTES)?;
        check_limit("bytes in one step", unstored + added, MAX_STEP_BYTES)?;
        Ok(())
    }

    /// Resolves the target of an action, which must be a valid key in the same namespace.
    fn resolve_address(
        &self,
        router: &TaskRouter,
        instance_id: &str,
    ) -> Result<InstanceAddress, TaskFailureDetails> {
        let source = &self.scope.key;
        if router
            .target_app_namespace
            .as_ref()
            .is_some_and(|namespace| **namespace != *source.namespace)
        {
            return Err(access_denied());
        }

        let app = router.target_app_id.as_deref().unwrap_or(&source.app);
        InstanceKey::new(source.namespace.clone(), app, instance_id)
            .check()
            .map_err(|reason| failure("InvalidWorkflowAction", reason))?;
        Ok(InstanceAddress {
            app: app.to_owned(),
            id: instance_id.to_owned(),
        })
    }

    fn send_to(
        &mut self,
        action_id: i32,
        router: &TaskRouter,
        instance_id: &str,
        operation: InstanceOperation,
    ) -> Result<(), ExecutionFault> {
        let target = self
            .resolve_address(router, instance_id)
            .map_err(|details| ExecutionFault::Invalid(action_id, details.error_message))?;
        self.send(target, operation);
        self.check_size()
    }

    fn send(&mut self, target: InstanceAddress, operation: InstanceOperation) {
        let row = self.scope.message(vec![target], operation);
        self.message_bytes += row.encoded_len();
        self.messages.push(row);
    }

    fn activity_scheduled(
        &mut self,
        task: wire::ScheduleTaskAction,
    ) -> Result<EventType, ExecutionFault> {
        check_limit(
            "bytes in the name of an activity",
            task.name.len(),
            MAX_NAME_BYTES,
        )?;

        let requested_id = Some(task.task_execution_id).filter(|id| !id.is_empty());
        Ok(EventType::TaskScheduled(wire::TaskScheduledEvent {
            name: task.name,
            version: task.version,
            input: task.input,
            parent_trace_context: self.trace.clone(),
            task_execution_id: requested_id.unwrap_or_else(|| uuid(self.scope.random())),
            rerun_parent_instance_info: None,
            history_propagation_scope: task.history_propagation_scope,
        }))
    }

    fn child_created(&self, id: i32, child: wire::CreateChildWorkflowAction) -> EventType {
        EventType::ChildWorkflowInstanceCreated(wire::ChildWorkflowInstanceCreatedEvent {
            instance_id: if child.instance_id.is_empty() {
                child_id(&self.scope.key.id, id)
            } else {
                child.instance_id
            },
            name: child.name,
            version: child.version,
            input: child.input,
            parent_trace_context: self.trace.clone(),
            rerun_parent_instance_info: None,
            history_propagation_scope: child.history_propagation_scope,
            retry_parent_instance_info: child.retry_parent_instance_info,
        })
    }

    fn child_start(
        &self,
        id: i32,
        child: &wire::ChildWorkflowInstanceCreatedEvent,
        is_unique: bool,
    ) -> InstanceOperation {
        let key = &self.scope.key;
        let parent_instance = self
            .history
            .events()
            .iter()
            .find_map(as_start)
            .map(|parent_start| wire::ParentInstanceInfo {
                task_scheduled_id: id,
                name: Some(parent_start.name.clone()),
                version: parent_start.version.clone(),
                workflow_instance: parent_start.workflow_instance.clone(),
                app_id: Some(key.app.to_string()),
                app_namespace: Some(key.namespace.to_string()),
            });

        let event = wire::ExecutionStartedEvent {
            name: child.name.clone(),
            version: child.version.clone(),
            input: child.input.clone(),
            parent_instance,
            parent_trace_context: self.trace.clone(),
            ..Default::default()
        };
        let scope = child.history_propagation_scope();
        let propagated = self.history.propagate(&key.app, scope, Some(id));
        start_operation(event, propagated, is_unique)
    }

    fn detached_start(&self, detached: wire::CreateDetachedWorkflowAction) -> InstanceOperation {
        let event = wire::ExecutionStartedEvent {
            name: detached.name,
            version: detached.version,
            input: detached.input,
            scheduled_start_timestamp: detached.scheduled_start_timestamp,
            tags: detached.tags,
            parent_trace_context: detached.parent_trace_context.or_else(|| self.trace.clone()),
            ..Default::default()
        };
        start_operation(event, None, false)
    }
}

/// Builds the event for the result of an activity or a child.
pub(crate) fn result_event(
    task: &HistoryEvent,
    output: Option<String>,
    failure: Option<TaskFailureDetails>,
) -> EventType {
    let task_scheduled_id = task.event_id;
    let Some(EventType::TaskScheduled(activity)) = &task.event_type else {
        return if failure.is_some() {
            let failed = wire::ChildWorkflowInstanceFailedEvent {
                task_scheduled_id,
                failure_details: failure,
            };
            EventType::ChildWorkflowInstanceFailed(failed)
        } else {
            let completed = wire::ChildWorkflowInstanceCompletedEvent {
                task_scheduled_id,
                result: output,
            };
            EventType::ChildWorkflowInstanceCompleted(completed)
        };
    };

    let task_execution_id = activity.task_execution_id.clone();
    if failure.is_some() {
        EventType::TaskFailed(wire::TaskFailedEvent {
            task_scheduled_id,
            failure_details: failure,
            task_execution_id,
        })
    } else {
        EventType::TaskCompleted(wire::TaskCompletedEvent {
            task_scheduled_id,
            result: output,
            task_execution_id,
        })
    }
}

/// Builds the router of the event for the result of a task. As in Dapr, that of an activity is a
/// copy, and that of a child leads from the child's app to the parent's.
pub(crate) fn result_router(task: &HistoryEvent) -> Option<TaskRouter> {
    let mut router = task.router.clone()?;
    if let Some(EventType::ChildWorkflowInstanceCreated(_)) = task.event_type {
        let parent_app = std::mem::replace(&mut router.source_app_id, target_app(task).to_owned());
        router.target_app_id = Some(parent_app);
    }
    Some(router)
}

/// The id of a child that its parent has not named.
pub(crate) fn child_id(parent: &str, action_id: i32) -> String {
    format!("{parent}:{action_id:04x}")
}

fn start_operation(
    event: wire::ExecutionStartedEvent,
    propagated: Option<wire::PropagatedHistory>,
    is_unique: bool,
) -> InstanceOperation {
    InstanceOperation::Start(Box::new(InstanceStart {
        event,
        propagated,
        is_unique,
        is_from_workflow: true,
        ..Default::default()
    }))
}

/// Returns the router inside an activity or child action, used if the action has no outer one.
fn inner_router(action: &Action) -> Option<TaskRouter> {
    if let Action::ScheduleTask(wire::ScheduleTaskAction { router, .. })
    | Action::CreateChildWorkflow(wire::CreateChildWorkflowAction { router, .. }) = action
    {
        return router.clone();
    }
    None
}

fn timer_created(
    wire::CreateTimerAction {
        fire_at,
        name,
        origin,
    }: wire::CreateTimerAction,
) -> EventType {
    use wire::create_timer_action::Origin as ActionOrigin;
    use wire::timer_created_event::Origin;

    let origin = origin.map(|origin| match origin {
        ActionOrigin::CreateTimer(origin) => Origin::CreateTimer(origin),
        ActionOrigin::ExternalEvent(origin) => Origin::ExternalEvent(origin),
        ActionOrigin::ActivityRetry(origin) => Origin::ActivityRetry(origin),
        ActionOrigin::ChildWorkflowRetry(origin) => Origin::ChildWorkflowRetry(origin),
    });
    EventType::TimerCreated(wire::TimerCreatedEvent {
        fire_at,
        name,
        origin,
        rerun_parent_instance_info: None,
    })
}
