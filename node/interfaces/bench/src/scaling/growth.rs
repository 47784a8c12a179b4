//! Measures what changes when a cluster gets more nodes: the spread of the writes, the wait for
//! splits, the rate of turns, and the idle traffic.
//!
//! These networks have no delay, because the figures do not depend on it.

use std::fmt;
use std::sync::Arc;

use anyhow::{Context, ensure};
use callboard_util::human;

use super::args::ScalingBenchArgs;
use super::cluster::{BenchNodeRole, RelayedCluster, RelayedNode};
use super::row::ScalingCell;
use crate::counters;
use crate::load::{closed_loop, run_without_errors, send_once};
use crate::relay::{LinkConditions, RelayedBytes};
use crate::scenario::{self, Scenario, SidecarTarget};

/// The number of storage nodes in the small cluster.
pub const FEW_NODES: usize = 3;
/// The number of storage nodes in the large cluster.
pub const MANY_NODES: usize = 9;
/// The number of gateways in the small cluster.
pub const FEW_GATEWAYS: usize = 10;
/// The number of actors or keys that get one write each. At this count, a share varies randomly by
/// about 0.01.
const SPREAD_WRITES: usize = 3_000;
/// The size of the value that a turn writes. With the default bandwidth, nine nodes commit so few
/// such values that two cores suffice.
const LARGE_VALUE_BYTES: usize = 16_000;
/// The number of client connections per node. More would only lengthen the link queues, which also
/// delay heartbeats.
const CONNECTIONS_PER_NODE: usize = 4;

const SPREAD_STORE: &str = "\
apiVersion: dapr.io/v1alpha1
kind: Component
metadata: { name: statestore }
spec: { type: state.callboard, version: v1, metadata: [{ name: partitionBy, value: key }] }
";

/// Measures the share of all writes that the busiest node stores, for actors and for a state store
/// that spreads its keys over all partitions.
pub async fn busiest_share(mut cluster: RelayedCluster<'_>) -> anyhow::Result<ScalingCell> {
    let resources = tempfile::TempDir::new().context("make a folder for the resources")?;
    std::fs::write(resources.path().join("store.yaml"), SPREAD_STORE)
        .context("write a Component")?;
    cluster.set_default_flag("--resources-path", &resources.path().to_string_lossy());

    cluster.grow(BenchNodeRole::StorageWithApp, 1).await?;
    cluster
        .grow(BenchNodeRole::StorageWithApp, MANY_NODES)
        .await?;

    let status = cluster.api()?.get("status").await?;
    let replicas = status["replicas"]
        .as_f64()
        .context("the status has no number of copies")?;
    // Each write adds one log entry per replica, so the share of writes is that much higher.
    let actors_share = replicas * max_log_entry_share(&cluster, Scenario::ReadWrite).await?;
    let store_share = replicas * max_log_entry_share(&cluster, Scenario::State).await?;
    let even_share = replicas / MANY_NODES as f64;

    Ok(ScalingCell {
        figure: format!("{actors_share:.2}; {store_share:.2}"),
        details: format!(
            "actors; a spread store. Even: {even_share:.2}. {} partitions",
            status["partitions"]["total"]
        ),
    })
}

/// Sends the writes, and returns the busiest node's share of the entries that all nodes have added
/// to their logs.
async fn max_log_entry_share(
    cluster: &RelayedCluster<'_>,
    scenario: Scenario,
) -> anyhow::Result<f64> {
    let target = SidecarTarget {
        actors: SPREAD_WRITES,
        ..cluster.nodes[0].target.clone()
    };
    let writes = scenario::requests(scenario, &target).context(scenario.requirement())?;

    let before = log_entries(cluster).await?;
    send_once(cluster.addresses(), writes, cluster.nodes.len()).await?;
    let after = log_entries(cluster).await?;

    let added: Vec<f64> = after
        .iter()
        .zip(before)
        .map(|(after, before)| after - before)
        .collect();
    let busiest = added.iter().copied().fold(0.0, f64::max);
    Ok(busiest / added.iter().sum::<f64>())
}

