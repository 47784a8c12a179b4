//! Output bindings over gRPC.

use bytes::Bytes;
use callboard_bindings::BindingRequest;
use callboard_http::body::Body;
use callboard_http::grpc::frame;
use callboard_proto::dapr::runtime::{InvokeBindingRequest, InvokeBindingResponse};
use http::{HeaderMap, Response};

use super::unary;
use crate::context::NodeContext;
use crate::operations::bindings as api;

/// `InvokeBinding`. Both messages may have `limit` bytes at most.
pub async fn invoke(
    node: &NodeContext,
    limit: u64,
    headers: HeaderMap,
    body: Bytes,
) -> Response<Body> {
    let (asked, _memory) = match frame::decode::<InvokeBindingRequest>(body) {
        Ok(asked) => asked,
        Err(error) => return unary::ended(error.into()),
    };
    let InvokeBindingRequest {
        name,
        data,
        metadata,
        operation,
    } = asked;
    let request = BindingRequest {
        operation,
        data,
        metadata: metadata.into_iter().collect(),
        headers,
    };
    match api::invoke(node, &name, &request).await {
        (Ok(answer), headers) => {
            let (data, metadata) = (
                answer.data.unwrap_or_default(),
                answer.metadata.into_iter().collect(),
            );
            unary::answered(&InvokeBindingResponse { data, metadata }, headers, limit)
        }
        (Err(error), headers) => {
            let mut response = unary::refused(error);
            response.headers_mut().extend(headers);
            response
        }
    }
}
