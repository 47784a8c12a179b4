//! Decides how many threads run the tasks of a node.
//!
//! Each hop from one thread to another costs a wake-up, and tokio wakes a second thread whenever a
//! task makes two others ready. So more threads than the work needs make each call slower and more
//! expensive. Syncs of the log, compactions and heavy computations have threads of their own.
//!
//! # The tasks of one turn
//!
//! This turn writes state on three nodes, and arrives at another node than its owner. Each name is a
//! task. `=>` crosses a socket, and `~>` goes to another thread; both wake a thread. `->` is a
//! channel between two tasks, which wakes none if the node has one worker thread.
//!
//! ```text
//! entrance   client => connection -> link => owner
//! owner      link -> peer-call => app
//! owner      app => connection -> proposal queue -> Raft core ~> log-writer ~> Raft core
//!                                                            -> replication -> link => follower
//! follower   link -> Raft core ~> log-writer ~> Raft core -> peer-call -> link => owner
//! owner      link -> replication -> Raft core -> state machine -> connection => app
//! owner      app => peer-call -> link => entrance
//! entrance   link -> connection => client
//! ```
//!
//! A link is three tasks: that of hyper for the socket, a reader and a writer. Router, mailbox, fence
//! and the HTTP client have no task. They run in that of the request.

use std::time::Duration;

use anyhow::Context;
use callboard_config::{Config, NodeRole};
use callboard_os::env::ProcessEnv;
use callboard_types::GatewayRole;
use tokio::runtime::{Builder, Runtime};

use super::usage_errors::UsageErrors;

/// The environment variable with which the user sets the number of worker threads.
const THREADS_VARIABLE: &str = "TOKIO_WORKER_THREADS";
const MAX_WORKER_THREADS: usize = 1_024;
/// With fewer CPUs than this, a node leaves all but one to its app and to its own other threads.
const MIN_CPUS_TO_SHARE: usize = 4;

/// The maximum number of threads for blocking work. During a write stall of the store, each
/// partition may wait on one of them.
const MAX_BLOCKING_THREADS: usize = 64 + callboard_types::MAX_PARTITIONS as usize;
/// How long such a thread waits for more work. It is shorter than the time between two checks of
/// the node's files and disk. Otherwise these checks would keep idle threads alive.
const BLOCKING_THREAD_KEEP_ALIVE: Duration = Duration::from_millis(400);
/// The same in a sidecar. Its only check, that of its files, keeps one thread and starts no new one.
const SIDECAR_THREAD_KEEP_ALIVE: Duration = Duration::from_millis(1_200);

/// What a node does beside its app, as far as it decides about its threads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeWorkload {
    /// It passes on the calls of one app, and stores nothing.
    Sidecar,
    /// It has an app, and may store replicas.
    StorageWithApp,
    /// It serves the whole cluster: a storage node without an app, or an ingress.
    Shared,
}

impl NodeWorkload {
    pub fn from_config(config: &Config) -> Self {
        let is_ingress = config.ingress.port.is_some() || config.ingress.tls_port.is_some();
        let is_gateway = config.role == Some(NodeRole::Gateway);

        match config.enrolled_role() {
            _ if is_ingress => Self::Shared,
            Some(GatewayRole::Ingress) => Self::Shared,
            Some(GatewayRole::Sidecar) => Self::Sidecar,
            None if config.app.is_none() => Self::Shared,
            None if is_gateway => Self::Sidecar,
            None => Self::StorageWithApp,
        }
    }

    /// Returns the number of worker threads for a process that may use `cpus` CPUs.
    pub fn worker_threads(self, cpus: usize) -> usize {
        match self {
            Self::Sidecar => 1,
            Self::StorageWithApp if cpus < MIN_CPUS_TO_SHARE => 1,
            Self::StorageWithApp | Self::Shared => cpus,
        }
    }
}

