//! Finds the callee and the method in the raw path and the headers of an HTTP invocation.
//!
//! A request names its callee in one of three ways, checked in this order: the header
//! `dapr-app-id`, Basic credentials of the user `dapr-app-id`, or the path
//! `/v1.0/invoke/<target>/method/<method>`. With the first two, the whole path is the method.
//!
//! The path is not cleaned first, because that would mangle `http://` targets. Extra slashes around
//! the segments are ignored. The name of the target is decoded, and the method stays as it was
//! sent.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use callboard_http::escaping::{UnescapeError, clean, is_url, path_unescape};
use http::HeaderMap;
use http::header::{AUTHORIZATION, HeaderName};

/// Names the target. The whole path of the request is then the method.
pub const APP_ID: HeaderName = HeaderName::from_static("dapr-app-id");

/// The longest name of a target. Caches and circuit breakers keep the names that callers have used.
pub(crate) const MAX_TARGET_BYTES: usize = 4_096;
pub(crate) const TARGET_TOO_LONG: &str = "the id of the called app has more than 4096 bytes";

/// What a request calls.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RequestedTarget {
    /// An invocation.
    Call {
        /// An app id, the name of a service or an HTTPEndpoint, or a URL.
        target: String,
        /// The rest of the path.
        method: String,
    },
    /// The path names a target but no method.
    NoMethod {
        /// The target, for the error message.
        target: String,
    },
    /// The request is not an invocation.
    NoTarget,
}

/// A parsed target.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum InvokeTarget<'a> {
    /// `http://…` or `https://…`.
    Url(&'a str),
    /// An app of the cluster, or a service of the registry with such a name.
    App(AppName<'a>),
}

/// A target of the form `app` or `app.namespace`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AppName<'a> {
    /// The app id, which is never empty.
    pub app_id: &'a str,
    /// The namespace, or `None` for the caller's.
    pub namespace: Option<&'a str>,
}

/// The target has two or more dots, or an empty part.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid app id {0}")]
pub struct InvalidAppId(pub String);

/// Finds the target and the method of a request.
///
/// # Errors
///
/// An escape in the name of the target is malformed.
pub fn find(path: &str, headers: &HeaderMap) -> Result<RequestedTarget, UnescapeError> {
    if let Some(target) = find_in_headers(headers) {
        return Ok(RequestedTarget::Call {
            target,
            method: path.to_owned(),
        });
    }

    match find_in_path(path)? {
        RequestedTarget::NoTarget => find_in_path(&clean(path)),
        found @ (RequestedTarget::Call { .. } | RequestedTarget::NoMethod { .. }) => Ok(found),
    }
}

/// Whether a header names the app to call. The whole path is then a method of that app.
pub fn names_app(headers: &HeaderMap) -> bool {
    find_in_headers(headers).is_some()
}

/// Removes the headers that name the app to call. Other credentials stay.
pub fn remove_from_headers(headers: &mut HeaderMap) {
    headers.remove(APP_ID);
    if names_app(headers) {
        headers.remove(AUTHORIZATION);
    }
}

fn find_in_headers(headers: &HeaderMap) -> Option<String> {
    let app_id = headers
        .get(&APP_ID)
        .map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned());
    if let Some(target) = app_id.filter(|target| !target.is_empty()) {
        return Some(target);
    }

    let credentials = headers
        .get(AUTHORIZATION)?
        .to_str()
        .ok()?
        .strip_prefix("Basic ")?;
    let credentials = String::from_utf8(STANDARD.decode(credentials.trim()).ok()?).ok()?;
    let (user, target) = credentials.split_once(':')?;
    let is_target =
        user.eq_ignore_ascii_case("dapr-app-id") && !target.is_empty() && !target.contains(':');
    is_target.then(|| target.to_owned())
}

