//! Headers of the node's own routes that both HTTP and gRPC use.

use http::header::HeaderName;

pub const FORCE_SHUTDOWN: HeaderName = HeaderName::from_static("dapr-force-shutdown");
