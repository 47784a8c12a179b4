//! Output bindings over gRPC.

use bytes::Bytes;
use callboard_handler::unary;
use callboard_http::body::Body;
use callboard_http::grpc::frame;
use callboard_proto::dapr::runtime::{InvokeBindingRequest, InvokeBindingResponse};
use http::{HeaderMap, Response};

use super::context::BindingApi;
use super::operations;
use crate::call::BindingRequest;

/// Handles `InvokeBinding`.
pub async fn invoke(api: &BindingApi, headers: HeaderMap, body: Bytes) -> Response<Body> {
    let (message, _memory) = match frame::decode::<InvokeBindingRequest>(body) {
        Ok(message) => message,
        Err(error) => return unary::status_response(error.into()),
    };

    let InvokeBindingRequest {
        name,
        data,
        metadata,
        operation,
    } = message;
    let request = BindingRequest {
        operation,
        data,
        metadata: metadata.into_iter().collect(),
        headers,
    };

    match operations::invoke(api, &name, &request).await {
        (Ok(response), headers) => {
            let data = response.data.unwrap_or_default();
            let metadata = response.metadata.into_iter().collect();
            let limit = api.node.config.http.max_body;
            unary::ok_response(&InvokeBindingResponse { data, metadata }, headers, limit)
        }
        (Err(error), headers) => {
            let mut response = unary::error_response(error);
            response.headers_mut().extend(headers);
            response
        }
    }
}
