//! The options of the two RocksDB instances, and their reasons.
//!
//! *Log*: the write-ahead log is on, and each commit syncs it. After a crash, [`wal`](super::wal)
//! cuts off an incomplete last record before the store is opened. So anything that RocksDB cannot
//! read is corruption. There is no compression, because entries are soon deleted.
//!
//! *State*: there is no write-ahead log, so rows are durable after a flush. The flush is atomic
//! over all column families, because one batch can write to several. It uses LZ4 and bloom filters.
//!
//! `unordered_write` and pipelined writes are off. The first breaks snapshots, and the second has
//! no advantage here.

use std::sync::Arc;

use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, ColumnFamilyDescriptor, CompactionDecision,
    DBCompressionType, DBRecoveryMode, FlushOptions, IngestExternalFileOptions, Options,
    ReadOptions, ReadTier, WriteBatch, WriteBufferManager, WriteOptions,
};

use crate::expiry::ExpiryFilter;
use crate::{DiskPlan, ScanReach};

pub const LOG: &str = "log";
pub const META: &str = "meta";
pub const STATE: &str = "state";
pub const REMINDERS: &str = "reminders";
pub const SYSTEM: &str = "sys";

const MIB: usize = 1 << 20;
/// The minimum number of background jobs: one flush and one compaction. The log store needs no
/// more, because its entries are soon deleted.
const MIN_BACKGROUND_JOBS: i32 = 2;
const LOG_WRITE_BUFFERS: i32 = 3;
/// The size of the write buffer of `meta`. There are few slots, and they are overwritten all the
/// time.
const META_WRITE_BUFFER: usize = 4 * MIB;
const STATE_WRITE_BUFFERS: i32 = 4;
const BYTES_PER_SYNC: u64 = MIB as u64;
/// Number and size of RocksDB's own text logs.
const TEXT_LOGS: usize = 4;
const TEXT_LOG_BYTES: usize = MIB;
const BLOCK_BYTES: usize = 16 << 10;
/// The block size of the state store. Its rows are read one at a time, and each cache miss reads
/// and unpacks a whole block.
const STATE_BLOCK_BYTES: usize = 4 << 10;
const BLOOM_BITS: f64 = 10.0;

/// The memory that both instances share, for blocks that were read and for rows that are not
/// flushed. Rows are flushed when they take half of it. If the disk is slow, they take more for a
/// while, and blocks less.
#[derive(Clone)]
pub struct StoreMemory {
    block_cache: Cache,
    write_buffers: WriteBufferManager,
    /// The sizes of buffers and files that suit the disk. On a small disk, rows are flushed
    /// earlier.
    disk: DiskPlan,
}

impl StoreMemory {
    pub fn new(bytes: usize, disk: DiskPlan) -> Self {
        let block_cache = Cache::new_lru_cache(bytes);
        let allows_stall = false;
        let write_buffers = WriteBufferManager::new_write_buffer_manager_with_cache(
            bytes / 2,
            allows_stall,
            block_cache.clone(),
        );
        Self {
            block_cache,
            write_buffers,
            disk,
        }
    }
}

/// Options that both instances share. `extra` has further ones in RocksDB's text form, each ending
/// with `;`.
fn common_options(memory: &StoreMemory, open_files: Option<usize>, extra: &str) -> Options {
    // With `fallocate`, RocksDB would reserve 79 MB for an idle node.
    let text = format!("{extra}allow_fallocate=false");
    let mut options = Options::default()
        .get_options_from_string(text)
        .expect("the options of this version are valid");

    options.set_write_buffer_manager(&memory.write_buffers);
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    options.set_max_background_jobs(MIN_BACKGROUND_JOBS);
    options.set_bytes_per_sync(BYTES_PER_SYNC);

    // Each of the two instances gets half. To RocksDB, -1 means no limit.
    options.set_max_open_files(
        open_files
            .and_then(|both| i32::try_from(both / 2).ok())
            .unwrap_or(-1),
    );
    if open_files.is_some() {
        // Each shard of the table cache keeps at least one file open. The default of 64 shards
        // could exceed the limit, so use 4.
        options.set_table_cache_num_shard_bits(2);
    }

    options.set_keep_log_file_num(TEXT_LOGS);
    options.set_max_log_file_size(TEXT_LOG_BYTES);
    options.set_paranoid_checks(true);
    options
}

