//! The traits that a storage engine implements: RocksDB or the in-memory one. `conformance` tests
//! both.
//!
//! There are two traits, because the two stores have different guarantees: [`LogDb`] is durable
//! after each commit, [`StateDb`] after each flush. The engines do not interpret keys and values;
//! `keyspace` and `codec` define them. There are no transactions across the two stores, because the
//! log is replayed instead. There are no iterators that outlive a call: each scan has a limit, and
//! the caller requests the next page.
//!
//! All replicas of a node share the state store. A replica's keys begin with a number, its *row
//! prefix*.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use callboard_types::{GroupId, HashRange, Timestamp};
use tokio::runtime::{Handle, RuntimeFlavor};

use crate::{CompactionSpace, Error};

/// The clock of a replica's log, and the rows for which it counts. See [`StateDb::set_clocks`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicaClock {
    /// The row prefix of the replica's state values.
    pub row_prefix: u64,
    /// The range of the replica's actors under that prefix, or `None` for all of them.
    pub range: Option<HashRange>,
    /// The latest wall-clock time in any command that the replica has applied.
    pub at: Timestamp,
}

/// One encoded Raft log entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogEntry {
    /// The entry's position in the log of its group.
    pub index: u64,
    /// The whole entry, with its term. The store does not interpret it.
    pub bytes: Bytes,
}

/// Small durable values of a group besides its entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum LogSlot {
    /// The replica's term and its vote in that term.
    Vote,
    /// The last log id known to be committed. It may be old after a crash.
    Committed,
    /// The last purged log id.
    Purged,
}

/// One change of a group's log. Changes are applied strictly in the order of submission.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LogWrite {
    /// Adds entries at the end of the log.
    Append {
        /// The entries, with consecutive, rising indexes.
        entries: Vec<LogEntry>,
    },
    /// Replaces the value of a slot.
    SetSlot {
        /// Which of the group's values changes.
        slot: LogSlot,
        /// The new value, which the store does not interpret.
        bytes: Bytes,
    },
    /// Removes every entry at `from` and above.
    Truncate {
        /// The index of the first entry that is removed.
        from: u64,
    },
    /// Removes every entry up to and including `up_to`, and sets [`LogSlot::Purged`] to `marker`.
    Purge {
        /// The index of the last entry that is removed. It may be beyond the end of the log.
        up_to: u64,
        /// The encoded log id of that entry.
        marker: Bytes,
    },
    /// Removes all entries and slots of the group, because it leaves this node.
    RemoveGroup,
}

/// The log store. Calls block. Only the thread of [`LogWriter`](crate::LogWriter) calls `commit`.
pub trait LogDb: Send + Sync + 'static {
    /// Applies all writes in order as one atomic batch. They are on disk when this returns. After a
    /// failure the process must end.
    ///
    /// # Errors
    ///
    /// [`Error::Io`]: the write or the sync has failed. It is then unknown whether the batch is on
    /// disk.
    fn commit(&self, writes: &[(GroupId, LogWrite)]) -> Result<(), Error>;

    /// Returns the entries of `range` in order. Stops early, after at least one entry, when
    /// `max_bytes` is reached.
    ///
    /// Does not stop at a gap. The caller must check that the entries are consecutive.
    ///
    /// # Errors
    ///
    /// The store cannot be read.
    fn entries(
        &self,
        group: GroupId,
        range: Range<u64>,
        max_bytes: usize,
    ) -> Result<Vec<LogEntry>, Error>;

    /// Returns the entry with the highest index, or `None` if the log is empty, or purged to its
    /// end.
    ///
    /// # Errors
    ///
    /// The store cannot be read.
    fn last(&self, group: GroupId) -> Result<Option<LogEntry>, Error>;

    /// Returns the value of a slot, or `None` if it was never set.
    ///
    /// # Errors
    ///
    /// The store cannot be read.
    fn slot(&self, group: GroupId, slot: LogSlot) -> Result<Option<Bytes>, Error>;

    /// Returns all groups with entries or slots, in order. Removed groups are left out.
    ///
    /// # Errors
    ///
    /// The store cannot be read.
    fn groups(&self) -> Result<Vec<GroupId>, Error>;

    /// Estimates how much free disk space the next compaction needs. It does not read the disk.
    fn next_compaction_bytes(&self) -> u64 {
        0
    }

    /// Stops or resumes the compactions that the store begins by itself. They would use up the last
    /// space of a full disk.
    fn pause_compactions(&self, _is_paused: bool) {}

    /// Reclaims the disk space of purged entries.
    ///
    /// It blocks for long, and ends early if `should_continue` returns `false`. It does nothing if
    /// the result is not expected to fit.
    fn compact(&self, _space: CompactionSpace, _should_continue: &dyn Fn() -> bool) {}

    /// Reads everything from the disk, and fails at the first corruption.
    ///
    /// Calls `should_continue` with the number of bytes after each part. It may wait, to leave time
    /// for other reads, and ends the check by returning `false`.
    ///
    /// # Errors
    ///
    /// The first corruption ([`Error::is_corruption`]), or a read that has failed.
    fn verify(&self, _should_continue: &mut dyn FnMut(u64) -> bool) -> Result<(), Error> {
        Ok(())
    }
}

