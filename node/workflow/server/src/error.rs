//! Why an operation on an instance has failed.

use callboard_actors::owner::Error as OwnerError;
use callboard_types::{ActorKey, ErrorClass};
use callboard_workflow_core::refusal::InstanceRefusal;
use callboard_workflow_core::rows::DamagedInstance;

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
}

impl From<DamagedInstance> for Error {
    fn from(damage: DamagedInstance) -> Self {
        Self::Actors(OwnerError::Storage(damage.to_string()).into())
    }
}

/// Names a damaged instance, because a list or a tree has many.
pub(crate) fn damaged(ActorKey { actor_type, actor_id, .. }: &ActorKey) -> OwnerError {
    OwnerError::Storage(format!("'{actor_id}' of {actor_type}: {DamagedInstance}; restore it, or purge it by force"))
}
