//! The status and the readiness probe during faults that gossip does not see: disks that hang, and
//! copies that are behind.

use std::fs::{self, File};
use std::time::Instant;

use callboard_tests::cluster::{Cluster, ids};
use callboard_tests::wait::{TIMEOUT, eventually};
use serde_json::{Value, json};

use crate::disk::recorded;
use crate::dose::{ROUNDS, dose};
use crate::register::KIND;
use crate::scene::{Owners, Scene, report};

const VICTIM: usize = 2;

async fn asked(cluster: &Cluster, path: &str) -> Value {
    cluster
        .node(0)
        .get(path)
        .timeout(TIMEOUT)
        .send()
        .await
        .expect(200)
        .json()
}

async fn until_note(cluster: &Cluster, note: &str) -> Value {
    eventually(TIMEOUT, note, async || {
        let status = asked(cluster, "/cluster/v1/status").await;
        status["problems"]
            .to_string()
            .contains(note)
            .then_some(status)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make faults"]
async fn a_node_whose_disk_hangs_says_so_and_gives_its_partitions_away() {
    let (mut cluster, shims) = recorded().await;
    let scene = Scene::begin(&mut cluster, "hang", &[0, 1], 200.0).await;
    let hanging = shims.lock()[VICTIM].hanging();
    File::create(&hanging).expect("make a file");
    let begun = Instant::now();
    assert_eq!(
        until_note(&cluster, "the disk of app-2 hangs").await["mayFail"],
        0
    );
    let noticed = begun.elapsed();
    cluster
        .node(VICTIM)
        .wait_log("the disk of this node hangs", TIMEOUT)
        .await;
    eventually(TIMEOUT, "its probe says so", async || {
        let response = cluster
            .node(VICTIM)
            .get("/cluster/v1/ready")
            .timeout(TIMEOUT)
            .send()
            .await;
        (response.status == 503 && response.text().contains("hangs")).then_some(())
    })
    .await;
    let actors = ids("any", 256);
    eventually(TIMEOUT, "it owns nothing", async || {
        Owners::fetch(&cluster, 0)
            .await
            .owned_by(VICTIM, &actors)
            .is_empty()
            .then_some(())
    })
    .await;
    let moved = begun.elapsed();
    scene.load.wait_for_calls(200).await;
    fs::remove_file(&hanging).expect("remove a file");
    let outcome = scene.end(&cluster, &[0, 1, 2]).await;
    let result =
        format!("the status says so after {noticed:.1?}, it owns nothing after {moved:.1?}");
    report(
        "the disk of one node hangs",
        "once",
        &format!("{result}; {}", outcome.summary()),
    );
}

/// A node that stalls for a second loses its partitions, which rightly fails a call in flight.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "make faults"]
async fn slow_disks_on_all_nodes_are_seen_without_load_and_fail_no_call_on_a_quiet_machine() {
    let (cluster, shims) = recorded().await;
    let slow: Vec<_> = shims.lock().iter().map(|shim| shim.slow()).collect();
    for file in &slow {
        File::create(file).expect("make a file");
    }
    for at in 0..3 {
        assert_eq!(
            until_note(&cluster, &format!("the disk of app-{at} hangs or is slow")).await["mayFail"],
            0
        );
    }
    let (owners, actors) = (
        Owners::fetch(&cluster, 0).await,
        ids("slow", dose(ROUNDS, 2).clamp(4, 16)),
    );
    for (n, id) in actors.iter().enumerate() {
        let written = json!([{"operation": "upsert", "request": {"key": "k", "value": n}}]);
        let path = format!("/v1.0/actors/{KIND}/{id}/state");
        let written = cluster
            .relay(n % 3, (KIND, id), "PUT", &path, written)
            .await;
        assert_eq!(written.status, 204, "{}", written.text);
    }
    let (later, any) = (Owners::fetch(&cluster, 0).await, ids("any", 256));
    assert!(
        any.iter().all(|id| owners.owner(id) == later.owner(id)),
        "no partition moves to another slow disk"
    );
    for file in &slow {
        fs::remove_file(file).expect("remove a file");
    }
    report(
        "each sync of all nodes takes 1.1 s",
        &format!("{} writes", actors.len()),
        "the status says so; none fails",
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make faults"]
async fn a_node_with_a_backlog_is_ready_only_when_it_has_caught_up() {
    let mut cluster = Cluster::start(3, &[KIND]).await;
    let (megabytes, value) = (dose(ROUNDS, 10) * 6, "much ".repeat((1 << 20) / 5));
    cluster.kill(VICTIM);
    let actor = Owners::fetch(&cluster, 0)
        .await
        .owned_by(0, &ids("much", 64))
        .remove(0);
    for _ in 0..megabytes {
        let written = json!([{"operation": "upsert", "request": {"key": "much", "value": value}}]);
        let path = format!("/v1.0/actors/{KIND}/{actor}/state");
        let written = cluster
            .relay(0, (KIND, &actor), "PUT", &path, written)
            .await;
        assert_eq!(written.status, 204, "{}", written.text);
    }
    // The backlog is older than two seconds when this command gives up.
    let waited = cluster
        .node(0)
        .run_command(&["status", "--wait", "--timeout=3"]);
    assert!(!waited.status.success(), "a node is down: {waited:?}");
    let backlog = asked(&cluster, "/cluster/v1/partitions").await;
    let backlog = backlog["partitions"].as_array().expect("rows").clone();
    let longest = (0..backlog.len())
        .max_by_key(|at| backlog[*at]["applied"].as_u64())
        .expect("a partition");

    cluster.node_mut(VICTIM).restart().await;
    eventually(TIMEOUT, "it is ready", async || {
        let response = cluster
            .node(VICTIM)
            .get("/cluster/v1/ready")
            .timeout(TIMEOUT)
            .send()
            .await;
        (response.status == 204).then_some(())
    })
    .await;
    let ready = cluster.node(VICTIM).started().elapsed();
    let applied = format!(
        "callboard_partition_applied_index{{partition=\"{}\"}}",
        backlog[longest]["partition"]
    );
    let applied = cluster.node(VICTIM).metric(&applied).await;
    assert!(
        Some(applied) >= backlog[longest]["applied"].as_u64(),
        "ready at {applied}: {}",
        backlog[longest]
    );

    let waited = cluster
        .node(0)
        .run_command(&["status", "--wait", "--timeout=60"]);
    assert!(waited.status.success(), "{waited:?}");
    cluster.kill(1);
    cluster
        .wait_all_respond(&[0, VICTIM], KIND, &ids("after", 32), Instant::now())
        .await;
    let result = format!(
        "ready after {ready:.1?}, with all of it; after `status --wait`, another node may be killed"
    );
    report(
        "a node starts with a backlog",
        &format!("{megabytes} MiB"),
        &result,
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make faults"]
async fn the_node_of_an_app_is_ready_while_some_partitions_have_no_owner() {
    // Of two storage nodes, each has the only vote of its partitions. The one that leads the meta
    // group stays.
    let mut cluster = Cluster::start(2, &[KIND]).await;
    let owners = Owners::fetch(&cluster, 0).await;
    let stays = owners.meta_leader.expect("the meta group has a leader");
    let gateway = cluster
        .join_with_args(&["--role=gateway"], json!({"entities": [KIND]}))
        .await;
    cluster.kill(1 - stays);
    cluster.node_mut(gateway).restart_ready().await;
    eventually(TIMEOUT, "its probe passes", async || {
        (cluster
            .node(gateway)
            .get("/cluster/v1/ready")
            .timeout(TIMEOUT)
            .send()
            .await
            .status
            == 204)
            .then_some(())
    })
    .await;
    cluster
        .wait_all_respond(
            &[gateway],
            KIND,
            &owners.owned_by(stays, &ids("rest", 32)),
            Instant::now(),
        )
        .await;
    report(
        "an app's node starts while partitions have no owner",
        "once",
        "it is ready, and serves the rest",
    );
}
