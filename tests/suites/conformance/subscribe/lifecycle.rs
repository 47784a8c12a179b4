//! Subscriptions while files change, while the app is unhealthy, and while the node stops.

use std::sync::Arc;

use callboard_tests::app::{App, Reply};
use callboard_tests::node::{Node, document};
use callboard_tests::wait::{Gate, TIMEOUT, eventually};
use serde_json::{Value, json};

use super::{
    DURABLE, LOCAL, entry, list_subscriptions, local_component, publish, subscribing_app,
    with_components,
};

/// Has the node read its files, and waits until the topic `file` has this route.
async fn reloaded(node: &Node, route: Option<&str>) {
    node.hang_up();
    eventually(TIMEOUT, &format!("the route is {route:?}"), async || {
        let all = list_subscriptions(node).await;
        let found = all
            .iter()
            .find(|one| one["topic"] == "file")
            .and_then(|one| one["rules"][0]["path"].as_str());
        (found == route).then_some(())
    })
    .await;
}

/// daprd/hotreload/selfhosted/{pubsub,subscriptions}
#[tokio::test]
async fn files_that_change_touch_only_their_own_subscriptions() {
    let app = subscribing_app(json!([entry(LOCAL, "own", "/held")])).await;
    let gate = Arc::new(Gate::closed());
    app.hold_at("/held", &gate);
    let node = with_components().app(&app).ready().await;
    // The second event waits in memory.
    for n in 0..2 {
        publish(&node, LOCAL, "own", json!(n)).await;
    }
    for route in ["/in/added", "/in/changed"] {
        node.write_resource(
            "a.yaml",
            &document("Subscription", "a", entry(LOCAL, "file", route)),
        );
        reloaded(&node, Some(route)).await;
        publish(&node, LOCAL, "file", json!(route)).await;
        assert_eq!(
            app.wait_for(1, route, TIMEOUT).await[0].json()["data"],
            route
        );
    }
    node.remove_resource("a.yaml");
    reloaded(&node, None).await;
    publish(&node, LOCAL, "file", json!("removed")).await;
    gate.open();
    app.wait_for_responses(2, "/held", TIMEOUT).await;

    let responses = async |status: u16| {
        node.hang_up();
        let asked = async || {
            node.post("/v1.0/publish/local/other")
                .json(&1)
                .send()
                .await
                .status
        };
        eventually(TIMEOUT, &format!("status {status}"), async || {
            (asked().await == status).then_some(())
        })
        .await;
    };
    node.remove_resource("local.yaml");
    responses(404).await;
    node.write_resource("local.yaml", &local_component());
    responses(204).await;
    publish(&node, LOCAL, "own", json!(2)).await;
    assert_eq!(app.wait_for(3, "/held", TIMEOUT).await[2].json()["data"], 2);
    assert_eq!(app.count("/in/"), 2);
    let regular = node.started().elapsed().as_secs() / 10;
    assert!(
        app.count("/dapr/subscribe") as u64 <= 1 + regular,
        "a change of a file does not make the node ask"
    );
}

/// daprd/shutdown/{graceful/subscription,block/app/pubsub}
#[tokio::test]
async fn a_stop_acknowledges_the_event_at_work_and_keeps_later_ones() {
    let mut orders = entry(DURABLE, "orders", "/held");
    orders["deadLetterTopic"] = json!("dead");
    let app = subscribing_app(json!([orders, entry(DURABLE, "dead", "/in/dead")])).await;
    let gate = Arc::new(Gate::closed());
    app.hold_at("/held", &gate);
    let mut node = with_components().app(&app).ready().await;
    publish(
        &node,
        DURABLE,
        "orders?metadata.partitionKey=k",
        json!("at work"),
    )
    .await;
    app.wait_for(1, "/held", TIMEOUT).await;
    publish(
        &node,
        DURABLE,
        "orders?metadata.partitionKey=k",
        json!("waiting"),
    )
    .await;
    node.terminate();
    node.wait_log("the subscriptions take no more events", TIMEOUT)
        .await;
    gate.open();
    assert!(node.wait_exit(TIMEOUT).await.success());
    assert_eq!(app.count("/held"), 1);
    node.restart_ready().await;
    // With one key, the first event would come before the second if it had not been acknowledged.
    let calls = app.wait_for(2, "/held", TIMEOUT).await;
    let data: Vec<Value> = calls
        .iter()
        .map(|call| call.json()["data"].clone())
        .collect();
    assert_eq!(data, ["at work", "waiting"]);
    assert_eq!(app.count("/in/dead"), 0);
}

/// daprd/pubsub/grpc/appready.go
#[tokio::test]
async fn an_unhealthy_app_gets_its_events_when_it_is_healthy_again() {
    let app = subscribing_app(json!([
        entry(DURABLE, "t", "/in/t"),
        entry(LOCAL, "t", "/in/local")
    ]))
    .await;
    let checks = [
        "--enable-app-health-check",
        "--app-health-probe-interval=1",
        "--app-health-threshold=1",
    ];
    let node = with_components().app(&app).args(&checks).ready().await;
    app.respond_with("/healthz", 500, "");
    node.wait_log("health checks fail", TIMEOUT).await;
    for pubsub in [DURABLE, LOCAL] {
        publish(&node, pubsub, "t", json!("early")).await;
    }
    let probes = app.count("/healthz");
    app.wait_for(probes + 1, "/healthz", TIMEOUT).await;
    assert_eq!(app.count("/in/"), 0);
    app.respond_with("/healthz", 200, "");
    assert_eq!(
        app.wait_for(1, "/in/t", TIMEOUT).await[0].json()["data"],
        "early"
    );
    publish(&node, LOCAL, "t", json!("late")).await;
    assert_eq!(
        app.wait_for(1, "/in/local", TIMEOUT).await[0].json()["data"],
        "late",
        "in-memory has no history"
    );
}

#[tokio::test]
async fn a_node_serves_actors_before_its_app_names_subscriptions_and_asks_again_after_an_error() {
    let (app, gate) = (App::hosting(&["cat"]).await, Arc::new(Gate::closed()));
    app.respond_with("/in/", 200, "");
    let held = gate.clone();
    app.on("/dapr/subscribe", move |_| {
        let gate = held.clone();
        async move {
            gate.enter().await;
            Reply::status(503)
        }
    });
    let node = with_components().app(&app).ready().await;
    node.call("cat", "felix", "stroke").await.expect(200);
    publish(&node, DURABLE, "t", json!("early")).await;
    assert_eq!(
        app.wait_for(1, "/dapr/subscribe", TIMEOUT).await[0].ended_at,
        None
    );
    app.respond_with(
        "/dapr/subscribe",
        200,
        &json!([entry(DURABLE, "t", "/in/t")]).to_string(),
    );
    gate.open();
    assert_eq!(
        app.wait_for(1, "/in/t", TIMEOUT).await[0].json()["data"],
        "early"
    );
}
