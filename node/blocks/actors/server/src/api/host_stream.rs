//! `SubscribeActorEventsAlpha1`: an app hosts actors over a stream that it opens.
//!
//! The first message names the types that the app hosts. It has the same content as `/dapr/config`,
//! and the same rules apply. The stream then belongs to the app channel
//! ([`events`](callboard_app::events)).

use std::time::Duration;

use callboard_app::ChannelLimits;
use callboard_base::tasks::TaskKind;
use callboard_dapr::actor_config::{self, HostedTypes};
use callboard_handler::large_requests::API_COMPUTE_USER;
use callboard_handler::{NodePhase, streams, unary};
use callboard_http::body::Body;
use callboard_http::grpc::frame::GrpcMessages;
use callboard_http::grpc::{Code, GrpcStatus};
use callboard_proto::dapr::runtime::subscribe_actor_events_request_alpha1::RequestType;
use callboard_proto::dapr::runtime::subscribe_actor_events_response_alpha1::ResponseType;
use callboard_proto::dapr::runtime::{
    ActorReentrancyConfig, SubscribeActorEventsRequestAlpha1 as FromApp,
    SubscribeActorEventsRequestInitialAlpha1 as Initial,
    SubscribeActorEventsResponseAlpha1 as ToApp,
    SubscribeActorEventsResponseInitialAlpha1 as Welcome,
};
use callboard_util::parse::duration::format_go;
use futures_util::StreamExt;
use http::Response;
use serde_json::{Map, Value, json};
use tokio_stream::wrappers::ReceiverStream;

use super::context::ActorApi;

/// The name under which the app's responses are decoded in the compute pool. The pool is divided by
/// such names, so the responses never wait behind the app's requests.
const RESPONSES_USER: &str = "actor-answers";

/// Reads the app's initial message, and hands the stream to the app channel.
pub async fn subscribe(api: &ActorApi, body: Body) -> Response<Body> {
    // Refuse a new stream while the node stops: it would delay the shutdown like a running call.
    if *api.node.phase.borrow() == NodePhase::Draining {
        return unary::status_response(GrpcStatus::new(Code::Unavailable, "the node is stopping"));
    }

    // Messages have the same limit as the responses of HTTP apps.
    let mut messages = GrpcMessages::new(body, ChannelLimits::from_config(&api.node.config).body);
    let pool = api.node.tasks.compute();
    let first =
        match streams::first_message(&api.node, messages.next::<FromApp>(pool, API_COMPUTE_USER))
            .await
        {
            Ok(first) => first.and_then(|first| first.request_type),
            Err(status) => return unary::status_response(status),
        };
    let Some(RequestType::InitialRequest(initial)) = first else {
        return unary::status_response(GrpcStatus::new(
            Code::InvalidArgument,
            "the first message must be the initial request",
        ));
    };

    let parsed = pool
        .run(API_COMPUTE_USER, 0, move |_| {
            (parse_hosted_types(&initial), initial.entities)
        })
        .await;
    let (types, entities) = match parsed {
        Ok((Ok(types), entities)) => (types, entities),
        Ok((Err(error), _)) => {
            return unary::status_response(GrpcStatus::new(
                Code::InvalidArgument,
                error.to_string(),
            ));
        }
        Err(busy) => return unary::error_response(busy.into()),
    };
    tracing::info!(types = ?entities, "the app hosts actors over a stream");
    for warning in &types.warnings {
        tracing::warn!("the app's initial request: {warning}");
    }

    let (responses, requests) = match api.node.app.host_over_stream(types) {
        Ok(open) => open,
        Err(error) => {
            return unary::status_response(GrpcStatus::new(
                Code::FailedPrecondition,
                error.to_string(),
            ));
        }
    };

    // The app's responses must not fail because requests have filled the node's body memory.
    let mut messages = messages.uncounted();
    let tasks = api.node.tasks.clone();
    api.node
        .tasks
        .spawn(TaskKind::Work, "actor-events", async move {
            let receiving = async {
                loop {
                    match messages.next(tasks.compute(), RESPONSES_USER).await {
                        Ok(Some(message)) => responses.deliver(message),
                        Ok(None) => break,
                        Err(error) => {
                            tracing::debug!(%error, "cannot read the app's event stream");
                            break;
                        }
                    }
                }
            };

            tokio::select! {
                biased;
                () = tasks.stopping() => {}
                () = receiving => tracing::info!("the app's event stream has ended"),
            }
        });

    let welcome = ToApp {
        response_type: Some(ResponseType::InitialResponse(Welcome {})),
    };
    streams::response(Some(welcome), ReceiverStream::new(requests).map(Ok))
}

