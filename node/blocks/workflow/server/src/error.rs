//! Why an operation on a workflow instance has failed.

use callboard_types::ErrorClass;
use callboard_workflow_core::refusal::{InstanceRefusal, InstanceRefusalKind};
use callboard_workflow_core::rows::CorruptInstance;

/// The error of [`Workflows`](crate::Workflows).
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The instance has refused the request.
    #[error(transparent)]
    Refused(#[from] InstanceRefusal),
    /// The owner cannot be reached, or cannot read or commit.
    #[error(transparent)]
    Actors(#[from] callboard_actors::Error),
}

impl Error {
    /// Whether the request may have had an effect, and whether the caller may try again.
    pub fn class(&self) -> ErrorClass {
        match self {
            Self::Refused(refusal) => refusal.class(),
            Self::Actors(error) => error.class(),
        }
    }

    /// Whether the instance has refused the request because it is corrupt.
    pub(crate) fn is_corruption(&self) -> bool {
        self.is_refusal(InstanceRefusalKind::Corrupt)
    }

    /// Whether the instance has refused the request for this kind of reason.
    pub(crate) fn is_refusal(&self, kind: InstanceRefusalKind) -> bool {
        matches!(self, Self::Refused(refusal) if refusal.kind() == kind)
    }
}

impl From<CorruptInstance> for Error {
    fn from(corruption: CorruptInstance) -> Self {
        Self::Refused(InstanceRefusalKind::Corrupt.because(corruption))
    }
}