/// Options of a column family whose flushes and compactions fit into the disk space that is kept
/// free for them.
fn sized_family(disk: DiskPlan, compression: DBCompressionType) -> Options {
    let mut options = Options::default();
    options.set_write_buffer_size(disk.write_buffer() as usize);
    options.set_target_file_size_base(disk.file_bytes());
    options.set_max_bytes_for_level_base(disk.base_level_bytes());
    options.set_max_compaction_bytes(disk.compaction_bytes());

    // The only element applies to all levels. Unlike `set_compression_type`, the list also turns
    // off RocksDB's `TryPickL0TrivialMove`, which ignores the limit above: it can leave a small
    // file that spans the whole next level, and the compaction of that file rewrites the store.
    options.set_compression_per_level(&[compression]);
    options
}

fn block_options(memory: &StoreMemory) -> BlockBasedOptions {
    let mut blocks = BlockBasedOptions::default();
    blocks.set_block_cache(&memory.block_cache);
    blocks.set_block_size(BLOCK_BYTES);
    blocks.set_cache_index_and_filter_blocks(true);
    blocks.set_pin_l0_filter_and_index_blocks_in_cache(true);
    blocks
}

pub fn log_db(memory: &StoreMemory, open_files: Option<usize>) -> Options {
    // Each file of the log names the one before it, so that a missing or shortened one is noticed.
    let mut options = common_options(memory, open_files, "track_and_verify_wals=true;");
    options.set_wal_recovery_mode(DBRecoveryMode::AbsoluteConsistency);
    // Above this size, RocksDB flushes column families that are rarely written.
    options.set_max_total_wal_size(memory.disk.file_bytes());
    options
}

pub fn log_families(memory: &StoreMemory, pauses_compactions: bool) -> Vec<ColumnFamilyDescriptor> {
    let family = |name, buffer_bytes, max_buffers| {
        let mut options = sized_family(memory.disk, DBCompressionType::None);
        options.set_disable_auto_compactions(pauses_compactions);
        options.set_write_buffer_size(buffer_bytes);
        options.set_max_write_buffer_number(max_buffers);
        options.set_block_based_table_factory(&block_options(memory));
        ColumnFamilyDescriptor::new(name, options)
    };

    vec![
        family(LOG, memory.disk.write_buffer() as usize, LOG_WRITE_BUFFERS),
        family(META, META_WRITE_BUFFER, 2),
    ]
}

/// How many flushes and how many compactions the state store runs at once. As in RocksDB, a quarter
/// of the jobs flush.
pub fn state_jobs(background_jobs: u8, disk: DiskPlan) -> (u8, u8) {
    let flushes = (background_jobs / 4).max(1);
    let max_compactions = u8::try_from(disk.max_compactions()).unwrap_or(u8::MAX);
    let compactions = background_jobs
        .saturating_sub(flushes)
        .clamp(1, max_compactions);
    (flushes, compactions)
}

pub fn state_db(
    memory: &StoreMemory,
    open_files: Option<usize>,
    (flushes, compactions): (u8, u8),
) -> Options {
    let jobs =
        format!("max_background_flushes={flushes};max_background_compactions={compactions};");
    let mut options = common_options(memory, open_files, &jobs);
    // Only one compaction at a time can move files out of level 0, and writes stall when that level
    // is full. So let that compaction use several threads.
    options.set_max_subcompactions(compactions.into());
    options.set_atomic_flush(true);
    options
}

/// Options of a column family of the state store, and of the files that are loaded into it.
pub fn state_family(memory: &StoreMemory) -> Options {
    let mut blocks = block_options(memory);
    blocks.set_block_size(STATE_BLOCK_BYTES);
    blocks.set_bloom_filter(BLOOM_BITS, false);
    // Partition the filters. In one piece, the filter of a large file would not fit into a shard of
    // the cache, and each read would load it again.
    blocks.set_partition_filters(true);
    blocks.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);

    let mut options = sized_family(memory.disk, DBCompressionType::Lz4);
    options.set_max_write_buffer_number(STATE_WRITE_BUFFERS);
    options.set_block_based_table_factory(&blocks);
    options
}

pub fn state_families(
    memory: &StoreMemory,
    expiry: &Arc<ExpiryFilter>,
    pauses_compactions: bool,
) -> Vec<ColumnFamilyDescriptor> {
    let family = || {
        let mut options = state_family(memory);
        options.set_disable_auto_compactions(pauses_compactions);
        options
    };

    let mut state = family();
    let expiry = expiry.clone();
    state.set_compaction_filter(
        "callboard.expired",
        move |_level, key: &[u8], row: &[u8]| match expiry.is_removable(key, row) {
            true => CompactionDecision::Remove,
            false => CompactionDecision::Keep,
        },
    );

    vec![
        ColumnFamilyDescriptor::new(STATE, state),
        ColumnFamilyDescriptor::new(REMINDERS, family()),
        ColumnFamilyDescriptor::new(SYSTEM, family()),
    ]
}

