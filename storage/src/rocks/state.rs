//! The state store in RocksDB.
//!
//! No write uses the write-ahead log. An atomic flush of all column families makes the writes
//! durable. A range with few keys is deleted key by key. A range tombstone would slow down all
//! later reads of the table until a compaction removes it, and many actors are deleted one by one.
//!
//! Writes come from async tasks, and take microseconds. But RocksDB stalls them when its flushes or
//! compactions are behind, and during an ingest (a bulk load of sorted rows). So a write first
//! tries without waiting. Before it waits, it gives the other tasks of its thread to another
//! thread, so that the Raft heartbeats among them are not delayed.
//!
//! See the pages "Atomic flush", "DeleteRange" and "Write Stalls" of RocksDB's wiki.

use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use rocksdb::{
    BottommostLevelCompaction, ColumnFamily, DB, ErrorKind, ReadOptions, SstFileWriter, WriteBatch,
    WriteOptions,
};

use super::directory::{LockedDirectory, open_error};
use super::reclaim::{
    DeletedRanges, compact_family, next_compaction_bytes, set_compactions_paused, total_file_bytes,
};
use super::view::StateSnapshot;
use super::{OpenOptions, options, verify};
use crate::expiry::ExpiryFilter;
use crate::{
    CacheLookup, CompactionSpace, Error, KeyValue, ReplicaClock, ScanReach, StateBatch, StateDb,
    StateTable, StateView, block_in_place, keyspace,
};

/// The maximum number of keys for which a range is deleted key by key.
const MAX_POINT_DELETES: usize = 256;
/// Size of one file for an ingest.
const INGEST_FILE_BYTES: u64 = 64 << 20;
/// The file, among those of RocksDB, that is the mark of [`StateDb::mark_corrupt`].
const CORRUPTION_MARK_FILE: &str = "DAMAGED";

/// The RocksDB instance that holds the applied rows of all groups.
pub struct RocksState {
    inner: Arc<RocksStateInner>,
    memory: options::StoreMemory,
    expiry: Arc<ExpiryFilter>,
    directory: Arc<LockedDirectory>,
    unflushed_bytes: AtomicU64,
    /// Allows only one flush at a time, so that each subtracts only its own bytes.
    flushing: Mutex<()>,
    next_ingest_number: AtomicU64,
    /// The lock that an ingest holds for writing. RocksDB makes all writes wait for an ingest, even
    /// those that ask not to wait, so `try_write` checks this lock first.
    ingesting: RwLock<()>,
    /// The bytes that all compactions but one may write at the same time.
    parallel_compaction_bytes: u64,
    deleted_ranges: DeletedRanges,
    has_corruption_mark: AtomicBool,
    /// Whether compactions are paused by [`StateDb::pause_compactions`]. The lock also orders the
    /// changes of that option.
    is_paused: Mutex<bool>,
    immediate_write: WriteOptions,
}

/// The part that views keep alive. The database closes before the directory is unlocked.
pub struct RocksStateInner {
    pub db: DB,
    pub read_options: ReadOptions,
    pub cached_read_options: ReadOptions,
    _directory: Arc<LockedDirectory>,
}

impl RocksStateInner {
    pub fn family(&self, table: StateTable) -> &ColumnFamily {
        let name = match table {
            StateTable::State => options::STATE,
            StateTable::Reminder => options::REMINDERS,
            StateTable::System => options::SYSTEM,
        };
        self.db
            .cf_handle(name)
            .expect("every column family is opened with the database")
    }
}

