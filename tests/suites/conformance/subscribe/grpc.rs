//! Subscribers that speak gRPC: with a service of their own, or over a stream.

use callboard_tests::app::App;
use callboard_tests::grpc::runtime::subscribe_topic_events_request_alpha1::SubscribeTopicEventsRequestType as Said;
use callboard_tests::grpc::runtime::subscribe_topic_events_response_alpha1::SubscribeTopicEventsResponseType as Heard;
use callboard_tests::grpc::runtime::topic_event_bulk_request_entry::Event;
use callboard_tests::grpc::runtime::topic_event_response::TopicEventResponseStatus as Outcome;
use callboard_tests::grpc::runtime::{
    BulkSubscribeConfig, ListTopicSubscriptionsResponse,
    SubscribeTopicEventsRequestAlpha1 as FromApp,
    SubscribeTopicEventsRequestInitialAlpha1 as Initial,
    SubscribeTopicEventsRequestProcessedAlpha1 as Processed,
    SubscribeTopicEventsResponseAlpha1 as ToApp, TopicEventBulkRequest, TopicEventBulkResponse,
    TopicEventBulkResponseEntry, TopicEventRequest, TopicEventResponse, TopicSubscription,
};
use callboard_tests::grpc::{client, message, ok_reply, reason, refusal};
use callboard_tests::node::{Node, document};
use callboard_tests::wait::{TIMEOUT, eventually};
use serde_json::json;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

use super::aliases::redis;
use super::{DURABLE, LOCAL, entry, list_subscriptions, publish, publish_numbers, with_components};

const LIST: &str = "/dapr.proto.runtime.v1.AppCallback/ListTopicSubscriptions";
const ON_EVENT: &str = "/dapr.proto.runtime.v1.AppCallback/OnTopicEvent";
const ON_BULK: &str = "/dapr.proto.runtime.v1.AppCallback/OnBulkTopicEvent";
/// The method of older packages.
const ON_BULK_ALPHA: &str = "/dapr.proto.runtime.v1.AppCallbackAlpha/OnBulkTopicEventAlpha1";

/// The app's end of a streaming subscription.
struct OpenedStream {
    said: mpsc::Sender<FromApp>,
    heard: Streaming<ToApp>,
}

impl OpenedStream {
    async fn begin(node: &Node, first: Said) -> Result<Self, Status> {
        let (said, outgoing) = mpsc::channel(8);
        said.send(FromApp {
            subscribe_topic_events_request_type: Some(first),
        })
        .await
        .expect("there is room");
        let heard = client(node)
            .await
            .subscribe_topic_events_alpha1(ReceiverStream::new(outgoing))
            .await?
            .into_inner();
        let mut stream = Self { said, heard };
        let welcome = stream.next().await?;
        assert!(matches!(welcome, Heard::InitialResponse(_)), "{welcome:?}");
        Ok(stream)
    }

    async fn to(node: &Node, pubsub: &str, topic: &str) -> Self {
        Self::begin(node, initial(pubsub, topic))
            .await
            .expect("the stream is taken")
    }

    async fn next(&mut self) -> Result<Heard, Status> {
        let next = tokio::time::timeout(TIMEOUT, self.heard.message())
            .await
            .expect("a message in time")?;
        Ok(next
            .and_then(|message| message.subscribe_topic_events_response_type)
            .expect("a message"))
    }

    async fn event(&mut self) -> TopicEventRequest {
        let Ok(Heard::EventMessage(event)) = self.next().await else {
            panic!("no event")
        };
        event
    }

    async fn say(&self, said: Said) {
        self.said
            .send(FromApp {
                subscribe_topic_events_request_type: Some(said),
            })
            .await
            .expect("the stream is open");
    }

    /// Takes the next event, and answers it.
    async fn handle(&mut self, outcome: Option<Outcome>) -> TopicEventRequest {
        let event = self.event().await;
        let status = outcome.map(|outcome| TopicEventResponse {
            status: outcome.into(),
        });
        self.say(Said::EventProcessed(Processed {
            id: event.id.clone(),
            status,
        }))
        .await;
        event
    }
}

fn initial(pubsub: &str, topic: &str) -> Said {
    Said::InitialRequest(Initial {
        pubsub_name: pubsub.to_owned(),
        topic: topic.to_owned(),
        ..Initial::default()
    })
}

