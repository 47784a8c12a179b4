//! Outlier ejection: a server that fails gets no calls for a time, while other servers can take
//! them.
//!
//! A circuit breaker refuses a call. An ejection only changes which server gets it: the load
//! balancer consults each server's [`OutlierDetector`], and decides itself what happens if all
//! servers are ejected. The rule is that of consecutive failures in Envoy's manual, "Outlier
//! detection", with a fixed time of ejection.
//!
//! A detector consists of atomics, so that calls share it without a lock. If two calls end at the
//! same moment, either of them may count as the later one.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use callboard_util::Instant;

/// When a server is ejected, and for how long.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EjectionPolicy {
    /// The number of consecutive failures that ejects a server. With 0, failures never do.
    pub max_failures: u32,
    /// How long an ejection lasts. [`Duration::MAX`]: until [`OutlierDetector::readmit`].
    pub duration: Duration,
    /// Whether the failures still count after the ejection. If so, one more failure ejects the
    /// server again.
    pub keeps_failures: bool,
}

/// The policy for a node's callees: other nodes, service instances and subscribers.
///
/// Only a successful response resets the failure count, so a callee that fails again after its
/// ejection is ejected immediately.
pub const CALLEE_EJECTION: EjectionPolicy = EjectionPolicy {
    max_failures: 3,
    duration: Duration::from_secs(5),
    keeps_failures: true,
};

/// The recent failures of one server, and whether it is ejected.
#[derive(Debug, Default)]
pub struct OutlierDetector {
    /// The number of consecutive failures.
    failures: AtomicU32,
    /// The [`Instant`] at which the ejection ends. 0: there was none.
    ejected_until: AtomicU64,
}

impl OutlierDetector {
    /// Whether calls should avoid the server. `now` is not called for a server that was never
    /// ejected, which saves most calls a reading of the clock.
    pub fn is_ejected(&self, now: impl FnOnce() -> Instant) -> bool {
        let until = self.ejected_until.load(Ordering::Relaxed);
        until != 0 && now() < Instant(until)
    }

    /// Whether the failures in a row are enough for an ejection. That ejection may have ended.
    pub fn is_failing(&self, policy: &EjectionPolicy) -> bool {
        policy.max_failures > 0 && self.failures.load(Ordering::Relaxed) >= policy.max_failures
    }

    /// Resets the failure count. A current ejection continues, because the call may have begun
    /// before it.
    pub fn record_success(&self) {
        self.failures.store(0, Ordering::Relaxed);
    }

    /// Counts a failure, and ejects the server if the policy allows no more.
    pub fn record_failure(&self, policy: &EjectionPolicy, now: Instant) {
        let failures = self
            .failures
            .fetch_add(1, Ordering::Relaxed)
            .saturating_add(1);
        if policy.max_failures > 0 && failures >= policy.max_failures {
            self.eject(policy, now);
        }
    }

    /// Ejects the server at once, for example because it accepts no connection.
    pub fn eject(&self, policy: &EjectionPolicy, now: Instant) {
        self.ejected_until
            .store(now.saturating_add(policy.duration).0, Ordering::Relaxed);
        if !policy.keeps_failures {
            self.failures.store(0, Ordering::Relaxed);
        }
    }

    /// Ends the ejection and forgets the failures, for example because a health check has
    /// succeeded.
    pub fn readmit(&self) {
        self.failures.store(0, Ordering::Relaxed);
        self.ejected_until.store(0, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const POLICY: EjectionPolicy = EjectionPolicy {
        max_failures: 2,
        duration: Duration::from_micros(10),
        keeps_failures: false,
    };

    #[test]
    fn only_failures_in_a_row_eject_a_server_and_only_for_a_time() {
        let server = OutlierDetector::default();
        server.record_failure(&POLICY, Instant(0));
        server.record_success();
        server.record_failure(&POLICY, Instant(0));
        assert!(!server.is_ejected(|| Instant(0)));
        server.record_failure(&POLICY, Instant(0));
        server.record_success();
        assert_eq!(
            [9, 10].map(|now| server.is_ejected(|| Instant(now))),
            [true, false]
        );
    }

    #[test]
    fn one_failure_after_an_ejection_ejects_again_only_if_the_policy_keeps_failures() {
        for keeps_failures in [false, true] {
            let (server, policy) = (
                OutlierDetector::default(),
                EjectionPolicy {
                    keeps_failures,
                    ..POLICY
                },
            );
            for now in [0, 0, 20] {
                server.record_failure(&policy, Instant(now));
            }
            assert_eq!(server.is_ejected(|| Instant(20)), keeps_failures);
        }
    }

    #[test]
    fn an_ejection_without_an_end_lasts_until_the_server_is_readmitted() {
        let server = OutlierDetector::default();
        server.eject(
            &EjectionPolicy {
                duration: Duration::MAX,
                ..POLICY
            },
            Instant(5),
        );
        assert!(server.is_ejected(|| Instant(u64::MAX - 1)));
        server.readmit();
        assert!(!server.is_ejected(|| Instant(5)));
    }
}
