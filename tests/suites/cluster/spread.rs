//! A state store with `partitionBy: key`: its keys lie in all partitions, and the setting does not
//! change on its values.

use std::net::Ipv4Addr;

use callboard_tests::cluster::{Cluster, ids};
use callboard_tests::http::TestResponse;
use callboard_tests::node::{Node, Setup, document};
use callboard_tests::wait::{TIMEOUT, eventually};
use serde_json::{Value, json};

use crate::CAT;
use crate::growth::{fails_with, printed};

/// All apps share the keys of the store `orders`.
fn with_store(setup: Setup, partition_by: &str) -> Setup {
    let settings = json!([{"name": "keyPrefix", "value": "name"}, {"name": "partitionBy", "value": partition_by}]);
    let spec = json!({"type": "state.callboard", "version": "v1", "metadata": settings});
    setup.resource("orders.yaml", &document("Component", "orders", spec))
}

/// Each key is its own value.
async fn save(node: &Node, keys: &[String]) -> TestResponse {
    let items: Vec<_> = keys
        .iter()
        .map(|key| json!({"key": key, "value": key}))
        .collect();
    node.post("/v1.0/state/orders")
        .json(&json!(items))
        .send()
        .await
}

async fn get(node: &Node, key: &str) -> TestResponse {
    node.get(&format!("/v1.0/state/orders/{key}")).send().await
}