/// Builds the runtime of a node. `threads` is the number of worker threads that the user has set.
///
/// Even with one thread it is of the multi-threaded kind: only that can hand its tasks to another
/// thread while a write waits for the store.
pub fn node_runtime(threads: Option<usize>, workload: NodeWorkload) -> anyhow::Result<Runtime> {
    let cpus = std::thread::available_parallelism().map_or(1, usize::from);
    let threads = threads.unwrap_or(workload.worker_threads(cpus));
    let keep_alive = match workload {
        NodeWorkload::Sidecar => SIDECAR_THREAD_KEEP_ALIVE,
        NodeWorkload::StorageWithApp | NodeWorkload::Shared => BLOCKING_THREAD_KEEP_ALIVE,
    };

    Builder::new_multi_thread()
        .enable_all()
        .thread_name("callboard")
        .worker_threads(threads)
        .max_blocking_threads(MAX_BLOCKING_THREADS)
        .thread_keep_alive(keep_alive)
        .build()
        .context("cannot start the runtime")
}

/// Builds the runtime of a command that is not a node. By default it has a thread for each CPU.
pub fn command_runtime(env: &ProcessEnv) -> anyhow::Result<Runtime> {
    node_runtime(configured_threads(env)?, NodeWorkload::Shared)
}

/// Returns the number of worker threads that the user has set. tokio would read the variable by
/// itself, but panic if it is invalid.
pub fn configured_threads(env: &ProcessEnv) -> Result<Option<usize>, UsageErrors> {
    let Some(value) = env.get(THREADS_VARIABLE) else {
        return Ok(None);
    };
    if let Ok(threads @ 1..=MAX_WORKER_THREADS) = value.parse() {
        return Ok(Some(threads));
    }

    let mut errors = UsageErrors::default();
    errors.add(
        format!("{THREADS_VARIABLE}={value}"),
        format!("give a number from 1 to {MAX_WORKER_THREADS}"),
    );
    Err(errors)
}

#[cfg(test)]
mod tests {
    use callboard_os::program_name::ProgramName;

    use super::*;
    use crate::cli::flags::FlagValues;
    use crate::cli::resolve::resolve;

    /// Returns the threads of a node with these flags on machines with 2 and with 16 CPUs.
    fn threads(flags: &[(&'static str, &str)]) -> [usize; 2] {
        let mut given = FlagValues::default();
        for (name, value) in flags {
            given.set(name, *value);
        }
        let env = ProcessEnv::from([("HOME", "/home/u")]);
        let launch = resolve(given, &env, ProgramName::Callboard, None)
            .unwrap_or_else(|errors| panic!("{errors}"));

        [2, 16].map(|cpus| NodeWorkload::from_config(&launch.config).worker_threads(cpus))
    }

    #[test]
    fn only_a_node_that_serves_the_cluster_takes_every_cpu() {
        let app = ("app-port", "8080");
        let gateway = ("role", "gateway");

        assert_eq!(threads(&[app, gateway]), [1, 1]);
        assert_eq!(threads(&[app]), [1, 16]);
        assert_eq!(threads(&[("role", "storage")]), [2, 16]);
        assert_eq!(threads(&[app, gateway, ("ingress-port", "8000")]), [2, 16]);
    }

    #[test]
    fn the_variable_sets_the_threads_or_is_an_error() {
        let workers = |value: &str| {
            let env = ProcessEnv::from([("HOME", "/home/u"), (THREADS_VARIABLE, value)]);
            let launch = resolve(FlagValues::default(), &env, ProgramName::Callboard, None).ok()?;
            let runtime = node_runtime(launch.worker_threads, NodeWorkload::Sidecar).unwrap();
            Some(runtime.metrics().num_workers())
        };

        assert_eq!(["3", ""].map(workers), [Some(3), Some(1)]);
        assert_eq!(["0", "-1", "abc", "1025"].map(workers), [None; 4]);
    }
}
