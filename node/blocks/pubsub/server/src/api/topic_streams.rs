//! `SubscribeTopicEventsAlpha1`: an app gets the events of one topic over a stream that it opens.
//!
//! The first message names the topic. Each later one acknowledges an event. The codes and texts of
//! the errors are Dapr's.

use callboard_base::compute::ComputePool;
use callboard_base::tasks::TaskKind;
use callboard_dapr::pubsub::subscription::{SubscriptionKind, SubscriptionSpec, TopicSubscription};
use callboard_handler::large_requests::API_COMPUTE_USER;
use callboard_handler::{streams, unary};
use callboard_http::body::Body;
use callboard_http::grpc::frame::GrpcMessages;
use callboard_http::grpc::{Code, GrpcStatus};
use callboard_proto::dapr::runtime::subscribe_topic_events_request_alpha1::SubscribeTopicEventsRequestType as RequestType;
use callboard_proto::dapr::runtime::subscribe_topic_events_response_alpha1::SubscribeTopicEventsResponseType as ResponseType;
use callboard_proto::dapr::runtime::{
    SubscribeTopicEventsRequestAlpha1 as FromApp,
    SubscribeTopicEventsRequestInitialAlpha1 as Initial,
    SubscribeTopicEventsResponseAlpha1 as ToApp,
    SubscribeTopicEventsResponseInitialAlpha1 as Welcome,
};
use callboard_util::work::{REQUEST_STEPS, WorkBudget};
use futures_util::{FutureExt, StreamExt};
use http::Response;
use tokio::sync::oneshot;
use tokio_stream::wrappers::ReceiverStream;

use super::context::PubsubApi;
use super::publish;
use crate::subscriber::{self, StreamingSubscription};

/// Reads and checks the app's initial message, and responds with the stream of the topic's events.
pub async fn subscribe(api: &PubsubApi, body: Body) -> Response<Body> {
    let mut messages = GrpcMessages::new(body, api.node.config.http.max_body);
    let pool = api.node.tasks.compute();
    let first =
        match streams::first_message(&api.node, messages.next::<FromApp>(pool, API_COMPUTE_USER))
            .await
        {
            Ok(first) => first.and_then(|first| first.subscribe_topic_events_request_type),
            Err(status) => return unary::status_response(status),
        };
    let Some(RequestType::InitialRequest(initial)) = first else {
        return unary::status_response(GrpcStatus::new(
            Code::Unknown,
            "initial request is required",
        ));
    };

    let compiled = pool
        .run(API_COMPUTE_USER, REQUEST_STEPS, |budget| {
            compile_subscription(initial, budget)
        })
        .await;
    let subscription = match compiled {
        Ok(Ok(subscription)) => subscription,
        Ok(Err(status)) => return unary::status_response(status),
        Err(busy) => return unary::error_response(busy.into()),
    };
    if let Some(refusal) = refusal_for(api, &subscription).await {
        return refusal;
    }

    let (stream, events) = match api.subscriber.open_stream(subscription).await {
        Ok(open) => open,
        Err(error) => {
            let code = if error == subscriber::Error::Stopping {
                Code::Unavailable
            } else {
                Code::ResourceExhausted
            };
            return unary::status_response(GrpcStatus::new(code, error.to_string()));
        }
    };

    let (status_sender, status_receiver) = oneshot::channel::<GrpcStatus>();
    let tasks = api.node.tasks.clone();
    api.node
        .tasks
        .spawn(TaskKind::Work, "topic-events", async move {
            let status = tokio::select! {
                biased;
                () = stream.ended() => streams::ended_by_node(),
                status = receive_acks(&stream, &mut messages, tasks.compute()) => status,
            };
            // The app may have left.
            let _ = status_sender.send(status);
        });

    let message = |response_type| ToApp {
        subscribe_topic_events_response_type: Some(response_type),
    };
    let events = ReceiverStream::new(events)
        .map(move |event| Ok(message(ResponseType::EventMessage(event))));
    let last = status_receiver
        .map(|status| Err(status.unwrap_or_else(|_| streams::ended_by_node())))
        .into_stream();
    streams::response(
        Some(message(ResponseType::InitialResponse(Welcome {}))),
        events.chain(last),
    )
}

/// Checks a subscription against its pub/sub Component, and returns the response that refuses it,
/// if any.
async fn refusal_for(api: &PubsubApi, subscription: &TopicSubscription) -> Option<Response<Body>> {
    let pubsub = &subscription.pubsub;
    let topic = &subscription.topic;
    let resources = api.node.resources.current();
    let Some(declared) = resources.pubsub(pubsub).cloned() else {
        return Some(unary::error_response(publish::not_found(
            pubsub, &resources,
        )));
    };

    if let Err(error) = publish::check_chosen(api, pubsub) {
        return Some(unary::error_response(error));
    }

    // If the cluster does not respond, the stream opens and waits. The subscriber checks the scopes
    // again.
    let resolved = api.subscriber.aliases().resolve(&declared).await;
    let component = resolved.unwrap_or(declared);

    if !component.may_subscribe(topic) {
        let message =
            format!("subscription to topic '{topic}' on pubsub '{pubsub}' is not allowed");
        return Some(unary::status_response(GrpcStatus::new(
            Code::PermissionDenied,
            message,
        )));
    }
    if let Err(error) = subscription.terms(&component) {
        return Some(unary::status_response(GrpcStatus::new(
            Code::InvalidArgument,
            error.to_string(),
        )));
    }
    None
}

fn compile_subscription(
    initial: Initial,
    budget: &WorkBudget,
) -> Result<TopicSubscription, GrpcStatus> {
    for (value, name) in [
        (&initial.pubsub_name, "pubsubName"),
        (&initial.topic, "topic"),
    ] {
        if value.is_empty() {
            return Err(GrpcStatus::new(
                Code::Unknown,
                format!("{name} is required"),
            ));
        }
    }

    let spec = SubscriptionSpec {
        pubsub: initial.pubsub_name,
        topic: initial.topic,
        default_path: Some("/".to_owned()),
        metadata: initial.metadata.into_iter().collect(),
        dead_letter_topic: initial.dead_letter_topic.unwrap_or_default(),
        ..SubscriptionSpec::default()
    };
    spec.compile(SubscriptionKind::Streaming, budget)
        .map_err(|error| GrpcStatus::new(Code::InvalidArgument, error.to_string()))
}

/// Passes the app's acknowledgements to the subscription, and returns the status with which the
/// stream ends.
async fn receive_acks(
    stream: &StreamingSubscription,
    messages: &mut GrpcMessages,
    pool: &ComputePool,
) -> GrpcStatus {
    loop {
        match messages.next::<FromApp>(pool, API_COMPUTE_USER).await {
            Ok(Some(message)) => match message.subscribe_topic_events_request_type {
                Some(RequestType::EventProcessed(response)) => stream.handle_response(&response),
                Some(RequestType::InitialRequest(_)) => {
                    return GrpcStatus::new(Code::Unknown, "duplicate initial request received");
                }
                None => {}
            },
            Ok(None) => return GrpcStatus::new(Code::Ok, ""),
            Err(error) => return error.into(),
        }
    }
}
