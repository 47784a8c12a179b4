//! The log store in RocksDB. The column family `log` has the Raft entries of all groups. `meta` has
//! each group's *slots*: single values such as its vote.
//!
//! For each group this module keeps three bounds in memory: the first valid index, the last
//! index, and the index below which the bytes are deleted. So no iterator starts below the first
//! index, where it would have to pass many range tombstones. A purge raises the first index, and
//! deletes the bytes before it with one range tombstone. The first index has its own row, because
//! this crate does not interpret the content of the *purged* slot.
//!
//! Invariant: the bounds change only after the batch is on disk. Only `commit` changes them, and
//! only one thread calls it.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use callboard_types::GroupId;
use parking_lot::{Mutex, RwLock};
use rocksdb::{
    BottommostLevelCompaction, ColumnFamily, DB, DBRawIterator, WriteBatch, WriteOptions,
};

use super::directory::{LockedDirectory, open_error};
use super::preallocation::WalPreallocation;
use super::{OpenOptions, options, reclaim, verify, wal};
use crate::{CompactionSpace, Error, LogDb, LogEntry, LogSlot, LogWrite, keyspace};

/// The length at or above which a truncation uses a range tombstone. Fewer entries are deleted one
/// by one.
const RANGE_DELETE_THRESHOLD: u64 = 1_024;

/// The RocksDB instance that holds the Raft logs of all groups.
pub struct RocksLog {
    db: DB,
    write_options: WriteOptions,
    groups: RwLock<BTreeMap<GroupId, LogBounds>>,
    /// Preallocates the write-ahead log. `None` without syncs: batches could then reach the disk in
    /// any order, and zeros between them count as corruption.
    preallocation: Option<Mutex<WalPreallocation>>,
    /// The data directory, unlocked after the database has closed.
    directory: Arc<LockedDirectory>,
}

#[cfg(test)]
impl RocksLog {
    /// Makes the next commit begin a new file of the write-ahead log. The earlier files stay,
    /// because other rows in them are not flushed.
    pub fn begin_next_file(&self) {
        self.db
            .flush_cf(self.log_family())
            .expect("the log is flushed");
    }
}

/// The bounds of a group that has rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct LogBounds {
    /// The first valid index. Entries below it are purged.
    first: u64,
    /// The index below which the bytes of entries were deleted since the store was opened. At most
    /// `first`.
    deleted_below: u64,
    last: Option<u64>,
    slots: MetaSlots,
}

/// Whether `meta` has rows of the group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum MetaSlots {
    #[default]
    None,
    Some,
}

impl LogBounds {
    fn has_rows(&self) -> bool {
        self.last.is_some() || self.slots == MetaSlots::Some
    }
}

impl RocksLog {
    pub fn open(
        directory: Arc<LockedDirectory>,
        memory: &options::StoreMemory,
        open_options: &OpenOptions,
    ) -> Result<Self, Error> {
        wal::repair_end(&directory.log_dir())?;

        let families = options::log_families(memory, open_options.pauses_compactions);
        let db = DB::open_cf_descriptors(
            &options::log_db(memory, open_options.open_files),
            directory.log_dir(),
            families,
        )
        .map_err(|error| open_error("open the log store", &directory.log_dir(), error))?;

        let preallocation = open_options
            .sync
            .then(|| Mutex::new(WalPreallocation::new(directory.log_dir())));
        let log = Self {
            db,
            write_options: options::log_write(open_options.sync),
            groups: RwLock::default(),
            preallocation,
            directory,
        };
        *log.groups.write() = log.recover()?;
        Ok(log)
    }

    pub fn is_empty(&self) -> Result<bool, Error> {
        Ok(self.groups.read().is_empty())
    }

    /// Reads the random id that shows which state store belongs to this log store.
    pub fn pairing_id(&self) -> Result<Option<Bytes>, Error> {
        self.get(self.meta_family(), &keyspace::log_pairing())
    }

