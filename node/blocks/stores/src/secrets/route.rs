//! The HTTP routes and the gRPC methods of the secrets API.

use callboard_handler::large_requests::ParsedPart;
use callboard_handler::path::{ApiVersion, RouteError, strip_keyed_prefix, unescape};
use callboard_handler::span_tags::tag_store;
use callboard_handler::{DaprMethod, DaprRoute, RequestClass};
use callboard_http::body::Body;
use callboard_telemetry::traces::span::Span;
use http::{Method, Request};

const CLASS: RequestClass = RequestClass::new("secrets", "v1");

/// `GET secrets/{store}/{name}` and `GET secrets/{store}/bulk`, which has no name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SecretRoute {
    /// The name of the store.
    pub store: String,
    /// The name of the secret, or `None` for all secrets.
    pub name: Option<String>,
}

impl DaprRoute for SecretRoute {
    fn find(method: &Method, version: ApiVersion, path: &str) -> Result<Option<Self>, RouteError> {
        match path.strip_prefix("secrets/") {
            Some(rest) if version == ApiVersion::Stable => match_secret(method, rest),
            Some(_) | None => Ok(None),
        }
    }

    fn find_verbatim(method: &Method, path: &str) -> Result<Option<Self>, RouteError> {
        match strip_keyed_prefix(path, "secrets/", 1) {
            Some(rest) => match_secret(method, rest),
            None => Ok(None),
        }
    }

    fn class(&self) -> &'static RequestClass {
        &CLASS
    }

    fn parsed_part(&self) -> Option<ParsedPart> {
        None
    }

    fn operation(&self) -> String {
        format!("/v1.0/secrets/{}", self.store)
    }

    fn tag_span(&self, span: &mut Span, request: &Request<Body>) {
        let statement = format!("{} {}", request.method(), request.uri().path());
        tag_store(span, "secrets", &self.store, statement);
    }
}

/// A gRPC method of the secrets API.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SecretRpc {
    /// Reads one secret.
    GetSecret,
    /// Reads all secrets of a store that the app may read.
    GetBulkSecret,
}

impl DaprMethod for SecretRpc {
    fn find(name: &str) -> Option<Self> {
        Some(match name {
            "GetSecret" => Self::GetSecret,
            "GetBulkSecret" => Self::GetBulkSecret,
            _ => return None,
        })
    }

    fn class(&self) -> &'static RequestClass {
        &CLASS
    }
}

fn match_secret(method: &Method, rest: &str) -> Result<Option<SecretRoute>, RouteError> {
    let Some((store, name)) = rest.split_once('/') else {
        return Ok(None);
    };
    if method != Method::GET || store.is_empty() || name.is_empty() {
        return Ok(None);
    }

    let name = if name == "bulk" {
        None
    } else {
        Some(unescape("key", name)?.into_owned())
    };
    Ok(Some(SecretRoute {
        store: unescape("secretStoreName", store)?.into_owned(),
        name,
    }))
}
