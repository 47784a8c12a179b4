//! The APIs of the node: the Dapr API over HTTP and gRPC, and the cluster API.
//!
//! This crate decides what a request means, whether it is admitted, and how its response or error
//! is written. The crates below it do the work. It opens no port: the binary binds the listeners
//! and serves the handlers on them.
//!
//! - `http`, `grpc`: find the route or the method, decode the request, and encode the response.
//! - `admission`: limits and the log of calls, for both protocols.
//! - `rights`: which token may use a route.
//! - `operations`: checks, calls and Dapr's errors, for both protocols.
//! - `large_requests`: starts the handlers of large bodies in the compute pool.
//! - `statistics`, `configuration_stores`, `app_inventory`: the queries that the cluster API sends
//!   to all nodes, and their responses.
//! - `context`: the parts of the node that the operations use.
//! - `metrics`: counts responses, operations on stores, and publishes.
//!
//! While the node joins its cluster, [`startup_responder`] responds. Then the binary creates a
//! [`NodeContext`], and from it an [`HttpApi`], which hands out the handlers of the other ports:
//! [`GrpcApi`], [`RegistryApi`] and [`PublicApi`]. [`node_metrics`] adds the metrics of the whole
//! node, and [`actor_caller`] lets the ingress call actors.
//!
//! # Terms
//!
//! - A *step* of a trace is one timed part of a call on one node.
//! - In a work budget, a *step* is a unit of CPU work: about that of reading one byte.
//!
//! # Guarantees
//!
//! - An app reaches only instances of its namespace, and only as their app's policy allows
//!   (`operations/workflows/instance.rs`; `node/blocks/workflow/core/src/actions.rs`,
//!   `resolve_address`; `node/blocks/workflow/server/src/{access,workers/intake}.rs`).
//! - `partitionBy` does not change on a store with values (`operations/state/layout.rs`; for
//!   imports and restores `node/interfaces/commands/src/store_layout.rs`).
//! - A route is used only with its right, by the console too; all nodes require the operator's
//!   token if one does (`rights.rs`, `ApiRoute::right`; `node/cluster/server/src/operators.rs`;
//!   `node/interfaces/console/src/guard.rs`).
//! - A lock that has expired is not granted (`operations/locks.rs`, `may_grant`).

// The future of a request contains the futures of all handlers. Its layout is deeper than the
// default limit.
#![recursion_limit = "256"]

mod admission;
pub mod app_inventory;
pub mod configuration_stores;
mod context;
mod filtered_scan;
#[doc(hidden)]
pub mod fuzzing;
mod grpc;
mod headers;
mod http;
mod large_requests;
mod logins;
mod metrics;
pub mod node_metrics;
mod operations;
mod rights;
mod span_tags;
pub mod startup_responder;
pub mod statistics;
mod store_layouts;
mod subscriptions;

pub use self::admission::RequestAdmission;
pub use self::context::{BuildingBlocks, NodeContext, NodePhase};
pub use self::grpc::GrpcApi;
pub use self::http::actors::actor_caller;
pub use self::http::registry::{NacosApi, RegistryApi};
pub use self::http::{HttpApi, PublicApi};
