//! ETags, tokens of locks, stamps of events and revisions of kie do not go back when a cluster
//! continues without its latest writes.

use std::net::Ipv4Addr;
use std::process::Command;

use callboard_tests::cluster::{Cluster, ids};
use callboard_tests::events::{keyed_bulk, subscribed};
use callboard_tests::node::{Node, Setup};
use callboard_tests::wait::{TIMEOUT, eventually};
use serde_json::json;

use super::CAT;

fn with_locks(setup: Setup) -> Setup {
    let store = "kind: Component\nmetadata: {name: locks}\nspec: {type: lock.redis, version: v1}\n";
    setup.with_app_id("zoo").resource("locks.yaml", store)
}

fn run(node: &Node, args: &[&str]) {
    let output = node.run_command(args);
    assert!(output.status.success(), "{output:?}");
}

/// Writes a key and takes a lock so many times. Returns the last ETag and the last token.
async fn numbers(node: &Node, times: usize) -> [u64; 2] {
    let mut last = [0; 2];
    for _ in 0..times {
        node.post("/v1.0/state/statestore")
            .json(&json!([{"key": "k", "value": 1}]))
            .send()
            .await
            .expect_empty();
        let read = node
            .get("/v1.0/state/statestore/k")
            .send()
            .await
            .expect(200);
        let lock = json!({"resourceId": "door", "lockOwner": "ann", "expiryInSeconds": 60});
        let granted = node
            .post("/v1.0-alpha1/lock/locks")
            .json(&lock)
            .send()
            .await
            .expect(200);
        node.post("/v1.0-alpha1/unlock/locks")
            .json(&lock)
            .send()
            .await
            .expect(200);
        let headers = [
            read.header("etag"),
            granted.header("callboard-fencing-token"),
        ];
        last = headers.map(|text| text.expect("a header").parse().expect("a number"));
    }
    last
}

/// Creates a configuration value, and returns its revision.
async fn kie_revision(node: &Node) -> u64 {
    let created = node
        .post("/v1/default/kie/kv")
        .json(&json!({"key": "k", "value": "v"}))
        .send()
        .await
        .expect(200);
    created.json()["update_revision"]
        .as_u64()
        .expect("a revision")
}

async fn expect_above(node: &Node, before: [u64; 2]) {
    let after = numbers(node, 1).await;
    assert!(
        after[0] > before[0] && after[1] > before[1],
        "{after:?} after {before:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn numbers_rise_on_an_older_copy_of_the_data_and_after_an_import() {
    // This cluster begins first, so its own numbers are the lower ones.
    let other = with_locks(Setup::default()).ready().await;
    let mut node = with_locks(Setup::default()).ready().await;
    let copy = node.setup().home().join("copy");
    node.kill();
    assert!(
        Command::new("cp")
            .arg("-a")
            .args([&node.data(), &copy])
            .status()
            .expect("run cp")
            .success()
    );
    node.restart_ready().await;
    let lost = numbers(&node, 10).await;
    let lost_of_kie = kie_revision(&node).await;
    node.kill();
    std::fs::remove_dir_all(node.data()).expect("remove the data");
    std::fs::rename(&copy, node.data()).expect("put the copy back");
    node.restart_ready().await;
    expect_above(&node, lost).await;
    assert!(kie_revision(&node).await > lost_of_kie);

    let exported = numbers(&node, 10).await;
    let file = node.setup().home().join("export.jsonl");
    std::fs::write(&file, node.run_command(&["state", "export"]).stdout).expect("write a file");
    run(&other, &["import", file.to_str().expect("a path")]);
    expect_above(&other, exported).await;

    node.kill();
    node.restart_ready().await;
    let in_directory = numbers(&node, 10).await;
    node.kill();
    run(&other, &["import", node.data().to_str().expect("a path")]);
    expect_above(&other, in_directory).await;
}

/// Each partition has one copy. So some shards begin again at position 0, while their actors keep
/// their marks.
#[tokio::test(flavor = "multi_thread")]
async fn after_a_recovery_each_new_event_reaches_its_actor() {
    let prepare = |at: usize, setup: Setup| {
        let setup = with_locks(setup).arg(format!("--node-name=app-{at}"));
        subscribed(
            setup,
            "meals",
            json!({"actorType": CAT, "actorMethod": "eat", "actorId": "event.data.cat"}),
        )
    };
    let configs = vec![json!({"entities": [CAT]}); 3];
    let mut cluster = Cluster::with_setup(&configs, Ipv4Addr::LOCALHOST.into(), prepare).await;
    run(cluster.node(0), &["replicas", "1", "--accept-one-copy"]);
    let cats = ids("cat", 40);
    let feed = async |cluster: &Cluster, meal: u64| {
        let events = cats
            .iter()
            .map(|cat| (cat.clone(), json!({"cat": cat, "meal": meal})));
        keyed_bulk(cluster.node(0).http(), "meals", events)
            .send()
            .await
            .expect_empty();
        let has_eaten = |cat: &String| {
            let path = format!("/actors/{CAT}/{cat}/method/eat");
            (0..3)
                .flat_map(|at| cluster.app(at).calls_to(&path))
                .any(|call| call.json()["data"]["meal"] == meal)
        };
        eventually(TIMEOUT, "each cat has had its meal", async || {
            cats.iter().all(has_eaten).then_some(())
        })
        .await;
    };
    feed(&cluster, 1).await;
    feed(&cluster, 2).await;
    let before = numbers(cluster.node(0), 10).await;
    cluster.kill(1);
    cluster.kill(2);
    let recover = async || {
        cluster
            .node(0)
            .run_command(&["recover", "--accept-data-loss"])
    };
    let told = eventually(TIMEOUT, "the recovery", async || {
        Some(recover().await).filter(|told| told.status.success())
    });
    assert!(String::from_utf8_lossy(&told.await.stdout).contains("they begin empty"));
    cluster.node_mut(0).wait_ready().await;
    expect_above(cluster.node(0), before).await;
    feed(&cluster, 3).await;
}
