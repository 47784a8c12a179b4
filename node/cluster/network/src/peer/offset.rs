//! Measures the offset between a peer's wall clock and this node's.
//!
//! A round trip bounds the offset: the peer has read its clock between the moment the ping left and
//! the moment the response came. So the estimate is the middle of the trip, with an error of half
//! the trip. Of the last few trips the one with the smallest error counts. Each error grows with
//! time, because the clocks may drift apart. Trips that contradict the latest one were taken before
//! one of the clocks was set, and are dropped.
//!
//! Source: NTP computes its offset in the same way, and also prefers the shortest of eight trips
//! (RFC 5905, sections 8 and 10).

use std::collections::VecDeque;
use std::time::Duration;

use callboard_types::Timestamp;
use callboard_util::Instant;

/// The number of round trips that are kept.
const MAX_SAMPLES: usize = 8;
/// Microseconds per second by which two clocks may drift apart.
const DRIFT_PER_SECOND: u64 = 200;

/// A peer's wall clock minus this node's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClockOffset {
    /// The offset in microseconds, positive when the peer's clock is ahead.
    pub micros: i64,
    /// The maximum distance between `micros` and the true offset.
    pub error: Duration,
}

/// The clock readings of one ping and its response.
#[derive(Debug, Clone, Copy)]
pub(super) struct RoundTrip {
    /// This node's wall clock when the ping left.
    pub sent_wall: Timestamp,
    /// This node's monotonic clock when the ping left.
    pub sent_at: Instant,
    /// This node's monotonic clock when the response arrived.
    pub received_at: Instant,
    /// The peer's wall clock.
    pub peer_wall: Timestamp,
}

/// The offset and its error bound according to one round trip, in microseconds.
#[derive(Debug, Clone, Copy)]
struct OffsetSample {
    micros: i64,
    error: u64,
    measured_at: Instant,
}

impl OffsetSample {
    fn from_round_trip(trip: RoundTrip) -> Self {
        let trip_micros = trip.received_at.0.saturating_sub(trip.sent_at.0);
        let half = trip_micros.div_ceil(2);
        let middle = trip.sent_wall.saturating_add(Duration::from_micros(half));
        Self {
            micros: trip
                .peer_wall
                .as_micros()
                .saturating_sub(middle.as_micros()),
            error: half,
            measured_at: trip.received_at,
        }
    }

    /// The possible error at `now`.
    fn error(&self, now: Instant) -> u64 {
        let age_micros = now.0.saturating_sub(self.measured_at.0);
        self.error
            .saturating_add((age_micros / 1_000).saturating_mul(DRIFT_PER_SECOND) / 1_000)
    }

    fn contradicts(&self, other: &OffsetSample, now: Instant) -> bool {
        self.micros.abs_diff(other.micros) > self.error(now).saturating_add(other.error(now))
    }
}

/// Estimates a peer's clock offset from the latest round trips.
#[derive(Debug, Default)]
pub(super) struct OffsetEstimator {
    samples: VecDeque<OffsetSample>,
}

impl OffsetEstimator {
    pub fn add(&mut self, trip: RoundTrip) {
        let latest = OffsetSample::from_round_trip(trip);
        self.samples
            .retain(|sample| !sample.contradicts(&latest, latest.measured_at));
        if self.samples.len() == MAX_SAMPLES {
            self.samples.pop_front();
        }
        self.samples.push_back(latest);
    }

    /// Returns the estimate with the smallest error at `now`.
    pub fn best(&self, now: Instant) -> Option<ClockOffset> {
        let best = self.samples.iter().min_by_key(|sample| sample.error(now))?;
        Some(ClockOffset {
            micros: best.micros,
            error: Duration::from_micros(best.error(now)),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A trip of `rtt` that begins at `at` on both clocks of this node. The peer's clock is
    /// `ahead`.
    fn trip(at: u64, rtt: u64, ahead: i64) -> RoundTrip {
        let wall = i64::try_from(at).unwrap();
        let theirs = wall + ahead + i64::try_from(rtt / 2).unwrap();
        RoundTrip {
            sent_wall: Timestamp(wall),
            sent_at: Instant(at),
            received_at: Instant(at + rtt),
            peer_wall: Timestamp(theirs),
        }
    }

    #[test]
    fn the_offset_is_measured_at_the_middle_of_the_trip() {
        let mut offsets = OffsetEstimator::default();
        assert_eq!(offsets.best(Instant(0)), None);
        offsets.add(trip(1_000, 400, -70_000));
        let expected = ClockOffset {
            micros: -70_000,
            error: Duration::from_micros(200),
        };
        assert_eq!(offsets.best(Instant(1_400)), Some(expected));
    }

    #[test]
    fn the_shortest_of_the_latest_trips_counts() {
        let mut offsets = OffsetEstimator::default();
        for rtt in [10_000, 300, 9_000, 8_000] {
            offsets.add(trip(0, rtt, 50));
        }
        assert_eq!(
            offsets.best(Instant(10_000)).unwrap().error,
            Duration::from_micros(151)
        );
        for _ in 0..MAX_SAMPLES {
            offsets.add(trip(20_000, 5_000, 50));
        }
        assert_eq!(
            offsets.best(Instant(25_000)).unwrap().error,
            Duration::from_micros(2_500)
        );
    }

    #[test]
    fn the_error_grows_with_the_age_of_the_estimate() {
        let mut offsets = OffsetEstimator::default();
        offsets.add(trip(0, 100, 0));
        let error = |at| offsets.best(Instant(at)).unwrap().error;
        assert_eq!(error(100), Duration::from_micros(50));
        assert_eq!(
            error(10_000_100),
            Duration::from_micros(50 + 10 * DRIFT_PER_SECOND)
        );
    }

    #[test]
    fn trips_from_before_a_clock_was_set_are_dropped() {
        let mut offsets = OffsetEstimator::default();
        offsets.add(trip(0, 100, 0));
        offsets.add(trip(1_000_000, 5_000, 3_600_000_000));
        let best = offsets.best(Instant(1_005_000)).unwrap();
        assert_eq!(
            best,
            ClockOffset {
                micros: 3_600_000_000,
                error: Duration::from_micros(2_500)
            }
        );
    }

    #[test]
    fn extreme_clock_values_do_not_overflow() {
        let mut offsets = OffsetEstimator::default();
        let at = |theirs| RoundTrip {
            sent_wall: Timestamp(0),
            sent_at: Instant(9),
            received_at: Instant(3),
            peer_wall: Timestamp(theirs),
        };
        for theirs in [i64::MAX, i64::MIN, i64::MIN, i64::MAX] {
            offsets.add(at(theirs));
            assert_eq!(offsets.best(Instant(u64::MAX)).unwrap().micros, theirs);
        }
    }
}
