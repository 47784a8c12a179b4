//! Workflows of all kinds during faults, and the check of what becomes of them. The simulation and
//! `make faults` share it.
//!
//! ```text
//!   kinds    the workflows, and the output that each must have
//!   load     clients and workers, and the check at the end
//!   ledger   what they have seen, and the rules that hold for it
//! ```
//!
//! Everything runs on the caller's runtime and draws no random number, so a seed of the simulation
//! decides all of it.

mod kinds;
mod ledger;
mod load;

pub use load::WorkflowLoad;
