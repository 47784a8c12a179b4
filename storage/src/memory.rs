//! An in-memory engine that can simulate crashes, for tests.
//!
//! [`MemoryDisk`] is the disk of one machine. It outlives the stores that are opened on it, like a
//! disk outlives a process. It keeps the written state and the flushed state separately.
//! [`MemoryDisk::crash`] discards everything that was not flushed. It also invalidates all open
//! stores, so a task of the crashed process that still runs can neither read nor write. Each commit
//! of the log is durable at once. [`MemoryDisk::hold_commits`] delays commits, so that a test can
//! crash between submission and commit. A [`CommitFault`] makes a chosen commit fail.
//! [`MemoryDisk::kill`] differs from a crash only in that it keeps the marks that were not synced.
//!
//! By default the state store is predictable: each read hits, and only a flush makes a write
//! durable. RocksDB is not. [`MemoryDisk::randomize`] adds the outcomes of a healthy RocksDB, and
//! [`MemoryDisk::set_fault`] those of a failing disk.
//!
//! This engine has no memory limit, no write stalls, and no partly written batches. A stall changes
//! no result. Batches of RocksDB are atomic, and the tests of `rocks` check that.

mod chances;
mod faults;

use std::collections::{BTreeMap, HashMap};
use std::ops::{Bound, Range};
use std::sync::Arc;
use std::sync::atomic::AtomicI64;

use bytes::Bytes;
use callboard_types::GroupId;
use parking_lot::{Condvar, Mutex, MutexGuard};

use self::chances::RandomChoices;
pub use self::chances::StoreChances;
pub use self::faults::DiskFault;
use self::faults::DiskHealth;
use crate::expiry::ExpiryFilter;
use crate::{
    CacheLookup, Error, KeyValue, LogDb, LogEntry, LogSlot, LogWrite, MarkDb, MarkWords,
    ReplicaClock, ScanReach, StateBatch, StateDb, StateTable, StateView, StorePair, keyspace,
};

/// The simulated compression. With [`MemoryDisk::randomize`], flushed rows take this many times
/// less space than their keys and values.
const COMPRESSION_RATIO: u64 = 3;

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

/// The tables of the state store. Cheap to clone: a table is copied only when it is written next.
#[derive(Clone, Default)]
struct TableCopies {
    state: Arc<BTreeMap<Bytes, Bytes>>,
    reminder: Arc<BTreeMap<Bytes, Bytes>>,
    system: Arc<BTreeMap<Bytes, Bytes>>,
}

impl MemoryDisk {
    /// Creates an empty disk without planned faults.
    pub fn new() -> Self {
        Self::default()
    }

    /// Opens the stores. They are valid until the next crash.
    pub fn open(&self) -> StorePair {
        let crashes = self.disk.data.lock().crashes;
        // This engine has no wall clock, so only the clocks of the logs keep an expired row.
        let expiry = ExpiryFilter::new(Arc::new(AtomicI64::new(i64::MAX)));
        let handle = Arc::new(MemoryStores {
            disk: self.disk.clone(),
            crashes,
            expiry,
        });

        StorePair {
            log: handle.clone(),
            marks: handle.clone(),
            state: handle,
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

    /// Discards all log commits after `point`. The marks and the
    /// flushed state stay. Call this while no process uses the disk.
    pub fn lose_log_since(&self, point: &LogCheckpoint) {
        self.disk.data.lock().log = point.0.clone();
    }

    /// Returns a second disk with the contents of this one.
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
    fn work_in_background(&mut self, expiry: &ExpiryFilter) {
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
                        .map_or_else(BTreeMap::new, |first| log.entries.split_off(&first));
                    log.slots.insert(LogSlot::Purged, marker.clone());
                }
                LogWrite::RemoveGroup => drop(self.log.remove(group)),
            }
        }
    }
}

impl TableCopies {
    fn table(&self, table: StateTable) -> &BTreeMap<Bytes, Bytes> {
        match table {
            StateTable::State => &self.state,
            StateTable::Reminder => &self.reminder,
            StateTable::System => &self.system,
        }
    }

    fn table_mut(&mut self, table: StateTable) -> &mut BTreeMap<Bytes, Bytes> {
        Arc::make_mut(match table {
            StateTable::State => &mut self.state,
            StateTable::Reminder => &mut self.reminder,
            StateTable::System => &mut self.system,
        })
    }

