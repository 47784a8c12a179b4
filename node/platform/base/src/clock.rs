//! The only module that reads clocks. It also tracks whether this node's wall clock agrees with
//! those of other nodes.
//!
//! The monotonic clock also counts the time in which the machine was suspended.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use callboard_types::Timestamp;
use callboard_util::Instant;
use callboard_util::wall_clock::{ClockJumpDetector, ClockVerdict};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::movable_clock::MovableClock;
use crate::simulated;

/// The value of the monotonic clock at process start. It leaves space for earlier instants, such
/// as that of the last call of an actor that another node has handed over.
const START_OFFSET_MICROS: u64 = 365 * 24 * 3600 * 1_000_000;
/// Two readings within this time count as simultaneous.
const MAX_READING_GAP: Duration = Duration::from_millis(5);
/// The maximum number of retries if the thread was interrupted between two readings.
const MAX_REPEATS: usize = 8;

/// Reads the wall clock, by which reminders become due and values expire. In a test cluster it is
/// ahead of [`system`] by as much as the test has moved it.
pub fn wall() -> Timestamp {
    match MovableClock::installed() {
        None => system(),
        Some(movable) => system().saturating_add(movable.offset()),
    }
}

/// Reads the wall clock of the operating system, which no test moves. Use it for times that are
/// compared with other clocks, such as those of files, logs and other machines.
#[allow(clippy::disallowed_methods)] // the one place that reads it
pub fn system() -> Timestamp {
    let since = SystemTime::now()
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or_default();
    Timestamp::from_micros(i64::try_from(since.as_micros()).unwrap_or(i64::MAX))
}

/// Returns how long a task may sleep if it would sleep for `normal` to wait for a time of the
/// [`wall`] clock. No timer notices that a test moves that clock, so its tasks poll.
pub fn wall_sleep(normal: Duration) -> Duration {
    const POLL_INTERVAL: Duration = Duration::from_millis(2);

    match MovableClock::installed() {
        None => normal,
        Some(_) => normal.min(POLL_INTERVAL),
    }
}

/// Reads a clock that never goes back. It also counts the time in which the machine was suspended,
/// since the leases that this node holds run out then, too.
pub fn monotonic() -> Instant {
    static START: OnceLock<u64> = OnceLock::new();

    // A call reads this clock two dozen times, and arithmetic on a `Duration` is slow.
    let uptime = since_boot();
    let now = uptime.as_secs() * 1_000_000 + u64::from(uptime.subsec_micros());
    Instant(START_OFFSET_MICROS + now.saturating_sub(*START.get_or_init(|| now)))
}

/// Returns the wall clock at the first reading, plus the time since then, including time in which
/// the machine was suspended. Use it where time must neither jump nor stand still.
pub fn steady() -> Timestamp {
    static FIRST: OnceLock<(Duration, Timestamp)> = OnceLock::new();
    let (first_uptime, wall) = *FIRST.get_or_init(|| (since_boot(), system()));
    wall.saturating_add(since_boot().saturating_sub(first_uptime))
}

/// Reads both clocks at the same moment, so that they can be compared. Repeats the reading if the
/// thread was interrupted in between.
pub fn monotonic_and_wall() -> (Instant, Timestamp) {
    let mut readings = (monotonic(), wall());
    for _ in 0..MAX_REPEATS {
        let (read_at, _) = readings;
        if monotonic().saturating_since(read_at) < MAX_READING_GAP {
            break;
        }
        readings = (monotonic(), wall());
    }
    readings
}

/// Reads the runtime's clock, for deadlines of its timers. Tests can pause it.
pub fn runtime() -> tokio::time::Instant {
    tokio::time::Instant::now()
}