/// The mark of one group's log. The store does not interpret it.
pub type MarkWords = [u64; 7];

/// Keeps one small mark for each group, outside the log store. It says how far the log has come, so
/// that a log that has lost its end is noticed.
pub trait MarkDb: Send + Sync + 'static {
    /// Returns all marks. A corrupt one is left out.
    ///
    /// # Errors
    ///
    /// The marks cannot be read.
    fn read_marks(&self) -> Result<BTreeMap<GroupId, MarkWords>, Error>;

    /// Replaces the marks of these groups; `None` removes one. They survive the end of the process
    /// when this returns. A power cut may undo each of them, until [`MarkDb::sync_marks`].
    ///
    /// # Errors
    ///
    /// [`Error::Io`]: the write has failed.
    fn write_marks(&self, marks: &[(GroupId, Option<MarkWords>)]) -> Result<(), Error>;

    /// Makes all marks durable that were written before the call.
    ///
    /// # Errors
    ///
    /// [`Error::Io`]: the sync has failed.
    fn sync_marks(&self) -> Result<(), Error>;
}

/// The column families of the state store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum StateTable {
    /// Actor state by (row prefix, actor, key).
    State,
    /// Reminders by (row prefix, actor, name), and their index by (row prefix, due time, actor,
    /// name).
    Reminder,
    /// Applied ids, membership, ownership, clocks, last writes, dropped firings, meta rows.
    System,
}

impl StateTable {
    /// All tables, in the order in which a snapshot has them.
    pub const ALL: [StateTable; 3] = [StateTable::State, StateTable::Reminder, StateTable::System];
}

/// A key and its value.
pub type KeyValue = (Bytes, Bytes);

/// Writes of the state store that take effect together: first the deleted ranges, then the deletes,
/// then the puts.
///
/// Only one writer at a time may write the rows of an actor or a group. The engine may delete a
/// range key by key, and then only the keys that were there when the batch arrived.
#[derive(Debug, Clone, Default)]
pub struct StateBatch {
    /// The rows to write, as table, key and value. If a key is put twice, the later value wins.
    pub puts: Vec<(StateTable, Bytes, Bytes)>,
    /// The rows to delete, as table and key. A missing key is not an error.
    pub deletes: Vec<(StateTable, Bytes)>,
    /// Key ranges to delete. Applied before deletes and puts.
    pub delete_ranges: Vec<(StateTable, Range<Bytes>)>,
}

impl StateBatch {
    /// Creates or replaces a row, after all deletions of the batch.
    pub fn put(&mut self, table: StateTable, key: Bytes, value: Bytes) {
        self.puts.push((table, key, value));
    }

    /// Deletes a row, before the puts of the batch.
    pub fn delete(&mut self, table: StateTable, key: Bytes) {
        self.deletes.push((table, key));
    }

    /// Deletes the rows from `range.start` to before `range.end`, before all other writes of the
    /// batch.
    pub fn delete_range(&mut self, table: StateTable, range: Range<Bytes>) {
        self.delete_ranges.push((table, range));
    }

    /// Whether the batch has no write of any kind.
    pub fn is_empty(&self) -> bool {
        self.puts.is_empty() && self.deletes.is_empty() && self.delete_ranges.is_empty()
    }

    /// The total bytes of all keys and values. [`StateDb::unflushed_bytes`] rises by this number.
    pub fn bytes(&self) -> u64 {
        let puts = self
            .puts
            .iter()
            .map(|(_, key, value)| key.len() + value.len());
        let deletes = self.deletes.iter().map(|(_, key)| key.len());
        let ranges = self
            .delete_ranges
            .iter()
            .map(|(_, range)| range.start.len() + range.end.len());

        puts.chain(deletes)
            .chain(ranges)
            .map(|bytes| bytes as u64)
            .sum()
    }
}

/// Runs `wait`, which may wait for a stalled write, and moves the other tasks of this thread to a
/// different thread meanwhile. Unlike tokio's function of this name, it does not panic in a runtime
/// with a single thread.
pub fn block_in_place<T>(wait: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(wait),
        Ok(_) | Err(_) => wait(),
    }
}

