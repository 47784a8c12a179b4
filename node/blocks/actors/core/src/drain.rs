//! How long a change of owner or host waits for running turns, before it *cuts them off* and goes
//! ahead without their responses.
//!
//! | change | its running turns |
//! |---|---|
//! | the partition gets another owner | continue: the next owner takes them over |
//! | the actor gets another host | have [`host_drain_time`], and are then cut off |
//! | the owner has failed | may not write any more. Their actors wait for them for [`failover_drain_time`] |
//! | the only owner or host stops | have its grace time ([`FinalDrain`](super::final_drain::FinalDrain)) |
//!
//! Dapr cuts turns off after 2 seconds unless the app sets `drainOngoingCallTimeout`, and runs
//! their calls again. Callboard does neither: a second run would repeat what the first one has
//! done.

use std::time::Duration;

use callboard_dapr::actor_config::{ActorTypeConfig, MAX_DRAIN};

/// Dapr's default for `drainOngoingCallTimeout`.
const SHORT_DRAIN: Duration = Duration::from_secs(2);

/// Returns how long a turn may keep running in an app that does not host its type any more.
pub fn host_drain_time(config: &ActorTypeConfig) -> Duration {
    if !config.drain_rebalanced {
        return Duration::ZERO;
    }
    config.drain_timeout.unwrap_or(MAX_DRAIN).min(MAX_DRAIN)
}

/// Returns how long an actor waits for a turn whose owner has failed. That turn cannot succeed, so
/// the default is short.
pub fn failover_drain_time(config: &ActorTypeConfig) -> Duration {
    config.drain_timeout.unwrap_or(SHORT_DRAIN).min(MAX_DRAIN)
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
            let config = ActorTypeConfig {
                drain_timeout,
                drain_rebalanced,
                ..ActorTypeConfig::default()
            };
            assert_eq!(host_drain_time(&config).as_secs(), at_host, "{config:?}");
            assert_eq!(
                failover_drain_time(&config).as_secs(),
                after_failure,
                "{config:?}"
            );
        }
    }
}
