//! The metadata `partitionKey` of the state API: a new store treats it as its type does in Dapr,
//! and no node, import or restore changes that afterwards.

use std::net::Ipv4Addr;

use callboard_tests::cluster::{Cluster, ids};
use callboard_tests::http::TestResponse;
use callboard_tests::node::{Node, Setup, document};
use callboard_tests::wait::{TIMEOUT, eventually};
use serde_json::{Value, json};

use crate::CAT;
use crate::growth::{fails_with, printed};

/// Adds a store whose keys have the prefix `shop` for all apps.
fn with_store(setup: Setup, name: &str, kind: &str, partition_by: &str) -> Setup {
    let settings = json!([
        {"name": "keyPrefix", "value": "shop"},
        {"name": "partitionBy", "value": partition_by},
    ]);
    let spec = json!({"type": kind, "version": "v1", "metadata": settings});
    setup.resource(&format!("{name}.yaml"), &document("Component", name, spec))
}

/// Returns an item whose value is its key.
fn item(key: &str, partition_key: &str) -> Value {
    json!({"key": key, "value": key, "metadata": {"partitionKey": partition_key}})
}

async fn post(node: &Node, path: &str, body: Value) -> TestResponse {
    node.post(&format!("/v1.0/state/{path}"))
        .json(&body)
        .send()
        .await
}

async fn save(node: &Node, store: &str, key: &str, partition_key: &str) {
    post(node, store, json!([item(key, partition_key)]))
        .await
        .expect_empty();
}

async fn get(node: &Node, path: &str, partition_key: &str) -> TestResponse {
    let url = format!("/v1.0/state/{path}?metadata.partitionKey={partition_key}");
    node.get(&url).send().await
}

fn home_path(node: &Node, name: &str) -> String {
    node.setup().home().join(name).display().to_string()
}

#[tokio::test]
async fn a_redis_store_finds_imported_values_with_any_partition_key() {
    let node = with_store(Setup::new("shop"), "kv", "state.redis", "")
        .start()
        .await;
    let file = home_path(&node, "redis.jsonl");
    std::fs::write(&file, r#"{"key":"shop||old","value":1}"#).expect("write a file");
    get(&node, "kv/old", "lock").await.expect(204);
    printed(&node, &["import", &file, "--store=kv"]).await;
    assert_eq!(get(&node, "kv/old", "eu").await.text(), "1");

    let operations = json!({"operations": [
        {"operation": "delete", "request": item("old", "us")},
        {"operation": "upsert", "request": item("new", "lock")},
    ]});
    post(&node, "kv/transaction", operations)
        .await
        .expect_empty();

    get(&node, "kv/old", "").await.expect(204);
    let bulk = post(
        &node,
        "kv/bulk?metadata.partitionKey=eu",
        json!({"keys": ["new"]}),
    )
    .await;
    assert_eq!(bulk.json()[0]["data"], "new");
    assert_eq!(node.find_problem("store-layout-kept").await, None);

    // An older export has values under partition keys, and no mark.
    let export = printed(&node, &["state", "export"]).await;
    let line = export.lines().find(|line| line.contains("shop||new"));
    let mut line: Value = serde_json::from_str(line.expect("the value")).expect("JSON");
    line["store"] = json!("older");
    line["partitionKey"] = json!("eu");
    std::fs::write(&file, line.to_string()).expect("write a file");
    let output = printed(&node, &["import", &file]).await;
    assert!(output.contains("ignores it in Dapr: older."), "{output}");
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_with_different_components_agree_on_the_layout() {
    let prepare = |at: usize, mut setup| {
        for store in ids("raced", 16) {
            setup = with_store(setup, &store, ["state.redis", "state.callboard"][at], "");
        }
        for store in ["unmarked", "plain"] {
            setup = with_store(setup, store, "state.redis", ["prefix", "key"][at]);
        }
        setup
    };
    let configs = [json!({"entities": [CAT]}), json!({})];
    let cluster = Cluster::with_setup(&configs, Ipv4Addr::LOCALHOST.into(), prepare).await;
    let first = cluster.node(0);
    let second = cluster.node(1);

    // As in an older backup, this value is under a partition key, and the store has no mark.
    save(second, "unmarked", "k", "").await;
    get(first, "unmarked/k", "k").await.expect(200);
    eventually(TIMEOUT, "the status has a warning", async || {
        get(first, "unmarked/k", "eu").await.expect(204);
        first.find_problem("store-layout-kept").await
    })
    .await;

    for store in ids("raced", 16) {
        tokio::join!(
            save(first, &store, "a", "eu"),
            save(second, &store, "b", "eu")
        );
        get(second, &format!("{store}/a"), "eu").await.expect(200);
        get(first, &format!("{store}/b"), "eu").await.expect(200);
    }

    // With `partitionBy: key`, a value whose partition key was ignored would not be found.
    save(first, "plain", "k", "eu").await;
    let reason = "saved with partitionBy: prefix";
    get(second, "plain/k", "eu")
        .await
        .expect_error(500, "ERR_STATE_GET", reason);
    post(second, "plain", json!([item("k", "eu")]))
        .await
        .expect_error(500, "ERR_STATE_SAVE", reason);
}

#[tokio::test(flavor = "multi_thread")]
async fn data_keeps_its_layout_and_is_never_loaded_into_the_other_one() {
    let start = |kind| with_store(Setup::new("shop"), "kv", kind, "").start();
    for (kind, other_kind, status_with_other_key) in [
        ("state.redis", "state.callboard", 200),
        ("state.callboard", "state.redis", 204),
    ] {
        let (mut source, used, empty) =
            tokio::join!(start(kind), start(other_kind), start(other_kind));
        save(&source, "kv", "a", "eu").await;
        save(&used, "kv", "b", "eu").await;

        let [backup, export] = ["backup", "all.jsonl"].map(|name| home_path(&source, name));
        let directory = source.data().display().to_string();
        std::fs::write(&export, printed(&source, &["state", "export"]).await)
            .expect("write a file");
        printed(&source, &["backup", &backup]).await;
        printed(&source, &["restore", &backup, "--overwrite"]).await;
        source.terminate();
        source.wait_exit(TIMEOUT).await;

        for (command, path) in [
            ("restore", &backup),
            ("import", &export),
            ("import", &directory),
        ] {
            fails_with(
                &used,
                &[command, path, "--overwrite"],
                "partitionKey in the cluster",
            )
            .await;
        }
        get(&used, "kv/a", "eu").await.expect(204);
        get(&used, "kv/b", "eu").await.expect(200);

        // A read leaves the cluster empty.
        get(&empty, "kv/a", "eu").await.expect(204);
        printed(&empty, &["restore", &backup]).await;
        get(&empty, "kv/a", "eu").await.expect(200);
        get(&empty, "kv/a", "us")
            .await
            .expect(status_with_other_key);
        empty.wait_log("values were saved that way", TIMEOUT).await;
    }
}
