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

/// Takes or prolongs a lock. The metadata of the answer has the fencing token.
pub async fn lock(
    node: &NodeContext,
    kind: LockRequestKind,
    limit: u64,
    body: Bytes,
) -> Response<Body> {
    let (asked, _memory) = match frame::decode::<TryLockRequest>(body) {
        Ok(asked) => asked,
        Err(error) => return unary::ended(error.into()),
    };
    match locks::lock(node, kind, &asked).await {
        Ok(answer) => unary::answered(
            &TryLockResponse {
                success: answer.is_granted(),
            },
            answer.headers(),
            limit,
        ),
        Err(error) => unary::refused(error),
    }
}

pub async fn unlock(node: &NodeContext, asked: UnlockRequest) -> Result<UnlockResponse, ApiError> {
    Ok(UnlockResponse {
        status: locks::unlock(node, &asked).await?.into(),
    })
}
