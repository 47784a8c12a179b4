//! Brings turns and activities from the owner of an instance to a worker, on this node or another.
//!
//! ```text
//! owner ── dispatch.rs     chooses a worker, cuts the delta, and tries again until the work is done
//! worker's node
//!          intake.rs       checks the access policy, and waits a moment for room
//!          limits.rs       counts for the limits of the app, together with its other nodes
//!          streams.rs      gives the item to a stream, and finds it again for its response
//!          offers.rs       tells all owners of the streams, and of lost activities
//! ```
//!
//! The response to a turn is the response of the owner's call. The call for an activity ends when a
//! worker has it, so long activities occupy nothing on a link. The worker's node sends the result
//! to whichever node then owns the instance.

mod claims;
mod context;
mod dispatch;
mod handle;
mod intake;
mod limits;
mod metrics;
mod offers;
mod streams;

pub use callboard_workflow_core::workers::{WorkKind, WorkerDirectory};
pub use context::WorkersContext;
pub use dispatch::{ActivityStart, DispatchError};
pub use handle::{ActivityResult, Workers};
pub use streams::{TooManyWorkers, WorkItems};

#[cfg(test)]
mod tests;