    fn write(&mut self, batch: StateBatch) {
        for (table, range) in batch.delete_ranges {
            let deleted_keys: Vec<Bytes> = self
                .range(table, range)
                .map(|(key, _)| key.clone())
                .collect();
            let rows = self.table_mut(table);
            deleted_keys.iter().for_each(|key| drop(rows.remove(key)));
        }

        for (table, key) in batch.deletes {
            self.table_mut(table).remove(&key);
        }
        for (table, key, value) in batch.puts {
            self.table_mut(table).insert(key, value);
        }
    }

    /// The rows of a range. An empty or inverted range has none.
    fn range(
        &self,
        table: StateTable,
        range: Range<Bytes>,
    ) -> impl DoubleEndedIterator<Item = (&Bytes, &Bytes)> {
        let end = range.end.max(range.start.clone());
        self.table(table)
            .range((Bound::Included(range.start), Bound::Excluded(end)))
    }

    fn get(
        &self,
        health: &DiskHealth,
        table: StateTable,
        key: &[u8],
    ) -> Result<Option<Bytes>, Error> {
        let single_key = Bytes::copy_from_slice(key)..keyspace::after(key);
        if health.unreadable_range(table, &single_key).is_some() {
            return Err(health.read_error());
        }
        Ok(self.table(table).get(key).cloned())
    }

    fn visit(
        &self,
        health: &DiskHealth,
        table: StateTable,
        range: Range<Bytes>,
        visitor: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), Error> {
        let unreadable = health.unreadable_range(table, &range);
        let end = unreadable
            .as_ref()
            .map_or(range.end, |keys| keys.start.clone());

        let wants_more = self
            .range(table, range.start..end)
            .all(|(key, value)| visitor(key, value));
        if wants_more && unreadable.is_some() {
            Err(health.read_error())
        } else {
            Ok(())
        }
    }

    fn scan_back(
        &self,
        health: &DiskHealth,
        table: StateTable,
        range: Range<Bytes>,
        limit: usize,
    ) -> Result<Vec<KeyValue>, Error> {
        let unreadable = health.unreadable_range(table, &range);
        let start = unreadable
            .as_ref()
            .map_or(range.start, |keys| keys.end.clone());

        let rows = self.range(table, start..range.end).rev().take(limit);
        let rows: Vec<_> = rows
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect();
        if rows.len() < limit && unreadable.is_some() {
            Err(health.read_error())
        } else {
            Ok(rows)
        }
    }

    /// The bytes of the keys and values in a range.
    fn bytes(&self, table: StateTable, range: Range<Bytes>) -> u64 {
        self.range(table, range)
            .map(|(key, value)| (key.len() + value.len()) as u64)
            .sum()
    }
}

/// Both stores, opened by one process.
struct MemoryStores {
    disk: Arc<DiskState>,
    crashes: CrashCount,
    expiry: ExpiryFilter,
}

