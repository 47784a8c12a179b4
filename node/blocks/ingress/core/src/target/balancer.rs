//! Chooses one of several servers, and ejects those that have failed.
//!
//! Each load balancer of a bundle has its own counters, and each node as well. The settings are
//! those of Apigee's manual, "Load balancing across backend servers".

use std::collections::BTreeSet;
use std::time::Duration;

use callboard_policy::resiliency::ejection::{EjectionPolicy, OutlierDetector};
use callboard_util::Instant;
use parking_lot::Mutex;

use crate::outside::TlsChoice;

/// The ejection policy of a bundle without `MaxFailures` and `TargetDisableSecs`.
const DEFAULT_EJECTION: EjectionPolicy = EjectionPolicy {
    max_failures: 0,
    duration: Duration::from_secs(300),
    keeps_failures: false,
};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum BalancerAlgorithm {
    #[default]
    RoundRobin,
    Weighted,
    LeastConnections,
}

/// A server as the bundle and the environment describe it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BalancedServer {
    pub(crate) name: String,
    /// A name or an address, from the environment.
    pub host: String,
    /// The port for calls. A health monitor may use a different one.
    pub port: u16,
    /// Whether the environment or the bundle turns TLS on.
    pub is_tls: bool,
    /// The bundle's TLS settings that have no variables, completed by those of the environment.
    pub tls: Option<TlsChoice>,
    pub(crate) weight: u32,
    /// Whether the server is used only while all others are ejected.
    pub(crate) is_fallback: bool,
}

/// A `<LoadBalancer>` of a bundle, with the load and the failures of its servers.
#[derive(Debug)]
pub struct LoadBalancer {
    /// The enabled servers, in the order of the bundle. Methods name a server by its index.
    pub servers: Vec<BalancedServer>,
    pub(crate) algorithm: BalancerAlgorithm,
    /// The ejection policy from `MaxFailures` and `TargetDisableSecs`. With a health monitor, an
    /// ejection lasts until a probe succeeds.
    pub(crate) ejection: EjectionPolicy,
    /// Whether a failed call is retried on another server.
    pub(crate) retries: bool,
    /// The response statuses that count as failures.
    pub(crate) unhealthy_codes: BTreeSet<u16>,
    states: Mutex<BalancerState>,
}

#[derive(Debug, Default)]
struct BalancerState {
    next: usize,
    servers: Vec<ServerState>,
}

#[derive(Debug, Default)]
struct ServerState {
    outlier: OutlierDetector,
    /// The number of calls in flight.
    running: u32,
    /// The credit for `Weighted`: the server with the most gets the next call.
    credit: i64,
}

impl LoadBalancer {
    pub(crate) fn new(servers: Vec<BalancedServer>, algorithm: BalancerAlgorithm) -> Self {
        let states = BalancerState {
            next: 0,
            servers: servers.iter().map(|_| ServerState::default()).collect(),
        };
        Self {
            servers,
            algorithm,
            ejection: DEFAULT_EJECTION,
            retries: true,
            unhealthy_codes: BTreeSet::new(),
            states: Mutex::new(states),
        }
    }

    /// Chooses the server for a call, and counts the call as running there.
    ///
    /// Skips the servers in `tried`, which have failed for this call. Returns `None` if no server
    /// is left.
    pub(crate) fn begin(&self, now: Instant, tried: &[usize]) -> Option<usize> {
        let mut states = self.states.lock();
        let is_available = |states: &BalancerState, index: usize| {
            !states.servers[index].outlier.is_ejected(|| now) && !tried.contains(&index)
        };
        let candidates: Vec<usize> = (0..self.servers.len())
            .filter(|index| !self.servers[*index].is_fallback && is_available(&states, *index))
            .collect();

        let chosen = match (&*candidates, self.algorithm) {
            ([], _) => (0..self.servers.len())
                .find(|index| self.servers[*index].is_fallback && is_available(&states, *index))?,
            (_, BalancerAlgorithm::RoundRobin) => {
                let next = states.next;
                let chosen = candidates
                    .iter()
                    .copied()
                    .find(|index| *index >= next)
                    .unwrap_or(candidates[0]);
                // A retry does not advance the rotation.
                if tried.is_empty() {
                    states.next = chosen + 1;
                }
                chosen
            }
            (_, BalancerAlgorithm::Weighted) => self.choose_weighted(&mut states, &candidates),
            (_, BalancerAlgorithm::LeastConnections) => candidates
                .iter()
                .copied()
                .min_by_key(|index| states.servers[*index].running)
                .unwrap_or(candidates[0]),
        };

        states.servers[chosen].running += 1;
        Some(chosen)
    }

