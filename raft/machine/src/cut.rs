//! A consistent cut of several logs, for backups: one end position per log, such that if one write
//! was acknowledged before another was sent, a cut with the second has the first.
//!
//! A coordinator takes three steps. It begins each when all leaders have responded to the one
//! before.
//!
//! 1. Each leader has a quorum confirm it, and names its term.
//! 2. Each leader holds back new proposals ([`ProposalHolds::begin`]).
//! 3. Each leader records its last applied entry, ends the hold, and has a quorum confirm the same
//!    term again.
//!
//! Between steps 2 and 3 there is a moment at which all holds are in force. Every write in the cut
//! was sent before that moment, because it has passed its leader before the hold. Every write that
//! was acknowledged before that moment is in the cut, because its leader had applied it. So the
//! rule holds, and no clocks are compared.
//!
//! A hold ends by itself, because the coordinator may fail. The cut is then void, as it is after a
//! change of a leader.
//!
//! Source: the definition is that of Chandy and Lamport, "Distributed Snapshots", 1985. Their
//! markers cannot be used, because dependencies between writes pass through clients.

use std::collections::BTreeMap;

use callboard_types::{PartitionId, PartitionMap};

/// How many cuts may hold the proposals of a node at the same time.
const MAX_HOLDS: usize = 8;

/// The last entry that the leader of a log has applied. It is of the leader's own term.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LeaderMark {
    /// The leader's term. A term has one leader, so equal terms mean the same leadership.
    pub term: u64,
    /// The log index of the entry.
    pub index: u64,
    /// The modulus of the partition's class of hashes at that entry, which doubles with each split.
    /// `None`: it has never split.
    pub modulus: Option<u32>,
    /// The entry of its parent's log after which this log begins. `None`: it has no parent.
    pub forked_at: Option<u64>,
}

/// The holds of one node, by the id of their cut. `T` is an instant of the node's monotonic clock.
#[derive(Debug)]
pub struct ProposalHolds<T> {
    deadlines: BTreeMap<u64, T>,
}

impl<T> Default for ProposalHolds<T> {
    fn default() -> Self {
        Self {
            deadlines: BTreeMap::new(),
        }
    }
}

impl<T: Copy + Ord> ProposalHolds<T> {
    /// Holds proposals back for a cut, no longer than `until`. Returns false if there are too many
    /// holds.
    pub fn begin(&mut self, cut: u64, now: T, until: T) -> bool {
        // Called only to remove the expired holds.
        self.held_until(now);
        let has_capacity = self.deadlines.len() < MAX_HOLDS;
        if has_capacity {
            self.deadlines.insert(cut, until);
        }
        has_capacity
    }

    /// Removes expired holds, and returns when a held proposal should check again, or `None` if it
    /// may pass.
    pub fn held_until(&mut self, now: T) -> Option<T> {
        self.deadlines.retain(|_, until| now < *until);
        self.deadlines.values().min().copied()
    }

    /// Ends a hold. Returns false if it was already removed as expired, so that a proposal may have
    /// passed.
    pub fn end(&mut self, cut: u64) -> bool {
        self.deadlines.remove(&cut).is_some()
    }
}

/// Returns the last entry of each log in the cut. `confirmed` has the marks of step 1, and
/// `released` those of step 3 from the nodes whose holds have lasted. `None`: the cut is void.
pub fn cut_ends(
    confirmed: &BTreeMap<PartitionId, LeaderMark>,
    released: &[(PartitionId, LeaderMark)],
) -> Option<BTreeMap<PartitionId, LeaderMark>> {
    let find_end = |(log, confirmed_mark): (&PartitionId, &LeaderMark)| {
        let (_, released_mark) = released.iter().find(|(other, released_mark)| {
            other == log && released_mark.term == confirmed_mark.term
        })?;
        Some((*log, *released_mark))
    };
    confirmed.iter().map(find_end).collect()
}

