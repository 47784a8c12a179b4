//! How a node tells an app who calls it.

use http::header::HeaderName;

/// The header with the caller's app id. The node replaces any value that the caller has sent.
pub const CALLER_APP_ID: HeaderName = HeaderName::from_static("dapr-caller-app-id");
/// The header with the caller's namespace. The node replaces it, too.
pub const CALLER_NAMESPACE: HeaderName = HeaderName::from_static("dapr-caller-namespace");

/// The app id that the HTTP ingress of a node uses when it calls apps.
pub const INGRESS_APP: &str = "ingress";
