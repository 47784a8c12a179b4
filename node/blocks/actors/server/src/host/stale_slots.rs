//! Decides when the record of a completed handler leaves the [file](super::handler_file).
//!
//! A slot is *stale* if it is free, but the file still has its last handler. In a busy app a new
//! handler mostly takes the slot within microseconds, and one write then does the work of two. The
//! price is that a crash quarantines the actors of stale slots without need.

use std::time::Duration;

use callboard_util::Instant;

/// How long a slot may stay stale.
pub(super) const CLEAR_DELAY: Duration = Duration::from_millis(2);
/// A slot becomes stale only if the previous handler has completed within this time. At a lower
/// rate, the timer would cost more than the writes that it saves.
const BUSY_GAP: Duration = Duration::from_micros(200);

/// The stale slots of the file.
#[derive(Debug, Default)]
pub(super) struct StaleSlots {
    /// In the order in which they became free.
    slots: Vec<usize>,
    last_completion: Option<Instant>,
    /// Whether the task that clears stale slots has ended.
    is_closed: bool,
}

impl StaleSlots {
    /// Records that the handler in `slot` has completed. Returns whether the slot is stale now.
    /// Otherwise the caller clears it at once.
    pub fn try_defer(&mut self, slot: usize, now: Instant) -> bool {
        let previous = self.last_completion.replace(now);
        let is_busy = previous.is_some_and(|previous| now.saturating_since(previous) <= BUSY_GAP);

        let is_deferred = is_busy && !self.is_closed;
        if is_deferred {
            self.slots.push(slot);
        }
        is_deferred
    }

    /// Records that a new handler has taken `slot`, which therefore must not be cleared.
    pub fn reuse(&mut self, slot: usize) {
        // The table reuses the slot that it has freed last.
        if let Some(index) = self.slots.iter().rposition(|stale| *stale == slot) {
            self.slots.remove(index);
        }
    }

    /// Takes the slots that the caller must clear.
    pub fn drain(&mut self) -> impl Iterator<Item = usize> {
        self.slots.drain(..)
    }

    /// Lets no more slots become stale.
    pub fn close(&mut self) {
        self.is_closed = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Completes a handler in each of the slots 0, 1, 2 and so on, at these microseconds.
    fn complete_at(stale: &mut StaleSlots, times: &[u64]) -> Vec<bool> {
        let complete = |(slot, time): (usize, &u64)| stale.try_defer(slot, Instant(*time));
        times.iter().enumerate().map(complete).collect()
    }

    #[test]
    fn only_a_handler_that_closely_follows_another_stays_in_the_file() {
        let mut stale = StaleSlots::default();

        let deferred = complete_at(&mut stale, &[0, 200, 401, 402]);

        assert_eq!(deferred, [false, true, false, true]);
        assert_eq!(stale.drain().collect::<Vec<_>>(), [1, 3]);
        assert_eq!(stale.drain().count(), 0);
    }

    #[test]
    fn the_slot_of_a_new_handler_is_not_cleared() {
        let mut stale = StaleSlots::default();
        complete_at(&mut stale, &[0, 1, 2, 3]);

        stale.reuse(2);

        assert_eq!(stale.drain().collect::<Vec<_>>(), [1, 3]);
    }

    #[test]
    fn no_slot_becomes_stale_after_the_close() {
        let mut stale = StaleSlots::default();
        stale.close();

        assert_eq!(complete_at(&mut stale, &[0, 1]), [false, false]);
    }
}