    /// Chooses the server with the most credit. Credit grows by weight, so the calls to a heavy
    /// server are spread. This is the smooth weighted round-robin of nginx.
    fn choose_weighted(&self, states: &mut BalancerState, candidates: &[usize]) -> usize {
        let weight = |index: usize| i64::from(self.servers[index].weight.max(1));
        let mut chosen = candidates[0];
        for index in candidates {
            states.servers[*index].credit += weight(*index);
            if states.servers[*index].credit > states.servers[chosen].credit {
                chosen = *index;
            }
        }

        states.servers[chosen].credit -= candidates.iter().map(|index| weight(*index)).sum::<i64>();
        chosen
    }

    /// Records the end of a call. `has_failed` is `None` if the call was cancelled or refused.
    pub(crate) fn end(&self, server: usize, has_failed: Option<bool>, now: Instant) {
        let mut states = self.states.lock();
        let state = &mut states.servers[server];
        state.running = state.running.saturating_sub(1);

        match has_failed {
            Some(true) => state.outlier.record_failure(&self.ejection, now),
            Some(false) => state.outlier.record_success(),
            None => {}
        }
    }

    /// Counts a probe of the health monitor. A good one ends the ejection of the server; a bad one
    /// counts as a failure.
    pub fn record_probe(&self, server: usize, is_healthy: bool) {
        let outlier = &self.states.lock().servers[server].outlier;
        match is_healthy {
            true => outlier.readmit(),
            // Only a probe ends this ejection, so its start does not matter.
            false => outlier.record_failure(
                &EjectionPolicy {
                    duration: Duration::MAX,
                    ..self.ejection
                },
                Instant::ZERO,
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn balancer(algorithm: BalancerAlgorithm, weights: &[u32]) -> LoadBalancer {
        let server = |(at, weight): (usize, &u32)| BalancedServer {
            name: at.to_string(),
            host: "h".to_owned(),
            port: 80,
            is_tls: false,
            tls: None,
            weight: *weight,
            is_fallback: *weight == 0,
        };
        LoadBalancer::new(weights.iter().enumerate().map(server).collect(), algorithm)
    }

    fn at(millis: u64) -> Instant {
        Instant(millis.saturating_mul(1_000).min(u64::MAX - 1))
    }

    fn calls(balancer: &LoadBalancer, count: usize, now: u64) -> Vec<Option<usize>> {
        let now = at(now);
        let call = |_| {
            let chosen = balancer.begin(now, &[])?;
            balancer.end(chosen, Some(false), now);
            Some(chosen)
        };
        (0..count).map(call).collect()
    }

    #[test]
    fn servers_take_turns() {
        let balancer = balancer(BalancerAlgorithm::RoundRobin, &[1, 1, 0]);
        assert_eq!(calls(&balancer, 4, 0), [Some(0), Some(1), Some(0), Some(1)]);
        assert_eq!(balancer.begin(at(0), &[0, 1]), Some(2), "the fallback");
        assert_eq!(balancer.begin(at(0), &[0, 1, 2]), None);
    }

    #[test]
    fn a_heavier_server_gets_more_calls_and_a_busy_one_fewer() {
        let weighted = balancer(BalancerAlgorithm::Weighted, &[1, 2]);
        for _ in 0..5 {
            let three = calls(&weighted, 3, 0);
            assert_eq!(
                three.iter().filter(|chosen| **chosen == Some(1)).count(),
                2,
                "{three:?}"
            );
        }
        let least = balancer(BalancerAlgorithm::LeastConnections, &[1, 1]);
        assert_eq!(
            [least.begin(at(0), &[]), least.begin(at(0), &[])],
            [Some(0), Some(1)]
        );
        least.end(1, None, at(0));
        assert_eq!(least.begin(at(0), &[]), Some(1));
    }

    #[test]
    fn a_server_that_fails_often_is_ejected_for_a_time() {
        let mut balancer = balancer(BalancerAlgorithm::RoundRobin, &[1, 1]);
        (balancer.ejection.max_failures, balancer.ejection.duration) =
            (2, Duration::from_millis(100));
        for _ in 0..2 {
            let chosen = balancer.begin(at(0), &[1]).unwrap();
            balancer.end(chosen, Some(true), at(0));
        }
        assert_eq!(calls(&balancer, 2, 99), [Some(1), Some(1)]);
        assert!(calls(&balancer, 2, 100).contains(&Some(0)));
        balancer.ejection.duration = Duration::MAX;
        for _ in 0..2 {
            balancer.begin(at(200), &[1]);
            balancer.end(0, Some(true), at(200));
        }
        assert_eq!(calls(&balancer, 1, u64::MAX), [Some(1)]);
        balancer.record_probe(0, true);
        assert!(calls(&balancer, 2, 201).contains(&Some(0)));
    }
}
