//! The errors of a host. An owner gets the same error from the host on its own node and from one on
//! another node.

use std::fmt::Debug;

use callboard_app::{CallbackRefusal, Error as AppError};

/// Why a request of a turn has no response from the app.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The host does not have this activation. Nothing reached the app; the owner opens another
    /// activation.
    #[error("the host does not have this activation")]
    NotActive,
    /// The host has seen a newer epoch or activation.
    #[error("the fencing token is superseded")]
    Fenced,
    #[error("too many actors are active in this app")]
    Full,
    /// Nothing reached the app; the owner tries another host.
    #[error("the app may still have an old instance or handler of the actor")]
    Quarantined,
    /// The lease from the owner has expired. Nothing reached the app.
    #[error("the owner has not confirmed its ownership")]
    Lapsed,
    /// The app had closed its port to shut down, and ended before it responded.
    #[error("the app has shut down before the end of the turn")]
    Cut,
    /// The timer of this tick no longer exists. Nothing reached the app.
    #[error("the timer no longer exists")]
    Unwanted,
    /// The call comes from the ingress, and its method is not open to external clients. Nothing
    /// reached the app.
    #[error(transparent)]
    Callback(CallbackRefusal),
    #[error(transparent)]
    App(#[from] AppError),
}
