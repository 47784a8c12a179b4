//! The log of a stopped node loses its end: its newest file is cut, or the end of that file becomes
//! zeros.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use callboard_tests::cluster::{Cluster, ids};
use callboard_tests::node::{Node, Setup};
use callboard_tests::wait::{TIMEOUT, eventually};
use serde_json::json;

use crate::dose::{ROUNDS, dose};
use crate::register::KIND;
use crate::scene::report;
use crate::wal::{end_of_records, log_file};

const KEYS: usize = 100;

/// The newest file of a node's log, and the length of its records at some moment.
struct LogPosition {
    file: PathBuf,
    length: u64,
}

impl LogPosition {
    fn of(data: &Path) -> Self {
        let file = log_file(data);
        Self {
            length: end_of_records(&file),
            file,
        }
    }

    /// Removes what was written since. Returns the former length.
    fn cut(&self) -> u64 {
        let before = end_of_records(&self.file);
        assert!(before > self.length, "nothing was written");
        self.resize(self.length);
        before
    }

    fn resize(&self, length: u64) {
        File::options()
            .write(true)
            .open(&self.file)
            .and_then(|file| file.set_len(length))
            .expect("resize the log");
    }
}

/// Each key is in a bucket of its own, so the keys are in all partitions.
async fn save(node: &Node, keys: &[String]) {
    for key in keys {
        let items = json!([{"key": key, "value": key, "metadata": {"partitionKey": key}}]);
        eventually(TIMEOUT, "the key is saved", async || {
            let response = node
                .post("/v1.0/state/statestore")
                .json(&items)
                .try_send()
                .await
                .ok()?;
            (response.status == 204).then_some(())
        })
        .await;
    }
}

async fn count_saved(node: &Node, keys: &[String]) -> usize {
    let mut saved = 0;
    for key in keys {
        let path = format!("/v1.0/state/statestore/{key}?metadata.partitionKey={key}");
        let status = eventually(TIMEOUT, "the key is read", async || {
            Some(node.get(&path).try_send().await.ok()?.status)
                .filter(|status| *status == 200 || *status == 204)
        });
        saved += usize::from(status.await == 200);
    }
    saved
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "stops and starts three nodes: make faults"]
async fn two_nodes_without_acknowledged_writes_wait_for_the_one_that_has_them() {
    let (whole, behind, cut) = (0, 1, 2);
    let rounds = dose(ROUNDS, 1).min(4);
    for round in 0..rounds {
        let configs = vec![json!({"entities": [KIND]}); 3];
        let prepare = |_, setup: Setup| setup.with_partition_keys();
        let mut cluster = Cluster::with_setup(&configs, [127, 0, 0, 1].into(), prepare).await;
        let keys = ids("key", KEYS);
        cluster.kill(behind);
        let position = LogPosition::of(&cluster.node(cut).data());
        save(cluster.node(whole), &keys).await;
        cluster.kill(whole);
        cluster.kill(cut);
        let length = position.cut();
        if round % 2 == 1 {
            position.resize(length);
        }
        cluster.node_mut(behind).respawn();
        cluster.node_mut(cut).respawn();
        // The node would have given this vote without its mark.
        cluster
            .node(cut)
            .wait_log("refuses its vote to a node that lacks", TIMEOUT)
            .await;
        cluster.node_mut(whole).restart_ready().await;
        assert_eq!(
            count_saved(cluster.node(whole), &keys).await,
            KEYS,
            "round {round}"
        );
    }
    report(
        "one node misses writes, and the log of a second one loses them",
        &format!("{rounds} times {KEYS} writes"),
        "the two wait for the third node; all writes are there",
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_node_whose_log_has_lost_its_end_refuses_to_start_and_names_the_way_out() {
    let mut node = Setup::default().with_partition_keys().start().await;
    let (kept, lost) = (ids("kept", 5), ids("lost", 5));
    save(&node, &kept).await;
    let position = LogPosition::of(&node.data());
    save(&node, &lost).await;
    node.kill();
    position.cut();
    node.respawn();
    assert!(!node.wait_exit(TIMEOUT).await.success());
    let (log, marks) = (node.log(), node.data().join("store/MARKS"));
    assert!(
        log.contains(&format!("remove the file {}", marks.display())),
        "{log}"
    );
    fs::remove_file(marks).expect("remove the marks");
    node.restart().await;
    assert_eq!(
        (
            count_saved(&node, &kept).await,
            count_saved(&node, &lost).await
        ),
        (5, 0)
    );
    assert!(node.find_problem("writes-lost").await.is_some());
    report(
        "the log of a single node loses its end",
        "once",
        "it does not start, and names the way out",
    );
}
