//! The requests of clients, workers and other instances to a workflow instance.
//!
//! Requests between instances are stored in the sender's outbox, so a protobuf tag must never
//! change its meaning.

use std::time::Duration;

use callboard_policy::workflow::WorkflowRetention;
use callboard_proto::taskhub::{
    EventRaisedEvent, ExecutionResumedEvent, ExecutionStartedEvent, ExecutionSuspendedEvent,
    ExecutionTerminatedEvent, HistoryEvent, OrchestrationStatus, PropagatedHistory,
    TaskFailureDetails,
};

use crate::events::is_terminal;

/// A request that changes an instance.
#[derive(Clone, PartialEq, prost::Message)]
pub struct InstanceChange {
    /// A random id that stays the same in each retry of the request.
    #[prost(fixed64, tag = "1")]
    pub id: u64,
    /// Whether the status of the instance may refuse the request.
    #[prost(enumeration = "Insistence", tag = "2")]
    pub insistence: i32,
    /// If set, the request is only for a child of this execution. Another instance may have taken
    /// the child's id.
    #[prost(string, optional, tag = "3")]
    pub parent_execution: Option<String>,
    /// The retention setting of the instance's app, if a node of that app sends the request.
    #[prost(message, optional, tag = "4")]
    pub retention: Option<RetentionTimes>,
    /// The requested operation.
    #[prost(oneof = "InstanceOperation", tags = "5, 6, 7, 8, 9, 10, 11, 12, 16")]
    pub operation: Option<InstanceOperation>,
    /// What the sender has seen of the instance. A result ignores it, and a start checks it only
    /// against the execution that it would replace.
    #[prost(message, optional, tag = "13")]
    pub precondition: Option<InstancePrecondition>,
    /// Whether an operator has sent it. No access policy then restricts the request, or the
    /// terminations that follow from it.
    #[prost(bool, tag = "14")]
    pub is_from_operator: bool,
    /// The termination that is already queued behind the start of a child. The child then never
    /// runs.
    #[prost(message, optional, boxed, tag = "15")]
    pub termination: Option<Box<InstanceChange>>,
}

/// The attributes by which a search or an access policy has chosen an instance. Another instance
/// may have taken the id since then.
#[derive(Clone, PartialEq, prost::Message)]
pub struct InstancePrecondition {
    /// The name of the workflow.
    #[prost(string, tag = "1")]
    pub name: String,
    /// When the execution was accepted, in microseconds since 1970. `None`: at any time.
    #[prost(int64, optional, tag = "2")]
    pub created: Option<i64>,
}

impl InstancePrecondition {
    /// Creates a precondition that any execution of this workflow meets.
    pub fn for_workflow(name: String) -> Self {
        Self {
            name,
            created: None,
        }
    }
}

impl InstanceChange {
    /// Creates a request that is not forced, for any instance that has the id.
    pub fn new(id: u64, operation: InstanceOperation) -> Self {
        Self {
            id,
            operation: Some(operation),
            ..Self::default()
        }
    }

    /// Whether the request terminates an instance with its children.
    pub fn terminates_tree(&self) -> bool {
        self.termination.is_some()
            || matches!(&self.operation, Some(InstanceOperation::Terminate(event)) if event.recurse)
    }

    /// The id of the task in the parent's history, and the parent's execution, if this starts a
    /// child.
    pub fn child_task(&self) -> Option<(i32, &str)> {
        let Some(InstanceOperation::Start(start)) = &self.operation else {
            return None;
        };
        let parent = start.event.parent_instance.as_ref()?;
        Some((
            parent.task_scheduled_id,
            parent.workflow_instance.as_ref()?.execution_id.as_deref()?,
        ))
    }
}

/// The response to a request that is not refused. It may be sent only after the next commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChangeResponse {
    /// The request has taken effect, or needs none.
    Done,
    /// The start would replace an execution that has children. The sender must check that none of
    /// them runs, and repeat the request. So no instance ever waits for another one.
    CheckChildren,
}

/// The kinds of an [`InstanceChange`].
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum InstanceOperation {
    /// Creates the instance, or replaces one that has ended.
    #[prost(message, tag = "5")]
    Start(Box<InstanceStart>),
    /// Creates the instance with the beginning of another one's history.
    #[prost(message, tag = "6")]
    Rerun(InstanceRerun),
    /// Adds an external event.
    #[prost(message, tag = "7")]
    Raise(EventRaisedEvent),
    /// Tells the worker to take no further step.
    #[prost(message, tag = "8")]
    Suspend(ExecutionSuspendedEvent),
    /// Ends a suspension.
    #[prost(message, tag = "9")]
    Resume(ExecutionResumedEvent),
    /// Ends the instance without a worker.
    #[prost(message, tag = "10")]
    Terminate(ExecutionTerminatedEvent),
    /// Deletes the instance. If it runs and the reach is recursive, its children are terminated.
    #[prost(enumeration = "TreeReach", tag = "11")]
    Purge(i32),
    /// Gives an activity or a child its result.
    #[prost(message, tag = "12")]
    Finish(TaskResult),
    /// Records that a rerun has made the copy with this id.
    #[prost(string, tag = "16")]
    RecordCopy(String),
}

