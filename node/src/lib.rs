//! Callboard: one binary that turns machines into a cluster of virtual actors and invocable
//! services.
//!
//! This crate is the program. It hands out [`main`], and [`run_node`] for the simulation. `cli`
//! reads commands, flags and files, and runs the commands that talk to a node. `boot` starts and
//! ends a node. The parts of a node are crates of their own; `ARCHITECTURE.md` draws them, and the
//! way of a call through them.
//!
//! # Start and stop
//!
//! `boot.rs` is the order of the start and of the end, with `boot/stop.rs`: another process takes
//! the shared store, the node reports that it stops, running turns end, activations get their
//! `DELETE`, the app ends while the node still answers it, connections close. Then tasks, groups,
//! flush, directory lock.
//!
//! # Guarantees
//!
//! - An instance that is not ready gets no invocation while a ready one serves
//!   (`boot/readiness.rs`; `node/blocks/invoke/src/remote.rs`, `choose`).
//! - The chart's secrets are generated once, and no rendering has one
//!   (`cli/kubernetes/provisioner.rs`).

// The future of a connection contains the futures of all handlers. Its layout is deeper than the
// default limit.
#![recursion_limit = "256"]

mod boot;
mod cli;
#[doc(hidden)]
pub mod fuzzing;

use std::ffi::OsString;

use callboard_base::tasks::ShutdownSignal;
pub use cli::main;

/// Runs the node of a command line of `daprd` on the caller's runtime, and returns its exit code.
/// Unlike [`main`], it sets up no log and no signals, and does not end the process. So one process
/// can run many nodes.
///
/// # Errors
///
/// The command line is wrong, or the node cannot start.
pub async fn run_node(argv: Vec<OsString>, shutdown: ShutdownSignal) -> anyhow::Result<u8> {
    boot::run(cli::prepare_from(&argv)?, shutdown).await
}