/// Creates a batch with capacity for `rows` keys and values of `bytes` in total. A batch that has
/// to grow copies all its content.
pub fn write_batch(bytes: usize, rows: usize) -> WriteBatch {
    const ROW_OVERHEAD: usize = 32;
    WriteBatch::with_capacity_bytes(bytes + (rows + 1) * ROW_OVERHEAD)
}

/// Options for commits of the log.
pub fn log_write(sync: bool) -> WriteOptions {
    let mut options = WriteOptions::default();
    options.set_sync(sync);
    options
}

/// Options for a write of the state store that waits for the end of a write stall.
pub fn state_write() -> WriteOptions {
    let mut options = WriteOptions::default();
    options.disable_wal(true);
    options
}

/// Options for a write of the state store that fails as `Incomplete` instead of waiting.
pub fn immediate_state_write() -> WriteOptions {
    let mut options = state_write();
    options.set_no_slowdown(true);
    options
}

/// Options for a read that fails as `Incomplete` if it needs the disk.
pub fn cached_read() -> ReadOptions {
    let mut options = ReadOptions::default();
    options.set_read_tier(ReadTier::BlockCache);
    options
}

pub fn flush() -> FlushOptions {
    let mut options = FlushOptions::default();
    options.set_wait(true);
    options
}

pub fn ingest() -> IngestExternalFileOptions {
    let mut options = IngestExternalFileOptions::default();
    options.set_move_files(true);
    options
}

/// Makes an iterator fail with `Incomplete` instead of working for long.
pub fn short_scan(mut options: ReadOptions, reach: ScanReach) -> ReadOptions {
    /// How many deleted rows and old versions the iterator may pass on its way to one row.
    const MAX_SKIPPED_ROWS: u64 = 128;
    options.set_max_skippable_internal_keys(MAX_SKIPPED_ROWS);
    if reach == ScanReach::Memory {
        options.set_read_tier(ReadTier::BlockCache);
    }
    options
}

/// Options for an iterator. It always has both bounds, so that it does not pass the tombstones of
/// neighbouring ranges.
pub fn bounded(start: &[u8], end: &[u8]) -> ReadOptions {
    let mut options = ReadOptions::default();
    options.set_iterate_range(start.to_vec()..end.to_vec());
    options
}

#[cfg(test)]
mod tests {
    use rocksdb::{DB, LiveFile, WaitForCompactOptions};

    use super::*;

    const LAST_LEVEL: i32 = 6;

    /// Writes one file to level 0, and waits for the compactions that it causes.
    fn flush_rows(db: &DB, keys: impl IntoIterator<Item = u8>, value: &[u8]) {
        for key in keys {
            db.put_opt([key], value, &state_write()).unwrap();
        }
        db.flush().unwrap();
        db.wait_for_compact(&WaitForCompactOptions::default())
            .unwrap();
    }

    /// Returns the bytes that a compaction of `file` into the last level reads there.
    fn overlapped_bytes(file: &LiveFile, files: &[LiveFile]) -> usize {
        files
            .iter()
            .filter(|below| below.level == LAST_LEVEL)
            .filter(|below| below.start_key <= file.end_key && file.start_key <= below.end_key)
            .map(|below| below.size)
            .sum()
    }

    #[test]
    fn a_few_distant_keys_do_not_cause_a_compaction_that_exceeds_the_plan() {
        let plan = DiskPlan::new(0);
        let mut options = state_family(&StoreMemory::new(64 * MIB, plan));
        options.create_if_missing(true);
        let dir = tempfile::tempdir().unwrap();
        let db = DB::open(&options, dir.path()).unwrap();

        // The last level gets 48 MiB, which is twice the planned size of a compaction.
        let mut noise = vec![0; MIB];
        rand::fill(&mut noise[..]);
        flush_rows(&db, 1..=48, &noise);
        db.compact_range(None::<&[u8]>, None::<&[u8]>);

        // The level above it gets a file. Then a file with the first and the last key arrives,
        // which overlaps nothing in that level. Every fourth file starts a compaction.
        for _ in 0..4 {
            flush_rows(&db, [0], b"small");
        }
        for _ in 0..4 {
            flush_rows(&db, [1, 48], b"small");
        }

        let files = db.live_files().unwrap();
        let largest = files
            .iter()
            .filter(|file| (1..LAST_LEVEL).contains(&file.level))
            .map(|file| overlapped_bytes(file, &files))
            .max()
            .expect("a level above the last one has files");
        assert!(largest as u64 <= plan.compaction_bytes(), "{largest} bytes");
    }
}
