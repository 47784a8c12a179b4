//! Partitions that split during a run: beside any scenario, or with a crash after each step.

use std::time::Duration;

use callboard_storage::{StateTable, keyspace};
use serde_json::Value;
use tokio::time::sleep;

use crate::Verdict;
use crate::cluster::{Ending, SimCluster, each_of};
use crate::faults::{self, Fault};
use crate::machine::{Host, disk};

/// A split and the catching up of one node take less than this.
const DONE_WITHIN: Duration = Duration::from_secs(60);

/// An operator who doubles the partitions twice, at any two moments, through any node that answers.
pub fn split_at_any_time(cluster: &SimCluster) -> impl Future<Output = ()> + use<> {
    let world = cluster.world.clone();
    async move {
        for count in [2, 4].map(|factor| factor * world.plan.partitions) {
            sleep(world.dice(|dice| dice.millis(0, 6_000))).await;
            let host = world.dice(|dice| dice.below(world.plan.nodes as u64)) as Host;
            SimCluster::operator(host, "PUT", &format!("partitions?count={count}")).await;
        }
    }
}

/// The groups of which a node has a record. A split adds one.
fn held_groups(host: Host) -> usize {
    let state = disk::with(host, |disk| disk.stores.open().state);
    state
        .keys(StateTable::System, keyspace::pointers_range(), usize::MAX)
        .map_or(0, |keys| keys.len())
}

/// One partition becomes 16. A node or all of them fail before the first has made the next child,
/// when it has, or when all have. A short random time after each of these moments reaches the steps
/// between them.
pub fn split_crashes(cluster: &mut SimCluster, hosts: &[Host]) -> Verdict {
    let world = cluster.world.clone();
    ask_for(cluster, hosts[0], 16)?;
    for round in 0..6 {
        let before: Vec<_> = hosts.iter().map(|host| held_groups(*host)).collect();
        let with_child = || {
            hosts
                .iter()
                .zip(&before)
                .filter(|(host, before)| held_groups(**host) > **before)
                .count()
        };
        let wanted = [0, 1, hosts.len()][round % 3];
        cluster.pass_until(Duration::from_secs(5), |_| with_child() >= wanted)?;
        let longest = if wanted == 0 { 300 } else { 10 } + 6 * world.plan.delay.as_millis() as u64;
        cluster.pass(world.dice(|dice| {
            if dice.one_in(3) {
                Duration::ZERO
            } else {
                dice.millis(0, longest)
            }
        }))?;
        let fault = world.dice(|dice| match dice.below(4) {
            0 => Fault::Ends(hosts.to_vec(), Ending::PowerCut),
            1 => Fault::Ends(vec![*dice.pick(hosts).expect("a node")], Ending::PowerCut),
            _ => Fault::of_node(dice, hosts),
        });
        fault.begin(cluster);
        cluster.pass(world.dice(faults::duration))?;
        fault.end(cluster);
        if world.dice(|dice| dice.one_in(3)) {
            cluster.expect_service(
                &each_of(hosts),
                Duration::from_secs(15),
                "after a crash in a split",
            )?;
        }
    }
    cluster.await_status(hosts[0], DONE_WITHIN, "16 partitions", |status| {
        status["partitions"]["total"] == 16
    })
}

/// A node is paused when the splits have been asked for. The others go on until they notice that,
/// and the node then catches up with them.
pub fn sleep_through_splits(cluster: &mut SimCluster, hosts: &[Host]) -> Verdict {
    let sleeper = *cluster
        .world
        .dice(|dice| dice.pick(&hosts[1..]))
        .expect("a node");
    ask_for(cluster, hosts[0], 8)?;
    let fault = Fault::Pauses(sleeper);
    fault.begin(cluster);
    cluster.pass(Duration::from_secs(8))?;
    cluster.expect_service(
        &[vec![hosts[0]]],
        Duration::from_secs(10),
        "while a node sleeps through splits",
    )?;
    fault.end(cluster);
    cluster.await_status(hosts[0], DONE_WITHIN, "8 partitions", |status| {
        status["partitions"]["total"] == 8
    })
}

fn ask_for(cluster: &mut SimCluster, host: Host, count: u32) -> Verdict {
    match cluster.complete(SimCluster::operator(
        host,
        "PUT",
        &format!("partitions?count={count}"),
    ))? {
        Some(answer) if answer.status < 300 => Ok(()),
        answer => Err(format!("the split is refused: {answer:?}")),
    }
}

/// Whether a status says that no split is wanted any more.
pub fn have_ended(status: &Value) -> bool {
    status["partitions"]["splittingTo"].is_null()
}
