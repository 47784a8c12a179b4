//! Subscribers of topics: how their subscriptions are found, what they get, and what their
//! responses mean.
//!
//! A test that expects no event uses `pubsub.in-memory` where it can, because that has no history.

mod aliases;
mod baggage;
mod brokers;
mod grpc;
mod lifecycle;
mod page;
mod routes;

use callboard_tests::app::App;
use callboard_tests::node::{Node, Setup, document};
use serde_json::{Value, json};

/// A component of the cluster's broker.
const DURABLE: &str = "durable";
/// A component of the type `pubsub.in-memory`.
const LOCAL: &str = "local";

/// Returns the setup of a node with both components. Without a policy, `DURABLE` makes two
/// attempts.
fn with_components() -> Setup {
    let settings = json!([
        {"name": "maxDeliveryCount", "value": "2"},
        {"name": "redeliverInterval", "value": "10ms"}
    ]);
    let durable = document(
        "Component",
        DURABLE,
        json!({"type": "pubsub.redis", "version": "v1", "metadata": settings}),
    );

    Setup::default()
        .resource("durable.yaml", &durable)
        .resource("local.yaml", &local_component())
}

fn local_component() -> String {
    document(
        "Component",
        LOCAL,
        json!({"type": "pubsub.in-memory", "version": "v1"}),
    )
}

/// Builds an entry of an app's subscription list, or the `spec` of a Subscription file.
fn entry(pubsub: &str, topic: &str, route: &str) -> Value {
    json!({"pubsubname": pubsub, "topic": topic, "route": route})
}

/// Starts an app with these subscriptions. It accepts all events below `/in/`.
async fn subscribing_app(list: Value) -> App {
    let app = App::plain().await;
    app.respond_with("/dapr/subscribe", 200, &list.to_string());
    app.respond_with("/in/", 200, "");
    app
}

async fn publish(node: &Node, pubsub: &str, topic: &str, data: Value) {
    node.post(&format!("/v1.0/publish/{pubsub}/{topic}"))
        .json(&data)
        .send()
        .await
        .expect_empty();
}

/// Returns the subscriptions in the node's metadata.
async fn list_subscriptions(node: &Node) -> Vec<Value> {
    node.metadata().await["subscriptions"]
        .as_array()
        .cloned()
        .unwrap_or_default()
}

/// Publishes the numbers from 0 to `count` in one request.
async fn publish_numbers(node: &Node, pubsub: &str, topic: &str, count: u64) {
    let entry =
        |n: u64| json!({"entryId": n.to_string(), "event": n, "contentType": "application/json"});
    let entries: Vec<Value> = (0..count).map(entry).collect();
    node.post(&format!("/v1.0/publish/bulk/{pubsub}/{topic}"))
        .json(&entries)
        .send()
        .await
        .expect_empty();
}