/// The result of a read that gives up instead of waiting for the disk, or of working for long.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CacheLookup<T> {
    /// The same result that a complete read would return.
    Hit(T),
    /// The read has given up. This says nothing about the rows, and the same read may give up every
    /// time. A caller that needs the rows must fall back to [`StateView::get`] or
    /// [`StateView::visit`].
    Miss,
}

impl<T> CacheLookup<T> {
    /// Converts the value of a hit.
    ///
    /// # Errors
    ///
    /// The error of `convert`.
    pub fn try_map<U>(
        self,
        convert: impl FnOnce(T) -> Result<U, Error>,
    ) -> Result<CacheLookup<U>, Error> {
        match self {
            CacheLookup::Hit(value) => convert(value).map(CacheLookup::Hit),
            CacheLookup::Miss => Ok(CacheLookup::Miss),
        }
    }
}

/// Where [`StateDb::visit_short`] may look for rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ScanReach {
    /// The call does not block.
    Memory,
    /// The call may wait for the disk.
    Disk,
}

/// Reads the state store.
pub trait StateView: Send + Sync {
    /// Returns the value of one key. The store does not hide expired values.
    ///
    /// # Errors
    ///
    /// The store cannot be read.
    fn get(&self, table: StateTable, key: &[u8]) -> Result<Option<Bytes>, Error>;

    /// Passes the pairs of `range` to `visitor` in key order, until it returns `false`. Copies
    /// nothing, because values may be large. `visitor` must not call the store.
    ///
    /// # Errors
    ///
    /// The store cannot be read.
    fn visit(
        &self,
        table: StateTable,
        range: Range<Bytes>,
        visitor: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), Error>;

    /// Returns the pairs of `range` in descending key order, at most `limit`.
    ///
    /// # Errors
    ///
    /// The store cannot be read.
    fn scan_back(
        &self,
        table: StateTable,
        range: Range<Bytes>,
        limit: usize,
    ) -> Result<Vec<KeyValue>, Error>;

    /// Estimates how many bytes the pairs of `range` take in the store. A snapshot of the store on
    /// disk reads no pair for this: it gives their compressed size in its files, without what is
    /// not flushed.
    ///
    /// # Errors
    ///
    /// The store cannot be read.
    fn stored_bytes(&self, table: StateTable, range: Range<Bytes>) -> Result<u64, Error> {
        let mut bytes = 0;
        self.visit(table, range, &mut |key, value| {
            bytes += (key.len() + value.len()) as u64;
            true
        })?;
        Ok(bytes)
    }

    /// Returns the pairs of `range` in key order, at most `limit`.
    ///
    /// # Errors
    ///
    /// The store cannot be read.
    fn scan(
        &self,
        table: StateTable,
        range: Range<Bytes>,
        limit: usize,
    ) -> Result<Vec<KeyValue>, Error> {
        let mut pairs = Vec::new();
        if limit > 0 {
            self.visit(table, range, &mut |key, value| {
                pairs.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
                pairs.len() < limit
            })?;
        }
        Ok(pairs)
    }

    /// Returns the keys of `range` in order, at most `limit`.
    ///
    /// # Errors
    ///
    /// The store cannot be read.
    fn keys(
        &self,
        table: StateTable,
        range: Range<Bytes>,
        limit: usize,
    ) -> Result<Vec<Bytes>, Error> {
        let mut keys = Vec::new();
        if limit > 0 {
            self.visit(table, range, &mut |key, _value| {
                keys.push(Bytes::copy_from_slice(key));
                keys.len() < limit
            })?;
        }
        Ok(keys)
    }

    /// Returns the keys of `range`, for a caller that deletes them one by one.
    ///
    /// Returns `None` if there are more than `limit`, or some are corrupt. The caller then deletes
    /// the range as a whole, which reads nothing.
    ///
    /// # Errors
    ///
    /// The store cannot be read, for a reason other than corruption.
    fn keys_if_few(
        &self,
        table: StateTable,
        range: Range<Bytes>,
        limit: usize,
    ) -> Result<Option<Vec<Bytes>>, Error> {
        match self.keys(table, range, limit.saturating_add(1)) {
            Ok(keys) => Ok(Some(keys).filter(|keys| keys.len() <= limit)),
            Err(error) if error.is_corruption() => Ok(None),
            Err(error) => Err(error),
        }
    }
}

