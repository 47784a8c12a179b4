//! Topics, state and other programs fill small disks. The nodes go on, start again, and get their
//! room back.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use callboard_tests::app::App;
use callboard_tests::cluster::Cluster;
use callboard_tests::events::subscribed;
use callboard_tests::http::{TestRequest, TestResponse};
use callboard_tests::lan::skip;
use callboard_tests::node::{Node, Setup};
use callboard_tests::wait::eventually;
use futures_util::future::join_all;
use parking_lot::Mutex;
use serde_json::json;

use crate::register::KIND;
use crate::scene::report;
use crate::small_disk::{Disk, disk_skip_reason};

/// A node may have to compact its whole store first.
const WITHIN: Duration = Duration::from_secs(120);
const WRITERS: usize = 8;
/// Values and events have half a MiB.
const PER_MIB: usize = 2;
const OVER_BUDGET: &str = "their share of the disk";
const NEARLY_FULL: &str = "nearly full";

/// Nodes with disks of these sizes in MiB.
async fn on_disks(sizes: &'static [usize]) -> (Cluster, Vec<Disk>) {
    let disks = Arc::new(Mutex::new(Vec::new()));
    let mounted = disks.clone();
    let prepare = move |at: usize, setup: Setup| {
        let (disk, setup) = Disk::mount(setup, &format!("{}m", sizes[at]));
        mounted.lock().push(disk);
        setup.with_partition_keys()
    };
    let configs = vec![json!({"entities": [KIND]}); sizes.len()];
    let cluster = Cluster::with_setup(&configs, Ipv4Addr::LOCALHOST.into(), prepare).await;
    (cluster, std::mem::take(&mut *disks.lock()))
}

/// Text that the store cannot compress.
fn noise() -> String {
    let mut bytes = vec![0_u8; (3 << 20) / 4 / PER_MIB];
    rand::fill(&mut bytes[..]);
    STANDARD.encode(bytes)
}

fn publish(node: &Node, topic: &str, key: usize, data: impl Into<Bytes>) -> TestRequest {
    node.post(&format!(
        "/v1.0/publish/pubsub/{topic}?metadata.rawPayload=true&metadata.partitionKey={key}"
    ))
    .body(data)
}

