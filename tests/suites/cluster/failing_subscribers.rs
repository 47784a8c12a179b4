//! Subscribers that fail, crash, reload their code or stop: no event suffers for it, and every drop
//! is counted.

use std::sync::Arc;

use callboard_tests::app::{App, Call, Reply};
use callboard_tests::events::{keyed_bulk, subscribed};
use callboard_tests::node::{Node, Setup, binding, document};
use callboard_tests::wait::{Gate, TIMEOUT, eventually};
use serde_json::{Value, json};

const LIST: &str = "/dapr/subscribe";

/// A node with the components `pubsub`, which makes this many attempts, and `local`, which is in
/// memory.
fn with_attempts(app: &App, attempts: &str) -> Setup {
    let settings = json!([{"name": "maxDeliveryCount", "value": attempts}, {"name": "redeliverInterval", "value": "1ms"}]);
    let durable = document(
        "Component",
        "pubsub",
        json!({"type": "pubsub.callboard", "version": "v1", "metadata": settings}),
    );
    let local = document(
        "Component",
        "local",
        json!({"type": "pubsub.in-memory", "version": "v1"}),
    );
    Setup::new("shop")
        .app(app)
        .resource("pubsub.yaml", &durable)
        .resource("local.yaml", &local)
}

/// Subscribes to the topic `orders` of both components.
fn subscribe_at(app: &App, route: &str) {
    let list = ["pubsub", "local"]
        .map(|pubsub| json!({"pubsubname": pubsub, "topic": "orders", "route": route}));
    app.respond_with(LIST, 200, &json!(list).to_string());
}

/// Publishes the numbers below `count`. Each has its own key, so they are in several shards.
async fn publish(node: &Node, count: u64) {
    keyed_bulk(
        node.http(),
        "orders",
        (0..count).map(|n| (n.to_string(), json!(n))),
    )
    .send()
    .await
    .expect_empty();
}

async fn publish_in_memory(node: &Node) {
    node.post("/v1.0/publish/local/orders")
        .json(&0)
        .send()
        .await
        .expect_empty();
}

/// Waits until a figure of the only group has this value, and returns the figures of the topic.
async fn topic_when(node: &Node, figure: &str, value: u64) -> Value {
    eventually(TIMEOUT, &format!("{figure} is {value}"), async || {
        let list = node
            .get("/cluster/v1/topics?pubsub=pubsub&topic=orders")
            .send()
            .await
            .json();
        Some(list["topics"][0].clone()).filter(|topic| topic["groups"][0][figure] == value)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broken_instance_beside_a_slow_one_gets_no_event_parked() {
    let broken = App::plain().await;
    broken.respond_with("/orders", 500, "");
    let slow = App::plain().await;
    let gate = Arc::new(Gate::closed());
    slow.hold_at("/orders", &gate);
    let instance = |app: &App| subscribed(with_attempts(app, "2"), "orders", json!({}));
    let node = instance(&broken).ready().await;
    let _other = instance(&slow)
        .args(&["--role=gateway", &format!("--join={}", node.peer())])
        .ready()
        .await;
    topic_when(&node, "subscribers", 2).await;
    publish(&node, 400).await;
    broken.wait_for_responses(3, "/orders", TIMEOUT).await;
    slow.wait_for(10, "/orders", TIMEOUT).await;
    gate.open();
    assert_eq!(topic_when(&node, "lag", 0).await["groups"][0]["parked"], 0);
    assert_eq!(slow.count("/orders"), 400);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_event_that_kills_the_app_is_parked_also_if_the_node_restarts_with_it() {
    let is_killer = |call: &Call| call.json()["data"] == 3;
    let mut app = App::plain().await;
    app.on("/orders", |_| std::future::pending::<Reply>());
    let mut node = subscribed(with_attempts(&app, "1"), "orders", json!({}))
        .ready()
        .await;
    publish(&node, 10).await;
    app.wait_for(10, "/orders", TIMEOUT).await;
    app.die().await;
    node.terminate();
    node.wait_exit(TIMEOUT).await;

    app.forget_calls();
    app.on("/orders", move |call| async move {
        if is_killer(&call) {
            std::future::pending().await
        } else {
            Reply::ok()
        }
    });
    app.start_again().await;
    node.restart_ready().await;
    eventually(TIMEOUT, "the killer is at work", async || {
        app.calls_to("/orders").into_iter().find(is_killer)
    })
    .await;
    app.die().await;
    assert!(
        app.calls_to("/orders").last().is_some_and(is_killer),
        "no event follows the killer into the app"
    );
    app.start_again().await;
    assert_eq!(topic_when(&node, "lag", 0).await["groups"][0]["parked"], 1);
    assert_eq!(app.count("/orders"), 10);
}

#[tokio::test(flavor = "multi_thread")]
async fn events_follow_a_route_that_a_reload_has_changed_and_each_drop_is_counted() {
    let app = App::plain().await;
    subscribe_at(&app, "/old");
    app.respond_with("/old", 404, "");
    app.respond_with("/new", 200, "");
    let mut node = with_attempts(&app, "1").ready().await;
    topic_when(&node, "subscribers", 1).await;
    subscribe_at(&app, "/new");
    publish_in_memory(&node).await;
    publish(&node, 50).await;
    app.wait_for_responses(51, "/new", TIMEOUT).await;
    assert_eq!(topic_when(&node, "lag", 0).await["dropped"], 0);

    app.respond_with("/new", 200, r#"{"status":"DROP"}"#);
    publish_in_memory(&node).await;
    publish(&node, 5).await;
    let is_counted =
        async || (node.metric("callboard_pubsub_dropped_total").await == 6).then_some(());
    eventually(TIMEOUT, "the metric has all drops", is_counted).await;
    node.restart_ready().await;
    assert_eq!(topic_when(&node, "lag", 0).await["dropped"], 5);
}

#[tokio::test]
async fn a_subscription_that_the_reload_of_an_idle_app_adds_gets_its_events() {
    let app = App::plain().await;
    app.respond_with(LIST, 200, "[]");
    app.respond_with("/added", 200, "");
    let node = with_attempts(&app, "1").ready().await;
    app.wait_for_responses(1, LIST, TIMEOUT).await;
    subscribe_at(&app, "/added");
    publish(&node, 1).await;
    app.wait_for(1, "/added", TIMEOUT).await;
}

#[tokio::test]
async fn an_instance_that_is_stopping_leaves_its_ticks_to_another_one() {
    let tick = binding(
        "tick",
        "cron",
        &[("schedule", "@every 100ms"), ("direction", "input")],
    );
    let instance = |app: &App| {
        app.respond_with("/tick", 200, "");
        Setup::new("shop").app(app).resource("tick.yaml", &tick)
    };
    let staying = App::plain().await;
    let stopping = App::plain().await;
    let first = instance(&staying).ready().await;
    let join = format!("--join={}", first.peer());
    let second = instance(&stopping)
        .args(&[
            "--role=gateway",
            &join,
            "--dapr-block-shutdown-duration=180s",
        ])
        .ready()
        .await;
    stopping.wait_for(1, "/tick", TIMEOUT).await;
    second.terminate();
    second.wait_log("shutdown is blocked", TIMEOUT).await;
    // Ticks come one at a time, so after this one no earlier tick is on its way.
    staying
        .wait_for(staying.count("/tick") + 1, "/tick", TIMEOUT)
        .await;
    stopping.forget_calls();
    staying
        .wait_for(staying.count("/tick") + 8, "/tick", TIMEOUT)
        .await;
    assert_eq!(stopping.count("/tick"), 0);
}
