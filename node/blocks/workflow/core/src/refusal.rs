//! Why a workflow instance refuses a request. The texts are Dapr's, because its SDKs compare them.

use std::fmt::Display;

use callboard_proto::taskhub::{OrchestrationStatus, TaskFailureDetails};
use callboard_types::ErrorClass;

use crate::events::{access_denied, failure, is_terminal};
use crate::keys::InstanceKey;
use crate::rows::CorruptInstance;

/// The error of a request that an instance has not carried out.
#[derive(Clone, PartialEq, Eq, prost::Message, thiserror::Error)]
#[error("{message}")]
pub struct InstanceRefusal {
    /// Selects the status code.
    #[prost(enumeration = "InstanceRefusalKind", tag = "1")]
    pub kind: i32,
    /// The text for the user.
    #[prost(string, tag = "2")]
    pub message: String,
}

/// The kinds of an [`InstanceRefusal`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, prost::Enumeration)]
pub enum InstanceRefusalKind {
    /// The request makes no sense, or is too large.
    Invalid = 0,
    /// No instance has the id.
    NotFound = 1,
    /// The history has no task with the id that a rerun names.
    NoSuchEvent = 2,
    /// The id is in use.
    AlreadyExists = 3,
    /// The instance has not ended.
    NotCompleted = 4,
    /// The instance is stalled in a way that lets it take this request only by force.
    Stalled = 5,
    /// The inbox or the owner's memory is full. The caller may try again.
    Busy = 6,
    /// An access policy forbids the request.
    Denied = 7,
    /// The id belongs to a different execution than the sender has seen.
    Replaced = 8,
    /// The rows of the instance cannot be loaded. The only change that it takes is a forced purge.
    Corrupt = 9,
}

impl InstanceRefusalKind {
    /// Creates a refusal of this kind.
    pub fn because(self, message: impl Display) -> InstanceRefusal {
        InstanceRefusal {
            kind: self.into(),
            message: message.to_string(),
        }
    }
}

impl InstanceRefusal {
    /// Refuses a request for an id that no instance has.
    pub fn not_found() -> Self {
        InstanceRefusalKind::NotFound.because("no such instance exists")
    }

    /// Refuses to reuse an id while a descendant of its instance runs.
    pub fn child_running(id: &str, child: &str) -> Self {
        let reason = Self::not_completed().for_child(child);
        InstanceRefusalKind::AlreadyExists
            .because(format!("cannot recreate workflow with ID '{id}': {reason}"))
    }

    /// Refuses a request because the rows of the instance cannot be loaded. The text names the
    /// instance, because a list or a tree has many.
    pub fn corrupt(InstanceKey { app, id, .. }: &InstanceKey) -> Self {
        const PURGE: &str = "`callboard workflows purge --force`";
        let reason = format!(
            "'{id}' of the app {app}: {CorruptInstance}; restore it, or purge it by force ({PURGE})"
        );
        InstanceRefusalKind::Corrupt.because(reason)
    }

    pub(crate) fn stalled() -> Self {
        InstanceRefusalKind::Stalled.because("workflow is stalled")
    }

    fn not_completed() -> Self {
        InstanceRefusalKind::NotCompleted.because("orchestration has not yet completed")
    }

    /// Checks the status for a purge that is not forced.
    ///
    /// # Errors
    ///
    /// The instance has not ended.
    pub fn check_ended(status: OrchestrationStatus) -> Result<(), Self> {
        if is_terminal(status) {
            Ok(())
        } else if status == OrchestrationStatus::Stalled {
            Err(Self::stalled())
        } else {
            Err(Self::not_completed())
        }
    }

    /// Says that this refusal is about a descendant of the instance that the request names.
    #[must_use]
    pub fn for_child(self, id: &str) -> Self {
        self.kind()
            .because(format!("child workflow '{id}': {}", self.message))
    }

    /// Converts the refusal of a child's start into the failure that its parent gets.
    pub(crate) fn into_child_failure(self) -> TaskFailureDetails {
        if self.kind() == InstanceRefusalKind::Denied {
            return access_denied();
        }
        let error_type = if self.kind() == InstanceRefusalKind::AlreadyExists {
            "WorkflowInstanceAlreadyExists"
        } else {
            "ChildWorkflowNotStarted"
        };
        TaskFailureDetails {
            is_non_retriable: false,
            ..failure(error_type, self)
        }
    }

    /// Whether the caller may try again.
    pub fn class(&self) -> ErrorClass {
        if self.kind() == InstanceRefusalKind::Busy {
            ErrorClass::Busy
        } else {
            ErrorClass::Rejected
        }
    }
}