fn find_in_path(path: &str) -> Result<RequestedTarget, UnescapeError> {
    let Some(rest) = after_segment(path, "v1.0").and_then(|rest| after_segment(rest, "invoke"))
    else {
        return Ok(RequestedTarget::NoTarget);
    };

    let rest = rest.trim_start_matches('/');
    let (target, method) = match rest.split_once("/method/") {
        Some((target, method)) => (target, Some(method)),
        None => match rest.strip_suffix("/method") {
            Some(target) => (target, Some("")),
            None => (rest, None),
        },
    };
    let target = path_unescape(target.trim_end_matches('/'))?.into_owned();
    if target.is_empty() {
        return Ok(RequestedTarget::NoTarget);
    }

    Ok(match method {
        Some(method) => RequestedTarget::Call {
            target,
            method: method.to_owned(),
        },
        None if is_url(&target) => RequestedTarget::NoMethod { target },
        // Without the separator the target ends at the first slash.
        None => RequestedTarget::NoMethod {
            target: target.split('/').next().unwrap_or_default().to_owned(),
        },
    })
}

/// Returns what follows the segment `name`, if the path begins with it. Extra slashes before it are
/// ignored.
fn after_segment<'a>(path: &'a str, name: &str) -> Option<&'a str> {
    let inner = path.strip_prefix('/')?;
    inner
        .trim_start_matches('/')
        .strip_prefix(name)
        .filter(|rest| rest.starts_with('/'))
}

