//! Splits of partitions in a simulated run: in parallel with any scenario, or as scenarios of their
//! own, in which nodes crash or pause in the middle of a split.

use std::time::Duration;

use callboard_storage::{StateTable, keyspace};
use serde_json::Value;
use tokio::time::sleep;

use crate::Verdict;
use crate::cluster::{ProcessEnd, SimCluster, singleton_groups};
use crate::faults::{self, Fault};
use crate::machine::{Host, disk};

/// The time within which the splits must finish and a lagging node must catch up.
const SPLIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Acts as an operator who doubles the partitions twice, at random times and through random nodes.
pub fn split_at_any_time(cluster: &SimCluster) -> impl Future<Output = ()> + use<> {
    let world = cluster.world.clone();
    async move {
        for count in [2, 4].map(|factor| factor * world.plan.partitions) {
            sleep(world.with_rng(|rng| rng.millis(0, 6_000))).await;
            let host = world.with_rng(|rng| rng.below(world.plan.nodes as u64)) as Host;
            SimCluster::operator_request(host, "PUT", &format!("partitions?count={count}")).await;
        }
    }
}

/// Returns the number of Raft groups that a node has on disk. A split adds one.
fn stored_group_count(host: Host) -> usize {
    let state = disk::with(host, |disk| disk.stores.open().state);
    state
        .keys(StateTable::System, keyspace::pointers_range(), usize::MAX)
        .map_or(0, |keys| keys.len())
}

/// Splits one partition into 16 while one node or all of them fail.
///
/// A fault strikes before any node has created the next child (the new partition of a split), after
/// the first has, or after all have. A short random delay after each of these moments reaches the
/// steps between them.
pub fn split_crashes(cluster: &mut SimCluster, hosts: &[Host]) -> Verdict {
    let world = cluster.world.clone();
    request_partitions(cluster, hosts[0], 16)?;

    for round in 0..6 {
        let before: Vec<_> = hosts.iter().map(|host| stored_group_count(*host)).collect();
        let nodes_with_child = || {
            hosts
                .iter()
                .zip(&before)
                .filter(|(host, before)| stored_group_count(**host) > **before)
                .count()
        };
        let min_nodes = [0, 1, hosts.len()][round % 3];
        cluster.run_until(Duration::from_secs(5), |_| nodes_with_child() >= min_nodes)?;

        let max_millis =
            if min_nodes == 0 { 300 } else { 10 } + 6 * world.plan.delay.as_millis() as u64;
        cluster.run_for(world.with_rng(|rng| {
            if rng.one_in(3) {
                Duration::ZERO
            } else {
                rng.millis(0, max_millis)
            }
        }))?;

        let fault = world.with_rng(|rng| match rng.below(4) {
            0 => Fault::Crash(hosts.to_vec(), ProcessEnd::PowerCut),
            1 => Fault::Crash(
                vec![*rng.pick(hosts).expect("a node")],
                ProcessEnd::PowerCut,
            ),
            _ => Fault::random_node_fault(rng, hosts),
        });
        fault.begin(cluster);
        cluster.run_for(world.with_rng(faults::random_duration))?;
        fault.end(cluster);
        if world.with_rng(|rng| rng.one_in(3)) {
            cluster.expect_service(
                &singleton_groups(hosts),
                Duration::from_secs(15),
                "after a crash in a split",
            )?;
        }
    }

    cluster.await_status(hosts[0], SPLIT_TIMEOUT, "16 partitions", |status| {
        status["partitions"]["total"] == 16
    })
}

/// Pauses a node right after requesting splits. The others continue until they detect the pause,
/// and the node later catches up.
pub fn sleep_through_splits(cluster: &mut SimCluster, hosts: &[Host]) -> Verdict {
    let sleeper = *cluster
        .world
        .with_rng(|rng| rng.pick(&hosts[1..]))
        .expect("a node");
    request_partitions(cluster, hosts[0], 8)?;

    let fault = Fault::Pause(sleeper);
    fault.begin(cluster);
    cluster.run_for(Duration::from_secs(8))?;
    cluster.expect_service(
        &[vec![hosts[0]]],
        Duration::from_secs(10),
        "while a node sleeps through splits",
    )?;

    fault.end(cluster);
    cluster.await_status(hosts[0], SPLIT_TIMEOUT, "8 partitions", |status| {
        status["partitions"]["total"] == 8
    })
}

/// Requests `count` partitions, and returns the first node that creates a child, at that moment.
pub fn run_until_first_child(
    cluster: &mut SimCluster,
    hosts: &[Host],
    count: u32,
) -> Verdict<Host> {
    let before: Vec<_> = hosts
        .iter()
        .map(|host| (*host, stored_group_count(*host)))
        .collect();
    let host_with_child = || {
        before
            .iter()
            .find(|(host, groups)| stored_group_count(*host) > *groups)
            .map(|(host, _)| *host)
    };

    request_partitions(cluster, hosts[0], count)?;
    cluster.run_until(SPLIT_TIMEOUT, |_| host_with_child().is_some())?;
    host_with_child().ok_or_else(|| "no partition splits".to_owned())
}

fn request_partitions(cluster: &mut SimCluster, host: Host, count: u32) -> Verdict {
    match cluster.block_on(SimCluster::operator_request(
        host,
        "PUT",
        &format!("partitions?count={count}"),
    ))? {
        Some(response) if response.status < 300 => Ok(()),
        response => Err(format!("the split is refused: {response:?}")),
    }
}

/// Whether `status` shows no pending split.
pub fn are_finished(status: &Value) -> bool {
    status["partitions"]["splittingTo"].is_null()
}
