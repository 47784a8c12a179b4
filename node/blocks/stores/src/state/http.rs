//! The state API over HTTP: decodes JSON for the [operations], and encodes the responses.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use callboard_handler::headers::TTL_EXPIRE_TIME;
use callboard_handler::large_requests::{begin_in_pool, reserve_metadata_copies};
use callboard_handler::query::QueryParameters;
use callboard_http::body::Body;
use callboard_http::error::{ApiCode, ApiError, json as json_answer, no_content};
use callboard_proto::dapr::common::{Etag, StateItem};
use callboard_util::parse::json;
use callboard_util::work::LARGE_BODY;
use http::header::{ETAG, HeaderValue, IF_MATCH};
use http::{HeaderMap, Request, Response};
use serde::Serialize;
use serde_json::value::RawValue;

use super::context::StateApi;
use super::operations::{self, BulkItem, BulkValues, FoundValue, RequestMetadata};
use super::route::{StateCall, StateRoute};

pub mod items;

/// Handles one call of the state API.
pub async fn handle(api: &StateApi, route: StateRoute, request: Request<Body>) -> Response<Body> {
    try_handle(api, route, request)
        .await
        .unwrap_or_else(ApiError::into_response)
}

async fn try_handle(
    api: &StateApi,
    route: StateRoute,
    request: Request<Body>,
) -> Result<Response<Body>, ApiError> {
    let StateRoute { store, call } = route;
    let query = QueryParameters::parse(request.uri().query().unwrap_or_default())?;
    let (head, body) = request.into_parts();
    let body = body.collect(api.node.config.http.max_body).await;
    let body = body.map_err(|error| ApiError::from_body_error(error, ApiError::malformed))?;

    // Metadata in the query replaces that in the body.
    let query_metadata: Vec<_> = query.metadata().collect();
    // Each item gets a copy of that metadata, which counts against the node's memory limit.
    let reserve_copies_for = |items| {
        reserve_metadata_copies(
            query_metadata.iter().map(|(name, value)| (name, value)),
            items,
        )
    };
    let with_query_metadata = |mut metadata: RequestMetadata| {
        metadata.extend(query_metadata.iter().cloned());
        metadata
    };

    match call {
        StateCall::Get { key } => {
            let found = operations::get(
                api,
                &store,
                &key,
                &with_query_metadata(RequestMetadata::new()),
            )
            .await?;
            return Ok(found.map_or_else(no_content, value_response));
        }
        StateCall::GetBulk => {
            operations::check_store_exists(api, &store)?;
            let items::BulkGet {
                keys,
                parallelism,
                metadata,
            } = items::parse_bulk_get(&body).map_err(ApiError::malformed)?;
            let BulkValues { items, room: _room } = operations::get_bulk(
                api,
                &store,
                keys,
                parallelism,
                &with_query_metadata(metadata),
            )
            .await?;
            return bulk_response(api, items).await;
        }
        StateCall::Save => {
            operations::check_store_exists(api, &store)?;
            let mut items = items::parse_items(&body).map_err(ApiError::malformed)?;

            let _copies = reserve_copies_for(items.len())?;
            for item in &mut items {
                item.metadata = with_query_metadata(std::mem::take(&mut item.metadata));
            }
            operations::save(api, &store, items).await?;
        }
        StateCall::Delete { key } => {
            let options = items::parse_options(query.get("concurrency"), query.get("consistency"));
            let options = Some(options.map_err(ApiError::malformed)?);
            let item = StateItem {
                key,
                etag: etag(&head.headers),
                metadata: with_query_metadata(RequestMetadata::new()),
                options,
                ..StateItem::default()
            };
            operations::delete(api, &store, item).await?;
        }
        StateCall::Transact => {
            operations::check_store_exists(api, &store)?;
            let items::StateTransaction {
                mut operations,
                metadata,
            } = items::parse_transaction(&body).map_err(ApiError::malformed)?;

            let _copies = reserve_copies_for(operations.len())?;
            for item in operations
                .iter_mut()
                .filter_map(|operation| operation.request.as_mut())
            {
                item.metadata = with_query_metadata(std::mem::take(&mut item.metadata));
            }

            operations::transact(
                api,
                &store,
                operations,
                &with_query_metadata(metadata),
                (&head, operations::StateValueForm::Json),
            )
            .await?;
        }
        StateCall::Query => return Err(operations::query_error(api, &store)),
    }
    Ok(no_content())
}

/// Builds the response to a bulk read, in the compute pool if the values are large.
async fn bulk_response(api: &StateApi, items: Vec<BulkItem>) -> Result<Response<Body>, ApiError> {
    let values = items
        .iter()
        .filter_map(|item| item.result.as_ref().ok()?.as_ref());
    if values.map(|value| value.data.len()).sum::<usize>() > LARGE_BODY {
        return begin_in_pool(&api.node, |_| async { encode_bulk_items(items) }).await;
    }
    encode_bulk_items(items)
}

fn etag(headers: &HeaderMap) -> Option<Etag> {
    let value = headers.get(IF_MATCH)?;
    Some(Etag {
        value: String::from_utf8_lossy(value.as_bytes()).into_owned(),
    })
}

fn value_response(found: FoundValue) -> Response<Body> {
    let mut response = json_answer(found.data);
    let headers = [(ETAG, Some(found.etag)), (TTL_EXPIRE_TIME, found.expires)];
    for (name, text) in headers {
        if let Some(value) = text.and_then(|text| HeaderValue::try_from(text).ok()) {
            response.headers_mut().insert(name, value);
        }
    }
    response
}

/// Encodes the items in Dapr's format, which leaves out missing fields.
fn encode_bulk_items(items: Vec<BulkItem>) -> Result<Response<Body>, ApiError> {
    #[derive(Serialize, Default)]
    struct StateItem {
        key: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        data: Option<Box<RawValue>>,
        #[serde(skip_serializing_if = "Option::is_none")]
        etag: Option<String>,
        #[serde(skip_serializing_if = "RequestMetadata::is_empty")]
        metadata: RequestMetadata,
        #[serde(skip_serializing_if = "Option::is_none")]
        error: Option<String>,
    }

    let to_row = |BulkItem { key, result: found }| match found {
        Ok(Some(FoundValue {
            data,
            etag,
            expires,
        })) => {
            let metadata = expires
                .map(|expires| ("ttlExpireTime".to_owned(), expires))
                .into_iter()
                .collect();
            StateItem {
                key,
                data: Some(to_embedded_json(&data)),
                etag: Some(etag),
                metadata,
                error: None,
            }
        }
        Ok(None) => StateItem {
            key,
            ..StateItem::default()
        },
        Err(message) => StateItem {
            key,
            error: Some(message),
            ..StateItem::default()
        },
    };

    let rows: Vec<StateItem> = items.into_iter().map(to_row).collect();
    let text = serde_json::to_vec(&rows)
        .map_err(|error| ApiError::new(ApiCode::Error, error.to_string()))?;
    Ok(json_answer(text))
}

/// Converts a stored value for embedding in a JSON document. A value that is not JSON becomes a
/// string in base64.
pub fn to_embedded_json(value: &[u8]) -> Box<RawValue> {
    let json = std::str::from_utf8(value)
        .ok()
        .and_then(|text| RawValue::from_string(text.to_owned()).ok());
    json.unwrap_or_else(|| {
        RawValue::from_string(json::quoted(&STANDARD.encode(value))).expect("a quoted text is JSON")
    })
}
