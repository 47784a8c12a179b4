//! Delivers turns and activities from the owner of an instance to a worker, on this node or
//! another.
//!
//! ```text
//! owner ── dispatch.rs     chooses a worker, builds the delta, and waits for capacity
//! worker's node
//!          intake.rs       checks the access policy, and waits briefly for capacity
//!          limits.rs       enforces the app's concurrency limits, together with its other nodes
//!          streams.rs      gives the item to a stream, and finds it again for its response
//!          relay.rs        sends a response that has arrived here to the node of its stream
//!          offers.rs       announces streams and lost activities to all owners
//! ```
//!
//! A worker's response to a turn travels back as the response to the owner's call. The call for an
//! activity ends as soon as a worker receives it, so long activities occupy nothing on a link. The
//! worker's node sends the result to whichever node owns the instance by then.
//!
//! `handle` is the interface of all this. `claims` keeps an activity from starting twice, `metrics`
//! counts activities, `first_stream` keeps a JavaScript worker alive, and `context` has the node
//! services that the parts share.

mod claims;
mod context;
mod dispatch;
mod first_stream;
mod handle;
mod intake;
mod limits;
mod metrics;
mod offers;
mod relay;
mod streams;

pub use callboard_workflow_core::workers::{WorkKind, WorkerDirectory};
pub(crate) use context::WorkersContext;
pub(crate) use dispatch::{ActivityAttempt, ActivityEnd, DispatchError, TurnResponse};
pub use handle::Workers;
pub(crate) use handle::{ActivityResult, TurnResponseHead};
pub(crate) use relay::RemoteItem;
pub use relay::ResponseOrigin;
pub use streams::{TooManyWorkers, WorkItems};

#[cfg(test)]
mod tests;
