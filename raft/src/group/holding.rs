//! Adds and drops this node's replicas, and records which ones it holds or has held.
//!
//! A replica is recorded on disk before it can vote, and before it is dropped. The record of a
//! dropped replica stays, marked as dropped: the node has forgotten how that replica voted, so its
//! id must never respond again, even if an old table names it. The replica ids of a group rise with
//! each placement, so one record per group is enough.
//!
//! To drop a replica, the node marks its record, ends its Raft, deletes its log, and then its rows.
//! If the node crashes in between, the next start finishes this, and does not open marked replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use callboard_machine::meta::MetaState;
use callboard_storage::{
    Error, LogWrite, StateBatch, StateDb, StateTable, StateView, StorePair, keyspace,
};
use callboard_types::{GroupId, ReplicaId};

use super::inner::GroupsInner;
use super::replica::GroupReplica;
use crate::convert::{ReplicaPrefixes, ReplicaRecord, Storable};
use crate::error::{HoldError, StartError};
use crate::state::group_state::AppliedState;
use crate::state::meta_copy::{self, MetaCopy};
use crate::state::registry_copy;
use crate::state::row_prefixes::RowPrefixes;
use crate::state::shared_rows;

/// The record of every group that this node has, or had, a replica of.
pub struct ReplicaHoldings {
    records: BTreeMap<GroupId, ReplicaRecord>,
}

impl ReplicaHoldings {
    fn read(view: &(impl StateView + ?Sized)) -> Result<Self, Error> {
        Ok(Self {
            records: shared_rows::records(view)?.into_iter().collect(),
        })
    }

    /// The replicas that are to be opened.
    pub fn held(&self) -> BTreeMap<GroupId, ReplicaRecord> {
        let held = self.records.iter().filter(|(_, record)| !record.dropped);
        held.map(|(group, record)| (*group, *record)).collect()
    }

    fn dropped(&self) -> impl Iterator<Item = GroupId> {
        self.records
            .iter()
            .filter(|(_, record)| record.dropped)
            .map(|(group, _)| *group)
    }
}

/// Returns the groups that a node with this state store holds a replica of.
///
/// # Errors
///
/// The store cannot be read.
pub fn held_groups(state: &dyn StateDb) -> Result<BTreeSet<GroupId>, Error> {
    Ok(ReplicaHoldings::read(state)?.held().into_keys().collect())
}

/// The contents of the stores before any replica is opened.
pub struct PreparedStores {
    pub holdings: ReplicaHoldings,
    pub row_prefixes: Arc<RowPrefixes>,
    pub meta_copy: MetaCopy,
    pub meta_state: MetaState,
}

/// Reads what the node holds, finishes drops that a crash interrupted, and deletes rows that no
/// record refers to. Blocks.
pub fn prepare(stores: &StorePair) -> Result<PreparedStores, StartError> {
    // After this flush, everything that is read below is on disk.
    stores.state.flush()?;

    let holdings = ReplicaHoldings::read(&*stores.state)?;
    let logs = stores.log.groups()?;
    if let Some(group) = logs
        .iter()
        .find(|group| !holdings.records.contains_key(group))
    {
        return Err(StartError::Quarantined(format!(
            "there is a log of {group}, but no record of a replica"
        )));
    }

    let leftover_logs: Vec<_> = holdings
        .dropped()
        .filter(|group| logs.contains(group))
        .collect();
    if !leftover_logs.is_empty() {
        // No writer of the log is running yet.
        let removals: Vec<_> = leftover_logs
            .into_iter()
            .map(|group| (group, LogWrite::RemoveGroup))
            .collect();
        stores.log.commit(&removals)?;
    }

    let copy_prefixes = [
        meta_copy::row_prefix(&*stores.state)?,
        registry_copy::row_prefix(&*stores.state)?,
    ];
    // Clear the rows under each prefix that belongs neither to a copy nor to a replica.
    let users = shared_rows::users(&*stores.state)?;
    for row_prefix in keyspace::row_prefixes(&*stores.state)? {
        if !copy_prefixes.contains(&Some(row_prefix))
            && users
                .iter()
                .all(|(_, user)| user.prefixes.system != row_prefix)
        {
            shared_rows::clear_unused(&*stores.state, ReplicaPrefixes::single(row_prefix))?;
        }
    }

    let row_prefixes = Arc::new(RowPrefixes::open(stores.state.clone())?);
    let (meta_copy, meta_state) = MetaCopy::open(&*stores.state)?;
    Ok(PreparedStores {
        holdings,
        row_prefixes,
        meta_copy,
        meta_state,
    })
}

