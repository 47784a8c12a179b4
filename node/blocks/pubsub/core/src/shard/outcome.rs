//! The delivery request from the owner of a shard (an ordered part of a topic) to a subscriber's
//! node, and its outcomes.
//!
//! The subscriber's node has the retry policy, so it decides whether another attempt follows. The
//! owner counts the attempts, and keeps their number in the log.

use std::time::Duration;

use callboard_dapr::pubsub::envelope::OutgoingEvent;
use callboard_policy::resiliency::retry::{FailureKind, RetryPolicy};
use callboard_types::{Backoff, ShardKey};

/// The default delay after the first failed attempt. It doubles with each further one.
const INITIAL_RETRY_DELAY: Duration = Duration::from_secs(1);
/// The limit of the default backoff.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(60);
/// The number of attempts without a policy.
const DEFAULT_MAX_ATTEMPTS: u32 = 10;

/// Events of one shard for one instance of a group. No two of them have the same key or the same
/// actor.
#[derive(Debug, Clone)]
pub struct DeliveryRequest {
    /// The shard, with the stored name of its topic.
    pub shard: ShardKey,
    /// The name of the consumer group.
    pub group: String,
    /// The group's name in the *mark*, the record by which an actor recognises events that it has
    /// handled. `None` if the events do not go to actors.
    pub marks: Option<String>,
    /// The expression by which the owner keeps the events of each actor in order. A subscription
    /// with a different expression must give the events back.
    pub actor_id: Option<String>,
    /// Whether the request has a single event that was in flight when an app crashed. The app then
    /// gets no other event at the same time.
    pub is_isolated: bool,
    /// The events, ordered by position. There are at most
    /// [`SubscriberOffer::batch`](super::directory::SubscriberOffer::batch).
    pub events: Vec<DeliveredEvent>,
}

/// One event of a [`DeliveryRequest`].
#[derive(Debug, Clone)]
pub struct DeliveredEvent {
    /// Its number in the shard. It is the same in every attempt.
    pub position: u64,
    /// The revision of the entry that has appended it.
    pub revision: u64,
    /// The number of this attempt, from 1.
    pub attempt: u32,
    /// The event as it was published.
    pub event: OutgoingEvent,
}

/// The outcome of one event of a [`DeliveryRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DeliveryOutcome {
    /// The app has handled it.
    Done,
    /// The app has not received it, or is stopping. No attempt is counted, and any instance may get
    /// the event next.
    GivenBack,
    /// The app has crashed, and another event may be the cause. No attempt is counted, and the
    /// event is tried alone next.
    Interrupted,
    /// The attempt has failed, and another one follows.
    Retry {
        /// The delay before the next attempt.
        after: Duration,
        /// The cause, for logs.
        reason: String,
    },
    /// The last attempt has failed.
    Failed {
        /// The cause, for operators.
        reason: String,
        /// The stored name of the dead letter topic. `None`: the event is parked for an operator.
        dead_letter: Option<String>,
    },
    /// The app does not want the event, no route matches it, or it has expired.
    Dropped {
        /// The cause, for operators.
        reason: String,
        /// The stored name of the dead letter topic. `None`: the event is gone, and is counted.
        dead_letter: Option<String>,
    },
}

/// Returns the delay that a Resiliency policy sets after a failed attempt, or `None` if it was the
/// last one.
///
/// `attempt` counts from 1, and `random` is from 0 to 1.
pub fn retry_delay(
    policy: &RetryPolicy,
    attempt: u32,
    failure: FailureKind,
    random: f64,
) -> Option<Duration> {
    policy.delay_after(attempt.saturating_sub(1), failure, Duration::MAX, random)
}

/// Returns the delay after a failed attempt without a policy, or `None` if it was the last one.
///
/// The component may override the initial delay (1 s) and the number of attempts (10).
pub fn default_retry_delay(
    initial: Option<Duration>,
    max_attempts: Option<u32>,
    attempt: u32,
) -> Option<Duration> {
    let initial = initial.unwrap_or(INITIAL_RETRY_DELAY);
    let delay = Backoff::new(initial, MAX_RETRY_DELAY).nth_delay(attempt.saturating_sub(1));
    (attempt < max_attempts.unwrap_or(DEFAULT_MAX_ATTEMPTS)).then_some(delay)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_a_policy_the_pause_doubles_up_to_a_minute_for_ten_attempts() {
        let pauses = (1..=20).map_while(|attempt| default_retry_delay(None, None, attempt));
        assert_eq!(
            pauses.map(|pause| pause.as_secs()).collect::<Vec<_>>(),
            [1, 2, 4, 8, 16, 32, 60, 60, 60]
        );
        let hour = Some(Duration::from_secs(3600));
        assert_eq!(default_retry_delay(hour, Some(u32::MAX), 1_000), hour);
        assert_eq!(default_retry_delay(hour, Some(1), 1), None);
    }

    #[test]
    fn a_policy_counts_the_retries_after_the_first_attempt_and_has_no_limit_of_time() {
        let hour = Duration::from_secs(3600);
        let policy = RetryPolicy::constant(2, hour);
        let pauses =
            [1, 2, 3].map(|attempt| retry_delay(&policy, attempt, FailureKind::NoResponse, 0.5));
        assert_eq!(pauses, [Some(hour), Some(hour), None]);
    }
}