async fn log_entries(cluster: &RelayedCluster<'_>) -> anyhow::Result<Vec<f64>> {
    futures_util::future::try_join_all(
        cluster
            .nodes
            .iter()
            .map(|node| counters::log_entries(node.metrics)),
    )
    .await
}

/// Measures the maximum latency of a turn while the partitions double, and without a split for
/// comparison.
pub async fn split_wait(
    args: &ScalingBenchArgs,
    mut cluster: RelayedCluster<'_>,
) -> anyhow::Result<ScalingCell> {
    cluster
        .grow(BenchNodeRole::StorageWithApp, FEW_NODES)
        .await?;
    let turns = scenario::requests(Scenario::ReadWrite, &cluster.nodes[0].target)
        .context("the node has no app")?;

    let run_load = || {
        run_without_errors(closed_loop(
            cluster.addresses(),
            turns.clone(),
            CONNECTIONS_PER_NODE * FEW_NODES,
            args.duration,
        ))
    };
    let partition_count = async || {
        cluster.api()?.get("status").await?["partitions"]["total"]
            .as_u64()
            .context("no number of partitions")
    };

    let before = partition_count().await?;
    let baseline = run_load().await?;

    let split = async {
        // Start the split after the warm-up has ended.
        tokio::time::sleep(args.duration / 4).await;
        cluster
            .api()?
            .put(&format!("partitions?count={}", 2 * before))
            .await
    };
    let (splitting, ()) = tokio::try_join!(run_load(), split)?;
    let after = partition_count().await?;
    ensure!(
        after == 2 * before,
        "the splits have outlasted the load; give a longer --duration"
    );

    let [splitting, baseline] =
        [splitting, baseline].map(|outcome| outcome.latencies.summary().max / 1e3);
    Ok(ScalingCell {
        figure: format!("{splitting:.0}"),
        details: format!("from {before} to {after} partitions; {baseline:.0} without a split"),
    })
}

/// Measures the turn rate of the large cluster relative to the small one, when each node's
/// bandwidth is the bottleneck. The details list the rate at each intermediate size.
pub async fn bandwidth_limited_turns(
    args: &ScalingBenchArgs,
    mut cluster: RelayedCluster<'_>,
) -> anyhow::Result<ScalingCell> {
    let few = limited_rate(args, &mut cluster, FEW_NODES).await?;
    let mut many = few;
    let mut curve = vec![few.to_string()];
    for nodes in (FEW_NODES..=MANY_NODES).step_by(2).skip(1) {
        many = limited_rate(args, &mut cluster, nodes).await?;
        curve.push(many.to_string());
    }

    Ok(ScalingCell {
        figure: format!("{:.2}", many.rate / few.rate),
        details: curve.join("; "),
    })
}

/// One run with a limited bandwidth.
#[derive(Debug, Clone, Copy)]
struct LimitedRun {
    nodes: usize,
    /// Turns per second.
    rate: f64,
    /// The fraction of its bandwidth that the busiest link has used. If it is far below 1,
    /// something else was the limit.
    utilization: f64,
    /// The bytes that all nodes have sent for each byte of a value. Three replicas need 2; anything
    /// above that was sent repeatedly.
    amplification: f64,
}

impl fmt::Display for LimitedRun {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            nodes,
            rate,
            utilization,
            amplification,
        } = self;
        write!(
            out,
            "{nodes} nodes {rate:.0}/s, {:.0} % full, sent {amplification:.1} times",
            100.0 * utilization
        )
    }
}

