//! The promise not to vote, which backs the leader's lease in an idle group. Such a group has only
//! *coalesced* heartbeats, which it shares with other groups ([`crate::group::quiescence`]).
//!
//! A replica that acknowledges a heartbeat promises to help no candidate win during the lease, not
//! even itself. openraft keeps that promise for the heartbeats that it sees. It does not see
//! coalesced heartbeats, so this file keeps it for them. Each request for a vote passes
//! [`VotePromise::try_admit_vote`] before openraft gets it, or before it leaves the node. So
//! whichever comes first, the request or the heartbeat, the other one is refused.
//!
//! A restart loses the promise. For one lease, the replica then votes only for its former leader
//! instead ([`crate::group::replica`]).
//!
//! Source: Ongaro's thesis, sections 4.2.3 and 6.4.1.

use std::time::Duration;

use tokio::time::Instant;

/// A replica's promise not to vote, and the latest election that it has taken part in.
#[derive(Debug, Default)]
pub struct VotePromise {
    /// The end of the last promise.
    until: Option<Instant>,
    /// The highest term in which the replica may have voted since its start.
    max_voted_term: u64,
}

impl VotePromise {
    /// Promises the leader of `term` not to vote for the length of `lease`. Returns `false` if the
    /// replica may have voted in a later term.
    pub fn renew(&mut self, term: u64, lease: Duration, now: Instant) -> bool {
        let is_current = term >= self.max_voted_term;
        if is_current {
            self.until = self.until.max(Some(now + lease));
        }
        is_current
    }

    /// Returns whether the replica may take part in the election of `term`, and if so records that
    /// it may have voted. A leader that transfers its leadership has ended its lease before, so
    /// that election needs no wait.
    pub fn try_admit_vote(&mut self, term: u64, is_transfer: bool, now: Instant) -> bool {
        let admits = is_transfer || !self.holds(now);
        if admits {
            self.max_voted_term = self.max_voted_term.max(term);
        }
        admits
    }

    /// Cancels the promise after the leader has ended its lease, so that any replica may be elected
    /// at once.
    pub fn release(&mut self) {
        self.until = None;
    }

    /// Whether a promise is in force at `now`.
    pub fn holds(&self, now: Instant) -> bool {
        self.held_within(Duration::ZERO, now)
    }

    /// Whether a promise is in force, or has expired less than `time` before `now`.
    pub fn held_within(&self, time: Duration, now: Instant) -> bool {
        self.until.is_some_and(|until| now < until + time)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: Duration = Duration::from_secs(1);

    #[test]
    fn a_promise_refuses_every_vote_for_the_length_of_the_lease_except_that_of_a_transfer() {
        let start = Instant::now();
        for (after, is_transfer, admits) in [
            (0, false, false),
            (999, false, false),
            (1_000, false, true),
            (0, true, true),
        ] {
            let mut promise = VotePromise::default();
            assert!(promise.renew(7, LEASE, start));
            let now = start + Duration::from_millis(after);
            assert_eq!(
                promise.try_admit_vote(8, is_transfer, now),
                admits,
                "after {after} ms"
            );
            assert_eq!(
                promise.renew(7, LEASE, now),
                !admits,
                "a refused vote leaves the leader its follower"
            );
        }
    }

    #[test]
    fn after_a_vote_only_the_leaders_of_that_term_or_a_later_one_get_a_promise() {
        let now = Instant::now();
        for (term, promises) in [(7, false), (8, true), (9, true)] {
            let mut promise = VotePromise::default();
            assert!(promise.try_admit_vote(8, false, now) && promise.try_admit_vote(3, false, now));
            assert_eq!(promise.renew(term, LEASE, now), promises, "term {term}");
            assert_eq!(promise.holds(now), promises);
        }
    }
}
