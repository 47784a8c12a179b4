//! An in-memory engine that can simulate crashes, for tests.
//!
//! [`MemoryDisk`] is the disk of one machine. It outlives the stores that are opened on it, like a
//! disk outlives a process. It keeps the written state and the flushed state separately.
//! [`MemoryDisk::crash`] discards everything that was not flushed. It also invalidates all open
//! stores, so a task of the crashed process that still runs can neither read nor write. Each commit
//! of the log is durable at once. [`MemoryDisk::hold_commits`] delays commits, so that a test can
//! crash between submission and commit. A [`CommitFault`] makes a chosen commit fail.
//! [`MemoryDisk::kill`] differs from a crash only in that it keeps the marks that were not synced.
//! A mark is a small record outside the log store that says how far a group's log has come.
//!
//! By default the state store is predictable: each read hits the cache, and only a flush makes a
//! write durable. RocksDB is not. [`MemoryDisk::randomize`] adds the outcomes of a healthy RocksDB,
//! and [`MemoryDisk::set_fault`] those of a failing disk.
//!
//! This engine has no memory limit, no write stalls, and no partly written batches. A stall changes
//! no result. Batches of RocksDB are atomic, and the tests of `rocks` check that.

mod chances;
mod faults;
mod stores;
mod tables;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::AtomicI64;

use bytes::Bytes;
use callboard_types::GroupId;
use parking_lot::{Condvar, Mutex};

use self::chances::RandomChoices;
pub use self::chances::StoreChances;
pub use self::faults::DiskFault;
use self::faults::DiskHealth;
use self::stores::MemoryStores;
use self::tables::TableCopies;
use crate::expiry::ExpiryFilter;
use crate::{LogSlot, LogWrite, MarkWords, StateTable, StorePair};

/// A failure of a log commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum CommitFault {
    /// The sync fails, and nothing of the batch is on disk.
    SyncFailsLost,
    /// The sync fails, and all of the batch is on disk nevertheless.
    SyncFailsKept,
    /// The machine stops before the batch is on disk.
    CrashBefore,
    /// The machine stops after the batch is on disk and before the caller gets the result.
    CrashAfter,
}

/// The commits that fail, by their number since the disk was created. The first one has number 1.
pub type FaultPlan = BTreeMap<u64, CommitFault>;

/// The disk of one simulated machine. Clones share it.
#[derive(Clone, Default)]
pub struct MemoryDisk {
    disk: Arc<DiskState>,
}

/// The logs of a disk as they were at one moment.
#[derive(Clone)]
pub struct LogCheckpoint(HashMap<GroupId, MemoryLog>);

#[derive(Default)]
struct DiskState {
    data: Mutex<DiskData>,
    /// Notified when a commit begins, when held commits are released, and on a crash.
    changed: Condvar,
}

/// The number of crashes. A store that was opened before the latest crash is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct CrashCount(u64);

#[derive(Default)]
struct DiskData {
    crashes: CrashCount,
    commits: u64,
    faults: FaultPlan,
    commit_flow: CommitFlow,
    log: HashMap<GroupId, MemoryLog>,
    marks: BTreeMap<GroupId, MarkWords>,
    synced_marks: BTreeMap<GroupId, MarkWords>,
    state: TableCopies,
    flushed: TableCopies,
    unflushed_bytes: u64,
    /// The source of random outcomes, or `None` if the state store is predictable.
    choices: Option<RandomChoices>,
    health: DiskHealth,
}

/// Whether log commits proceed or are held back.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum CommitFlow {
    #[default]
    Flowing,
    Holding,
}

#[derive(Clone, Default)]
struct MemoryLog {
    entries: BTreeMap<u64, Bytes>,
    slots: HashMap<LogSlot, Bytes>,
}

impl MemoryDisk {
    /// Creates an empty disk without planned faults.
    pub fn new() -> Self {
        Self::default()
    }

    /// Opens the stores. They are valid until the next crash.
    pub fn open(&self) -> StorePair {
        let crashes = self.disk.data.lock().crashes;
        // This engine has no wall clock. With the latest possible time in its place, the clocks of
        // the logs alone decide when an expired row may be removed.
        let expiry = ExpiryFilter::new(Arc::new(AtomicI64::new(i64::MAX)));
        let stores = Arc::new(MemoryStores {
            disk: self.disk.clone(),
            crashes_at_open: crashes,
            expiry,
        });

        StorePair {
            log: stores.clone(),
            marks: stores.clone(),
            state: stores,
            paired: true,
        }
    }

    /// Lets the state store do at random what a healthy RocksDB does: see [`StoreChances`].
    pub fn randomize(&self, chances: StoreChances) {
        self.disk.data.lock().choices = Some(RandomChoices::new(chances));
    }

