//! The faults that the simulation injects, and how each is healed. A `Host` is the number of a
//! simulated machine.

use std::time::Duration;

use crate::cluster::{ProcessEnd, SimCluster};
use crate::machine::network::{self, Firewall};
use crate::machine::{Host, disk, now};
use crate::plan::MAX_CLOCK_OFFSET;
use crate::random::Random;

/// A fault that lasts from [`Fault::begin`] to [`Fault::end`].
#[derive(Debug, Clone)]
pub enum Fault {
    /// The node processes of these machines end.
    Crash(Vec<Host>, ProcessEnd),
    /// The node gets SIGTERM.
    Terminate(Host),
    /// The node gets SIGSTOP.
    Pause(Host),
    KillApp(Host),
    PauseApp(Host),
    /// These rules replace the current firewall.
    Firewall(Firewall),
    Jitter(Duration),
    /// Each sync takes this much longer. With `Duration::MAX`, the disk hangs.
    SlowDisk(Host, Duration),
    /// The wall clock jumps to this offset from the true time, in milliseconds.
    ClockJump(Host, i64),
}

impl Fault {
    /// Picks a random fault of any kind among `hosts`.
    pub fn random(rng: &mut Random, hosts: &[Host], has_bad_clocks: bool) -> Self {
        let host = *rng.pick(hosts).expect("a machine");
        match rng.below(20) {
            0 => Self::Terminate(host),
            1 => Self::Crash(
                hosts.to_vec(),
                if rng.one_in(2) {
                    ProcessEnd::Kill
                } else {
                    ProcessEnd::PowerCut
                },
            ),
            2 => Self::KillApp(host),
            3 => Self::PauseApp(host),
            4 => Self::Jitter(rng.millis(5, 400)),
            5 => Self::SlowDisk(host, rng.millis(5, 300)),
            6 | 7 if has_bad_clocks => Self::ClockJump(
                host,
                rng.below(2 * MAX_CLOCK_OFFSET) as i64 - MAX_CLOCK_OFFSET as i64,
            ),
            _ => Self::random_node_fault(rng, hosts),
        }
    }

    /// Picks a random fault that the cluster status must report.
    pub fn random_node_fault(rng: &mut Random, hosts: &[Host]) -> Self {
        let host = *rng.pick(hosts).expect("a machine");
        match rng.below(12) {
            0 | 1 => Self::Crash(vec![host], ProcessEnd::Kill),
            2 => Self::Crash(vec![host], ProcessEnd::PowerCut),
            3..6 => Self::Pause(host),
            6 => Self::SlowDisk(host, Duration::MAX),
            7..10 => Self::Firewall(isolation(host, hosts)),
            _ => Self::Firewall(partial_partition(rng, hosts)),
        }
    }

    pub fn begin(&self, cluster: &mut SimCluster) {
        tracing::info!("begins: {self:?}");
        match self {
            Self::Crash(hosts, ending) => {
                for host in hosts {
                    cluster.end(*host, *ending);
                }
            }
            Self::Terminate(host) => cluster.terminate(*host),
            Self::Pause(host) => cluster.machines[*host].is_paused = true,
            Self::KillApp(host) => cluster.kill_app(*host),
            Self::PauseApp(host) => {
                let until = now() + cluster.world.with_rng(random_duration);
                if let Some(app) = &cluster.machines[*host].app {
                    *app.paused_until.lock() = until;
                }
            }
            Self::Firewall(rules) => network::state().firewall = rules.clone(),
            Self::Jitter(jitter) => network::state().jitter = *jitter,
            Self::SlowDisk(host, delay) => disk::with(*host, |disk| disk.sync_delay = *delay),
            Self::ClockJump(host, offset) => cluster.machines[*host].clock.offset = *offset,
        }
    }

    pub fn end(&self, cluster: &mut SimCluster) {
        tracing::info!("ends: {self:?}");
        match self {
            Self::Crash(hosts, _) => {
                for host in hosts {
                    restart(cluster, *host);
                }
            }
            Self::Terminate(host) => restart(cluster, *host),
            Self::Pause(host) => cluster.machines[*host].is_paused = false,
            Self::KillApp(host) => cluster.start_app(*host),
            Self::Firewall(_) => network::state().firewall = Firewall::default(),
            Self::Jitter(_) => network::state().jitter = Duration::ZERO,
            Self::SlowDisk(host, _) => disk::with(*host, |disk| disk.sync_delay = Duration::ZERO),
            Self::PauseApp(_) | Self::ClockJump(..) => {}
        }
    }
}

/// Starts the node and the app of a machine, unless they are running. A node that takes too long to
/// stop is killed, as by its supervisor.
pub fn restart(cluster: &mut SimCluster, host: Host) {
    if cluster.is_stopping(host) {
        cluster.end(host, ProcessEnd::Kill);
    }
    cluster.start(host);
    cluster.start_app(host);
}

/// Picks the duration of a fault: too short to be noticed, about as long as a lease, or long enough
/// for a fail-over.
pub fn random_duration(rng: &mut Random) -> Duration {
    match rng.below(3) {
        0 => rng.millis(1, 300),
        1 => rng.millis(300, 2_500),
        _ => rng.millis(2_500, 6_000),
    }
}

/// Returns all ordered pairs of distinct hosts.
pub fn pairs(hosts: &[Host]) -> impl Iterator<Item = (Host, Host)> {
    hosts
        .iter()
        .flat_map(|from| hosts.iter().map(move |to| (*from, *to)))
        .filter(|(from, to)| from != to)
}

/// Returns a firewall that blocks all traffic between `host` and the other `hosts`.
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

/// Returns a firewall that blocks random directions, either separately for TCP and UDP or for both.
pub fn partial_partition(rng: &mut Random, hosts: &[Host]) -> Firewall {
    let [tcp, udp] = [rng.between(2, 5), rng.below(4)].map(|one_in| {
        let closed = pairs(hosts).filter(|_| rng.one_in(one_in));
        closed.collect::<std::collections::BTreeSet<_>>()
    });

    if rng.one_in(3) {
        // Simulate cut cables, which block both protocols in both directions.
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
        rejects: rng.one_in(3),
        keeps_open: rng.one_in(6),
    }
}