impl RocksState {
    pub fn open(
        directory: Arc<LockedDirectory>,
        memory: &options::StoreMemory,
        open_options: &OpenOptions,
    ) -> Result<Self, Error> {
        let expiry = Arc::new(ExpiryFilter::new(open_options.wall_clock.clone()));
        let is_corrupt = directory.state_dir().join(CORRUPTION_MARK_FILE).exists();
        let families = options::state_families(
            memory,
            &expiry,
            is_corrupt || open_options.pauses_compactions,
        );
        let jobs @ (_, compactions) =
            options::state_jobs(open_options.background_jobs, open_options.disk);

        let db = DB::open_cf_descriptors(
            &options::state_db(memory, open_options.open_files, jobs),
            directory.state_dir(),
            families,
        )
        .map_err(|error| open_error("open the state store", &directory.state_dir(), error))?;

        let read_options = ReadOptions::default();
        let cached_read_options = options::cached_read();
        Ok(Self {
            inner: Arc::new(RocksStateInner {
                db,
                read_options,
                cached_read_options,
                _directory: directory.clone(),
            }),
            memory: memory.clone(),
            expiry,
            directory,
            unflushed_bytes: AtomicU64::new(0),
            flushing: Mutex::new(()),
            next_ingest_number: AtomicU64::new(0),
            ingesting: RwLock::new(()),
            parallel_compaction_bytes: u64::from(compactions - 1)
                * open_options.disk.compaction_bytes(),
            deleted_ranges: DeletedRanges::default(),
            has_corruption_mark: AtomicBool::new(is_corrupt),
            is_paused: Mutex::new(open_options.pauses_compactions),
            immediate_write: options::immediate_state_write(),
        })
    }

    /// Whether there are no rows except those of the node itself, which any start may have written.
    pub fn is_empty(&self) -> Result<bool, Error> {
        let pointers = self.scan(StateTable::System, keyspace::pointers_range(), 1)?;
        Ok(pointers.is_empty() && keyspace::row_prefixes(self)?.is_empty())
    }

    /// Turns automatic compactions off while they are paused or the store is marked as corrupt, and
    /// on otherwise.
    fn update_auto_compactions(&self) {
        let is_paused = self.is_paused.lock();
        let families = [options::STATE, options::REMINDERS, options::SYSTEM];
        set_compactions_paused(
            &self.inner.db,
            &families,
            *is_paused || self.has_corruption_mark.load(Ordering::Acquire),
        );
    }

    /// Adds the deletion of a range to the batch: key by key if it has few, else as one tombstone.
    fn delete_range(
        &self,
        batch: &mut WriteBatch,
        table: StateTable,
        range: Range<Bytes>,
    ) -> Result<(), Error> {
        if range.is_empty() {
            return Ok(());
        }

        let family = self.inner.family(table);
        match self.keys_if_few(table, range.clone(), MAX_POINT_DELETES)? {
            Some(keys) => keys.iter().for_each(|key| batch.delete_cf(family, key)),
            None => batch.delete_range_cf(family, range.start, range.end),
        }
        Ok(())
    }

    fn build_batch(&self, batch: &StateBatch, bytes: u64) -> Result<WriteBatch, Error> {
        let mut writes =
            options::write_batch(bytes as usize, batch.puts.len() + batch.deletes.len());
        for (table, range) in &batch.delete_ranges {
            if *table == StateTable::State {
                self.deleted_ranges.record(range);
            }
            self.delete_range(&mut writes, *table, range.clone())?;
        }

        let [state, reminder, system] = StateTable::ALL.map(|table| self.inner.family(table));
        let family = |table: &StateTable| match table {
            StateTable::State => state,
            StateTable::Reminder => reminder,
            StateTable::System => system,
        };
        for (table, key) in &batch.deletes {
            writes.delete_cf(family(table), key);
        }
        for (table, key, value) in &batch.puts {
            writes.put_cf(family(table), key, value);
        }
        Ok(writes)
    }

    /// Writes the batch without waiting. Returns `None`, with nothing written, if it would have to
    /// wait.
    fn try_write(&self, writes: WriteBatch) -> Option<Result<(), rocksdb::Error>> {
        let _no_ingest = self.ingesting.try_read()?;
        match self.inner.db.write_opt(writes, &self.immediate_write) {
            Err(error) if error.kind() == ErrorKind::Incomplete => None,
            written => Some(written),
        }
    }

