//! The registry's rows in the memory of this node, which serves reads from them.
//!
//! Some reads are slow, so the locking ensures that a change that waits for them does not stall a
//! worker thread or other readers.

use std::time::Duration;

use callboard_registry_core::{RowChange, RowStore};
use callboard_util::work::{OverBudget, WorkBudget};
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use tokio::sync::watch;

/// How long a change waits for readers before it lets others read. This is enough for short reads
/// to end.
const WRITE_LOCK_TIMEOUT: Duration = Duration::from_millis(1);
const WRITE_LOCK_BACKOFF: Duration = Duration::from_millis(4);
/// The number of attempts, about a second in all, after which a change blocks until all readers
/// have ended.
const MAX_LOCK_ATTEMPTS: usize = 200;

/// The in-memory rows, and the log index that they have reached.
#[derive(Default)]
pub struct LocalRows {
    store: RwLock<RowStore>,
    /// Readers in the compute pool also hold this lock. A change waits for them here, where it
    /// blocks no thread.
    slow_readers: tokio::sync::RwLock<()>,
    /// The log index up to which the rows are complete, or 0 if they never were.
    reached_index: watch::Sender<u64>,
}

impl LocalRows {
    pub fn read(&self) -> RwLockReadGuard<'_, RowStore> {
        self.store.read()
    }

    /// Reads the rows in the compute pool.
    pub async fn read_in_pool<T>(
        &self,
        budget: &WorkBudget,
        read: impl FnOnce(&RowStore) -> T,
    ) -> Result<T, OverBudget> {
        for _ in 0..MAX_LOCK_ATTEMPTS {
            budget.offload().await?;
            // A reader that waits for a thread must not hold up changes. So it takes the lock only
            // on its thread.
            if let Ok(_reading) = self.slow_readers.try_read() {
                return Ok(read(&self.store.read()));
            }
            // A change is under way. Wait for its end, and try again.
            drop(self.slow_readers.read().await);
        }
        Err(OverBudget::Busy)
    }

    /// Changes the rows. `observe` gets the changes before other code can read the rows.
    pub async fn change(
        &self,
        change: impl FnOnce(&mut RowStore) -> Vec<RowChange>,
        observe: impl FnOnce(&RowStore, Vec<RowChange>),
    ) {
        let mut store = self.write().await;
        let changes = change(&mut store);
        if !changes.is_empty() {
            observe(&store, changes);
        }
    }

    /// Takes the write lock without stalling other readers.
    ///
    /// A waiting writer blocks its thread and all later readers, and some requests read thousands
    /// of rows. So it waits only briefly, backs off, and retries.
    async fn write(&self) -> RwLockWriteGuard<'_, RowStore> {
        let _no_slow_reader = self.slow_readers.write().await;
        for _ in 0..MAX_LOCK_ATTEMPTS {
            if let Some(store) = self.store.try_write_for(WRITE_LOCK_TIMEOUT) {
                return store;
            }
            tokio::time::sleep(WRITE_LOCK_BACKOFF).await;
        }
        self.store.write()
    }

    /// Marks the rows as complete up to this log index.
    pub async fn mark_complete(&self, index: u64) {
        self.write().await.set_index(index);
        self.reached_index.send_replace(index);
    }

    pub fn watch(&self) -> watch::Receiver<u64> {
        self.reached_index.subscribe()
    }

    pub fn index(&self) -> u64 {
        *self.reached_index.borrow()
    }

    /// Waits until the rows are complete up to this log index.
    pub async fn wait_for_index(&self, index: u64) {
        // This cannot fail, because the sender lives as long as `self`.
        let _ = self
            .reached_index
            .subscribe()
            .wait_for(|reached| *reached >= index)
            .await;
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_change_that_waits_for_a_long_read_stops_no_other_read() {
        let rows = LocalRows::default();
        let mut change = std::pin::pin!(rows.mark_complete(7));
        {
            let _long = rows.read();
            assert!(change.as_mut().now_or_never().is_none());
            assert!(rows.store.try_read().is_some());
        }
        change.await;
        assert_eq!((rows.read().index(), rows.index()), (7, 7));
    }
}
