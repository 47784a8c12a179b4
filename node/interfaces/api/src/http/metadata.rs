//! Dapr's metadata API over HTTP: returns the node's metadata as JSON, and stores the pairs that
//! callers add to it.

use std::collections::BTreeMap;

use callboard_http::body::Body;
use callboard_http::error::{ApiCode, ApiError, json, no_content};
use http::Response;
use parking_lot::RwLock;

use crate::operations::metadata::{self, NodeMetadata};

pub fn get(metadata: &NodeMetadata<'_>) -> Response<Body> {
    match serde_json::to_vec(metadata) {
        Ok(bytes) => json(bytes),
        Err(error) => ApiError::new(ApiCode::Error, error.to_string()).into_response(),
    }
}

/// Handles `PUT metadata/{key}`: stores the body as text.
pub async fn put(
    extended: &RwLock<BTreeMap<String, String>>,
    key: String,
    body: Body,
    max_body: u64,
) -> Response<Body> {
    let body = match body.collect(max_body).await {
        Ok(body) => body,
        Err(error) => return ApiError::from_body_error(error, ApiError::body_read).into_response(),
    };
    let value = String::from_utf8_lossy(&body).into_owned();
    metadata::set(extended, key, value).map_or_else(ApiError::into_response, |()| no_content())
}

#[cfg(test)]
mod tests;
