//! Pub/sub between nodes: groups, the loss of a node, a poison event, and a subscriber that comes
//! late.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use callboard_tests::app::{App, Reply};
use callboard_tests::events::{EventLedger, TOPIC, keyed_bulk, subscribed};
use callboard_tests::node::{Node, Setup};
use callboard_tests::wait::{Gate, TIMEOUT, busy, eventually};
use futures_util::future::join_all;
use serde_json::{Value, json};

const PUBLISHERS: u64 = 4;
const EVENTS_EACH: u64 = 2_500;
/// From the first publish to the start of the first subscriber.
const LATE: Duration = Duration::from_secs(10);

#[tokio::test(flavor = "multi_thread")]
async fn instances_of_an_app_share_events_each_app_gets_all_and_a_killed_node_loses_none() {
    let (ledger, mut cluster) = EventLedger::with_cluster().await;
    let route = format!("/{TOPIC}");
    let nodes = [0, 1, 2].map(|at| cluster.node(at).http());
    join_all((0..PUBLISHERS).map(|publisher| ledger.publish(publisher, EVENTS_EACH, 100, &nodes)))
        .await;
    ledger.expect_all().await;
    assert_eq!((ledger.acknowledged(), ledger.duplicates()), (10_000, 0));
    let shares = [0, 1].map(|at| cluster.app(at).count(&route));
    assert!(
        shares.iter().all(|share| *share > 1_000),
        "the instances have got {shares:?}"
    );

    // The app of the node that dies never answers. That node also owns a third of the shards.
    cluster.app(0).forget_calls();
    cluster
        .app(0)
        .on(&route, |_| std::future::pending::<Reply>());
    ledger.publish(0, EVENTS_EACH + 100, 100, &nodes).await;
    cluster.app(0).wait_for(1, &route, TIMEOUT).await;
    cluster.kill(0);
    ledger.expect_all().await;
}

/// The data of the events that an app has got at a route.
fn data_at(app: &App, route: &str) -> Vec<Value> {
    app.calls_to(route)
        .iter()
        .map(|call| call.json()["data"].take())
        .collect()
}

/// The poison event fails once. Its second attempt ends only when all events of the other keys have
/// come.
async fn a_poison_event_holds_back_only_its_key(node: &Node, app: &App) {
    let (gate, attempts) = (Arc::new(Gate::closed()), AtomicUsize::new(0));
    let held = gate.clone();
    app.on("/letters", move |call| {
        let attempt = (call.json()["data"]["name"] == "poison")
            .then(|| attempts.fetch_add(1, Ordering::SeqCst));
        let held = held.clone();
        async move {
            if attempt == Some(1) {
                held.enter().await;
            }
            Reply::status(if attempt == Some(0) { 500 } else { 200 })
        }
    });
    let event = |key: &str, name: &str| (key.to_owned(), json!({ "name": name }));
    let count = |name: &str| {
        data_at(app, "/letters")
            .iter()
            .filter(|data| data["name"] == name)
            .count()
    };
    // With so many keys, some share the shard of the poison event.
    let others = || (0..200).map(|key| event(&format!("key-{key}"), "other"));
    let events = [event("sick", "poison"), event("sick", "behind")]
        .into_iter()
        .chain(others());
    keyed_bulk(node.http(), "letters", events)
        .send()
        .await
        .expect_empty();
    eventually(TIMEOUT, "the second attempt begins", async || {
        (count("poison") == 2).then_some(())
    })
    .await;
    keyed_bulk(node.http(), "letters", others())
        .send()
        .await
        .expect_empty();
    eventually(TIMEOUT, "the other keys go on", async || {
        (count("other") == 400).then_some(())
    })
    .await;
    assert_eq!((count("poison"), count("behind")), (2, 0));
    gate.open();
    eventually(TIMEOUT, "the key goes on", async || {
        (count("behind") == 1).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_poison_event_holds_back_only_its_key_and_a_late_first_subscriber_gets_every_event() {
    let app = App::plain().await;
    let node = subscribed(
        Setup::new("shop").app(&app).arg("--role=storage"),
        "letters",
        json!({}),
    )
    .ready()
    .await;
    let publish = async |number: u64| {
        node.post("/v1.0/publish/pubsub/news")
            .json(&json!({ "number": number }))
            .send()
            .await
            .expect_empty();
    };
    publish(0).await;
    let first = Instant::now();
    a_poison_event_holds_back_only_its_key(&node, &app).await;
    publish(1).await;
    busy(LATE.saturating_sub(first.elapsed())).await;

    let reader = App::plain().await;
    reader.respond_with("/news", 200, "");
    let setup = Setup::new("reader")
        .app(&reader)
        .arg("--role=gateway")
        .arg(format!("--join={}", node.peer()));
    let _late = subscribed(setup, "news", json!({})).ready().await;
    publish(2).await;
    reader.wait_for(3, "/news", TIMEOUT).await;
    let mut numbers: Vec<_> = data_at(&reader, "/news")
        .iter()
        .filter_map(|data| data["number"].as_u64())
        .collect();
    numbers.sort_unstable();
    assert_eq!(numbers, [0, 1, 2]);
}
