//! Reclaims the disk space of deleted rows.
//!
//! A deleted range frees its bytes only when a compaction meets it, and RocksDB compacts only while
//! it gets writes. So a store that has just worked off a large backlog would keep it for as long as
//! it is idle. The store records the deleted ranges of shards (the parts of a pub/sub topic, each
//! stored like an actor), and compacts them when they have enough bytes on disk. A restart forgets
//! them.
//!
//! A node that is short of disk space gets no writes either. It compacts whole column families
//! ([`compact_family`]).
//!
//! See the page "Manual Compaction" of RocksDB's wiki.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use callboard_types::is_topic_namespace;
use parking_lot::Mutex;
use rocksdb::{BottommostLevelCompaction, ColumnFamily, CompactOptions, DB, ReadOptions};

use crate::{CompactionSpace, keyspace};

/// The total bytes on disk at or above which the deleted ranges are compacted.
const MIN_TOTAL_BYTES: u64 = 32 << 20;
/// The minimum size of a range to compact. A smaller one is left to RocksDB's own compactions.
const MIN_RANGE_BYTES: u64 = 256 << 10;
/// The maximum number of recorded ranges. Beyond that, some are left to the compactions of RocksDB.
const MAX_RANGES: usize = 4_096;
/// The approximate number of files in one step of [`compact_family`].
const FILES_PER_STEP: usize = 8;

/// One kind of rows of one shard: the shard's first key, and the letter with which the keys of that
/// kind begin.
type ShardRowKind = (Bytes, Option<char>);

/// The deleted ranges of shards that may still be on disk.
#[derive(Default)]
pub struct DeletedRanges {
    ranges: Mutex<BTreeMap<ShardRowKind, Range<Bytes>>>,
}

impl DeletedRanges {
    /// Records a deleted range of state rows, if it belongs to a shard.
    pub fn record(&self, range: &Range<Bytes>) {
        let Ok((row_prefix, shard, key)) = keyspace::parse_actor_state(&range.start) else {
            return;
        };
        if !is_topic_namespace(&shard.namespace) {
            return;
        }

        let row_kind = (
            keyspace::actor_range(row_prefix, &shard).start,
            key.chars().next(),
        );
        let mut ranges = self.ranges.lock();
        if ranges.len() >= MAX_RANGES && !ranges.contains_key(&row_kind) {
            ranges.pop_first();
        }

        let merged = ranges.entry(row_kind).or_insert_with(|| range.clone());
        let start = merged.start.clone().min(range.start.clone());
        let end = merged.end.clone().max(range.end.clone());
        *merged = start..end;
    }

    /// Compacts the recorded ranges if that is worth it. It blocks until the files are replaced.
    pub fn compact(&self, db: &DB, family: &ColumnFamily) {
        let recorded = self.ranges.lock().clone();
        let size = |range: &Range<Bytes>| bytes_in_files(db, family, range);
        let sizes: Vec<u64> = recorded.values().map(size).collect();
        if sizes.iter().sum::<u64>() < MIN_TOTAL_BYTES {
            return;
        }

        // Forget the ranges that are handled now. One that has grown meanwhile stays for the next
        // time.
        self.ranges
            .lock()
            .retain(|row_kind, range| recorded.get(row_kind) != Some(&*range));

        let large_ranges = recorded
            .values()
            .zip(sizes)
            .filter(|(_, size)| *size >= MIN_RANGE_BYTES);
        for (range, _) in large_ranges {
            db.compact_range_cf(family, Some(&range.start), Some(&range.end));
        }
    }
}

/// Estimates how many bytes the keys of `range` take in the files of a column family.
pub fn bytes_in_files(db: &DB, family: &ColumnFamily, range: &Range<Bytes>) -> u64 {
    db.get_approximate_sizes_cf(family, &[rocksdb::Range::new(&range.start, &range.end)])
        .into_iter()
        .sum()
}