    /// Writes the pairs into files that can be moved into the store.
    fn write_files(
        &self,
        dir: &Path,
        pairs: &mut dyn Iterator<Item = Result<KeyValue, Error>>,
    ) -> Result<Vec<PathBuf>, Error> {
        let to_error = |error| Error::io("write a file to ingest", error);
        let format = options::state_family(&self.memory);
        let mut files = Vec::new();
        let mut previous_key: Option<Bytes> = None;
        let mut pairs = pairs.peekable();

        while pairs.peek().is_some() {
            let path = dir.join(format!("{}.sst", files.len()));
            let mut file = SstFileWriter::create(&format);
            file.open(&path).map_err(to_error)?;

            while file.file_size() < INGEST_FILE_BYTES
                && let Some(pair) = pairs.next()
            {
                let (key, value) = pair?;
                if previous_key
                    .as_ref()
                    .is_some_and(|previous_key| *previous_key >= key)
                {
                    return Err(Error::corrupt("ingested pairs", "keys that do not rise"));
                }
                file.put(&key, &value).map_err(to_error)?;
                previous_key = Some(key);
            }

            file.finish().map_err(to_error)?;
            files.push(path);
        }
        Ok(files)
    }
}

impl StateView for RocksState {
    fn get(&self, table: StateTable, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.inner.get(table, key)
    }

    fn visit(
        &self,
        table: StateTable,
        range: Range<Bytes>,
        visitor: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), Error> {
        self.inner.visit(table, range, visitor)
    }

    fn scan_back(
        &self,
        table: StateTable,
        range: Range<Bytes>,
        limit: usize,
    ) -> Result<Vec<KeyValue>, Error> {
        self.inner.scan_back(table, range, limit)
    }
}

impl StateDb for RocksState {
    fn get_cached(
        &self,
        table: StateTable,
        key: &[u8],
    ) -> Result<CacheLookup<Option<Bytes>>, Error> {
        self.inner.get_cached(table, key)
    }

