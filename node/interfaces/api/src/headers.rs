//! Headers of the node's own routes that both HTTP and gRPC use.

use http::header::HeaderName;

/// Asks a shutdown request to end the node at once, instead of gracefully.
pub const FORCE_SHUTDOWN: HeaderName = HeaderName::from_static("dapr-force-shutdown");
