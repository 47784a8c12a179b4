//! What an operator sees of topics, and does to their events: over the cluster API, with commands,
//! and in the metrics.

use callboard_tests::app::App;
use callboard_tests::node::{Node, Setup, document};
use callboard_tests::wait::{TIMEOUT, eventually};
use serde_json::{Value, json};

const ORDERS: &str = "pubsub=pubsub&topic=orders";

async fn ask(node: &Node, method: &str, path: &str) -> Value {
    node.request(method, &format!("/cluster/v1/{path}"))
        .send()
        .await
        .expect(200)
        .json()
}

async fn status(node: &Node, method: &str, path: &str) -> u16 {
    node.request(method, &format!("/cluster/v1/{path}"))
        .send()
        .await
        .status
}

/// What `callboard topics` prints.
fn topics(node: &Node, words: &[&str]) -> String {
    let output = node.run_command(&[&["topics"][..], words].concat());
    assert!(
        output.status.success(),
        "{words:?}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8_lossy(&output.stdout).into_owned()
}

async fn publish(node: &Node, topic: &str, numbers: std::ops::Range<u32>) {
    for number in numbers {
        node.post(&format!("/v1.0/publish/pubsub/{topic}"))
            .json(&json!(number))
            .send()
            .await
            .expect_empty();
    }
}

async fn wait_for_group(node: &Node, field: &str, count: u64) {
    let group = async || {
        ask(node, "GET", &format!("topics?{ORDERS}")).await["topics"][0]["groups"][0].clone()
    };
    eventually(TIMEOUT, &format!("{field} is {count}"), async || {
        (group().await[field] == count).then_some(())
    })
    .await;
}

async fn wait_for_metric(node: &Node, name: &str, count: u64) {
    let name = format!("callboard_pubsub_{name}{{topic=\"orders\",group=\"shop\"}}");
    eventually(TIMEOUT, &name, async || {
        (node.metric(&name).await == count).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_sees_events_delivers_them_again_and_deletes_them() {
    let app = App::plain().await;
    app.respond_with("/orders", 500, "not now");
    let once =
        json!([{"name": "maxDeliveryCount", "value": "1"}, {"name": "concurrency", "value": "1"}]);
    let bus = document(
        "Component",
        "pubsub",
        json!({"type": "pubsub.callboard", "version": "v1", "metadata": once}),
    );
    let orders = "apiVersion: dapr.io/v2alpha1\nkind: Subscription\nmetadata: {name: orders}\n\
                  spec: {pubsubname: pubsub, topic: orders, routes: {default: /orders}}\n";
    let node = Setup::new("shop")
        .app(&app)
        .resource("bus.yaml", &bus)
        .resource("orders.yaml", orders)
        .ready()
        .await;
    parked_events_are_delivered_again_or_deleted(&node, &app).await;
    a_group_without_a_subscriber_has_a_lag_and_can_be_removed(&node).await;
    kept_events_are_listed_by_page_and_purged(&node).await;
}

async fn parked_events_are_delivered_again_or_deleted(node: &Node, app: &App) {
    publish(node, "orders", 0..3).await;
    wait_for_group(node, "parked", 3).await;
    wait_for_metric(node, "parked_events", 3).await;
    let problem = eventually(TIMEOUT, "a problem", async || {
        node.find_problem("events-parked").await
    })
    .await;
    assert_eq!(problem["subject"], "default/pubsub/orders/shop");
    let parked =
        ask(node, "GET", &format!("topics/parked?{ORDERS}&group=shop")).await["events"].clone();
    assert!(
        parked[0]["attempts"] == 1 && parked[0]["reason"].to_string().contains("500"),
        "{parked}"
    );
    let [first, second] = [0, 1].map(|at| parked[at]["event"].as_str().expect("a name"));
    assert!(topics(node, &["events", "orders", "--parked=shop"]).contains(second));
    let shown = topics(
        node,
        &["show", "orders", "--parked=shop", "--event", second],
    );
    assert_eq!(
        serde_json::from_str::<Value>(&shown).expect("a CloudEvent")["data"],
        1
    );

    // None of these errors may stand for all events.
    for (rest, expected) in [
        ("group=shop&event=", 400),
        ("group=shop&id=1-0", 400),
        ("group=shop&event=99-0", 404),
        ("group=shpo", 404),
    ] {
        assert_eq!(
            status(node, "DELETE", &format!("topics/parked?{ORDERS}&{rest}")).await,
            expected,
            "{rest}"
        );
    }
    assert_eq!(
        topics(
            node,
            &["discard", "orders", "--group=shop", "--event", first]
        ),
        "Deleted 1 event.\n"
    );
    app.respond_with("/orders", 200, "");
    app.forget_calls();
    assert_eq!(
        topics(node, &["redeliver", "orders", "--group=shop", "--all"]),
        "Queued 2 events for delivery.\n"
    );
    let again = app.wait_for(2, "/orders", TIMEOUT).await;
    assert_eq!(
        again
            .iter()
            .map(|call| call.json()["data"].clone())
            .collect::<Value>(),
        json!([1, 2])
    );
    wait_for_group(node, "lag", 0).await;
    wait_for_metric(node, "parked_events", 0).await;
    let is_over = async || {
        node.find_problem("events-parked")
            .await
            .is_none()
            .then_some(())
    };
    eventually(TIMEOUT, "the problem ends", is_over).await;
}

async fn a_group_without_a_subscriber_has_a_lag_and_can_be_removed(node: &Node) {
    assert_eq!(
        status(node, "DELETE", &format!("topics/group?{ORDERS}&group=shop")).await,
        409
    );
    node.remove_resource("orders.yaml");
    wait_for_group(node, "subscribers", 0).await;
    publish(node, "orders", 3..5).await;
    wait_for_metric(node, "lag_events", 2).await;
    let table = topics(node, &[]);
    let row: Vec<_> = table
        .lines()
        .nth(1)
        .expect("a row")
        .split_whitespace()
        .collect();
    assert_eq!(row[6..11], ["shop", "0", "2", "0", "0"], "{table}");
    assert!(
        chrono::DateTime::parse_from_rfc3339(row[11]).is_ok(),
        "{table}"
    );
    topics(node, &["remove-group", "orders", "--group=shop"]);
    assert_eq!(
        ask(node, "GET", &format!("topics?{ORDERS}")).await["topics"][0]["groups"],
        json!([])
    );
}

async fn kept_events_are_listed_by_page_and_purged(node: &Node) {
    let unread = "topics/events?pubsub=pubsub&topic=unread";
    assert_eq!(status(node, "DELETE", unread).await, 404);
    publish(node, "unread", 0..3).await;
    let first = ask(node, "GET", &format!("{unread}&limit=2")).await;
    let rest = ask(
        node,
        "GET",
        &format!(
            "{unread}&after={}",
            first["next"].as_str().expect("a cursor")
        ),
    )
    .await;
    assert_eq!(
        [&first, &rest].map(|page| page["events"].as_array().map(Vec::len)),
        [Some(2), Some(1)]
    );
    assert_eq!(
        status(node, "DELETE", &format!("{unread}&group=shop")).await,
        400
    );
    assert_eq!(topics(node, &["purge", "unread"]), "Deleted 3 events.\n");
    assert_eq!(ask(node, "GET", unread).await["events"], json!([]));
}
