//! Stored events stall no node, whatever the expressions of their subscriptions make of them.

use callboard_tests::app::App;
use callboard_tests::events::{keyed_bulk, until_counted};
use callboard_tests::node::Setup;
use callboard_tests::wait::{TIMEOUT, eventually};
use serde_json::json;

const EVENTS: u64 = 400;
const ACTOR_ID: &str =
    r#"event.data.items.all(i, i.matches(r"^\w{1,64}$")) ? event.data.id : "bad""#;
const TURNS: &str = "/actors/Cart/one/method/add";

/// The node has one worker, so any long work there stops all answers.
#[tokio::test(flavor = "multi_thread")]
async fn a_costly_backlog_arrives_in_order_after_a_restart_and_an_event_over_its_budget_is_parked()
{
    // The app hosts no actors yet, so their events wait.
    let app = App::plain().await;
    let to_carts = json!({"actorType": "Cart", "actorMethod": "add", "actorId": ACTOR_ID});
    let list = [to_carts, json!({"consumerID": "audit"})]
        .map(|metadata| json!({"pubsubname": "pubsub", "topic": "orders", "route": "/audit", "metadata": metadata}));
    app.respond_with("/dapr/subscribe", 200, &json!(list).to_string());
    app.respond_with("/audit", 200, "");
    let mut node = Setup::new("shop")
        .app(&app)
        .env("TOKIO_WORKER_THREADS", "1")
        .ready()
        .await;
    let events = (0..=EVENTS).map(|number| {
        let items = if number == 7 {
            vec!["x".repeat(1 << 20)]
        } else {
            vec!["sku".to_owned(); 1_000]
        };
        (
            "key".to_owned(),
            json!({"id": "one", "number": number, "items": items}),
        )
    });
    keyed_bulk(node.http(), "orders", events)
        .send()
        .await
        .expect_empty();
    until_counted("events of the other group", EVENTS + 1, async || {
        app.count("/audit") as u64
    })
    .await;

    app.set_config(json!({"entities": ["Cart"]}));
    node.restart_ready().await;
    until_counted("turns", EVENTS, async || {
        node.post("/v1.0/state/statestore")
            .json(&json!([{"key": "k", "value": 1}]))
            .send()
            .await
            .expect(204);
        node.get("/v1.0/healthz").send().await.expect(204);
        app.count(TURNS) as u64
    })
    .await;
    let numbers: Vec<_> = app
        .calls_to(TURNS)
        .iter()
        .filter_map(|turn| turn.json()["data"]["number"].as_u64())
        .collect();
    assert_eq!(
        numbers,
        (0..=EVENTS)
            .filter(|number| *number != 7)
            .collect::<Vec<_>>()
    );
    let parked = node
        .get("/cluster/v1/topics/parked?pubsub=pubsub&topic=orders&group=shop")
        .send()
        .await
        .expect(200);
    assert_eq!(
        parked.text().matches("is over its budget").count(),
        1,
        "{}",
        parked.text()
    );
    eventually(TIMEOUT, "the parked event is a problem", async || {
        node.find_problem("events-parked").await
    })
    .await;
}
