//! Which activation becomes idle next.
//!
//! Each turn moves the deadline of its activation, and there may be a million activations. Moving
//! an entry of an ordered set each time would be most of a turn's cost, so a turn leaves the entry
//! where it is. The entry is a lower bound of the true deadline: when it is due, the caller checks
//! the true deadline, and adds the entry again if that is later. An activation in constant use
//! costs one check per idle timeout, however many turns it has.
//!
//! Invariants: at most one entry per slot; an entry is never later than the last deadline given for
//! its slot, so each idle activation is found in time. "Never" ([`Instant::MAX`]) has no entry.

use std::collections::BTreeSet;
use std::mem::replace;

use callboard_util::Instant;

/// Lower bounds of the idle deadlines of the activations, each named by its slot in the table of
/// mailboxes.
#[derive(Debug, Clone, Default)]
pub struct IdleQueue {
    order: BTreeSet<(Instant, usize)>,
    /// The entry of each slot, by slot number; [`Instant::MAX`]: none. Slot numbers are small and
    /// dense.
    by_slot: Vec<Instant>,
}

impl IdleQueue {
    /// Schedules an idle check of `slot` for `deadline`, unless an earlier one is scheduled.
    pub fn schedule(&mut self, slot: usize, deadline: Instant) {
        if self.by_slot.len() <= slot {
            self.by_slot.resize(slot + 1, Instant::MAX);
        }
        if deadline < self.by_slot[slot] {
            self.remove(slot);
            self.by_slot[slot] = deadline;
            self.order.insert((deadline, slot));
        }
    }

    /// Removes the entry of `slot`, if it has one.
    pub fn remove(&mut self, slot: usize) {
        let entry = self
            .by_slot
            .get_mut(slot)
            .map_or(Instant::MAX, |entry| replace(entry, Instant::MAX));
        if entry < Instant::MAX {
            assert!(
                self.order.remove(&(entry, slot)),
                "both parts of the idle queue have the same entries"
            );
        }
    }

    /// Takes a slot whose entry is due. The caller checks the true deadline, and calls `schedule`
    /// if that is later.
    pub fn pop(&mut self, now: Instant) -> Option<usize> {
        let &(entry, slot) = self.order.first()?;
        if entry > now {
            return None;
        }
        self.remove(slot);
        Some(slot)
    }

    /// Returns when to check next: never later than the earliest deadline, sometimes earlier.
    pub fn next(&self) -> Option<Instant> {
        self.order.first().map(|&(entry, _)| entry)
    }

    /// Removes all entries, because the epoch is over.
    pub fn clear(&mut self) {
        self.order.clear();
        self.by_slot.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_due_in_the_order_of_their_deadlines_and_not_before() {
        let mut idle = IdleQueue::default();
        idle.schedule(3, Instant(30));
        idle.schedule(1, Instant(10));
        idle.schedule(2, Instant(20));
        assert_eq!(idle.next(), Some(Instant(10)));
        assert_eq!(idle.pop(Instant(9)), None);
        assert_eq!(idle.pop(Instant(20)), Some(1));
        assert_eq!(idle.pop(Instant(20)), Some(2));
        assert_eq!(idle.pop(Instant(20)), None);
        assert_eq!(idle.next(), Some(Instant(30)));
    }

    #[test]
    fn a_later_deadline_leaves_the_entry_and_an_earlier_one_moves_it() {
        let mut idle = IdleQueue::default();
        idle.schedule(0, Instant(10));
        idle.schedule(0, Instant(50));
        assert_eq!(idle.next(), Some(Instant(10)));
        idle.schedule(0, Instant(5));
        assert_eq!(idle.pop(Instant(5)), Some(0));
        assert_eq!(idle.next(), None);
    }

    #[test]
    fn a_slot_that_is_removed_or_never_idle_is_never_due() {
        let mut idle = IdleQueue::default();
        idle.schedule(0, Instant(10));
        idle.schedule(1, Instant::MAX);
        idle.remove(0);
        idle.remove(7);
        assert_eq!(idle.next(), None);
        assert_eq!(idle.pop(Instant::MAX), None);
    }
}
