//! Exponential backoff between attempts.
//!
//! This module only computes delays. The caller sleeps, adds jitter, and decides when to give up.

use std::time::Duration;

/// A sequence of delays that grows exponentially from a minimum to a maximum.
///
/// A retry loop calls [`next_delay`](Self::next_delay). A caller that counts its attempts itself
/// calls [`nth_delay`](Self::nth_delay).
#[derive(Debug, Clone)]
pub struct Backoff {
    min_delay: Duration,
    max_delay: Duration,
    /// Each delay grows by itself divided by this number.
    growth_divisor: u32,
    next: Duration,
}

impl Backoff {
    /// Creates a backoff whose delay doubles. A maximum below the minimum is raised to it.
    pub fn new(min_delay: Duration, max_delay: Duration) -> Self {
        Self {
            min_delay,
            max_delay: max_delay.max(min_delay),
            growth_divisor: 1,
            next: min_delay,
        }
    }

    /// Creates a backoff whose delay grows by a factor of 1.5.
    pub fn growing_by_half(min_delay: Duration, max_delay: Duration) -> Self {
        Self {
            growth_divisor: 2,
            ..Self::new(min_delay, max_delay)
        }
    }

    /// Counts a failed attempt and returns the delay before the next one.
    pub fn next_delay(&mut self) -> Duration {
        let delay = self.next;
        self.next = self.grow(delay);
        delay
    }

    /// Returns the next delay without counting an attempt.
    pub fn peek(&self) -> Duration {
        self.next
    }

    /// Resets the delay to the minimum.
    pub fn reset(&mut self) {
        self.next = self.min_delay;
    }

    /// Returns the delay at `index` in the sequence. The minimum has index 0.
    pub fn nth_delay(&self, index: u32) -> Duration {
        let mut delay = self.min_delay;
        for _ in 0..index {
            let grown = self.grow(delay);
            if grown == delay {
                break;
            }
            delay = grown;
        }
        delay
    }

    /// Returns the delay at `index` in a sequence that is shifted to begin at zero.
    ///
    /// With doubling, that is 0, 1, 3, 7 and so on times the minimum, up to the same maximum.
    pub fn nth_delay_from_zero(&self, index: u32) -> Duration {
        let unshifted = Self {
            max_delay: self.max_delay.saturating_add(self.min_delay),
            ..*self
        };
        unshifted.nth_delay(index).saturating_sub(self.min_delay)
    }

    fn grow(&self, delay: Duration) -> Duration {
        delay
            .saturating_add(delay / self.growth_divisor)
            .min(self.max_delay)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    #[test]
    fn pauses_double_and_begin_again_after_a_reset() {
        let mut backoff = Backoff::new(ms(50), ms(1_000));
        let pauses: Vec<_> = (0..7).map(|_| backoff.next_delay()).collect();
        assert_eq!(pauses, [50, 100, 200, 400, 800, 1_000, 1_000].map(ms));
        backoff.reset();
        assert_eq!(backoff.next_delay(), ms(50));
        assert_eq!(backoff.next_delay(), ms(100));
    }

    #[test]
    fn a_longest_pause_below_the_shortest_is_the_shortest() {
        let mut backoff = Backoff::new(ms(50), ms(1));
        assert_eq!(
            (backoff.next_delay(), backoff.next_delay()),
            (ms(50), ms(50))
        );
    }

    #[test]
    fn delays_can_grow_by_half() {
        let mut backoff = Backoff::growing_by_half(ms(8), ms(30));
        for (index, delay) in (0..).zip([8, 12, 18, 27, 30, 30].map(ms)) {
            assert_eq!(backoff.nth_delay(index), delay);
            assert_eq!(backoff.peek(), delay);
            assert_eq!(backoff.next_delay(), delay);
        }
    }

    #[test]
    fn a_sequence_from_zero_reaches_the_same_maximum() {
        let backoff = Backoff::new(ms(100), ms(1_000));
        let delays = [0, 1, 2, 3, 4, u32::MAX].map(|index| backoff.nth_delay_from_zero(index));
        assert_eq!(delays, [0, 100, 300, 700, 1_000, 1_000].map(ms));
    }

    #[test]
    fn a_large_index_does_not_overflow() {
        let last = |min_delay| Backoff::new(min_delay, Duration::MAX).nth_delay(u32::MAX);
        assert_eq!(last(ms(1)), Duration::MAX);
        assert_eq!(last(Duration::ZERO), Duration::ZERO);
    }
}
