//! Determines which operations the access list (Dapr's `accessControl`) must allow for a request.
//! The callee's node checks this when the call arrives.
//!
//! Web frameworks decode and normalize paths differently, which a caller could exploit to get past
//! the list. So the list must allow every *reading* of the path ([`path_readings`]). If there is a
//! list, a path with a backslash, a malformed escape or a hidden `..` is always denied.
//!
//! A proxied gRPC call is checked by its path alone, never by its metadata. The callback
//! services through which nodes call apps never pass the proxy, with or without a list: a caller
//! could hide the method in the message, or deliver events that nobody has published.

use callboard_app::method;
use callboard_http::escaping::{PlusMeaning, percent_decode};
use callboard_policy::access::CalledOperation;
use callboard_policy::path_readings;

/// Whether `allows` holds for each way in which an app that speaks HTTP may read the path.
pub fn allows_http(verb: &str, path: &str, allows: impl Fn(CalledOperation<'_>) -> bool) -> bool {
    let is_allowed = |path: &str| {
        !path.contains('\\')
            && allows(CalledOperation::Http {
                path: path.trim_matches('/'),
                verb,
            })
    };
    percent_decode(path.as_bytes(), PlusMeaning::Literal).is_ok()
        && !path_readings::has_traversal(path)
        && path_readings::readings(path)
            .iter()
            .all(|reading| is_allowed(reading))
}

/// Whether `allows` holds for the method of a gRPC app, both with and without its empty segments.
pub fn allows_grpc(method: &str, allows: impl Fn(CalledOperation<'_>) -> bool) -> bool {
    let collapsed = method
        .split('/')
        .filter(|name| !name.is_empty())
        .collect::<Vec<_>>()
        .join("/");
    [method, &collapsed]
        .into_iter()
        .all(|method| allows(CalledOperation::Grpc { method }))
}

/// Why a call for which [`is_callback_method`] holds is refused, in Dapr's words.
pub(crate) const CALLBACK_REFUSAL: &str =
    "the Dapr app callback API cannot be called through the gRPC proxy";

/// Whether a server could read the path as a method of `AppCallback`, `AppCallbackAlpha` or
/// `AppCallbackHealthCheck`.
pub fn is_callback_method(path: &str) -> bool {
    let is_callback = |path: &str| path.contains("dapr.proto.runtime.v1.AppCallback");
    is_callback(path)
        || path.contains('%')
            && path_readings::readings(path)
                .iter()
                .any(|path| is_callback(path))
}

/// Whether all gRPC servers read the path in the same way.
pub fn is_plain_grpc_method(path: &str) -> bool {
    let Some(name) = path.strip_prefix('/') else {
        return false;
    };
    !name.contains('%') && method::normalize(name).is_ok_and(|normal| normal == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_grpc_call_needs_a_plain_path_and_must_not_use_the_callback_service() {
        assert!(is_plain_grpc_method("/my.own.Service/Method"));
        for path in ["/a/../b", "/a//b", "/a/%62", "a/b", "/a/."] {
            assert!(!is_plain_grpc_method(path), "{path}");
        }

        assert!(!is_callback_method("/my.own.AppCallback/On%49nvoke"));
        for path in [
            "/dapr.proto.runtime.v1.AppCallback/OnInvoke",
            "/a/..//dapr.proto.runtime.v1.AppCallbackAlpha/OnJobEventAlpha1",
            "/%64apr.proto.runtime.v1.AppCallbackHealthCheck/HealthCheck",
        ] {
            assert!(is_callback_method(path), "{path}");
        }
    }

    #[test]
    fn a_path_is_checked_as_apps_read_it() {
        let is_public = |operation: CalledOperation<'_>| matches!(operation, CalledOperation::Http { path, .. } if path.starts_with("public/") && path != "public/admin");
        for path in [
            "/public/x",
            "//%70ublic//x/",
            "/public/a%2Fb",
            "/public/x;v=1",
        ] {
            assert!(allows_http("GET", path, is_public), "{path}");
        }
        for rest in [
            "%61dmin",
            "%2561dmin",
            "admin;v=1",
            "..%2Fx",
            "%252e%252E/x",
            "..;/x",
            ";/admin",
            "a%5Cb",
            "%zz",
        ] {
            assert!(
                !allows_http("GET", &format!("/public/{rest}"), is_public),
                "{rest}"
            );
        }
    }
}
