//! Cancels single tasks out of many, by key.
//!
//! Each task waits for its cancellation while it works. Nearly no task is ever cancelled, so
//! waiting must be cheap: one shared [`Notify`] for all tasks, and a set that is almost always
//! empty.

use std::collections::HashSet;
use std::hash::Hash;

use parking_lot::Mutex;
use tokio::sync::Notify;

/// The keys of the cancelled tasks.
pub struct CancelSet<K> {
    keys: Mutex<HashSet<K>>,
    changed: Notify,
}

impl<K> Default for CancelSet<K> {
    fn default() -> Self {
        Self {
            keys: Mutex::default(),
            changed: Notify::new(),
        }
    }
}

impl<K: Copy + Eq + Hash> CancelSet<K> {
    pub fn cancel(&self, keys: impl IntoIterator<Item = K>) {
        self.keys.lock().extend(keys);
        self.changed.notify_waiters();
    }

    /// Removes a key whose tasks have all ended.
    pub fn forget(&self, key: K) {
        let mut keys = self.keys.lock();
        if !keys.is_empty() {
            keys.remove(&key);
        }
    }

    /// Resolves when `key` is cancelled.
    pub async fn cancelled(&self, key: K) {
        loop {
            // Created before the set is read, so that no cancellation is missed. It costs nothing
            // until it is awaited.
            let changed = self.changed.notified();
            if self.keys.lock().contains(&key) {
                return;
            }
            changed.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_key_is_cancelled_alone_whether_the_wait_began_before_or_after() {
        let set = CancelSet::default();
        let (mut one, mut two) = (Box::pin(set.cancelled(1)), Box::pin(set.cancelled(2)));
        assert!(
            futures_util::poll!(&mut one).is_pending()
                && futures_util::poll!(&mut two).is_pending()
        );
        set.cancel([1]);
        assert!(
            futures_util::poll!(&mut one).is_ready() && futures_util::poll!(&mut two).is_pending()
        );
        set.cancelled(1).await;
        set.forget(1);
        assert!(futures_util::poll!(Box::pin(set.cancelled(1))).is_pending());
    }
}
