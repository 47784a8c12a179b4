//! Distributed locks over gRPC.

use bytes::Bytes;
use callboard_handler::{UnaryCall, unary};
use callboard_http::body::Body;
use callboard_http::error::ApiError;
use callboard_http::grpc::frame;
use callboard_proto::dapr::runtime::{
    TryLockRequest, TryLockResponse, UnlockRequest, UnlockResponse,
};
use http::Response;

use super::context::LockApi;
use super::operations::{self, LockRequestKind};
use super::route::LockRpc;

/// Calls the handler of `method`.
pub async fn dispatch(api: &LockApi, method: LockRpc, call: UnaryCall<'_>) -> Response<Body> {
    let limit = api.node.config.http.max_body;

    match method {
        LockRpc::TryLock => lock(api, LockRequestKind::Take, limit, call.message).await,
        LockRpc::ProlongLock => lock(api, LockRequestKind::Prolong, limit, call.message).await,
        LockRpc::Unlock => unary::handle(limit, call.message, |request| unlock(api, request)).await,
    }
}

/// Takes or prolongs a lock. The metadata of the response has the fencing token.
async fn lock(api: &LockApi, kind: LockRequestKind, limit: u64, body: Bytes) -> Response<Body> {
    let (request, _memory) = match frame::decode::<TryLockRequest>(body) {
        Ok(request) => request,
        Err(error) => return unary::status_response(error.into()),
    };

    match operations::lock(api, kind, &request).await {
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

async fn unlock(api: &LockApi, request: UnlockRequest) -> Result<UnlockResponse, ApiError> {
    Ok(UnlockResponse {
        status: operations::unlock(api, &request).await?.into(),
    })
}
