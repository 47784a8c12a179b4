//! Decides how many activities one worker may have at a time.
//!
//! No SDK tells how many it can run. It queues the others, where they wait for nothing: no other
//! worker can take them, a termination does not stop them, and after a disconnection they run
//! twice. So the *window* follows what the worker finishes, much as the congestion window of TCP
//! Vegas follows the round-trip time (Brakmo and Peterson, 1995):
//!
//! - An activity that takes n times as long as on an idle worker shows that the worker was running
//!   an n-th of its load. The window moves towards twice that.
//! - An activity that finishes before others that the worker got earlier has run beside them. The
//!   window is at least twice their number.
//! - While the window is full and nothing finishes for longer than usual, it grows step by step:
//!   the activities may be long, or wait for each other.

use std::collections::BTreeMap;
use std::time::Duration;

use callboard_util::Instant;
use xxhash_rust::xxh3::xxh3_64;

/// The bounds of the time without a result after which a full window grows.
const MIN_SILENCE: Duration = Duration::from_secs(1);
const MAX_SILENCE: Duration = Duration::from_secs(600);
/// A window closes in on a lower target by this fraction of the distance at a time.
const SHRINK_DIVISOR: usize = 8;
/// The number of activity names whose latency is remembered.
const MAX_BASELINES: usize = 1_024;

/// What is assumed about a worker before it has finished anything.
#[derive(Debug, Clone, Copy)]
pub(super) struct WindowPolicy {
    /// The initial and smallest size. The worker is assumed to run half of that.
    min_size: usize,
    /// In each second of a silence, the window grows by its size divided by this.
    growth_divisor: usize,
}

impl WindowPolicy {
    /// Chooses the policy for the SDK that sends this `user-agent` header.
    pub fn for_user_agent(user_agent: &str) -> Self {
        // The SDKs for Go and Java start each activity at once. That for Python has a pool of
        // threads, six on a small machine.
        let (min_size, growth_divisor) =
            if user_agent.contains("grpc-go/") || user_agent.contains("grpc-java") {
                (128, 4)
            } else if user_agent.contains("grpc-python") {
                (12, 8)
            } else {
                (12, 4)
            };

        Self {
            min_size,
            growth_divisor,
        }
    }
}

/// The activities at one worker, and how many it may have.
#[derive(Debug)]
pub(super) struct ActivityWindow {
    size: usize,
    policy: WindowPolicy,
    /// The activities without a response, in the order in which the worker has got them.
    running: BTreeMap<u64, RunningActivity>,
    /// The mean latency on a nearly idle worker, by a digest of the activity's name.
    baselines: BTreeMap<u64, Duration>,
    /// When the latest response arrived, and its latency.
    last_finish: (Instant, Duration),
}

#[derive(Debug)]
struct RunningActivity {
    name_digest: u64,
    begun: Instant,
    /// How many activities the worker had with this one, when it began.
    load: usize,
}

impl ActivityWindow {
    pub fn new(policy: WindowPolicy) -> Self {
        Self {
            size: policy.min_size,
            policy,
            running: BTreeMap::new(),
            baselines: BTreeMap::new(),
            last_finish: (Instant::ZERO, Duration::ZERO),
        }
    }

    pub fn is_full(&self) -> bool {
        self.running.len() >= self.size
    }

    /// When the latest of the running activities began.
    pub fn latest_begin(&self) -> Option<Instant> {
        self.running.values().next_back().map(|latest| latest.begun)
    }

    /// Records that the worker has got an activity. `sequence` must rise with each call.
    pub fn begin(&mut self, sequence: u64, name: &str, now: Instant) {
        let activity = RunningActivity {
            name_digest: xxh3_64(name.as_bytes()),
            begun: now,
            load: self.running.len() + 1,
        };
        self.running.insert(sequence, activity);
    }

    /// Records the response to an activity, and adjusts the window by its latency.
    pub fn finish(&mut self, sequence: u64, now: Instant) {
        let Some(activity) = self.running.remove(&sequence) else {
            return;
        };
        let latency = now.saturating_since(activity.begun);
        self.last_finish = (now, latency);

        if activity.load <= self.policy.min_size / 2 {
            self.record_baseline(activity.name_digest, latency);
        } else if let Some(baseline) = self.baselines.get(&activity.name_digest) {
            let share = baseline.div_duration_f64(latency.max(Duration::from_micros(1)));
            let target = (2.0 * activity.load as f64 * share) as usize;
            if self.size < target {
                self.size += 1;
            } else if latency > with_margin(*baseline) {
                self.size -= (self.size - target).div_ceil(SHRINK_DIVISOR);
            }
        }

        let concurrent = self.running.range(..sequence).count() + 1;
        self.size = self.size.max(2 * concurrent).max(self.policy.min_size);
    }

