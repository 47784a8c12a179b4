//! Which replicas this node holds, which it has held, and how one is added and dropped.
//!
//! A replica is recorded on disk before it can vote, and before it is dropped. The record of a dropped replica stays,
//! marked as dropped: the node has forgotten how that replica voted, so its id must never answer again, even if an old
//! table names it. The replica ids of a group rise with each placement, so one record per group is enough.
//!
//! To drop a replica, the node marks its record, ends its Raft, deletes its log, and then its rows. If the node crashes
//! in between, the next start finishes this, and does not open marked replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use callboard_machine::meta::MetaState;
use callboard_storage::{Error, LogWrite, StateBatch, StateDb, StateTable, StateView, StorePair, keyspace};
use callboard_types::{GroupId, ReplicaId};

use super::inner::GroupsInner;
use super::replica::GroupReplica;
use crate::convert::{ReplicaRecord, Storable};
use crate::error::{HoldError, StartError};
use crate::state::meta_copy::{self, MetaCopy};
use crate::state::registry_copy;
use crate::state::row_prefixes::RowPrefixes;
use crate::state::snapshot;

/// The record of every group that this node has, or had, a replica of.
pub struct ReplicaHoldings {
    records: BTreeMap<GroupId, ReplicaRecord>,
}

impl ReplicaHoldings {
    fn read(view: &(impl StateView + ?Sized)) -> Result<Self, Error> {
        let rows = view.scan(StateTable::System, keyspace::pointers_range(), usize::MAX)?;
        let rows = rows.iter().map(|(key, row)| Ok((keyspace::parse_pointer(key)?, ReplicaRecord::decode(row)?)));
        Ok(Self { records: rows.collect::<Result<_, Error>>()? })
    }

    /// The replicas that are to be opened.
    pub fn held(&self) -> BTreeMap<GroupId, ReplicaRecord> {
        let held = self.records.iter().filter(|(_, record)| !record.dropped);
        held.map(|(group, record)| (*group, *record)).collect()
    }

    fn dropped(&self) -> impl Iterator<Item = GroupId> {
        self.records.iter().filter(|(_, record)| record.dropped).map(|(group, _)| *group)
    }
}

/// The groups that a node with this state store holds a replica of.
///
/// # Errors
///
/// The store cannot be read.
pub fn held_groups(view: &(impl StateView + ?Sized)) -> Result<BTreeSet<GroupId>, Error> {
    Ok(ReplicaHoldings::read(view)?.held().into_keys().collect())
}

/// What the stores contain before any replica is opened.
pub struct PreparedStores {
    pub holdings: ReplicaHoldings,
    pub row_prefixes: Arc<RowPrefixes>,
    pub meta_copy: MetaCopy,
    pub meta_state: MetaState,
}

/// Reads what the node holds, finishes drops that a crash interrupted, and deletes rows that no record refers to.
/// Blocks.
pub fn prepare(stores: &StorePair) -> Result<PreparedStores, StartError> {
    // After this flush, everything that is read below is on disk.
    stores.state.flush()?;
    let holdings = ReplicaHoldings::read(&*stores.state)?;
    let held = holdings.held();
    let logs = stores.log.groups()?;
    if let Some(group) = logs.iter().find(|group| !holdings.records.contains_key(group)) {
        return Err(StartError::Quarantined(format!("there is a log of {group}, but no record of a replica")));
    }
    let left: Vec<_> = holdings.dropped().filter(|group| logs.contains(group)).collect();
    if !left.is_empty() {
        // No writer of the log is running yet.
        stores.log.commit(&left.into_iter().map(|group| (group, LogWrite::RemoveGroup)).collect::<Vec<_>>())?;
    }
    let copies = [meta_copy::row_prefix(&*stores.state)?, registry_copy::row_prefix(&*stores.state)?];
    for row_prefix in keyspace::row_prefixes(&*stores.state)? {
        if !copies.contains(&Some(row_prefix)) && held.values().all(|record| record.row_prefix != row_prefix) {
            tracing::info!(row_prefix, "deleting rows that belong to no replica");
            snapshot::clear(&*stores.state, row_prefix)?;
        }
    }
    let row_prefixes = Arc::new(RowPrefixes::open(stores.state.clone())?);
    let (meta_copy, meta_state) = MetaCopy::open(&*stores.state)?;
    Ok(PreparedStores { holdings, row_prefixes, meta_copy, meta_state })
}

