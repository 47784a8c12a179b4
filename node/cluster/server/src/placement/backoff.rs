//! Spaces out the attempts to give the leadership of a group to the same node.
//!
//! Each attempt pauses the calls of a partition. A transfer that succeeds counts, too: a node that
//! is unfit loses the group again, and would get it back at once.

use std::collections::BTreeMap;
use std::time::Duration;

use callboard_types::{Backoff, GroupId, NodeId};
use callboard_util::Instant;

/// The delay after the first attempt. It doubles with each further one, up to the maximum.
const INITIAL_DELAY: Duration = Duration::from_secs(1);
const MAX_DELAY: Duration = Duration::from_secs(16);
/// Attempts are forgotten when there has been none for this long.
const ATTEMPT_TTL: Duration = Duration::from_secs(30);

/// A group, and the start of a node that is to lead it. A node that has started again begins
/// without attempts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TransferTarget {
    pub group: GroupId,
    pub node: NodeId,
    pub node_start: u64,
}

/// The backoff state of this node's recent leadership transfers.
#[derive(Debug, Default)]
pub(super) struct TransferBackoff {
    /// When the last attempt has ended, and the index of the delay that follows it.
    attempts: BTreeMap<TransferTarget, (Instant, u32)>,
}

impl TransferBackoff {
    /// Whether the next attempt may begin.
    pub fn permits(&self, target: TransferTarget, now: Instant) -> bool {
        let backoff = Backoff::new(INITIAL_DELAY, MAX_DELAY);
        self.attempts
            .get(&target)
            .is_none_or(|(ended, index)| now.saturating_since(*ended) >= backoff.nth_delay(*index))
    }

    /// Records that an attempt has ended, with any result.
    pub fn record_attempt(&mut self, target: TransferTarget, now: Instant) {
        self.attempts
            .retain(|_, (ended, _)| now.saturating_since(*ended) < ATTEMPT_TTL);
        let index = self
            .attempts
            .get(&target)
            .map_or(0, |(_, index)| index.saturating_add(1));
        self.attempts.insert(target, (now, index));
    }

    /// Postpones the next attempt, because the node was too slow for this one. No call was paused,
    /// so the delay does not grow.
    pub fn postpone(&mut self, target: TransferTarget, now: Instant) {
        let (ended, _) = self.attempts.entry(target).or_insert((now, 0));
        *ended = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TARGET: TransferTarget = TransferTarget {
        group: GroupId::Meta,
        node: NodeId(1),
        node_start: 1,
    };

    fn at(seconds: u64) -> Instant {
        Instant(seconds * 1_000_000)
    }

    #[test]
    fn the_wait_doubles_up_to_its_limit_and_begins_anew_after_a_calm_time() {
        let mut backoff = TransferBackoff::default();
        let mut attempts = Vec::new();
        for second in (0..70).chain(120..124) {
            if backoff.permits(TARGET, at(second)) {
                backoff.record_attempt(TARGET, at(second));
                attempts.push(second);
            }
        }
        assert_eq!(attempts, [0, 1, 3, 7, 15, 31, 47, 63, 120, 121, 123]);
    }

    #[test]
    fn another_node_or_another_start_does_not_wait() {
        let mut backoff = TransferBackoff::default();
        backoff.record_attempt(TARGET, at(0));
        assert!(!backoff.permits(TARGET, at(0)));
        assert!(backoff.permits(
            TransferTarget {
                node: NodeId(2),
                ..TARGET
            },
            at(0)
        ));
        assert!(backoff.permits(
            TransferTarget {
                node_start: 2,
                ..TARGET
            },
            at(0)
        ));
    }
}