async fn last_entries(node: &Node) -> Vec<u64> {
    eventually(TIMEOUT, "all leaders report", async || {
        let listed = node
            .get("/cluster/v1/partitions")
            .send()
            .await
            .expect(200)
            .json();
        listed["partitions"]
            .as_array()?
            .iter()
            .take(16)
            .map(|one| one["lastLog"].as_u64())
            .collect()
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_keys_spread_over_all_partitions_and_a_transaction_needs_a_partition_key() {
    let configs = vec![json!({"entities": [CAT]}); 3];
    let mut cluster = Cluster::with_setup(&configs, Ipv4Addr::LOCALHOST.into(), |_, setup| {
        with_store(setup, "key")
    })
    .await;
    let keys = [
        ids("order", 320),
        vec!["lock".to_owned(), "k".repeat(4_096)],
    ]
    .concat();
    let before = last_entries(cluster.node(0)).await;
    save(cluster.node(0), &keys).await.expect_empty();
    let added: Vec<_> = last_entries(cluster.node(0))
        .await
        .iter()
        .zip(before)
        .map(|(now, before)| now - before)
        .collect();
    assert!(
        added.len() == 16 && added.iter().all(|entries| (5..50).contains(entries)),
        "{added:?}"
    );

    let upserts = ["order-0", "items"]
        .map(|key| json!({"operation": "upsert", "request": {"key": key, "value": "both"}}));
    let transact = async |body: Value| {
        cluster
            .node(1)
            .post("/v1.0/state/orders/transaction")
            .json(&body)
            .send()
            .await
    };
    transact(json!({"operations": upserts})).await.expect_error(
        400,
        "ERR_BAD_REQUEST",
        "has partitionBy: key",
    );
    assert_eq!(get(cluster.node(2), "order-0").await.text(), "\"order-0\"");
    transact(json!({"operations": upserts, "metadata": {"partitionKey": "order-0"}}))
        .await
        .expect_empty();
    for key in ["order-0", "items?metadata.partitionKey=order-0"] {
        assert_eq!(get(cluster.node(2), key).await.text(), "\"both\"", "{key}");
    }

    cluster.kill(0);
    let found = eventually(TIMEOUT, "another node reads all keys", async || {
        let response = cluster
            .node(1)
            .post("/v1.0/state/orders/bulk")
            .json(&json!({"keys": keys[1..]}))
            .send()
            .await;
        (response.status == 200).then(|| response.json())
    });
    let found = found.await;
    assert!(
        found
            .as_array()
            .expect("a list")
            .iter()
            .map(|item| item["data"].as_str())
            .eq(keys[1..].iter().map(|key| Some(&**key)))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_the_other_setting_reads_and_changes_nothing_until_the_store_is_emptied() {
    for (used, other) in [("prefix", "key"), ("key", "prefix")] {
        let prepare = move |at, setup| with_store(setup, [used, other][at]);
        let cluster = Cluster::with_setup(
            &[json!({"entities": [CAT]}), json!({})],
            Ipv4Addr::LOCALHOST.into(),
            prepare,
        )
        .await;
        let (first, second, keys) = (cluster.node(0), cluster.node(1), ids("order", 2));
        // The second node has seen the empty store, and remembers that.
        get(second, "order-0").await.expect(204);
        save(first, &keys).await.expect_empty();
        let why = format!("saved with partitionBy: {used}");
        save(second, &keys)
            .await
            .expect_error(500, "ERR_STATE_SAVE", &why);
        second
            .delete("/v1.0/state/orders/order-0")
            .send()
            .await
            .expect_error(500, "ERR_STATE_DELETE", &why);
        let read = eventually(TIMEOUT, "a refusal", async || {
            Some(get(second, "order-0").await).filter(|read| read.status != 204)
        });
        read.await.expect_error(500, "ERR_STATE_GET", &why);
        assert_eq!(get(first, "order-0").await.text(), "\"order-0\"");
        save(first, &keys).await.expect_empty();

        assert!(first.find_problem("store-refused").await.is_some());
        if used == "key" {
            first
                .delete("/v1.0/state/orders/%7C%7CpartitionBy")
                .send()
                .await
                .expect_error(400, "ERR_BAD_REQUEST", "such as order-0");
        }
        for key in keys
            .iter()
            .map(String::as_str)
            .chain((used == "key").then_some("%7C%7CpartitionBy"))
        {
            first
                .delete(&format!("/v1.0/state/orders/{key}"))
                .send()
                .await
                .expect_empty();
        }
        save(second, &keys).await.expect_empty();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_is_imported_with_each_key_by_itself_and_never_into_the_other_layout() {
    let (old, new) = tokio::join!(
        with_store(Setup::new("shop"), "prefix").start(),
        with_store(Setup::new("shop"), "key").start()
    );
    save(&old, &ids("order", 20)).await.expect_empty();
    let file = old
        .setup()
        .home()
        .join("orders.jsonl")
        .display()
        .to_string();
    let export = async || {
        let lines = old
            .get("/cluster/v1/state?prefix=orders")
            .send()
            .await
            .expect(200)
            .text();
        std::fs::write(&file, lines).expect("write a file");
    };
    export().await;
    let by_key = [
        "import",
        &file,
        "--store=orders",
        "--partition-by-key",
        "--again",
    ];
    fails_with(&old, &by_key, "has values with partitionBy: prefix").await;
    fails_with(
        &new,
        &["import", &file, "--partition-by-key"],
        "Give --store",
    )
    .await;
    printed(&new, &by_key).await;
    fails_with(
        &new,
        &["import", &file, "--again"],
        "Give --store orders --partition-by-key",
    )
    .await;
    for node in [&old, &new] {
        assert_eq!(get(node, "order-7").await.text(), "\"order-7\"");
    }
    let second = json!([{"key": "order-7", "value": 2, "metadata": {"partitionKey": "order-7"}}]);
    old.post("/v1.0/state/orders")
        .json(&second)
        .send()
        .await
        .expect_empty();
    export().await;
    fails_with(&new, &by_key, "some rows cannot be read").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn neither_a_backup_nor_a_data_directory_goes_into_the_other_layout() {
    for (used, other) in [("prefix", "key"), ("key", "prefix")] {
        let (mut old, new) = tokio::join!(
            with_store(Setup::new("shop"), used).start(),
            with_store(Setup::new("shop"), other).start()
        );
        let keys = ids("order", 2);
        save(&old, &keys).await.expect_empty();
        save(&new, &keys[..1]).await.expect_empty();
        let backup = old.setup().home().join("backup").display().to_string();
        printed(&old, &["backup", &backup]).await;
        printed(&old, &["restore", &backup, "--overwrite"]).await;
        old.terminate();
        old.wait_exit(TIMEOUT).await;

        let why = "the store orders has another partitionBy";
        fails_with(&new, &["restore", &backup, "--overwrite"], why).await;
        fails_with(
            &new,
            &["import", &old.setup().data().display().to_string()],
            why,
        )
        .await;
        get(&new, "order-1").await.expect(204);
        save(&new, &keys).await.expect_empty();
    }
}
