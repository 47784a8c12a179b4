//! A workload that runs all kinds of workflows during faults and verifies their outcome. The
//! simulation and `make faults` share it.
//!
//! - `kinds`: the workflows and their expected outputs.
//! - `load`: the clients, the workers and the final check.
//! - `ledger`: their observations, and the invariants that those must satisfy.
//!
//! Everything runs on the caller's runtime and draws no random number, so the simulation's seed
//! determines all of it.

mod kinds;
mod ledger;
mod load;

pub use load::WorkflowLoad;
