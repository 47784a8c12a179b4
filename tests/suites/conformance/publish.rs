//! Publishing over HTTP, gRPC and the command line: envelopes, errors, traces and scopes.
//!
//! The tests share one node, and each has its own topics.

use std::collections::HashMap;

use callboard_tests::app::{App, Call};
use callboard_tests::grpc::runtime::{
    BulkPublishRequest, BulkPublishRequestEntry, GetMetadataRequest, PublishEventRequest,
    PubsubSubscriptionType,
};
use callboard_tests::grpc::{client, reason};
use callboard_tests::node::{Setup, document};
use callboard_tests::wait::TIMEOUT;
use serde_json::{Value, json};
use tokio::sync::OnceCell;
use tonic::Code;

use crate::stage::{Stage, node_without_app};

const TRACE: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
const NO_TRACE: &str = "00-00000000000000000000000000000000-0000000000000000-00";

fn component(name: &str, settings: &[(&str, &str)]) -> String {
    let settings: Vec<_> = settings
        .iter()
        .map(|(name, value)| json!({"name": name, "value": value}))
        .collect();
    document(
        "Component",
        name,
        json!({"type": "pubsub.redis", "version": "v1", "metadata": settings}),
    )
}

/// The events of a topic arrive in order, at the path `/<topic>`.
async fn subscribed() -> &'static Stage {
    static STAGE: OnceCell<Stage> = OnceCell::const_new();
    STAGE
        .get_or_init(async || {
            let app = App::plain().await;
            let scopes = [
                ("allowedTopics", "open,secret,unread"),
                ("protectedTopics", "secret"),
                ("subscriptionScopes", "myapp=open"),
            ];
            let mut documents = vec![
                component("bus", &[("concurrency", "1")]),
                component("scoped", &scopes),
                component("small", &[("maxEvents", "2")]),
            ];
            let of_bus = ["plain", "traced", "many", "typed"].map(|topic| ("bus", topic));
            for (pubsub, topic) in of_bus
                .into_iter()
                .chain([("scoped", "open"), ("scoped", "unread")])
            {
                let route = format!("/{topic}");
                app.respond_with(&route, 200, "");
                let spec = json!({"pubsubname": pubsub, "topic": topic, "route": route});
                documents.push(document("Subscription", topic, spec));
            }
            let node = Setup::default()
                .app(&app)
                .resource("all.yaml", &documents.join("\n---\n"))
                .ready()
                .await;
            Stage { node, app }
        })
        .await
}

fn asked(pubsub: &str, topic: &str) -> PublishEventRequest {
    PublishEventRequest {
        pubsub_name: pubsub.into(),
        topic: topic.into(),
        ..PublishEventRequest::default()
    }
}

fn field(calls: &[Call], name: &str) -> Value {
    calls.iter().map(|call| call.json()[name].clone()).collect()
}

fn entries(ids: &[&str]) -> Value {
    ids.iter()
        .map(|id| json!({"entryId": id, "contentType": "text/plain", "event": id}))
        .collect()
}