    /// Writes the pairing id. It is durable when this returns.
    pub fn set_pairing_id(&self, id: &[u8]) -> Result<(), Error> {
        self.db
            .put_cf_opt(
                self.meta_family(),
                keyspace::log_pairing(),
                id,
                &options::log_write(true),
            )
            .map_err(|error| Error::io("write the pairing id", error))
    }

    /// Reads the bounds of all groups: first those with slots, then those that only have entries.
    /// Each of the latter costs one seek.
    fn recover(&self) -> Result<BTreeMap<GroupId, LogBounds>, Error> {
        let mut groups = BTreeMap::new();
        let mut rows = self.iterate(self.meta_family(), &keyspace::log_meta_range());
        while let Some(key) = rows.key() {
            if let Some(group) = keyspace::parse_log_meta(key)? {
                groups.entry(group).or_insert(LogBounds {
                    slots: MetaSlots::Some,
                    ..LogBounds::default()
                });
            }
            rows.next();
        }
        check_status(&rows)?;

        self.add_groups_with_entries(&mut groups)?;

        for (group, bounds) in &mut groups {
            bounds.first = self.first_index(*group)?;
            bounds.last = self
                .last_entry(*group, bounds.first)?
                .map(|entry| entry.index);
        }
        Ok(groups)
    }

    fn add_groups_with_entries(
        &self,
        groups: &mut BTreeMap<GroupId, LogBounds>,
    ) -> Result<(), Error> {
        // Keys of entries also begin with the group, so this range covers them all.
        let mut remaining = keyspace::log_meta_range();
        loop {
            let rows = self.iterate(self.log_family(), &remaining);
            let Some(key) = rows.key() else {
                return check_status(&rows);
            };
            let (group, _) = keyspace::parse_log_entry(key)?;
            groups.entry(group).or_default();
            remaining.start = keyspace::log_group_range(group).end;
        }
    }

    fn first_index(&self, group: GroupId) -> Result<u64, Error> {
        let Some(row) = self.get(self.meta_family(), &keyspace::log_first_index(group))? else {
            return Ok(0);
        };
        match row.first_chunk() {
            Some(index) if row.len() == 8 => Ok(u64::from_be_bytes(*index)),
            Some(_) | None => Err(Error::corrupt(
                "first index of a log",
                format!("{} bytes", row.len()),
            )),
        }
    }

    /// Reads the last entry from the store, at `first` or above.
    fn last_entry(&self, group: GroupId, first: u64) -> Result<Option<LogEntry>, Error> {
        let range = keyspace::log_range_from(group, first);
        let mut rows = self.db.raw_iterator_cf_opt(
            self.log_family(),
            options::bounded(&range.start, &range.end),
        );
        rows.seek_to_last();

        let last = rows
            .item()
            .map(|(key, value)| decode_entry(key, value))
            .transpose()?;
        check_status(&rows)?;
        Ok(last)
    }

    fn log_family(&self) -> &ColumnFamily {
        self.db
            .cf_handle(options::LOG)
            .expect("every column family is opened with the database")
    }

    fn meta_family(&self) -> &ColumnFamily {
        self.db
            .cf_handle(options::META)
            .expect("every column family is opened with the database")
    }

    fn get(&self, family: &ColumnFamily, key: &[u8]) -> Result<Option<Bytes>, Error> {
        let row = self
            .db
            .get_cf(family, key)
            .map_err(|error| Error::io("read the log store", error))?;
        Ok(row.map(Bytes::from))
    }

