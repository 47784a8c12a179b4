//! Whether a failed call to an actor is tried again, and for how long.
//!
//! One [`RoutedCall`] belongs to one call on the node where the call came in. The shell sends the
//! call to the owner that it knows, on this node or on another one, and asks here when that has
//! failed. Between two attempts the shell waits, or continues early because the ownership has
//! changed.
//!
//! *A call that may have had an effect is not repeated.* If it certainly had none, it is tried
//! again until its time is over; otherwise the caller decides. With an idempotency key he has
//! decided in advance: if a planned change cuts the turn off, the call runs again, and the key
//! keeps it from taking effect twice.
//!
//! | failure | had an effect? | tried again |
//! |---|---|---|
//! | not the owner, or none is known | no | until the caller's deadline, else [`RouteLimits::retry_for`] |
//! | the owner's node is not reached, nothing sent | no | same |
//! | cut off by a planned change, with an idempotency key | the key knows | same, from the cut on |
//! | all hosts have quarantined the actor | no | as long as the call may wait for its turn |
//! | no host has the type; the app is away, nothing sent | no | [`RouteLimits::host_wait`], or an earlier deadline |
//! | refused: mailbox full, invalid, fenced | no | never: the response is clear |
//! | cut off without a key; sent and no response | perhaps | never |
//!
//! Time counts from the first of several failures in a row, not from the arrival of the call:
//! waiting in a mailbox is not a failure, and a call whose owner moves after a long wait has the
//! full time to find the next one. An app that is away may take seconds to fail an attempt, as if
//! the call had waited for its turn. Such a call is tried for [`RouteLimits::retry_for`] after the
//! first attempt. [`RouteLimits::max_age`] limits all of it.
//!
//! The wait for a host may become longer or shorter meanwhile ([`RoutedCall::set_host_wait`]): a
//! host that restarts needs more time.

#[cfg(test)]
mod tests;

use std::time::Duration;

use callboard_util::Instant;

/// The time limits for retrying a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RouteLimits {
    /// How long to try to reach the owner when the caller gave no deadline.
    pub retry_for: Duration,
    /// How long to wait for a host of the type.
    pub host_wait: Duration,
    /// The age after which a call is never retried.
    pub max_age: Duration,
}

/// If a response took at least this long, an owner had accepted the call. The failure then begins a
/// new streak.
const ACCEPTED_AFTER: Duration = Duration::from_secs(1);

/// Why an attempt has no response from the actor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RouteFailure {
    /// The node does not own the partition, or not yet, or no owner is known.
    NotOwner,
    /// The node could not be reached; certainly nothing was sent.
    Unreachable,
    /// A planned change cut the turn off, and the call has an idempotency key.
    Cut,
    /// No host takes the actor yet, and the call may still wait for its turn.
    Quarantined,
    /// No live node hosts the type.
    NoHost,
    /// The app could not be reached; certainly nothing was sent.
    AppAway,
    /// A clear refusal, or a failure after which the call may have had an effect.
    Final,
}

/// What the shell does after a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RetryDecision {
    /// The call had no effect, and there is time left.
    Retry,
    /// No attempt had an effect, and there is no time left.
    TimeUp,
    /// The failure is the response.
    Final,
}

/// The retry state of one call, on the node that received it.
#[derive(Debug, Clone)]
pub struct RoutedCall {
    limits: RouteLimits,
    arrived: Instant,
    deadline: Option<Instant>,
    streak: Option<FailureStreak>,
}

/// Failures in a row.
#[derive(Debug, Clone, Copy)]
struct FailureStreak {
    since: Instant,
    no_host_since: Option<Instant>,
}

impl RoutedCall {
    /// Starts tracking a call that arrives at `now`. `deadline` is the caller's own, not a limit of
    /// this node.
    pub const fn new(limits: RouteLimits, deadline: Option<Instant>, now: Instant) -> Self {
        Self {
            limits,
            arrived: now,
            deadline,
            streak: None,
        }
    }

    /// Sets how long to wait for a host of the type, counted from the first failure to find one.
    pub const fn set_host_wait(&mut self, host_wait: Duration) {
        self.limits.host_wait = host_wait;
    }

    /// Records the failure of the attempt that began at `began`, and decides whether to retry.
    pub fn on_failure(
        &mut self,
        failure: RouteFailure,
        began: Instant,
        now: Instant,
    ) -> RetryDecision {
        if failure == RouteFailure::Final {
            return RetryDecision::Final;
        }

        let streak = self.streak_after(failure, began, now);
        self.streak = Some(streak);
        if now < self.retry_deadline(&streak) {
            RetryDecision::Retry
        } else {
            RetryDecision::TimeUp
        }
    }

    /// Returns the streak after this failure. It restarts if an owner had accepted the call.
    fn streak_after(&self, failure: RouteFailure, began: Instant, now: Instant) -> FailureStreak {
        let took_long = now.saturating_since(began) >= ACCEPTED_AFTER;
        let is_away_again = self
            .streak
            .is_some_and(|streak| streak.no_host_since.is_some());
        let was_accepted = match failure {
            RouteFailure::Cut | RouteFailure::Quarantined => true,
            RouteFailure::NotOwner => took_long,
            // Only the first of several: otherwise an app that takes long to fail each attempt
            // would have no limit but `max_age`.
            RouteFailure::NoHost | RouteFailure::AppAway => took_long && !is_away_again,
            // A node that does not respond takes time, too, but has not accepted the call.
            RouteFailure::Unreachable | RouteFailure::Final => false,
        };

        let before = self.streak.filter(|_| !was_accepted);
        let mut streak = before.unwrap_or(FailureStreak {
            since: now,
            no_host_since: None,
        });
        streak.no_host_since = match failure {
            RouteFailure::NoHost | RouteFailure::AppAway if took_long => Some(now),
            RouteFailure::NoHost | RouteFailure::AppAway => streak.no_host_since.or(Some(now)),
            RouteFailure::NotOwner
            | RouteFailure::Unreachable
            | RouteFailure::Cut
            | RouteFailure::Quarantined
            | RouteFailure::Final => None,
        };
        streak
    }

    fn retry_deadline(&self, streak: &FailureStreak) -> Instant {
        let limits = &self.limits;
        let owner_deadline = self
            .deadline
            .unwrap_or_else(|| streak.since.saturating_add(limits.retry_for));
        let host_deadline = streak
            .no_host_since
            .map_or(Instant::MAX, |since| since.saturating_add(limits.host_wait));

        owner_deadline
            .min(host_deadline)
            .min(self.arrived.saturating_add(limits.max_age))
    }
}
