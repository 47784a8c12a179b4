//! Readings of the monotonic clock, for code that must not read a clock itself.
//!
//! The caller reads the clock and passes the reading as an argument, so that tests and the
//! simulation control time. [`callboard_types::Timestamp`] is wall-clock time and can be sent
//! between nodes; an `Instant` means nothing outside the process that read it.

use std::time::Duration;

/// Microseconds of a clock that never goes back, and that also counts the time in which the machine
/// is suspended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
pub struct Instant(pub u64);

impl Instant {
    /// The origin of the clock. No reading is earlier.
    pub const ZERO: Instant = Instant(0);
    /// An instant that is never reached.
    pub const MAX: Instant = Instant(u64::MAX);

    /// Adds `span`, rounded up to a whole microsecond so that nothing is due early; saturates
    /// at [`Instant::MAX`].
    #[inline]
    pub fn saturating_add(self, span: Duration) -> Self {
        let whole = span.as_secs().saturating_mul(1_000_000);
        let fraction = u64::from(span.subsec_nanos().div_ceil(1_000));
        Self(self.0.saturating_add(whole).saturating_add(fraction))
    }

    /// Subtracts `span`; saturates at [`Instant::ZERO`].
    pub fn saturating_sub(self, span: Duration) -> Self {
        Self(u64::try_from(span.as_micros()).map_or(0, |micros| self.0.saturating_sub(micros)))
    }

    /// Returns the time elapsed since `earlier`, or zero if `earlier` is later than `self`.
    pub const fn saturating_since(self, earlier: Instant) -> Duration {
        Duration::from_micros(self.0.saturating_sub(earlier.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adding_rounds_up_and_saturates() {
        assert_eq!(
            Instant(5).saturating_add(Duration::from_nanos(1)),
            Instant(6)
        );
        assert_eq!(
            Instant(5).saturating_add(Duration::from_micros(2)),
            Instant(7)
        );
        assert_eq!(Instant(5).saturating_add(Duration::MAX), Instant::MAX);
        assert_eq!(
            Instant::MAX.saturating_add(Duration::from_secs(1)),
            Instant::MAX
        );
    }

    #[test]
    fn the_time_since_a_later_instant_is_zero() {
        assert_eq!(Instant(5).saturating_since(Instant(9)), Duration::ZERO);
        assert_eq!(
            Instant(9).saturating_since(Instant(5)),
            Duration::from_micros(4)
        );
    }
}
