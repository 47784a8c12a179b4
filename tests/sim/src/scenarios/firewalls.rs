//! Scenarios in which a firewall closes ports or partitions the network.

use super::{RECOVERY_TIMEOUT, seconds};
use crate::Verdict;
use crate::cluster::{SimCluster, singleton_groups};
use crate::faults::{self, Fault};
use crate::machine::Host;
use crate::machine::network::Firewall;

/// The owner of a partition accepts no connections. Its own connections work.
pub(super) fn closed_peer_port(cluster: &mut SimCluster, hosts: &[Host]) -> Verdict {
    let listing = cluster
        .block_on(SimCluster::operator_request(0, "GET", "partitions"))?
        .map(|response| response.json());
    let owner = listing.unwrap_or_default()["partitions"][0]["owner"]["name"].clone();
    let closed_host = hosts
        .iter()
        .find(|host| owner == format!("node-{host}"))
        .unwrap_or(&hosts[0]);

    let tcp = faults::pairs(hosts)
        .filter(|(_, to)| to == closed_host)
        .collect();
    let rejects = cluster.world.with_rng(|rng| rng.one_in(3));
    network_partition(
        cluster,
        hosts,
        Firewall {
            tcp,
            rejects,
            ..Firewall::default()
        },
    )
}

/// Builds the firewall that the bits of [`crate::plan::Scenario::ClosedPorts`] describe.
pub(super) fn closed_ports(cluster: &SimCluster, hosts: &[Host], closed: u16) -> Firewall {
    let closed_by = |bits: u16| {
        faults::pairs(hosts)
            .enumerate()
            .filter(move |(bit, _)| bits >> bit & 1 == 1)
    };
    // Three nodes have six directed pairs, so TCP and UDP take six bits each.
    let [tcp, udp] =
        [closed, closed >> 6].map(|bits| closed_by(bits).map(|(_, pair)| pair).collect());
    Firewall {
        tcp,
        udp,
        rejects: cluster.world.with_rng(|rng| rng.one_in(3)),
        keeps_open: false,
    }
}

/// Raises `firewall`, and checks that all nodes of a connected majority serve and that the status
/// names what is blocked.
pub(super) fn network_partition(
    cluster: &mut SimCluster,
    hosts: &[Host],
    firewall: Firewall,
) -> Verdict {
    let majority = connected_majority(hosts, &firewall);

    let fault = Fault::Firewall(firewall.clone());
    fault.begin(cluster);
    // Calls that succeed before the nodes have noticed the fault would prove nothing.
    let detection_time = seconds(6);
    cluster.run_for(detection_time)?;
    cluster.expect_service(
        &singleton_groups(&majority),
        RECOVERY_TIMEOUT - detection_time,
        &format!("behind {firewall:?}"),
    )?;

    if let Some(host) = majority.first() {
        let status = cluster.status(*host)?;
        let problems = status["problems"].to_string();
        let is_reported = |(from, to): (Host, Host)| {
            problems.contains(&format!("node-{from} cannot connect to node-{to}"))
        };
        let has_false_report =
            faults::pairs(hosts).any(|pair| is_reported(pair) && !firewall.tcp.contains(&pair));
        let is_report_missing = majority.len() == hosts.len()
            && if firewall.tcp.is_empty() {
                !firewall.udp.is_empty() && !problems.contains("UDP")
            } else {
                !firewall.keeps_open && !faults::pairs(hosts).any(is_reported)
            };
        if status["partitions"]["withoutQuorum"] != serde_json::json!([])
            || has_false_report
            || is_report_missing
        {
            return Err(format!("behind {firewall:?}, node {host} says {status}"));
        }
    }

    fault.end(cluster);
    Ok(())
}

/// Returns the connected component that holds a majority of `hosts`, or nothing if none does.
///
/// Two nodes are connected if one can open a connection to the other, or if both are connected
/// with a third.
fn connected_majority(hosts: &[Host], firewall: &Firewall) -> Vec<Host> {
    let is_linked =
        |a: Host, b: Host| !firewall.tcp.contains(&(a, b)) || !firewall.tcp.contains(&(b, a));
    let connected_with = |first: &Host| {
        let mut component = vec![*first];
        while let Some(next) = hosts
            .iter()
            .find(|a| !component.contains(a) && component.iter().any(|b| is_linked(**a, *b)))
        {
            component.push(*next);
        }
        component
    };

    hosts
        .iter()
        .map(connected_with)
        .find(|component| component.len() > hosts.len() / 2)
        .unwrap_or_default()
}