fn save(node: &Node, key: usize, value: &str) -> TestRequest {
    let items =
        format!(r#"[{{"key":"k{key}","value":"{value}","metadata":{{"partitionKey":"{key}"}}}}]"#);
    node.post("/v1.0/state/statestore")
        .header("content-type", "application/json")
        .body(items)
}

fn of_key(node: &Node, method: &str, key: usize) -> TestRequest {
    node.request(
        method,
        &format!("/v1.0/state/statestore/k{key}?metadata.partitionKey={key}"),
    )
}

async fn until_status(status: u16, what: &str, request: impl Fn() -> TestRequest) -> TestResponse {
    eventually(WITHIN, what, async || {
        Some(request().send().await).filter(|response| response.status == status)
    })
    .await
}

async fn until_problem(node: &Node, kind: &str, is_listed: bool) {
    let what = format!("the problem {kind} is listed: {is_listed}");
    eventually(WITHIN, &what, async || {
        (node.find_problem(kind).await.is_some() == is_listed).then_some(())
    })
    .await;
}

/// Sends numbered requests until each writer has met `refusal` many times in a row. Returns the
/// acknowledged numbers.
async fn flood(
    max_mib: usize,
    refusal: &str,
    request: impl Fn(usize) -> TestRequest,
) -> Vec<usize> {
    // A node accepts more when its compactions have ended, and they take longer on a larger disk.
    let max_refusals = max_mib / 3;
    let next = AtomicUsize::new(0);
    let writer = async |_| {
        let mut stored = Vec::new();
        loop {
            let number = next.fetch_add(1, Ordering::Relaxed);
            assert!(
                number < max_mib * PER_MIB,
                "no refusal within {max_mib} MiB"
            );
            let mut refusals = 0;
            let outcome = eventually(WITHIN, "a write is stored or refused", async || {
                let response = request(number).send().await;
                refusals +=
                    usize::from(response.status == 503 && response.text().contains(refusal));
                (response.status == 204 || refusals == max_refusals).then_some(response.status)
            });
            if outcome.await != 204 {
                return stored;
            }
            stored.push(number);
        }
    };
    join_all((0..WRITERS).map(writer)).await.concat()
}

fn assert_all_run(cluster: &mut Cluster) {
    for node in cluster.nodes_mut() {
        assert!(node.is_running(), "{}", node.log());
    }
}

/// Fills a topic whose events have so many keys, and purges it. Returns how many MiB it took.
async fn fill_and_purge_topic(cluster: &mut Cluster, disk_mib: usize, keys: usize) -> usize {
    let node = cluster.node(0);
    let data = Bytes::from(noise());
    let event = |number: usize| publish(node, "unread", number % keys, data.clone());
    let mut stored = flood(disk_mib * 3 / 4, OVER_BUDGET, event).await.len();
    // A compaction may have made room for some more.
    eventually(WITHIN, "the status names the topics", async || {
        stored += usize::from(event(0).send().await.status == 204);
        node.find_problem("topic-budget-full").await
    })
    .await;
    until_status(204, "state goes on", || save(node, 0, "small")).await;
    until_status(204, "a topic without a backlog goes on", || {
        publish(node, "other", 0, "small")
    })
    .await;
    let kept = until_status(200, "a list", || {
        node.get("/cluster/v1/topics?pubsub=pubsub&topic=unread")
    })
    .await
    .json();
    assert!(
        kept["topics"][0]["events"].as_u64() >= Some(stored as u64),
        "{stored} events: {kept}"
    );
    until_status(200, "a purge", || {
        node.delete("/cluster/v1/topics/events?pubsub=pubsub&topic=unread")
    })
    .await;
    for _ in 0..4 * PER_MIB {
        until_status(204, "the topic takes a backlog again", || event(0)).await;
    }
    until_problem(node, "topic-budget-full", false).await;
    assert_all_run(cluster);
    stored / PER_MIB
}

/// Reads and deletes these keys, and then stores an eighth of them again.
async fn delete_and_write_again(node: &Node, keys: &[usize], value: &str) {
    for key in keys {
        let read = until_status(200, "a read", || of_key(node, "GET", *key)).await;
        assert!(
            read.text().trim_matches('"') == value,
            "key {key} has another value"
        );
        until_status(204, "a deletion", || of_key(node, "DELETE", *key)).await;
    }
    for key in keys.iter().step_by(8) {
        until_status(204, "writes return", || save(node, *key, value)).await;
    }
}

/// Fills the disks with state, restarts all nodes, and deletes it. Returns how many MiB they took.
async fn fill_and_delete_state(cluster: &mut Cluster, disk_mib: usize) -> usize {
    let value = noise();
    let keys = flood(disk_mib, NEARLY_FULL, |key| {
        save(cluster.node(0), key, &value)
    })
    .await;
    assert_all_run(cluster);
    cluster.kill_all();
    cluster.restart_all().await;
    delete_and_write_again(cluster.node(0), &keys, &value).await;
    assert_all_run(cluster);
    keys.len() / PER_MIB
}

#[tokio::test(flavor = "multi_thread")]
async fn retained_events_give_way_on_a_small_disk() {
    if let Some(why) = disk_skip_reason() {
        return skip(&why);
    }
    let app = App::plain().await;
    app.respond_with("/read", 200, "");
    let setup = subscribed(
        Setup::new("reader").app(&app).with_partition_keys(),
        "read",
        json!({"rawPayload": "true"}),
    );
    let (_disk, setup) = Disk::mount(setup, "384m");
    let node = setup.ready().await;
    let data = Bytes::from(noise());
    // More than a quarter of the disk.
    let count = 100 * PER_MIB;
    for _ in 0..count {
        until_status(204, "the topic takes an event", || {
            publish(&node, "read", 0, data.clone())
        })
        .await;
        app.forget_calls();
    }
    let topic = eventually(WITHIN, "retained events are evicted", async || {
        let list = node
            .get("/cluster/v1/topics?pubsub=pubsub&topic=read")
            .send()
            .await
            .json();
        let topic = list["topics"][0].clone();
        (topic["events"].as_u64()? < count as u64).then_some(topic)
    });
    assert_eq!(topic.await["dropped"], 0);
    until_status(204, "state goes on", || save(&node, 0, "small")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unread_topic_stops_at_its_share_of_the_smallest_disk_and_everything_else_goes_on() {
    if let Some(why) = disk_skip_reason() {
        return skip(&why);
    }
    let (mut cluster, _disks) = on_disks(&[2_048, 2_048, 384]).await;
    fill_and_purge_topic(&mut cluster, 384, 1_000).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_starts_on_a_disk_without_a_free_byte_and_deletions_bring_its_writes_back() {
    if let Some(why) = disk_skip_reason() {
        return skip(&why);
    }
    let (mut cluster, disks) = on_disks(&[384]).await;
    let disk = &disks[0];
    let value = noise();
    let node = cluster.node_mut(0);
    publish(node, "unread", 0, "small").send().await.expect(204);
    let keys = (0..160 * PER_MIB).collect::<Vec<_>>();
    let writers = keys.chunks(keys.len() / WRITERS).map(async |keys| {
        for key in keys {
            until_status(204, "there is room", || save(node, *key, &value)).await;
        }
    });
    join_all(writers).await;
    let ballast = 32 << 20;
    eventually(WITHIN, "the ballast has grown", async || {
        (disk.ballast() >= ballast).then_some(())
    })
    .await;
    node.kill();
    disk.fill();
    node.restart_ready().await;
    until_status(200, "a purge", || {
        node.delete("/cluster/v1/topics/events?pubsub=pubsub&topic=unread")
    })
    .await;
    delete_and_write_again(node, &keys, &value).await;
    eventually(WITHIN, "the ballast is back", async || {
        (disk.ballast() >= ballast).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_node_reads_and_deletes_after_another_program_has_filled_its_disk() {
    if let Some(why) = disk_skip_reason() {
        return skip(&why);
    }
    let (cluster, disks) = on_disks(&[128]).await;
    let disk = &disks[0];
    let node = cluster.node(0);
    save(node, 0, "kept").send().await.expect(204);
    let ballast = eventually(WITHIN, "a ballast", async || {
        Some(disk.ballast()).filter(|bytes| *bytes > 0)
    })
    .await;
    disk.fill_leaving(ballast / 4);
    eventually(WITHIN, "the ballast shrinks", async || {
        (disk.ballast() < ballast).then_some(())
    })
    .await;
    until_problem(node, "disk-full", true).await;
    save(node, 1, "more")
        .send()
        .await
        .expect_error(503, "ERR_OVERLOADED", NEARLY_FULL);
    of_key(node, "GET", 0).send().await.expect(200);
    of_key(node, "DELETE", 0).send().await.expect(204);
    disk.remove_filler();
    until_status(204, "writes return", || save(node, 1, "more")).await;
    until_problem(node, "disk-full", false).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make faults"]
async fn three_disks_of_one_gib_are_filled_with_events_and_with_state_and_emptied_again() {
    if let Some(why) = disk_skip_reason() {
        return skip(&why);
    }
    let (mut cluster, _disks) = on_disks(&[1_024; 3]).await;
    let spread = fill_and_purge_topic(&mut cluster, 1_024, 1_000).await;
    let single = fill_and_purge_topic(&mut cluster, 1_024, 1).await;
    let state = fill_and_delete_state(&mut cluster, 1_024).await;
    cluster.wait_settled().await;
    let took = format!(
        "a topic took {spread} MiB, one shard {single}, state {state}; no node ends; writes return"
    );
    report("three disks of 1 GiB are filled", "3 times", &took);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make faults"]
async fn a_node_whose_smaller_disk_has_filled_gets_the_deletions_and_leads_again() {
    if let Some(why) = disk_skip_reason() {
        return skip(&why);
    }
    let (mut cluster, _disks) = on_disks(&[1_024, 1_024, 256]).await;
    let node = cluster.node(0);
    let value = noise();
    for key in 0..400 * PER_MIB {
        until_status(204, "two disks have room", || save(node, key, &value)).await;
    }
    for key in 0..400 * PER_MIB {
        until_status(204, "a deletion", || of_key(node, "DELETE", key)).await;
    }
    cluster.wait_settled().await;
    assert_all_run(&mut cluster);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make faults"]
async fn a_full_disk_survives_the_backlog_that_it_is_offered_when_another_node_fails() {
    if let Some(why) = disk_skip_reason() {
        return skip(&why);
    }
    let (mut cluster, disks) = on_disks(&[2_048, 2_048, 256]).await;
    let value = noise();
    // The third node is behind by more than its reserve, and by less than the logs of the others
    // keep.
    disks[2].fill_leaving(30 << 20);
    until_problem(cluster.node(2), "disk-full", true).await;
    let keys = 0..48 * PER_MIB;
    for key in keys.clone() {
        until_status(204, "two disks have room", || {
            save(cluster.node(0), key, &value)
        })
        .await;
    }
    let free = disks[2].free_bytes();
    cluster.kill(1);
    eventually(WITHIN, "the copies begin to catch up", async || {
        (disks[2].free_bytes() + (2 << 20) < free).then_some(())
    })
    .await;
    cluster.node_mut(1).restart_ready().await;
    for key in keys {
        until_status(200, "a read", || of_key(cluster.node(0), "GET", key)).await;
    }
    assert_all_run(&mut cluster);
    disks[2].remove_filler();
    cluster.wait_settled().await;
}
