//! Judges which nodes' wall clocks are accurate enough to decide when something is due.
//!
//! No node knows the true time; each node knows by how much the other clocks differ from its own.
//! The reference is the median clock among the voters of the meta group, the Raft group that stores
//! the cluster's membership. There is an odd number of voters, so one wrong clock, however far off,
//! does not move the median beyond the right ones. A node whose clock differs from it by more than
//! the cluster allows neither claims nor keeps partitions: reminders of its partitions would fire
//! early or late by that much.
//!
//! If some voters cannot be reached, the median can be one of several clocks. A node then counts as
//! off only if it is too far from each of them. Without a majority of the voters, no node counts as
//! off. Each difference is measured with an error, and the error counts in favour of the node.

use std::collections::BTreeMap;
use std::time::Duration;

use callboard_types::{NodeId, Timestamp};
use callboard_util::wall_clock::ClockVerdict;

/// The difference between a node's clock and that of the node that measures.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MeasuredOffset {
    /// The offset in microseconds. It is positive if the node's clock is ahead.
    pub micros: i64,
    /// The largest possible error of the measurement.
    pub error: Duration,
}

/// How far the clock of a partition's log may be ahead of its owner's. Claiming the partition again
/// would lower the log's clock, but would also cut off long turns, so a small lead is tolerated.
const MAX_LOG_LEAD: Duration = Duration::from_secs(5);

/// How far the clock of a partition's log is ahead of its owner's wall clock. Values expire by the
/// later of the two.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogClockLead {
    /// The owner adds this much to the expiry of each value that it writes. Usually zero.
    Small(Duration),
    /// A new claim must lower the clock of the log. Until then the owner writes no value that
    /// expires.
    Large,
}

impl LogClockLead {
    /// Classifies the lead of the log's clock, `logged`, over the wall clock. `max_skew` is the
    /// difference between two clocks that the cluster allows.
    pub fn classify(logged: Timestamp, wall: Timestamp, max_skew: Duration) -> Self {
        let lead = logged.saturating_since(wall);
        if lead > MAX_LOG_LEAD.max(max_skew) {
            Self::Large
        } else {
            Self::Small(lead)
        }
    }
}

/// Judges the clock of `node` against the median of the meta group's `voters`.
///
/// `offsets` are the differences that this node has measured, with 0 for itself. `max_skew` is the
/// difference that the cluster allows.
pub fn judge(
    node: NodeId,
    offsets: &BTreeMap<NodeId, MeasuredOffset>,
    voters: &[NodeId],
    max_skew: Duration,
) -> ClockVerdict {
    let Some(node_offset) = offsets.get(&node) else {
        return ClockVerdict::Good;
    };

    let mut voter_offsets: Vec<MeasuredOffset> = voters
        .iter()
        .filter_map(|voter| offsets.get(voter))
        .copied()
        .collect();
    if voter_offsets.len() <= voters.len() / 2 {
        return ClockVerdict::Good;
    }

    voter_offsets.sort_by_key(|offset| offset.micros);
    let missing = voters.len() - voter_offsets.len();
    // The missing voters could be at either end, so the median is between these two.
    let middle = voters.len() / 2;
    let low = voter_offsets[middle - missing.min(middle)];
    let high = voter_offsets[middle.min(voter_offsets.len() - 1)];

    let max_skew = micros(max_skew);
    let excessive_skew = |median: MeasuredOffset| {
        let allowed = max_skew
            .saturating_add(micros(node_offset.error))
            .saturating_add(micros(median.error));
        let skew = node_offset.micros.saturating_sub(median.micros);
        (skew.saturating_abs() > allowed).then_some(skew)
    };
    // The clock is off only if it is too far from both candidates, in the same direction. Report
    // the smaller skew.
    match (excessive_skew(low), excessive_skew(high)) {
        (Some(low), Some(high)) if low.signum() == high.signum() => {
            ClockVerdict::Off(if low.abs() < high.abs() { low } else { high })
        }
        (_, _) => ClockVerdict::Good,
    }
}

