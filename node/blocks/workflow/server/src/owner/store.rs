//! Reads and commits the rows of workflow instances, under the lease of one epoch. Rows that the
//! store has cached are read inline, all others on a blocking thread.

use std::sync::Arc;
use std::time::Duration;

use callboard_actors::owner::{Error, OwnedEpoch};
use callboard_base::clock;
use callboard_machine::partition::{ActorOp, CommandRejection, StateValue};
use callboard_proto::taskhub::WorkflowState;
use callboard_raft::RowLimit;
use callboard_storage::{CacheLookup, ScanReach};
use callboard_types::ActorKey;
use callboard_workflow_core::execution::Execution;
use callboard_workflow_core::keys::InstanceKey;
use callboard_workflow_core::rows::{CorruptInstance, InstanceMeta, META_KEY};
use prost::Message;
use tokio::sync::Semaphore;

use crate::load::InstanceLoad;
use crate::suspects::CorruptionSuspects;

/// An instance up to this size is read without a blocking thread, if the store has it in memory.
const MAX_INLINE_SIZE: RowLimit = RowLimit {
    rows: 64,
    bytes: 64 << 10,
};
/// The maximum number of concurrent loads on blocking threads.
const MAX_BLOCKING_LOADS: usize = 2;
/// The maximum number of concurrent reads of states. Each may hold megabytes of payloads.
const MAX_STATE_READS: usize = 8;
/// The delay between attempts to settle an unknown outcome.
const SETTLE_RETRY_DELAY: Duration = Duration::from_millis(200);

/// Why the owner cannot serve an instance.
#[derive(Debug, thiserror::Error)]
pub(super) enum InstanceFailure {
    /// The rows are corrupt, so another attempt would fail in the same way.
    #[error(transparent)]
    Corrupt(#[from] CorruptInstance),
    #[error(transparent)]
    Owner(#[from] Error),
}

pub(super) struct InstanceStore {
    pub epoch: OwnedEpoch,
    pub suspects: Arc<CorruptionSuspects>,
    blocking_loads: Semaphore,
    state_reads: Semaphore,
}

impl InstanceStore {
    pub fn new(epoch: OwnedEpoch, suspects: Arc<CorruptionSuspects>) -> Self {
        Self {
            epoch,
            suspects,
            blocking_loads: Semaphore::new(MAX_BLOCKING_LOADS),
            state_reads: Semaphore::new(MAX_STATE_READS),
        }
    }

    /// Returns the error that means that nothing has happened, so that the router retries.
    pub fn retry_error(&self) -> Error {
        Error::NotServing(self.epoch.partition())
    }

    /// Reads and decodes all rows of an instance at one moment. A corrupt one becomes a listed
    /// problem.
    pub async fn load(&self, key: &InstanceKey) -> Result<InstanceLoad, Error> {
        let actor = key.actor();
        self.epoch.check_not_restoring(&actor)?;

        let cached = self.epoch.reader().try_actor_state(
            &actor,
            MAX_INLINE_SIZE,
            ScanReach::Memory,
            clock::wall(),
        );
        let load = match cached {
            Ok(CacheLookup::Hit(Some(rows))) => InstanceLoad::from_rows(key, rows),
            Ok(CacheLookup::Hit(None) | CacheLookup::Miss) | Err(_) => {
                let _permit = self.blocking_loads.acquire().await;
                let key = key.clone();
                self.epoch
                    .read(move |reader| InstanceLoad::read(reader, &key))
                    .await?
            }
        };
        self.epoch.check()?;

        if load.instance.is_err() {
            self.suspects.add(&actor);
        }
        Ok(load)
    }

    /// Reads what clients see. That usually takes three rows at most.
    pub async fn state(&self, key: &InstanceKey) -> Result<Option<WorkflowState>, InstanceFailure> {
        let actor = key.actor();
        self.epoch.check_not_restoring(&actor)?;
        let _permit = self.state_reads.acquire().await;

        if let Some(row) = self.row(&actor, META_KEY.to_owned()).await?
            && let Ok(meta) = InstanceMeta::decode(row.value)
        {
            let mut rows = Vec::new();
            for row_key in meta.state_keys() {
                rows.push(
                    self.row(&actor, row_key)
                        .await?
                        .map(|row| row.value)
                        .unwrap_or_default(),
                );
            }
            if let Some(state) = meta.state_from(&rows) {
                return Ok(Some(state));
            }
        }

        // The instance does not exist, a commit has replaced its rows between two reads, or they
        // are corrupt.
        let instance = Box::pin(self.load(key)).await?.instance?;
        Ok(instance.execution().map(Execution::state))
    }

    /// The revision of the meta row.
    pub async fn revision(&self, actor: &ActorKey) -> Result<Option<u64>, Error> {
        Ok(self
            .row(actor, META_KEY.to_owned())
            .await?
            .map(|row| row.revision))
    }

    /// Commits one step, if the meta row still has the revision that the step was made from.
    pub async fn commit(
        &self,
        actor: &ActorKey,
        revision: Option<u64>,
        mut ops: Vec<ActorOp>,
        companions: Vec<(ActorKey, ActorOp)>,
    ) -> Result<(), Error> {
        if self.epoch.check_disk_space().is_err() {
            // The only expiring row is that of the receipts (recent request ids) that a purge
            // leaves. Delete it instead, so that the purge only deletes, which a full disk allows.
            for op in &mut ops {
                if let ActorOp::Upsert {
                    key,
                    expires_at: Some(_),
                    ..
                } = op
                {
                    *op = ActorOp::Delete {
                        key: std::mem::take(key),
                    };
                }
            }
        }

        ops.insert(
            0,
            ActorOp::Expect {
                key: META_KEY.to_owned(),
                revision,
            },
        );
        match self.epoch.commit_with(actor.clone(), ops, companions).await {
            Err(Error::Rejected(CommandRejection::Unexpected { .. })) => Err(self.retry_error()),
            outcome => outcome,
        }
    }

    /// Waits until a commit with an unknown outcome cannot be applied any more, by committing an
    /// empty command after it. Rows that are read earlier may lack that commit.
    pub async fn settle(&self, actor: &ActorKey) {
        while let Err(Error::Unknown(_) | Error::NotServing(_)) =
            self.epoch.commit(actor.clone(), Vec::new()).await
        {
            tokio::time::sleep(SETTLE_RETRY_DELAY).await;
        }
    }

    async fn row(&self, actor: &ActorKey, key: String) -> Result<Option<StateValue>, Error> {
        let now = clock::wall();
        if let Ok(CacheLookup::Hit(row)) = self.epoch.reader().cached_state(actor, &key, now) {
            return self.epoch.check().map(|()| row);
        }

        let actor = actor.clone();
        self.epoch
            .read(move |rows| rows.state(&actor, &key, now))
            .await
    }
}
