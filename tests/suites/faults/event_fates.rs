//! No event is lost, and none changes an actor twice, without a sign for the operator.

use std::fs;
use std::sync::Arc;

use callboard_tests::app::App;
use callboard_tests::events::subscribed;
use callboard_tests::faketime;
use callboard_tests::lan::skip;
use callboard_tests::node::{Node, Setup, document};
use callboard_tests::wait::{Gate, TIMEOUT, eventually};
use serde_json::{Value, json};

use crate::power::Shim;

pub const EAT: &str = "/actors/Cat/felix/method/eat";

pub fn with_settings(app: &App, settings: &[(&str, &str)]) -> Setup {
    let settings: Vec<_> = settings
        .iter()
        .map(|(name, value)| json!({"name": name, "value": value}))
        .collect();
    let spec = json!({"type": "pubsub.callboard", "version": "v1", "metadata": settings});
    Setup::new("zoo")
        .app(app)
        .resource("bus.yaml", &document("Component", "pubsub", spec))
}

/// The Subscription that sends the topic `meals` to cats.
pub fn to_cats(group: &str) -> String {
    let metadata = json!({"actorType": "Cat", "actorMethod": "eat", "actorId": "event.data", "consumerID": group});
    document(
        "Subscription",
        "meals",
        json!({"pubsubname": "pubsub", "topic": "meals", "metadata": metadata}),
    )
}

async fn publish(node: &Node, topic: &str) {
    node.post(&format!("/v1.0/publish/pubsub/{topic}"))
        .json(&"felix")
        .send()
        .await
        .expect_empty();
}

/// Waits until a figure of a group has this value, and returns all its figures.
pub async fn group_with(
    node: &Node,
    (topic, group): (&str, &str),
    figure: &str,
    value: u64,
) -> Value {
    eventually(
        TIMEOUT,
        &format!("{figure} of {group} in {topic} is {value}"),
        async || {
            let list = node
                .get(&format!("/cluster/v1/topics?pubsub=pubsub&topic={topic}"))
                .send()
                .await
                .json();
            list["topics"][0]["groups"]
                .as_array()?
                .iter()
                .find(|one| one["group"] == group && one[figure] == value)
                .cloned()
        },
    )
    .await
}

async fn redeliver(node: &Node, topic: &str) {
    node.post(&format!(
        "/cluster/v1/topics/redeliver?pubsub=pubsub&topic={topic}&group=zoo"
    ))
    .send()
    .await
    .expect(200);
}

