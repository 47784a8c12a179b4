//! Publishing over gRPC. A bulk publish has the status OK even if entries have failed: its response
//! lists them.

use callboard_dapr::pubsub::bulk::PublishEntry;
use callboard_dapr::pubsub::envelope::EventMetadata;
use callboard_handler::span_tags::tag_topic;
use callboard_handler::{UnaryCall, unary, wrong_call_type};
use callboard_http::body::Body;
use callboard_http::error::ApiError;
use callboard_proto::dapr::runtime::{
    BulkPublishRequest, BulkPublishResponse, BulkPublishResponseFailedEntry, PublishEventRequest,
};
use callboard_telemetry::traces::span::Span;
use http::Response;
use http::request::Parts;

use super::context::PubsubApi;
use super::publish::PublishCall;
use super::route::PubsubRpc;

/// Calls the handler of `method`.
pub async fn dispatch(api: &PubsubApi, method: PubsubRpc, call: UnaryCall<'_>) -> Response<Body> {
    let UnaryCall {
        head,
        message,
        span,
    } = call;
    let limit = api.node.config.http.max_body;

    match method {
        PubsubRpc::PublishEvent => {
            unary::handle(limit, message, |request| {
                publish_single(api, &head, span, request)
            })
            .await
        }
        PubsubRpc::BulkPublishEvent => {
            unary::handle(limit, message, |request| {
                publish_bulk(api, &head, span, request)
            })
            .await
        }
        PubsubRpc::SubscribeTopicEvents => wrong_call_type().await,
    }
}

async fn publish_single(
    api: &PubsubApi,
    head: &Parts,
    span: &mut Span,
    request: PublishEventRequest,
) -> Result<(), ApiError> {
    let PublishEventRequest {
        pubsub_name,
        topic,
        data,
        data_content_type,
        metadata,
    } = request;

    span.set_attribute("rpc.service", "Dapr");
    tag_topic(span, &topic);
    let call = PublishCall::new(api, head, &pubsub_name, &topic).await?;
    call.publish(&data, &data_content_type, metadata.into_iter().collect())
        .await
}

async fn publish_bulk(
    api: &PubsubApi,
    head: &Parts,
    span: &mut Span,
    request: BulkPublishRequest,
) -> Result<BulkPublishResponse, ApiError> {
    let BulkPublishRequest {
        pubsub_name,
        topic,
        mut entries,
        metadata,
    } = request;

    span.set_attribute("rpc.service", "Dapr");
    tag_topic(span, &topic);
    let call = PublishCall::new(api, head, &pubsub_name, &topic).await?;

    let entries: Vec<_> = entries
        .iter_mut()
        .map(|entry| PublishEntry {
            metadata: std::mem::take(&mut entry.metadata).into_iter().collect(),
            id: entry.entry_id.as_str().into(),
            data: entry.event[..].into(),
            content_type: entry.content_type.as_str().into(),
        })
        .collect();
    let metadata: EventMetadata = metadata.into_iter().collect();
    let failed = call.publish_bulk(entries, metadata).await?;

    let failed = failed
        .into_iter()
        .map(|failure| BulkPublishResponseFailedEntry {
            entry_id: failure.id,
            error: failure.error,
        });
    Ok(BulkPublishResponse {
        failed_entries: failed.collect(),
    })
}
