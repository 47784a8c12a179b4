//! An operator moves groups and sends dead letters back. Actors apply an event again only if the
//! operator says so.

use std::sync::Arc;

use callboard_tests::app::App;
use callboard_tests::events::subscribed;
use callboard_tests::node::{Node, Setup, document};
use callboard_tests::wait::{Gate, TIMEOUT};
use serde_json::json;

use crate::event_fates::{EAT, group_with, to_cats, with_settings};

/// What `callboard topics` prints.
fn topics(node: &Node, words: &str) -> String {
    let output = node.run_command(
        &["topics"]
            .into_iter()
            .chain(words.split(' '))
            .collect::<Vec<_>>(),
    );
    assert!(
        output.status.success(),
        "{words}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8_lossy(&output.stdout).into_owned()
}

async fn publish(node: &Node, key: &str, data: &str) {
    let path = format!("/v1.0/publish/pubsub/meals?metadata.partitionKey={key}");
    node.post(&path).json(&data).send().await.expect_empty();
}

/// Waits for this many calls of the path, and checks that they are all that the group makes.
async fn ends_with(node: &Node, app: &App, group: &str, path: &str, count: usize) {
    app.wait_for(count, path, TIMEOUT).await;
    group_with(node, ("meals", group), "lag", 0).await;
    assert_eq!(app.count(path), count);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_moves_while_a_handler_works() {
    let app = App::plain().await;
    let gate = Arc::new(Gate::closed());
    app.hold_at("/meals", &gate);
    let node = subscribed(Setup::new("zoo").app(&app), "meals", json!({}))
        .ready()
        .await;
    publish(&node, "a", "fish").await;
    app.wait_for(1, "/meals", TIMEOUT).await;
    assert!(topics(&node, "seek meals --group=zoo --to=now").contains("skips 1 event."));
    assert_eq!(
        node.get("/cluster/v1/topics").send().await.json()["topics"][0]["dropped"],
        1
    );
    assert!(topics(&node, "seek meals --group=zoo --to=1h").contains("gets 1 event again"));
    gate.open();
    ends_with(&node, &app, "zoo", "/meals", 2).await;
    for (query, status) in [
        ("group=zoo&to=soon", 400),
        ("group=zoo&to=", 400),
        ("group=zo&to=now", 404),
    ] {
        node.post(&format!(
            "/cluster/v1/topics/seek?pubsub=pubsub&topic=meals&{query}"
        ))
        .send()
        .await
        .expect(status);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn actors_apply_events_again_only_on_request_also_after_a_rename_and_a_crash() {
    let app = App::hosting(&["Cat"]).await;
    let settings = json!([{"name": "initialPosition", "value": "now"}]);
    let bus = document(
        "Component",
        "pubsub",
        json!({"type": "pubsub.callboard", "version": "v1", "metadata": settings}),
    );
    let setup = Setup::new("zoo").app(&app).resource("bus.yaml", &bus);
    let mut node = setup.resource("meals.yaml", &to_cats("old")).ready().await;
    group_with(&node, ("meals", "old"), "subscribers", 1).await;
    publish(&node, "a", "felix").await;
    ends_with(&node, &app, "old", EAT, 1).await;
    node.remove_resource("meals.yaml");
    group_with(&node, ("meals", "old"), "subscribers", 0).await;
    for key in ["a", "b", "c"] {
        publish(&node, key, "felix").await;
    }
    node.write_resource("meals.yaml", &to_cats("new"));
    ends_with(&node, &app, "new", EAT, 4).await;
    assert!(
        topics(&node, "seek meals --group=new --to=oldest").contains("To apply 4 events once more")
    );
    ends_with(&node, &app, "new", EAT, 4).await;

    node.remove_resource("meals.yaml");
    group_with(&node, ("meals", "new"), "subscribers", 0).await;
    topics(&node, "seek meals --group=new --to=oldest --apply-again");
    node.kill();
    node.restart_ready().await;
    node.write_resource("meals.yaml", &to_cats("new"));
    ends_with(&node, &app, "new", EAT, 8).await;
    assert_eq!(node.find_problem("events-repeated").await, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_letter_has_its_reason_and_goes_back_once_and_a_forged_one_does_not() {
    let app = App::plain().await;
    let list = json!([
        {"pubsubname": "pubsub", "topic": "meals", "route": "/meals", "deadLetterTopic": "dead"},
        {"pubsubname": "pubsub", "topic": "dead", "route": "/dead"},
    ]);
    app.respond_with("/dapr/subscribe", 200, &list.to_string());
    app.respond_with("/meals", 200, r#"{"status":"DROP"}"#);
    app.respond_with("/dead", 200, "");
    let node = Setup::new("zoo").app(&app).ready().await;
    publish(&node, "a", "fish").await;
    let letter = app.wait_for(1, "/dead", TIMEOUT).await.remove(0);
    let label = |name: &str| {
        letter
            .header(&format!("callboard-dead-letter-{name}"))
            .expect("a header")
            .to_owned()
    };
    assert_eq!(
        ["topic", "group", "attempts"].map(label),
        ["meals", "zoo", "1"]
    );
    assert!(!label("reason").is_empty() && topics(&node, "events dead").contains(&label("reason")));

    let forged =
        "metadata.callboard-dead-letter-topic=meals&metadata.callboard-dead-letter-group=zoo";
    node.post(&format!("/v1.0/publish/pubsub/dead?{forged}"))
        .json(&"poison")
        .send()
        .await
        .expect_empty();
    assert_eq!(
        app.wait_for(2, "/dead", TIMEOUT).await[1].header("callboard-dead-letter-topic"),
        None
    );
    app.respond_with("/meals", 200, "");
    assert_eq!(
        topics(&node, "send-back dead --all"),
        "Sent 1 event back.\n"
    );
    assert_eq!(
        topics(&node, "send-back dead --all"),
        "Sent 0 events back.\n"
    );
    ends_with(&node, &app, "zoo", "/meals", 2).await;
    assert_eq!(app.calls_to("/meals")[1].json()["data"], "fish");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replay_for_actors_continues_after_a_crash_and_after_a_restore() {
    let app = App::hosting(&["Cat"]).await;
    let gate = Arc::new(Gate::closed());
    gate.let_through(4);
    app.hold_at(EAT, &gate);
    let mut node = Setup::new("zoo")
        .app(&app)
        .resource("meals.yaml", &to_cats("zoo"))
        .ready()
        .await;
    for _ in 0..3 {
        publish(&node, "a", "felix").await;
    }
    ends_with(&node, &app, "zoo", EAT, 3).await;
    topics(&node, "seek meals --group=zoo --to=oldest --apply-again");
    // The replay has applied the first event, and the second one is at the gate.
    app.wait_for(5, EAT, TIMEOUT).await;
    let url = node.setup().home().join("backups").display().to_string();
    assert!(node.run_command(&["backup", &url]).status.success());
    node.kill();
    gate.open();
    node.restart_ready().await;
    ends_with(&node, &app, "zoo", EAT, 7).await;

    let other = App::hosting(&["Cat"]).await;
    let restored = Setup::new("zoo")
        .app(&other)
        .resource("meals.yaml", "")
        .arg("--partitions=3")
        .ready()
        .await;
    assert!(restored.run_command(&["restore", &url]).status.success());
    restored.write_resource("meals.yaml", &to_cats("renamed"));
    ends_with(&restored, &other, "renamed", EAT, 2).await;
    let ids = |app: &App| {
        app.calls_to(EAT)
            .iter()
            .map(|call| call.json()["id"].clone())
            .collect::<Vec<_>>()
    };
    assert_eq!(ids(&other), ids(&app)[1..3]);
    assert_eq!(ids(&other), ids(&app)[5..]);

    topics(
        &restored,
        "seek meals --group=renamed --to=oldest --apply-again",
    );
    ends_with(&restored, &other, "renamed", EAT, 5).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_letter_goes_back_to_an_actor_that_has_had_later_events() {
    let app = App::hosting(&["Cat"]).await;
    let metadata = json!({"actorType": "Cat", "actorMethod": "eat", "actorId": "event.data"});
    let spec = json!({"pubsubname": "pubsub", "topic": "meals", "deadLetterTopic": "dead", "metadata": metadata});
    let setup = with_settings(&app, &[("maxDeliveryCount", "1")]);
    let node = setup
        .resource("meals.yaml", &document("Subscription", "meals", spec))
        .ready()
        .await;
    for (status, calls) in [(500, 1), (200, 2)] {
        app.respond_with(EAT, status, "");
        publish(&node, "a", "felix").await;
        ends_with(&node, &app, "zoo", EAT, calls).await;
    }
    assert_eq!(
        topics(&node, "send-back dead --all"),
        "Sent 1 event back.\n"
    );
    ends_with(&node, &app, "zoo", EAT, 3).await;
    let calls = app.calls_to(EAT);
    assert_eq!(calls[2].json()["id"], calls[0].json()["id"]);
}
