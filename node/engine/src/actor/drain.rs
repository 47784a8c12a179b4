//! How long a change waits for running turns.
//!
//! | change | its running turns |
//! |---|---|
//! | the partition gets another owner | go on: the next owner takes them over |
//! | the actor gets another host | have [`host_drain_time`], and are then cut off |
//! | the owner has failed | may not write any more. Their actors wait for them for [`failover_drain_time`] |
//! | the only node that can own the partition stops | have its grace time ([`CallPauses`]) |
//!
//! Dapr cuts turns off after 2 seconds unless the app sets `drainOngoingCallTimeout`, and runs their calls again. Callboard
//! does neither: a second run would repeat what the first one has done.

use std::time::Duration;

use super::actor_config::ActorTypeConfig;
use crate::Instant;

/// The longest time for which work that hangs holds up a move, whatever the app's configuration says.
pub const MAX_DRAIN: Duration = Duration::from_secs(60);

/// Dapr's default for `drainOngoingCallTimeout`.
const SHORT_DRAIN: Duration = Duration::from_secs(2);

/// The limits of the first pause.
const SHORTEST_PAUSE: Duration = Duration::from_millis(500);
const LONGEST_FIRST_PAUSE: Duration = Duration::from_secs(5);
/// The limit of every pause.
const LONGEST_PAUSE: Duration = Duration::from_secs(20);

/// How long a turn may go on in an app that does not host its type any more.
pub fn host_drain_time(config: &ActorTypeConfig) -> Duration {
    if !config.drain_rebalanced {
        return Duration::ZERO;
    }
    config.drain_timeout.unwrap_or(MAX_DRAIN).min(MAX_DRAIN)
}

/// How long an actor waits for a turn whose owner has failed. That turn cannot succeed, so the default is short.
pub fn failover_drain_time(config: &ActorTypeConfig) -> Duration {
    config.drain_timeout.unwrap_or(SHORT_DRAIN).min(MAX_DRAIN)
}

/// Why a partition gets another owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DrainCause {
    /// The placement table has changed, or the partition splits. The node goes on.
    OwnerMove,
    /// The node stops.
    Shutdown {
        /// The end of the time that the node's grace period gives to turns.
        by: Instant,
    },
}

/// When calls have to wait while a node that stops, and has no successor, waits for its running turns.
///
/// Without pauses, a busy partition would always have a running turn. But a running turn may need a call that has to
/// wait, directly or through other actors, and would then never end. So the first pause is short,
/// [`LONGEST_FIRST_PAUSE`] at most. If turns still run then, the partition serves all calls for half of that time,
/// and the next pause is three times as long: perhaps its turns only take long. Calls that begin then have that first
/// time, too, before they are cut. So the last pause lasts until the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CallPauses {
    drain: Duration,
    next: Duration,
    by: Instant,
}

impl CallPauses {
    /// `drain`: the longest drain time that an app of the running turns has sent. `by`: when turns that still run are cut.
    /// If that is soon, the first pause is shorter, so that calls are served at least once.
    pub fn new(now: Instant, drain: Option<Duration>, by: Instant) -> Self {
        let drain =
            drain.unwrap_or(SHORT_DRAIN).min(by.saturating_since(now) / 3).clamp(SHORTEST_PAUSE, LONGEST_FIRST_PAUSE);
        Self { drain, next: drain, by }
    }

    /// Until when a pause lasts that begins now.
    pub fn pause(&self, now: Instant) -> Instant {
        let end = now.saturating_add(self.next);
        let may_serve = end.saturating_add(SHORTEST_PAUSE).saturating_add(self.drain) <= self.by;
        if may_serve { end } else { self.by }
    }

    /// A pause is over, and turns still run. Returns until when all calls are served. `None`: the turns are cut.
    pub fn serve(&mut self, now: Instant) -> Option<Instant> {
        if now >= self.by {
            return None;
        }
        let last = self.by.saturating_since(now).saturating_sub(self.drain);
        let until = now.saturating_add(last.min(self.next / 2));
        self.next = self.next.saturating_mul(3).min(LONGEST_PAUSE);
        Some(until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_app_makes_the_drain_time_of_a_host_short() {
        for (timeout, drain_rebalanced, at_host, after_failure) in [
            (None, true, 60, 2),
            (Some(1), true, 1, 1),
            (Some(30), true, 30, 30),
            (Some(3_600), true, 60, 60),
            (Some(30), false, 0, 30),
            (None, false, 0, 2),
        ] {
            let drain_timeout = timeout.map(Duration::from_secs);
            let config = ActorTypeConfig { drain_timeout, drain_rebalanced, ..ActorTypeConfig::default() };
            assert_eq!(host_drain_time(&config).as_secs(), at_host, "{config:?}");
            assert_eq!(failover_drain_time(&config).as_secs(), after_failure, "{config:?}");
        }
    }

    /// The ends of all pauses and of the times between them, in milliseconds, if the turns never end.
    fn pauses(drain: u64, by: u64) -> Vec<u64> {
        let mut pauses = CallPauses::new(Instant(0), Some(Duration::from_millis(drain)), Instant(by * 1_000));
        let (mut now, mut ends) = (Instant(0), Vec::new());
        loop {
            now = pauses.pause(now);
            ends.push(now.0 / 1_000);
            let Some(served) = pauses.serve(now) else { return ends };
            now = served;
            ends.push(now.0 / 1_000);
        }
    }

    #[test]
    fn a_node_that_stops_serves_calls_between_longer_and_longer_pauses_until_its_time_is_over() {
        for (drain, by, expected) in [
            (2_000, 45_000, &[2_000, 3_000, 9_000, 12_000, 30_000, 39_000, 45_000][..]),
            (2_000, 6_000, &[2_000, 3_000, 6_000]),
            (2_000, 3_750, &[1_250, 1_875, 3_750]),
            (2_000, 1_500, &[500, 750, 1_500]),
            (2_000, 1_000, &[1_000]),
            (2_000, 0, &[0]),
            (60_000, 15_000, &[5_000, 7_500, 15_000]),
            (0, 2_000, &[500, 750, 2_000]),
        ] {
            assert_eq!(pauses(drain, by), expected, "{drain} {by}");
        }
    }
}
