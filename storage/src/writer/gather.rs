//! Decides when the log writer waits for more writes before it commits a batch.
//!
//! A sync costs as much CPU time as a whole actor call, for any number of writes. On a disk that
//! syncs in 0.2 ms the batches would stay small, and a busy node would spend much of its time on
//! syncs. So under load, a batch begins no earlier than a few sync times after the last one. A
//! batch that follows a small one never waits.
//!
//! PostgreSQL has the same two settings: `commit_delay`, which its manual derives from the measured
//! time of a sync, and `commit_siblings`.

use std::time::Duration;

/// The length of a period (from the start of one batch to that of the next), in sync times. Under
/// load, the writer spends one of them on the sync.
const SYNCS_PER_PERIOD: u32 = 6;
/// The maximum period. A disk that takes this long for a sync collects enough writes meanwhile.
const MAX_PERIOD: Duration = Duration::from_millis(4);
/// If a batch has at least this many writes, the next batch waits for more.
const LOAD_THRESHOLD: usize = 4;
/// The number of batches that do not wait after a wait that was of no use.
const COOLDOWN_BATCHES: u32 = 2;

/// Derives the wait of the next batch from the size and duration of recent ones.
#[derive(Debug, Default)]
pub(super) struct GatherPolicy {
    /// The moving average of the time of a commit.
    average_sync: Duration,
    is_under_load: bool,
    /// The number of further batches that do not wait.
    cooldown: u32,
}

impl GatherPolicy {
    /// The minimum time between the beginning of the last batch and that of the next one.
    pub fn period(&self) -> Duration {
        if self.is_under_load && self.cooldown == 0 {
            MAX_PERIOD.min(self.average_sync * SYNCS_PER_PERIOD)
        } else {
            Duration::ZERO
        }
    }

    /// Records that a batch of `writes` is on disk. `late_writes` is how many of them arrived in
    /// the second half of its wait, if it waited.
    pub fn record_commit(&mut self, writes: usize, late_writes: Option<usize>, elapsed: Duration) {
        self.average_sync = (self.average_sync * 7 + elapsed.min(MAX_PERIOD)) / 8;
        self.is_under_load = writes >= LOAD_THRESHOLD;

        // No late writes suggests a few clients that all wait for this batch. Waiting only slows
        // them down, so stop it for a while.
        self.cooldown = if late_writes == Some(0) {
            COOLDOWN_BATCHES
        } else {
            self.cooldown.saturating_sub(1)
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The policy after many batches of this size and sync time.
    fn after(writes: usize, micros: u64) -> GatherPolicy {
        let mut policy = GatherPolicy::default();
        (0..200).for_each(|_| policy.record_commit(writes, None, Duration::from_micros(micros)));
        policy
    }

    #[test]
    fn only_under_load_a_batch_waits_and_the_time_follows_the_disk() {
        // Writes of a batch, the time of a sync, and the period. In microseconds.
        for (writes, sync, period) in [
            (1, 200, 0),
            (3, 200, 0),
            (4, 200, 1_200),
            (50, 10, 60),
            (50, 20_000, 4_000),
        ] {
            let found = after(writes, sync).period();
            assert!(
                found.abs_diff(Duration::from_micros(period)).as_micros() == 0,
                "{writes} {sync}: {found:?}"
            );
        }
    }

    #[test]
    fn after_a_wait_in_which_no_write_came_the_next_batches_do_not_wait() {
        let (mut policy, sync) = (after(8, 200), Duration::from_micros(200));
        policy.record_commit(8, Some(1), sync);
        assert!(!policy.period().is_zero());
        policy.record_commit(8, Some(0), sync);
        for _ in 0..COOLDOWN_BATCHES {
            assert!(policy.period().is_zero());
            policy.record_commit(8, None, sync);
        }
        assert!(!policy.period().is_zero());
    }
}
