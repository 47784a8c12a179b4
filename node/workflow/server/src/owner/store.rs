//! Reads and commits the rows of instances, under the lease of one epoch. What the store has in memory is read at once.

use std::time::Duration;

use callboard_actors::owner::{Error, OwnedEpoch};
use callboard_base::clock;
use callboard_machine::partition::{ActorOp, CommandRejection, StateValue};
use callboard_proto::taskhub::WorkflowState;
use callboard_storage::{CacheLookup, ScanReach};
use callboard_types::ActorKey;
use callboard_workflow_core::rows::{InstanceMeta, InstanceRows, META_KEY};
use prost::Message;
use tokio::sync::Semaphore;

use crate::error::damaged;

/// An instance with at most so many rows and bytes is read without a blocking thread.
const SMALL: (usize, usize) = (64, 64 << 10);
/// No instance has more.
const LARGEST: (usize, usize) = (10_000, 48 << 20);
/// Reads of larger instances at one time.
const LARGE_READS: usize = 2;
/// The pause before the log is asked again after an unknown outcome.
const SETTLE_AGAIN: Duration = Duration::from_millis(200);

pub(super) struct InstanceStore {
    pub epoch: OwnedEpoch,
    large_reads: Semaphore,
}

impl InstanceStore {
    pub fn new(epoch: OwnedEpoch) -> Self {
        Self { epoch, large_reads: Semaphore::new(LARGE_READS) }
    }

    /// Nothing has happened, and the router tries again.
    pub fn try_again(&self) -> Error {
        Error::NotServing(self.epoch.partition())
    }

    /// All rows at one moment, and the revision of the meta row.
    pub async fn rows(&self, actor: &ActorKey) -> Result<(InstanceRows, Option<u64>), Error> {
        self.epoch.check_not_held(actor)?;
        let mut found = self.epoch.reader().small_state(actor, SMALL, ScanReach::Memory, clock::wall()).ok();
        if !matches!(found, Some(CacheLookup::Hit(Some(_)))) {
            let _permit = self.large_reads.acquire().await;
            let actor = actor.clone();
            let now = clock::wall();
            found = Some(self.epoch.read(move |rows| rows.small_state(&actor, LARGEST, ScanReach::Disk, now)).await?);
        }
        self.epoch.check()?;
        let Some(CacheLookup::Hit(Some(rows))) = found else { return Err(damaged(actor)) };
        let revision = rows.iter().find(|row| row.key == META_KEY).map(|row| row.value.revision);
        Ok((rows.into_iter().map(|row| (row.key, row.value.value)).collect(), revision))
    }

    /// What clients see. It takes three rows at most.
    pub async fn state(&self, actor: &ActorKey) -> Result<Option<WorkflowState>, Error> {
        self.epoch.check_not_held(actor)?;
        let mut tried = None;
        while let Some(row) = self.row(actor, META_KEY.to_owned()).await? {
            let is_newer = tried.replace(row.revision) != Some(row.revision);
            let meta = InstanceMeta::decode(row.value).ok().filter(|_| is_newer).ok_or_else(|| damaged(actor))?;
            let mut rows = Vec::new();
            for key in meta.state_keys() {
                rows.push(self.row(actor, key).await?.map(|row| row.value).unwrap_or_default());
            }
            if let Some(state) = meta.state_from(&rows) {
                return Ok(Some(state));
            }
        }
        Ok(None)
    }

    /// The revision of the meta row.
    pub async fn revision(&self, actor: &ActorKey) -> Result<Option<u64>, Error> {
        Ok(self.row(actor, META_KEY.to_owned()).await?.map(|row| row.revision))
    }

    /// Commits one step, if the meta row still has the revision that the step was made from.
    pub async fn commit(
        &self,
        actor: &ActorKey,
        revision: Option<u64>,
        mut ops: Vec<ActorOp>,
        companions: Vec<(ActorKey, ActorOp)>,
    ) -> Result<(), Error> {
        if self.epoch.check_room().is_err() {
            // A purge then leaves no receipts. It only deletes, so a full disk takes it.
            for op in &mut ops {
                if let ActorOp::Upsert { key, expires_at: Some(_), .. } = op {
                    *op = ActorOp::Delete { key: std::mem::take(key) };
                }
            }
        }
        ops.insert(0, ActorOp::Expect { key: META_KEY.to_owned(), revision });
        match self.epoch.commit_with(actor.clone(), ops, companions).await {
            Err(Error::Rejected(CommandRejection::Unexpected { .. })) => Err(self.try_again()),
            outcome => outcome,
        }
    }

    /// Waits until a commit with an unknown outcome cannot be applied any more. Rows that are read earlier may lack it.
    pub async fn settle(&self, actor: &ActorKey) {
        while let Err(Error::Unknown(_) | Error::NotServing(_)) = self.epoch.commit(actor.clone(), Vec::new()).await {
            tokio::time::sleep(SETTLE_AGAIN).await;
        }
    }

    async fn row(&self, actor: &ActorKey, key: String) -> Result<Option<StateValue>, Error> {
        let now = clock::wall();
        if let Ok(CacheLookup::Hit(row)) = self.epoch.reader().cached_state(actor, &key, now) {
            return self.epoch.check().map(|()| row);
        }
        let actor = actor.clone();
        self.epoch.read(move |rows| rows.state(&actor, &key, now)).await
    }
}
