//! Instants of the wall clock, as in commands and records.
//!
//! Microseconds since the Unix epoch in an `i64`: sub-millisecond due times are kept, and the year
//! 2552 of the Dapr examples fits (nanoseconds would end in 2262). Nothing here reads a clock:
//! callers pass the time in.

use std::time::Duration;

/// A wall-clock instant: microseconds since 1970-01-01T00:00:00Z, negative before.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
pub struct Timestamp(pub i64);

impl Timestamp {
    /// Earlier than any reading of a clock.
    pub const MIN: Timestamp = Timestamp(i64::MIN);
    /// Later than any reading of a clock.
    pub const MAX: Timestamp = Timestamp(i64::MAX);

    /// Creates a timestamp from microseconds since the Unix epoch.
    pub const fn from_micros(micros: i64) -> Self {
        Self(micros)
    }

    /// Creates a timestamp from seconds since the Unix epoch; saturates.
    pub const fn from_secs(secs: i64) -> Self {
        Self(secs.saturating_mul(1_000_000))
    }

    /// Microseconds since the Unix epoch, as records store them.
    pub const fn as_micros(self) -> i64 {
        self.0
    }

    /// Whole seconds since the Unix epoch, rounded down.
    pub const fn as_secs(self) -> i64 {
        self.0.div_euclid(1_000_000)
    }

    /// Adds `span`, rounded up to a whole microsecond so that an instant is never early;
    /// saturates.
    pub fn saturating_add(self, span: Duration) -> Self {
        let micros = span.as_nanos().div_ceil(1_000);
        Self(
            self.0
                .saturating_add(i64::try_from(micros).unwrap_or(i64::MAX)),
        )
    }

    /// The time until the next multiple of `interval` since 1970. One that is less than 2 ms away
    /// counts as past: a timer that was set for it may end that much too early.
    pub fn until_next_multiple(self, interval: Duration) -> Duration {
        const EARLY_MICROS: i64 = 2_000;
        let interval = i64::try_from(interval.as_micros())
            .unwrap_or(i64::MAX)
            .max(1);
        let remaining = interval
            - self
                .as_micros()
                .saturating_add(EARLY_MICROS)
                .rem_euclid(interval);
        Duration::from_micros(remaining.saturating_add(EARLY_MICROS).unsigned_abs())
    }

    /// The time from `earlier` to `self`; zero if `earlier` is the later one.
    pub fn saturating_since(self, earlier: Timestamp) -> Duration {
        u64::try_from(self.0.saturating_sub(earlier.0))
            .map_or(Duration::ZERO, Duration::from_micros)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adding_rounds_up_so_that_an_instant_is_never_early() {
        assert_eq!(
            Timestamp(5).saturating_add(Duration::from_nanos(1)),
            Timestamp(6)
        );
        assert_eq!(
            Timestamp(5).saturating_add(Duration::from_micros(1)),
            Timestamp(6)
        );
        assert_eq!(
            Timestamp::MAX.saturating_add(Duration::from_secs(1)),
            Timestamp::MAX
        );
    }

    #[test]
    fn the_next_multiple_is_never_so_near_that_a_loop_would_run_twice() {
        for (now, left) in [(1_000, 200), (1_001, 199), (1_197, 3), (1_199, 201)] {
            let found = Timestamp(now * 1_000).until_next_multiple(Duration::from_millis(200));
            assert_eq!(found, Duration::from_millis(left), "{now}");
        }
    }

    #[test]
    fn the_time_since_a_later_instant_is_zero() {
        assert_eq!(Timestamp(5).saturating_since(Timestamp(9)), Duration::ZERO);
        assert_eq!(
            Timestamp(9).saturating_since(Timestamp(5)),
            Duration::from_micros(4)
        );
    }
}
