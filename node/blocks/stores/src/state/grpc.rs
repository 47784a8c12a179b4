//! The state API over gRPC. The [operations] use its messages directly.

use callboard_handler::UnaryCall;
use callboard_http::body::Body;
use callboard_http::error::ApiError;
use callboard_proto::dapr::common::StateItem;
use callboard_proto::dapr::runtime::{
    BulkStateItem, DeleteBulkStateRequest, DeleteStateRequest, ExecuteStateTransactionRequest,
    GetBulkStateRequest, GetBulkStateResponse, GetStateRequest, GetStateResponse,
    QueryStateRequest, QueryStateResponse, SaveStateRequest,
};
use http::Response;
use http::request::Parts;

use super::context::StateApi;
use super::operations::{self, BulkItem, FoundValue, RequestMetadata};
use super::route::StateRpc;
use crate::store_call;

/// Calls the handler of `method`.
pub async fn dispatch(api: &StateApi, method: StateRpc, call: UnaryCall<'_>) -> Response<Body> {
    let UnaryCall {
        head,
        message,
        span,
    } = call;
    let limit = api.node.config.http.max_body;
    let span = (span, head.uri.path());

    match method {
        StateRpc::GetState => {
            store_call::handle(span, limit, message, |request| get(api, request)).await
        }
        StateRpc::GetBulkState => {
            store_call::handle(span, limit, message, |request| get_bulk(api, request)).await
        }
        StateRpc::SaveState => {
            store_call::handle(span, limit, message, |request| save(api, request)).await
        }
        StateRpc::DeleteState => {
            store_call::handle(span, limit, message, |request| delete(api, request)).await
        }
        StateRpc::DeleteBulkState => {
            store_call::handle(span, limit, message, |request| delete_bulk(api, request)).await
        }
        StateRpc::ExecuteStateTransaction => {
            store_call::handle(span, limit, message, |request| {
                transact(api, &head, request)
            })
            .await
        }
        StateRpc::QueryState => {
            store_call::handle(span, limit, message, |request| query(api, request)).await
        }
    }
}

async fn get(api: &StateApi, request: GetStateRequest) -> Result<GetStateResponse, ApiError> {
    let found = operations::get(api, &request.store_name, &request.key, &request.metadata).await?;
    let Some(found) = found else {
        return Ok(GetStateResponse::default());
    };

    let metadata = expiry_metadata(&found);
    Ok(GetStateResponse {
        data: found.data,
        etag: found.etag,
        metadata,
    })
}

async fn get_bulk(
    api: &StateApi,
    request: GetBulkStateRequest,
) -> Result<GetBulkStateResponse, ApiError> {
    let GetBulkStateRequest {
        store_name,
        keys,
        parallelism,
        metadata,
    } = request;

    let values =
        operations::get_bulk(api, &store_name, keys, parallelism.into(), &metadata).await?;
    Ok(GetBulkStateResponse {
        items: values.items.into_iter().map(bulk_state_item).collect(),
    })
}

fn bulk_state_item(BulkItem { key, result }: BulkItem) -> BulkStateItem {
    match result {
        Ok(Some(found)) => {
            let metadata = expiry_metadata(&found);
            BulkStateItem {
                key,
                data: found.data,
                etag: found.etag,
                metadata,
                ..BulkStateItem::default()
            }
        }
        Ok(None) => BulkStateItem {
            key,
            ..BulkStateItem::default()
        },
        Err(error) => BulkStateItem {
            key,
            error,
            ..BulkStateItem::default()
        },
    }
}

fn expiry_metadata(found: &FoundValue) -> RequestMetadata {
    found
        .expires
        .iter()
        .map(|expires| ("ttlExpireTime".to_owned(), expires.clone()))
        .collect()
}

async fn save(api: &StateApi, request: SaveStateRequest) -> Result<(), ApiError> {
    operations::save(api, &request.store_name, request.states).await
}

async fn delete(api: &StateApi, request: DeleteStateRequest) -> Result<(), ApiError> {
    let DeleteStateRequest {
        store_name,
        key,
        etag,
        options,
        metadata,
    } = request;
    let item = StateItem {
        key,
        etag,
        options,
        metadata,
        ..StateItem::default()
    };

    operations::delete(api, &store_name, item).await
}

async fn delete_bulk(api: &StateApi, request: DeleteBulkStateRequest) -> Result<(), ApiError> {
    operations::delete_bulk(api, &request.store_name, request.states).await
}

async fn transact(
    api: &StateApi,
    head: &Parts,
    request: ExecuteStateTransactionRequest,
) -> Result<(), ApiError> {
    operations::transact(
        api,
        &request.store_name,
        request.operations,
        &request.metadata,
        (head, operations::StateValueForm::Bytes),
    )
    .await
}

async fn query(api: &StateApi, request: QueryStateRequest) -> Result<QueryStateResponse, ApiError> {
    Err(operations::query_error(api, &request.store_name))
}
