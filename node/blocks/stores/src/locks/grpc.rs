//! Distributed locks over gRPC.

use bytes::Bytes;
use callboard_http::body::Body;
use callboard_http::error::ApiError;
use callboard_http::grpc::frame;
use callboard_proto::dapr::runtime::{
    TryLockRequest, TryLockResponse, UnlockRequest, UnlockResponse,
};
use http::Response;

use super::unary;
use crate::context::NodeContext;
use crate::operations::locks::{self, LockRequestKind};

/// Takes or prolongs a lock. The metadata of the response has the fencing token.
pub async fn lock(
    node: &NodeContext,
    kind: LockRequestKind,
    limit: u64,
    body: Bytes,
) -> Response<Body> {
    let (request, _memory) = match frame::decode::<TryLockRequest>(body) {
        Ok(request) => request,
        Err(error) => return unary::status_response(error.into()),
    };

    match locks::lock(node, kind, &request).await {
        Ok(response) => unary::ok_response(
            &TryLockResponse {
                success: response.is_granted(),
            },
            response.headers(),
            limit,
        ),
        Err(error) => unary::error_response(error),
    }
}

pub async fn unlock(
    node: &NodeContext,
    request: UnlockRequest,
) -> Result<UnlockResponse, ApiError> {
    Ok(UnlockResponse {
        status: locks::unlock(node, &request).await?.into(),
    })
}
