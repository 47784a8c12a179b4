//! The rules for workers: the SDKs inside apps, which replay turns and run activities. Each worker
//! holds a gRPC *stream* to its node, and an *item* is one turn or activity sent over it.
//!
//! | type | what it decides |
//! |---|---|
//! | [`WorkerDirectory`] | which streams of the cluster may get an item, and in which order |
//! | [`WarmHistories`] | how much of a history a stream already has |
//! | [`ConcurrencyLedger`] | whether a limit of the app lets an item begin |
//! | [`WorkTable`] | which stream of a node has capacity, and to which item a response belongs |

mod concurrency;
mod directory;
mod histories;
mod identity;
mod table;

pub use concurrency::{ConcurrencyLedger, LimitClass, LimitScope, LimitTicket};
pub use directory::{WorkerAddress, WorkerDirectory, WorkerOffer, WorkersVersion};
pub use histories::WarmHistories;
pub use identity::{ResponseKey, WorkId, WorkKind, WorkerTraits};
pub use table::{ResponseMatch, TURN_TIMEOUT, WorkTable};

#[cfg(test)]
mod routing_test;
#[cfg(test)]
mod table_test;
