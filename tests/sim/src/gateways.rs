//! A scenario with many gateways, which must stay members and serve calls whatever happens to their
//! home nodes, the storage nodes through which they take part in the cluster.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::Verdict;
use crate::cluster::{ProcessEnd, SimCluster, singleton_groups};
use crate::faults::{self, Fault, restart};
use crate::machine::Host;
use crate::machine::network::{self, Firewall};
use crate::scenarios::{RECOVERY_TIMEOUT, settle};

/// The number of gateways that start at the same time.
const START_BATCH_SIZE: usize = 50;
/// A time after which a host has stopped pinging the owners for which it hosts no actors.
const SESSION_IDLE_TIME: Duration = Duration::from_secs(21);

/// Joins the gateways and puts a firewall between the storage nodes. Then fails one storage node,
/// one gateway, and finally all storage nodes.
pub fn gateways(cluster: &mut SimCluster, storage: &[Host]) -> Verdict {
    let world = cluster.world.clone();
    // The machine after the storage nodes is the spare one.
    let gateways: Vec<Host> = (storage.len() + 1..cluster.machines.len()).collect();
    for batch in gateways.chunks(START_BATCH_SIZE) {
        for host in batch {
            restart(cluster, *host);
        }
        cluster.run_for(Duration::from_millis(200))?;
    }
    settle(cluster)?;
    world.client_hosts.lock().extend(&gateways);

    let sample: Vec<Host> = gateways
        .iter()
        .copied()
        .step_by(gateways.len().div_ceil(4).max(1))
        .collect();
    if gateways.len() < START_BATCH_SIZE {
        cluster.run_for(SESSION_IDLE_TIME)?;
    }

    // Only the gateways connect the storage nodes.
    let closed: BTreeSet<_> = faults::pairs(storage).collect();
    network::state().firewall = Firewall {
        tcp: closed.clone(),
        udp: closed,
        ..Firewall::default()
    };
    cluster.run_for(Duration::from_secs(5))?;
    cluster.expect_service(
        &singleton_groups(&sample),
        RECOVERY_TIMEOUT,
        "while the storage nodes need gateways to reach each other",
    )?;
    network::state().firewall = Firewall::default();

    let rounds = world.with_rng(|rng| {
        [
            Fault::random_node_fault(rng, storage),
            Fault::random_node_fault(rng, &gateways),
            Fault::Crash(storage.to_vec(), ProcessEnd::PowerCut),
        ]
    });
    for fault in rounds {
        fault.begin(cluster);
        cluster.run_for(world.with_rng(faults::random_duration))?;
        fault.end(cluster);
        cluster.expect_service(
            &singleton_groups(&sample),
            RECOVERY_TIMEOUT,
            "at the gateways, after a fault",
        )?;
        settle(cluster)?;
    }
    Ok(())
}
