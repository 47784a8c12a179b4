//! Long turns that are handed from one owner to the next, with a crash after each step.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::task::JoinHandle;

use crate::Verdict;
use crate::cluster::{Ending, SimCluster, each_of};
use crate::faults::{self, Fault, restart};
use crate::machine::Host;

/// With this many, a partition hardly ever has a moment without a long turn.
const LONG_CLIENTS: usize = 8;
/// A node that is told to stop begins its hand-overs after this time.
const HANDS_OVER_AFTER: Duration = Duration::from_millis(250);
/// It has ended within this time.
const STOPS_WITHIN: Duration = Duration::from_secs(45);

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
    (0..LONG_CLIENTS).map(start).collect()
}

/// A node stops, and any node fails meanwhile: the old owner, the next one, or a host.
///
/// One series of steps begins with the hand-over: offer, notice, transfer, claim, seal, new tokens.
/// Another one begins when a handler ends: outcome, commit, verdict. A short random time after one
/// of these two moments reaches each step.
pub fn handover_crashes(cluster: &mut SimCluster, hosts: &[Host]) -> Verdict {
    let world = cluster.world.clone();
    for round in 0..4 {
        let stopping = *world.dice(|dice| dice.pick(hosts)).expect("a node");
        cluster.terminate(stopping);
        cluster.pass(HANDS_OVER_AFTER)?;

        let round_trips = if round % 2 == 0 { 10 } else { 4 };
        if round % 2 == 1 {
            cluster.pass(Duration::from_millis(50) + 20 * world.plan.delay)?;
            let ended = || world.long_turns.load(Ordering::Relaxed);
            let before = ended();
            cluster.pass_until(Duration::from_secs(6), |_| ended() > before)?;
        }
        let longest = round_trips * (2 + 2 * world.plan.delay.as_millis() as u64);
        cluster.pass(world.dice(|dice| dice.millis(0, longest)))?;

        let fault = world.dice(|dice| match dice.below(3) {
            0 => Fault::of_node(dice, hosts),
            1 => Fault::Ends(vec![stopping], Ending::Kill),
            _ => Fault::Ends(vec![*dice.pick(hosts).expect("a node")], Ending::PowerCut),
        });
        fault.begin(cluster);
        cluster.pass(world.dice(faults::duration))?;
        fault.end(cluster);

        if !cluster.pass_until(STOPS_WITHIN, |cluster| !cluster.is_stopping(stopping))? {
            return Err(format!("node {stopping} does not stop"));
        }
        restart(cluster, stopping);
        cluster.expect_service(
            &each_of(hosts),
            Duration::from_secs(15),
            "after a crash in a hand-over",
        )?;
        crate::scenarios::settle(cluster)?;
    }
    Ok(())
}
