//! Exponential backoff between attempts to dial a node.
//!
//! The delay doubles from the minimum to the maximum, and is reset by a link that lasted for a
//! while. A link that ended immediately does not reset it: otherwise a node that accepts links and
//! drops them would be dialled in a loop.

use std::time::Duration;

#[derive(Debug, Clone)]
pub(super) struct DialBackoff {
    min_delay: Duration,
    max_delay: Duration,
    next: Duration,
}

impl DialBackoff {
    pub fn new(min_delay: Duration, max_delay: Duration) -> Self {
        Self {
            min_delay,
            max_delay: max_delay.max(min_delay),
            next: min_delay,
        }
    }

    /// Counts a failed attempt and returns the delay before the next one.
    pub fn next_delay(&mut self) -> Duration {
        let delay = self.next;
        self.next = delay.saturating_mul(2).min(self.max_delay);
        delay
    }

    /// Resets the delay to the minimum, after a link has proved stable.
    pub fn reset(&mut self) {
        self.next = self.min_delay;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    #[test]
    fn pauses_double_and_begin_again_after_a_link_that_lasted() {
        let mut backoff = DialBackoff::new(ms(50), ms(1_000));
        let pauses: Vec<_> = (0..7).map(|_| backoff.next_delay()).collect();
        assert_eq!(pauses, [50, 100, 200, 400, 800, 1_000, 1_000].map(ms));
        backoff.reset();
        assert_eq!(backoff.next_delay(), ms(50));
        assert_eq!(backoff.next_delay(), ms(100));
    }

    #[test]
    fn a_longest_pause_below_the_shortest_is_the_shortest() {
        let mut backoff = DialBackoff::new(ms(50), ms(1));
        assert_eq!(
            (backoff.next_delay(), backoff.next_delay()),
            (ms(50), ms(50))
        );
    }
}
