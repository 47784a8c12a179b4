//! Delayed events: after the loss of a node, a restart and a restore, and as an operator sees them.

use std::net::Ipv4Addr;

use callboard_tests::app::App;
use callboard_tests::cluster::Cluster;
use callboard_tests::events::subscribed;
use callboard_tests::http::TestRequest;
use callboard_tests::node::{Node, Setup};
use callboard_tests::wait::{TIMEOUT, eventually};
use chrono::{DateTime, SecondsFormat, TimeDelta, Utc};
use serde_json::{Value, json};

const ORDERS: &str = "pubsub=pubsub&topic=orders";
const FAR: &str = "2099-01-01T00:00:00.000Z";
/// With so many keys, the shards are in many partitions.
const KEYS: u64 = 24;

fn soon() -> String {
    (Utc::now() + TimeDelta::seconds(3)).to_rfc3339_opts(SecondsFormat::Millis, true)
}

/// Two events for each key, all with this due time.
fn delayed_bulk(node: &Node, due: &str) -> TestRequest {
    let entry = |number: u64| {
        let metadata = json!({"partitionKey": format!("key-{}", number % KEYS), "ScheduledEnqueueTimeUtc": due});
        let event = json!({"number": number, "due": due});
        json!({"entryId": number.to_string(), "event": event, "contentType": "application/json", "metadata": metadata})
    };
    node.post("/v1.0/publish/bulk/pubsub/orders")
        .json(&(0..2 * KEYS).map(entry).collect::<Value>())
}

/// Waits for all events of one [`delayed_bulk`]. None may be early, or overtake the other one of
/// its key.
async fn expect_bulk(app: &App) {
    eventually(TIMEOUT, "all delayed events come", async || {
        let mut numbers = Vec::new();
        for call in app.calls_to("/orders") {
            let data = call.json()["data"].take();
            let due: DateTime<Utc> = data["due"]
                .as_str()
                .expect("a text")
                .parse()
                .expect("a time");
            assert!(
                call.wall_time >= due,
                "{data} has come at {}",
                call.wall_time
            );
            let number = data["number"].as_u64().expect("a number");
            assert!(
                number < KEYS || numbers.contains(&(number - KEYS)),
                "{number} after {numbers:?}"
            );
            numbers.push(number);
        }
        (0..2 * KEYS)
            .all(|number| numbers.contains(&number))
            .then_some(())
    })
    .await;
}

async fn ask(node: &Node, path: &str) -> Value {
    node.get(&format!("/cluster/v1/{path}"))
        .send()
        .await
        .expect(200)
        .json()
}

async fn orders(node: &Node) -> Value {
    ask(node, &format!("topics?{ORDERS}")).await["topics"][0].take()
}

#[tokio::test(flavor = "multi_thread")]
async fn delayed_events_outlast_their_owner_and_are_not_early() {
    let prepare = |at: usize, setup: Setup| {
        if at == 2 {
            subscribed(setup, "orders", json!({}))
        } else {
            setup
        }
    };
    let configs = vec![json!({"entities": ["Cat"]}); 3];
    let mut cluster = Cluster::with_setup(&configs, Ipv4Addr::LOCALHOST.into(), prepare).await;
    cluster.app(2).respond_with("/orders", 200, "");
    for due in [FAR.to_owned(), soon()] {
        delayed_bulk(cluster.node(1), &due)
            .send()
            .await
            .expect_empty();
    }
    cluster.kill(0);
    expect_bulk(cluster.app(2)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn delayed_events_outlast_a_restart_and_a_restore_and_an_operator_lists_and_purges_them() {
    let mut old = Setup::new("shop").ready().await;
    for _ in 0..2 {
        delayed_bulk(&old, FAR)
            .header("callboard-idempotency-key", "once")
            .send()
            .await
            .expect_empty();
    }
    delayed_bulk(&old, &soon()).send().await.expect_empty();
    let url = old.setup().home().join("backups").display().to_string();
    old.printed(&["backup", &url]);
    old.kill();
    old.restart_ready().await;

    let app = App::plain().await;
    app.respond_with("/orders", 200, "");
    let node = subscribed(Setup::new("shop").app(&app), "orders", json!({}))
        .arg("--partitions=3")
        .ready()
        .await;
    node.printed(&["restore", &url]);
    expect_bulk(&app).await;
    assert_eq!(orders(&node).await["delayed"], 2 * KEYS);

    let is_released = async || (orders(&old).await["events"] == 2 * KEYS).then_some(());
    eventually(
        TIMEOUT,
        "events are released without a subscriber",
        is_released,
    )
    .await;
    an_operator_lists_and_purges(&old).await;
    assert_eq!(app.count("/orders") as u64, 2 * KEYS);
}

async fn an_operator_lists_and_purges(node: &Node) {
    assert_eq!(orders(node).await["nextDueAt"], FAR);
    assert!(node.printed(&["topics"]).contains(FAR));
    let metric = "callboard_pubsub_delayed_events{topic=\"orders\"}";
    eventually(TIMEOUT, metric, async || {
        (node.metric(metric).await == 2 * KEYS).then_some(())
    })
    .await;

    let list = format!("topics/events?{ORDERS}&delayed=true");
    let first = ask(node, &format!("{list}&limit=5")).await;
    let fifth = first["next"].as_str().expect("a cursor");
    let rest = ask(node, &format!("{list}&after={fifth}")).await;
    assert_eq!(
        [&first, &rest].map(|page| page["events"].as_array().map(Vec::len)),
        [Some(5), Some(43)]
    );
    assert!(
        node.printed(&["topics", "events", "orders", "--delayed"])
            .contains(fifth)
    );
    assert!(
        node.printed(&["topics", "show", "orders", "--event", fifth])
            .contains(FAR)
    );

    assert_eq!(
        node.printed(&["topics", "purge", "orders"]),
        "Deleted 96 events.\n"
    );
    assert_eq!(ask(node, &list).await["events"], json!([]));
    assert_eq!(orders(node).await["dropped"], 4 * KEYS);
}