    /// Returns an iterator at the first row of `range`.
    fn iterate(&self, family: &ColumnFamily, range: &Range<Bytes>) -> DBRawIterator<'_> {
        let mut rows = self
            .db
            .raw_iterator_cf_opt(family, options::bounded(&range.start, &range.end));
        rows.seek(&range.start);
        rows
    }

    fn bounds(&self, group: GroupId) -> LogBounds {
        self.groups.read().get(&group).copied().unwrap_or_default()
    }

    /// Adds one write to the batch and returns the new bounds of the group. `None` if the group was
    /// removed.
    fn add_write(
        &self,
        batch: &mut WriteBatch,
        group: GroupId,
        bounds: LogBounds,
        write: &LogWrite,
    ) -> Option<LogBounds> {
        match write {
            LogWrite::Append { entries } => Some(self.append(batch, group, bounds, entries)),
            LogWrite::SetSlot { slot, bytes } => {
                batch.put_cf(self.meta_family(), keyspace::log_slot(group, *slot), bytes);
                Some(LogBounds {
                    slots: MetaSlots::Some,
                    ..bounds
                })
            }
            LogWrite::Truncate { from } => Some(self.truncate(batch, group, bounds, *from)),
            LogWrite::Purge { up_to, marker } => {
                Some(self.purge(batch, group, bounds, *up_to, marker))
            }
            LogWrite::RemoveGroup => {
                let all = keyspace::log_group_range(group);
                batch.delete_range_cf(self.log_family(), &all.start, &all.end);
                batch.delete_range_cf(self.meta_family(), &all.start, &all.end);
                None
            }
        }
    }

    fn append(
        &self,
        batch: &mut WriteBatch,
        group: GroupId,
        mut bounds: LogBounds,
        entries: &[LogEntry],
    ) -> LogBounds {
        for entry in entries {
            batch.put_cf(
                self.log_family(),
                keyspace::log_entry(group, entry.index),
                &entry.bytes,
            );
            bounds.last = bounds.last.max(Some(entry.index));
        }
        bounds
    }

    fn truncate(
        &self,
        batch: &mut WriteBatch,
        group: GroupId,
        mut bounds: LogBounds,
        from: u64,
    ) -> LogBounds {
        let Some(last) = bounds.last.filter(|last| *last >= from) else {
            return bounds;
        };

        if last - from < RANGE_DELETE_THRESHOLD {
            (from..=last).for_each(|index| {
                batch.delete_cf(self.log_family(), keyspace::log_entry(group, index))
            });
        } else {
            let range = keyspace::log_range_from(group, from);
            batch.delete_range_cf(self.log_family(), range.start, range.end);
        }

        bounds.last = from.checked_sub(1).filter(|last| *last >= bounds.first);
        bounds
    }

    fn purge(
        &self,
        batch: &mut WriteBatch,
        group: GroupId,
        mut bounds: LogBounds,
        up_to: u64,
        marker: &Bytes,
    ) -> LogBounds {
        batch.put_cf(
            self.meta_family(),
            keyspace::log_slot(group, LogSlot::Purged),
            marker,
        );

        let first = up_to.saturating_add(1).max(bounds.first);
        bounds.first = first;
        bounds.slots = MetaSlots::Some;
        bounds.last = bounds.last.filter(|last| *last >= first);
        batch.put_cf(
            self.meta_family(),
            keyspace::log_first_index(group),
            first.to_be_bytes(),
        );

        if first > bounds.deleted_below {
            let range = keyspace::log_range(group, bounds.deleted_below..first);
            batch.delete_range_cf(self.log_family(), range.start, range.end);
            bounds.deleted_below = first;
        }
        bounds
    }
}

