//! Responses of the cluster API about workflows: the instances, their histories, and what each
//! waits for.
//!
//! The read-only token of the reader role gives access to inputs, outputs and errors, as it does to
//! state. Long ones are truncated, and end with an ellipsis; a route of its own returns them
//! in full. Times are RFC 3339.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The status of an instance.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "UPPERCASE")]
pub enum WorkflowPhase {
    /// No worker has run it yet.
    #[default]
    Pending,
    /// The instance is executing, or waits for a result, a timer or an event.
    Running,
    /// The instance waits until it is resumed.
    Suspended,
    /// No worker can continue it.
    Stalled,
    /// The instance has returned its output.
    Completed,
    /// The instance has ended with an error.
    Failed,
    /// A client or its parent has ended it.
    Terminated,
}

impl WorkflowPhase {
    /// All phases, with the terminal ones last.
    pub const ALL: [Self; 7] = [
        Self::Pending,
        Self::Running,
        Self::Suspended,
        Self::Stalled,
        Self::Completed,
        Self::Failed,
        Self::Terminated,
    ];

    /// Returns the name used in Dapr's API and in this one.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Pending => "PENDING",
            Self::Running => "RUNNING",
            Self::Suspended => "SUSPENDED",
            Self::Stalled => "STALLED",
            Self::Completed => "COMPLETED",
            Self::Failed => "FAILED",
            Self::Terminated => "TERMINATED",
        }
    }

    /// Parses a [`name`](Self::name), ignoring case.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|phase| phase.name().eq_ignore_ascii_case(name))
    }

    /// Whether the instance takes no further step.
    pub const fn has_ended(self) -> bool {
        matches!(self, Self::Completed | Self::Failed | Self::Terminated)
    }
}

/// One page of instances, the newest first. It may be short or empty, and still have a `next`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct WorkflowPage {
    /// The instances, including child workflows.
    pub instances: Vec<WorkflowLine>,
    /// The cursor of the next page, or `None` on the last page.
    pub next: Option<String>,
}

/// An instance in a list.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct WorkflowLine {
    /// The namespace of its app.
    pub namespace: String,
    /// The app whose workers run it.
    pub app: String,
    /// The instance id, which is unique within the app.
    pub id: String,
    /// The name of the workflow.
    pub name: String,
    /// The runtime status.
    pub status: WorkflowPhase,
    /// When its start was accepted.
    pub created_at: String,
    /// When it took its last step.
    pub updated_at: String,
    /// The custom status that the workflow has set.
    pub custom_status: Option<String>,
    /// The message of the error with which it has failed.
    pub failure: Option<String>,
    /// Why it is blocked: it is stalled, or has work for an app that has no worker. Only a search
    /// with `diagnose` sets this.
    pub blocked: Option<String>,
}

/// The number of instances with each status.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct WorkflowCounts {
    /// One count for each status.
    pub counts: Vec<WorkflowCount>,
}

/// The number of instances with one status.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct WorkflowCount {
    /// The status.
    pub status: WorkflowPhase,
    /// How many instances have it.
    pub count: u64,
    /// Whether counting has stopped at a limit, so that there may be more.
    pub is_lower_bound: bool,
}

/// One instance, with a page of its history.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct WorkflowDetails {
    /// The summary that lists show.
    pub instance: WorkflowLine,
    /// One sentence on what it waits for. `None` if it has ended, and has nothing left to deliver.
    pub waiting: Option<String>,
    /// Whether it is stalled, has work for an app that has no worker, or waits for a lost child.
    pub is_blocked: bool,
    /// The parent instance, if this is a child workflow.
    pub parent: Option<WorkflowAddress>,
    /// The input of the instance.
    pub input: Option<String>,
    /// The output of the instance.
    pub output: Option<String>,
    /// The type, the message, the stack trace and the causes of its error.
    pub error: Option<String>,
    /// One page of the history, oldest first.
    pub events: Vec<WorkflowEventLine>,
    /// One page of the steps, oldest first, if the request asks for them.
    pub steps: Vec<WorkflowStepLine>,
    /// The milliseconds from its first event to its end, or to now if it has not ended.
    pub duration_ms: f64,
    /// The cursor of the next page of its history, or `None` on the last page.
    pub next: Option<String>,
}

/// Names an instance within a namespace.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct WorkflowAddress {
    /// The app whose workers run it.
    pub app: String,
    /// The instance id, which is unique within the app.
    pub id: String,
}

/// One event of a history.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct WorkflowEventLine {
    /// The turn that has stored it, from 1. `None` if it is accepted, and waits for the next turn.
    pub turn: Option<u32>,
    /// The event type as `dapr workflow history` names it, such as `TaskScheduled`.
    #[serde(rename = "type")]
    pub kind: String,
    /// A readable title, such as `Activity called`. `None` if the event only marks a turn.
    pub title: Option<String>,
    /// When it happened.
    pub at: String,
    /// The number of the activity, timer or child that it begins. A rerun can begin there.
    pub step: Option<i32>,
    /// The number of the step that it ends.
    pub ends: Option<i32>,
    /// Whether the instance still waits for this step.
    pub is_open: bool,
    /// The name of the workflow, activity, timer or event.
    pub name: Option<String>,
    /// The other app that runs the step.
    pub app: Option<String>,
    /// The child, or the instance that it starts or sends an event to.
    pub instance: Option<WorkflowAddress>,
    /// When the timer is due.
    pub fire_at: Option<String>,
    /// The status that it gives to the instance.
    pub status: Option<WorkflowPhase>,
    /// The id of the execution of the workflow or the activity.
    pub execution_id: Option<String>,
    /// The event's input, result or reason.
    pub data: Option<String>,
    /// The type and the message of its error, and further lines.
    pub error: Option<String>,
}

