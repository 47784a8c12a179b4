//! Upgrades: nodes of this version and of the next one in one cluster, the way back, and the end of
//! it.

use callboard_tests::node::{Node, Setup};
use callboard_tests::wait::{TIMEOUT, eventually};
use serde_json::Value;

use crate::CAT;
use crate::rolling::LoadedCluster;

const UPGRADE: &str = "/cluster/v1/upgrade";
/// The protocol of this version.
const CURRENT: u32 = 4;
const NEXT: u32 = CURRENT + 1;

/// The node acts as the version whose latest protocol is this one.
fn speaking(setup: Setup, protocol: u32) -> Setup {
    setup.env(
        "CALLBOARD_TEST_NEXT_PROTOCOL",
        (protocol == NEXT).to_string(),
    )
}

async fn protocol(node: &Node) -> Value {
    node.get(UPGRADE).send().await.expect(200).json()["protocol"].clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_cluster_has_no_upgrade_to_finish() {
    let node = Setup::new("shop").start().await;
    assert_eq!(protocol(&node).await, CURRENT);
    for words in [&["upgrade"][..], &["upgrade", "--finish"][..]] {
        let output = node.run_command(words);
        let said = String::from_utf8_lossy(&output.stdout);
        assert!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );
        assert!(
            said.contains(env!("CARGO_PKG_VERSION")) && said.contains("No upgrade is left"),
            "{said}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_upgrade_and_the_way_back_fail_no_call() {
    let mut loaded = LoadedCluster::start(|setup| setup).await;
    // The way back is open also after all nodes have had the later version.
    for (node, latest) in [(0, NEXT), (1, NEXT), (2, NEXT), (2, CURRENT)] {
        loaded.restart(node, |setup| speaking(setup, latest)).await;
    }
    // Node 2 lacks the next protocol. It refuses, too.
    let lacking = loaded.cluster.node(2).peer().to_string();
    loaded.cluster.wait_settled().await;
    for node in [1, 2] {
        let refusal = loaded
            .cluster
            .node(node)
            .post(UPGRADE)
            .send()
            .await
            .expect(409)
            .text();
        assert!(
            refusal.contains("earlier version") && refusal.contains(&lacking),
            "{refusal}"
        );
    }
    loaded.restart(2, |setup| speaking(setup, NEXT)).await;
    loaded.cluster.wait_settled().await;
    assert_eq!(
        protocol(loaded.cluster.node(2)).await,
        CURRENT,
        "only the operator finishes an upgrade"
    );

    let output = loaded.cluster.node(2).run_command(&["upgrade", "--finish"]);
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    loaded.restart(0, |setup| setup).await;
    let mut cluster = loaded.end().await;
    for node in 0..3 {
        let has_risen = async || (protocol(cluster.node(node)).await == NEXT).then_some(());
        eventually(TIMEOUT, "the node uses the next protocol", has_risen).await;
    }

    // From here on this version neither joins nor runs on the data, and it does no harm to the
    // data.
    let refusal = format!("uses protocol {NEXT}, and");
    let join = format!("--join={}", cluster.node(0).peer());
    Setup::new("late")
        .arg(join)
        .spawn()
        .wait_log(&refusal, TIMEOUT)
        .await;
    let node = cluster.node_mut(2);
    let id = std::fs::read(node.data().join("node")).expect("read the id of the node");
    node.terminate();
    node.wait_exit(TIMEOUT).await;
    node.reconfigure(|setup| speaking(setup, CURRENT));
    node.respawn();
    assert!(!node.wait_exit(TIMEOUT).await.success(), "{}", node.log());
    node.wait_log(&refusal, TIMEOUT).await;
    node.reconfigure(|setup| speaking(setup, NEXT));
    node.restart_ready().await;
    assert_eq!(
        std::fs::read(node.data().join("node")).expect("read the id of the node"),
        id
    );
    node.call(CAT, "felix", "who").await.expect(200);
}
