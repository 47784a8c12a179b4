//! Deletes rows only once no replica uses them, since the halves of a split share one row prefix
//! (the number at the start of each of their keys).
//!
//! A replica leaves a prefix when it is dropped or gets a snapshot. If it was the last user, the
//! prefix is deleted as a whole. Otherwise a *sweep* deletes the rows of its actors, step by step.
//! A mark in the store records the pending sweep, so it restarts after a crash.
//!
//! A prefix gains a user only when an existing user splits. An unused row therefore stays unused,
//! and it is safe to decide from an outdated list of users.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use callboard_storage::{
    Error, ReplicaClock, StateBatch, StateDb, StateTable, StateView, keyspace,
};
use callboard_types::{ActorKey, GroupId, HashRange};
use tokio::sync::watch;

use super::group_state::AppliedState;
use super::range_view::visit_actors;
use crate::convert::{ReplicaPrefixes, ReplicaRecord, Storable};

/// The tables in which replicas share a prefix.
const SHARED_TABLES: [StateTable; 2] = [StateTable::State, StateTable::Reminder];
/// The maximum number of rows that one step of a sweep deletes.
const SWEEP_ROWS: usize = 4_096;
/// The total key size at which a step of a sweep ends early.
const SWEEP_BYTES: usize = 1 << 20;
/// The delay between steps, which leaves the store free for application writes.
const SWEEP_STEP_DELAY: Duration = Duration::from_millis(20);

/// Reads the latest record of each group that this node holds or has held.
pub fn records(view: &(impl StateView + ?Sized)) -> Result<Vec<(GroupId, ReplicaRecord)>, Error> {
    let rows = view.scan(StateTable::System, keyspace::pointers_range(), usize::MAX)?;
    rows.iter()
        .map(|(key, row)| Ok((keyspace::parse_pointer(key)?, ReplicaRecord::decode(row)?)))
        .collect()
}

/// Reads the replicas that splits have created and that the node has not opened yet.
pub fn forks(view: &(impl StateView + ?Sized)) -> Result<Vec<(GroupId, ReplicaRecord)>, Error> {
    let rows = view.scan(StateTable::System, keyspace::forks_range(), usize::MAX)?;
    rows.iter()
        .map(|(key, row)| Ok((keyspace::parse_fork(key)?, ReplicaRecord::decode(row)?)))
        .collect()
}

/// Returns all replicas that have rows.
///
/// `view` must be a point-in-time view, because a fork can turn into a record between two reads.
pub fn users(view: &dyn StateView) -> Result<Vec<(GroupId, ReplicaRecord)>, Error> {
    Ok(records(view)?
        .into_iter()
        .filter(|(_, record)| !record.dropped)
        .chain(forks(view)?)
        .collect())
}

/// Returns the clock of each replica, by which its values expire.
pub fn clocks(view: &dyn StateView) -> Result<Vec<ReplicaClock>, Error> {
    let read_clock = |(group, ReplicaRecord { prefixes, .. })| {
        let applied = AppliedState::read(view, prefixes.system)?;
        Ok(ReplicaClock {
            row_prefix: prefixes.data,
            range: applied.range(group),
            at: applied.clock,
        })
    };
    users(view)?.into_iter().map(read_clock).collect()
}

/// Estimates the mean size of a partition's values and reminders on this node, in bytes. Returns
/// `None` if the node has no partition, or a sweep is pending.
///
/// The rows of a half that has left this node stay in the files until a compaction, so that half
/// still counts as a partition. Otherwise a node that gives its partitions away would see the last
/// ones grow, and split them. The node that has received the half measures it exactly.
pub fn mean_bytes(view: &dyn StateView) -> Result<Option<u64>, Error> {
    let mut partitions = [records(view)?, forks(view)?].concat();
    partitions.retain(|(group, _)| matches!(group, GroupId::Partition(id) if id.holds_actors()));
    let prefixes: BTreeSet<_> = partitions
        .iter()
        .filter(|(_, record)| !record.dropped)
        .map(|(_, record)| record.prefixes.data)
        .collect();
    let replica_count = partitions
        .iter()
        .filter(|(_, record)| prefixes.contains(&record.prefixes.data))
        .count() as u64;

    let mut bytes = 0;
    for (row_prefix, table) in prefixes
        .into_iter()
        .flat_map(|row_prefix| SHARED_TABLES.map(|table| (row_prefix, table)))
    {
        bytes += view.stored_bytes(table, keyspace::prefix_range(row_prefix))?;
    }

    let is_swept = view
        .keys(StateTable::System, keyspace::sweeps_range(), 1)?
        .is_empty();
    Ok(bytes.checked_div(replica_count).filter(|_| is_swept))
}

