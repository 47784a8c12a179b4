//! The rules for workers: the SDKs inside apps, which replay turns and run activities. Each worker
//! holds a gRPC *stream* to its node, and an *item* is one turn or activity sent over it.
//!
//! | type | what it decides |
//! |---|---|
//! | [`WorkerDirectory`] | which streams of the cluster may get an item, and in which order |
//! | [`WarmHistories`] | how much of a history a stream already has |
//! | [`ConcurrencyLedger`] | whether a limit of the app lets an item begin |
//! | [`WaitingItems`] | which item gets the next free capacity at a node |
//! | [`WorkTable`] | which stream of a node has capacity, and to which item a response belongs |
//!
//! The capacity for activities follows what the worker finishes (`window`). An activity that may
//! have crashed a worker runs alone (`isolation`).

mod concurrency;
mod directory;
mod histories;
mod identity;
mod isolation;
mod table;
mod waiting;
mod window;

pub use concurrency::{ConcurrencyLedger, LimitClass, LimitScope, LimitTicket};
pub use directory::{MAX_STREAMS, WorkerAddress, WorkerDirectory, WorkerOffer, WorkersVersion};
pub use histories::WarmHistories;
pub use identity::{
    ResponseKey, WorkDemand, WorkId, WorkKind, WorkerTraits, is_javascript, token_issuer,
};
pub use isolation::{ISOLATION_TIME, MAX_LOSSES};
pub use table::{FoundItem, LATE_REPLAY_TIMEOUT, ResponseMatch, TURN_TIMEOUT, WorkTable};
pub use waiting::{WaitingItems, WaitingKey};

#[cfg(test)]
mod routing_test;
#[cfg(test)]
mod table_test;
