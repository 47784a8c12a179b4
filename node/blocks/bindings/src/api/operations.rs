//! Calls of output bindings, for both protocols.

use std::collections::BTreeMap;

use callboard_http::error::{ApiCode, ApiError};
use http::HeaderMap;
use http::header::{HeaderName, HeaderValue};

use super::context::BindingApi;
use crate::call::{BindingRequest, BindingResponse};

/// Calls an output binding, and returns the result and its metadata as headers `metadata.<key>`. A
/// failure may have metadata, too.
pub async fn invoke(
    api: &BindingApi,
    name: &str,
    request: &BindingRequest,
) -> (Result<BindingResponse, ApiError>, HeaderMap) {
    match api.bindings.invoke(name, request).await {
        Ok(response) => {
            let headers = metadata_headers(&response.metadata);
            (Ok(response), headers)
        }
        Err(failure) => {
            let message = format!("error invoking output binding {name}: {failure}");
            (
                Err(ApiError::new(ApiCode::InvokeOutputBinding, message)),
                metadata_headers(&failure.metadata),
            )
        }
    }
}

/// Converts metadata to headers, omitting entries that gRPC cannot carry as text. It would read a
/// name that ends with `-bin` as binary.
fn metadata_headers(metadata: &BTreeMap<String, String>) -> HeaderMap {
    let mut headers = HeaderMap::new();
    for (key, text) in metadata {
        let is_plain = key
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
            && text.bytes().all(|byte| (b' '..=b'~').contains(&byte));
        if is_plain
            && let Ok(name) = HeaderName::try_from(format!("metadata.{key}"))
            && let Ok(value) = HeaderValue::try_from(text)
            && !name.as_str().ends_with("-bin")
        {
            headers.insert(name, value);
        }
    }
    headers
}