/// Grows the cluster without a bandwidth limit, and measures it with one.
async fn limited_rate(
    args: &ScalingBenchArgs,
    cluster: &mut RelayedCluster<'_>,
    nodes: usize,
) -> anyhow::Result<LimitedRun> {
    cluster.grow(BenchNodeRole::StorageWithApp, nodes).await?;
    // Each node's target has its own actor ids. Those of the newest node are unused, so no actor is
    // still active in an app that was chosen before the cluster grew.
    let target = &cluster.nodes[nodes - 1].target;
    let turns: Arc<[_]> = (0..target.actors)
        .map(|actor| target.fill(actor, LARGE_VALUE_BYTES).into())
        .collect();
    let plan = closed_loop(
        cluster.addresses(),
        turns,
        CONNECTIONS_PER_NODE * nodes,
        args.duration,
    );

    cluster.set_network(LinkConditions {
        bandwidth: Some(args.bandwidth),
        ..LinkConditions::PERFECT
    });
    let before: Vec<_> = cluster
        .nodes
        .iter()
        .map(|node| node.relay.bytes())
        .collect();
    let warm_up = plan.warm_up;
    let outcome = run_without_errors(plan)
        .await
        .with_context(|| format!("{nodes} nodes"))?;
    let bytes_since = |(node, before): (&RelayedNode, RelayedBytes)| {
        let after = node.relay.bytes();
        RelayedBytes {
            sent: after.sent - before.sent,
            received: after.received - before.received,
        }
    };
    let traffic: Vec<_> = cluster.nodes.iter().zip(before).map(bytes_since).collect();
    cluster.set_network(LinkConditions::PERFECT);

    let seconds = (warm_up + outcome.elapsed).as_secs_f64();
    let busiest_link_bytes = traffic
        .iter()
        .map(|bytes| bytes.sent.max(bytes.received))
        .max()
        .unwrap_or(0);
    let sent: u64 = traffic.iter().map(|bytes| bytes.sent).sum();
    let rate = outcome.throughput();
    Ok(LimitedRun {
        nodes,
        rate,
        utilization: busiest_link_bytes as f64 / seconds / args.bandwidth.get() as f64,
        amplification: sent as f64 / seconds / (rate * LARGE_VALUE_BYTES as f64),
    })
}

/// Measures the idle traffic per gateway with many gateways, relative to that with few.
pub async fn idle_traffic(
    args: &ScalingBenchArgs,
    mut cluster: RelayedCluster<'_>,
) -> anyhow::Result<ScalingCell> {
    cluster.grow(BenchNodeRole::Storage, FEW_NODES).await?;
    let few = idle_rate(args, &mut cluster, FEW_GATEWAYS).await?;
    let many = idle_rate(args, &mut cluster, usize::from(args.gateways)).await?;

    Ok(ScalingCell {
        figure: format!("{:.2}", many / few),
        details: format!(
            "{} kB/s to {} kB/s",
            human::rounded(many / 1e3),
            human::rounded(few / 1e3)
        ),
    })
}

/// Measures the bytes per second that a gateway sends and receives, as the mean of all gateways.
async fn idle_rate(
    args: &ScalingBenchArgs,
    cluster: &mut RelayedCluster<'_>,
    gateways: usize,
) -> anyhow::Result<f64> {
    cluster.grow(BenchNodeRole::Gateway, gateways).await?;
    tokio::time::sleep(args.idle_after).await;

    let total_bytes = || {
        let bytes = cluster
            .with_role(BenchNodeRole::Gateway)
            .map(|node| node.relay.bytes());
        bytes.map(|bytes| bytes.sent + bytes.received).sum::<u64>()
    };
    let before = total_bytes();
    tokio::time::sleep(args.duration).await;
    let traffic = total_bytes() - before;

    let nodes = &cluster.api()?.get("status").await?["nodes"];
    ensure!(
        nodes["up"] == cluster.nodes.len(),
        "not all nodes are up after the count: {nodes}"
    );
    Ok(traffic as f64 / gateways as f64 / args.duration.as_secs_f64())
}
