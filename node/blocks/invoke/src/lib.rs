//! Service invocation: a request names an app or a URL, and the caller gets that callee's response
//! unchanged. [`ServiceInvoker`] is the entry point.
//!
//! ```text
//!   api          converts Dapr's gRPC method `InvokeService` to a request for the invoker
//!   invoker      the path of a call; `proxy` is the same for proxied gRPC calls
//!     target       finds the callee and the method in the request
//!     headers      adds the headers that name caller and callee
//!     guarded      applies the user's resiliency policies; `timed` their time limit to a body
//!     search       looks the callee up until it can be reached; `resolver` is one lookup
//!     repeat       when a failed request goes to another instance; `replay` keeps its data for that
//!     failure      why a call fails, and what its caller gets
//!   callees
//!     local        this node's app; `access`, `identity` and `callbacks` say who may call what
//!     remote       apps of other nodes; `app_service` takes their calls
//!     enrolled     checks the calls from and to enrolled gateways, which may be hostile
//!     services     services of the registry that no node serves
//!     external     URLs outside the cluster
//!   metrics      counts calls between nodes, and the decisions of access control
//!   endpoint     serves clients that found this node's app in the registry
//!     contract     lets the registry ask the app for its contract, and serves Java Chassis 3
//! ```
//!
//! Bodies stream in both directions. The callee's status, headers and body are returned as they
//! are. Errors of the node itself are 500 `ERR_DIRECT_INVOKE`. Once the callee has responded, with
//! any status, the request is not sent again, unless the user's policy says so. The API is that of
//! Dapr's "Service invocation API reference".

pub mod access;
pub mod api;
mod app_service;
pub mod callbacks;
mod contract;
pub mod endpoint;
mod enrolled;
mod external;
mod failure;
#[doc(hidden)]
pub mod fuzzing;
mod guarded;
pub mod headers;
mod identity;
mod invoker;
mod local;
pub mod metrics;
mod proxy;
mod redirects;
pub mod remote;
mod repeat;
mod replay;
mod request;
mod resolver;
mod search;
pub mod services;
pub mod target;
mod timed;

pub use invoker::{EndpointCallError, ServiceInvoker};
