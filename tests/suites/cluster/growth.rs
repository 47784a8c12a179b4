//! A running cluster gets more copies, loses two nodes, and does without them at once.

use std::process::Output;
use std::time::{Duration, Instant};

use callboard_tests::cluster::{Cluster, ids};
use callboard_tests::node::Node;
use callboard_tests::wait::eventually;
use serde_json::{Value, json};

use crate::CAT;

/// All moves of a change end within this time. The cluster itself waits five minutes for a dead
/// node.
pub const MOVED: Duration = Duration::from_secs(120);

async fn output(node: &Node, args: &[&str]) -> Output {
    let mut command =
        node.client_command(&[args, &["--address", &node.http().to_string()]].concat());
    let ended =
        tokio::time::timeout(MOVED, tokio::task::spawn_blocking(move || command.output())).await;
    let ended = ended.unwrap_or_else(|_| panic!("{args:?} does not end"));
    ended.expect("it does not panic").expect("run the command")
}

/// What a command prints. It must succeed.
pub async fn printed(node: &Node, args: &[&str]) -> String {
    let output = output(node, args).await;
    assert!(
        output.status.success(),
        "{args:?}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8_lossy(&output.stdout).into_owned()
}

pub async fn fails_with(node: &Node, args: &[&str], text: &str) {
    let output = output(node, args).await;
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(
        !output.status.success() && said.contains(text),
        "{args:?}: {said}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn with_five_copies_two_nodes_may_fail_and_are_removed_at_once() {
    let zones = ["--zone=a", "--zone=a", "--zone=b", "--zone=b", "--zone=c"]
        .map(|zone| [zone, "--partitions=10"]);
    let members: Vec<(&[&str], Value)> = zones
        .iter()
        .map(|args| (&args[..], json!({ "entities": [CAT] })))
        .collect();
    let mut cluster = Cluster::from_members(&members).await;
    let actors = ids("kept", 30);
    for id in &actors {
        let operations = json!([{"operation": "upsert", "request": {"key": "k", "value": id}}]);
        let saved = cluster
            .relay(
                0,
                (CAT, id),
                "PUT",
                &format!("/v1.0/actors/{CAT}/{id}/state"),
                operations,
            )
            .await;
        assert_eq!(saved.status, 204, "{}", saved.text);
    }
    let node = cluster.node(0);
    eventually(MOVED, "a zone may fail", async || {
        let status = node.wait_at_rest(5, 1, MOVED).await;
        status["zoneMayFail"].as_bool()?.then_some(())
    })
    .await;
    fails_with(node, &["remove", "app-4"], "callboard leave").await;
    fails_with(node, &["replicas", "4"], "not odd").await;
    fails_with(node, &["replicas", "1"], "--accept-one-copy").await;

    let said = printed(node, &["replicas", "5"]).await;
    assert!(said.starts_with("Copies of each partition: 5.\n"), "{said}");
    node.wait_at_rest(5, 2, MOVED).await;
    cluster.kill(3);
    cluster.kill(4);
    cluster
        .wait_all_respond(&[0, 1, 2], CAT, &actors, Instant::now())
        .await;

    let node = cluster.node(0);
    eventually(MOVED, "both nodes are down", async || {
        (node
            .get("/cluster/v1/status")
            .send()
            .await
            .expect(200)
            .json()["nodes"]["down"]
            == 2)
            .then_some(())
    })
    .await;
    printed(node, &["remove", "app-3"]).await;
    fails_with(node, &["replicas", "3"], "app-4").await;
    printed(node, &["remove", "app-4"]).await;
    fails_with(node, &["remove", "app-4"], "no node app-4").await;
    let status = node.wait_at_rest(3, 1, MOVED).await;
    assert_eq!(status["neededZones"], json!(["a"]));
    for id in &actors {
        assert_eq!(node.stored_state(CAT, id, "k").await, Some(json!(id)));
    }
}
