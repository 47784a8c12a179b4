//! Exports a group's whole state as a sequence of chunks, and installs such a sequence.
//!
//! Building a snapshot copies nothing: openraft only learns the id of the flushed state, up to
//! which the log may be purged. The rows are read when a replica needs them, from one consistent
//! view that also has the id of the last applied entry, so rows and log id always match. A chunk is
//! a stored record with a checksum; the last one has the number of all rows.
//!
//! The receiver checks everything. It stages the rows under a prefix that no replica uses
//! ([`stage`]). Only a snapshot that is complete, in order and of the promised log id becomes
//! [`StagedRows`], which the group can switch to. The rows of a broken snapshot are deleted; if the
//! node crashes before, the next start deletes them. A snapshot from another node is staged as a
//! whole before Raft gets it, since an install that Raft has begun must not fail.
//!
//! Absent on purpose: the transfer between nodes, which sends the chunks unchanged.
//!
//! See Ongaro's thesis, section 5.2, on snapshots of state machines that are on disk.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use callboard_storage::{Error, KeyValue, StateBatch, StateDb, StateTable, StateView, keyspace};
use callboard_types::GroupId;

use super::fork;
use super::group_state::{AppliedState, GroupState};
use super::range_view::RangeView;
use super::row_prefixes::RowPrefixes;
use super::shared_rows;
use crate::convert::{ReplicaPrefixes, ReplicaRecord, SnapshotChunk, Storable, corrupt};
use crate::type_config::{LogId, TypeConfig};

/// The size of keys and values at which a chunk is full. The sender has each chunk
/// in memory several times, so large rows go one by one.
const CHUNK_BYTES: usize = 128 << 10;
/// The size of a table is estimated from this many of its first bytes.
const SAMPLE_BYTES: u64 = 2 << 20;
/// The highest compression ratio that an estimate assumes. Sampled rows that are only in memory
/// would otherwise inflate the ratio.
const MAX_COMPRESSION: f64 = 32.0;

pub type GroupSnapshot = openraft::alias::SnapshotOf<TypeConfig, SnapshotChunks>;

/// The data of a snapshot: encoded chunks, in order; or rows that are staged here already.
pub enum SnapshotChunks {
    /// The rows of the store, which are read when the chunks are taken.
    Rows(RowChunks),
    /// Each item is one encoded chunk. The last chunk has the number of rows.
    Chunks(Box<dyn Iterator<Item = Result<Bytes, Error>> + Send>),
    /// A snapshot from another node, complete and checked.
    Staged(StagedRows),
}

impl SnapshotChunks {
    /// Wraps encoded chunks. They are read only when the snapshot is sent or staged.
    pub fn new(chunks: impl Iterator<Item = Result<Bytes, Error>> + Send + 'static) -> Self {
        Self::Chunks(Box::new(chunks))
    }

    /// Returns an empty sequence, for a snapshot of which only the metadata is used.
    pub fn empty() -> Self {
        Self::new(std::iter::empty())
    }

    /// Estimates the size of the chunks that are still to be read from the store. Blocks.
    ///
    /// # Errors
    ///
    /// The store cannot be read.
    pub fn estimate_bytes(&self) -> Result<u64, Error> {
        match self {
            SnapshotChunks::Rows(rows) => rows
                .unread
                .iter()
                .map(|(table, range)| rows.estimate_bytes(*table, range))
                .sum(),
            SnapshotChunks::Chunks(_) | SnapshotChunks::Staged(_) => Ok(0),
        }
    }
}

impl Iterator for SnapshotChunks {
    type Item = Result<Bytes, Error>;

    /// Returns the next encoded chunk. Staged rows yield none: they are never sent to another node,
    /// since an export reads the state.
    fn next(&mut self) -> Option<Self::Item> {
        match self {
            SnapshotChunks::Rows(rows) => rows.next(),
            SnapshotChunks::Chunks(chunks) => chunks.next(),
            SnapshotChunks::Staged(_) => None,
        }
    }
}

/// The rows of a whole snapshot, on disk under a prefix that no record refers to. Deleted on drop,
/// unless the group has switched to them.
pub struct StagedRows {
    db: Arc<dyn StateDb>,
    row_prefix: u64,
    applied: AppliedState,
    switched: bool,
}

impl StagedRows {
    /// Returns the log id of the partition's latest split.
    pub fn last_split(&self) -> Result<Option<LogId>, Error> {
        fork::last_split(&*self.db, self.row_prefix)
    }
}

impl Drop for StagedRows {
    fn drop(&mut self) {
        if !self.switched
            && let Err(error) = clear(&*self.db, self.row_prefix)
        {
            tracing::warn!(
                %error,
                "could not delete the rows of an unused snapshot; the next start deletes them"
            );
        }
    }
}