/// How a rerun begins.
#[derive(Clone, PartialEq, prost::Message)]
pub struct InstanceRerun {
    /// The history up to the task that runs again.
    #[prost(message, repeated, tag = "1")]
    pub events: Vec<HistoryEvent>,
    /// Whether the turn of that task had more actions, which a worker must give again.
    #[prost(bool, tag = "2")]
    pub needs_turn: bool,
    /// The external events that the copy gets again, in the order of their arrival.
    #[prost(message, repeated, tag = "3")]
    pub kept_events: Vec<EventRaisedEvent>,
}

/// How an instance begins.
#[derive(Clone, PartialEq, prost::Message)]
pub struct InstanceStart {
    /// The start event. The instance adds the ids of its execution and its span.
    #[prost(message, required, tag = "1")]
    pub event: ExecutionStartedEvent,
    /// The history that the parent propagates.
    #[prost(message, optional, tag = "2")]
    pub propagated: Option<PropagatedHistory>,
    /// Whether to refuse to replace an instance that has ended.
    #[prost(bool, tag = "3")]
    pub is_unique: bool,
    /// Whether an outbox sends the request, so it may come again much later.
    #[prost(bool, tag = "4")]
    pub is_from_workflow: bool,
    /// The execution of which the sender has verified that no descendant runs.
    #[prost(string, tag = "5")]
    pub checked_execution: String,
}

/// The result of an activity or a child.
#[derive(Clone, PartialEq, prost::Message)]
pub struct TaskResult {
    /// The execution that has the task.
    #[prost(string, tag = "1")]
    pub execution_id: String,
    /// The id of its action.
    #[prost(int32, tag = "2")]
    pub task_id: i32,
    /// The app that has run the task.
    #[prost(string, tag = "3")]
    pub app: String,
    /// The id of the child, or `None` for an activity.
    #[prost(string, optional, tag = "4")]
    pub child_id: Option<String>,
    /// The output. It is ignored if there is a failure.
    #[prost(string, optional, tag = "5")]
    pub output: Option<String>,
    /// The failure, or `None` if the task has succeeded.
    #[prost(message, optional, tag = "6")]
    pub failure: Option<TaskFailureDetails>,
}

/// For how many milliseconds an app keeps instances after their end. `None`: for ever.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct RetentionTimes {
    #[prost(uint64, optional, tag = "1")]
    completed: Option<u64>,
    #[prost(uint64, optional, tag = "2")]
    failed: Option<u64>,
    #[prost(uint64, optional, tag = "3")]
    terminated: Option<u64>,
}

impl RetentionTimes {
    pub(crate) fn for_status(self, status: OrchestrationStatus) -> Option<Duration> {
        let times = [
            (OrchestrationStatus::Completed, self.completed),
            (OrchestrationStatus::Failed, self.failed),
            (OrchestrationStatus::Terminated, self.terminated),
        ];
        let (_, millis) = times.into_iter().find(|(end, _)| *end == status)?;
        millis.map(Duration::from_millis)
    }
}

impl From<WorkflowRetention> for RetentionTimes {
    fn from(
        WorkflowRetention {
            completed,
            failed,
            terminated,
        }: WorkflowRetention,
    ) -> Self {
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        Self {
            completed: completed.map(millis),
            failed: failed.map(millis),
            terminated: terminated.map(millis),
        }
    }
}

/// Whether the state of an instance comes with input, output and custom status.
#[derive(Debug, Clone, Copy, PartialEq, Eq, prost::Enumeration)]
pub enum Payloads {
    /// They are left out.
    Without = 0,
    /// They are included.
    With = 1,
}

/// What a client waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, prost::Enumeration)]
pub enum AwaitedStatus {
    /// Any status but `PENDING`.
    Started = 0,
    /// `COMPLETED`, `FAILED` or `TERMINATED`.
    Ended = 1,
}

impl AwaitedStatus {
    /// Whether the wait ends at this status.
    pub fn is_reached(self, status: OrchestrationStatus) -> bool {
        match self {
            Self::Started => status != OrchestrationStatus::Pending,
            Self::Ended => is_terminal(status),
        }
    }
}

/// Which instances a termination or a purge reaches.
#[derive(Debug, Clone, Copy, PartialEq, Eq, prost::Enumeration)]
pub enum TreeReach {
    /// Only the one that is named.
    Alone = 0,
    /// The instance and its children at any depth, but no detached workflow.
    Recursive = 1,
}

/// Whether the status of an instance may refuse a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, prost::Enumeration)]
pub enum Insistence {
    /// A stalled instance refuses it, and one that runs refuses a purge.
    Normal = 0,
    /// The status does not matter.
    Forced = 1,
}
