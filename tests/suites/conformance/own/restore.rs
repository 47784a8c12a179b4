//! `callboard restore`: into a new cluster, into one that serves, and after an interruption.

use std::process::{Child, Output, Stdio};
use std::sync::Arc;

use callboard_tests::app::{App, Reply};
use callboard_tests::cluster::Cluster;
use callboard_tests::events::{keyed_bulk, subscribed};
use callboard_tests::node::{Node, Setup, document};
use callboard_tests::wait::{Gate, TIMEOUT, eventually};
use serde_json::{Value, json};

use crate::stage::{CAT, actor_path_prefix};

fn succeeded(output: &Output) -> String {
    let text = [&output.stdout, &output.stderr]
        .map(|text| String::from_utf8_lossy(text).into_owned())
        .concat();
    assert!(output.status.success(), "{text}");
    text
}

fn failed(output: &Output, why: &str) {
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && text.contains(why), "{text}");
}

async fn save(node: &Node, id: &str, key: &str, value: &str) {
    node.call(CAT, id, "foo").await.expect(200);
    node.put_state(CAT, id, key, json!(value))
        .await
        .expect_empty();
}

/// Makes a backup beside the node's data, and returns its URL.
fn back_up(node: &Node) -> String {
    let url = node.setup().home().join("backups").display().to_string();
    succeeded(&node.run_command(&["backup", &url]));
    url
}

async fn etag(node: &Node, id: &str, key: &str) -> u64 {
    let row = node
        .get(&format!("/cluster/v1/state?type={CAT}&id={id}&key={key}"))
        .send()
        .await
        .expect(200)
        .json();
    row["etag"]
        .as_str()
        .and_then(|etag| etag.parse().ok())
        .expect("an ETag")
}

