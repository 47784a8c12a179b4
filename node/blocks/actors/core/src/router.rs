//! Decides whether a failed actor call is retried, and for how long.
//!
//! The node that receives a call keeps a [`RoutedCall`] for it. The *shell*, the server code that
//! does the I/O, sends the call to the last known owner, local or remote, and reports each failure
//! here. It backs off between attempts, and retries early if the ownership changes.
//!
//! *A call that may have had an effect is not retried:* that decision is left to the caller. A call
//! that certainly had none is retried until its time limit. With an idempotency key, the caller
//! also allows a retry after a planned change has cut the turn off. The key prevents the call from
//! taking effect twice.
//!
//! | failure | had an effect? | retried |
//! |---|---|---|
//! | wrong or unknown owner | no | until the caller's deadline, or else for [`RouteLimits::retry_for`] |
//! | owner unreachable, nothing sent | no | as above |
//! | cut off by a planned change, with an idempotency key | possibly, but not twice | as above, counted from the cut |
//! | all hosts have quarantined the actor, because an abandoned handler of it may still run | no | as long as the call may wait for its turn |
//! | no host for the type; app unreachable, nothing sent | no | for [`RouteLimits::host_wait`], or until an earlier deadline |
//! | refused: mailbox full, invalid, fenced | no | never: the refusal is final |
//! | cut off without a key; sent without a response | possibly | never |
//!
//! The time limits count from the first of consecutive failures, not from the arrival of the call.
//! So if the owner moves after the call has waited long in a mailbox, the call still has the full
//! time to find the next owner. An attempt on an unreachable app may take seconds to fail, which
//! looks like a wait in the mailbox. Such a call is retried for [`RouteLimits::retry_for`] after
//! the first attempt. No call is retried beyond [`RouteLimits::max_age`].
//!
//! [`RoutedCall::set_host_wait`] changes the wait for a host between attempts, because a restarting
//! host needs more time.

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
    /// All hosts have quarantined the actor, and the call may still wait for its turn.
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
    /// The failure is returned to the caller as it is.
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
            // Only the first of several slow failures restarts the streak: otherwise an app that
            // takes long to fail each attempt would have no limit but `max_age`.
            RouteFailure::NoHost | RouteFailure::AppAway => took_long && !is_away_again,
            // A node that does not respond takes time, too, but has not accepted the call.
            RouteFailure::Unreachable | RouteFailure::Final => false,
        };

        let mut streak = match self.streak {
            Some(streak) if !was_accepted => streak,
            Some(_) | None => FailureStreak {
                since: now,
                no_host_since: None,
            },
        };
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

#[cfg(test)]
mod tests;
