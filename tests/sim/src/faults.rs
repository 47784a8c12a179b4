//! What breaks, and how it ends.

use std::time::Duration;

use crate::cluster::{Ending, SimCluster};
use crate::machine::network::{self, Firewall};
use crate::machine::{Host, disk, now};
use crate::plan::MAX_CLOCK_OFFSET;
use crate::random::Random;

#[derive(Debug, Clone)]
pub enum Fault {
    Ends(Vec<Host>, Ending),
    /// SIGTERM.
    Stops(Host),
    /// SIGSTOP.
    Pauses(Host),
    AppDies(Host),
    AppPauses(Host),
    /// It replaces the rules that there are.
    Firewall(Firewall),
    Jitter(Duration),
    /// `Duration::MAX`: the disk hangs.
    SlowDisk(Host, Duration),
    /// Milliseconds.
    ClockJumps(Host, i64),
}

impl Fault {
    /// Any fault, on one of these machines.
    pub fn any(dice: &mut Random, hosts: &[Host], has_bad_clocks: bool) -> Self {
        let host = *dice.pick(hosts).expect("a machine");
        match dice.below(20) {
            0 => Self::Stops(host),
            1 => Self::Ends(
                hosts.to_vec(),
                if dice.one_in(2) {
                    Ending::Kill
                } else {
                    Ending::PowerCut
                },
            ),
            2 => Self::AppDies(host),
            3 => Self::AppPauses(host),
            4 => Self::Jitter(dice.millis(5, 400)),
            5 => Self::SlowDisk(host, dice.millis(5, 300)),
            6 | 7 if has_bad_clocks => Self::ClockJumps(
                host,
                dice.below(2 * MAX_CLOCK_OFFSET) as i64 - MAX_CLOCK_OFFSET as i64,
            ),
            _ => Self::of_node(dice, hosts),
        }
    }

    /// A fault that the status must notice.
    pub fn of_node(dice: &mut Random, hosts: &[Host]) -> Self {
        let host = *dice.pick(hosts).expect("a machine");
        match dice.below(12) {
            0 | 1 => Self::Ends(vec![host], Ending::Kill),
            2 => Self::Ends(vec![host], Ending::PowerCut),
            3..6 => Self::Pauses(host),
            6 => Self::SlowDisk(host, Duration::MAX),
            7..10 => Self::Firewall(isolation(host, hosts)),
            _ => Self::Firewall(partial_partition(dice, hosts)),
        }
    }

    pub fn begin(&self, cluster: &mut SimCluster) {
        tracing::info!("begins: {self:?}");
        match self {
            Self::Ends(hosts, ending) => hosts.iter().for_each(|host| cluster.end(*host, *ending)),
            Self::Stops(host) => cluster.terminate(*host),
            Self::Pauses(host) => cluster.machines[*host].is_paused = true,
            Self::AppDies(host) => cluster.kill_app(*host),
            Self::AppPauses(host) => {
                let until = now() + cluster.world.dice(duration);
                cluster.machines[*host]
                    .app
                    .iter()
                    .for_each(|app| *app.paused_until.lock() = until);
            }
            Self::Firewall(rules) => network::state().firewall = rules.clone(),
            Self::Jitter(jitter) => network::state().jitter = *jitter,
            Self::SlowDisk(host, slowness) => disk::with(*host, |disk| disk.slowness = *slowness),
            Self::ClockJumps(host, offset) => cluster.machines[*host].clock.offset = *offset,
        }
    }

    pub fn end(&self, cluster: &mut SimCluster) {
        tracing::info!("ends: {self:?}");
        match self {
            Self::Ends(hosts, _) => hosts.iter().for_each(|host| restart(cluster, *host)),
            Self::Stops(host) => restart(cluster, *host),
            Self::Pauses(host) => cluster.machines[*host].is_paused = false,
            Self::AppDies(host) => cluster.start_app(*host),
            Self::Firewall(_) => network::state().firewall = Firewall::default(),
            Self::Jitter(_) => network::state().jitter = Duration::ZERO,
            Self::SlowDisk(host, _) => disk::with(*host, |disk| disk.slowness = Duration::ZERO),
            Self::AppPauses(_) | Self::ClockJumps(..) => {}
        }
    }
}

/// Starts what does not run on a machine. A node that takes too long to stop is killed, as by its
/// supervisor.
pub fn restart(cluster: &mut SimCluster, host: Host) {
    if cluster.is_stopping(host) {
        cluster.end(host, Ending::Kill);
    }
    cluster.start(host);
    cluster.start_app(host);
}

/// The duration of a fault: too short to be noticed, about as long as a lease, or long enough for a
/// fail-over.
pub fn duration(dice: &mut Random) -> Duration {
    match dice.below(3) {
        0 => dice.millis(1, 300),
        1 => dice.millis(300, 2_500),
        _ => dice.millis(2_500, 6_000),
    }
}

/// Each machine with each other one, in both orders.
pub fn pairs(hosts: &[Host]) -> impl Iterator<Item = (Host, Host)> {
    hosts
        .iter()
        .flat_map(|from| hosts.iter().map(move |to| (*from, *to)))
        .filter(|(from, to)| from != to)
}

fn isolation(host: Host, hosts: &[Host]) -> Firewall {
    let closed = || {
        pairs(hosts)
            .filter(|(from, to)| *from == host || *to == host)
            .collect()
    };
    Firewall {
        tcp: closed(),
        udp: closed(),
        ..Firewall::default()
    }
}

/// Closes random directions, for TCP and UDP apart or alike.
pub fn partial_partition(dice: &mut Random, hosts: &[Host]) -> Firewall {
    let [tcp, udp] = [dice.between(2, 5), dice.below(4)].map(|one_in| {
        let closed = pairs(hosts).filter(|_| dice.one_in(one_in));
        closed.collect::<std::collections::BTreeSet<_>>()
    });
    if dice.one_in(3) {
        // Cables are cut.
        let both = || {
            tcp.iter()
                .flat_map(|(from, to)| [(*from, *to), (*to, *from)])
                .collect()
        };
        return Firewall {
            tcp: both(),
            udp: both(),
            ..Firewall::default()
        };
    }
    Firewall {
        tcp,
        udp,
        rejects: dice.one_in(3),
        keeps_open: dice.one_in(6),
    }
}
