//! The APIs of the node: the Dapr API over HTTP and gRPC, and the cluster API.
//!
//! This crate finds the route of a request, admits and authorizes it, and passes it to its building
//! block. It handles only the requests that concern the node itself or several blocks. It opens no
//! port: the binary binds the listeners and serves the handlers on them.
//!
//! - `apis`: the table of the Dapr APIs that the blocks bring.
//! - `http`, `grpc`: find the route or the method, and call its handler.
//! - `admission`, `classes`: limits and the log of calls, for both protocols.
//! - `rights`: which token may use a route.
//! - `operations`: metadata and shutdown, for both protocols.
//! - `statistics`, `app_inventory`: the queries that the cluster API sends to all nodes, and their
//!   responses. `operator_queries` limits what enrolled gateways read and say in them.
//! - `http/audit.rs`: the audit log of changes.
//! - `context`: the parts of the node.
//! - `metrics`: counts responses.
//!
//! While the node joins its cluster, [`startup_responder`] responds. Then the binary creates a
//! [`NodeContext`], the [`DaprApis`], and from both an [`HttpApi`], which hands out the handlers of
//! the other ports: [`GrpcApi`], [`RegistryApi`] and [`PublicApi`]. [`node_metrics`] adds the
//! metrics of the whole node.
//!
//! # Terms
//!
//! - A *step* of a trace is one timed part of a call on one node.
//!
//! # Guarantees
//!
//! - A route is used only with its right, by the console too; all nodes require the operator's
//!   token if one does (`rights.rs`, `ApiRoute::right`; `node/cluster/server/src/operators.rs`;
//!   `node/interfaces/console/src/guard.rs`).
//! - An enrolled gateway serves no route of operators, and no console (`http/middleware.rs`,
//!   `authorize`; `http/console_gateway.rs`).
//! - Each change that an operator requests is in the audit log before it begins (`http/audit.rs`).
//! - Every route and method of a block's Dapr API needs the right of an app. The block cannot
//!   choose another one (`http/route.rs`, `ApiRoute::Block`; `grpc.rs`, `handle_admitted`).

// The future of a request contains that of its handler. Its layout is deeper than the
// default limit.
#![recursion_limit = "256"]

mod admission;
mod apis;
pub mod app_inventory;
mod classes;
mod context;
#[doc(hidden)]
pub mod fuzzing;
mod grpc;
mod headers;
mod http;
mod logins;
mod metrics;
pub mod node_metrics;
mod operations;
mod operator_queries;
pub mod past_events;
mod rights;
pub mod startup_responder;
pub mod statistics;

pub use self::admission::RequestAdmission;
pub use self::apis::DaprApis;
pub use self::context::{BuildingBlocks, NodeContext};
pub use self::grpc::GrpcApi;
pub use self::http::registry::{NacosApi, RegistryApi};
pub use self::http::{HttpApi, PublicApi};
