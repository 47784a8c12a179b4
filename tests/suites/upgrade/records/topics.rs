//! Events in each of their states, consumer groups, and what operators have done with them.
//!
//! `orders` publishes, and `billing` subscribes. Each topic is named after its events.

use callboard_tests::app::Reply;
use callboard_tests::http::TestResponse;
use callboard_tests::node::{Node, document};
use callboard_tests::wait::{TIMEOUT, eventually, eventually_ok};
use chrono::{SecondsFormat, TimeDelta, Utc};
use futures_util::future::join_all;
use serde_json::{Value, json};

use super::{FAR_FUTURE, Kept};
use crate::apps::{send, upsert};
use crate::installation::Installation;
use crate::notes::Notes;

const TOPICS: [&str; 8] = [
    "handled", "waiting", "parked", "failing", "retried", "delayed", "deposits", "sensor-*",
];

pub async fn write(site: &Installation, notes: &mut Notes) {
    let app = &site.billing.app;
    app.respond_with(&route("parked"), 404, "");
    app.respond_with(&route("failing"), 404, "");
    app.respond_with(&route("retried"), 500, "");
    app.on(&route("handled"), |call| async move {
        let status = if call.json()["data"] == "dropped" {
            "DROP"
        } else {
            "SUCCESS"
        };
        Reply::ok().json(&json!({"status": status}))
    });
    join_all(TOPICS.map(|topic| subscribe(site, topic))).await;

    write_handled(site).await;
    write_waiting(site).await;
    write_failed(site).await;
    write_delayed(site).await;
    write_former_groups(site).await;

    let orders = &site.orders.node;
    publish(orders, "deposits", "", json!({"account": "ada"})).await;
    publish(orders, "sensor-7", "", json!(21)).await;

    for (path, evidence) in [
        ("topics?topic=handled", r#""retained":2"#),
        ("topics?topic=deposits", r#""retained":1"#),
        ("topics?topic=sensor-7", r#""retained":1"#),
        ("topics?topic=retried", r#""retrying":1"#),
        ("topics?topic=waiting", r#""lag":5"#),
        ("topics?topic=abandoned", r#""groups":[]"#),
        ("topics/events?topic=handled", "publishedAt"),
        ("topics/events?topic=waiting", "expiresAt"),
        ("topics/events?topic=dead-letters", "sentBackAt"),
        ("topics/events?topic=far&delayed=true", "dueAt"),
        ("topics/parked?topic=parked&group=billing", "parkedAt"),
    ] {
        let path = format!("/cluster/v1/{path}&pubsub=pubsub");
        notes.record(site, Kept::Always, &path, evidence).await;
    }
    let account = "/cluster/v1/state?prefix=billing%7C%7CAccount";
    notes.record(site, Kept::Always, account, "count").await;
}

/// The group has handled these events, and again after a seek.
async fn write_handled(site: &Installation) {
    for data in ["first", "dropped"] {
        publish(&site.orders.node, "handled", "", data.into()).await;
    }
    site.billing
        .app
        .wait_for(2, &route("handled"), TIMEOUT)
        .await;

    site.run(&[
        "topics",
        "seek",
        "handled",
        "--group=billing",
        "--to=oldest",
    ])
    .await;
    site.billing
        .app
        .wait_for(4, &route("handled"), TIMEOUT)
        .await;
}

/// The group has no instance when these events are published.
async fn write_waiting(site: &Installation) {
    unsubscribe(site, "waiting").await;

    let orders = &site.orders.node;
    for number in 1..=3 {
        let query = "metadata.partitionKey=ada&metadata.ttlInSeconds=86400&metadata.till=7";
        publish(orders, "waiting", query, number.into()).await;
    }
    publish_with_key(orders, "with a key").await.expect_empty();

    let transaction = json!({"operations": [upsert("entry", json!(5))]});
    let request = orders.post("/v1.0/state/ledger/transaction");
    request.json(&transaction).send().await.expect_empty();
}

/// One event is parked, one is a dead letter for the second time, and one awaits its next attempt.
async fn write_failed(site: &Installation) {
    let orders = &site.orders.node;
    let parked = "parked?pubsub=pubsub&topic=parked&group=billing";
    publish(orders, "parked", "", json!("discarded")).await;
    wait_for_events(site, parked, 1).await;
    site.run(&["topics", "discard", "parked", "--group=billing", "--all"])
        .await;
    publish(orders, "parked", "", json!("kept")).await;
    wait_for_events(site, parked, 1).await;
    site.run(&["topics", "redeliver", "parked", "--group=billing", "--all"])
        .await;

    let dead_letters = "events?pubsub=pubsub&topic=dead-letters";
    publish(orders, "failing", "", json!("dead")).await;
    wait_for_events(site, dead_letters, 1).await;
    site.run(&["topics", "send-back", "dead-letters", "--all"])
        .await;
    wait_for_events(site, dead_letters, 2).await;

    publish(orders, "retried", "", json!("again")).await;
    site.billing
        .app
        .wait_for(2, &route("retried"), TIMEOUT)
        .await;
    unsubscribe(site, "retried").await;
}

async fn write_delayed(site: &Installation) {
    let orders = &site.orders.node;
    let after = |time: TimeDelta| (Utc::now() + time).to_rfc3339_opts(SecondsFormat::Secs, true);
    let in_an_hour = after(TimeDelta::hours(1));
    let delay = |time: &str| format!("metadata.ScheduledEnqueueTimeUtc={time}");

    publish(
        orders,
        "delayed",
        &delay(&after(TimeDelta::seconds(2))),
        json!("released"),
    )
    .await;
    publish(orders, "delayed", &delay(&in_an_hour), json!("purged")).await;
    site.billing
        .app
        .wait_for(1, &route("delayed"), TIMEOUT)
        .await;
    site.run(&["topics", "purge", "delayed"]).await;

    publish(orders, "delayed", &delay(&in_an_hour), json!("due")).await;
    publish(orders, "far", &delay(FAR_FUTURE), json!("not due")).await;
}

/// An operator removes one group. Another ends with its node, and its topic retains no events.
async fn write_former_groups(site: &Installation) {
    let orders = &site.orders.node;
    for topic in ["abandoned", "brief"] {
        subscribe(site, topic).await;
    }
    publish(orders, "abandoned", "", json!(1)).await;
    let request = orders.post("/v1.0/publish/broadcast/brief").json(&1);
    request.send().await.expect_empty();
    for topic in ["abandoned", "brief"] {
        site.billing.app.wait_for(1, &route(topic), TIMEOUT).await;
    }

    unsubscribe(site, "abandoned").await;
    site.run(&["topics", "remove-group", "abandoned", "--group=billing"])
        .await;
    wait_for_events(site, "events?pubsub=broadcast&topic=brief", 0).await;
}

pub async fn check(site: &Installation) {
    let app = &site.billing.app;
    let orders = &site.orders.node;
    let received = async |topic: &str, count| -> Vec<Value> {
        let calls = app.wait_for(count, &route(topic), TIMEOUT).await;
        calls
            .iter()
            .map(|call| call.json()["data"].take())
            .collect()
    };

    // Before the group is back: the key is still known, so this adds no event.
    publish_with_key(orders, "with a key").await.expect_empty();
    publish_with_key(orders, "other data").await.expect(422);
    join_all(TOPICS.map(|topic| subscribe(site, topic))).await;

    // A group continues at its cursor, so a new event is the first that it gets.
    for topic in ["handled", "sensor-7"] {
        publish(orders, topic, "", json!("new")).await;
    }
    assert_eq!(received("handled", 1).await, ["new"]);
    assert_eq!(received("sensor-*", 1).await, ["new"]);

    let (numbers, mut others): (Vec<_>, Vec<_>) = received("waiting", 5)
        .await
        .into_iter()
        .partition(Value::is_number);
    others.sort_by_key(Value::to_string);
    assert_eq!(numbers, [1, 2, 3]);
    assert_eq!(others, ["5", "with a key"]);
    let calls = app.calls_to(&route("waiting"));
    let with_metadata = calls.iter().filter(|call| call.header("till") == Some("7"));
    assert_eq!(with_metadata.count(), 3);

    assert_eq!(received("retried", 1).await, ["again"]);
    assert_eq!(received("delayed", 1).await, ["due"]);

    site.run(&["topics", "redeliver", "parked", "--group=billing", "--all"])
        .await;
    assert_eq!(received("parked", 1).await, ["kept"]);
    site.run(&["topics", "send-back", "dead-letters", "--all"])
        .await;
    assert_eq!(received("failing", 1).await, ["dead"]);

    // The first deposit does not arrive again.
    publish(orders, "deposits", "", json!({"account": "ada"})).await;
    eventually(TIMEOUT, "the account has two deposits", async || {
        let count = site.admin().stored_state("Account", "ada", "count").await?;
        (count == 2).then_some(())
    })
    .await;
    assert_eq!(app.count("/actors/Account/ada/method/add"), 1);
}

async fn subscribe(site: &Installation, topic: &str) {
    let mut spec = json!({"pubsubname": "pubsub", "topic": topic, "route": route(topic)});
    match topic {
        "failing" => spec["deadLetterTopic"] = json!("dead-letters"),
        "brief" => spec["pubsubname"] = json!("broadcast"),
        "deposits" => {
            spec = json!({
                "pubsubname": "pubsub",
                "topic": topic,
                "metadata": {"actorType": "Account", "actorMethod": "add", "actorId": "event.data.account"},
            });
        }
        _ => {}
    }

    let name = plain_name(topic);
    let file = document("Subscription", name, spec);
    site.billing
        .node
        .write_resource(&format!("{name}.yaml"), &file);
    wait_for_subscribers(site, topic, 1).await;
}

async fn unsubscribe(site: &Installation, topic: &str) {
    site.billing.node.remove_resource(&format!("{topic}.yaml"));
    wait_for_subscribers(site, topic, 0).await;
}

fn route(topic: &str) -> String {
    format!("/topics/{}", plain_name(topic))
}

/// The name of a topic without its wildcard.
fn plain_name(topic: &str) -> &str {
    topic.trim_end_matches("-*")
}

/// Waits until every node that may own a shard has heard of the subscribers.
async fn wait_for_subscribers(site: &Installation, topic: &str, count: usize) {
    let path = format!("/cluster/v1/topics?topic={topic}");
    let description = format!("{topic} has {count} subscribers");
    for node in site.storage.iter().chain([site.admin()]) {
        eventually(TIMEOUT, &description, async || {
            let listing = node.get(&path).send().await.json();
            (listing["topics"][0]["groups"][0]["subscribers"] == count).then_some(())
        })
        .await;
    }
}

/// Waits until a listing below `/cluster/v1/topics` has this many events.
async fn wait_for_events(site: &Installation, listing: &str, count: usize) {
    let path = format!("/cluster/v1/topics/{listing}");
    eventually_ok(TIMEOUT, &format!("{path} has {count} events"), async || {
        let listing = send(site.request("GET", &path)).await?;
        match listing["events"].as_array() {
            Some(events) if events.len() == count => Ok(()),
            _ => Err(listing.to_string()),
        }
    })
    .await;
}

/// Publishes through the second name of the broker.
async fn publish(node: &Node, topic: &str, query: &str, data: Value) {
    let request = node.post(&format!("/v1.0/publish/queue/{topic}?{query}"));
    request.json(&data).send().await.expect_empty();
}

async fn publish_with_key(node: &Node, data: &str) -> TestResponse {
    node.post("/v1.0/publish/pubsub/waiting")
        .header("callboard-idempotency-key", "event-17")
        .json(&data)
        .send()
        .await
}
