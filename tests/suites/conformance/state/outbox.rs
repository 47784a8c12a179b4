//! The outbox: a transaction and its events are one commit.

use callboard_tests::app::App;
use callboard_tests::events::subscribed;
use callboard_tests::grpc::client;
use callboard_tests::grpc::common::StateItem;
use callboard_tests::grpc::runtime::{ExecuteStateTransactionRequest, TransactionalStateOperation};
use callboard_tests::http::TestResponse;
use callboard_tests::node::{Node, Setup, document};
use callboard_tests::wait::{TIMEOUT, eventually};
use serde_json::{Value, json};

use super::path;

const KEY: &str = "callboard-idempotency-key";
const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";

/// Adds a Component.
fn with(setup: Setup, name: &str, kind: &str, settings: &[(&str, &str)]) -> Setup {
    let settings: Vec<Value> = settings
        .iter()
        .map(|(name, value)| json!({"name": name, "value": value}))
        .collect();
    let spec = json!({"type": kind, "version": "v1", "metadata": settings});
    setup.resource(
        &format!("component-{name}.yaml"),
        &document("Component", name, spec),
    )
}

/// Adds a store whose outbox is this topic of `pubsub`.
fn with_store(setup: Setup, name: &str, pubsub: &str, topic: &str) -> Setup {
    with(
        setup,
        name,
        "state.redis",
        &[
            ("outboxPublishPubsub", pubsub),
            ("outboxPublishTopic", topic),
        ],
    )
}

fn upsert(request: Value) -> Value {
    json!({"operation": "upsert", "request": request})
}

async fn transact(node: &Node, store: &str, operations: Value) -> TestResponse {
    let request = node
        .post(&format!("/v1.0/state/{store}/transaction"))
        .json(&json!({"operations": operations}));
    request
        .header("traceparent", &format!("00-{TRACE}-00f067aa0ba902b7-01"))
        .send()
        .await
}

/// Lines 33 and 34. All events have the key `k`, so an event that must not exist would come before
/// the last one.
#[tokio::test]
async fn each_upsert_of_a_committed_transaction_is_one_event_over_both_protocols() {
    let app = App::plain().await;
    app.respond_with("/orders", 200, "");
    let setup = with_store(Setup::new("shop").app(&app), "store", "pubsub", "orders");
    let node = subscribed(setup, "orders", json!({})).ready().await;

    let first = json!({"key": "k", "value": "2", "metadata": {"priority": "high", "id": "mine"}});
    let delete = json!({"operation": "delete", "request": {"key": "other"}});
    transact(&node, "store", json!([upsert(first), delete]))
        .await
        .expect_empty();
    let stale = upsert(json!({"key": "k", "value": "stale", "etag": "999999"}));
    transact(&node, "store", json!([stale])).await.expect(500);
    node.post("/v1.0/state/store")
        .json(&json!([{"key": "k", "value": "saved"}]))
        .send()
        .await
        .expect_empty();
    let metadata = json!({"outbox.projection": "true", "contentType": "application/json"});
    let projection = upsert(json!({"key": "k", "value": {"id": 7}, "metadata": metadata}));
    transact(
        &node,
        "store",
        json!([upsert(json!({"key": "k", "value": "secret"})), projection]),
    )
    .await
    .expect_empty();
    assert_eq!(
        node.get(&path("store", "k"))
            .send()
            .await
            .expect(200)
            .json(),
        "secret"
    );
    let request = Some(StateItem {
        key: "k".into(),
        value: "\"last\"".into(),
        ..StateItem::default()
    });
    let operations = vec![TransactionalStateOperation {
        operation_type: "upsert".into(),
        request,
    }];
    let asked = ExecuteStateTransactionRequest {
        store_name: "store".into(),
        operations,
        ..Default::default()
    };
    let keyed = json!({"operations": [upsert(json!({"key": "k", "value": "keyed"}))]});
    let refused = node
        .post("/v1.0/state/store/transaction")
        .header(KEY, "a")
        .json(&keyed)
        .send()
        .await;
    refused.expect_error(400, "ERR_BAD_REQUEST", "no idempotency key");
    let mut api = client(&node).await;
    let mut in_call = tonic::Request::new(asked.clone());
    in_call
        .metadata_mut()
        .insert(KEY, "a".parse().expect("a value"));
    let mut in_message = tonic::Request::new(asked.clone());
    in_message
        .get_mut()
        .metadata
        .insert(KEY.to_uppercase(), "a".to_owned());
    for keyed in [in_call, in_message] {
        let status = api
            .execute_state_transaction(keyed)
            .await
            .expect_err("it has a key");
        assert_eq!(status.code(), tonic::Code::InvalidArgument);
    }
    api.execute_state_transaction(asked)
        .await
        .expect("it commits");

    let events: Vec<Value> = app
        .wait_for(3, "/orders", TIMEOUT)
        .await
        .iter()
        .map(|call| call.json())
        .collect();
    let data: Vec<Value> = events.iter().map(|event| event["data"].clone()).collect();
    assert_eq!(data, [json!("2"), json!({"id": 7}), json!("\"last\"")]);
    let text = |field: &str| events[0][field].as_str().unwrap_or_default().to_owned();
    assert!(
        text("id").starts_with("outbox-") && text("traceparent").contains(TRACE),
        "{}",
        events[0]
    );
    let fields = [
        "source",
        "topic",
        "pubsubname",
        "datacontenttype",
        "priority",
    ]
    .map(text);
    assert_eq!(fields, ["shop", "orders", "pubsub", "text/plain", "high"]);
}

#[tokio::test]
async fn a_transaction_whose_events_are_refused_changes_nothing_and_in_memory_gets_them_after_the_commit()
 {
    let app = App::plain().await;
    app.respond_with("/near", 200, "");
    let limits = [("maxEvents", "1"), ("allowedTopics", "orders")];
    let mut setup = with(
        Setup::new("shop").app(&app),
        "small",
        "pubsub.redis",
        &limits,
    );
    setup = with(setup, "local", "pubsub.in-memory", &[]);
    for (name, pubsub, topic) in [
        ("full", "small", "orders"),
        ("scoped", "small", "other"),
        ("lost", "none", "t"),
        ("near", "local", "near"),
    ] {
        setup = with_store(setup, name, pubsub, topic);
    }
    let near = document(
        "Subscription",
        "near",
        json!({"pubsubname": "local", "topic": "near", "route": "/near"}),
    );
    let node = setup.resource("near.yaml", &near).ready().await;

    let write = |key: &str| json!([upsert(json!({"key": key, "value": 1}))]);
    transact(&node, "full", write("first")).await.expect_empty();
    for (store, part) in [
        ("full", "backlog"),
        ("scoped", "other is not allowed"),
        ("lost", "none is not found"),
    ] {
        let refused = transact(&node, store, write("k")).await.expect(500);
        assert!(refused.text().contains(part), "{store}: {}", refused.text());
        node.get(&path(store, "k")).send().await.expect_empty();
    }
    // This component has no history, and its subscription may start after the node is ready.
    eventually(TIMEOUT, "an event of the component in memory", async || {
        transact(&node, "near", write("k")).await.expect_empty();
        (app.count("/near") > 0).then_some(())
    })
    .await;
}