impl MemoryStores {
    /// Locks the disk's data. Fails if the machine has crashed since these stores were opened.
    fn lock_data(&self, action: &'static str) -> Result<MutexGuard<'_, DiskData>, Error> {
        let data = self.disk.data.lock();
        if data.crashes == self.crashes {
            Ok(data)
        } else {
            Err(crash_error(action))
        }
    }

    fn readable_log(&self, action: &'static str) -> Result<MutexGuard<'_, DiskData>, Error> {
        let data = self.lock_data(action)?;
        data.health.check_log_readable()?;
        Ok(data)
    }
}

fn crash_error(action: &'static str) -> Error {
    Error::io(action, "the simulated machine has crashed")
}

impl LogDb for MemoryStores {
    fn commit(&self, writes: &[(GroupId, LogWrite)]) -> Result<(), Error> {
        const ACTION: &str = "sync the log";
        let failed = || Err(Error::io(ACTION, "injected sync error"));

        let mut data = self.lock_data(ACTION)?;
        data.commits += 1;
        let number = data.commits;
        self.disk.changed.notify_all();

        while data.commit_flow == CommitFlow::Holding && data.crashes == self.crashes {
            self.disk.changed.wait(&mut data);
        }
        if data.crashes != self.crashes {
            return Err(crash_error(ACTION));
        }

        match data.faults.remove(&number) {
            None => {
                data.apply_log(writes);
                Ok(())
            }
            Some(CommitFault::SyncFailsLost) => failed(),
            Some(CommitFault::SyncFailsKept) => {
                data.apply_log(writes);
                failed()
            }
            Some(CommitFault::CrashBefore) => {
                data.crash();
                Err(crash_error(ACTION))
            }
            Some(CommitFault::CrashAfter) => {
                data.apply_log(writes);
                data.crash();
                Err(crash_error(ACTION))
            }
        }
    }

    fn entries(
        &self,
        group: GroupId,
        range: Range<u64>,
        max_bytes: usize,
    ) -> Result<Vec<LogEntry>, Error> {
        let data = self.readable_log("read log entries")?;

        let mut found = Vec::new();
        let mut bytes = 0;
        let entries = data.log.get(&group).filter(|_| range.start < range.end);
        for (&index, entry) in entries
            .into_iter()
            .flat_map(|log| log.entries.range(range.clone()))
        {
            found.push(LogEntry {
                index,
                bytes: entry.clone(),
            });
            bytes += entry.len();
            if bytes >= max_bytes {
                break;
            }
        }

        Ok(found)
    }

    fn last(&self, group: GroupId) -> Result<Option<LogEntry>, Error> {
        let data = self.readable_log("read the last log entry")?;
        let last = data
            .log
            .get(&group)
            .and_then(|log| log.entries.last_key_value());
        Ok(last.map(|(&index, bytes)| LogEntry {
            index,
            bytes: bytes.clone(),
        }))
    }

    fn slot(&self, group: GroupId, slot: LogSlot) -> Result<Option<Bytes>, Error> {
        let data = self.readable_log("read a log slot")?;
        Ok(data
            .log
            .get(&group)
            .and_then(|log| log.slots.get(&slot).cloned()))
    }

    fn groups(&self) -> Result<Vec<GroupId>, Error> {
        let data = self.readable_log("list the groups of the log")?;
        let mut groups: Vec<GroupId> = data
            .log
            .iter()
            .filter(|(_, log)| !log.entries.is_empty() || !log.slots.is_empty())
            .map(|(group, _)| *group)
            .collect();
        groups.sort_unstable();
        Ok(groups)
    }
}

impl MarkDb for MemoryStores {
    fn read_marks(&self) -> Result<BTreeMap<GroupId, MarkWords>, Error> {
        Ok(self.lock_data("read the marks of the log")?.marks.clone())
    }

    fn write_marks(&self, marks: &[(GroupId, Option<MarkWords>)]) -> Result<(), Error> {
        let mut data = self.lock_data("write the marks of the log")?;
        for (group, words) in marks {
            match words {
                Some(words) => data.marks.insert(*group, *words),
                None => data.marks.remove(group),
            };
        }
        Ok(())
    }

    fn sync_marks(&self) -> Result<(), Error> {
        let mut data = self.lock_data("sync the marks of the log")?;
        data.synced_marks = data.marks.clone();
        Ok(())
    }
}

impl StateView for MemoryStores {
    fn get(&self, table: StateTable, key: &[u8]) -> Result<Option<Bytes>, Error> {
        let data = self.lock_data("read state")?;
        data.state.get(&data.health, table, key)
    }

    fn visit(
        &self,
        table: StateTable,
        range: Range<Bytes>,
        visitor: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), Error> {
        let data = self.lock_data("scan state")?;
        data.state.visit(&data.health, table, range, visitor)
    }

    fn scan_back(
        &self,
        table: StateTable,
        range: Range<Bytes>,
        limit: usize,
    ) -> Result<Vec<KeyValue>, Error> {
        let data = self.lock_data("scan state")?;
        data.state.scan_back(&data.health, table, range, limit)
    }
}

impl StateDb for MemoryStores {
    fn get_cached(
        &self,
        table: StateTable,
        key: &[u8],
    ) -> Result<CacheLookup<Option<Bytes>>, Error> {
        if self.lock_data("read state")?.should_miss() {
            return Ok(CacheLookup::Miss);
        }
        self.get(table, key).map(CacheLookup::Hit)
    }

    fn visit_short(
        &self,
        table: StateTable,
        range: Range<Bytes>,
        _reach: ScanReach,
        visitor: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<CacheLookup<()>, Error> {
        let gives_up_after = self
            .lock_data("scan state")?
            .choices
            .as_mut()
            .and_then(RandomChoices::rows_before_miss);
        let Some(mut rows_left) = gives_up_after else {
            return self.visit(table, range, visitor).map(CacheLookup::Hit);
        };

        // If the range has fewer rows, the tombstones are after the last one.
        let mut outcome = CacheLookup::Miss;
        self.visit(table, range, &mut |key, value| {
            if rows_left == 0 {
                return false;
            }
            rows_left -= 1;

            let wants_more = visitor(key, value);
            if !wants_more {
                outcome = CacheLookup::Hit(());
            }
            wants_more
        })?;
        Ok(outcome)
    }

    fn write(&self, batch: StateBatch) -> Result<(), Error> {
        let mut data = self.lock_data("write state")?;
        data.health.check_writable()?;
        data.unflushed_bytes += batch.bytes();
        data.state.write(batch);

        if data
            .choices
            .as_mut()
            .is_some_and(RandomChoices::should_flush)
        {
            data.work_in_background(&self.expiry);
        }
        Ok(())
    }

    fn flush(&self) -> Result<(), Error> {
        let mut data = self.lock_data("flush state")?;
        data.health.flush()?;
        data.flushed = data.state.clone();
        data.unflushed_bytes = 0;
        Ok(())
    }

    fn mark_corrupt(&self, is_corrupt: bool) {
        if let Ok(mut data) = self.lock_data("mark the state as damaged") {
            data.health.mark_corrupt(is_corrupt);
        }
    }

    fn is_corrupt(&self) -> bool {
        self.disk.data.lock().health.is_corrupt()
    }

    fn unflushed_bytes(&self) -> u64 {
        self.disk.data.lock().unflushed_bytes
    }

    fn set_clocks(&self, clocks: Vec<ReplicaClock>) {
        self.expiry.set_clocks(clocks);
    }

    fn view(&self) -> Result<Box<dyn StateView>, Error> {
        let data = self.lock_data("take a view of the state")?;
        let files = data.choices.is_some().then(|| data.flushed.clone());
        Ok(Box::new(MemoryView {
            rows: data.state.clone(),
            files,
            health: data.health.clone(),
        }))
    }

    /// Loads the pairs. As in RocksDB, they are durable at once. Earlier writes are flushed only if
    /// they overlap with them.
    fn ingest(
        &self,
        table: StateTable,
        pairs: &mut dyn Iterator<Item = Result<KeyValue, Error>>,
    ) -> Result<(), Error> {
        let mut batch = StateBatch::default();
        for pair in pairs {
            let (key, value) = pair?;
            if batch.puts.last().is_some_and(|(_, last, _)| *last >= key) {
                return Err(Error::corrupt("ingested pairs", "keys that do not rise"));
            }
            batch.put(table, key, value);
        }

        let mut data = self.lock_data("ingest state")?;
        let Some(((_, first, _), (_, last, _))) = batch.puts.first().zip(batch.puts.last()) else {
            return Ok(());
        };
        data.health.flush()?;

        let span = first.clone()..keyspace::after(last);
        let overlaps_unflushed = data
            .state
            .range(table, span.clone())
            .ne(data.flushed.range(table, span));
        if overlaps_unflushed {
            data.flushed = data.state.clone();
        }

        data.flushed.write(batch.clone());
        data.state.write(batch);
        Ok(())
    }

    /// Checks both stores.
    fn verify(&self, _should_continue: &mut dyn FnMut(u64) -> bool) -> Result<(), Error> {
        self.lock_data("verify the stores")?.health.verify()
    }
}

/// A copy of the state. It stays valid after a crash, because it can only contain data that was
/// read before.
struct MemoryView {
    rows: TableCopies,
    /// The flushed rows, if the store is randomized. Only they count for a size then.
    files: Option<TableCopies>,
    health: DiskHealth,
}

impl StateView for MemoryView {
    fn get(&self, table: StateTable, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.rows.get(&self.health, table, key)
    }

    fn visit(
        &self,
        table: StateTable,
        range: Range<Bytes>,
        visitor: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), Error> {
        self.rows.visit(&self.health, table, range, visitor)
    }

    fn scan_back(
        &self,
        table: StateTable,
        range: Range<Bytes>,
        limit: usize,
    ) -> Result<Vec<KeyValue>, Error> {
        self.rows.scan_back(&self.health, table, range, limit)
    }

    fn stored_bytes(&self, table: StateTable, range: Range<Bytes>) -> Result<u64, Error> {
        Ok(match &self.files {
            Some(files) => files.bytes(table, range) / COMPRESSION_RATIO,
            None => self.rows.bytes(table, range),
        })
    }
}

#[cfg(test)]
mod tests;
