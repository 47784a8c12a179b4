//! A node whose data is damaged gets it from the others.

use std::fs;
use std::io::Read;
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use callboard_tests::cluster::{Cluster, ids};
use callboard_tests::node::{Node, Setup};
use callboard_tests::wait::{TIMEOUT, eventually};
use serde_json::{Value, json};

use crate::CAT;
use crate::problems::{listed, of_kind, status};
use crate::state::ORDERS;

const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
const KEYS: usize = 40;
const CHECK_INTERVAL: &str = "CALLBOARD_DATA_CHECK_INTERVAL";

/// Random values, which take space on disk even when they are compressed. `partition_key` gets the
/// key of an item.
fn random_items(partition_key: fn(&str) -> &str) -> Vec<Value> {
    let text = |_| char::from(rand::random_range(b'a'..=b'z'));
    let item = |key: String| {
        let value: String = (0..5_000).map(text).collect();
        json!({"key": key, "value": value, "metadata": {"partitionKey": partition_key(&key)}})
    };
    ids("key", KEYS).into_iter().map(item).collect()
}

/// The items with the ETags of their rows. A write with an ETag reads the row that it replaces.
async fn with_etags(node: &Node, items: &[Value]) -> Vec<Value> {
    let keys: Vec<_> = items.iter().map(|item| &item["key"]).collect();
    let path = "/v1.0/state/orders/bulk?metadata.partitionKey=all";
    let rows = node
        .post(path)
        .json(&json!({"keys": keys}))
        .timeout(TIMEOUT)
        .send()
        .await
        .expect(200)
        .json();
    let row_of = |item: &Value| {
        rows.as_array()?
            .iter()
            .find(|row| row["key"] == item["key"])
            .cloned()
    };
    let with_etag = |item: &Value| {
        let mut item = item.clone();
        item["etag"] = row_of(&item).expect("it is saved")["etag"].clone();
        item
    };
    items.iter().map(with_etag).collect()
}

async fn save(node: &Node, items: &[Value]) {
    node.post("/v1.0/state/orders")
        .json(&items)
        .timeout(TIMEOUT)
        .send()
        .await
        .expect_empty();
}

async fn expect_saved(node: &Node, items: &[Value]) {
    let mut missing = Vec::new();
    for item in items {
        let (key, partition) = (
            text_of(&item["key"]),
            text_of(&item["metadata"]["partitionKey"]),
        );
        let path = format!("/v1.0/state/orders/{key}?metadata.partitionKey={partition}");
        let response = node.get(&path).timeout(TIMEOUT).send().await;
        if response.status != 200 || response.json() != item["value"] {
            missing.push(format!("{key}: {}", response.status));
        }
    }
    assert!(missing.is_empty(), "{missing:#?}");
}

fn text_of(value: &Value) -> &str {
    value.as_str().expect("a text")
}

fn name_of(table: &Path) -> &str {
    let name = table.file_name().and_then(|name| name.to_str());
    name.expect("a table has a name")
}

/// Changes one bit in the middle of the largest table of the node's state, and returns the file.
fn damage(node: &Node) -> PathBuf {
    damage_at(node, |size| vec![size / 2])
}

