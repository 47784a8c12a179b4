//! Distributed locks over HTTP.

use callboard_http::body::Body;
use callboard_http::error::{ApiError, json as json_answer};
use callboard_proto::dapr::runtime::{TryLockRequest, UnlockRequest};
use http::Response;
use serde::Deserialize;
use serde_json::json;

use super::context::LockApi;
use super::operations::{self, LockRequestKind};
use super::route::LockRoute;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct LockBody {
    resource_id: String,
    lock_owner: String,
    expiry_in_seconds: i32,
}

pub async fn handle(api: &LockApi, route: LockRoute, body: Body) -> Response<Body> {
    try_handle(api, route, body)
        .await
        .unwrap_or_else(ApiError::into_response)
}

async fn try_handle(
    api: &LockApi,
    route: LockRoute,
    body: Body,
) -> Result<Response<Body>, ApiError> {
    let body = body.collect(api.node.config.http.max_body).await;
    let body = body.map_err(|error| ApiError::from_body_error(error, ApiError::malformed))?;
    let LockBody {
        resource_id,
        lock_owner,
        expiry_in_seconds,
    } = serde_json::from_slice(&body).map_err(ApiError::malformed)?;

    let (kind, store_name) = match route {
        LockRoute::Lock { store } => (LockRequestKind::Take, store),
        LockRoute::Prolong { store } => (LockRequestKind::Prolong, store),
        LockRoute::Unlock { store: store_name } => {
            let request = UnlockRequest {
                store_name,
                resource_id,
                lock_owner,
            };
            let status = i32::from(operations::unlock(api, &request).await?);
            return Ok(json_answer(json!({ "status": status }).to_string()));
        }
    };

    let request = TryLockRequest {
        store_name,
        resource_id,
        lock_owner,
        expiry_in_seconds,
    };
    let outcome = operations::lock(api, kind, &request).await?;
    let mut response = json_answer(json!({ "success": outcome.is_granted() }).to_string());
    response.headers_mut().extend(outcome.headers());
    Ok(response)
}
