//! Recovers a cluster after nodes were permanently lost, and with them the majority of some groups.
//!
//! An operator requests the recovery on one node. That node fetches the reports of all others
//! (`coordinator`, `losses`), and sends the same recovery to every surviving node. Each writes it
//! to its data directory (`proposal`) and restarts. At that start each group without a majority
//! continues with its most recent replica. Then one node removes the lost nodes from the placement
//! table and the list of nodes (`settle`), and the planner gives the groups new replicas as usual.
//!
//! # Why there are never two histories
//!
//! The lost nodes may be alive behind a broken network. Each recovery raises a number, the
//! *recovery generation*, which nodes keep on disk (`marks`). The lost nodes have the old one: a
//! node that has taken part in the recovery refuses them, and a node that sees a higher generation
//! than its own stops (`generation`) and does not start again. Two independent recoveries have
//! different generations, because each uses the time at which it begins.

mod coordinator;
mod error;
mod generation;
mod losses;
mod marks;
mod proposal;
mod settle;

pub(crate) use coordinator::RecoveryCoordinator;
pub use error::Error;
pub(crate) use generation::follow_generation;
pub use losses::RecoveryLosses;
pub(crate) use losses::losses;
pub(crate) use marks::RecoveryMarks;
pub(crate) use proposal::RecoveryParticipant;
pub(crate) use settle::finish;

#[cfg(test)]
mod tests;