impl LogDb for RocksLog {
    fn commit(&self, writes: &[(GroupId, LogWrite)]) -> Result<(), Error> {
        let appended = writes.iter().flat_map(|(_, write)| match write {
            LogWrite::Append { entries } => &entries[..],
            LogWrite::SetSlot { .. }
            | LogWrite::Truncate { .. }
            | LogWrite::Purge { .. }
            | LogWrite::RemoveGroup => &[],
        });
        let mut batch = options::write_batch(
            appended.clone().map(|entry| entry.bytes.len()).sum(),
            appended.count(),
        );

        let mut new_bounds: BTreeMap<GroupId, Option<LogBounds>> = BTreeMap::new();
        for (group, write) in writes {
            let old_bounds = match new_bounds.get(group) {
                Some(bounds) => bounds.unwrap_or_default(),
                None => self.bounds(*group),
            };
            new_bounds.insert(
                *group,
                self.add_write(&mut batch, *group, old_bounds, write),
            );
        }

        let bytes = batch.size_in_bytes();
        self.db
            .write_opt(batch, &self.write_options)
            .map_err(|error| Error::io("sync the log", error))?;
        if let Some(preallocation) = &self.preallocation {
            preallocation.lock().record_write(bytes);
        }

        // The bounds may change only now that the batch is on disk.
        let mut groups = self.groups.write();
        for (group, bounds) in new_bounds {
            match bounds {
                Some(bounds) if bounds.has_rows() => drop(groups.insert(group, bounds)),
                Some(_) | None => drop(groups.remove(&group)),
            }
        }
        Ok(())
    }

    fn entries(
        &self,
        group: GroupId,
        range: Range<u64>,
        max_bytes: usize,
    ) -> Result<Vec<LogEntry>, Error> {
        let bounds = self.bounds(group);
        let start = range.start.max(bounds.first);
        // Stop at the last entry, so that the iterator need not pass the tombstones of a
        // truncation.
        let end = range
            .end
            .min(bounds.last.map_or(0, |last| last.saturating_add(1)));
        let mut found = Vec::new();
        if start >= end {
            return Ok(found);
        }

        let mut bytes = 0;
        let mut rows = self.iterate(self.log_family(), &keyspace::log_range(group, start..end));
        while let Some((key, value)) = rows.item() {
            found.push(decode_entry(key, value)?);
            bytes += value.len();
            if bytes >= max_bytes {
                break;
            }
            rows.next();
        }

        check_status(&rows)?;
        Ok(found)
    }

    fn last(&self, group: GroupId) -> Result<Option<LogEntry>, Error> {
        let bounds = self.bounds(group);
        let Some(index) = bounds.last else {
            return Ok(None);
        };

        match self.get(self.log_family(), &keyspace::log_entry(group, index))? {
            Some(bytes) => Ok(Some(LogEntry { index, bytes })),
            // A commit has just removed the entry and has not updated the bounds yet.
            None => self.last_entry(group, bounds.first),
        }
    }

    fn slot(&self, group: GroupId, slot: LogSlot) -> Result<Option<Bytes>, Error> {
        self.get(self.meta_family(), &keyspace::log_slot(group, slot))
    }

    fn groups(&self) -> Result<Vec<GroupId>, Error> {
        Ok(self.groups.read().keys().copied().collect())
    }

    fn next_compaction_bytes(&self) -> u64 {
        reclaim::next_compaction_bytes(&self.db, self.log_family())
    }

    fn pause_compactions(&self, is_paused: bool) {
        reclaim::set_compactions_paused(&self.db, &[options::LOG, options::META], is_paused);
    }

    fn compact(&self, space: CompactionSpace, should_continue: &dyn Fn() -> bool) {
        reclaim::compact_family(
            &self.db,
            options::LOG,
            BottommostLevelCompaction::Skip,
            space,
            should_continue,
        );
    }

    fn verify(&self, should_continue: &mut dyn FnMut(u64) -> bool) -> Result<(), Error> {
        let directory = &self.directory;
        verify::read_all(
            &directory.log_dir(),
            &["default", options::META, options::LOG],
            &directory.check_dir(),
            should_continue,
        )
    }
}

fn decode_entry(key: &[u8], value: &[u8]) -> Result<LogEntry, Error> {
    let (_, index) = keyspace::parse_log_entry(key)?;
    Ok(LogEntry {
        index,
        bytes: Bytes::copy_from_slice(value),
    })
}

fn check_status(rows: &DBRawIterator<'_>) -> Result<(), Error> {
    rows.status()
        .map_err(|error| Error::io("scan the log store", error))
}