/// The state store. Writes are not synced, and a flush makes them durable atomically.
pub trait StateDb: StateView + 'static {
    /// Reads the value of one key without blocking. It is a miss if the store would need the disk.
    ///
    /// # Errors
    ///
    /// The store cannot be read.
    fn get_cached(
        &self,
        table: StateTable,
        key: &[u8],
    ) -> Result<CacheLookup<Option<Bytes>>, Error>;

    /// Scans like [`StateView::visit`], but gives up if that is not cheap.
    ///
    /// It is a miss if the store needs more than `reach`. With any reach, it is a miss if the scan
    /// must pass many tombstones, which stay until a compaction. `visitor` has then seen only the
    /// first pairs, or none.
    ///
    /// # Errors
    ///
    /// The store cannot be read.
    fn visit_short(
        &self,
        table: StateTable,
        range: Range<Bytes>,
        reach: ScanReach,
        visitor: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<CacheLookup<()>, Error>;

    /// Writes a batch atomically. It is visible at once and durable after the next
    /// [`StateDb::flush`].
    ///
    /// An async task may call this. While the store stalls its writes, the call waits, but the
    /// other tasks keep running.
    ///
    /// # Errors
    ///
    /// [`Error::Io`]: the store has refused the batch.
    fn write(&self, batch: StateBatch) -> Result<(), Error>;

    /// Makes everything durable that was written before the call, in all tables as of one moment.
    /// After a failure the process must end, as for [`LogDb::commit`].
    ///
    /// # Errors
    ///
    /// [`Error::Io`]: the files could not be written or synced.
    fn flush(&self) -> Result<(), Error>;

    /// Reclaims the disk space of pub/sub events that were trimmed from their topics, if there are
    /// many. Call it after a flush. It may block for seconds.
    fn reclaim(&self) {}

    /// Estimates the space that the next compaction needs, like [`LogDb::next_compaction_bytes`].
    fn next_compaction_bytes(&self) -> u64 {
        0
    }

    /// Stops or resumes automatic compactions, like [`LogDb::pause_compactions`].
    fn pause_compactions(&self, _is_paused: bool) {}

    /// Reclaims the disk space of all deleted, replaced and expired rows. Otherwise it behaves like
    /// [`LogDb::compact`].
    fn compact(&self, _space: CompactionSpace, _should_continue: &dyn Fn() -> bool) {}

    /// Records whether the node's data is known to be corrupt. The mark survives a restart. A
    /// marked store compacts nothing, because RocksDB refuses all writes once a compaction has hit
    /// corruption. It may block.
    fn mark_corrupt(&self, _is_corrupt: bool) {}

    /// Whether the store is marked as corrupt, or a read of this process has hit corruption.
    fn is_corrupt(&self) -> bool {
        false
    }

    /// Bytes written since the last completed [`StateDb::flush`]. The flusher decides by this
    /// number. It is an upper bound, because the store may have written some of them to disk by
    /// itself.
    fn unflushed_bytes(&self) -> u64;

    /// Sets the clock of each replica at the last flush. Values that expired more than an hour
    /// before the clock of their replica cannot be seen any more, whatever is applied next or
    /// again, so a compaction may remove them. Before the first call no value is removed.
    fn set_clocks(&self, clocks: Vec<ReplicaClock>);

    /// Returns a consistent view that later writes do not change. Rows that expired over an hour
    /// ago may still disappear from it.
    ///
    /// # Errors
    ///
    /// The store cannot be read.
    fn view(&self) -> Result<Box<dyn StateView>, Error>;

    /// Loads many pairs, such as those of a snapshot. Their keys must rise strictly. This is not
    /// atomic: the caller loads them under an unused row prefix, flushes, and then switches to that
    /// prefix.
    ///
    /// # Errors
    ///
    /// The first error of `pairs`; [`Error::Corrupt`] if the keys do not rise; [`Error::Io`] if the
    /// files cannot be written. Some pairs may be loaded then.
    fn ingest(
        &self,
        table: StateTable,
        pairs: &mut dyn Iterator<Item = Result<KeyValue, Error>>,
    ) -> Result<(), Error>;

    /// Checks all data on disk for corruption, like [`LogDb::verify`].
    ///
    /// # Errors
    ///
    /// The first corruption ([`Error::is_corruption`]), or a read that has failed.
    fn verify(&self, _should_continue: &mut dyn FnMut(u64) -> bool) -> Result<(), Error> {
        Ok(())
    }
}

/// The two stores of a node.
#[derive(Clone)]
pub struct StorePair {
    /// The Raft logs of all groups. Each commit is synced.
    pub log: Arc<dyn LogDb>,
    /// How far each of these logs has come.
    pub marks: Arc<dyn MarkDb>,
    /// The applied rows of all groups. They are durable after a flush.
    pub state: Arc<dyn StateDb>,
    /// Whether both stores have the same pairing id, which they get when they are created together.
    /// If not, one of them was replaced, and every replica of this node is quarantined.
    pub paired: bool,
}
