//! The node that has made the cluster loses its disk, and starts again with its old command line,
//! which has no `--join`.

use std::time::Duration;

use callboard_tests::cluster::Cluster;
use callboard_tests::lan::{BRIDGE, Lan};
use callboard_tests::node::{Node, Setup};
use callboard_tests::wait::{TIMEOUT, eventually, stays};
use serde_json::json;

use crate::dose::{ROUNDS, dose};
use crate::register::KIND;
use crate::scene::report;

const FOUNDS_NOTHING: &str = "makes no second cluster. Start it with --join";
const STOPS: &str = "so it stops serving";

fn wipe(node: &mut Node) {
    node.kill();
    std::fs::remove_dir_all(node.data()).expect("remove the data");
}

/// Waits until the node ends with an error, and has logged `text` once more than `before` times.
async fn ends_with(node: &mut Node, text: &str, before: usize) {
    assert!(!node.wait_exit(TIMEOUT).await.success(), "{}", node.log());
    assert!(node.log().matches(text).count() > before, "{}", node.log());
}

async fn is_refused_with_an_empty_disk(founder: &mut Node) {
    wipe(founder);
    let before = founder.log().matches(FOUNDS_NOTHING).count();
    founder.respawn();
    ends_with(founder, FOUNDS_NOTHING, before).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make faults"]
async fn a_founder_with_an_empty_disk_serves_no_second_cluster() {
    let Some(lan) = Lan::enter().await else {
        return;
    };
    let (configs, network) = (vec![json!({"entities": [KIND]}); 3], lan.clone());
    let mut cluster =
        Cluster::with_setup(&configs, BRIDGE, move |at, setup| network.attach(at, setup)).await;
    let rounds = dose(ROUNDS, 1).div_ceil(10);
    for _ in 0..rounds {
        is_refused_with_an_empty_disk(cluster.node_mut(0)).await;
    }

    // It does not hear the others at its start, and meets them later.
    lan.partition(0, 1);
    lan.partition(0, 2);
    cluster.node_mut(0).restart_ready().await;
    lan.heal();
    ends_with(cluster.node_mut(0), STOPS, 0).await;
    let started = cluster.node(0).log().matches(STOPS).count();
    cluster.node_mut(0).respawn();
    ends_with(cluster.node_mut(0), STOPS, started).await;

    // It follows the advice.
    let join = format!("--join={}", cluster.node(1).peer());
    wipe(cluster.node_mut(0));
    cluster.node_mut(0).reconfigure(|setup| setup.arg(join));
    cluster.node_mut(0).restart_ready().await;
    assert!(cluster.node(0).log().contains("joined the cluster"));
    assert!(cluster.node_mut(1).is_running() && cluster.node_mut(2).is_running());
    report(
        "the first node starts with an empty disk and without `--join`",
        &format!("{rounds} times, and once cut off"),
        "it makes no cluster; cut off, it stops when it meets the others, also after a restart; \
         `--join` works",
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make faults"]
async fn a_founder_without_its_keys_makes_no_cluster_and_cannot_be_stopped_without_its_new_keys() {
    let Some(_lan) = Lan::enter().await else {
        return;
    };
    let mut founder = Setup::new("first")
        .listen_on(BRIDGE)
        .arg("--enable-mtls")
        .ready()
        .await;
    let token = std::fs::read_to_string(founder.data().join("join-token")).expect("read the token");
    let other = Setup::new("second")
        .listen_on(BRIDGE)
        .arg(format!("--join={}", founder.peer()));
    let other = other
        .env("CALLBOARD_JOIN_TOKEN", token.trim())
        .ready()
        .await;
    wipe(&mut founder);
    founder.respawn();
    let has_waited = async || (founder.log().matches(FOUNDS_NOTHING).count() >= 2).then_some(());
    eventually(
        TIMEOUT,
        "the node hears the claim a second time",
        has_waited,
    )
    .await;
    assert!(founder.is_running());
    founder.kill();

    // It makes a cluster on loopback, with new keys. For that cluster, the old one is a stranger.
    let exposed = founder.setup().clone();
    let data = format!("--data-dir={}", founder.data().display());
    Setup::new("first")
        .args(&["--enable-mtls", &data])
        .ready()
        .await
        .kill();
    let mut founder = exposed.ready().await;
    founder
        .wait_log("does not prove that it has a member here", TIMEOUT)
        .await;
    stays(
        Duration::from_secs(1),
        "whether the node runs",
        true,
        async || founder.is_running(),
    )
    .await;
    drop(other);
    report(
        "the same with mTLS, and without the old keys",
        "once",
        "it makes no cluster; a node that has one already only warns, since the others prove \
         nothing",
    );
}
