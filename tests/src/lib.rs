//! The test harness: the real binary as a process, a scriptable app on a real socket, and
//! plain clients.
//!
//! Everything here looks at Callboard from outside: a command line, sockets, files and signals. The
//! harness does not link the product (the definitions of the gRPC API are not part of it), so a
//! test that passes says something about the program that a user runs. A test always waits for an
//! event, with a bound ([`wait::eventually`]). Only two waits have a fixed length: those that show
//! that something does *not* happen ([`wait::stays`]), and those of an app that is slow on purpose
//! ([`wait::busy`]).
//!
//! - Nodes: `binary`, `node`, `cluster`, `lan`, `chart`, `ingress` and `registry`.
//! - Apps and clients: `app`, `http`, `grpc`, `raw`, `tls`, `websocket`, `nacos` and `workflows`.
//! - Workloads and checks: `events`, `retries`, `workflow_load`, `together`, `backups` and `docs`.
//! - Processes, ports and time: `process`, `reaper`, `logs`, `ports`, `slots`, `wait`,
//!   `time_limit` and `faketime`.

#![allow(
    missing_docs,
    clippy::missing_errors_doc,
    reason = "only tests use this crate"
)]

pub mod app;
pub mod backups;
pub mod binary;
pub mod chart;
pub mod cluster;
pub mod docs;
pub mod enrolment;
pub mod events;
pub mod faketime;
pub mod grpc;
pub mod http;
pub mod ingress;
pub mod lan;
mod logs;
pub mod nacos;
pub mod node;
pub mod ports;
pub mod process;
pub mod raw;
pub mod reaper;
pub mod registry;
pub mod retries;
pub mod slots;
pub mod time_limit;
pub mod tls;
pub mod together;
pub mod wait;
pub mod websocket;
pub mod workflow_load;
pub mod workflows;

use std::sync::OnceLock;

/// Returns the runtime for tasks that must outlive one test function, such as apps shared by
/// several tests.
pub fn background() -> &'static tokio::runtime::Handle {
    static RUNTIME: OnceLock<tokio::runtime::Runtime> = OnceLock::new();
    RUNTIME
        .get_or_init(|| {
            tokio::runtime::Builder::new_multi_thread()
                .worker_threads(2)
                .thread_name("background")
                .enable_all()
                .build()
                .expect("start the background runtime")
        })
        .handle()
}