/// Merges all levels of a column family into the last one, which drops deleted and replaced rows.
/// It works in steps, and ends early if `should_continue` returns `false`. `last_level` says
/// whether files without such rows are written again, too.
///
/// RocksDB reports no error here. A step that fails leaves the old files.
pub fn compact_family(
    db: &DB,
    name: &str,
    last_level: BottommostLevelCompaction,
    space: CompactionSpace,
    should_continue: &dyn Fn() -> bool,
) {
    let Some(family) = db
        .cf_handle(name)
        .filter(|family| compaction_fits(db, family, space, should_continue))
    else {
        return;
    };

    let files = db
        .live_files()
        .unwrap_or_default()
        .into_iter()
        .filter(|file| file.column_family_name == name);
    let mut ends: Vec<Vec<u8>> = files.filter_map(|file| file.end_key).collect();
    ends.sort();

    let mut options = CompactOptions::default();
    options.set_bottommost_level_compaction(last_level);

    // The first step has no lower bound, and the last one no upper bound.
    let step_ends = ends.iter().skip(FILES_PER_STEP).step_by(FILES_PER_STEP);
    let mut start = None;
    for end in step_ends.map(Some).chain([None]) {
        if !should_continue() {
            return;
        }
        db.compact_range_cf_opt(family, start, end, &options);
        start = end;
    }
}

/// Estimates how many bytes the next compaction of level 0 writes: that level, the rows that are
/// not flushed yet, and the level below. No option of RocksDB limits this compaction. Under load we
/// measured seven times the planned size.
pub fn next_compaction_bytes(db: &DB, family: &ColumnFamily) -> u64 {
    let int_property = |name: &str| {
        db.property_int_value_cf(family, name)
            .ok()
            .flatten()
            .unwrap_or(0)
    };
    let base_level = int_property("rocksdb.base-level");

    // After its header, the table has a line for each level: its number, its files, and their MiB.
    let table = db
        .property_value_cf(family, "rocksdb.levelstats")
        .ok()
        .flatten()
        .unwrap_or_default();
    let merged_mib = |line: &str| {
        let mut cells = line
            .split_whitespace()
            .map_while(|cell| cell.parse::<u64>().ok());
        cells
            .next()
            .filter(|level| [0, base_level].contains(level))?;
        cells.nth(1)
    };

    let merged_bytes = table.lines().filter_map(merged_mib).sum::<u64>() << 20;
    merged_bytes + int_property("rocksdb.cur-size-all-mem-tables")
}

/// The size of the files of a column family.
pub fn total_file_bytes(db: &DB, family: &ColumnFamily) -> u64 {
    db.property_int_value_cf(family, "rocksdb.live-sst-files-size")
        .ok()
        .flatten()
        .unwrap_or(0)
}

/// Whether the largest step of a compaction is expected to fit on the disk.
///
/// A compaction writes only live rows. If the step would not fit with all its rows, this function
/// adds up the live ones, and assumes that they make up the same fraction of each file.
fn compaction_fits(
    db: &DB,
    family: &ColumnFamily,
    space: CompactionSpace,
    should_continue: &dyn Fn() -> bool,
) -> bool {
    let on_disk = total_file_bytes(db, family);
    let step_bytes =
        next_compaction_bytes(db, family).max(space.plan.compaction_bytes().min(on_disk));
    let usable = space.free / 4 * 3;
    if step_bytes <= usable {
        return true;
    }

    // The step fits if at most the fraction `usable / step_bytes` of the data is live.
    let mut live_budget =
        u128::from(on_disk.max(step_bytes)) * u128::from(usable) / u128::from(step_bytes);
    let mut options = ReadOptions::default();
    options.fill_cache(false);
    let mut rows = db.raw_iterator_cf_opt(family, options);
    rows.seek_to_first();

    while let Some((key, value)) = rows.item() {
        let Some(remaining) = live_budget
            .checked_sub((key.len() + value.len()) as u128)
            .filter(|_| should_continue())
        else {
            return false;
        };
        live_budget = remaining;
        rows.next();
    }
    rows.status().is_ok()
}

/// Stops or resumes RocksDB's own compactions of these column families.
pub fn set_compactions_paused(db: &DB, names: &[&str], is_paused: bool) {
    let option = [(
        "disable_auto_compactions",
        if is_paused { "true" } else { "false" },
    )];
    for family in names.iter().filter_map(|name| db.cf_handle(name)) {
        if let Err(error) = db.set_options_cf(family, &option) {
            tracing::warn!(%error, "the compactions of a store cannot be switched on or off");
        }
    }
}
