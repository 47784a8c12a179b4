//! The errors that callers of the actor runtime get.

use std::fmt::Debug;

use callboard_actors_core::handlers::OrphanWrite;
use callboard_machine::partition::CommandRejection;
use callboard_types::{ActorKey, ErrorClass};

use crate::protocol::owner_error::Error as OwnerError;

/// Why a request about an actor failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// This node stops, and the turn would run in its app or at one of its owners. Nothing
    /// happened.
    #[error("actor runtime is closed")]
    Closed,
    /// No app hosts the type. The second field is a suffix for the message: empty, or ": " and the
    /// reason why this node's own app cannot say what it hosts.
    #[error("did not find address for actor '{0}'{1}")]
    NoHost(ActorKey, String),
    /// The app wrote state for an actor that is not active in it.
    #[error("actor instance is missing")]
    NotActive,
    /// The write may come from a handler whose turn the node has stopped waiting for. Nothing was
    /// written.
    #[error("actor instance is missing: {0}")]
    Orphan(#[from] OrphanWrite),
    /// The actor has no reminder of this name.
    #[error("actor reminder not found: {0}")]
    ReminderNotFound(String),
    /// The owner has refused the request, or was not reached in time.
    #[error(transparent)]
    Owner(#[from] OwnerError),
    /// The request cannot be sent to an app.
    #[error("{0}")]
    Invalid(String),
}

impl Error {
    /// What the caller may conclude, and whether it may retry.
    pub fn class(&self) -> ErrorClass {
        match self {
            Error::Closed | Error::NoHost(..) => ErrorClass::Busy,
            Error::NotActive
            | Error::Orphan(_)
            | Error::ReminderNotFound(_)
            | Error::Invalid(_) => ErrorClass::Rejected,
            Error::Owner(error) => error.class(),
        }
    }

    /// Whether a write was refused because a key did not have the expected revision.
    pub fn is_conflict(&self) -> bool {
        matches!(
            self,
            Error::Owner(OwnerError::Rejected(CommandRejection::Unexpected { .. }))
        )
    }
}