/// Adds an empty replica with an id that was never used here, and opens it.
pub async fn hold(inner: &GroupsInner, group: GroupId, replica: ReplicaId) -> Result<(), HoldError> {
    let mut holdings = inner.holdings.lock().await;
    match holdings.records.get(&group) {
        Some(held) if !held.dropped && held.replica == replica.0 => return Ok(()),
        Some(held) if !held.dropped => return Err(HoldError::Taken { group, held: ReplicaId(held.replica) }),
        Some(dropped) if dropped.replica >= replica.0 => return Err(HoldError::Used { group, replica }),
        Some(_) | None => {}
    }
    create(inner, &mut holdings, group, replica.0).await?;
    Ok(())
}

/// The replica of `group`. Creates it if there is none.
pub async fn hold_first(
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
    let (db, row_prefixes) = (inner.stores.state.clone(), inner.stores.row_prefixes.clone());
    let create = tokio::task::spawn_blocking(move || {
        let record = ReplicaRecord { replica, row_prefix: row_prefixes.allocate()?, dropped: false };
        write(&*db, group, record)?;
        Ok::<_, Error>(record)
    });
    let record = create.await.map_err(|_| Error::Stopped)??;
    holdings.records.insert(group, record);
    // An earlier replica of the group may have left a log, which this replica must not use.
    inner.stores.log.writer.write(group, LogWrite::RemoveGroup).await?;
    inner.open_replica(group, record).await
}

/// Drops the replica for good.
pub async fn drop_replica(inner: &GroupsInner, group: GroupId, replica: ReplicaId) -> Result<(), HoldError> {
    let mut holdings = inner.holdings.lock().await;
    let Some(record) = holdings.records.get(&group).copied() else { return Ok(()) };
    if record.dropped || record.replica != replica.0 {
        return Ok(());
    }
    if group == GroupId::Meta {
        inner.keep_meta().map_err(StartError::from)?;
    }
    // No flush may run meanwhile: its purge would write to the log that is removed here.
    let _no_round = inner.flusher.round.lock().await;
    let held = inner.replica(group);
    if let Some(held) = &held {
        // A snapshot that Raft installs after the mark is refused, and that ends the replica by itself.
        held.expect_end();
    }
    let record = mark(inner, group, held.as_ref(), record).await?;
    holdings.records.insert(group, record);
    if let Some(held) = &held {
        inner.forget_replica(held);
        held.leave().await;
    }
    inner.stores.log.writer.write(group, LogWrite::RemoveGroup).await.map_err(StartError::from)?;
    let db = inner.stores.state.clone();
    // The marked record has the last row prefix. Before the mark, a received snapshot may have changed the prefix.
    let clear = tokio::task::spawn_blocking(move || snapshot::clear(&*db, record.row_prefix));
    clear.await.map_err(|_| StartError::Storage(Error::Stopped))?.map_err(StartError::from)?;
    Ok(())
}

async fn mark(
    inner: &GroupsInner,
    group: GroupId,
    held: Option<&Arc<GroupReplica>>,
    record: ReplicaRecord,
) -> Result<ReplicaRecord, StartError> {
    let (db, state) = (inner.stores.state.clone(), held.map(|held| held.state.clone()));
    let mut marked = ReplicaRecord { dropped: true, ..record };
    let mark = tokio::task::spawn_blocking(move || {
        match state {
            None => write(&*db, group, marked)?,
            Some(state) => state.leave(|| {
                marked.row_prefix = state.row_prefix();
                write(&*db, group, marked)
            })?,
        }
        Ok::<_, Error>(marked)
    });
    Ok(mark.await.map_err(|_| Error::Stopped)??)
}

/// Writes a record and flushes it to disk.
fn write(db: &dyn StateDb, group: GroupId, record: ReplicaRecord) -> Result<(), Error> {
    let mut batch = StateBatch::default();
    batch.put(StateTable::System, keyspace::pointer(group), record.encode());
    db.write(batch)?;
    db.flush()
}
