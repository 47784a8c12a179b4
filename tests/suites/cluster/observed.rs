//! What an operator sees of an app on another node: its deliveries, Components, subscriptions and
//! values.

use std::sync::Arc;

use callboard_tests::app::{App, Reply};
use callboard_tests::events::subscribed;
use callboard_tests::node::{Node, Setup, binding, document};
use callboard_tests::wait::{Gate, TIMEOUT, eventually};
use serde_json::{Value, json};

use crate::CAT;
use crate::statistics::columns;

const TRACE: &str = "0af7651916cd43dd8448eb211c80319c";

/// The node of the app `shop`, and a second one in its cluster.
async fn shop_and(other: Setup) -> (Node, Node) {
    let shop = Setup::new("shop").arg("--role=storage").ready().await;
    let other = other
        .arg("--role=gateway")
        .arg(format!("--join={}", shop.peer()))
        .ready()
        .await;
    (shop, other)
}

async fn get(node: &Node, path: &str) -> Value {
    node.get(&format!("/cluster/v1/{path}"))
        .send()
        .await
        .expect(200)
        .json()
}

/// Waits until `path` has `expected` at `pointer`, and returns that answer.
async fn shows(node: &Node, path: &str, pointer: &str, expected: Value) -> Value {
    eventually(TIMEOUT, pointer, async || {
        let response = node.get(&format!("/cluster/v1/{path}")).send().await.json();
        (response.pointer(pointer) == Some(&expected)).then_some(response)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn deliveries_run_fail_and_count_once_as_calls_of_their_publisher() {
    let app = App::hosting(&[CAT]).await;
    let gate = Arc::new(Gate::closed());
    let held = gate.clone();
    app.on("/orders", move |_| {
        let held = held.clone();
        async move {
            held.enter().await;
            Reply::status(200).body(r#"{"status":"RETRY"}"#)
        }
    });
    app.respond_with("/job/report", 200, "");
    let once = json!({"type": "pubsub.callboard", "version": "v1", "metadata": [{"name": "maxDeliveryCount", "value": "1"}]});
    let to_cats = json!({"actorType": CAT, "actorMethod": "eat", "actorId": "event.data"});
    let meals = json!({"pubsubname": "pubsub", "topic": "meals", "metadata": to_cats});
    let setup = subscribed(Setup::new("zoo").app(&app), "orders", json!({}))
        .resource("bus.yaml", &document("Component", "pubsub", once))
        .resource("meals.yaml", &document("Subscription", "meals", meals));
    let (shop, zoo) = shop_and(setup).await;
    let parent = format!("00-{TRACE}-b7ad6b7169203331-01");
    for number in 0..3 {
        let publish = shop
            .post("/v1.0/publish/pubsub/orders")
            .header("traceparent", parent.as_str());
        publish.json(&json!(number)).send().await.expect_empty();
    }
    let calls = shows(&shop, "calls", "/running", json!(3)).await;
    assert_eq!(
        columns(&calls["deliveries"], &["/caller", "/app", "/name"])[2],
        json!(["shop", "zoo", "orders"])
    );

    gate.open();
    shop.post("/v1.0/publish/pubsub/meals")
        .json(&json!("felix"))
        .send()
        .await
        .expect_empty();
    zoo.post("/v1.0-alpha1/jobs/report")
        .json(&json!({"dueTime": "0s", "data": {}}))
        .send()
        .await
        .expect_empty();
    let stats = shows(&shop, "stats?seconds=300", "/total/calls", json!(5)).await;
    let handlers = columns(
        &stats["handlers"],
        &["/kind", "/figures/calls", "/figures/errors"],
    );
    assert_eq!(handlers, json!([["event", 3, 3], ["job", 1, 0]]));
    let edges = columns(&stats["edges"], &["/from", "/to", "/topic", "/type"]);
    assert_eq!(
        edges,
        json!([["shop", "zoo", "orders", null], ["shop", "zoo", null, CAT]])
    );
    assert_eq!(get(&shop, "calls").await["deliveries"], json!([]));
    shows(&shop, "traces?only=failed", "/calls/0/trace", json!(TRACE)).await;
    let steps = columns(
        &get(&shop, &format!("traces/{TRACE}")).await["steps"],
        &["/kind", "/name", "/error"],
    );
    let error = steps[0][2].as_str().expect("an error");
    assert_eq!(steps[0], json!(["event", "zoo: orders", error]));
    assert!(error.ends_with(": the app has answered RETRY"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_app_shows_ignored_components_first_no_secret_and_only_its_own_values() {
    let app = App::plain().await;
    let setup = subscribed(
        Setup::new("bank").app(&app),
        "orders",
        json!({"token": "hunter2"}),
    )
    .resource(
        "sms.yaml",
        &binding("texts", "twilio.sms", &[("authToken", "hunter2")]),
    )
    .resource(
        "lock.yaml",
        &document(
            "Component",
            "vault",
            json!({"type": "lock.redis", "metadata": "hunter2"}),
        ),
    );
    let (shop, bank) = shop_and(setup).await;
    let details = shows(
        &shop,
        "app?id=bank",
        "/subscriptions/0/group",
        json!("bank"),
    )
    .await;
    let components = columns(&details["components"], &["/name", "/keyPrefix"]);
    assert_eq!(
        components,
        json!([
            ["texts", null],
            ["vault", null],
            ["pubsub", null],
            ["statestore", "bank"]
        ])
    );
    let text = details.to_string();
    assert!(
        text.contains("bindings.twilio.sms are not supported") && !text.contains("hunter2"),
        "{text}"
    );
    shop.get("/cluster/v1/app?id=other")
        .send()
        .await
        .expect(404);
    assert_eq!(
        columns(&get(&shop, "apps").await["apps"], &["/id"]),
        json!([["bank"], ["shop"]])
    );

    for (node, key) in [(&bank, "a"), (&bank, "b"), (&bank, "c"), (&shop, "d")] {
        node.post("/v1.0/state/statestore")
            .json(&json!([{"key": key, "value": 7}]))
            .send()
            .await
            .expect_empty();
    }
    let path = "store/values?store=statestore&prefix=bank&limit=2";
    let first = get(&shop, path).await;
    assert_eq!(
        columns(&first["values"], &["/key", "/value"]),
        json!([["a", "7"], ["b", "7"]])
    );
    let second = get(
        &shop,
        &format!("{path}&after={}", first["next"].as_str().expect("a cursor")),
    )
    .await;
    assert_eq!(columns(&second["values"], &["/key"]), json!([["c"]]));
    shop.get("/cluster/v1/store/values?store=@oauthTokens")
        .send()
        .await
        .expect(400);
}
