//! Every node shows the same list of problems: in the cluster API, in `callboard status` and in the metrics.

use std::collections::BTreeSet;

use callboard_tests::cluster::Cluster;
use callboard_tests::node::Node;
use callboard_tests::ports;
use callboard_tests::wait::{TIMEOUT, eventually};
use serde_json::{Value, json};

use crate::CAT;

pub async fn status(node: &Node) -> Value {
    node.get("/cluster/v1/status").within(TIMEOUT).send().await.expect(200).json()
}

pub fn of_kind(status: &Value, kind: &str) -> Option<Value> {
    status["problems"].as_array().expect("a list").iter().find(|problem| problem["kind"] == kind).cloned()
}

/// Waits until the status has a problem of this kind.
pub async fn listed(node: &Node, kind: &str) -> Value {
    eventually(2 * TIMEOUT, kind, async || of_kind(&status(node).await, kind)).await
}

async fn until_counted(node: &Node, kind: &str, count: u64) {
    let sample = format!("callboard_problems{{kind=\"{kind}\"}}");
    eventually(TIMEOUT, &sample, async || (node.metric(&sample).await == count).then_some(())).await;
}

fn printed(node: &Node) -> String {
    String::from_utf8_lossy(&node.run_command(&["status"]).stdout).into_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn all_nodes_show_one_list_and_tell_the_nodes_of_one_app_apart() {
    let config = json!({ "entities": [CAT] });
    let mut cluster = Cluster::prepared(&vec![config.clone(); 3], [127, 0, 0, 1].into(), |_, setup| {
        setup.named("shop").env("AWS_ACCESS_KEY_ID", "tester").env("AWS_SECRET_ACCESS_KEY", "secret")
    })
    .await;
    let nodes = cluster.node(0).get("/cluster/v1/nodes").send().await.expect(200).json();
    let names: BTreeSet<_> =
        nodes["nodes"].as_array().expect("nodes").iter().map(|node| node["name"].as_str()).collect();
    assert_eq!(names.len(), 3, "{nodes}");

    // Only the gateway knows that its backups fail.
    let nowhere = format!("--backup-to=s3://shop/b?endpoint=http://127.0.0.1:{}&region=us-east-1", ports::free());
    let gateway = cluster.join_as(&["--role=gateway", &nowhere], config).await;
    cluster.kill(2);
    until_counted(cluster.node(1), "node-down", 1).await;
    let down = listed(cluster.node(0), "node-down").await;
    let name = format!("shop@{}", cluster.node(2).peer());
    assert_eq!(down["node"]["name"], name);
    assert_eq!(listed(cluster.node(0), "backup-failing").await["severity"], "critical");
    until_counted(cluster.node(1), "backup-failing", 1).await;
    eventually(TIMEOUT, "the gateway names the same beginning", async || {
        (listed(cluster.node(gateway), "node-down").await == down).then_some(())
    })
    .await;
    let text = printed(cluster.node(gateway));
    for part in ["Not all is well", &format!("node {name} is down"), "Since: 2", "To do: start it again"] {
        assert!(text.contains(part), "{part}: {text}");
    }

    cluster.node_mut(2).restart_ready().await;
    cluster.node(gateway).post("/cluster/v1/leave").within(TIMEOUT).send().await.expect(200);
    eventually(TIMEOUT, "all is well", async || printed(cluster.node(0)).contains("All is well").then_some(())).await;
    until_counted(cluster.node(1), "node-down", 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_that_is_not_synced_is_a_problem() {
    let cluster = Cluster::each_as(&[(&["--unsafe-no-sync"], json!({ "entities": [CAT] }))]).await;
    listed(cluster.node(0), "unsafe-setting").await;
}
