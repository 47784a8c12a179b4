//! Forwards requests of the HTTP API.
//!
//! daprd routes a request again, and must find the call that the node has checked. It cleans the
//! path first, and takes any unknown path for an invocation if a header names an app. So ambiguous
//! paths are refused, and only the path ever names an app.

use callboard_app::header_filter::is_hop_by_hop;
use callboard_handler::HandlerFuture;
use callboard_handler::query::QueryParameters;
use callboard_http::body::{self, Body};
use callboard_http::error::ApiError;
use callboard_http::escaping::{PlusMeaning, percent_decode};
use callboard_invoke::headers::filter_response_for;
use callboard_invoke::target;
use callboard_resources::api::ApiProtocol;
use http::header::EXPECT;
use http::{Request, Response, StatusCode};
use serde_json::{Map, Value};

use crate::forwarder::DaprForwarder;
use crate::rules::{self, ComponentAccess};

impl DaprForwarder {
    /// Forwards a request for the Component `name`, if the node's rules allow the `access`.
    pub fn call_component(
        &self,
        name: String,
        access: ComponentAccess,
        request: Request<Body>,
    ) -> HandlerFuture<'_> {
        Box::pin(async move {
            let result = self.check_and_send_http(&name, &access, request).await;
            result.unwrap_or_else(ApiError::into_response)
        })
    }

    /// Forwards an invocation of the app `target`. `method` is escaped as the caller has sent it.
    pub fn invoke_app(
        &self,
        target: String,
        method: &str,
        request: Request<Body>,
    ) -> HandlerFuture<'_> {
        let path = format!(
            "/v1.0/invoke/{target}/method/{}",
            method.trim_start_matches('/')
        );
        Box::pin(async move {
            let result = self.send_http(&target, path, request).await;
            result.unwrap_or_else(ApiError::into_response)
        })
    }

    async fn check_and_send_http(
        &self,
        name: &str,
        access: &ComponentAccess,
        request: Request<Body>,
    ) -> Result<Response<Body>, ApiError> {
        let resources = self.node.resources.current();
        let query = QueryParameters::parse(request.uri().query().unwrap_or_default())?;
        rules::check(&resources, name, access)?;
        rules::refuse_idempotency_key(name, request.headers().keys())?;
        rules::refuse_idempotency_key(name, query.metadata().map(|(key, _)| key))?;

        let path = request.uri().path();
        let path = if let ComponentAccess::Secret(_) = access {
            exact_secret_path(path)?
        } else {
            path.to_owned()
        };

        let response = self.send_http(name, path, request).await?;
        if response.status().is_server_error() {
            self.on_server_error(name, access);
        }

        let scopes = &resources.configuration.secrets;
        let is_filtered = *access == ComponentAccess::AllSecrets && scopes.restricts(name);
        if !is_filtered || response.status() != StatusCode::OK {
            return Ok(response);
        }

        let (head, body) = response.into_parts();
        let json = body.collect(self.node.config.http.max_body).await.ok();
        let mut secrets: Map<String, Value> = json
            .and_then(|json| serde_json::from_slice(&json).ok())
            .ok_or_else(|| rules::unreadable_secrets(name))?;
        secrets.retain(|key, _| scopes.allows(name, key));
        Ok(Response::from_parts(
            head,
            Body::full(Value::Object(secrets).to_string()),
        ))
    }

    async fn send_http(
        &self,
        name: &str,
        mut path: String,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, ApiError> {
        refuse_dot_segments(&path)?;
        if request.body().is_declared_too_large() {
            request.body_mut().discard().await;
            return Err(ApiError::body_read(body::Error::TooLarge));
        }

        if let Some(query) = request.uri().query() {
            path.extend(["?", query]);
        }
        *request.uri_mut() = path.parse().map_err(ApiError::bad_request)?;

        let headers = request.headers_mut();
        target::remove_from_headers(headers);
        let hop_by_hop: Vec<_> = headers
            .keys()
            .filter(|header| is_hop_by_hop(header.as_str()))
            .cloned()
            .collect();
        for header in hop_by_hop.into_iter().chain([EXPECT]) {
            headers.remove(header);
        }

        let method = request.method().clone();
        let mut response = self.send(ApiProtocol::Http, name, request).await?;
        filter_response_for(&method, response.headers_mut());
        Ok(response)
    }
}

/// Returns the path at which daprd reads exactly the secret that the node has checked. daprd drops
/// extra slashes, and takes a `+` for a space.
fn exact_secret_path(path: &str) -> Result<String, ApiError> {
    if path.contains("//") || path.ends_with('/') {
        return Err(ambiguous_path());
    }
    Ok(path.replace('+', "%2B"))
}

/// Refuses `.` and `..`, also in escaped form: Go decodes all escapes of a path that has a
/// character such as `|`.
fn refuse_dot_segments(path: &str) -> Result<(), ApiError> {
    let decoded =
        percent_decode(path.as_bytes(), PlusMeaning::Literal).map_err(ApiError::bad_request)?;
    let mut segments = decoded.split(|byte| *byte == b'/');
    if segments.any(|segment| matches!(segment, b"." | b"..")) {
        return Err(ambiguous_path());
    }
    Ok(())
}

fn ambiguous_path() -> ApiError {
    ApiError::bad_request("the path of a forwarded call has an empty segment, `.` or `..`")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_path_of_a_secret_has_one_reading() {
        assert_eq!(exact_secret_path("/vault/a+b").unwrap(), "/vault/a%2Bb");
        assert!(exact_secret_path("/vault//a").is_err());
        assert!(exact_secret_path("/vault/bulk/").is_err());
    }

    #[test]
    fn a_path_cannot_leave_its_component() {
        for key in [
            "../../actors/a/b/method/c",
            "|%2F..%2f%2e%2E/x",
            "./k",
            "%zz",
        ] {
            assert!(
                refuse_dot_segments(&format!("/v1.0/state/db/{key}")).is_err(),
                "{key}"
            );
        }
        for key in ["a..b", ".profile", "http%3A%2F%2Fhost", "%FF"] {
            assert!(
                refuse_dot_segments(&format!("/v1.0/state/db/{key}")).is_ok(),
                "{key}"
            );
        }
    }
}