/// Returns the types that the app hosts. Converts the message into the JSON of `/dapr/config`, and
/// parses that.
fn parse_hosted_types(initial: &Initial) -> Result<HostedTypes, actor_config::Error> {
    let mut document = settings_json(
        &initial.entities,
        initial.actor_idle_timeout,
        initial.drain_ongoing_call_timeout,
        initial.reentrancy.as_ref(),
    );
    if let Some(drain) = initial.drain_rebalanced_actors {
        document.insert("drainRebalancedActors".to_owned(), drain.into());
    }

    let entity_configs = initial.entities_config.iter().map(|config| {
        let idle = config.actor_idle_timeout;
        let drain = config.drain_ongoing_call_timeout;
        Value::Object(settings_json(
            &config.entities,
            idle,
            drain,
            config.reentrancy.as_ref(),
        ))
    });
    document.insert("entitiesConfig".to_owned(), entity_configs.collect());

    actor_config::parse(Value::Object(document).to_string().as_bytes())
}

fn settings_json(
    entities: &[String],
    idle: Option<callboard_proto::Duration>,
    drain: Option<callboard_proto::Duration>,
    reentrancy: Option<&ActorReentrancyConfig>,
) -> Map<String, Value> {
    let mut settings = Map::new();
    settings.insert("entities".to_owned(), entities.into());

    for (name, duration) in [
        ("actorIdleTimeout", idle),
        ("drainOngoingCallTimeout", drain),
    ] {
        if let Some(duration) = duration {
            // A negative duration does not convert. It is passed on as it is, and the parser
            // replaces it by the default.
            let text =
                Duration::try_from(duration).map_or_else(|_| duration.to_string(), format_go);
            settings.insert(name.to_owned(), text.into());
        }
    }

    if let Some(reentrancy) = reentrancy {
        let depth = reentrancy.max_stack_depth;
        settings.insert(
            "reentrancy".to_owned(),
            json!({ "enabled": reentrancy.enabled, "maxStackDepth": depth }),
        );
    }
    settings
}

#[cfg(test)]
mod tests {
    use callboard_dapr::actor_config::ActorTypeConfig;
    use callboard_proto::dapr::runtime::ActorEntityConfig;

    use super::*;

    fn span(seconds: i64, nanos: i32) -> Option<callboard_proto::Duration> {
        Some(callboard_proto::Duration { seconds, nanos })
    }

    #[test]
    fn an_initial_request_is_read_like_the_document_of_an_http_app() {
        let reentrancy = ActorReentrancyConfig {
            enabled: true,
            max_stack_depth: Some(7),
        };
        let initial = Initial {
            entities: vec!["cat".to_owned(), "dog".to_owned()],
            actor_idle_timeout: span(1, 500_000_000),
            reentrancy: Some(reentrancy),
            entities_config: vec![ActorEntityConfig {
                entities: vec!["dog".to_owned()],
                drain_ongoing_call_timeout: span(9, 0),
                ..ActorEntityConfig::default()
            }],
            ..Initial::default()
        };
        let types = parse_hosted_types(&initial).unwrap().types;
        let cat = types["cat"];
        assert_eq!(
            (cat.idle_timeout, cat.reentrancy.enabled),
            (Duration::from_millis(1_500), true)
        );
        assert_eq!(cat.reentrancy.max_stack_depth, 7);
        // A type in `entitiesConfig` ignores the general settings.
        let drain_timeout = Some(Duration::from_secs(9));
        assert_eq!(
            types["dog"],
            ActorTypeConfig {
                drain_timeout,
                ..ActorTypeConfig::default()
            }
        );
    }

    #[test]
    fn a_negative_duration_means_the_default_and_an_empty_request_hosts_no_types() {
        let negative = Initial {
            entities: vec!["cat".to_owned()],
            actor_idle_timeout: span(0, -5),
            ..Initial::default()
        };
        assert_eq!(
            parse_hosted_types(&negative).unwrap().types["cat"],
            ActorTypeConfig::default()
        );
        assert!(
            parse_hosted_types(&Initial::default())
                .unwrap()
                .types
                .is_empty()
        );
    }
}
