//! The state API over gRPC. The [operations](crate::operations::state) use its messages directly.

use callboard_http::error::ApiError;
use callboard_proto::dapr::common::StateItem;
use callboard_proto::dapr::runtime::{
    BulkStateItem, DeleteBulkStateRequest, DeleteStateRequest, ExecuteStateTransactionRequest,
    GetBulkStateRequest, GetBulkStateResponse, GetStateRequest, GetStateResponse,
    QueryStateRequest, QueryStateResponse, SaveStateRequest,
};
use http::request::Parts;

use crate::context::NodeContext;
use crate::operations::state as api;
use crate::operations::state::{BulkItem, FoundValue, RequestMetadata};

pub async fn get(
    node: &NodeContext,
    request: GetStateRequest,
) -> Result<GetStateResponse, ApiError> {
    let found = api::get(node, &request.store_name, &request.key, &request.metadata).await?;
    Ok(found.map_or_else(GetStateResponse::default, |found| {
        let metadata = expiry_metadata(&found);
        GetStateResponse {
            data: found.data,
            etag: found.etag,
            metadata,
        }
    }))
}

pub async fn get_bulk(
    node: &NodeContext,
    request: GetBulkStateRequest,
) -> Result<GetBulkStateResponse, ApiError> {
    let GetBulkStateRequest {
        store_name,
        keys,
        parallelism,
        metadata,
    } = request;

    let items = api::get_bulk(node, &store_name, keys, parallelism.into(), &metadata).await?;
    Ok(GetBulkStateResponse {
        items: items.into_iter().map(bulk_state_item).collect(),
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

pub async fn save(node: &NodeContext, request: SaveStateRequest) -> Result<(), ApiError> {
    api::save(node, &request.store_name, request.states).await
}

pub async fn delete(node: &NodeContext, request: DeleteStateRequest) -> Result<(), ApiError> {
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

    api::delete(node, &store_name, item).await
}

pub async fn delete_bulk(
    node: &NodeContext,
    request: DeleteBulkStateRequest,
) -> Result<(), ApiError> {
    api::delete_bulk(node, &request.store_name, request.states).await
}

pub async fn transact(
    node: &NodeContext,
    head: &Parts,
    request: ExecuteStateTransactionRequest,
) -> Result<(), ApiError> {
    api::transact(
        node,
        &request.store_name,
        request.operations,
        &request.metadata,
        (head, api::StateValueForm::Bytes),
    )
    .await
}

pub async fn query(
    node: &NodeContext,
    request: QueryStateRequest,
) -> Result<QueryStateResponse, ApiError> {
    Err(api::query(node, &request.store_name))
}
