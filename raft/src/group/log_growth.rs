//! Tracks where a leader's log ended a moment ago. A replica that has reached that index is nearly
//! current.
//!
//! A lag in entries is a poor measure: an entry may have a few bytes or megabytes, and a busy
//! group appends thousands in a second.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

/// The maximum age of the entries that a nearly current replica may be missing.
const MAX_LAG_TIME: Duration = Duration::from_secs(2);

/// The last index of the log at each heartbeat of the last [`MAX_LAG_TIME`], in one term.
#[derive(Default)]
pub struct LogGrowth {
    term: u64,
    ends: VecDeque<(Instant, u64)>,
}

impl LogGrowth {
    /// Records the log's last index at a heartbeat, and discards outdated samples.
    pub fn record(&mut self, term: u64, last: u64, now: Instant) {
        let is_old = |(at, _): &(Instant, u64)| now.saturating_duration_since(*at) >= MAX_LAG_TIME;
        if term != self.term || self.ends.back().is_some_and(is_old) {
            self.ends.clear();
        }

        self.term = term;
        self.ends.push_back((now, last));
        // Keep the newest of the old samples: it says where the log ended `MAX_LAG_TIME` ago.
        while self.ends.get(1).is_some_and(is_old) {
            self.ends.pop_front();
        }
    }

    /// Returns the index that a nearly current replica must have reached, or `None` if no heartbeat
    /// was sent in `term`.
    ///
    /// A new leader does not know how old its entries are, so it expects all those that it started
    /// with.
    pub fn expected_index(&self, term: u64) -> Option<u64> {
        self.ends
            .front()
            .filter(|_| term == self.term)
            .map(|(_, last)| *last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_is_expected_to_have_what_is_two_seconds_old() {
        let (mut growth, start) = (LogGrowth::default(), Instant::now());
        // The term, the second, the last index, and what is expected then.
        let beats = [
            (1, 0, 10, 10),
            (1, 1, 20, 10),
            (1, 2, 30, 10),
            (1, 3, 30, 20),
            (1, 4, 30, 30),
        ];
        let after_a_pause_and_in_a_new_term = [(1, 9, 90, 90), (2, 10, 95, 95)];
        for (term, second, last, expected) in
            beats.into_iter().chain(after_a_pause_and_in_a_new_term)
        {
            growth.record(term, last, start + Duration::from_secs(second));
            assert_eq!(
                growth.expected_index(term),
                Some(expected),
                "second {second}"
            );
        }
        assert_eq!(growth.expected_index(3), None);
    }
}
