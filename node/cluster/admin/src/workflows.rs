//! Responses of the cluster API about workflows: the instances, their histories, and what each
//! waits for.
//!
//! The read-only token of the reader role gives access to inputs, outputs and errors, as it does to
//! state. Long ones are truncated, and end with an ellipsis. Times are RFC 3339.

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

/// The result of a purge.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct PurgedWorkflows {
    /// The ids of the deleted instances. Their children are deleted with them.
    pub purged: Vec<String>,
    /// The id and the reason for each instance that was not deleted.
    pub failed: Vec<String>,
    /// The cursor of the next page, or `None` on the last page.
    pub next: Option<String>,
}
