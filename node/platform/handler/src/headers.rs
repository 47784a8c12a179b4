//! Headers of the Dapr API that several handlers use.

use http::header::HeaderName;

/// The header that says when a value expires.
pub const TTL_EXPIRE_TIME: HeaderName = HeaderName::from_static("metadata.ttlexpiretime");
