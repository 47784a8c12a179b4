//! Detects *steps* (sudden jumps) of a node's own wall clock, such as an operator or time
//! synchronisation causes. Reminders and expiry follow that clock, so a wrong step makes them early
//! or late.
//!
//! The comparison with the clocks of other nodes is in `callboard_cluster_core::clocks`.

use std::time::Duration;

use callboard_types::Timestamp;

use crate::Instant;

/// Whether a node's wall clock lets it own partitions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClockVerdict {
    /// The clock is accurate enough, or not known to be too far off.
    Good,
    /// The clock is off by at least this many microseconds. A positive value means that it is
    /// ahead.
    Off(i64),
}

/// How much the wall clock may move against the monotonic clock between two checks.
const SLEW_MICROS: i64 = 100_000;
/// After the wall clock was set forward, no reminder fires for this long. If the new time is wrong,
/// the other nodes notice it meanwhile.
pub const JUMP_QUARANTINE: Duration = Duration::from_secs(5);

/// The smallest backward step that is reported. Time synchronisation may make smaller ones, which
/// hardly delay reminders.
const MIN_REPORTED_SET_BACK: Duration = Duration::from_secs(1);

/// Holds reminders back for `JUMP_QUARANTINE` after this node's wall clock is set forward.
#[derive(Debug, Default)]
pub struct ClockJumpDetector {
    /// The wall clock minus the monotonic clock, in microseconds.
    offset: Option<i64>,
    /// When the current forward jump was first observed.
    jumped_at: Option<Instant>,
}

impl ClockJumpDetector {
    /// Whether something that is due by `wall` may fire.
    pub fn is_trusted(&mut self, now: Instant, wall: Timestamp) -> bool {
        let offset = wall
            .as_micros()
            .saturating_sub(i64::try_from(now.0).unwrap_or(i64::MAX));
        let trusted_offset = *self.offset.get_or_insert(offset);
        let jump = offset.saturating_sub(trusted_offset);
        let is_doubtful = jump > SLEW_MICROS
            && now.saturating_since(*self.jumped_at.get_or_insert(now)) < JUMP_QUARANTINE;

        if !is_doubtful {
            self.offset = Some(offset);
            self.jumped_at = None;
        }
        !is_doubtful
    }
}

/// Detects when this node's wall clock is set back. Until it shows the old time again, nothing
/// becomes due.
#[derive(Debug, Default)]
pub struct ClockSetBack {
    latest: Option<Timestamp>,
    is_reported: bool,
}

impl ClockSetBack {
    /// Records a reading, and returns how far the clock was set back. Each step is reported only
    /// once.
    pub fn observe(&mut self, wall: Timestamp) -> Option<Duration> {
        self.latest = self.latest.max(Some(wall));
        let step = self.latest?.saturating_since(wall);
        let was_reported = self.is_reported;
        self.is_reported = step >= MIN_REPORTED_SET_BACK;
        (self.is_reported && !was_reported).then_some(step)
    }
}

/// Detects that this node's wall clock was set far forward. Values with a time to live then expire
/// too early.
#[derive(Debug, Default)]
pub struct ClockSetForward {
    /// The last readings of both clocks before that step.
    before: Option<(Instant, Timestamp)>,
}

impl ClockSetForward {
    /// Smaller steps are left to time synchronisation.
    const MIN_REPORTED_STEP: Duration = Duration::from_secs(60);
    /// After this time, the clock counts as right.
    const REPORTED_FOR: Duration = Duration::from_secs(3_600);

    /// Records a reading, and returns how far the clock was set forward in the last hour, unless it
    /// was set back again.
    pub fn observe(&mut self, now: Instant, wall: Timestamp) -> Option<Duration> {
        let (then, wall_then) = *self.before.get_or_insert((now, wall));
        let elapsed = now.saturating_since(then);
        let step = wall.saturating_since(wall_then).saturating_sub(elapsed);
        if step >= Self::MIN_REPORTED_STEP && elapsed < Self::REPORTED_FOR {
            return Some(step);
        }

        self.before = Some((now, wall));
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_that_was_set_back_is_reported_once_until_it_has_caught_up() {
        let mut clock = ClockSetBack::default();
        let told = [100, 101, 41, 42, 101, 102, 90]
            .map(|second| clock.observe(Timestamp::from_secs(second)));
        let seconds = told.map(|by| by.map_or(0, |by| by.as_secs()));
        assert_eq!(seconds, [0, 0, 60, 0, 0, 0, 12]);
    }

    #[test]
    fn a_clock_that_was_set_forward_is_reported_for_an_hour_or_until_it_is_set_back() {
        let mut clock = ClockSetForward::default();
        let readings = [
            (0, 100),
            (1, 130),
            (2, 631),
            (3, 632),
            (4, 133),
            (5, 234),
            (3_603, 3_832),
            (3_604, 3_833),
        ];
        let told = readings
            .map(|(now, wall)| clock.observe(Instant(now * 1_000_000), Timestamp::from_secs(wall)));
        assert_eq!(
            told.map(|by| by.map_or(0, |by| by.as_secs())),
            [0, 0, 500, 500, 0, 100, 100, 0]
        );
    }

    #[test]
    fn a_clock_that_is_set_forward_does_not_count_at_once() {
        let mut own = ClockJumpDetector::default();
        let second = |n: u64| Instant(n * 1_000_000);
        let mut at = |now: u64, wall: i64| own.is_trusted(second(now), Timestamp(wall * 1_000_000));
        assert!(at(1, 101) && at(2, 102));
        assert!(!at(3, 133) && !at(7, 137), "thirty seconds ahead");
        assert!(at(8, 138), "the time of doubt is over");
        assert!(
            at(9, 109),
            "a clock that was set back only makes reminders late"
        );
        assert!(
            !at(10, 140) && at(11, 111),
            "set forward and then corrected"
        );
    }
}
