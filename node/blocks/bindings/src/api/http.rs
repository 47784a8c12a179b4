//! Output bindings over HTTP.

use std::collections::BTreeMap;

use bytes::Bytes;
use callboard_http::body::Body;
use callboard_http::error::{ApiError, json, no_content};
use http::{Request, Response};
use serde::Deserialize;
use serde_json::value::RawValue;

use super::context::BindingApi;
use super::operations;
use crate::call::BindingRequest;

/// The body of a call. Some clients write the names with a capital.
#[derive(Deserialize)]
struct BindingBody<'a> {
    #[serde(alias = "Operation")]
    operation: Option<String>,
    #[serde(alias = "Data", borrow)]
    data: Option<&'a RawValue>,
    #[serde(alias = "Metadata")]
    metadata: Option<BTreeMap<String, Option<String>>>,
}

/// Handles `POST|PUT bindings/{name}`.
pub async fn handle(api: &BindingApi, name: String, request: Request<Body>) -> Response<Body> {
    let request = match read_request(request, api.node.config.http.max_body).await {
        Ok(request) => request,
        Err(error) => return error.into_response(),
    };

    let (result, metadata) = operations::invoke(api, &name, &request).await;
    let mut response = match result {
        Ok(output) => output.data.map_or_else(no_content, json),
        Err(error) => error.into_response(),
    };
    response.headers_mut().extend(metadata);
    response
}

async fn read_request(request: Request<Body>, limit: u64) -> Result<BindingRequest, ApiError> {
    let (head, body) = request.into_parts();
    let body = body
        .collect(limit)
        .await
        .map_err(|error| ApiError::from_body_error(error, ApiError::malformed))?;
    let BindingBody {
        operation,
        data,
        metadata,
    } = serde_json::from_slice(&body).map_err(ApiError::malformed)?;

    Ok(BindingRequest {
        operation: operation.unwrap_or_default(),
        // As in Dapr, the binding gets JSON text: a string keeps its quotes.
        data: data.map_or(Bytes::from_static(b"null"), |data| {
            body.slice_ref(data.get().as_bytes())
        }),
        metadata: metadata
            .into_iter()
            .flatten()
            .map(|(key, text)| (key, text.unwrap_or_default()))
            .collect(),
        headers: head.headers,
    })
}