    /// Grows the window if it is full, and nothing has finished for longer than usual. Call it once
    /// per second.
    pub fn grow_if_silent(&mut self, now: Instant) {
        let Some(oldest) = self.running.values().next() else {
            return;
        };
        let (finished, last_latency) = self.last_finish;
        let baseline = self.baselines.get(&oldest.name_digest).copied();
        let usual = with_margin(baseline.unwrap_or_default().max(last_latency));

        let silence = now.saturating_since(finished.max(oldest.begun));
        if self.is_full() && silence >= usual.clamp(MIN_SILENCE, MAX_SILENCE) {
            self.size += self.size.div_ceil(self.policy.growth_divisor);
        }
    }

    fn record_baseline(&mut self, name_digest: u64, latency: Duration) {
        if self.baselines.len() >= MAX_BASELINES && !self.baselines.contains_key(&name_digest) {
            self.baselines.pop_first();
        }

        let mean = self.baselines.entry(name_digest).or_insert(latency);
        *mean = (*mean * 3 + latency) / 4;
    }
}

/// Returns the longest time that still counts as about as long as `usual`.
fn with_margin(usual: Duration) -> Duration {
    usual * 3 / 2
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeSet, VecDeque};

    use super::*;

    /// Simulates a worker with a pool of threads and an endless backlog, for some seconds.
    /// `work(n)` gives the name of the n-th activity and its duration in milliseconds.
    ///
    /// Returns how many activities the worker had at the end of each second.
    fn simulate(threads: usize, seconds: u64, work: impl Fn(u64) -> (String, u64)) -> Vec<usize> {
        let mut window = ActivityWindow::new(WindowPolicy::for_user_agent("grpc-python"));
        let mut queued = VecDeque::new();
        let mut ends = BTreeSet::new();
        let mut next = 0;
        let mut loads = Vec::new();

        for millis in 0..seconds * 1_000 {
            let now = Instant(millis * 1_000);
            while let Some((_, sequence)) = ends.first().copied().filter(|(at, _)| *at <= millis) {
                ends.pop_first();
                window.finish(sequence, now);
            }
            if millis % 1_000 == 999 {
                window.grow_if_silent(now);
            }

            while !window.is_full() && window.running.len() < 2_000 {
                window.begin(next, &work(next).0, now);
                queued.push_back(next);
                next += 1;
            }
            while ends.len() < threads
                && let Some(sequence) = queued.pop_front()
            {
                ends.insert((millis + work(sequence).1, sequence));
            }

            if millis % 1_000 == 999 {
                loads.push(window.running.len());
            }
        }
        loads
    }

    fn constant(millis: u64) -> impl Fn(u64) -> (String, u64) {
        move |_| ("pay".to_owned(), millis)
    }

    /// Durations between a half and three halves of the mean.
    fn varying(mean: u64) -> impl Fn(u64) -> (String, u64) {
        move |n| {
            (
                "pay".to_owned(),
                mean / 2 + xxh3_64(&n.to_le_bytes()) % mean,
            )
        }
    }

    #[test]
    fn a_worker_with_six_threads_gets_few_more_than_it_runs() {
        let new_names = |n| (format!("step {}", n / 50), 1_000);
        for loads in [
            simulate(6, 120, constant(1_000)),
            simulate(6, 120, varying(1_000)),
            simulate(6, 120, constant(2_000)),
            simulate(6, 120, constant(20)),
            simulate(6, 120, new_names),
        ] {
            assert!(loads.iter().all(|load| *load <= 24), "{loads:?}");
        }
    }

    #[test]
    fn a_window_that_has_grown_during_long_activities_shrinks_again() {
        let loads = simulate(6, 600, constant(10_000));
        assert!(loads[300..].iter().all(|load| *load <= 12), "{loads:?}");
    }

    #[test]
    fn a_worker_gets_as_many_as_it_really_runs() {
        for (threads, loads) in [
            (200, simulate(200, 20, constant(200))),
            (200, simulate(200, 20, varying(200))),
            (1_000, simulate(1_000, 300, constant(60_000))),
            (1_000, simulate(1_000, 300, varying(60_000))),
        ] {
            let later = &loads[loads.len() / 2..];
            assert!(later.iter().all(|load| *load >= threads), "{loads:?}");
        }
    }

    #[test]
    fn activities_that_never_finish_leave_room_for_more() {
        let loads = simulate(usize::MAX, 40, constant(u64::MAX / 2));
        assert!(loads[4] < 30 && loads[39] >= 1_000, "{loads:?}");
    }
}