/// Parses a target that is not the name of an HTTPEndpoint.
///
/// # Errors
///
/// The target is not a URL, and has an empty part or more than one dot.
pub fn parse(target: &str) -> Result<InvokeTarget<'_>, InvalidAppId> {
    if is_url(target) {
        return Ok(InvokeTarget::Url(target));
    }

    let invalid = || InvalidAppId(target.to_owned());
    let mut parts = target.split('.');
    let name = match (parts.next(), parts.next(), parts.next()) {
        (Some(app_id), None, _) => AppName {
            app_id,
            namespace: None,
        },
        (Some(app_id), Some(namespace), None) if !namespace.is_empty() => AppName {
            app_id,
            namespace: Some(namespace),
        },
        _ => return Err(invalid()),
    };

    if name.app_id.is_empty() {
        Err(invalid())
    } else {
        Ok(InvokeTarget::App(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&'static str, &str)]) -> HeaderMap {
        pairs
            .iter()
            .map(|(name, value)| (HeaderName::from_static(name), value.parse().unwrap()))
            .collect()
    }

    fn call(target: &str, method: &str) -> RequestedTarget {
        RequestedTarget::Call {
            target: target.into(),
            method: method.into(),
        }
    }

    #[test]
    fn a_path_may_have_extra_slashes_and_is_split_at_the_first_method_segment() {
        for (path, expected) in [
            ("/v1.0/invoke/app/method/foo", call("app", "foo")),
            ("/v1.0//invoke//app/method//foo", call("app", "/foo")),
            ("//v1.0/invoke/app//method/foo", call("app", "foo")),
            (
                "/v1.0/invoke/app/method/a/method/b",
                call("app", "a/method/b"),
            ),
            ("/v1.0/invoke/app.ns/method/foo", call("app.ns", "foo")),
            ("/v1.0/invoke/app/method/a%2Fb%23", call("app", "a%2Fb%23")),
            (
                "/v1.0/invoke/http://localhost:80/method/x",
                call("http://localhost:80", "x"),
            ),
            (
                "/v1.0/invoke/http%3A%2F%2Flocalhost%3A80/method/x",
                call("http://localhost:80", "x"),
            ),
            (
                "/v1.0/invoke/https://h/api/method/x",
                call("https://h/api", "x"),
            ),
            ("/v1.0/invoke/https://h/method/", call("https://h", "")),
            ("/v1.0/x/../invoke/app/method/foo", call("app", "foo")),
            (
                "/v1.0/invoke/app/method/a%23/../../b",
                call("app", "a%23/../../b"),
            ),
            ("/v1.0/invoke/app/method", call("app", "")),
            ("/v1.0/invoke/app/method/", call("app", "")),
            (
                "/v1.0/invoke/app/method/a%2F..%2Fb",
                call("app", "a%2F..%2Fb"),
            ),
            ("/v1.0/invoke/a+b/method/c+d", call("a+b", "c+d")),
        ] {
            assert_eq!(find(path, &headers(&[])), Ok(expected), "{path}");
        }
    }

    #[test]
    fn a_path_without_a_method_names_only_its_target() {
        for path in [
            "/v1.0/invoke/app",
            "/v1.0/invoke/app/",
            "/v1.0/invoke/app/foo",
        ] {
            assert_eq!(
                find(path, &headers(&[])),
                Ok(RequestedTarget::NoMethod {
                    target: "app".into()
                }),
                "{path}"
            );
        }
    }

    #[test]
    fn other_paths_name_no_target() {
        for path in [
            "/",
            "",
            "*",
            "/v1.0",
            "/v1.0/invoke",
            "/v1.0/invoke/",
            "/v1.0/invokes/app/method/m",
            "/foo",
        ] {
            assert_eq!(
                find(path, &headers(&[])),
                Ok(RequestedTarget::NoTarget),
                "{path}"
            );
        }
    }

    #[test]
    fn the_header_is_preferred_and_the_whole_path_is_then_the_method() {
        let by_header = headers(&[
            ("dapr-app-id", "x"),
            ("authorization", "Basic ZGFwci1hcHAtaWQ6eQ=="),
        ]);
        assert_eq!(find("/foo/bar", &by_header), Ok(call("x", "/foo/bar")));
        assert_eq!(
            find("/v1.0/invoke/app/method/m", &by_header),
            Ok(call("x", "/v1.0/invoke/app/method/m"))
        );
        assert_eq!(find("/a%23/../b", &by_header), Ok(call("x", "/a%23/../b")));
        let by_credentials = headers(&[("authorization", "Basic ZGFwci1hcHAtaWQ6eQ==")]);
        assert_eq!(find("/foo", &by_credentials), Ok(call("y", "/foo")));
    }

    #[test]
    fn only_valid_credentials_of_the_user_dapr_app_id_name_a_target() {
        let encoded = |text: &str| format!("Basic {}", STANDARD.encode(text));
        for (credentials, expected) in [
            (encoded("DAPR-App-Id:x"), call("x", "/foo")),
            (encoded("dapr-app-id:x:y"), RequestedTarget::NoTarget),
            (encoded("someone:x"), RequestedTarget::NoTarget),
            (encoded("dapr-app-id"), RequestedTarget::NoTarget),
            (encoded("dapr-app-id:"), RequestedTarget::NoTarget),
            ("Basic !!".to_owned(), RequestedTarget::NoTarget),
            ("Bearer x".to_owned(), RequestedTarget::NoTarget),
        ] {
            let map = headers(&[("authorization", &credentials)]);
            assert_eq!(find("/foo", &map), Ok(expected), "{credentials}");
        }
    }

    #[test]
    fn a_malformed_escape_is_an_error() {
        assert_eq!(
            find("/v1.0/invoke/%zz/method/a", &headers(&[])),
            Err(UnescapeError::Escape("%zz".into()))
        );
    }

    #[test]
    fn a_dot_separates_app_id_and_namespace() {
        let app = |app_id, namespace| Ok(InvokeTarget::App(AppName { app_id, namespace }));
        assert_eq!(parse("app"), app("app", None));
        assert_eq!(parse("app.ns"), app("app", Some("ns")));
        assert_eq!(parse("http://a.b.c"), Ok(InvokeTarget::Url("http://a.b.c")));
        for bad in ["a.b.c", "", ".ns", "app.", "..."] {
            assert_eq!(
                parse(bad).unwrap_err().to_string(),
                format!("invalid app id {bad}")
            );
        }
    }
}