/// Writes a snapshot under a fresh prefix and checks that it has the `expected` log id. Blocks. An
/// invalid snapshot leaves no rows.
pub fn stage(
    db: Arc<dyn StateDb>,
    row_prefixes: &RowPrefixes,
    expected: Option<LogId>,
    chunks: impl Iterator<Item = Result<Bytes, Error>>,
) -> Result<StagedRows, Error> {
    let row_prefix = row_prefixes.allocate()?;
    let mut staged = StagedRows {
        db,
        row_prefix,
        applied: AppliedState::default(),
        switched: false,
    };
    receive(&*staged.db, row_prefix, chunks)?;

    staged.applied = AppliedState::read(&*staged.db, row_prefix)?;
    if staged.applied.last != expected {
        let found = staged.applied.index();
        let expected = expected.map(|id| id.index);
        return Err(corrupt(
            "snapshot",
            format!("its rows are of log index {found:?} instead of {expected:?}"),
        ));
    }

    staged.db.flush()?;
    Ok(staged)
}

/// An exported state: the last applied entry, and the rows.
pub struct SnapshotExport {
    pub applied: AppliedState,
    pub chunks: SnapshotChunks,
}

/// Exports a point-in-time view of a group's state. The rows are read when the chunks are taken.
///
/// # Errors
///
/// The store cannot be read. A later failure is an item of the chunks.
pub fn export(
    db: &dyn StateDb,
    group: GroupId,
    prefixes: ReplicaPrefixes,
) -> Result<SnapshotExport, Error> {
    let view = db.view()?;
    let applied = AppliedState::read(&*view, prefixes.system)?;
    let chunks = SnapshotChunks::Rows(RowChunks::new(
        RangeView::new(view, applied.range(group)),
        prefixes,
    ));
    Ok(SnapshotExport { applied, chunks })
}

/// The rows of a group at one moment, as chunks.
pub struct RowChunks {
    view: RangeView<Box<dyn StateView>>,
    /// The part of each table that is still to be read.
    unread: VecDeque<(StateTable, Range<Bytes>)>,
    row_count: u64,
    ended: bool,
}

impl RowChunks {
    fn new(view: RangeView<Box<dyn StateView>>, prefixes: ReplicaPrefixes) -> Self {
        let unread = StateTable::ALL
            .into_iter()
            .map(|table| (table, keyspace::prefix_range(prefixes.for_table(table))));
        Self {
            view,
            unread: unread.collect(),
            row_count: 0,
            ended: false,
        }
    }

    /// Estimates the size of `range` by measuring its first rows and extrapolating from the size on
    /// disk. Measuring all rows would read the table twice.
    fn estimate_bytes(&self, table: StateTable, range: &Range<Bytes>) -> Result<u64, Error> {
        let mut sampled_bytes = 0;
        let mut sample_end = None;
        self.view.visit(table, range.clone(), &mut |key, value| {
            sampled_bytes += (key.len() + value.len()) as u64;
            sample_end = (sampled_bytes >= SAMPLE_BYTES).then(|| keyspace::after(key));
            sample_end.is_none()
        })?;
        let Some(sample_end) = sample_end else {
            return Ok(sampled_bytes);
        };

        let sample_on_disk = self
            .view
            .stored_bytes(table, range.start.clone()..sample_end.clone())?;
        let rest_on_disk = self
            .view
            .stored_bytes(table, sample_end..range.end.clone())?;
        let compression =
            (sampled_bytes as f64 / sample_on_disk.max(1) as f64).min(MAX_COMPRESSION);
        Ok(sampled_bytes + (rest_on_disk as f64 * compression) as u64)
    }

    /// Reads the next rows of the first table that has any.
    fn read_rows(&mut self) -> Result<Option<(StateTable, Vec<KeyValue>)>, Error> {
        while let Some((table, range)) = self.unread.front_mut() {
            let mut rows = Vec::new();
            let mut bytes = 0;
            self.view.visit(*table, range.clone(), &mut |key, value| {
                bytes += key.len() + value.len();
                rows.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
                bytes < CHUNK_BYTES
            })?;

            match rows.last() {
                Some((key, _)) => {
                    range.start = keyspace::after(key);
                    return Ok(Some((*table, rows)));
                }
                None => drop(self.unread.pop_front()),
            }
        }
        Ok(None)
    }

    /// Builds the next chunk, with the row prefix stripped from its keys.
    fn next_chunk(&mut self) -> Result<SnapshotChunk, Error> {
        let Some((table, mut rows)) = self.read_rows()? else {
            self.ended = true;
            return Ok(SnapshotChunk::End {
                rows: self.row_count,
            });
        };

        self.row_count += rows.len() as u64;
        for (key, _) in &mut rows {
            let (_, suffix) = keyspace::split_prefix(key)?;
            *key = key.slice_ref(suffix);
        }
        Ok(SnapshotChunk::Rows { table, rows })
    }
}

impl Iterator for RowChunks {
    type Item = Result<Bytes, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.ended {
            return None;
        }

        let chunk = self.next_chunk();
        self.ended |= chunk.is_err();
        Some(chunk.map(|chunk| chunk.encode()))
    }
}