/// daprd/pubsub/grpc/appconnredial.go, daprd/subscriptions/{programmatic/grpc,stream/mixed.go}
#[tokio::test]
async fn a_grpc_app_gets_events_and_batches_also_after_its_restart() {
    let mut app = App::plain().await;
    app.on(LIST, async |_| {
        let to = |topic: &str| TopicSubscription {
            pubsub_name: DURABLE.to_owned(),
            topic: topic.to_owned(),
            ..TopicSubscription::default()
        };
        let window = BulkSubscribeConfig {
            enabled: true,
            max_messages_count: 2,
            max_await_duration_ms: 600_000,
        };
        let subscriptions = vec![
            to("single"),
            TopicSubscription {
                bulk_subscribe: Some(window),
                ..to("bulk")
            },
        ];
        ok_reply(&ListTopicSubscriptionsResponse { subscriptions })
    });
    app.on(ON_EVENT, async |_| ok_reply(&TopicEventResponse::default()));
    app.on(ON_BULK, async |_| refusal(Code::Unimplemented, ""));
    app.on(ON_BULK_ALPHA, async |call| {
        let entries = message::<TopicEventBulkRequest>(call.body)
            .entries
            .into_iter();
        let statuses = entries.map(|entry| TopicEventBulkResponseEntry {
            entry_id: entry.entry_id,
            status: 0,
        });
        ok_reply(&TopicEventBulkResponse {
            statuses: statuses.collect(),
        })
    });
    let setup = with_components().resource(
        "a.yaml",
        &document("Subscription", "a", entry(LOCAL, "file", "/file")),
    );
    let node = setup
        .app(&app)
        .arg("--app-protocol=grpc")
        .env("APP_API_TOKEN", "of-the-app")
        .ready()
        .await;
    let _stream = OpenedStream::to(&node, LOCAL, "stream").await;
    let kinds: Vec<_> = list_subscriptions(&node)
        .await
        .iter()
        .map(|one| one["type"].clone())
        .collect();
    assert_eq!(
        kinds,
        ["DECLARATIVE", "PROGRAMMATIC", "PROGRAMMATIC", "STREAMING"]
    );

    publish(&node, DURABLE, "single?metadata.own=1", json!({"a": 1})).await;
    let call = app.wait_for_responses(1, ON_EVENT, TIMEOUT).await.remove(0);
    assert_eq!(
        (call.header("dapr-api-token"), call.header("own")),
        (Some("of-the-app"), Some("1"))
    );
    let event: TopicEventRequest = message(call.body);
    assert_eq!(
        (&*event.pubsub_name, &*event.topic, &*event.path),
        (DURABLE, "single", "")
    );
    assert_eq!(
        (&*event.source, &*event.data_content_type),
        ("myapp", "application/json")
    );
    assert_eq!(event.data, r#"{"a":1}"#);
    assert!(
        event
            .extensions
            .expect("extensions")
            .fields
            .contains_key("traceparent")
    );

    publish_numbers(&node, DURABLE, "bulk", 2).await;
    let batch: TopicEventBulkRequest = message(
        app.wait_for_responses(1, ON_BULK_ALPHA, TIMEOUT)
            .await
            .remove(0)
            .body,
    );
    let data = batch.entries.into_iter().map(|entry| match entry.event {
        Some(Event::CloudEvent(event)) => event.data,
        Some(Event::Bytes(_)) | None => panic!("no CloudEvent"),
    });
    assert_eq!(data.collect::<Vec<_>>(), ["0", "1"]);

    app.die().await;
    app.wait_clients_closed().await;
    publish(&node, DURABLE, "single", json!(2)).await;
    app.start_again().await;
    let has_arrived = || {
        app.calls_to(ON_EVENT)
            .into_iter()
            .any(|call| message::<TopicEventRequest>(call.body).data == "2")
    };
    eventually(TIMEOUT, "the event reaches the next process", async || {
        has_arrived().then_some(())
    })
    .await;
}

/// As the next test, for the cluster's broker. There the order is that of a key.
#[tokio::test]
async fn a_stream_gets_the_durable_events_of_a_key_in_order() {
    let node = with_components().ready().await;
    let mut stream = OpenedStream::to(&node, DURABLE, "t").await;
    publish_numbers(&node, DURABLE, "t?metadata.partitionKey=k", 1_000).await;
    let first = stream.handle(Some(Outcome::Retry)).await;
    assert_eq!(
        (stream.handle(Some(Outcome::Drop)).await.id, &first.data[..]),
        (first.id.clone(), &b"0"[..])
    );
    for n in 1..1_000 {
        assert_eq!(stream.handle(None).await.data, n.to_string());
    }
    node.post("/v1.0/publish/durable/t")
        .header("content-type", "foo/bar")
        .body("text")
        .send()
        .await
        .expect_empty();
    let unknown = stream.handle(None).await;
    assert_eq!(
        (&*unknown.data_content_type, unknown.data.len()),
        ("foo/bar", 0)
    );
}

/// daprd/subscriptions/stream
#[tokio::test]
async fn a_stream_needs_no_app_port_and_its_answers_are_obeyed() {
    let retries = json!({
        "policies": {"retries": {"thrice": {"policy": "constant", "duration": "10ms", "maxRetries": 3}}},
        "targets": {"components": {LOCAL: {"inbound": {"retry": "thrice"}}}},
    });
    let mut node = with_components()
        .resource(
            "a.yaml",
            &document("Subscription", "a", entry(DURABLE, "file", "/file")),
        )
        .resource("policy.yaml", &document("Resiliency", "policy", retries))
        .ready()
        .await;
    publish(&node, DURABLE, "file", json!(1)).await;
    assert_eq!(
        list_subscriptions(&node).await[0]["type"],
        "DECLARATIVE",
        "it is listed without an app"
    );

    for (first, text) in [
        (
            Said::EventProcessed(Processed::default()),
            "initial request is required",
        ),
        (initial("", "t"), "pubsubName is required"),
        (initial(LOCAL, ""), "topic is required"),
    ] {
        let refused = OpenedStream::begin(&node, first)
            .await
            .err()
            .expect("a refusal");
        assert_eq!((refused.code(), refused.message()), (Code::Unknown, text));
    }
    let refused = OpenedStream::begin(&node, initial("unknown", "t"))
        .await
        .err()
        .expect("a refusal");
    assert_eq!(
        (refused.code(), refused.message()),
        (Code::InvalidArgument, "pubsub unknown is not found")
    );
    assert_eq!(reason(&refused), "DAPR_PUBSUB_NOT_FOUND");

    let mut stream = OpenedStream::to(&node, LOCAL, "t").await;
    let shown = list_subscriptions(&node).await.pop().expect("the stream");
    assert_eq!(
        (&shown["type"], &shown["rules"]),
        (&json!("STREAMING"), &json!([{"path": "/"}]))
    );
    publish_numbers(&node, LOCAL, "t", 1_000).await;
    let first = stream.handle(Some(Outcome::Retry)).await;
    assert_eq!((&*first.path, &first.data[..]), ("/", &b"0"[..]));
    assert_eq!(stream.handle(Some(Outcome::Retry)).await.id, first.id);
    assert_eq!(stream.handle(Some(Outcome::Drop)).await.id, first.id);
    for n in 1..1_000 {
        let event = stream.handle(None).await;
        assert_eq!(
            (&event.data[..], event.id == first.id),
            (n.to_string().as_bytes(), false)
        );
    }
    stream.say(initial(LOCAL, "t")).await;
    let ended = stream.next().await.expect_err("the stream ends");
    assert_eq!(
        (ended.code(), ended.message()),
        (Code::Unknown, "duplicate initial request received")
    );

    // More streams leave an event open than the component has attempts.
    publish(&node, DURABLE, "t", json!("kept")).await;
    for _ in 0..3 {
        assert_eq!(
            OpenedStream::to(&node, DURABLE, "t")
                .await
                .event()
                .await
                .data,
            r#""kept""#
        );
    }
    let mut last = OpenedStream::to(&node, DURABLE, "t").await;
    assert_eq!(last.handle(None).await.data, r#""kept""#);
    node.terminate();
    assert_eq!(
        last.next().await.expect_err("the stream ends").code(),
        Code::Unavailable
    );
    drop((stream, last));
    assert!(node.wait_exit(TIMEOUT).await.success());
}

/// SDKs find their handler by the name of the component.
#[tokio::test]
async fn an_event_through_an_alias_has_the_name_of_the_subscription() {
    let app = App::plain().await;
    app.on(LIST, async |_| {
        ok_reply(&ListTopicSubscriptionsResponse::default())
    });
    app.on(ON_EVENT, async |_| ok_reply(&TopicEventResponse::default()));
    let subscription = document("Subscription", "a", entry("second", "called", "/called"));
    let files = [
        redis("first", "localhost", &[]),
        redis("second", "localhost", &[]),
        subscription,
    ]
    .join("\n---\n");
    let node = with_components()
        .resource("a.yaml", &files)
        .app(&app)
        .arg("--app-protocol=grpc")
        .ready()
        .await;
    let mut stream = OpenedStream::to(&node, "second", "streamed").await;
    for topic in ["called", "streamed"] {
        publish(&node, "first", topic, json!(1)).await;
    }
    let called: TopicEventRequest =
        message(app.wait_for(1, ON_EVENT, TIMEOUT).await.remove(0).body);
    assert_eq!(
        [called.pubsub_name, stream.handle(None).await.pubsub_name],
        ["second", "second"]
    );
}
