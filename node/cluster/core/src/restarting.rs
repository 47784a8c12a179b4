//! Remembers the apps and actor types whose nodes have just stopped gracefully. Such a node may be
//! restarting, so calls wait for it for a while instead of failing.

use std::collections::HashMap;
use std::hash::Hash;
use std::time::Duration;

use callboard_util::Instant;

/// How long calls wait after the last node has stopped.
const RESTART_TIMEOUT: Duration = Duration::from_secs(10);

/// The apps or actor types that may restart, with the time at which each was last seen stopping.
#[derive(Debug)]
pub struct RestartingSet<K>(HashMap<K, Instant>);

impl<K> Default for RestartingSet<K> {
    fn default() -> Self {
        Self(HashMap::new())
    }
}

impl<K: Eq + Hash> RestartingSet<K> {
    /// Records the keys that are `stopping` now, and forgets those that stopped too long ago.
    pub fn observe(&mut self, now: Instant, stopping: impl IntoIterator<Item = K>) {
        self.0.extend(stopping.into_iter().map(|key| (key, now)));
        self.0
            .retain(|_, seen| now.saturating_since(*seen) < RESTART_TIMEOUT);
    }

    /// Whether a restart of `key` is expected, as of the last [`observe`](Self::observe).
    pub fn contains(&self, key: &K) -> bool {
        self.0.contains_key(key)
    }

    /// Returns all keys whose restart is expected, in no particular order.
    pub fn iter(&self) -> impl Iterator<Item = &K> {
        self.0.keys()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_that_has_stopped_in_order_may_restart_for_ten_seconds() {
        let mut restarting = RestartingSet::default();
        for (second, stops, awaited) in [
            (0, false, false),
            (1, true, true),
            (4, true, true),
            (13, false, true),
            (14, false, false),
        ] {
            restarting.observe(Instant(second * 1_000_000), stops.then_some("Cat"));
            assert_eq!(restarting.contains(&"Cat"), awaited, "after {second} s");
        }
    }
}
