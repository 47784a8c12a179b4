//! The admission rules of the node's own routes and methods. Each block has those of its API.
//!
//! A class names the API group by which a Dapr Configuration can deny a request, the pool whose
//! limit it counts against, and whether it counts as traffic of an app.

use callboard_handler::{RequestClass, RequestPool};

/// The description of the node: `/v1.0/metadata`, and gRPC reflection.
pub const METADATA: RequestClass = RequestClass::new("metadata", "v1").auxiliary();

/// A request to stop the node.
pub const SHUTDOWN: RequestClass = RequestClass::new("shutdown", "v1").auxiliary();

/// Requests that a Configuration cannot deny: health checks, the APIs for operators, and requests
/// without a handler.
pub const ALWAYS_OFFERED: RequestClass = RequestClass {
    group: None,
    pool: RequestPool::General,
    is_app_traffic: false,
};

/// The service registry.
pub const REGISTRY: RequestClass = ALWAYS_OFFERED.in_pool(RequestPool::LongPolls);