/// Changes one bit at each place that `places` returns for the size of the table.
fn damage_at(node: &Node, places: impl Fn(usize) -> Vec<usize>) -> PathBuf {
    let files = fs::read_dir(node.data().join("store/state")).expect("a node has a store");
    let tables = files
        .map(|file| file.expect("a file").path())
        .filter(|file| file.extension() == Some("sst".as_ref()));
    let largest = tables
        .max_by_key(|file| file.metadata().map_or(0, |about| about.len()))
        .expect("a table");
    // A running node may have removed the table meanwhile.
    if let Ok(mut table) = fs::File::options().read(true).write(true).open(&largest) {
        let mut bytes = Vec::new();
        table.read_to_end(&mut bytes).expect("read a table");
        for place in places(bytes.len()) {
            table
                .write_all_at(&[bytes[place] ^ 1], place as u64)
                .expect("write a table");
        }
    }
    largest
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_data_is_damaged_while_it_runs_gets_it_from_the_others() {
    is_repaired(random_items(|key| key), async |node, _| {
        node.restart_ready().await;
        // A compaction may replace the table, with blocks from memory. Then the damage is gone, but
        // a check that has opened the table already still reports it.
        let mut damaged: Vec<PathBuf> = Vec::new();
        eventually(TIMEOUT, "the log names a damaged table", async || {
            let log = node.log();
            if let Some(named) = damaged.iter().find(|file| log.contains(name_of(file))) {
                return Some(named.clone());
            }
            if !damaged.iter().any(|file| file.exists()) {
                damaged.push(damage(node));
            }
            None
        })
        .await
    })
    .await;
}

/// The node applies its log to the damaged rows before it knows the other nodes.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_meets_damage_right_after_its_start_gets_its_data_from_the_others() {
    // All rows are in one partition, so the start reads only some of them.
    is_repaired(random_items(|_| "all"), async |node, items| {
        node.restart_ready().await;
        save(node, &with_etags(node, items).await).await;
        node.kill();
        // A block has 16 KiB.
        let file = damage_at(node, |size| {
            (size / 4..size * 3 / 4).step_by(8 << 10).collect()
        });
        node.respawn();
        file
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_starts_with_damaged_data_gets_it_from_the_others() {
    is_repaired(random_items(|key| key), async |node, _| {
        let file = damage(node);
        node.restart_ready().await;
        file
    })
    .await;
}

/// A cluster with `items`, whose node 0 has found damage in many of them, and cannot reset. Also
/// returns the items with their ETags.
async fn with_lasting_damage(nodes: usize, items: &[Value]) -> (Cluster, Vec<Value>) {
    let mut cluster = Cluster::with_setup(
        &vec![json!({"entities": [CAT]}); nodes],
        LOOPBACK,
        |_, setup| setup.resource("orders.yaml", ORDERS),
    )
    .await;
    save(cluster.node(0), items).await;
    let conditional = with_etags(cluster.node(0), items).await;
    let node = cluster.node_mut(0);
    node.terminate();
    node.wait_exit(TIMEOUT).await;
    node.reconfigure(|setup| setup.env(CHECK_INTERVAL, "1s"));
    node.restart_ready().await;
    cluster.wait_settled().await;
    let node = cluster.node(0);
    damage_at(node, |size| {
        (size / 4..size * 3 / 4).step_by(8 << 10).collect()
    });
    node.wait_log("the data of this node is damaged", TIMEOUT)
        .await;
    // A node that still has the damaged store of its last reset does not reset again.
    fs::create_dir(node.data().join("damaged")).expect("make a folder");
    expect_not_counted(node).await;
    (cluster, conditional)
}

async fn expect_not_counted(node: &Node) {
    let status = status(node).await;
    let problem = of_kind(&status, "damaged-copy").unwrap_or_else(|| panic!("{status}"));
    assert_eq!(
        (&problem["node"]["name"], &status["mayFail"]),
        (&json!("app-0"), &json!(0))
    );
}

async fn until_others_own_all(node: &Node) {
    eventually(2 * TIMEOUT, "sound copies own all partitions", async || {
        let response = node
            .get("/cluster/v1/partitions")
            .timeout(TIMEOUT)
            .send()
            .await
            .json();
        let is_sound = |row: &Value| row["owner"].is_object() && row["owner"]["name"] != "app-0";
        response["partitions"]
            .as_array()?
            .iter()
            .all(is_sound)
            .then_some(())
    })
    .await;
}

async fn until_advised(node: &Node, advice: &str) {
    let is_advised = async || {
        text_of(&listed(node, "damaged-copy").await["advice"])
            .contains(advice)
            .then_some(())
    };
    eventually(TIMEOUT, advice, is_advised).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_copy_owns_nothing_and_still_votes() {
    let items = random_items(|_| "all");
    let (mut cluster, conditional) = with_lasting_damage(3, &items).await;
    until_others_own_all(cluster.node(2)).await;
    until_advised(cluster.node(2), "the other nodes have all data").await;
    expect_not_counted(cluster.node(2)).await;

    // These writes need the log of node 0, which cannot apply them.
    cluster.kill(2);
    until_others_own_all(cluster.node(1)).await;
    let changed = |mut item: Value| {
        item["value"] = json!("changed");
        item
    };
    let items: Vec<_> = conditional.into_iter().map(changed).collect();
    save(cluster.node(1), &items).await;
    cluster
        .node(0)
        .wait_log("this copy applies no more writes", TIMEOUT)
        .await;

    // Node 2 lacks these writes. So only node 0 can be elected, and must pass them on, also after
    // its own crash.
    cluster.kill(1);
    cluster.kill(0);
    cluster.node_mut(0).respawn();
    cluster.node_mut(2).restart_ready().await;
    until_others_own_all(cluster.node(2)).await;
    expect_saved(cluster.node(2), &items).await;
    until_advised(cluster.node(2), "start the nodes that are down").await;
    assert!(!cluster.node(0).log().contains("restore a backup"));
}

#[tokio::test(flavor = "multi_thread")]
async fn of_two_nodes_the_sound_one_gets_all_votes() {
    let items = random_items(|_| "all");
    let (cluster, _) = with_lasting_damage(2, &items).await;
    until_others_own_all(cluster.node(1)).await;
    expect_saved(cluster.node(0), &items).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_only_copy_serves_what_it_can_and_remembers_its_damage() {
    let (mut cluster, conditional) = with_lasting_damage(1, &random_items(|_| "all")).await;
    let node = cluster.node_mut(0);
    until_advised(node, "restore a backup").await;
    let mut written = Vec::new();
    for item in conditional {
        if node
            .post("/v1.0/state/orders")
            .json(&[&item])
            .timeout(TIMEOUT)
            .send()
            .await
            .status
            == 204
        {
            written.push(item);
        }
    }
    assert!(
        (1..KEYS).contains(&written.len()),
        "{} writes have succeeded",
        written.len()
    );
    node.reconfigure(|setup| setup.env(CHECK_INTERVAL, "0s"));
    // Each stop writes a table. RocksDB would compact four of them, meet the damage, and refuse all
    // writes.
    for _ in 0..4 {
        node.terminate();
        node.wait_exit(TIMEOUT).await;
        node.restart().await;
        expect_not_counted(node).await;
        expect_saved(node, &written).await;
        save(node, &with_etags(node, &written).await).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_only_copy_serves_other_keys_when_an_acknowledged_write_needs_damaged_rows() {
    let mut node = Setup::default()
        .resource("orders.yaml", ORDERS)
        .ready()
        .await;
    let items = random_items(|_| "all");
    save(&node, &items).await;
    node.terminate();
    node.wait_exit(TIMEOUT).await;
    node.restart_ready().await;
    // The first key is at the beginning of the table, which stays sound.
    let (untouched, written) = items.split_at(1);
    save(&node, &with_etags(&node, written).await).await;
    node.kill();
    damage_at(&node, |size| {
        (size / 4..size * 3 / 4).step_by(8 << 10).collect()
    });
    node.restart_ready().await;
    expect_saved(&node, untouched).await;
    for item in written {
        let path = format!(
            "/v1.0/state/orders/{}?metadata.partitionKey=all",
            text_of(&item["key"])
        );
        node.get(&path).timeout(TIMEOUT).send().await.expect(500);
    }
    let refused = node
        .post("/v1.0/state/orders")
        .json(&untouched)
        .timeout(TIMEOUT)
        .send()
        .await
        .expect(500);
    assert!(
        refused.text().contains("is damaged, and takes no writes"),
        "{}",
        refused.text()
    );
    let problem = listed(&node, "damaged-copy").await;
    assert!(
        text_of(&problem["what"]).contains("applies no writes"),
        "{problem}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_only_copy_serves_after_a_compaction_has_met_damage() {
    let mut node = Setup::default()
        .resource("orders.yaml", ORDERS)
        .ready()
        .await;
    let items = random_items(|_| "all");
    save(&node, &items).await;
    // These writes read no rows. Each stop writes a table, and RocksDB compacts them when it has
    // four, or earlier.
    for round in 0..5 {
        node.terminate();
        node.wait_exit(TIMEOUT).await;
        if round == 0 {
            damage(&node);
        }
        node.respawn();
        eventually(2 * TIMEOUT, "the node takes writes", async || {
            let response = node
                .post("/v1.0/state/orders")
                .json(&items)
                .try_send()
                .await
                .ok()?;
            (response.status == 204).then_some(())
        })
        .await;
    }
    expect_saved(&node, &items).await;
}

/// `harm` gets a stopped node of a cluster and the `items` that were saved there. It damages a file
/// of the node and starts it. It returns that file.
async fn is_repaired(items: Vec<Value>, harm: impl AsyncFnOnce(&mut Node, &[Value]) -> PathBuf) {
    let mut cluster = Cluster::with_setup(
        &vec![json!({"entities": [CAT]}); 3],
        LOOPBACK,
        |_, setup| {
            setup
                .arg("--data-check-interval=1s")
                .resource("orders.yaml", ORDERS)
        },
    )
    .await;
    save(cluster.node(1), &items).await;
    // Use the node that formed the cluster: it was started without the address of another node.
    cluster.node_mut(0).terminate();
    cluster.node_mut(0).wait_exit(TIMEOUT).await;
    let file = harm(cluster.node_mut(0), &items).await;
    cluster.node(0).wait_log(name_of(&file), TIMEOUT).await;
    begins_anew(&cluster, 0).await;
    expect_saved(cluster.node(2), &items).await;
    // Without node 1, reads need the copies of node 0.
    cluster.kill(1);
    expect_saved(cluster.node(0), &items).await;
}

/// Waits until the node has set its data aside, and has got all of it from the others.
async fn begins_anew(cluster: &Cluster, node: usize) {
    cluster
        .node(node)
        .wait_log("this node begins anew", 2 * TIMEOUT)
        .await;
    let aside = cluster.node(node).data().join("damaged");
    eventually(
        2 * TIMEOUT,
        "the damaged data is removed when it is not needed",
        async || (!aside.exists()).then_some(()),
    )
    .await;
    cluster.wait_settled().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_an_older_copy_of_its_data_resets_and_does_not_affect_the_others() {
    let mut cluster = Cluster::with_setup(
        &vec![json!({"entities": [CAT]}); 3],
        LOOPBACK,
        |_, setup| {
            setup
                .arg("--data-check-interval=1s")
                .resource("orders.yaml", ORDERS)
        },
    )
    .await;
    save(cluster.node(0), &random_items(|key| key)).await;
    cluster.kill(2);
    let data = cluster.node(2).data();
    let older = data.with_file_name("older");
    copy(&data, &older);
    cluster.node_mut(2).restart_ready().await;
    cluster.wait_settled().await;
    let items = random_items(|key| key);
    save(cluster.node(0), &items).await;
    cluster.kill(2);
    fs::remove_dir_all(&data).expect("remove the data");
    copy(&older, &data);
    cluster.node_mut(2).restart_ready().await;
    begins_anew(&cluster, 2).await;
    // Without node 0, reads need the copies of node 2.
    cluster.kill(0);
    expect_saved(cluster.node(2), &items).await;
}

fn copy(from: &Path, to: &Path) {
    let copied = Command::new("cp").arg("-r").args([from, to]).status();
    assert!(copied.expect("run cp").success());
}
