//! Measures the latency of writes and turns, in round trips between nodes. The client and the apps
//! reach their nodes without delay.
//!
//! Each cluster forms on a fast network, which then becomes slow. Each figure is a median.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;

use super::args::ScalingBenchArgs;
use super::cluster::{BenchNodeRole, RelayedCluster, RelayedNode};
use super::row::ScalingCell;
use crate::app::ACTOR_TYPE;
use crate::load::{closed_loop, run_without_errors, send_once};
use crate::relay::LinkConditions;
use crate::scenario::{self, Scenario};
use crate::stats::LatencyRecorder;
use crate::wire::PreparedRequest;

/// The number of connections that write to one partition at the same time.
pub const CONNECTIONS: usize = 32;
/// A single connection sends its requests one after the other.
const ONE_CONNECTION: usize = 1;
/// The time without a write after which a partition stops sending its own heartbeats.
pub const IDLE_TIME: Duration = Duration::from_secs(3);
const STORAGE_NODES: usize = 3;
const GATEWAYS: usize = 2;
/// The number of writes used to detect which partition holds a key.
const PROBES: usize = 20;

/// Measures concurrent writes to one state store, sent to the owner of its partition.
pub async fn commit(
    args: &ScalingBenchArgs,
    mut cluster: RelayedCluster<'_>,
) -> anyhow::Result<ScalingCell> {
    cluster.grow(BenchNodeRole::Storage, STORAGE_NODES).await?;
    let writes = requests(Scenario::State, &cluster.nodes[0])?;
    let owner = find_owner(&cluster, &writes[0]).await?;

    cluster.set_network(LinkConditions::with_round_trip(args.round_trip));
    let outcome = run_without_errors(closed_loop(
        [owner.target.dapr].into(),
        writes,
        CONNECTIONS,
        args.duration,
    ))
    .await?;
    Ok(latency_cell(args, &outcome.latencies))
}

/// Measures single turns of an active actor, each sent to its owner after an idle period. The
/// owner's app runs them, so only the write needs the network.
pub async fn turn_after_idle(
    args: &ScalingBenchArgs,
    mut cluster: RelayedCluster<'_>,
) -> anyhow::Result<ScalingCell> {
    cluster
        .grow(BenchNodeRole::StorageWithApp, STORAGE_NODES)
        .await?;
    let turn = requests(Scenario::HotReadWrite, &cluster.nodes[0])?;
    let owner = find_owner(&cluster, &turn[0]).await?;

    cluster.set_network(LinkConditions::with_round_trip(args.round_trip));
    let mut latencies = LatencyRecorder::default();
    for _ in 0..=args.duration.as_secs() / IDLE_TIME.as_secs() {
        tokio::time::sleep(IDLE_TIME).await;
        let outcome = send_once(
            [owner.target.dapr].into(),
            Arc::clone(&turn),
            ONE_CONNECTION,
        )
        .await?;
        latencies.merge(&outcome.latencies);
    }
    Ok(latency_cell(args, &latencies))
}

/// Measures sequential turns of an active actor, sent to a gateway. Only gateways have apps.
pub async fn gateway_turn(
    args: &ScalingBenchArgs,
    mut cluster: RelayedCluster<'_>,
) -> anyhow::Result<ScalingCell> {
    cluster.grow(BenchNodeRole::Storage, STORAGE_NODES).await?;
    cluster.grow(BenchNodeRole::Gateway, GATEWAYS).await?;

    let gateway = cluster
        .with_role(BenchNodeRole::Gateway)
        .next()
        .context("there is no gateway")?;
    let turn = requests(Scenario::HotReadWrite, gateway)?;
    send_once(
        [gateway.target.dapr].into(),
        Arc::clone(&turn),
        ONE_CONNECTION,
    )
    .await
    .context("activate the actor")?;

    cluster.set_network(LinkConditions::with_round_trip(args.round_trip));
    let outcome = run_without_errors(closed_loop(
        [gateway.target.dapr].into(),
        turn,
        ONE_CONNECTION,
        args.duration,
    ))
    .await?;
    Ok(latency_cell(args, &outcome.latencies))
}

/// Runs [`gateway_turn`], with one commit at the end of each turn.
pub async fn gateway_turn_end(
    args: &ScalingBenchArgs,
    mut cluster: RelayedCluster<'_>,
) -> anyhow::Result<ScalingCell> {
    cluster.set_default_flag("--commit-at-turn-end", ACTOR_TYPE);
    gateway_turn(args, cluster).await
}

fn requests(scenario: Scenario, node: &RelayedNode) -> anyhow::Result<Arc<[PreparedRequest]>> {
    scenario::requests(scenario, &node.target).context(scenario.requirement())
}

/// Repeats a write, and returns the owner of the partition whose log has grown most.
async fn find_owner(
    cluster: &RelayedCluster<'_>,
    write: &PreparedRequest,
) -> anyhow::Result<RelayedNode> {
    let before = cluster.api()?.get("partitions").await?;
    send_once(
        cluster.addresses(),
        vec![write.clone(); PROBES].into(),
        ONE_CONNECTION,
    )
    .await
    .context("find the owner")?;
    let after = cluster.api()?.get("partitions").await?;

    let [before, after] =
        [&before, &after].map(|response| response["partitions"].as_array().into_iter().flatten());
    let busiest = before.zip(after).max_by_key(|(before, after)| {
        let index_after = after["lastLog"].as_u64()?;
        let index_before = before["lastLog"].as_u64()?;
        Some(index_after.saturating_sub(index_before))
    });
    let (_, partition) = busiest.context("the cluster has no partition")?;

    let owner = cluster
        .nodes
        .iter()
        .find(|node| partition["owner"]["name"] == node.name);
    owner.cloned().context("the partition has no owner")
}

fn latency_cell(args: &ScalingBenchArgs, latencies: &LatencyRecorder) -> ScalingCell {
    let summary = latencies.summary();
    let round_trips = |micros: f64| args.in_round_trips(Duration::from_secs_f64(micros / 1e6));
    ScalingCell {
        figure: format!("{:.2}", round_trips(summary.p50)),
        details: format!(
            "mean {:.2}, p99 {:.2}",
            round_trips(summary.mean),
            round_trips(summary.p99)
        ),
    }
}
