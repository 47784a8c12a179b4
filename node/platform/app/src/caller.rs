//! How a node tells an app who calls it.

use callboard_base::held::BodyOrigin;
pub use callboard_config::INGRESS_APP;
use http::HeaderMap;
use http::header::HeaderName;

/// The header with the caller's app id. The node replaces any value that the caller has sent.
pub const CALLER_APP_ID: HeaderName = HeaderName::from_static("dapr-caller-app-id");
/// The header with the caller's namespace. The node replaces it, too.
pub const CALLER_NAMESPACE: HeaderName = HeaderName::from_static("dapr-caller-namespace");

/// Returns the origin of a call's body. It stays external on its way from an ingress to the app, so
/// that the clients of several ingresses cannot fill the memory of the node in between.
pub fn body_origin(headers: &HeaderMap) -> BodyOrigin {
    match headers.get(CALLER_APP_ID) {
        Some(caller) if caller == INGRESS_APP => BodyOrigin::External,
        Some(_) | None => BodyOrigin::Own,
    }
}
