//! A queue for each key, so that a flood of work for one key does not delay other keys.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Semaphore;

/// One shared value for each key. A value exists while a caller uses it.
pub(crate) struct Keyed<K, T>(Mutex<BTreeMap<K, Weak<T>>>);

impl<K, T> Default for Keyed<K, T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Ord + Clone, T> Keyed<K, T> {
    pub fn get(&self, key: &K) -> Option<Arc<T>> {
        self.0.lock().get(key)?.upgrade()
    }

    pub fn get_or_create(&self, key: K, create: impl FnOnce() -> T) -> Arc<T> {
        let mut values = self.0.lock();
        if let Some(value) = values.get(&key).and_then(Weak::upgrade) {
            return value;
        }

        let value = Arc::new(create());
        values.retain(|_, value| value.strong_count() > 0);
        values.insert(key, Arc::downgrade(&value));
        value
    }

    /// Returns all values that are in use.
    pub fn all(&self) -> Vec<(K, Arc<T>)> {
        let values = self.0.lock();
        let in_use = values
            .iter()
            .filter_map(|(key, value)| Some((key.clone(), value.upgrade()?)));
        in_use.collect()
    }
}

/// One semaphore, or lane, for each key. A lane has `WIDTH` permits.
pub(crate) struct KeyedLanes<K, const WIDTH: usize>(Keyed<K, Semaphore>);

impl<K, const WIDTH: usize> Default for KeyedLanes<K, WIDTH> {
    fn default() -> Self {
        Self(Keyed::default())
    }
}

impl<K: Ord + Clone, const WIDTH: usize> KeyedLanes<K, WIDTH> {
    pub fn lane(&self, key: K) -> Arc<Semaphore> {
        self.0.get_or_create(key, || Semaphore::new(WIDTH))
    }

    /// Waits behind the queue of a lane, and then for `delay` if the lane is still in use.
    pub async fn yield_to(&self, key: K, delay: Duration) {
        let Some(lane) = self.0.get(&key) else {
            return;
        };
        drop(lane.acquire().await);
        if lane.available_permits() < WIDTH {
            tokio::time::sleep(delay).await;
        }
    }

    /// Runs `work` with one permit. The permit is released after `max_hold` at the latest, so work
    /// that hangs cannot block the lane.
    pub async fn run<F: Future>(
        &self,
        key: K,
        max_hold: Duration,
        work: impl FnOnce() -> F,
    ) -> F::Output {
        let permit = self.lane(key).acquire_owned().await;
        let mut work = pin!(work());
        let in_time = tokio::time::timeout(max_hold, &mut work).await;
        drop(permit);

        match in_time {
            Ok(output) => output,
            Err(_) => work.await,
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;
    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn work_waits_only_behind_its_own_key_and_not_long_behind_work_that_hangs() {
        let lanes = KeyedLanes::<&str, 1>::default();
        let start = Instant::now();
        let ends = [("busy", 1), ("busy", 60), ("busy", 1), ("other", 1)].map(|(key, seconds)| {
            lanes.run(key, Duration::from_secs(5), move || async move {
                sleep(Duration::from_secs(seconds)).await;
                start.elapsed().as_secs()
            })
        });
        assert_eq!(join_all(ends).await, [1, 61, 7, 1]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_caller_gives_way_only_to_a_lane_in_use() {
        let lanes = KeyedLanes::<&str, 2>::default();
        let _permit = lanes.lane("busy").acquire_owned().await;
        for (key, seconds) in [("idle", 0), ("busy", 1)] {
            let start = Instant::now();
            lanes.yield_to(key, Duration::from_secs(1)).await;
            assert_eq!(start.elapsed().as_secs(), seconds);
        }
    }
}
