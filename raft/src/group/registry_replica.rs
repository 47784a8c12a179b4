//! The service registry's replica on this node, as the registry's server uses it: to propose, read
//! and follow.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use callboard_machine::registry::{LARGE_ROWS_FIRST_BYTE, RegistryCommand, RegistryResponse};
use callboard_storage::codec::StoredValue;
use callboard_storage::{Error, StateDb, StateTable, keyspace};
use callboard_types::{GroupId, NodeId, PartitionId};
use tokio::sync::watch;

use super::groups::Groups;
use super::replica::GroupReplica;
use crate::convert::registry::{RegistryRow, RegistryUpdate};
use crate::error::ProposeError;
use crate::state::registry_copy::RegistryCopy;
use crate::state::registry_feed::RegistryFeed;
use crate::state::registry_tables::{copy_rows, decode_row};
use crate::type_config::{LogProposal, ProposalResponse};

const GROUP: GroupId = GroupId::Partition(PartitionId::REGISTRY);

/// The registry's replica on this node. Clones share it.
#[derive(Clone)]
pub struct RegistryReplica {
    replica: Arc<GroupReplica>,
    feed: Arc<RegistryFeed>,
    db: Arc<dyn StateDb>,
}

impl Groups {
    /// The registry's replica on this node. A witness (a replica that has stopped applying because
    /// of corrupt rows) does not count: its node must get the rows from the others.
    pub fn registry(&self) -> Option<RegistryReplica> {
        let replica = self
            .inner
            .replica(GROUP)
            .filter(|replica| !replica.state.is_witness())?;
        let feed = self.inner.registry_feed.clone();
        let db = self.inner.stores.state.clone();
        Some(RegistryReplica { replica, feed, db })
    }

    /// Opens the copy of the registry's rows that this node keeps while it has no replica. A copy
    /// of a different recovery generation is not used.
    ///
    /// # Errors
    ///
    /// The record of the copy cannot be read.
    pub fn registry_copy(&self, recovery_generation: u64) -> Result<RegistryCopy, Error> {
        let stores = &self.inner.stores;
        RegistryCopy::open(
            stores.state.clone(),
            stores.row_prefixes.clone(),
            recovery_generation,
        )
    }
}

impl RegistryReplica {
    /// Returns a receiver that says whether this replica leads its group, and wakes at each change.
    pub fn leading(&self) -> watch::Receiver<bool> {
        self.replica.leading()
    }

    /// The node that leads the group, if this replica knows it.
    pub fn leader(&self) -> Option<NodeId> {
        self.replica.status().leader.map(|(_, node)| node)
    }

    /// Returns the time since a quorum last responded to this leader, or `None` if it does not lead
    /// or no quorum has responded yet.
    pub fn time_since_quorum_ack(&self) -> Option<Duration> {
        self.replica.status().quorum_ack
    }

    /// Returns for how long this replica may have missed commits: since the last response of a
    /// quorum if it leads, otherwise since the last message from a leader.
    pub fn staleness(&self) -> Duration {
        self.time_since_quorum_ack()
            .unwrap_or_else(|| self.replica.time_since_leader_contact())
    }

    /// Proposes a command, and waits until it has been applied. If the caller stops waiting, the
    /// command may still be applied.
    ///
    /// # Errors
    ///
    /// `NotReady`: nothing was proposed. `Unknown`: the command may be in the log; repeat it under
    /// the same id. `Stopped`: the group has ended.
    pub async fn propose(
        &self,
        command: RegistryCommand,
    ) -> Result<RegistryResponse, ProposeError> {
        match self
            .replica
            .propose(LogProposal::Registry(Arc::new(command)))
            .await?
            .response
        {
            ProposalResponse::Registry(response) => Ok(response),
            response @ (ProposalResponse::Blank
            | ProposalResponse::Partition(_)
            | ProposalResponse::Meta(_)) => Err(ProposeError::Stopped(format!(
                "{GROUP} answered {response:?}"
            ))),
        }
    }

    /// Waits until a quorum has confirmed that this replica leads, and until everything that was
    /// committed before has been applied here. Returns the log index of the last applied entry.
    ///
    /// # Errors
    ///
    /// `NotReady`: this replica does not lead, or no quorum has responded. `Stopped`: the group has
    /// ended.
    pub async fn confirm(&self) -> Result<u64, ProposeError> {
        self.replica.confirm().await?;
        Ok(self.applied_index())
    }

    /// Watches the index of the last applied entry, which is 0 before the first one.
    pub fn watch_applied(&self) -> watch::Receiver<u64> {
        self.feed.watch()
    }

    /// Index of the last applied entry; 0 before the first one.
    pub fn applied_index(&self) -> u64 {
        self.replica.state.applied_index().unwrap_or(0)
    }

    /// Returns the log index and the response of a command that took effect recently.
    ///
    /// # Errors
    ///
    /// The store cannot be read, or a row is corrupt.
    pub fn outcome(&self, id: u128) -> Result<Option<(u64, Bytes)>, Error> {
        let row = self.db.get(
            StateTable::System,
            &keyspace::outcome(self.row_prefix(), id),
        )?;
        row.map(|row| StoredValue::decode(&row).map(|outcome| (outcome.revision, outcome.value)))
            .transpose()
    }

    /// Reads one row, large or not, from this replica's applied state. It may be stale unless
    /// [`confirm`](Self::confirm) was called first.
    ///
    /// # Errors
    ///
    /// The store cannot be read, or the row is corrupt.
    pub fn row(&self, key: &[u8]) -> Result<Option<RegistryRow>, Error> {
        let row = self.db.get(
            StateTable::State,
            &keyspace::registry_row(self.row_prefix(), key),
        )?;
        row.map(|row| decode_row(Bytes::copy_from_slice(key), &row))
            .transpose()
    }

    /// Returns an update of about `limit` bytes for a node that follows the registry. It omits the
    /// large rows, which only replicas store.
    ///
    /// The update contains the commands after log index `after`. If those have been discarded, or
    /// if `from` is set, it is a copy of the rows from that key on.
    ///
    /// # Errors
    ///
    /// The store cannot be read, or a row is corrupt.
    pub fn update(
        &self,
        after: u64,
        from: Option<&[u8]>,
        limit: usize,
    ) -> Result<RegistryUpdate, Error> {
        if from.is_none()
            && let Some((commands, upto)) = self.feed.commands_after(after, limit)
        {
            return Ok(RegistryUpdate::Entries {
                entries: commands,
                upto,
            });
        }

        let range = (
            from.unwrap_or_default(),
            Some([LARGE_ROWS_FIRST_BYTE].as_slice()),
        );
        loop {
            let row_prefix = self.row_prefix();
            let copy = copy_rows(&*self.db, row_prefix, self.applied_index(), range, limit)?;
            // Retry if a snapshot replaced the rows meanwhile: the copy may be incomplete.
            if self.row_prefix() == row_prefix {
                return Ok(copy);
            }
        }
    }

    fn row_prefix(&self) -> u64 {
        self.replica.state.row_prefix()
    }
}