/// Whether the logs of a cut have each key exactly once. They do not if a partition has split, and
/// its child has had no leader in time. `map` may be from before or after any split.
pub fn has_all_keys(map: PartitionMap, ends: &BTreeMap<PartitionId, LeaderMark>) -> bool {
    let actor_logs = ends.iter().filter(|(log, _)| log.holds_actors());
    let ranges: Vec<_> = actor_logs
        .map(|(log, end)| map.range_with_modulus(*log, end.modulus))
        .collect();
    map.with_count(u32::try_from(ranges.len()).unwrap_or(u32::MAX))
        .ranges()
        .eq(ranges)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const LOGS: usize = 3;
    const CUT: u64 = 7;
    /// How long a hold lasts, in the units of the model's clock.
    const HOLD: u64 = 4;

    #[test]
    fn a_hold_that_has_let_a_proposal_pass_makes_its_cut_void() {
        let mut holds = ProposalHolds::default();
        assert!(holds.begin(1, 0, 10) && holds.begin(2, 0, 20));
        assert_eq!(
            [9, 10].map(|now| holds.held_until(now)),
            [Some(10), Some(20)]
        );
        assert_eq!(
            [1, 2, 2, 3].map(|cut| holds.end(cut)),
            [false, true, false, false]
        );
        assert_eq!(holds.held_until(11), None);
    }

    #[test]
    fn holds_that_have_ended_make_room_for_others() {
        let mut holds = ProposalHolds::default();
        assert_eq!(
            (0..20).filter(|cut| holds.begin(*cut, 0, 10)).count(),
            MAX_HOLDS
        );
        assert!(!holds.end(19));
        assert!(holds.begin(19, 10, 20));
    }

    #[test]
    fn a_cut_needs_each_log_from_the_leader_that_was_confirmed() {
        let mark = |log, term, index| {
            (
                PartitionId(log),
                LeaderMark {
                    term,
                    index,
                    ..LeaderMark::default()
                },
            )
        };
        let confirmed = BTreeMap::from([mark(0, 1, 5), mark(1, 3, 6)]);
        let ends = BTreeMap::from([mark(0, 1, 8), mark(1, 3, 6)]);
        assert_eq!(
            cut_ends(&confirmed, &[mark(1, 3, 6), mark(0, 1, 8), mark(2, 1, 1)]),
            Some(ends)
        );
        assert_eq!(cut_ends(&confirmed, &[mark(0, 1, 8)]), None);
        assert_eq!(cut_ends(&confirmed, &[mark(0, 1, 8), mark(1, 4, 7)]), None);
    }

    #[test]
    fn a_cut_needs_both_halves_of_a_partition_that_has_split() {
        let has_all = |moduli: &[Option<u32>]| {
            let mark = |(log, modulus): (u32, &Option<u32>)| {
                (
                    PartitionId(log),
                    LeaderMark {
                        modulus: *modulus,
                        ..LeaderMark::default()
                    },
                )
            };
            let registry = (PartitionId::REGISTRY, LeaderMark::default());
            has_all_keys(
                PartitionMap::new(2),
                &(0..).zip(moduli).map(mark).chain([registry]).collect(),
            )
        };
        assert!(has_all(&[None, None]) && has_all(&[Some(4), None, Some(4)]));
        assert!(!has_all(&[Some(4), None]), "the child is missing");
        assert!(
            !has_all(&[None, None, Some(4)]),
            "the parent has the child's keys, too"
        );
        assert!(!has_all(&[None]));
    }

    #[derive(Debug, Clone, Copy)]
    enum CutEvent {
        /// A client sends a write. It is lost if the leader holds it back.
        Send(usize),
        /// The leader applies its next entry, and acknowledges it.
        Apply(usize),
        /// The log gets a leader that knows no hold.
        Elect(usize),
        Tick,
        /// The coordinator's next message arrives.
        Coordinate,
    }

    #[derive(Default)]
    struct CutModelLog {
        holds: ProposalHolds<u64>,
        is_replaced: bool,
        /// For each entry, the step at which it was sent.
        sent: Vec<usize>,
        /// For each applied entry, the step at which it was acknowledged.
        acknowledged: Vec<usize>,
    }

    fn cut_event() -> impl Strategy<Value = CutEvent> {
        prop_oneof![
            30 => (0..LOGS).prop_map(CutEvent::Send),
            30 => (0..LOGS).prop_map(CutEvent::Apply),
            1 => (0..LOGS).prop_map(CutEvent::Elect),
            5 => Just(CutEvent::Tick),
            8 => Just(CutEvent::Coordinate),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2_000))]

        #[test]
        fn a_cut_has_all_that_was_acknowledged_before_one_of_its_writes_was_sent(
            events in prop::collection::vec(cut_event(), 0..120),
        ) {
            let mut logs: [CutModelLog; LOGS] = Default::default();
            let (mut now, mut messages, mut released) = (0_u64, 0_usize, Vec::new());
            for (step, event) in events.into_iter().chain([CutEvent::Coordinate; 2 * LOGS]).enumerate() {
                match event {
                    CutEvent::Send(log) => {
                        if logs[log].is_replaced || logs[log].holds.held_until(now).is_none() {
                            logs[log].sent.push(step);
                        }
                    }
                    CutEvent::Apply(log) => {
                        if logs[log].acknowledged.len() < logs[log].sent.len() {
                            logs[log].acknowledged.push(step);
                        }
                    }
                    CutEvent::Elect(log) => logs[log].is_replaced = true,
                    CutEvent::Tick => now += 1,
                    CutEvent::Coordinate => {
                        let log = &mut logs[messages % LOGS];
                        if messages < LOGS {
                            log.holds.begin(CUT, now, now + HOLD);
                        } else if log.holds.end(CUT) {
                            let (term, index) = (u64::from(log.is_replaced), log.acknowledged.len() as u64);
                            released.push((PartitionId((messages % LOGS) as u32), LeaderMark { term, index, ..LeaderMark::default() }));
                        }
                        messages += 1;
                    }
                }
            }
            let confirmed: BTreeMap<_, _> =
                (0..LOGS as u32).map(|log| (PartitionId(log), LeaderMark::default())).collect();
            if let Some(ends) = cut_ends(&confirmed, &released) {
                let ends = || logs.iter().zip(ends.values().map(|end| end.index as usize));
                let last_sent = ends().flat_map(|(log, end)| &log.sent[..end]).max();
                let first_left_out = ends().flat_map(|(log, end)| &log.acknowledged[end..]).min();
                if let Some((sent, acknowledged)) = last_sent.zip(first_left_out) {
                    prop_assert!(sent < acknowledged);
                }
            }
        }
    }
}
