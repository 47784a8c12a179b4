//! Measures how long a second storage node takes to receive its replicas.
//!
//! The time runs from the start of its process until each of its replicas has applied everything
//! that the first node had applied before. The details show how much of it passed before the first
//! replica of a partition existed. That part does not depend on the data.
//!
//! The cluster has one partition, because only a few partitions move at a time: with more, the
//! figure would depend on when the partition with the rows is moved. The rows must arrive as a
//! snapshot, as they do in a long-running cluster.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use callboard_util::human;
use serde_json::{Value, json};

use super::args::ScalingBenchArgs;
use super::cluster::{BenchNodeRole, RelayedCluster, RelayedNode};
use super::row::ScalingCell;
use crate::load::send_once;
use crate::relay::LinkConditions;
use crate::wire::PreparedRequest;
use crate::{app, counters};

/// The size of one row's key and value.
pub const ROW_BYTES: usize = KEY_BYTES + VALUE_BYTES;
const KEY_BYTES: usize = 16;
const VALUE_BYTES: usize = 48;
const ROWS_PER_REQUEST: usize = 1_000;
/// The number of requests that are in memory at a time.
const REQUESTS_PER_BATCH: usize = 100;

/// The memory budget of the store.
///
/// A node purges a log when it flushes its state, if the log has 1,024 entries. With this memory,
/// it flushes after 16 MiB of log.
const STORE_MEMORY: &str = "64Mi";
/// Enough writes to exceed the 1,024 entries that a purge needs.
const SMALL_WRITES: usize = 1_100;
/// Enough writes to exceed the 16 MiB that cause a flush.
const LARGE_WRITES: usize = 17;
const LARGE_BYTES: usize = 1 << 20;
/// The time that the node gets for that flush and purge.
const PURGE_TIME: Duration = Duration::from_secs(2);

const JOIN_TIMEOUT: Duration = Duration::from_secs(30 * 60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Fills one node with rows, and measures the join of a second node in round trips.
pub async fn measure(
    args: &ScalingBenchArgs,
    mut cluster: RelayedCluster<'_>,
) -> anyhow::Result<ScalingCell> {
    cluster.set_default_flag("--partitions", "1");
    cluster
        .variables
        .push(("CALLBOARD_AUTO_SPLIT".to_owned(), "false".to_owned()));
    cluster
        .variables
        .push(("CALLBOARD_STORE_MEMORY".to_owned(), STORE_MEMORY.to_owned()));
    cluster.grow(BenchNodeRole::Storage, 1).await?;

    let first = cluster.nodes[0].clone();
    purge_log(&first).await.context("fill the log")?;
    write_rows(&first, args.join_rows)
        .await
        .context("write the rows")?;
    let target_indexes = counters::applied_by_partition(first.metrics).await?;
    ensure!(
        !target_indexes.is_empty(),
        "the first node shows no partition in its metrics"
    );

    cluster.set_network(LinkConditions::with_round_trip(args.round_trip));
    let started = Instant::now();
    let joiner = cluster.add(BenchNodeRole::Storage).await?;
    wait_until_applied(&joiner, |applied| !applied.is_empty()).await?;
    let before_copy = started.elapsed();
    wait_until_applied(&joiner, |applied| {
        target_indexes
            .iter()
            .all(|(group, index)| applied.get(group) >= Some(index))
    })
    .await?;
    let total = started.elapsed();

    let entries = counters::log_entries(joiner.metrics).await?;
    ensure!(
        entries < SMALL_WRITES as f64,
        "the copy came as {entries} entries of the log, and not as a snapshot"
    );

    let details = format!(
        "{:.0} before the copy, {:.0} for it; {} MB received",
        args.in_round_trips(before_copy),
        args.in_round_trips(total - before_copy),
        human::rounded(joiner.relay.bytes().received as f64 / 1e6)
    );
    Ok(ScalingCell {
        figure: format!("{:.0}", args.in_round_trips(total)),
        details,
    })
}

/// Overwrites one key until the node purges the beginning of its log.
async fn purge_log(node: &RelayedNode) -> anyhow::Result<()> {
    let filler = |bytes: usize| {
        save_request(
            node,
            &json!([{ "key": "filler", "value": "x".repeat(bytes) }]),
        )
    };
    let small = std::iter::repeat_n(filler(1), SMALL_WRITES);
    let large = std::iter::repeat_n(filler(LARGE_BYTES), LARGE_WRITES);

    // The last write makes the value small again, so that it adds nothing to the snapshot.
    let writes = small.chain(large).chain([filler(1)]).collect();
    let connections = 1;
    send_once([node.target.dapr].into(), writes, connections).await?;
    tokio::time::sleep(PURGE_TIME).await;
    Ok(())
}

async fn write_rows(node: &RelayedNode, rows: u32) -> anyhow::Result<()> {
    let row = |number: u32| {
        // Random values do not get smaller if a link compresses them. Two bytes of each value are
        // its JSON quotes.
        json!({
            "key": format!("{number:0KEY_BYTES$}"),
            "value": app::random_text(VALUE_BYTES - 2),
        })
    };
    let request = |first: u32| {
        save_request(
            node,
            &(first..rows).take(ROWS_PER_REQUEST).map(row).collect(),
        )
    };

    for first in (0..rows).step_by(ROWS_PER_REQUEST * REQUESTS_PER_BATCH) {
        let batch: Arc<[_]> = (first..rows)
            .step_by(ROWS_PER_REQUEST)
            .take(REQUESTS_PER_BATCH)
            .map(request)
            .collect();
        let connections = 2;
        send_once([node.target.dapr].into(), batch, connections).await?;
    }
    Ok(())
}

fn save_request(node: &RelayedNode, items: &Value) -> PreparedRequest {
    node.target.save_items(items.to_string().as_bytes()).into()
}

/// Waits until the applied indexes of the node's partitions satisfy `condition`.
///
/// It polls the node's metrics, because they need no message to another node.
async fn wait_until_applied(
    node: &RelayedNode,
    condition: impl Fn(&BTreeMap<u32, u64>) -> bool,
) -> anyhow::Result<()> {
    let started = Instant::now();
    while !condition(&counters::applied_by_partition(node.metrics).await?) {
        ensure!(
            started.elapsed() < JOIN_TIMEOUT,
            "the join did not end within {JOIN_TIMEOUT:?}"
        );
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
