//! Headers of the Dapr API that several handlers use.

use http::header::HeaderName;

/// The header that says when a value expires.
pub(crate) const TTL_EXPIRES: HeaderName = HeaderName::from_static("metadata.ttlexpiretime");
pub const FORCE_SHUTDOWN: HeaderName = HeaderName::from_static("dapr-force-shutdown");