impl WorkflowEventLine {
    /// Returns `open` or `queued` if the instance has not dealt with the event yet.
    pub fn remark(&self) -> Option<&'static str> {
        if self.is_open {
            Some("open")
        } else if self.turn.is_none() {
            Some("queued")
        } else {
            None
        }
    }
}

/// One line of a timeline: an activity, a timer or a child with all its attempts, or an event
/// that takes no time.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct WorkflowStepLine {
    /// A readable title, such as `Activity` or `Event received`.
    pub title: String,
    /// The number of its first attempt. A rerun can begin there.
    pub step: Option<i32>,
    /// The name of the workflow, activity, timer or event.
    pub name: Option<String>,
    /// The other app that runs the step.
    pub app: Option<String>,
    /// The child of the first attempt, or the instance that it starts or sends an event to.
    pub instance: Option<WorkflowAddress>,
    /// How far it has come.
    pub state: WorkflowStepState,
    /// How many attempts have begun. An event has none.
    pub attempts: u32,
    /// When it began.
    pub at: String,
    /// The milliseconds from the first event of the instance to `at`.
    pub start_ms: f64,
    /// How long it took or has taken so far, with all attempts. `None` for an event.
    pub duration_ms: Option<f64>,
    /// When the timer or the next attempt is due, if the instance waits for that.
    pub due_at: Option<String>,
    /// The input of a step, or the data of an event.
    pub input: Option<WorkflowExcerpt>,
    /// The result of the step.
    pub output: Option<WorkflowExcerpt>,
    /// The error of the latest attempt that has failed, also if a later one has succeeded.
    pub error: Option<WorkflowExcerpt>,
}

/// How far a step has come.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum WorkflowStepState {
    /// The step has succeeded, or the event has happened.
    #[default]
    Done,
    /// The event is accepted, and waits for the next turn.
    Queued,
    /// The instance waits for the step.
    Open,
    /// The latest attempt has failed, and another one is planned.
    Retrying,
    /// The last attempt has failed.
    Failed,
    /// The instance has ended before the step.
    Abandoned,
}

/// The beginning of an input, an output or an error.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct WorkflowExcerpt {
    /// The text, which is truncated if it is long.
    pub text: String,
    /// The parameter `payload` that reads the whole text.
    pub payload: String,
}

/// The workflow workers of the cluster.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct WorkflowWorkerList {
    /// One line for each node that has had a worker, ordered by namespace, app and node.
    pub workers: Vec<WorkflowWorkerLine>,
}

/// The workers of one node.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct WorkflowWorkerLine {
    /// The namespace of their app.
    pub namespace: String,
    /// Their app.
    pub app: String,
    /// The name of the node.
    pub node: String,
    /// How many workers are connected. Each has one stream.
    pub streams: usize,
    /// The size of the largest history or activity that a worker gets.
    pub max_item_bytes: u64,
    /// The limits for workflow functions.
    pub workflow_limits: WorkflowConcurrencyLimits,
    /// The limits for activities.
    pub activity_limits: WorkflowConcurrencyLimits,
}

/// How many workflow functions or activities of an app may run at a time.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct WorkflowConcurrencyLimits {
    /// The limit at one node.
    pub per_node: Option<u32>,
    /// The limit at all nodes of the app together.
    pub global: Option<u32>,
    /// The limits for single names, at all nodes of the app together.
    pub by_name: BTreeMap<String, u32>,
}

/// What a change by filter does with each instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum BulkAction {
    /// Ends instances that have not ended, with their children.
    Terminate,
    /// Suspends pending, running and stalled instances.
    Suspend,
    /// Resumes suspended and stalled instances. An activity that has crashed its workers gets
    /// another attempt.
    Resume,
    /// Starts a copy of each failed instance. The filter may name another terminal status.
    Rerun,
    /// Deletes ended instances, with their children.
    Purge,
}

impl BulkAction {
    /// Whether the action can change an instance with this status, without force.
    pub const fn applies_to(self, status: WorkflowPhase) -> bool {
        match self {
            Self::Terminate => !status.has_ended(),
            Self::Suspend => matches!(
                status,
                WorkflowPhase::Pending | WorkflowPhase::Running | WorkflowPhase::Stalled
            ),
            Self::Resume => matches!(status, WorkflowPhase::Suspended | WorkflowPhase::Stalled),
            Self::Rerun | Self::Purge => status.has_ended(),
        }
    }

    /// Returns the verb that asks for the action, such as `Purge`.
    pub const fn verb(self) -> &'static str {
        match self {
            Self::Terminate => "Terminate",
            Self::Suspend => "Suspend",
            Self::Resume => "Resume",
            Self::Rerun => "Rerun",
            Self::Purge => "Purge",
        }
    }

    /// Returns the verb that reports the action, such as `Purged`.
    pub const fn past_tense(self) -> &'static str {
        match self {
            Self::Terminate => "Terminated",
            Self::Suspend => "Suspended",
            Self::Resume => "Resumed",
            Self::Rerun => "Reran",
            Self::Purge => "Purged",
        }
    }
}

/// The result of a change by filter, for one page of instances.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct ChangedWorkflows {
    /// The instances that were changed, or that a dry run would change.
    pub changed: Vec<ChangedWorkflow>,
    /// The id and the reason for each instance that was left out on purpose.
    pub skipped: Vec<String>,
    /// The id and the error for each instance whose change has failed.
    pub failed: Vec<String>,
    /// The cursor of the next page, or `None` on the last page.
    pub next: Option<String>,
}

/// An instance that a change by filter has reached.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct ChangedWorkflow {
    /// The id of the instance.
    pub id: String,
    /// The id of its copy, if the action is a rerun.
    pub copy: Option<String>,
}