/// Adds a sweep mark to the batch in which a replica leaves its prefixes. Call [`clear_unused`]
/// once the replica has stopped writing.
pub fn mark_for_sweep(batch: &mut StateBatch, vacated: ReplicaPrefixes) {
    batch.put(
        StateTable::System,
        keyspace::sweep(vacated.data, vacated.system),
        Bytes::new(),
    );
}

/// Deletes the tables of these prefixes that have no user any more. Pass only prefixes that a
/// replica has had: a snapshot that is being received has no user either, and would be deleted.
pub fn clear_unused(db: &dyn StateDb, vacated: ReplicaPrefixes) -> Result<(), Error> {
    let users = users(&*db.view()?)?;
    let is_unused = |table| {
        users
            .iter()
            .all(|(_, user)| user.prefixes.for_table(table) != vacated.for_table(table))
    };

    let mut batch = StateBatch::default();
    for table in StateTable::ALL
        .into_iter()
        .filter(|table| is_unused(*table))
    {
        batch.delete_range(table, keyspace::prefix_range(vacated.for_table(table)));
    }
    if is_unused(StateTable::State) {
        batch.delete(
            StateTable::System,
            keyspace::sweep(vacated.data, vacated.system),
        );
    }

    db.write(batch)
}

/// Sweeps the marked prefixes at the start, and after each of `changes`.
pub async fn run_sweeper(db: Arc<dyn StateDb>, mut changes: watch::Receiver<()>) {
    loop {
        if let Err(error) = sweep_all(&db).await {
            tracing::warn!(%error, "cannot delete the rows of a partition that has left this node");
        }
        if changes.changed().await.is_err() {
            return;
        }
    }
}

async fn sweep_all(db: &Arc<dyn StateDb>) -> Result<(), Error> {
    while let Some(mut sweep) = run_blocking(db, PrefixSweep::first).await? {
        while let Some(remaining) = run_blocking(db, move |db| sweep.step(db)).await? {
            sweep = remaining;
            tokio::time::sleep(SWEEP_STEP_DELAY).await;
        }
    }
    Ok(())
}

async fn run_blocking<T: Send + 'static>(
    db: &Arc<dyn StateDb>,
    work: impl FnOnce(&dyn StateDb) -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let db = db.clone();
    tokio::task::spawn_blocking(move || work(&*db))
        .await
        .map_err(|_| Error::Stopped)?
}

/// The remaining work of the sweep of one prefix.
struct PrefixSweep {
    /// The marks to delete when the sweep is complete.
    marks: Vec<Bytes>,
    /// The hash range of each user, or `None` for a user that owns all rows.
    used_ranges: Vec<Option<HashRange>>,
    unread: Vec<(StateTable, Range<Bytes>)>,
}

impl PrefixSweep {
    /// Prepares the sweep of the lowest marked prefix, if any.
    fn first(db: &dyn StateDb) -> Result<Option<Self>, Error> {
        let view = db.view()?;
        let mut marks = view.keys(StateTable::System, keyspace::sweeps_range(), usize::MAX)?;
        let Some(first_mark) = marks.first() else {
            return Ok(None);
        };
        let row_prefix = keyspace::parse_sweep(first_mark)?;
        marks.retain(|mark| keyspace::parse_sweep(mark).is_ok_and(|marked| marked == row_prefix));

        let mut used_ranges = Vec::new();
        for (group, user) in users(&*view)?
            .into_iter()
            .filter(|(_, user)| user.prefixes.data == row_prefix)
        {
            used_ranges.push(AppliedState::read(&*view, user.prefixes.system)?.range(group));
        }

        Ok(Some(Self {
            marks,
            used_ranges,
            unread: SHARED_TABLES
                .map(|table| (table, keyspace::prefix_range(row_prefix)))
                .into(),
        }))
    }

    /// Deletes the next batch of rows, or the marks if no rows remain. Returns `None` when the
    /// sweep is complete.
    fn step(mut self, db: &dyn StateDb) -> Result<Option<Self>, Error> {
        let mut batch = StateBatch::default();
        let Some((table, rows)) = self.unread.pop() else {
            self.marks
                .into_iter()
                .for_each(|mark| batch.delete(StateTable::System, mark));
            return db.write(batch).map(|()| None);
        };

        let is_unused = |actor: &ActorKey| {
            !self
                .used_ranges
                .iter()
                .any(|range| range.is_none_or(|range| range.contains(actor)))
        };
        let mut bytes = 0;
        let mut resume_key = None;
        visit_actors(
            &*db.view()?,
            table,
            rows.clone(),
            is_unused,
            &mut |key, _| {
                batch.delete(table, Bytes::copy_from_slice(key));
                bytes += key.len();
                resume_key = (batch.deletes.len() >= SWEEP_ROWS || bytes >= SWEEP_BYTES)
                    .then(|| keyspace::after(key));
                resume_key.is_none()
            },
        )?;

        self.unread
            .extend(resume_key.map(|resume_key| (table, resume_key..rows.end)));
        db.write(batch).map(|()| Some(self))
    }
}
