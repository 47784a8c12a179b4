//! Delivered events stay for later groups, until they are old or their room is needed.
//! A `{uuid}` group ends with its node.

use callboard_tests::app::App;
use callboard_tests::events::subscribed;
use callboard_tests::node::{Node, Setup, document};
use callboard_tests::wait::{TIMEOUT, eventually};
use serde_json::{Value, json};

/// A node whose app takes the topic `orders` in order.
async fn shop(kind: &str, setting: (&str, &str)) -> (App, Node) {
    let app = App::plain().await;
    app.respond_with("/orders", 200, "");
    let settings =
        json!([{"name": "concurrency", "value": "1"}, {"name": setting.0, "value": setting.1}]);
    let bus = document(
        "Component",
        "pubsub",
        json!({"type": kind, "version": "v1", "metadata": settings}),
    );
    let node = subscribed(
        Setup::new("shop").app(&app).resource("bus.yaml", &bus),
        "orders",
        json!({}),
    )
    .ready()
    .await;
    until(&node, "the group runs", |topic| {
        topic["groups"][0]["subscribers"] == 1
    })
    .await;
    (app, node)
}

async fn publish(node: &Node, number: u64) {
    node.post("/v1.0/publish/pubsub/orders")
        .json(&number)
        .send()
        .await
        .expect_empty();
}

/// Waits until the figures of the topic pass a check, and returns them.
async fn until(node: &Node, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
    eventually(TIMEOUT, what, async || {
        let list = node
            .get("/cluster/v1/topics?pubsub=pubsub&topic=orders")
            .send()
            .await
            .json();
        Some(list["topics"][0].clone()).filter(&holds)
    })
    .await
}

/// The first event of a second group, which begins after the event 1 and before the event 2.
async fn first_event_of_later_group(kind: &str, setting: (&str, &str), group: &str) -> Value {
    let (app, node) = shop(kind, setting).await;
    publish(&node, 1).await;
    until(&node, "no event waits", |topic| {
        topic["retained"] == topic["events"]
    })
    .await;
    app.respond_with("/late", 200, "");
    let spec = json!({"pubsubname": "pubsub", "topic": "orders", "route": "/late", "metadata": {"consumerID": group}});
    node.write_resource("late.yaml", &document("Subscription", "late", spec));
    until(&node, "a second group", |topic| {
        topic["groups"][1].is_object()
    })
    .await;
    publish(&node, 2).await;
    app.wait_for(1, "/late", TIMEOUT).await[0].json()["data"].clone()
}

#[tokio::test]
async fn a_later_group_begins_at_its_offset_or_where_its_broker_would_let_it() {
    let unset = ("initialPosition", "");
    let cases = [
        ("pubsub.redis", unset, "late", 1),
        ("pubsub.redis", unset, "{uuid}", 2),
        ("pubsub.redis", ("retention", "0s"), "late", 2),
        ("pubsub.kafka", unset, "late", 2),
        ("pubsub.kafka", ("initialOffset", "oldest"), "late", 1),
    ];
    let checks = cases.map(|(kind, setting, group, first)| async move {
        assert_eq!(
            first_event_of_later_group(kind, setting, group).await,
            first,
            "{kind} {setting:?} {group}"
        );
    });
    futures_util::future::join_all(checks).await;
}

#[tokio::test]
async fn a_full_shard_gives_up_its_retained_events_and_counts_no_drop() {
    let (_app, node) = shop("pubsub.callboard", ("maxEvents", "1")).await;
    for number in 0..2 {
        publish(&node, number).await;
        let topic = until(&node, "the event is retained", |topic| {
            topic["retained"] == 1
        })
        .await;
        assert!(topic["events"] == 1 && topic["dropped"] == 0, "{topic}");
    }
}

#[tokio::test]
async fn an_idle_shard_is_trimmed_in_time_by_an_owner_without_the_component() {
    let (_app, mut node) = shop("pubsub.callboard", ("retention", "3s")).await;
    publish(&node, 1).await;
    until(&node, "no event waits", |topic| {
        topic["retained"] == topic["events"]
    })
    .await;
    node.kill();
    node.remove_resource("bus.yaml");
    node.remove_resource("orders.yaml");
    node.restart_ready().await;
    assert_eq!(
        until(&node, "the trim", |topic| topic["events"] == 0).await["dropped"],
        0
    );
}

#[tokio::test]
async fn a_uuid_group_ends_with_its_node_after_a_kill_and_after_a_stop() {
    let (app, mut node) = shop("pubsub.redis", ("consumerID", "{uuid}")).await;
    app.respond_with("/orders", 500, "");
    publish(&node, 1).await;
    let old = until(&node, "the event waits", |topic| {
        topic["groups"][0]["lag"] == 1
    })
    .await;
    node.restart_ready().await;
    let is_replaced = |topic: &Value| topic["groups"][1].is_null() && topic["retained"] == 1;
    let new = until(&node, "only the new group is left", is_replaced).await;
    assert_ne!(new["groups"][0]["group"], old["groups"][0]["group"]);
    assert_eq!(node.find_problem("events-dropped").await, None);

    node.terminate();
    node.wait_exit(TIMEOUT).await;
    node.remove_resource("orders.yaml");
    node.restart_ready().await;
    until(&node, "no group is left", |topic| {
        topic["groups"] == json!([])
    })
    .await;
}
