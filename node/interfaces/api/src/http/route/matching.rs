//! Matches a method and a path against the routes of the HTTP API (those of Dapr, the cluster API,
//! the registry and the ingress), and decodes the parameters.

use std::borrow::Cow;

use callboard_admin::{AdminRoute, BASE_PATH};
use callboard_handler::path::{ApiVersion, RouteError, unescape};
use callboard_http::escaping::clean;
use callboard_ingress_server::management::subject_for_path;
use http::Method;

use super::{AdminPath, ApiRoute};
use crate::apis::BlockRoute;
use crate::operations::unsupported::UnsupportedApi;

/// Finds the route by the method and the escaped path.
///
/// # Errors
///
/// A parameter of the matching route has an invalid escape.
pub fn route(method: &Method, path: &str) -> Result<ApiRoute, RouteError> {
    // Slashes and dots in a key are part of it, so these routes match before the path is cleaned.
    if let Some(rest) = path.strip_prefix("/v1.0/")
        && let Some(found) = BlockRoute::find_verbatim(method, rest)?
    {
        return Ok(ApiRoute::Block(found));
    }

    let path = clean(path);
    match match_path(method, &path)? {
        Some(route) => Ok(route),
        None => match path.strip_suffix('/') {
            Some(stripped) if !stripped.is_empty() => {
                Ok(match_path(method, stripped)?.unwrap_or(ApiRoute::Invoke))
            }
            Some(_) | None => Ok(ApiRoute::Invoke),
        },
    }
}

/// Finds the route of a cleaned path.
fn match_path(method: &Method, path: &str) -> Result<Option<ApiRoute>, RouteError> {
    if let Some(rest) = path.strip_prefix(BASE_PATH) {
        let segments = rest
            .split('/')
            .map(|segment| unescape("path", segment).map(Cow::into_owned));
        let segments: Vec<String> = segments.collect::<Result<_, _>>()?;
        let route = AdminRoute::find(
            method,
            &segments.iter().map(String::as_str).collect::<Vec<_>>(),
        );
        return Ok(Some(ApiRoute::Admin(AdminPath { route, segments })));
    }
    if is_registry_path(path) {
        return Ok(Some(ApiRoute::Registry));
    }
    if let Some(subject) = subject_for_path(path) {
        return Ok(Some(ApiRoute::Ingress(subject)));
    }

    let Some((version, rest)) = ApiVersion::split(path) else {
        return Ok(None);
    };
    if let Some(found) = BlockRoute::find(method, version, rest)? {
        return Ok(Some(ApiRoute::Block(found)));
    }

    let route = match version {
        ApiVersion::Stable => match_node_route(method, rest)?,
        ApiVersion::Alpha1 | ApiVersion::Alpha2 | ApiVersion::Beta1 => None,
    };
    let unsupported = || {
        let (first_segment, _) = rest.split_once('/')?;
        UnsupportedApi::from_path_segment(version, first_segment).map(ApiRoute::Unsupported)
    };
    Ok(route.or_else(unsupported))
}

/// Whether the path belongs to one of the service registry's APIs. The paths are those of the
/// products that it imitates, such as ServiceComb.
fn is_registry_path(path: &str) -> bool {
    let mut segments = path.split('/').skip(1);
    match (segments.next(), segments.next(), segments.next()) {
        (Some("v4"), Some(_), _) | (Some("registry"), Some("v3"), Some(_)) => true,
        (Some("pop"), Some("v1"), Some(api)) => api == "sam",
        (Some("v1"), Some(_), Some(api)) => api == "kie" || api == "gov",
        (Some("v2"), Some(_), Some(api)) => api == "enginemgr",
        (Some("v3"), Some("auth"), Some(api)) => api == "tokens",
        _ => false,
    }
}

/// Matches the node's own routes below `/v1.0`.
fn match_node_route(method: &Method, rest: &str) -> Result<Option<ApiRoute>, RouteError> {
    if let Some(key) = rest.strip_prefix("metadata/") {
        if method == Method::PUT && !key.is_empty() && !key.contains('/') {
            return Ok(Some(ApiRoute::MetadataKey {
                key: unescape("key", key)?.into_owned(),
            }));
        }
        return Ok(None);
    }

    let route = match rest {
        "metadata" if method == Method::GET => ApiRoute::Metadata,
        "healthz" if method == Method::GET => ApiRoute::Healthz,
        "healthz/outbound" if method == Method::GET => ApiRoute::HealthzOutbound,
        "shutdown" if method == Method::POST => ApiRoute::Shutdown,
        _ => return Ok(None),
    };
    Ok(Some(route))
}
