//! Measures how long the syncs of the log take, so that a slow disk is noticed. The age of the
//! running sync is reported too, because a sync on a hung disk never ends.

use std::time::{Duration, Instant};

/// The length of a measurement window. A finished sync counts for at least this long, and for less
/// than twice as long.
const WINDOW: Duration = Duration::from_secs(10);

/// The syncs of the log at one moment.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SyncTimes {
    /// The age of the sync that runs now.
    pub running: Option<Duration>,
    /// The slowest sync that has ended in the last 10 to 20 seconds.
    pub slowest: Duration,
    /// How long the latest finished sync has taken.
    pub latest: Duration,
    /// How long ago that sync has ended. `None`: no sync has ended yet.
    pub since_latest: Option<Duration>,
}

impl SyncTimes {
    /// How slow the disk is now: by the latest finished sync, or by the running one if that has
    /// taken longer.
    pub fn current(&self) -> Duration {
        self.latest.max(self.running.unwrap_or_default())
    }
}

/// Records the beginning and the end of each sync.
#[derive(Default)]
pub(crate) struct SyncTimer {
    began: Option<Instant>,
    /// The end of the latest finished sync, and how long it has taken.
    latest: Option<(Instant, Duration)>,
    /// The start and the slowest sync of the current window, and of the one before it.
    windows: [Option<(Instant, Duration)>; 2],
}

impl SyncTimer {
    pub fn begin(&mut self, now: Instant) {
        self.began = Some(now);
    }

    /// Ends the running sync, and returns how long it has taken.
    pub fn end(&mut self, now: Instant) -> Duration {
        let elapsed = self
            .began
            .take()
            .map_or(Duration::ZERO, |began| now - began);
        self.latest = Some((now, elapsed));

        match &mut self.windows[0] {
            Some((start, slowest)) if now - *start < WINDOW => *slowest = elapsed.max(*slowest),
            Some(_) | None => self.windows = [Some((now, elapsed)), self.windows[0]],
        }
        elapsed
    }

    pub fn times(&self, now: Instant) -> SyncTimes {
        let recent = self
            .windows
            .iter()
            .flatten()
            .filter(|(start, _)| now - *start < 2 * WINDOW);
        let slowest = recent
            .map(|(_, slowest)| *slowest)
            .max()
            .unwrap_or_default();

        SyncTimes {
            running: self.began.map(|began| now - began),
            slowest,
            latest: self.latest.map_or(Duration::ZERO, |(_, elapsed)| elapsed),
            since_latest: self.latest.map(|(ended, _)| now - ended),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sync_shows_while_it_runs_and_for_a_while_after() {
        let (mut timer, start, seconds) =
            (SyncTimer::default(), Instant::now(), Duration::from_secs);
        let at = |second| start + seconds(second);
        timer.begin(at(0));
        assert_eq!(
            timer.times(at(70)),
            SyncTimes {
                running: Some(seconds(70)),
                ..SyncTimes::default()
            }
        );
        assert_eq!(timer.end(at(70)), seconds(70));
        timer.begin(at(81));
        timer.end(at(82));
        let (latest, since_latest) = (seconds(1), Some(seconds(2)));
        assert_eq!(
            timer.times(at(84)),
            SyncTimes {
                running: None,
                slowest: seconds(70),
                latest,
                since_latest
            }
        );
        assert_eq!(timer.times(at(90)).slowest, seconds(1));
        assert_eq!(timer.times(at(102)).slowest, Duration::ZERO);
    }

    #[test]
    fn a_disk_is_slow_until_a_fast_sync_has_ended() {
        // The finished syncs, and the age of the running one; then the current and the slowest
        // sync. In milliseconds.
        let cases: &[(&[u64], Option<u64>, u64, u64)] = &[
            (&[1_000], None, 1_000, 1_000),
            (&[1_000, 2], None, 2, 1_000),
            (&[1_500, 1_500], Some(0), 1_500, 1_500),
            (&[2], Some(1_200), 1_200, 2),
        ];
        let millis = Duration::from_millis;
        for (at, (finished, running, current, slowest)) in cases.iter().enumerate() {
            let (mut timer, mut now) = (SyncTimer::default(), Instant::now());
            for took in *finished {
                timer.begin(now);
                now += millis(*took);
                timer.end(now);
            }
            if let Some(age) = running {
                timer.begin(now);
                now += millis(*age);
            }
            let times = timer.times(now);
            assert_eq!(
                (times.current(), times.slowest),
                (millis(*current), millis(*slowest)),
                "case {at}"
            );
        }
    }
}
