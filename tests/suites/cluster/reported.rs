//! What the commands and the cluster API report is what has happened.

use std::sync::Arc;
use std::time::Duration;

use callboard_tests::app::{App, Reply};
use callboard_tests::cluster::Cluster;
use callboard_tests::events::subscribed;
use callboard_tests::node::{Node, Setup, component};
use callboard_tests::wait::{Gate, TIMEOUT, eventually};
use futures_util::future::join_all;
use serde_json::{Value, json};

use crate::CAT;
use crate::statistics::columns;

const FEED: &str = "/actors/cat/felix/method/remind/feed";

async fn get(node: &Node, path: &str) -> Value {
    let response = node.get(&format!("/cluster/v1/{path}")).send().await;
    response.expect(200).json()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dropped_firing_is_repeated_once_and_its_problem_can_be_acknowledged() {
    let app = App::hosting(&[CAT]).await;
    app.respond_with(FEED, 500, "no fish");
    let mut node = Setup::default().app(&app).ready().await;
    let once = json!({ "dueTime": "0s", "failurePolicy": { "drop": {} } });
    node.remind(CAT, "felix", "feed", once).await;
    let problem = async || node.find_problem("reminders-dropped").await;
    eventually(TIMEOUT, "the firing is dropped", problem).await;
    assert!(node.printed(&["traces", "--failed"]).contains("no fish"));

    let fire = async |node: &Node| {
        let request = node.post("/cluster/v1/reminders/fire?type=cat&dropped=true");
        request.send().await.expect(200).json()["done"]
            .as_u64()
            .expect("a number")
    };
    assert_eq!(fire(&node).await, 0);
    assert_eq!(
        columns(&get(&node, "firings/dropped").await["rows"], &["/name"]),
        json!([["feed"]])
    );

    app.respond_with(FEED, 200, "");
    assert_eq!(join_all([&node; 8].map(&fire)).await.iter().sum::<u64>(), 1);
    node.printed(&["acknowledge", "reminders-dropped"]);
    assert_eq!(node.find_problem("reminders-dropped").await, None);
    assert!(
        !node
            .run_command(&["acknowledge", "reminders-dropped"])
            .status
            .success()
    );

    node.kill();
    node.restart_ready().await;
    assert_eq!(fire(&node).await, 0);
    assert_eq!(get(&node, "firings/dropped").await["rows"], json!([]));
    assert_eq!(app.count(FEED), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn failures_quote_the_app_and_a_retried_event_is_named() {
    let app = App::plain().await;
    app.on("/orders", async |call| match call.json()["data"].as_u64() {
        Some(7) => Reply::status(500).body("order 7\nis broken"),
        _ => Reply::ok(),
    });
    app.respond_with("/pay", 502, "the bank is closed");
    let setup = subscribed(Setup::new("shop").app(&app), "orders", json!({}));
    let node = setup.ready().await;

    let paid = node.post("/v1.0/invoke/shop/method/pay").send().await;
    assert_eq!(paid.expect(502).text(), "the bank is closed");
    for number in 0..20 {
        let publish = node
            .post("/v1.0/publish/pubsub/orders")
            .json(&json!(number));
        publish.send().await.expect_empty();
    }

    let retried = eventually(TIMEOUT, "an event is retried", async || {
        let page = get(
            &node,
            "topics/events?pubsub=pubsub&topic=orders&retrying=shop",
        )
        .await;
        let [line] = page["events"].as_array()?.as_slice() else {
            return None;
        };
        line["event"].as_str().map(str::to_owned)
    })
    .await;
    let event = get(
        &node,
        &format!("topics/event?pubsub=pubsub&topic=orders&event={retried}"),
    )
    .await;
    assert!(
        event["content"]
            .as_str()
            .expect("text")
            .contains(r#""data":7"#),
        "{event}"
    );

    let failed = node.printed(&["traces", "--failed"]);
    let of_event = format!("event {retried}: the app has answered 500: order 7 is broken");
    assert!(
        failed.contains(&of_event) && failed.contains("the bank is closed"),
        "{failed}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_call_of_another_client_does_not_fail_the_trace_of_a_turn() {
    let app = App::hosting(&[CAT]).await;
    let gate = Arc::new(Gate::default());
    app.hold_at("/actors/cat/felix/method/nap", &gate);
    app.respond_with("/actors/cat/tom/method/hunt", 500, "no mouse");
    let node = Setup::default().app(&app).ready().await;

    let other_client = async {
        app.wait_for(1, "/actors/cat/felix", TIMEOUT).await;
        node.call(CAT, "tom", "hunt").await.expect(500);
        gate.open();
    };
    let (napped, ()) = tokio::join!(node.call(CAT, "felix", "nap"), other_client);

    let napped = napped.expect(200);
    let printed = node.printed(&["traces", napped.header("traceparent").expect("a trace")]);
    assert!(
        printed.contains(": no error.") && printed.contains("(a guess)"),
        "{printed}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_configuration_item_keeps_each_write_and_refuses_an_outdated_one() {
    let store = component("settings", "configuration.redis", &[]);
    let node = Setup::default()
        .resource("settings.yaml", &store)
        .ready()
        .await;
    for value in ["1", "2", "3"] {
        let write = node
            .post("/v1.0/state/settings")
            .json(&json!([{ "key": "k", "value": value }]));
        write.send().await.expect_empty();
    }
    node.printed(&["config", "set", "--kie", "k", "3"]);

    for (api, path) in [("configuration", "key=k&store=settings"), ("kie", "key=k")] {
        let items = format!("{api}/items?{path}");
        let revision = get(&node, &items).await["items"][0]["revision"].clone();
        let current = format!("revision={revision}");
        for (condition, status) in [("ifAbsent=true", 409), (&current, 204), (&current, 409)] {
            let write = node
                .put(&format!("/cluster/v1/{items}&{condition}"))
                .body("4");
            write.send().await.expect(status);
        }
    }

    // The history outlives an item that expires. A new TTL is no new version.
    for ttl in ["3600", "1"] {
        let item = json!([{ "key": "k", "value": "5", "metadata": { "ttlInSeconds": ttl } }]);
        let write = node.post("/v1.0/state/settings").json(&item);
        write.send().await.expect_empty();
    }
    eventually(TIMEOUT, "the item expires", async || {
        (node.get("/v1.0/state/settings/k").send().await.status == 204).then_some(())
    })
    .await;
    let history = get(&node, "configuration/history?key=k").await;
    assert_eq!(
        columns(&history["versions"], &["/value"]),
        json!([[null], ["5"], ["4"], ["3"], ["2"], ["1"]])
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_instance_of_a_node_that_is_down_leaves_the_registry_and_returns_with_it() {
    let cluster = Cluster::start(3, &[CAT]).await;
    // Both changes would come later than this if they waited for a lease or a heartbeat.
    let limit = Duration::from_secs(25);
    let has_instances = async |count: usize| {
        let response = cluster
            .node(0)
            .get("/cluster/v1/instances?service=app-2")
            .send()
            .await;
        let instances = response.json()["instances"].as_array().map(Vec::len);
        (instances == Some(count)).then_some(())
    };

    eventually(TIMEOUT, "it is registered", async || has_instances(1).await).await;
    cluster.node(2).pause();
    eventually(limit, "it has left", async || has_instances(0).await).await;
    cluster.node(2).resume();
    eventually(limit, "it is back", async || has_instances(1).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_counts_no_idempotency_key_and_no_deletion_invents_an_actor() {
    let app = App::hosting(&[CAT]).await;
    let node = Setup::default().app(&app).ready().await;
    let call = node
        .post("/v1.0/actors/cat/felix/method/purr")
        .header("idempotency-key", "1");
    call.send().await.expect(200);
    node.put_state(CAT, "felix", "food", json!("fish"))
        .await
        .expect_empty();

    let backups = tempfile::tempdir().expect("a folder");
    let backups = backups.path().to_str().expect("text");
    node.printed(&["backup", backups]);
    node.delete("/cluster/v1/actor?type=kat&id=felix")
        .send()
        .await
        .expect(404);
    node.delete("/cluster/v1/actor?type=cat&id=felix")
        .send()
        .await
        .expect(204);

    let restored = node.printed(&["restore", backups, "--type=cat", "--id=felix"]);
    assert!(
        restored.contains("1 actors and 0 keys of state stores"),
        "{restored}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn names_put_no_control_character_into_the_metrics_or_the_log() {
    let app = App::hosting(&[CAT]).await;
    app.respond_with("/actors/cat/", 500, "\u{9b}31m\u{202e}");
    let node = Setup::default()
        .app(&app)
        .arg("--log-level=debug")
        .ready()
        .await;

    let name = "a%1B%00%C2%9B%E2%80%AEz";
    let start = format!("/v1.0/workflows/dapr/{name}/start?instanceID=one");
    node.post(&start).send().await;
    node.post("/v1.0/workflows/dapr/one/terminate").send().await;
    node.call(CAT, "%C2%9B%E2%80%AE", "%C2%9B%E2%80%AE").await;
    node.remind(CAT, "felix", "%C2%9B%E2%80%AE", json!({ "dueTime": "0s" }))
        .await;
    node.wait_log(r"\u202e", TIMEOUT).await;

    let metrics = node.metrics_text().await;
    assert!(metrics.contains(r"\u009b"), "{metrics}");
    assert!(!(metrics + &node.log()).contains(['\0', '\u{1b}', '\u{9b}', '\u{202e}']));
}
