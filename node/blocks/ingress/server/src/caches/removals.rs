//! The latest removals from the shared cache of API proxies. Nodes poll them from the cache's owner
//! to invalidate the responses in their own memory.
//!
//! The list is not stored. What it does not know, from before its epoch or beyond its limit, it
//! reports as a removal of everything. It reports ages, so the clocks of the nodes need not agree.

use std::collections::VecDeque;
use std::time::Duration;

use callboard_ingress_core::cache::{CacheEntryId, CacheRemoval};
use callboard_util::Instant;

const MAX_REMOVALS: usize = 2_048;
const EVERYTHING: CacheRemoval = CacheRemoval::WithChildren(CacheEntryId::ROOT);

/// Removals with the time that has passed since, the oldest first.
pub type AgedRemovals = Vec<(CacheRemoval, Duration)>;

/// A bounded log of removals, whose first entry is always [`EVERYTHING`].
pub struct RecentRemovals(VecDeque<(CacheRemoval, Instant)>);

impl RecentRemovals {
    pub fn new(now: Instant) -> Self {
        Self([(EVERYTHING, now)].into())
    }

    pub fn push(&mut self, removal: CacheRemoval, now: Instant) {
        self.0.push_back((removal, now));
        if self.0.len() > MAX_REMOVALS {
            self.0.pop_front();
            // The dropped removal is now unknown, so the oldest entry must cover it.
            let (oldest, _) = &mut self.0[0];
            *oldest = EVERYTHING;
        }
    }

    pub fn latest(&self, max_age: Duration, now: Instant) -> AgedRemovals {
        let aged = self
            .0
            .iter()
            .map(|(removal, removed_at)| (removal, now.saturating_since(*removed_at)));
        aged.filter(|(_, age)| *age <= max_age)
            .map(|(removal, age)| (removal.clone(), age))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_may_have_missed_a_removal_drops_everything() {
        let one = CacheRemoval::Entry(CacheEntryId("a".to_owned()));
        let age = Duration::from_micros;
        let mut removals = RecentRemovals::new(Instant(0));
        removals.push(one.clone(), Instant(5));
        assert_eq!(removals.latest(age(8), Instant(9)), [(one.clone(), age(4))]);
        assert_eq!(removals.latest(age(9), Instant(9))[0], (EVERYTHING, age(9)));
        for _ in 1..MAX_REMOVALS {
            removals.push(one.clone(), Instant(6));
        }
        assert_eq!(
            removals.latest(age(8), Instant(9))[..2],
            [(EVERYTHING, age(4)), (one, age(3))]
        );
    }
}