#[tokio::test]
async fn an_event_without_a_handler_is_parked_and_one_without_a_route_is_listed() {
    let app = App::plain().await;
    let rules = json!({"rules": [{"match": "event.data == 'tom'", "path": "/in"}]});
    let list = json!([
        {"pubsubname": "pubsub", "topic": "single", "route": "/in"},
        {"pubsubname": "pubsub", "topic": "bulk", "route": "/in", "bulkSubscribe": {"enabled": true}},
        {"pubsubname": "pubsub", "topic": "ruled", "routes": rules},
        {"pubsubname": "pubsub", "topic": "unwanted", "route": "/drop"},
    ]);
    app.respond_with("/dapr/subscribe", 200, &list.to_string());
    app.respond_with("/in", 404, "");
    app.respond_with("/drop", 200, r#"{"status":"DROP"}"#);
    let node = with_settings(&app, &[]).ready().await;
    for topic in ["single", "bulk"] {
        publish(&node, topic).await;
        group_with(&node, (topic, "zoo"), "parked", 1).await;
    }
    publish(&node, "unwanted").await;
    app.wait_for_responses(1, "/drop", TIMEOUT).await;
    assert_eq!(
        group_with(&node, ("unwanted", "zoo"), "lag", 0).await["parked"],
        0
    );
    assert_eq!(
        node.find_problem("events-dropped").await,
        None,
        "the app has decided that"
    );
    publish(&node, "ruled").await;
    let problem = eventually(TIMEOUT, "a problem", async || {
        node.find_problem("events-dropped").await
    })
    .await;
    assert!(
        problem["count"] == 1 && problem["what"].to_string().contains("no rule"),
        "{problem}"
    );
    app.respond_with("/in", 200, "");
    redeliver(&node, "single").await;
    assert_eq!(
        app.wait_for(3, "/in", TIMEOUT).await[2].json()["data"],
        "felix"
    );
}

#[tokio::test]
async fn events_that_a_full_topic_drops_are_counted_in_a_problem_and_purged_ones_are_not() {
    let app = App::plain().await;
    let mut node = with_settings(&app, &[("maxEvents", "2"), ("whenFull", "dropOldest")])
        .ready()
        .await;
    for _ in 0..5 {
        publish(&node, "unread").await;
    }
    node.delete("/cluster/v1/topics/events?pubsub=pubsub&topic=unread")
        .send()
        .await
        .expect(200);
    let problem = eventually(TIMEOUT, "a problem", async || {
        node.find_problem("events-dropped").await
    })
    .await;
    assert_eq!(problem["count"], 3, "{problem}");
    node.wait_log("has dropped events that were still needed", TIMEOUT)
        .await;
    let is_saved = || {
        std::fs::read_to_string(node.data().join("past-events"))
            .ok()?
            .find(r#""count":3"#)
    };
    eventually(TIMEOUT, "the node saves the problem", async || is_saved()).await;
    node.restart_ready().await;
    assert_eq!(
        node.find_problem("events-dropped").await,
        Some(problem),
        "it survives a crash"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_event_whose_time_ends_during_its_commit_is_not_parked() {
    let app = App::hosting(&["Cat"]).await;
    let gate = Arc::new(Gate::closed());
    app.hold_at(EAT, &gate);
    let setup = with_settings(
        &app,
        &[("maxDeliveryCount", "1"), ("processingTimeout", "3s")],
    );
    let mut shim = Shim::build(setup.home());
    shim.begin(&setup.data());
    let node = shim
        .preload(setup.resource("meals.yaml", &to_cats("zoo")))
        .ready()
        .await;
    publish(&node, "meals").await;
    app.wait_for(1, EAT, TIMEOUT).await;
    fs::write(shim.hanging(), "").expect("make a file");
    gate.open();
    node.wait_log("the time-out has ended during the commit", TIMEOUT)
        .await;
    fs::remove_file(shim.hanging()).expect("remove a file");
    assert_eq!(
        group_with(&node, ("meals", "zoo"), "lag", 0).await["parked"],
        0
    );
    assert_eq!(app.count(EAT), 1);
}

#[tokio::test]
async fn an_event_that_reaches_its_actor_under_two_subscriptions_is_listed() {
    let app = App::hosting(&["Cat"]).await;
    // The topic keeps its events for this group.
    let node = subscribed(with_settings(&app, &[]), "meals", json!({}))
        .ready()
        .await;
    group_with(&node, ("meals", "zoo"), "subscribers", 1).await;
    node.write_resource("meals.yaml", &to_cats("first"));
    group_with(&node, ("meals", "zoo"), "subscribers", 0).await;
    publish(&node, "meals").await;
    app.wait_for_responses(1, EAT, TIMEOUT).await;
    assert_eq!(node.find_problem("events-repeated").await, None);
    node.write_resource("meals.yaml", &to_cats("second").replace("eat", "digest"));
    eventually(TIMEOUT, "a problem", async || {
        node.find_problem("events-repeated").await
    })
    .await;
}

#[tokio::test]
async fn an_absent_group_is_listed_and_an_event_that_is_older_than_marks_is_parked() {
    let Some(library) = faketime::library() else {
        return skip("libfaketime is missing: install the package faketime");
    };
    let app = App::hosting(&["Cat"]).await;
    let setup = with_settings(&app, &[]).resource("meals.yaml", &to_cats("zoo"));
    let time = setup.home().join("clock");
    let mut node = faketime::faked(&library, &time, setup).ready().await;
    group_with(&node, ("meals", "zoo"), "subscribers", 1).await;
    node.remove_resource("meals.yaml");
    group_with(&node, ("meals", "zoo"), "subscribers", 0).await;
    publish(&node, "meals").await;
    node.kill();
    faketime::set(&time, 31 * 24 * 3_600);
    node.restart_ready().await;
    eventually(TIMEOUT, "a problem", async || {
        node.find_problem("group-absent").await
    })
    .await;
    node.write_resource("meals.yaml", &to_cats("zoo"));
    group_with(&node, ("meals", "zoo"), "parked", 1).await;
    assert_eq!(app.count(EAT), 0);
    redeliver(&node, "meals").await;
    app.wait_for(1, EAT, TIMEOUT).await;
}
