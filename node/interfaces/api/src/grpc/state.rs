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

pub async fn get(node: &NodeContext, asked: GetStateRequest) -> Result<GetStateResponse, ApiError> {
    let found = api::get(node, &asked.store_name, &asked.key, &asked.metadata).await?;
    Ok(found.map_or_else(GetStateResponse::default, |found| {
        let metadata = metadata(&found);
        GetStateResponse {
            data: found.data,
            etag: found.etag,
            metadata,
        }
    }))
}

pub async fn get_bulk(
    node: &NodeContext,
    asked: GetBulkStateRequest,
) -> Result<GetBulkStateResponse, ApiError> {
    let GetBulkStateRequest {
        store_name,
        keys,
        parallelism,
        metadata: requested,
    } = asked;
    let item = |BulkItem { key, found }| match found {
        Ok(Some(found)) => {
            let metadata = metadata(&found);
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
    };
    let items = api::get_bulk(node, &store_name, keys, parallelism.into(), &requested).await?;
    Ok(GetBulkStateResponse {
        items: items.into_iter().map(item).collect(),
    })
}

fn metadata(found: &FoundValue) -> RequestMetadata {
    found
        .expires
        .iter()
        .map(|expires| ("ttlExpireTime".to_owned(), expires.clone()))
        .collect()
}

pub async fn save(node: &NodeContext, asked: SaveStateRequest) -> Result<(), ApiError> {
    api::save(node, &asked.store_name, asked.states).await
}

pub async fn delete(node: &NodeContext, asked: DeleteStateRequest) -> Result<(), ApiError> {
    let DeleteStateRequest {
        store_name,
        key,
        etag,
        options,
        metadata,
    } = asked;
    api::delete(
        node,
        &store_name,
        StateItem {
            key,
            etag,
            options,
            metadata,
            ..StateItem::default()
        },
    )
    .await
}

pub async fn delete_bulk(
    node: &NodeContext,
    asked: DeleteBulkStateRequest,
) -> Result<(), ApiError> {
    api::delete_bulk(node, &asked.store_name, asked.states).await
}

pub async fn transact(
    node: &NodeContext,
    head: &Parts,
    asked: ExecuteStateTransactionRequest,
) -> Result<(), ApiError> {
    api::transact(
        node,
        &asked.store_name,
        asked.operations,
        &asked.metadata,
        (head, api::StateValueForm::Bytes),
    )
    .await
}

pub async fn query(
    node: &NodeContext,
    asked: QueryStateRequest,
) -> Result<QueryStateResponse, ApiError> {
    Err(api::query(node, &asked.store_name))
}
