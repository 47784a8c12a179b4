//! `callboard-bench` measures the speed of a node, and compares it with other Dapr endpoints.
//!
//! The load generator uses only the Dapr API, and the echo app (`callboard-bench echo`) runs beside
//! any sidecar. Figures that other sidecars do not provide, such as log syncs, are left out of
//! their reports. Each run has its own warm-up and new connections. Scenarios run in the order of
//! the command line.
//!
//! [`main`] chooses what is measured: the jobs of a node beside a plain proxy (`table`), the Dapr
//! API (`dapr_api`), the service registry (`registry`), the HTTP ingress (`ingress`), pub/sub
//! (`pubsub`), workflows (`workflow`), or clusters on a slow network (`scaling`, with [`relay`]).
//! `cost` counts the work of a request instead of timing it. Each of them gets its nodes from
//! `deployment`, and stops them through `measurement`.
//!
//! `scenario` makes requests, and `load` sends them with the clients in `http` and `grpc`. `stats`,
//! `counters`, `usage` and `disk` collect the figures that `report` prints. `app` is the echo app.

// The node reads clocks and starts tasks through its own modules. This program does not need that.
#![allow(clippy::disallowed_methods)]

mod app;
mod args;
mod cluster_api;
mod cost;
mod counters;
mod dapr_api;
mod deployment;
mod disk;
mod grpc;
// Public for the tests that need a cheap client, and for the fuzz tests.
#[doc(hidden)]
pub mod http;
mod ingress;
mod load;
mod measurement;
mod nats;
mod plain_proxy;
mod program;
mod pubsub;
mod registry;
mod registry_calls;
// Public for the tests that need a slow network.
pub mod relay;
mod reminders;
mod report;
mod scaling;
mod scenario;
mod server_load;
mod stats;
mod table;
mod usage;
mod wire;
mod workflow;
mod workflow_worker;

pub use app::ACTOR_TYPE;
pub use program::main;
