//! Publishing over HTTP. The metadata of a request is in its query, as `metadata.<name>=`.

use callboard_dapr::pubsub::bulk;
use callboard_dapr::pubsub::envelope::EventMetadata;
use callboard_handler::query::QueryParameters;
use callboard_http::body::Body;
use callboard_http::error::{ApiCode, ApiError, json as json_answer, no_content};
use http::header::CONTENT_TYPE;
use http::{Request, Response};
use serde_json::json;

use super::context::PubsubApi;
use super::publish::{FailedEntry, PublishCall};
use super::route::PublishRoute;

pub async fn handle(
    api: &PubsubApi,
    route: PublishRoute,
    request: Request<Body>,
) -> Response<Body> {
    try_handle(api, &route, request)
        .await
        .unwrap_or_else(ApiError::into_response)
}

async fn try_handle(
    api: &PubsubApi,
    route: &PublishRoute,
    request: Request<Body>,
) -> Result<Response<Body>, ApiError> {
    let (head, body) = request.into_parts();
    let call = PublishCall::new(api, &head, &route.pubsub, &route.topic).await?;
    let metadata: EventMetadata = QueryParameters::parse(head.uri.query().unwrap_or_default())?
        .metadata()
        .collect();
    let body = body.collect(api.node.config.http.max_body).await;
    let body = body.map_err(|error| ApiError::from_body_error(error, ApiError::body_read))?;

    if !route.is_bulk {
        let content_type = head
            .headers
            .get(CONTENT_TYPE)
            .and_then(|value| value.to_str().ok());
        call.publish(&body, content_type.unwrap_or_default(), metadata)
            .await?;
        return Ok(no_content());
    }

    let entries = bulk::read_entries(&body).map_err(|error| call.bulk_error(&error))?;
    let failed = call.publish_bulk(entries, metadata).await?;
    Ok(if failed.is_empty() {
        no_content()
    } else {
        partial_failure_response(&failed)
    })
}

fn partial_failure_response(failed: &[FailedEntry]) -> Response<Body> {
    let code = ApiCode::PubsubPublish;
    let entries: Vec<_> = failed
        .iter()
        .map(|entry| json!({"entryId": entry.id, "error": entry.error}))
        .collect();

    let mut response =
        json_answer(json!({"failedEntries": entries, "errorCode": code.as_str()}).to_string());
    *response.status_mut() = code.status();
    // The middleware reads the code from here when it records the request.
    response.extensions_mut().insert(code);
    response
}