#[tokio::test]
async fn an_event_arrives_in_an_envelope_that_fits_its_content_type() {
    let Stage { node, app } = subscribed().await;
    let path = "/v1.0/publish/bus/plain";
    node.post(path).body("[1]").send().await.expect_empty();
    node.put(&format!("{path}?metadata.cloudevent.id=7"))
        .json(&json!([1]))
        .send()
        .await
        .expect_empty();
    let other = PublishEventRequest {
        data: "[1]".into(),
        data_content_type: "foo/bar".into(),
        ..asked("bus", "plain")
    };
    client(node)
        .await
        .publish_event(other)
        .await
        .expect("published");
    let calls = app.wait_for(3, "/plain", TIMEOUT).await;
    assert_eq!(
        field(&calls, "datacontenttype"),
        json!(["text/plain", "application/json", "foo/bar"])
    );
    assert_eq!(field(&calls, "data"), json!(["[1]", [1], "[1]"]));
    let event = calls[1].json();
    let fields = ["id", "specversion", "type", "pubsubname", "topic", "source"]
        .map(|name| event[name].clone());
    assert_eq!(
        json!(fields),
        json!(["7", "1.0", "com.dapr.event.sent", "bus", "plain", "myapp"])
    );
    assert_eq!(calls[0].method, "POST");
    assert_eq!(
        node.metric(r#"dapr_component_pubsub_egress_count{topic="plain"}"#)
            .await,
        3
    );
    // The component `pubsub` needs no file, but a file for another one takes its place.
    node_without_app()
        .await
        .post("/v1.0/publish/pubsub/unheard")
        .send()
        .await
        .expect_empty();
    node.post("/v1.0/publish/pubsub/unheard")
        .send()
        .await
        .expect(404);
}

#[tokio::test]
async fn a_request_that_gives_no_event_has_the_error_of_dapr() {
    let node = &subscribed().await.node;
    for (path, content_type, body, status, code, details) in [
        ("none/t", "text/plain", "", 404, "ERR_PUBSUB_NOT_FOUND", 1),
        ("bus/", "text/plain", "", 404, "ERR_TOPIC_NAME_EMPTY", 2),
        (
            "bus/t?metadata.rawPayload=invalidBooleanValue",
            "text/plain",
            "",
            400,
            "ERR_PUBSUB_REQUEST_METADATA",
            2,
        ),
        (
            "bus/t",
            "application/cloudevents+json",
            "{",
            500,
            "ERR_PUBSUB_CLOUD_EVENTS_SER",
            2,
        ),
        (
            "bulk/bus/t",
            "application/json",
            "{}",
            400,
            "ERR_PUBSUB_EVENTS_SER",
            2,
        ),
        ("bus/a%00b", "text/plain", "", 400, "ERR_BAD_REQUEST", 0),
    ] {
        let request = node
            .post(&format!("/v1.0/publish/{path}"))
            .header("content-type", content_type);
        let error = request
            .body(body)
            .send()
            .await
            .expect_error(status, code, "")
            .json();
        assert_eq!(
            error["details"].as_array().map_or(0, Vec::len),
            details,
            "{path}"
        );
    }
    let mut api = client(node).await;
    for (pubsub, topic, why) in [
        ("", "t", "DAPR_PUBSUB_NAME_EMPTY"),
        ("bus", "", "DAPR_PUBSUB_TOPIC_NAME_EMPTY"),
        ("none", "t", "DAPR_PUBSUB_NOT_FOUND"),
    ] {
        let status = api
            .publish_event(asked(pubsub, topic))
            .await
            .expect_err("no event");
        assert_eq!(
            (status.code(), reason(&status).as_str()),
            (Code::InvalidArgument, why)
        );
    }
}

#[tokio::test]
async fn the_trace_of_a_publish_continues_in_the_delivery() {
    let Stage { node, app } = subscribed().await;
    let path = "/v1.0/publish/bus/traced";
    node.post(path)
        .header("traceparent", TRACE)
        .send()
        .await
        .expect_empty();
    let mut traced = tonic::Request::new(asked("bus", "traced"));
    traced
        .metadata_mut()
        .insert("traceparent", TRACE.parse().expect("a header"));
    client(node)
        .await
        .publish_event(traced)
        .await
        .expect("published");
    node.post(path).send().await.expect_empty();
    for odd in [json!(7), json!(true), json!({"a": 1})] {
        let own =
            json!({"id": "1", "traceid": odd, "traceparent": odd, "tracestate": odd}).to_string();
        node.post(path)
            .header("content-type", "application/cloudevents+json")
            .body(own)
            .send()
            .await
            .expect_empty();
    }
    let calls = app.wait_for(6, "/traced", TIMEOUT).await;
    let headers: Vec<_> = calls[..3]
        .iter()
        .map(|call| call.header("traceparent"))
        .collect();
    assert_eq!(headers, [Some(TRACE), Some(TRACE), Some(NO_TRACE)]);
    assert_eq!(
        field(&calls, "traceid"),
        json!([TRACE, TRACE, NO_TRACE, 7, true, {"a": 1}])
    );
}

#[tokio::test]
async fn a_bulk_publish_keeps_its_order_and_names_the_entries_that_have_failed() {
    let Stage { node, app } = subscribed().await;
    let twice = node
        .post("/v1.0/publish/bulk/bus/many")
        .json(&entries(&["x", "x"]))
        .send()
        .await;
    twice.expect_error(400, "ERR_PUBSUB_EVENTS_SER", "entryId is duplicated");
    let path = "/v1.0-alpha1/publish/bulk/bus/many?metadata.cloudevent.subject=all";
    node.post(path)
        .json(&entries(&["b", "a"]))
        .send()
        .await
        .expect_empty();
    let subject = |text: &str| HashMap::from([("cloudevent.subject".to_owned(), text.to_owned())]);
    let bulk = |pubsub: &str| BulkPublishRequest {
        pubsub_name: pubsub.into(),
        topic: "many".into(),
        entries: vec![BulkPublishRequestEntry {
            entry_id: "c".into(),
            event: "c".into(),
            content_type: "text/plain".into(),
            metadata: subject("own"),
        }],
        metadata: subject("all"),
    };
    let mut api = client(node).await;
    assert!(
        api.bulk_publish_event(bulk("bus"))
            .await
            .expect("an answer")
            .into_inner()
            .failed_entries
            .is_empty()
    );
    let calls = app.wait_for(3, "/many", TIMEOUT).await;
    assert_eq!(field(&calls, "data"), json!(["b", "a", "c"]));
    assert_eq!(field(&calls, "subject"), json!(["all", "all", "own"]));

    // This topic has no subscriber, and room for two events.
    node.post("/v1.0/publish/bulk/small/many")
        .json(&entries(&["a", "b"]))
        .send()
        .await
        .expect_empty();
    let full = node
        .post("/v1.0/publish/bulk/small/many")
        .json(&entries(&["c"]))
        .send()
        .await
        .expect(500)
        .json();
    assert!(
        full["errorCode"] == "ERR_PUBSUB_PUBLISH_MESSAGE"
            && full["failedEntries"][0]["entryId"] == "c",
        "{full}"
    );
    let failed = api
        .bulk_publish_event_alpha1(bulk("small"))
        .await
        .expect("an answer")
        .into_inner()
        .failed_entries;
    assert!(
        failed.len() == 1 && failed[0].entry_id == "c" && failed[0].error.contains("limit"),
        "{failed:?}"
    );
    node.post("/v1.0/publish/small/many")
        .send()
        .await
        .expect_error(500, "ERR_PUBSUB_PUBLISH_MESSAGE", "limit");
}

#[tokio::test]
async fn a_full_topic_drops_its_oldest_events_if_the_user_has_chosen_that() {
    let app = App::plain().await;
    app.respond_with("/ring", 200, "");
    let settings = [
        ("maxEvents", "20"),
        ("whenFull", "dropOldest"),
        ("concurrency", "1"),
    ];
    let node = Setup::default()
        .app(&app)
        .resource("bus.yaml", &component("bus", &settings))
        .ready()
        .await;
    let ids: Vec<String> = (0..25).map(|number| number.to_string()).collect();
    let ids: Vec<&str> = ids.iter().map(String::as_str).collect();
    // The first sixteen events share a row, and five of them are dropped.
    for some in ids.chunks(18) {
        node.post("/v1.0/publish/bulk/bus/ring")
            .json(&entries(some))
            .send()
            .await
            .expect_empty();
    }
    assert_eq!(
        node.metric(r#"dapr_component_pubsub_egress_bulk_count{topic="ring"}"#)
            .await,
        2
    );
    assert_eq!(
        node.metric(r#"dapr_component_pubsub_egress_bulk_event_count{topic="ring"}"#)
            .await,
        25
    );
    let spec = json!({"pubsubname": "bus", "topic": "ring", "route": "/ring"});
    node.write_resource("ring.yaml", &document("Subscription", "ring", spec));
    node.hang_up();
    assert_eq!(
        field(&app.wait_for(20, "/ring", TIMEOUT).await, "data"),
        json!(ids[5..])
    );
}

#[tokio::test]
async fn scopes_refuse_a_publish_and_keep_a_listed_subscription_from_starting() {
    let Stage { node, app } = subscribed().await;
    let mut api = client(node).await;
    for topic in ["other", "secret"] {
        let why = format!("topic {topic} is not allowed for app id myapp");
        for path in [
            format!("/v1.0/publish/scoped/{topic}"),
            format!("/v1.0/publish/bulk/scoped/{topic}"),
        ] {
            node.post(&path)
                .json(&entries(&["a"]))
                .send()
                .await
                .expect_error(403, "ERR_PUBSUB_FORBIDDEN", &why);
        }
        let status = api
            .publish_event(asked("scoped", topic))
            .await
            .expect_err("forbidden");
        assert_eq!(
            (status.code(), status.message()),
            (Code::PermissionDenied, why.as_str())
        );
    }
    for topic in ["unread", "open"] {
        node.post(&format!("/v1.0/publish/scoped/{topic}"))
            .send()
            .await
            .expect_empty();
    }
    app.wait_for_responses(1, "/open", TIMEOUT).await;
    assert_eq!(app.count("/unread"), 0);
    assert_eq!(
        node.find_problem("subscription-refused")
            .await
            .expect("a problem")["subject"],
        "scoped/unread"
    );
    let listed = json!({
        "pubsubname": "scoped", "topic": "unread", "rules": [{"path": "/unread"}],
        "deadLetterTopic": "", "type": "DECLARATIVE",
    });
    let metadata = node.metadata().await;
    assert!(
        metadata["subscriptions"]
            .as_array()
            .is_some_and(|all| all.contains(&listed)),
        "{metadata}"
    );
    let metadata = api
        .get_metadata(GetMetadataRequest {})
        .await
        .expect("an answer")
        .into_inner();
    let unread = metadata
        .subscriptions
        .iter()
        .find(|one| one.topic == "unread")
        .expect("it is listed");
    assert_eq!(unread.r#type(), PubsubSubscriptionType::Declarative);
    assert!(
        metadata
            .registered_components
            .iter()
            .any(|one| one.name == "scoped" && one.r#type == "pubsub.redis")
    );
}

#[tokio::test]
async fn the_command_publishes_as_the_app() {
    let Stage { node, app } = subscribed().await;
    let publish = |pubsub: &str| {
        let metadata = r#"{"cloudevent.type":"a b"}"#;
        node.run_command(&[
            "publish",
            "-p",
            pubsub,
            "-t",
            "typed",
            "-d",
            r#"{"id":1}"#,
            "-m",
            metadata,
        ])
    };
    let done = publish("bus");
    assert!(done.status.success(), "{done:?}");
    let event = app.wait_for(1, "/typed", TIMEOUT).await[0].json();
    assert_eq!(
        json!([event["data"], event["type"], event["source"]]),
        json!([{"id": 1}, "a b", "myapp"])
    );
    let refused = publish("none");
    assert!(
        !refused.status.success()
            && String::from_utf8_lossy(&refused.stderr).contains("pubsub none is not found")
    );
}
