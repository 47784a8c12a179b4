//! The configuration API over gRPC.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use callboard_base::tasks::TaskKind;
use callboard_http::body::Body;
use callboard_http::error::ApiError;
use callboard_http::grpc::{Code, GrpcStatus, frame};
use callboard_proto::dapr::runtime::{
    GetConfigurationRequest, GetConfigurationResponse, SubscribeConfigurationRequest,
    SubscribeConfigurationResponse, UnsubscribeConfigurationRequest,
    UnsubscribeConfigurationResponse,
};
use http::Response;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::{streams, unary};
use crate::context::NodeContext;
use crate::operations::configuration::{self, ConfigurationWatch};

/// The maximum number of unread changes that a subscription buffers.
const MAX_BUFFERED_CHANGES: usize = 8;

pub async fn get(
    node: &NodeContext,
    request: GetConfigurationRequest,
) -> Result<GetConfigurationResponse, ApiError> {
    let GetConfigurationRequest {
        store_name, keys, ..
    } = request;
    Ok(GetConfigurationResponse {
        items: configuration::get(node, &store_name, keys).await?,
    })
}

/// Responds with a stream of changes, which lasts until the app ends the subscription or
/// disconnects, or the node closes its servers.
pub async fn subscribe(node: &Arc<NodeContext>, body: Bytes) -> Response<Body> {
    let (request, _memory) = match frame::decode::<SubscribeConfigurationRequest>(body) {
        Ok(request) => request,
        Err(error) => return unary::status_response(error.into()),
    };
    let mut watch = match ConfigurationWatch::open(node, request.store_name, request.keys).await {
        Ok(watch) => watch,
        Err(error) => return unary::error_response(error),
    };

    let (changes, receiver) = mpsc::channel(MAX_BUFFERED_CHANGES);
    let first = SubscribeConfigurationResponse {
        id: watch.id.clone(),
        ..SubscribeConfigurationResponse::default()
    };

    node.tasks()
        .spawn(TaskKind::Work, "configuration", async move {
            loop {
                let next = tokio::select! {
                    biased;
                    () = changes.closed() => return,
                    next = watch.next() => next,
                };
                let message = match next {
                    Some(changed) => Ok(SubscribeConfigurationResponse {
                        id: watch.id.clone(),
                        items: HashMap::from([changed]),
                    }),
                    // End with OK even when the node stops: an error would crash apps that use
                    // Dapr's SDK 3.6 for JavaScript.
                    None => Err(GrpcStatus::new(Code::Ok, "")),
                };

                let is_end = message.is_err();
                if changes.send(message).await.is_err() || is_end {
                    return;
                }
            }
        });

    streams::response(Some(first), ReceiverStream::new(receiver))
}

pub async fn unsubscribe(
    node: &NodeContext,
    request: UnsubscribeConfigurationRequest,
) -> Result<UnsubscribeConfigurationResponse, ApiError> {
    let UnsubscribeConfigurationRequest { store_name, id } = request;
    let ok = configuration::unsubscribe(node, &store_name, &id);
    let message = if ok {
        String::new()
    } else {
        format!("subscription {id} does not exist")
    };
    Ok(UnsubscribeConfigurationResponse { ok, message })
}