/// Returns the time until the next *beat*: the next multiple of `period` on the wall clock.
///
/// Polling loops wait for beats so that they wake together, and with the heartbeats of all nodes.
/// Every wake-up has a cost for an idle node.
pub fn until_next_beat(period: Duration) -> Duration {
    // Zero, unless a test has paused the runtime's clock. The wall clock misses what that skips.
    let skipped = runtime()
        .into_std()
        .saturating_duration_since(std::time::Instant::now());
    system().saturating_add(skipped).until_next_multiple(period)
}

/// Sleeps [`until_next_beat`].
pub fn next_beat(period: Duration) -> tokio::time::Sleep {
    tokio::time::sleep(until_next_beat(period))
}

/// Returns an interval that ticks with [`next_beat`], for a loop that also waits for other events.
/// The first tick is immediate, and missed ticks are skipped.
///
/// # Panics
///
/// If `period` is zero.
pub fn beats(period: Duration) -> tokio::time::Interval {
    let next = runtime() + until_next_beat(period);
    let mut beats = tokio::time::interval_at(next.checked_sub(period).unwrap_or(next), period);
    beats.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
    beats
}

/// Returns the time since the start of the machine. Unlike [`monotonic`], it is the same in all its
/// processes.
#[inline]
pub fn since_boot() -> Duration {
    match simulated::machine() {
        None => callboard_sys::time_since_boot(),
        Some(machine) => machine.since_boot(),
    }
}

/// Whether this node's clock is good enough to own partitions. Clones share the state.
#[derive(Debug, Clone)]
pub struct OwnClock {
    verdict: Arc<watch::Sender<ClockVerdict>>,
    jump_detector: Arc<Mutex<ClockJumpDetector>>,
}

impl Default for OwnClock {
    fn default() -> Self {
        Self {
            verdict: Arc::new(watch::Sender::new(ClockVerdict::Good)),
            jump_detector: Arc::default(),
        }
    }
}

impl OwnClock {
    /// Records that the clock agrees with those of the other nodes. Wakes the callers of
    /// [`wait_until_good`](Self::wait_until_good).
    pub fn set_good(&self) {
        self.verdict.send_replace(ClockVerdict::Good);
    }

    /// Records that the clock differs from those of the other nodes by `micros`, which is not 0.
    /// Wakes the callers of [`wait_until_off`](Self::wait_until_off).
    pub fn set_off(&self, micros: i64) {
        self.verdict.send_replace(ClockVerdict::Off(micros));
    }

    /// Resolves when the clock is good, at once if it is good now.
    pub async fn wait_until_good(&self) {
        // `wait_for` cannot fail: `self` holds the sender.
        let _ = self
            .verdict
            .subscribe()
            .wait_for(|verdict| *verdict == ClockVerdict::Good)
            .await;
    }

    /// Resolves when the clock is off, at once if it is off now.
    pub async fn wait_until_off(&self) {
        let _ = self
            .verdict
            .subscribe()
            .wait_for(|verdict| *verdict != ClockVerdict::Good)
            .await;
    }

    /// Whether the wall clock can be trusted to decide that something is due. False if the clock
    /// was set forward a moment ago, unless a test did that. `wall` must be read right after `now`.
    pub fn is_trusted(&self, now: Instant, wall: Timestamp) -> bool {
        MovableClock::installed().is_some() || self.jump_detector.lock().is_trusted(now, wall)
    }

    /// Microseconds by which the clock is off. 0 if it is good.
    pub fn off_by(&self) -> i64 {
        match *self.verdict.borrow() {
            ClockVerdict::Good => 0,
            ClockVerdict::Off(micros) => micros,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn beats_are_one_period_apart_under_paused_time() {
        const PERIOD: Duration = Duration::from_secs(24 * 3600);

        next_beat(PERIOD).await;
        let first = runtime();
        // Two clocks are read one after the other, so the first sleep may end just before its beat.
        tokio::time::sleep(PERIOD / 2).await;
        next_beat(PERIOD).await;

        assert!((runtime() - first).abs_diff(PERIOD) < Duration::from_secs(60));
    }
}
