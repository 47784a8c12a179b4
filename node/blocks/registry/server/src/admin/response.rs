//! Converts a response of the registry's handlers to a result of the cluster API.

use callboard_http::error::{ApiCode, ApiError};
use callboard_registry_core::HandlerResponse;
use http::StatusCode;
use serde_json::Value;

/// Returns the JSON of a successful response. The text of an error begins with `api`.
pub fn response_body(api: &str, response: &HandlerResponse) -> Result<Value, ApiError> {
    let body: Value = serde_json::from_slice(&response.body).unwrap_or_default();
    let code = match response.status {
        status if status.is_success() => return Ok(body),
        StatusCode::NOT_FOUND => ApiCode::NotFound,
        StatusCode::CONFLICT => ApiCode::Conflict,
        status if status.is_client_error() => ApiCode::BadRequest,
        _other => ApiCode::Unavailable,
    };

    let detail = body["detail"].as_str().unwrap_or("the request has failed");
    Err(ApiError::new(code, format!("{api}: {detail}")))
}