/// Each reminder as `id/name`.
async fn reminders(node: &Node) -> Vec<String> {
    let page = node
        .get("/cluster/v1/reminders")
        .send()
        .await
        .expect(200)
        .json();
    let name = |row: &Value| {
        [&row["id"], &row["name"]]
            .map(|part| part.as_str().expect("a text"))
            .join("/")
    };
    page["reminders"]
        .as_array()
        .expect("reminders")
        .iter()
        .map(name)
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_cluster_gives_out_no_etag_of_the_old_one_and_takes_no_second_restore() {
    let app = App::hosting(&[CAT]).await;
    let mut old = Setup::default().app(&app).ready().await;
    save(&old, "felix", "food", "fish").await;
    let items: Vec<_> = (0..3)
        .map(|n| json!({"key": format!("k{n}"), "value": n}))
        .collect();
    old.post("/v1.0/state/statestore")
        .json(&Value::from(items))
        .send()
        .await
        .expect_empty();
    old.remind(CAT, "felix", "far", json!({"dueTime": "1h"}))
        .await;
    let url = back_up(&old);
    for _ in 0..20 {
        save(&old, "felix", "food", "lost").await;
    }
    let given_out = etag(&old, "felix", "food").await;
    old.kill();

    let app = App::hosting(&[CAT]).await;
    let mut node = Setup::default().app(&app).ready().await;
    let text = succeeded(&node.run_command(&["restore", &url, "--without-reminders"]));
    assert!(
        text.contains("Restored 1 actors and 3 keys of state stores, 0 reminders"),
        "{text}"
    );
    assert_eq!(
        node.stored_state(CAT, "felix", "food").await,
        Some(json!("fish"))
    );
    assert!(reminders(&node).await.is_empty());
    let restored = etag(&node, "felix", "food").await;
    assert!(
        given_out < restored && restored < 1 << 53,
        "{restored} after {given_out}"
    );

    node.kill();
    node.restart_ready().await;
    save(&node, "felix", "food", "own").await;
    save(&node, "tom", "food", "own").await;
    assert!(etag(&node, "felix", "food").await > restored);
    failed(
        &node.run_command(&["restore", &url]),
        "the cluster is not empty",
    );
    assert_eq!(
        node.stored_state(CAT, "felix", "food").await,
        Some(json!("own"))
    );

    succeeded(&node.run_command(&["restore", &url, "--overwrite"]));
    assert_eq!(
        node.stored_state(CAT, "felix", "food").await,
        Some(json!("fish"))
    );
    assert_eq!(
        node.stored_state(CAT, "tom", "food").await,
        Some(json!("own"))
    );
    assert_eq!(reminders(&node).await, ["felix/far"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn named_actors_become_as_they_were_and_the_others_are_not_disturbed() {
    let app = App::hosting(&[CAT]).await;
    let node = Setup::default().app(&app).ready().await;
    for id in ["felix", "tom"] {
        save(&node, id, "food", "fish").await;
    }
    for id in ["anna", "felix"] {
        node.remind(CAT, id, "far", json!({"dueTime": "1h"})).await;
    }
    let url = back_up(&node);
    for id in ["anna", "felix", "tom"] {
        save(&node, id, "food", "wrong").await;
        save(&node, id, "mood", "wrong").await;
    }
    node.remind(CAT, "felix", "wrong", json!({"dueTime": "1h"}))
        .await;

    failed(
        &node.run_command(&["restore", &url, "--type", CAT, "--id", "felics"]),
        "no such actor",
    );
    succeeded(&node.run_command(&[
        "restore", &url, "--type", CAT, "--id", "felix", "--id", "anna",
    ]));
    let wrong = Some("wrong");
    let expected = [
        ("felix", Some("fish"), None, 1),
        ("anna", None, None, 1),
        ("tom", wrong, wrong, 0),
    ];
    for (id, food, mood, ended) in expected {
        let stored = [
            node.stored_state(CAT, id, "food").await,
            node.stored_state(CAT, id, "mood").await,
        ];
        assert_eq!(
            stored,
            [food.map(Value::from), mood.map(Value::from)],
            "{id}"
        );
        assert_eq!(
            app.count_with_method("DELETE", &format!("/actors/{CAT}/{id}")),
            ended,
            "{id}"
        );
    }
    assert_eq!(reminders(&node).await, ["anna/far", "felix/far"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_continues_at_its_cursor_in_a_cluster_with_other_partitions() {
    const KEYS: usize = 8;
    const OVERTAKE: &str = "new events can overtake their restored ones";
    async fn publish(node: &Node, name: &str) {
        let events: Vec<_> = (0..KEYS)
            .map(|key| (format!("key-{key}"), json!({"key": key, "name": name})))
            .collect();
        keyed_bulk(node.http(), "orders", events)
            .send()
            .await
            .expect_empty();
    }
    let with_app = |app: &App| subscribed(Setup::default().app(app), "orders", json!({}));
    let app = App::hosting(&[CAT]).await;
    app.on("/orders", |call| {
        let status = if call.json()["data"]["name"] == "done" {
            200
        } else {
            500
        };
        async move { Reply::status(status) }
    });
    let mut old = with_app(&app).ready().await;
    publish(&old, "done").await;
    publish(&old, "waiting").await;
    // The second attempts come a second after the acknowledgements.
    app.wait_for(3 * KEYS, "/orders", TIMEOUT).await;
    let url = back_up(&old);
    old.kill();

    let app = App::hosting(&[CAT]).await;
    app.on("/orders", |_| async { Reply::ok() });
    let node = with_app(&app).arg("--partitions=3").ready().await;
    // The group of the new app is no data.
    let text = succeeded(&node.run_command(&["restore", &url]));
    assert!(text.contains(OVERTAKE), "{text}");
    publish(&node, "later").await;
    app.wait_for(2 * KEYS, "/orders", TIMEOUT).await;
    let got: Vec<Value> = app
        .calls_to("/orders")
        .iter()
        .map(|call| call.json()["data"].take())
        .collect();
    for key in 0..KEYS {
        let names: Vec<Value> = got
            .iter()
            .filter(|data| data["key"] == key)
            .map(|data| data["name"].clone())
            .collect();
        assert_eq!(names, [json!("waiting"), json!("later")], "{key}");
    }
    // The backup has the delivered events, too.
    app.respond_with("/audit", 200, "");
    let audit = json!({"pubsubname": "pubsub", "topic": "orders", "route": "/audit", "metadata": {"consumerID": "audit"}});
    node.write_resource("audit.yaml", &document("Subscription", "audit", audit));
    app.wait_for(3 * KEYS, "/audit", TIMEOUT).await;
    let text = succeeded(&node.run_command(&["restore", &url, "--overwrite"]));
    assert!(
        text.contains("The topics of the cluster stay as they are") && !text.contains(OVERTAKE),
        "{text}"
    );
    // A cluster that could have grown out of the old one has the same shards.
    let doubled = Setup::default().arg("--partitions=8").start().await;
    let text = succeeded(&doubled.run_command(&["restore", &url]));
    assert!(!text.contains(OVERTAKE), "{text}");
}

/// Starts a turn of the actor that lasts until the gate opens. A restore of the actor waits for it.
async fn keep_busy(node: &Node, app: &App, id: &str) -> Arc<Gate> {
    let gate = Arc::new(Gate::closed());
    app.hold_at(&actor_path_prefix(CAT, id), &gate);
    tokio::spawn(
        node.post(&format!("/v1.0/actors/{CAT}/{id}/method/slow"))
            .try_send(),
    );
    app.wait_for(
        1,
        &format!("{}method/slow", actor_path_prefix(CAT, id)),
        TIMEOUT,
    )
    .await;
    gate
}

/// Starts a restore, and waits until it loads rows and the cluster has counted this many steps.
async fn start_restore(node: &Node, args: &[&str], steps: u64) -> Child {
    let restore = node
        .client_command(args)
        .stderr(Stdio::piped())
        .spawn()
        .expect("run the command");
    eventually(TIMEOUT, "the restore loads rows", async || {
        let open = node.post("/cluster/v1/restore/target").send().await.json()["open"].take();
        (open["phase"] == "loading" && open["steps"].as_u64()? >= steps).then_some(())
    })
    .await;
    restore
}

async fn until_listed(node: &Node, is_listed: bool) {
    eventually(TIMEOUT, "the status follows the restore", async || {
        let status = node.get("/cluster/v1/status").send().await.text();
        (status.contains("restore-unfinished") == is_listed).then_some(())
    })
    .await;
}

/// The rows of `a`, `b` and `c` fill the first request. The second one waits for the turn of `z`.
#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_restore_holds_all_data_and_excludes_others_until_it_is_repeated() {
    let app = App::hosting(&[CAT]).await;
    let mut old = Setup::default().app(&app).ready().await;
    let other = old.setup().home().join("other").display().to_string();
    succeeded(&old.run_command(&["backup", &other]));
    let large = "x".repeat(2 << 20);
    for (id, value) in [
        ("a", "old"),
        ("b", large.as_str()),
        ("c", large.as_str()),
        ("y", "old"),
        ("z", "old"),
    ] {
        save(&old, id, "food", value).await;
    }
    old.remind(CAT, "a", "far", json!({"dueTime": "1h"})).await;
    let url = back_up(&old);

    let app = App::hosting(&[CAT]).await;
    let mut node = subscribed(Setup::default().app(&app), "orders", json!({}))
        .ready()
        .await;
    let gate = keep_busy(&node, &app, "z").await;
    let mut restore = start_restore(&node, &["restore", &url], 6).await;
    failed(
        &node.run_command(&["restore", &other, "--overwrite"]),
        "another restore",
    );
    restore.kill().expect("it runs");
    restore.wait().expect("it ends");
    gate.open();
    node.kill();
    node.restart_ready().await;
    until_listed(&node, true).await;
    for request in [
        node.post(&format!("/v1.0/actors/{CAT}/a/method/foo")),
        node.post(&format!("/v1.0/actors/{CAT}/a/reminders/own"))
            .json(&json!({"dueTime": "1h"})),
        node.get("/v1.0/state/statestore/k"),
        node.post("/v1.0/state/statestore")
            .json(&json!([{"key": "k", "value": 1}])),
        node.post("/v1.0/state/statestore/bulk")
            .json(&json!({"keys": ["k"]})),
        node.delete("/v1.0/state/statestore/k"),
        node.post("/v1.0/publish/pubsub/orders").json(&json!(1)),
        node.get("/v1.0-alpha1/jobs/nightly"),
        node.get("/cluster/v1/state?prefix="),
        node.get("/v1/default/kie/kv"),
    ] {
        assert!(
            request
                .send()
                .await
                .expect(503)
                .text()
                .contains("a restore of")
        );
    }
    failed(
        &node.run_command(&["backup", &other]),
        "until the restore has ended",
    );
    failed(
        &node.run_command(&["restore", &url, "--without-reminders"]),
        "was interrupted",
    );

    save(&old, "z", "food", "later").await;
    back_up(&old);
    old.kill();
    let text = succeeded(&node.run_command(&["restore", &url]));
    assert!(text.contains("Continuing the restore"), "{text}");
    for id in ["a", "y", "z"] {
        assert_eq!(node.stored_state(CAT, id, "food").await, Some(json!("old")));
    }
    assert_eq!(reminders(&node).await, ["a/far"]);
    until_listed(&node, false).await;
    failed(&node.run_command(&["restore", &url]), "it has state");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_undo_holds_only_its_actors_on_all_nodes_and_writes_nothing_after_it_is_abandoned() {
    let cluster = Cluster::from_configs(&[json!({"entities": [CAT]}), json!({}), json!({})]).await;
    let node = cluster.node(0);
    save(node, "felix", "food", "fish").await;
    let url = back_up(node);
    save(node, "felix", "food", "own").await;
    node.remind(
        CAT,
        "anna",
        "tick",
        json!({"period": "1s", "failurePolicy": {"drop": {}}}),
    )
    .await;
    let gate = keep_busy(node, cluster.app(0), "felix").await;
    let restore = start_restore(
        node,
        &[
            "restore", &url, "--type", CAT, "--id", "felix", "--id", "anna",
        ],
        0,
    )
    .await;
    for entrance in (0..3).map(|at| cluster.node(at)) {
        until_listed(entrance, true).await;
        entrance.call(CAT, "felix", "foo").await.expect(503);
        entrance.call(CAT, "tom", "foo").await.expect(200);
        entrance
            .get("/v1.0/state/statestore/k")
            .send()
            .await
            .expect(204);
    }
    let ticks = format!("{}method/remind/tick", actor_path_prefix(CAT, "anna"));
    let before = cluster.app(0).count(&ticks);
    assert!(
        succeeded(&cluster.node(1).run_command(&["restore", "--abandon"])).contains("Abandoned")
    );
    gate.open();
    failed(
        &restore.wait_with_output().expect("it ends"),
        "was abandoned",
    );
    cluster.node(2).call(CAT, "felix", "foo").await.expect(200);
    assert_eq!(
        node.stored_state(CAT, "felix", "food").await,
        Some(json!("own"))
    );
    cluster.app(0).wait_for(before + 2, &ticks, TIMEOUT).await;
    until_listed(node, false).await;
    assert!(
        succeeded(&node.run_command(&["restore", "--abandon"])).contains("No restore was open")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_with_half_an_undo_brings_that_undo_back_as_unfinished() {
    let app = App::hosting(&[CAT]).await;
    let old = Setup::default().app(&app).ready().await;
    save(&old, "felix", "food", "fish").await;
    let url = back_up(&old);
    save(&old, "felix", "food", "wrong").await;
    save(&old, "tom", "food", "own").await;
    let gate = keep_busy(&old, &app, "felix").await;
    let undo = ["restore", &url, "--type", CAT, "--id", "felix"];
    let running = start_restore(&old, &undo, 0).await;
    let half = old.setup().home().join("half").display().to_string();
    succeeded(&old.run_command(&["backup", &half]));
    gate.open();
    succeeded(&running.wait_with_output().expect("it ends"));
    failed(
        &old.run_command(&["restore", &half, "--type", CAT]),
        "had not ended",
    );
    succeeded(&old.run_command(&["restore", &half, "--type", CAT, "--id", "tom"]));

    let app = App::hosting(&[CAT]).await;
    let node = Setup::default().app(&app).ready().await;
    assert!(succeeded(&node.run_command(&["restore", &half])).contains("it is open here"));
    until_listed(&node, true).await;
    node.call(CAT, "felix", "foo").await.expect(503);
    node.call(CAT, "tom", "foo").await.expect(200);
    succeeded(&node.run_command(&undo));
    assert_eq!(
        node.stored_state(CAT, "felix", "food").await,
        Some(json!("fish"))
    );
    until_listed(&node, false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_shard_is_trimmed_while_a_restore_holds_it() {
    let app = App::hosting(&[CAT]).await;
    let gate = Arc::new(Gate::closed());
    app.hold_at("/orders", &gate);
    let spec = json!({"type": "pubsub.callboard", "version": "v1", "metadata": [{"name": "retention", "value": "0s"}]});
    let setup = Setup::default()
        .app(&app)
        .resource("bus.yaml", &document("Component", "pubsub", spec));
    let node = subscribed(setup, "orders", json!({}))
        .arg("--log-level=debug")
        .ready()
        .await;
    node.post("/v1.0/publish/pubsub/orders")
        .json(&json!(1))
        .send()
        .await
        .expect_empty();
    app.wait_for(1, "/orders", TIMEOUT).await;
    let plan = json!({
        "manifest": "m", "time": 0, "namespace": "", "types": [], "ids": [],
        "withoutReminders": false, "withoutTopics": false,
    });
    let begin = json!({"plan": plan, "sequence": "", "overwrite": true, "highest": 0});
    node.post("/cluster/v1/restore/begin")
        .json(&begin)
        .send()
        .await
        .expect(200);
    let refused_rounds = || node.log().matches("cannot trim a shard yet").count();
    let before = refused_rounds();
    gate.open();
    // The second round certainly follows the acknowledgement.
    eventually(TIMEOUT, "two rounds of the upkeep", async || {
        (refused_rounds() >= before + 2).then_some(())
    })
    .await;
    let kept = async || {
        let page = node
            .get("/cluster/v1/topics/events?pubsub=pubsub&topic=orders")
            .send()
            .await
            .expect(200)
            .json();
        page["events"].as_array().expect("a list").len()
    };
    assert_eq!(kept().await, 1);
    succeeded(&node.run_command(&["restore", "--abandon"]));
    eventually(TIMEOUT, "the shard is trimmed", async || {
        (kept().await == 0).then_some(())
    })
    .await;
}
