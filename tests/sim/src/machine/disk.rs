//! The disk of each simulated machine: the product's in-memory storage engine, and the time that a
//! sync takes.
//!
//! Like RocksDB, the engine sometimes gives up a read that would block, and sometimes flushes
//! without being asked. The plan of a run says how often.
//!
//! The small files of a data directory are real ones. They are never lost.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use callboard_storage::simulated::SimulatedEngine;
use callboard_storage::{CommitBatch, Error, LogCommitter, MemoryDisk, StoreChances, StorePair};
use parking_lot::Mutex;

use super::{Host, current, now};

static DISKS: Mutex<BTreeMap<Host, Disk>> = Mutex::new(BTreeMap::new());
/// The value of [`SimulatedEngine::kept_entries`], or 0 for the default.
pub static KEPT_ENTRIES: AtomicU64 = AtomicU64::new(0);
/// The probabilities of random store behaviour, from [`Plan::store`](crate::plan::Plan::store).
pub static STORE_CHANCES: OnceLock<StoreChances> = OnceLock::new();

#[derive(Default)]
pub struct Disk {
    pub stores: MemoryDisk,
    /// How long a sync takes, beyond one millisecond. `Duration::MAX`: the disk hangs.
    pub sync_delay: Duration,
    committer: Option<LogCommitter>,
    /// The batch that is being synced, and when its sync began.
    syncing: Option<(CommitBatch, Duration)>,
}

/// Runs `work` with the disk of `host`.
pub fn with<T>(host: Host, work: impl FnOnce(&mut Disk) -> T) -> T {
    work(DISKS.lock().entry(host).or_default())
}

impl Disk {
    /// Ends the running sync if its time has come.
    pub fn end_sync_if_due(&mut self) {
        if self
            .syncing
            .as_ref()
            .is_some_and(|(_, since)| now() - *since > self.sync_delay)
        {
            self.commit();
        }
    }

    /// Begins the next sync, if none runs and writes wait.
    pub fn begin_sync(&mut self) {
        if self.syncing.is_none() {
            self.syncing = self
                .committer
                .as_ref()
                .and_then(LogCommitter::begin_queued_batch)
                .map(|batch| (batch, now()));
        }
    }

    /// Commits the batch that is being synced. Returns whether there was one.
    pub fn commit(&mut self) -> bool {
        let syncing = self.syncing.take();
        let (Some(committer), Some((batch, _))) = (&self.committer, syncing) else {
            return false;
        };
        assert!(
            committer.commit(batch).is_ok(),
            "no commit is planned to fail"
        );
        true
    }

    /// Discards uncommitted writes after the node's process has ended.
    pub fn release(&mut self) {
        (self.committer, self.syncing) = (None, None);
    }
}

/// The storage hook that gives the product the disk of the current machine.
pub struct CurrentDisk;

impl SimulatedEngine for CurrentDisk {
    fn open(&self, dir: &Path) -> Result<StorePair, Error> {
        // The data is in memory, but the product and operators remove or rename the real
        // directories of a store. So a missing directory means that the store must begin empty.
        let is_new = std::fs::create_dir(dir.join("state")).is_ok();
        Ok(with(current(), |disk| {
            if is_new {
                let chances = *STORE_CHANCES.get().expect("the cluster sets them");
                disk.stores = MemoryDisk::new();
                disk.stores.randomize(StoreChances {
                    seed: chances.seed + current() as u64,
                    ..chances
                });
            }
            disk.stores.open()
        }))
    }

    fn drive(&self, committer: LogCommitter) {
        with(current(), |disk| disk.committer = Some(committer));
    }

    fn kept_entries(&self) -> Option<u64> {
        Some(KEPT_ENTRIES.load(Ordering::Relaxed)).filter(|entries| *entries > 0)
    }
}
