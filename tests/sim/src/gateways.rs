//! Many sidecars: the gateways stay members, and take calls, whatever happens to their home nodes.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::Verdict;
use crate::cluster::{Ending, SimCluster, each_of};
use crate::faults::{self, Fault, restart};
use crate::machine::Host;
use crate::machine::network::{self, Firewall};
use crate::scenarios::{SERVED_WITHIN, settle};

/// Gateways that start at the same moment.
const AT_ONCE: usize = 50;
/// Longer than a host pings an owner of which it has no actors.
const SESSIONS_REST_AFTER: Duration = Duration::from_secs(21);

/// The gateways join. A firewall comes between the storage nodes. Then one of them fails, one
/// gateway, and all of them.
pub fn gateways(cluster: &mut SimCluster, storage: &[Host]) -> Verdict {
    let world = cluster.world.clone();
    let gateways: Vec<Host> = (storage.len() + 1..cluster.machines.len()).collect();
    for some in gateways.chunks(AT_ONCE) {
        some.iter().for_each(|host| restart(cluster, *host));
        cluster.pass(Duration::from_millis(200))?;
    }
    settle(cluster)?;
    world.entrances.lock().extend(&gateways);
    let some: Vec<Host> = gateways
        .iter()
        .copied()
        .step_by(gateways.len().div_ceil(4).max(1))
        .collect();
    if gateways.len() < AT_ONCE {
        cluster.pass(SESSIONS_REST_AFTER)?;
    }
    // Only the gateways connect the storage nodes.
    let closed: BTreeSet<_> = faults::pairs(storage).collect();
    network::state().firewall = Firewall {
        tcp: closed.clone(),
        udp: closed,
        ..Firewall::default()
    };
    cluster.pass(Duration::from_secs(5))?;
    cluster.expect_service(
        &each_of(&some),
        SERVED_WITHIN,
        "while the storage nodes need gateways to reach each other",
    )?;
    network::state().firewall = Firewall::default();
    let rounds = world.dice(|dice| {
        [
            Fault::of_node(dice, storage),
            Fault::of_node(dice, &gateways),
            Fault::Ends(storage.to_vec(), Ending::PowerCut),
        ]
    });
    for fault in rounds {
        fault.begin(cluster);
        cluster.pass(world.dice(faults::duration))?;
        fault.end(cluster);
        cluster.expect_service(
            &each_of(&some),
            SERVED_WITHIN,
            "at the gateways, after a fault",
        )?;
        settle(cluster)?;
    }
    Ok(())
}