    /// Makes the disk fail from now on, also after a crash. `None` repairs it.
    pub fn set_fault(&self, fault: Option<DiskFault>) {
        self.disk.data.lock().health.set_fault(fault);
    }

    /// Returns the fault that the disk has.
    pub fn fault(&self) -> Option<DiskFault> {
        self.disk.data.lock().health.fault()
    }

    /// Simulates a power failure: data that was not synced or flushed is lost, and all open stores
    /// return errors.
    pub fn crash(&self) {
        self.disk.data.lock().crash();
        self.disk.changed.notify_all();
    }

    /// Simulates `kill -9`: as [`MemoryDisk::crash`], but the operating system keeps the marks that
    /// were not synced.
    pub fn kill(&self) {
        self.disk.data.lock().end_process();
        self.disk.changed.notify_all();
    }

    /// Remembers the logs of all groups as they are now, for [`MemoryDisk::lose_log_since`].
    pub fn checkpoint(&self) -> LogCheckpoint {
        LogCheckpoint(self.disk.data.lock().log.clone())
    }

    /// Discards all log commits after `checkpoint`. The marks and the flushed state stay. Call this
    /// while no process uses the disk.
    pub fn lose_log_since(&self, checkpoint: &LogCheckpoint) {
        self.disk.data.lock().log = checkpoint.0.clone();
    }

    /// Returns a second disk with the logs, the marks and the flushed state of this one.
    pub fn copy(&self) -> Self {
        let data = self.disk.data.lock();
        let log = data.log.clone();
        let flushed = data.flushed.clone();
        let marks = data.marks.clone();
        let synced_marks = data.marks.clone();

        let copied = DiskData {
            log,
            marks,
            synced_marks,
            state: flushed.clone(),
            flushed,
            ..DiskData::default()
        };
        Self {
            disk: Arc::new(DiskState {
                data: Mutex::new(copied),
                changed: Condvar::new(),
            }),
        }
    }

    /// Makes commits wait, with nothing on disk, until [`MemoryDisk::release_commits`] or a crash.
    pub fn hold_commits(&self) {
        self.disk.data.lock().commit_flow = CommitFlow::Holding;
    }

    /// Lets held commits and later ones continue.
    pub fn release_commits(&self) {
        self.disk.data.lock().commit_flow = CommitFlow::Flowing;
        self.disk.changed.notify_all();
    }

    /// Blocks until commit `number` has begun. It may be held or complete.
    pub fn await_commit(&self, number: u64) {
        let mut data = self.disk.data.lock();
        while data.commits < number {
            self.disk.changed.wait(&mut data);
        }
    }

    /// Sets which commits fail. Replaces an earlier plan.
    pub fn plan_faults(&self, plan: FaultPlan) {
        self.disk.data.lock().faults = plan;
    }

    /// Number of commits since the disk was created, including failed ones.
    pub fn commits(&self) -> u64 {
        self.disk.data.lock().commits
    }
}

impl DiskData {
    fn crash(&mut self) {
        self.marks = self.synced_marks.clone();
        self.end_process();
    }

    fn end_process(&mut self) {
        self.crashes.0 += 1;
        self.commit_flow = CommitFlow::Flowing;
        self.state = self.flushed.clone();
        self.unflushed_bytes = 0;
        self.health.end_process();
    }

    fn should_miss(&mut self) -> bool {
        self.choices
            .as_mut()
            .is_some_and(RandomChoices::should_miss)
    }

    /// Flushes and compacts, as RocksDB does when a write buffer is full. The caller of the write
    /// does not notice it.
    fn flush_and_compact(&mut self, expiry: &ExpiryFilter) {
        if self.health.flush().is_err() {
            return;
        }

        if self.health.compact() {
            self.state
                .table_mut(StateTable::State)
                .retain(|key, row| !expiry.is_removable(key, row));
        }
        self.flushed = self.state.clone();
    }

    fn apply_log(&mut self, writes: &[(GroupId, LogWrite)]) {
        for (group, write) in writes {
            let log = self.log.entry(*group).or_default();
            match write {
                LogWrite::Append { entries } => {
                    log.entries.extend(
                        entries
                            .iter()
                            .map(|entry| (entry.index, entry.bytes.clone())),
                    );
                }
                LogWrite::SetSlot { slot, bytes } => drop(log.slots.insert(*slot, bytes.clone())),
                LogWrite::Truncate { from } => drop(log.entries.split_off(from)),
                LogWrite::Purge { up_to, marker } => {
                    log.entries = up_to
                        .checked_add(1)
                        .map_or_else(BTreeMap::new, |first_kept| {
                            log.entries.split_off(&first_kept)
                        });
                    log.slots.insert(LogSlot::Purged, marker.clone());
                }
                LogWrite::RemoveGroup => drop(self.log.remove(group)),
            }
        }
    }
}

#[cfg(test)]
mod tests;
