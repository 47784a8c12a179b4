//! A node with a million sleeping instances. `make soak` runs this.

use std::time::{Duration, Instant};

use callboard_proto::taskhub::ListInstanceIDsRequest;
use callboard_tests::node::{Node, Setup};
use callboard_tests::process::resident_memory;
use callboard_tests::workflows::{Program, Sdk, TaskHub};
use futures_util::{StreamExt, stream};
use serde_json::{Value, json};

use crate::stage::{HOUR, dedicated_node};

const INSTANCES: &str = "CALLBOARD_SOAK_INSTANCES";
const CALLERS: usize = 128;
const ROUNDS: usize = 20;
/// The caches and write buffers of the store fill during these rounds.
const WARM_UP: usize = 4;
/// How much the node may grow after them. With a million instances, this is 84 bytes for each.
const GROWTH: u64 = 64 << 20;
const PAGE: Duration = Duration::from_secs(1);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes: make soak"]
async fn a_million_sleeping_instances_need_no_memory_and_a_search_is_fast() {
    let instances = std::env::var(INSTANCES)
        .map_or(1_000_000, |count| count.parse::<usize>().expect("a number"));
    let (mut node, hub) = dedicated_node(Setup::default()).await;
    // A worker that takes deltas would keep all histories in this process.
    let worker = hub.worker_like(Sdk::Java, &Program::samples()).await;
    // These are the oldest instances, so a scan by time would find them last.
    hub.start("wait", "rare-name", Value::Null).await.unwrap();
    hub.start("sleep", "rare-status", json!(HOUR))
        .await
        .unwrap();
    hub.terminate("rare-status").await.unwrap();

    let begun = Instant::now();
    let mut sizes = Vec::new();
    for round in 0..ROUNDS {
        let end = instances * (round + 1) / ROUNDS;
        let starts = stream::iter(instances * round / ROUNDS..end).map(async |number| {
            hub.start("sleep", &format!("sleeper-{number}"), json!(100 * HOUR))
                .await
                .unwrap();
        });
        starts.buffer_unordered(CALLERS).count().await;
        worker.clear_record();
        sizes.push(resident_memory(node.id()));
        println!(
            "{end} instances after {:.0?}; the node has {} MiB",
            begun.elapsed(),
            sizes[round] >> 20
        );
    }
    each_search_is_in_time(&node).await;

    node.kill();
    node.restart_ready().await;
    let hub = TaskHub::for_node(&node);
    hub.raise("rare-name", "go", json!(1)).await.unwrap();
    assert_eq!(hub.output("rare-name").await, 1);
    println!(
        "after `kill -9` an instance went on within {:.1?}",
        node.started().elapsed()
    );
    each_search_is_in_time(&node).await;
    assert!(
        worker
            .turns()
            .iter()
            .all(|turn| turn.instance_id == "rare-name"),
        "a restart wakes no sleeping instance"
    );

    let restarted = resident_memory(node.id());
    println!("the restarted node has {} MiB", restarted >> 20);
    let limit = sizes[..WARM_UP].iter().max().unwrap() + GROWTH;
    assert!(
        sizes[ROUNDS - 1] <= limit && restarted <= limit,
        "{sizes:?}, and {restarted} after the restart"
    );
}

async fn each_search_is_in_time(node: &Node) {
    for (filter, count) in [
        ("", 50),
        ("&app=myapp&name=sleep&status=RUNNING", 50),
        ("&status=TERMINATED", 1),
        ("&name=sleep&status=TERMINATED", 1),
        ("&name=wait", 1),
        ("&name=unknown", 0),
        ("&status=STALLED", 0),
    ] {
        let begun = Instant::now();
        let page = node
            .get(&format!("/cluster/v1/workflows?limit=50{filter}"))
            .send()
            .await
            .expect(200)
            .json();
        println!("{:>8.0?} for limit=50{filter}", begun.elapsed());
        assert!(begun.elapsed() < PAGE, "{filter}");
        assert_eq!(
            page["instances"].as_array().map(Vec::len),
            Some(count),
            "{filter}"
        );
    }
    let begun = Instant::now();
    let listed = TaskHub::for_node(node)
        .raw()
        .list_instance_i_ds(ListInstanceIDsRequest::default())
        .await
        .unwrap();
    println!(
        "{:>8.0?} for {} ids",
        begun.elapsed(),
        listed.get_ref().instance_ids.len()
    );
    assert!(begun.elapsed() < PAGE && !listed.get_ref().instance_ids.is_empty());
}