/// Makes a staged snapshot the state of a group. Blocks.
///
/// This order makes it safe: the rows are on disk before any record refers to them, the switch is
/// on disk before this returns, and the former rows are deleted last. The caller then reads the
/// header of the new rows.
pub fn install(state: &GroupState, mut staged: StagedRows) -> Result<(), Error> {
    let db = staged.db.clone();
    let row_prefix = staged.row_prefix;
    let old_prefixes = state.prefixes();
    let record = ReplicaRecord {
        replica: state.replica,
        prefixes: ReplicaPrefixes::single(row_prefix),
        dropped: false,
    };

    // A replica that is dropped meanwhile must not come back.
    state.while_held(|| {
        let mut switch = StateBatch::default();
        switch.put(
            StateTable::System,
            keyspace::pointer(state.group),
            record.encode(),
        );
        shared_rows::mark_for_sweep(&mut switch, old_prefixes);
        db.write(switch)?;
        db.flush()?;
        state.switch_to_snapshot(row_prefix, staged.applied.clone());
        Ok(())
    })?;

    staged.switched = true;
    shared_rows::clear_unused(&*db, old_prefixes)
}

/// Deletes every row under a prefix that no record refers to.
fn clear(db: &dyn StateDb, row_prefix: u64) -> Result<(), Error> {
    let mut batch = StateBatch::default();
    delete_rows(&mut batch, row_prefix);
    db.write(batch)
}

/// Adds the deletion of every row under a prefix to a batch.
pub fn delete_rows(batch: &mut StateBatch, row_prefix: u64) {
    for table in StateTable::ALL {
        batch.delete_range(table, keyspace::prefix_range(row_prefix));
    }
}

/// Writes the rows of `chunks` under `row_prefix`, which must be unused. Blocks, and does not
/// flush.
///
/// # Errors
///
/// [`Error::Corrupt`]: a chunk is corrupt, missing or out of order. Or the store cannot be written.
/// Rows may be left behind: the caller deletes them.
pub fn receive(
    db: &dyn StateDb,
    row_prefix: u64,
    chunks: impl Iterator<Item = Result<Bytes, Error>>,
) -> Result<(), Error> {
    let mut rows = ReceivedRows {
        chunks,
        row_prefix,
        table: None,
        pending: VecDeque::new(),
        row_count: 0,
        ended: false,
    };

    for table in StateTable::ALL {
        let mut table_rows = std::iter::from_fn(|| rows.next_in_table(table).transpose());
        db.ingest(table, &mut table_rows)?;
    }
    rows.finish()
}

/// The rows of a snapshot, table by table.
struct ReceivedRows<C> {
    chunks: C,
    row_prefix: u64,
    /// The table of `pending`.
    table: Option<StateTable>,
    pending: VecDeque<KeyValue>,
    row_count: u64,
    ended: bool,
}

impl<C: Iterator<Item = Result<Bytes, Error>>> ReceivedRows<C> {
    /// Returns the next row, if it belongs to `table`.
    fn next_in_table(&mut self, table: StateTable) -> Result<Option<KeyValue>, Error> {
        while self.pending.is_empty() && !self.ended {
            self.read_chunk()?;
        }

        if self.table != Some(table) {
            return Ok(None);
        }
        let Some((key, value)) = self.pending.pop_front() else {
            return Ok(None);
        };

        self.row_count += 1;
        Ok(Some((keyspace::join_prefix(self.row_prefix, &key), value)))
    }

    fn read_chunk(&mut self) -> Result<(), Error> {
        let Some(chunk) = self.chunks.next() else {
            return Err(corrupt("snapshot", "its last chunk is missing"));
        };

        match SnapshotChunk::decode(&chunk?)? {
            SnapshotChunk::Rows { table, rows } => {
                if self.table.is_some_and(|previous| previous > table) {
                    return Err(corrupt("snapshot", "its tables are out of order"));
                }
                self.table = Some(table);
                self.pending = rows.into();
                self.check_order()
            }
            SnapshotChunk::End { rows } if rows == self.row_count => {
                self.ended = true;
                Ok(())
            }
            SnapshotChunk::End { rows } => Err(corrupt(
                "snapshot",
                format!("{} rows arrived of {rows}", self.row_count),
            )),
        }
    }

    /// Checks that the keys within the current chunk ascend. The store checks the order between
    /// chunks.
    fn check_order(&self) -> Result<(), Error> {
        let mut adjacent_rows = self.pending.iter().zip(self.pending.iter().skip(1));
        if adjacent_rows.all(|((first, _), (second, _))| first < second) {
            Ok(())
        } else {
            Err(corrupt("snapshot", "its rows are out of order"))
        }
    }

    /// Reads up to the end marker, and fails if any rows are left over.
    fn finish(mut self) -> Result<(), Error> {
        while self.pending.is_empty() && !self.ended {
            self.read_chunk()?;
        }

        if self.pending.is_empty() {
            Ok(())
        } else {
            Err(corrupt("snapshot", "its tables are out of order"))
        }
    }
}