fn micros(span: Duration) -> i64 {
    i64::try_from(span.as_micros()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MOST: Duration = Duration::from_secs(1);
    const SECOND: i64 = 1_000_000;

    #[test]
    fn only_a_large_lead_of_the_log_needs_a_claim() {
        let lead = |logged, most| {
            LogClockLead::classify(
                Timestamp::from_secs(logged),
                Timestamp::from_secs(100),
                most,
            )
        };
        let small = |seconds| LogClockLead::Small(Duration::from_secs(seconds));
        assert_eq!(
            [90, 100, 105].map(|logged| lead(logged, MOST)),
            [small(0), small(0), small(5)]
        );
        assert_eq!(
            [106, 7_300].map(|logged| lead(logged, MOST)),
            [LogClockLead::Large; 2]
        );
        assert_eq!(lead(106, MOST * 10), small(6), "a claim would not lower it");
    }

    fn offsets(seconds: &[(u64, i64)]) -> BTreeMap<NodeId, MeasuredOffset> {
        let offset = |seconds: i64| MeasuredOffset {
            micros: seconds * SECOND,
            error: Duration::from_millis(1),
        };
        seconds
            .iter()
            .map(|(node, seconds)| (NodeId(*node), offset(*seconds)))
            .collect()
    }

    fn verdicts(seconds: &[(u64, i64)], voters: &[u64]) -> Vec<i64> {
        let voters: Vec<_> = voters.iter().copied().map(NodeId).collect();
        let offsets = offsets(seconds);
        let judged = offsets
            .keys()
            .map(|node| match judge(*node, &offsets, &voters, MOST) {
                ClockVerdict::Good => 0,
                ClockVerdict::Off(by) => by / SECOND,
            });
        judged.collect()
    }

    #[test]
    fn only_the_node_with_the_wrong_clock_is_judged_off() {
        assert_eq!(verdicts(&[(1, 0), (2, 0), (3, 0)], &[1, 2, 3]), [0, 0, 0]);
        assert_eq!(verdicts(&[(1, 0), (2, 0), (3, 9)], &[1, 2, 3]), [0, 0, 9]);
        // The same clocks, measured by the node whose clock is wrong.
        assert_eq!(verdicts(&[(1, -9), (2, -9), (3, 0)], &[1, 2, 3]), [0, 0, 9]);
        assert_eq!(verdicts(&[(1, -9), (2, 0), (3, 9)], &[1, 2, 3]), [-9, 0, 9]);
    }

    #[test]
    fn the_clock_of_a_sole_voter_is_the_time() {
        assert_eq!(verdicts(&[(1, 5), (2, 0)], &[1]), [0, -5]);
        assert_eq!(verdicts(&[(2, 0)], &[1]), [0]);
    }

    #[test]
    fn with_two_of_three_voters_neither_of_them_is_found_off_but_another_node_is() {
        assert_eq!(verdicts(&[(1, 0), (2, 9)], &[1, 2, 3]), [0, 0]);
        assert_eq!(verdicts(&[(1, 0), (2, 0), (7, 9)], &[1, 2, 3]), [0, 0, 9]);
        assert_eq!(verdicts(&[(1, 0), (2, 18), (7, 9)], &[1, 2, 3]), [0, 0, 0]);
        assert_eq!(
            verdicts(&[(1, 0), (7, 9)], &[1, 2, 3]),
            [0, 0],
            "one voter is not a majority"
        );
    }

    #[test]
    fn a_difference_within_the_error_of_measurement_is_allowed() {
        let mut offsets = offsets(&[(1, 0), (2, 2)]);
        assert_eq!(
            judge(NodeId(2), &offsets, &[NodeId(1)], MOST),
            ClockVerdict::Off(2 * SECOND)
        );
        offsets.insert(
            NodeId(2),
            MeasuredOffset {
                micros: 2 * SECOND,
                error: Duration::from_secs(1),
            },
        );
        assert_eq!(
            judge(NodeId(2), &offsets, &[NodeId(1)], MOST),
            ClockVerdict::Good
        );
    }

    proptest! {
        /// The result does not depend on the node that judges or on voters that cannot be reached:
        /// no node within the limit of the true median is found off, and with all voters reached
        /// every node beyond it is.
        #[test]
        fn only_clocks_beyond_the_limit_are_found_off(
            clocks in prop::collection::vec(-5..5_i64, 1..8),
            voters in 0..3_usize,
            judge_at in 0..8_usize,
            silent in 0..8_usize,
        ) {
            let voters = (voters * 2 + 1).min(clocks.len());
            prop_assume!(voters % 2 == 1);
            let mut sorted = clocks[..voters].to_vec();
            sorted.sort_unstable();
            let median = sorted[voters / 2];
            let own = clocks[judge_at % clocks.len()];
            let seen: Vec<_> = (0_u64..).zip(&clocks).map(|(node, clock)| (node, clock - own)).collect();
            let names: Vec<_> = (0_u64..).map(NodeId).take(voters).collect();
            let mut offsets = offsets(&seen);
            for (node, clock) in (0_u64..).zip(&clocks) {
                let verdict = judge(NodeId(node), &offsets, &names, MOST);
                prop_assert_eq!(verdict != ClockVerdict::Good, (clock - median).abs() > 1);
            }
            offsets.remove(&NodeId(silent as u64));
            for (node, clock) in (0_u64..).zip(&clocks) {
                let verdict = judge(NodeId(node), &offsets, &names, MOST);
                prop_assert!(verdict == ClockVerdict::Good || (clock - median).abs() > 1, "{:?}", verdict);
            }
        }
    }
}
