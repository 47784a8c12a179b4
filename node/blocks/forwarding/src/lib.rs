//! Forwards the calls for some Components and apps to a daprd that runs beside the node.
//!
//! The API server checks tokens and API lists, and then offers each call that names a Component or
//! an app to the [`DaprForwarder`]. That decides by the name alone. Bodies, responses and streams
//! pass unchanged, and nothing is retried.
//!
//! ```text
//!   http_calls, grpc_calls   find the name in a call, and forward the call
//!   rules                    scopes, and the features that daprd lacks
//!   forwarder                the connections to daprd, and the probe that watches it
//!   metadata                 compares what daprd reports with the node's settings
//! ```
//!
//! daprd delivers events and input bindings to the app itself, so they do not appear here.
//!
//! # Guarantees
//!
//! - daprd runs the call that the node has checked: no path or header can turn it into a call of
//!   another API, such as that of actors (`http_calls.rs`).
//! - A call for a forwarded name never reaches the built-in store, and does not circle between
//!   nodes (`rules.rs`, `forwarder.rs`).

mod forwarder;
mod grpc_calls;
mod http_calls;
mod metadata;
pub mod problems;
mod rules;

pub use forwarder::DaprForwarder;
pub use grpc_calls::ForwardableRpc;
pub use rules::ComponentAccess;
