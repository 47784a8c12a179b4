//! A scenario of the simulation. When a node stops, its partitions are handed to new owners while
//! turns that take seconds are still running. A crash at any step of this hand-over must neither
//! lose a write nor run a call twice.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::task::JoinHandle;

use crate::Verdict;
use crate::cluster::{ProcessEnd, SimCluster, singleton_groups};
use crate::faults::{self, Fault, restart};
use crate::machine::Host;

/// The number of clients with long turns. With this many, a partition is hardly ever without a long
/// turn.
const LONG_TURN_CLIENTS: usize = 8;
/// The time from SIGTERM until a node begins its handovers.
const HANDOVER_DELAY: Duration = Duration::from_millis(250);
/// The time within which a stopping node must exit.
const STOP_TIMEOUT: Duration = Duration::from_secs(45);

/// Starts the clients with long turns. Each has an actor of its own.
pub fn start_long_turns(cluster: &SimCluster) -> Vec<JoinHandle<()>> {
    let start = |number| {
        cluster.spawn(
            cluster
                .clients
                .clone()
                .run_long_turns(format!("order-{number}")),
        )
    };
    (0..LONG_TURN_CLIENTS).map(start).collect()
}

/// Stops a node gracefully, and meanwhile fails a random node: the old owner, the next one, or a
/// host.
///
/// One series of steps begins with the hand-over: offer, notice, transfer, claim, seal, new tokens.
/// Another one begins when a handler ends: outcome, commit, verdict. A short random time after one
/// of these two moments reaches each step.
pub fn handover_crashes(cluster: &mut SimCluster, hosts: &[Host]) -> Verdict {
    let world = cluster.world.clone();
    for round in 0..4 {
        let stopping = *world.with_rng(|rng| rng.pick(hosts)).expect("a node");
        cluster.terminate(stopping);
        cluster.run_for(HANDOVER_DELAY)?;

        let aims_at_turn_end = round % 2 == 1;
        let round_trips = if aims_at_turn_end { 4 } else { 10 };
        if aims_at_turn_end {
            cluster.run_for(Duration::from_millis(50) + 20 * world.plan.delay)?;
            let ended = || world.long_turns.load(Ordering::Relaxed);
            let before = ended();
            cluster.run_until(Duration::from_secs(6), |_| ended() > before)?;
        }
        let max_millis = round_trips * (2 + 2 * world.plan.delay.as_millis() as u64);
        cluster.run_for(world.with_rng(|rng| rng.millis(0, max_millis)))?;

        let fault = world.with_rng(|rng| match rng.below(3) {
            0 => Fault::random_node_fault(rng, hosts),
            1 => Fault::Crash(vec![stopping], ProcessEnd::Kill),
            _ => Fault::Crash(
                vec![*rng.pick(hosts).expect("a node")],
                ProcessEnd::PowerCut,
            ),
        });
        fault.begin(cluster);
        cluster.run_for(world.with_rng(faults::random_duration))?;
        fault.end(cluster);

        if !cluster.run_until(STOP_TIMEOUT, |cluster| !cluster.is_stopping(stopping))? {
            return Err(format!("node {stopping} does not stop"));
        }
        restart(cluster, stopping);
        cluster.expect_service(
            &singleton_groups(hosts),
            Duration::from_secs(15),
            "after a crash in a hand-over",
        )?;
        crate::scenarios::settle(cluster)?;
    }
    Ok(())
}
