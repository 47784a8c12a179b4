//! Continues a cluster after nodes were lost for good, and with them the majority of some groups.
//!
//! An operator asks one node for it. That node asks all others what they have (`coordinator`,
//! `losses`), and sends the same recovery to every node that is left. Each writes it to its data
//! directory (`proposal`) and starts again. At that start each group without a majority continues
//! with its latest copy. Then one node removes the lost nodes from the placement table and the
//! registry (`settle`), and the planner gives the groups new replicas as usual.
//!
//! # Why there are never two histories
//!
//! The lost nodes may be alive behind a broken network. They have the old recovery generation: a
//! node that has taken part in the recovery refuses them, and a node that meets a higher generation
//! than its own stops (`generation`) and does not start again. Two independent recoveries have
//! different generations, because each takes the time at which it begins.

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
