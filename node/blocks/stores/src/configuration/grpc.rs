//! The configuration API over gRPC.

use std::collections::HashMap;

use bytes::Bytes;
use callboard_base::tasks::TaskKind;
use callboard_handler::{UnaryCall, streams, unary};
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

use super::context::ConfigurationApi;
use super::operations::{self, ConfigurationWatch};
use super::route::ConfigurationRpc;

/// The maximum number of unread changes that a subscription buffers.
const MAX_BUFFERED_CHANGES: usize = 8;

/// Calls the handler of `method`.
pub async fn dispatch(
    api: &ConfigurationApi,
    method: ConfigurationRpc,
    call: UnaryCall<'_>,
) -> Response<Body> {
    let limit = api.node.config.http.max_body;

    match method {
        ConfigurationRpc::GetConfiguration => {
            unary::handle(limit, call.message, |request| get(api, request)).await
        }
        ConfigurationRpc::SubscribeConfiguration => subscribe(api, call.message).await,
        ConfigurationRpc::UnsubscribeConfiguration => {
            unary::handle(limit, call.message, |request| unsubscribe(api, request)).await
        }
    }
}

async fn get(
    api: &ConfigurationApi,
    request: GetConfigurationRequest,
) -> Result<GetConfigurationResponse, ApiError> {
    let GetConfigurationRequest {
        store_name, keys, ..
    } = request;
    Ok(GetConfigurationResponse {
        items: operations::get(api, &store_name, keys).await?,
    })
}

/// Responds with a stream of changes, which lasts until the app ends the subscription or
/// disconnects, or the node closes its servers.
async fn subscribe(api: &ConfigurationApi, body: Bytes) -> Response<Body> {
    let (request, _memory) = match frame::decode::<SubscribeConfigurationRequest>(body) {
        Ok(request) => request,
        Err(error) => return unary::status_response(error.into()),
    };
    let mut watch = match ConfigurationWatch::open(api, request.store_name, request.keys).await {
        Ok(watch) => watch,
        Err(error) => return unary::error_response(error),
    };

    let (changes, receiver) = mpsc::channel(MAX_BUFFERED_CHANGES);
    // The first message only tells the app the id of its subscription.
    let first = SubscribeConfigurationResponse {
        id: watch.id.clone(),
        ..SubscribeConfigurationResponse::default()
    };

    api.node
        .tasks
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

async fn unsubscribe(
    api: &ConfigurationApi,
    request: UnsubscribeConfigurationRequest,
) -> Result<UnsubscribeConfigurationResponse, ApiError> {
    let UnsubscribeConfigurationRequest { store_name, id } = request;
    let ok = operations::unsubscribe(api, &store_name, &id);
    let message = if ok {
        String::new()
    } else {
        format!("subscription {id} does not exist")
    };
    Ok(UnsubscribeConfigurationResponse { ok, message })
}
