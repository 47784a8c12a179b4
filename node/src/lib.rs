//! Callboard: one binary that turns machines into a cluster of virtual actors and invocable
//! services.
//!
//! This crate is the program. It exports [`main`], and [`run_node`] for the simulation. `cli`
//! reads commands, flags and files, and runs the commands that talk to a node. `boot` starts and
//! ends a node. The parts of a node are crates of their own; `ARCHITECTURE.md` draws them, and the
//! path of a call through them.
//!
//! # Start and stop
//!
//! `boot.rs` and `boot/stop.rs` define the order of startup and shutdown. On shutdown, another
//! process takes over the shared store, the node reports that it is stopping, running turns end,
//! activations get their `DELETE`, the app exits while the node still serves it, and connections
//! close. Then the node stops its tasks and groups, flushes, and releases the directory lock.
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