/// Adds an empty replica with an id that was never used here, and opens it.
pub async fn hold(
    inner: &GroupsInner,
    group: GroupId,
    replica: ReplicaId,
) -> Result<(), HoldError> {
    let mut holdings = inner.holdings.lock().await;
    match holdings.records.get(&group) {
        Some(held) if !held.dropped && held.replica == replica.0 => return Ok(()),
        Some(held) if !held.dropped => {
            return Err(HoldError::Taken {
                group,
                held: ReplicaId(held.replica),
            });
        }
        Some(dropped) if dropped.replica >= replica.0 => {
            return Err(HoldError::Used { group, replica });
        }
        Some(_) | None => {}
    }

    let db = inner.stores.state.clone();
    let awaits_split =
        tokio::task::spawn_blocking(move || comes_by_split(&*db.view()?, group, replica));
    if awaits_split
        .await
        .unwrap_or(Err(Error::Stopped))
        .map_err(StartError::from)?
    {
        return Err(HoldError::AwaitsSplit(group));
    }

    create(inner, &mut holdings, group, replica.0).await?;
    Ok(())
}

/// Whether a replica here may still split into this one. An empty replica must not take its place:
/// the rows of the child are safe only because all replicas of the parent that have stored the
/// split also make the child.
fn comes_by_split(view: &dyn StateView, group: GroupId, replica: ReplicaId) -> Result<bool, Error> {
    let GroupId::Partition(child) = group else {
        return Ok(false);
    };

    for (other, user) in shared_rows::users(view)? {
        // Replicas of different groups have the same id only if one has split from the other.
        let is_related = user.replica == replica.0 && other != GroupId::Meta && other <= group;
        if is_related
            && AppliedState::read(view, user.prefixes.system)?
                .range(other)
                .is_none_or(|range| range.covers(child))
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Makes a fork (the child's rows that a split has written) a replica of this node, on disk, or
/// discards it. It is discarded if the parent's replica was not a member at the time of the split,
/// or if the node has had a replica of the child since. Returns whether the caller must open it.
pub async fn adopt_fork(
    inner: &GroupsInner,
    holdings: &mut ReplicaHoldings,
    group: GroupId,
    fork: ReplicaRecord,
) -> Result<bool, StartError> {
    let is_new = holdings
        .records
        .get(&group)
        .is_none_or(|existing| existing.dropped && existing.replica < fork.replica);

    let db = inner.stores.state.clone();
    let task = tokio::task::spawn_blocking(move || {
        let members = AppliedState::read(&*db, fork.prefixes.system)?.membership;
        let is_adopted = is_new && members.membership().get_node(&fork.replica).is_some();

        let mut batch = StateBatch::default();
        batch.delete(
            StateTable::System,
            keyspace::fork(group, fork.prefixes.system),
        );
        if is_adopted {
            write_record(&*db, batch, group, fork)?;
        } else {
            shared_rows::mark_for_sweep(&mut batch, fork.prefixes);
            db.write(batch)?;
            shared_rows::clear_unused(&*db, fork.prefixes)?;
        }
        Ok::<_, Error>(is_adopted)
    });

    let is_adopted = task.await.map_err(|_| Error::Stopped)??;
    if is_adopted {
        holdings.records.insert(group, fork);
    } else {
        inner.stores.row_prefixes.notify_change();
    }
    Ok(is_adopted)
}

/// Returns the local replica of `group`, creating it if there is none.
pub async fn get_or_create_replica(
    inner: &GroupsInner,
    group: GroupId,
    replica: ReplicaId,
) -> Result<Arc<GroupReplica>, StartError> {
    if let Some(held) = inner.replica(group) {
        return Ok(held);
    }
    let mut holdings = inner.holdings.lock().await;
    create(inner, &mut holdings, group, replica.0).await
}

/// Records on disk that the node holds the replica, before the replica can vote.
async fn create(
    inner: &GroupsInner,
    holdings: &mut ReplicaHoldings,
    group: GroupId,
    replica: u64,
) -> Result<Arc<GroupReplica>, StartError> {
    let db = inner.stores.state.clone();
    let row_prefixes = inner.stores.row_prefixes.clone();
    let create = tokio::task::spawn_blocking(move || {
        let prefixes = ReplicaPrefixes::single(row_prefixes.allocate()?);
        let record = ReplicaRecord {
            replica,
            prefixes,
            dropped: false,
        };
        write_record(&*db, StateBatch::default(), group, record)?;
        Ok::<_, Error>(record)
    });
    let record = create.await.map_err(|_| Error::Stopped)??;

    holdings.records.insert(group, record);
    // An earlier replica of the group may have left a log, which this replica must not use.
    inner
        .stores
        .log
        .writer
        .write(group, LogWrite::RemoveGroup)
        .await?;
    inner.open_replica(group, record).await
}

/// Drops the replica for good.
pub async fn drop_replica(
    inner: &GroupsInner,
    group: GroupId,
    replica: ReplicaId,
) -> Result<(), HoldError> {
    let mut holdings = inner.holdings.lock().await;
    let Some(record) = holdings.records.get(&group).copied() else {
        return Ok(());
    };
    if record.dropped || record.replica != replica.0 {
        return Ok(());
    }

    if group == GroupId::Meta {
        inner.save_meta_copy().map_err(StartError::from)?;
    }

    // No flush may run meanwhile: its purge would write to the log that is removed here.
    let _flush_guard = inner.flusher.round_lock.lock().await;
    let held = inner.replica(group);
    if let Some(held) = &held {
        // Once the record is marked as dropped, a snapshot that Raft installs is refused, which
        // stops the replica. Flag it as leaving first, so that this stop is expected.
        held.mark_leaving();
    }

    let record = mark_dropped(inner, group, held.as_ref(), record).await?;
    holdings.records.insert(group, record);
    if let Some(held) = &held {
        inner.forget_replica(held);
        held.leave().await;
    }

    inner
        .stores
        .log
        .writer
        .write(group, LogWrite::RemoveGroup)
        .await
        .map_err(StartError::from)?;

    let db = inner.stores.state.clone();
    // The marked record has the last row prefixes. Before the mark, a received snapshot may have
    // changed them.
    let clear =
        tokio::task::spawn_blocking(move || shared_rows::clear_unused(&*db, record.prefixes));
    clear
        .await
        .map_err(|_| StartError::Storage(Error::Stopped))?
        .map_err(StartError::from)?;
    inner.stores.row_prefixes.notify_change();
    Ok(())
}

/// Durably marks the replica as dropped, and returns its record with the final row prefixes.
async fn mark_dropped(
    inner: &GroupsInner,
    group: GroupId,
    held: Option<&Arc<GroupReplica>>,
    record: ReplicaRecord,
) -> Result<ReplicaRecord, StartError> {
    let db = inner.stores.state.clone();
    let state = held.map(|held| held.state.clone());
    let mut marked = ReplicaRecord {
        dropped: true,
        ..record
    };

    let mark = tokio::task::spawn_blocking(move || {
        let mut write_dropped = |prefixes| {
            let mut batch = StateBatch::default();
            shared_rows::mark_for_sweep(&mut batch, prefixes);
            marked.prefixes = prefixes;
            write_record(&*db, batch, group, marked)
        };
        match state {
            None => write_dropped(record.prefixes)?,
            Some(state) => state.leave(|| write_dropped(state.prefixes()))?,
        }
        Ok::<_, Error>(marked)
    });
    Ok(mark.await.map_err(|_| Error::Stopped)??)
}

/// Writes a record together with `batch`, and flushes it to disk.
fn write_record(
    db: &dyn StateDb,
    mut batch: StateBatch,
    group: GroupId,
    record: ReplicaRecord,
) -> Result<(), Error> {
    batch.put(
        StateTable::System,
        keyspace::pointer(group),
        record.encode(),
    );
    db.write(batch)?;
    db.flush()
}