    fn visit_short(
        &self,
        table: StateTable,
        range: Range<Bytes>,
        reach: ScanReach,
        visitor: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<CacheLookup<()>, Error> {
        self.inner.visit_short(table, range, reach, visitor)
    }

    fn write(&self, batch: StateBatch) -> Result<(), Error> {
        let bytes = batch.bytes();
        let written = match self.try_write(self.build_batch(&batch, bytes)?) {
            Some(written) => written,
            None => {
                // The first attempt has consumed its batch.
                let writes = self.build_batch(&batch, bytes)?;
                block_in_place(|| self.inner.db.write_opt(writes, &options::state_write()))
            }
        };
        written.map_err(|error| Error::io("write state", error))?;

        self.unflushed_bytes.fetch_add(bytes, Ordering::Relaxed);
        Ok(())
    }

    fn flush(&self) -> Result<(), Error> {
        let _flushing = self.flushing.lock();
        let before = self.unflushed_bytes.load(Ordering::Relaxed);
        let families = StateTable::ALL.map(|table| self.inner.family(table));
        self.inner
            .db
            .flush_cfs_opt(&families, &options::flush())
            .map_err(|error| Error::io("flush the state store", error))?;

        // Subtract only the bytes that were written before. A write during the flush may be part of
        // the next one.
        self.unflushed_bytes.fetch_sub(before, Ordering::Relaxed);
        Ok(())
    }

    fn mark_corrupt(&self, is_corrupt: bool) {
        if self.has_corruption_mark.swap(is_corrupt, Ordering::AcqRel) == is_corrupt {
            return;
        }

        let mark = self.directory.state_dir().join(CORRUPTION_MARK_FILE);
        let written = if is_corrupt {
            fs::File::create(mark).and_then(|file| file.sync_all())
        } else {
            fs::remove_file(mark)
        };
        if let Err(error) = written {
            tracing::warn!(%error, "the next start will not know whether the data is damaged");
        }

        self.update_auto_compactions();
    }

    fn is_corrupt(&self) -> bool {
        self.has_corruption_mark.load(Ordering::Acquire) || crate::corruption_count() > 0
    }

    fn reclaim(&self) {
        if *self.is_paused.lock() || self.has_corruption_mark.load(Ordering::Acquire) {
            return;
        }
        self.deleted_ranges
            .compact(&self.inner.db, self.inner.family(StateTable::State));
    }

    fn next_compaction_bytes(&self) -> u64 {
        let db = &self.inner.db;
        let families = StateTable::ALL.map(|table| self.inner.family(table));

        let largest = families
            .iter()
            .map(|family| next_compaction_bytes(db, family))
            .max()
            .unwrap_or(0);
        let on_disk: u64 = families
            .iter()
            .map(|family| total_file_bytes(db, family))
            .sum();
        largest + self.parallel_compaction_bytes.min(on_disk)
    }

    fn pause_compactions(&self, is_paused: bool) {
        *self.is_paused.lock() = is_paused;
        self.update_auto_compactions();
    }

    fn compact(&self, space: CompactionSpace, should_continue: &dyn Fn() -> bool) {
        let should_continue =
            || !self.has_corruption_mark.load(Ordering::Acquire) && should_continue();
        // An expired row has no tombstone. Only a pass over the last level finds it.
        let last_level = if self.expiry.begin_sweep() {
            BottommostLevelCompaction::IfHaveCompactionFilter
        } else {
            BottommostLevelCompaction::Skip
        };

        for name in [options::STATE, options::REMINDERS, options::SYSTEM] {
            compact_family(&self.inner.db, name, last_level, space, &should_continue);
        }
    }

    fn unflushed_bytes(&self) -> u64 {
        self.unflushed_bytes.load(Ordering::Relaxed)
    }

    fn set_clocks(&self, clocks: Vec<ReplicaClock>) {
        self.expiry.set_clocks(clocks);
    }

    fn view(&self) -> Result<Box<dyn StateView>, Error> {
        Ok(Box::new(StateSnapshot::take(self.inner.clone())))
    }

    fn ingest(
        &self,
        table: StateTable,
        pairs: &mut dyn Iterator<Item = Result<KeyValue, Error>>,
    ) -> Result<(), Error> {
        let dir = self.directory.ingest_dir().join(
            self.next_ingest_number
                .fetch_add(1, Ordering::Relaxed)
                .to_string(),
        );
        fs::create_dir_all(&dir).map_err(|error| Error::io("make the ingest directory", error))?;

        let loaded = self
            .write_files(&dir, pairs)
            .and_then(|files| match files.is_empty() {
                true => Ok(()),
                false => {
                    let _ingesting = self.ingesting.write();
                    let family = self.inner.family(table);
                    let ingested = self.inner.db.ingest_external_file_cf_opts(
                        family,
                        &options::ingest(),
                        files,
                    );
                    ingested.map_err(|error| Error::io("ingest state", error))
                }
            });

        // If this fails, the next start removes the files.
        if let Err(error) = fs::remove_dir_all(&dir) {
            tracing::warn!(%error, dir = %dir.display(), "could not remove an ingest directory");
        }
        loaded
    }

    fn verify(&self, should_continue: &mut dyn FnMut(u64) -> bool) -> Result<(), Error> {
        let families = [
            "default",
            options::STATE,
            options::REMINDERS,
            options::SYSTEM,
        ];
        verify::read_all(
            &self.directory.state_dir(),
            &families,
            &self.directory.check_dir(),
            should_continue,
        )
    }
}

#[cfg(test)]
impl RocksState {
    /// Begins or ends a write stall. It needs two files in level 0 of the actors' state.
    pub fn stall_writes(&self, is_stalled: bool) {
        // 36 is RocksDB's default for stopping writes.
        let max_files = if is_stalled { "2" } else { "36" };
        let options = [
            ("level0_slowdown_writes_trigger", max_files),
            ("level0_stop_writes_trigger", max_files),
        ];
        self.inner
            .db
            .set_options_cf(self.inner.family(StateTable::State), &options)
            .unwrap();

        let is_stopped = self
            .inner
            .db
            .property_int_value("rocksdb.is-write-stopped")
            .unwrap();
        assert_eq!(is_stopped, Some(is_stalled.into()));
    }

    /// Compacts all rows of actor state, so that the expiry filter sees each of them.
    pub fn filter_all(&self) {
        let mut options = rocksdb::CompactOptions::default();
        options.set_bottommost_level_compaction(BottommostLevelCompaction::Force);
        self.inner.db.compact_range_cf_opt(
            self.inner.family(StateTable::State),
            None::<&[u8]>,
            None::<&[u8]>,
            &options,
        );
    }
}
