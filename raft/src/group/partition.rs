//! One partition's replica on this node, as its owner uses it: to claim, propose and read.
//!
//! A *claim* is the log entry by which the leader becomes the owner and begins an epoch. A
//! *witness* is a replica that has met corrupt rows: it still votes, but no longer applies writes.
//! Unlike a witness in the Raft literature, it is not configured as one.

use std::sync::Arc;
use std::time::Duration;

use callboard_machine::partition::{
    self, ClaimCommand, PartitionCommand, PartitionLineage, PartitionResponse, RestoreHold,
    SplitCommand,
};
use callboard_storage::{Error, StateDb};
use callboard_types::{
    GroupId, HashRange, NodeId, PartitionId, PartitionMap, ReplicaId, Timestamp,
};
use tokio::sync::watch;

use super::owner_lease::{LeaseSource, OwnerLease};
use super::replica::GroupReplica;
use crate::error::ProposeError;
use crate::state::partition_tables::{PartitionHeader, PartitionTables};
use crate::state::reader::PartitionReader;
use crate::state::state_machine::LiveHeader;
use crate::state::write_batch::WriteBatch;
use crate::type_config::{LogProposal, ProposalResponse};

/// One partition's replica on this node. Clones share it.
#[derive(Clone)]
pub struct PartitionReplica {
    source: Arc<LeaseSource>,
    node: NodeId,
    db: Arc<dyn StateDb>,
}

impl PartitionReplica {
    pub(crate) fn new(
        partition: PartitionId,
        node: NodeId,
        replica: Arc<GroupReplica>,
        live: Arc<LiveHeader>,
        db: Arc<dyn StateDb>,
    ) -> Self {
        Self {
            source: LeaseSource::new(partition, replica, live),
            node,
            db,
        }
    }

    #[cfg(test)]
    pub(crate) fn replica(&self) -> &Arc<GroupReplica> {
        &self.source.replica
    }

    /// The partition's id. Always a partition of actors, never the registry's.
    pub fn id(&self) -> PartitionId {
        self.source.partition
    }

    /// The id under which this replica votes. If the node gets the partition again later, it has
    /// a different id.
    pub fn replica_id(&self) -> ReplicaId {
        ReplicaId(self.source.replica.state.replica)
    }

    /// Returns a receiver that says whether this replica leads its group, and wakes at each change.
    pub fn leading(&self) -> watch::Receiver<bool> {
        self.source.replica.leading()
    }

    /// Proposes a claim, waits until it has been applied, and returns the owner lease that it
    /// began.
    ///
    /// `nonce` must differ between two claims of this replica, so that each learns its own epoch.
    /// The claim lowers the partition's stored clock if that is more than `max_clock_offset` ahead
    /// of `now`.
    ///
    /// # Errors
    ///
    /// As [`PartitionReplica::propose`]. Also `NotReady` if the leadership is being transferred.
    /// The claim may have been applied then.
    pub async fn claim(
        &self,
        nonce: u64,
        now: Timestamp,
        max_clock_offset: Duration,
    ) -> Result<OwnerLease, ProposeError> {
        let claim = ClaimCommand {
            node: self.node,
            replica: self.replica_id(),
            nonce,
            now,
            max_clock_offset_micros: u64::try_from(max_clock_offset.as_micros())
                .unwrap_or(u64::MAX),
        };

        let replica = &self.source.replica;
        let not_ready = ProposeError::NotReady {
            group: GroupId::Partition(self.source.partition),
            leader: None,
        };
        // Do not claim after giving up the leadership. No lease could begin, and the unused epoch
        // would break the handover: the next owner takes over running actor calls only if its epoch
        // directly follows theirs.
        if replica.has_stopped_leading(replica.vote().leader_id.term) {
            return Err(not_ready);
        }

        let proposal = LogProposal::Partition(Arc::new(PartitionCommand::Claim(claim)));
        let proposed = replica.propose(proposal).await?;
        if replica.has_stopped_leading(proposed.term) {
            return Err(not_ready);
        }

        match proposed.response {
            ProposalResponse::Partition(PartitionResponse::Claimed { epoch }) => {
                Ok(OwnerLease::new(self.source.clone(), proposed.term, epoch))
            }
            response @ (ProposalResponse::Blank
            | ProposalResponse::Partition(_)
            | ProposalResponse::Meta(_)
            | ProposalResponse::Registry(_)) => Err(self.unexpected_response(&response)),
        }
    }

    /// Proposes a command, and waits until it has been applied. If the caller stops waiting, the
    /// command may still be applied.
    ///
    /// # Errors
    ///
    /// `NotReady`: nothing was proposed. `Unknown`: the command may be in the log. `Stopped`: the
    /// group has ended. `Corrupt`: this replica could not apply it. A command that the machine
    /// refuses is not an error here, but a response.
    pub async fn propose(
        &self,
        command: impl Into<Arc<PartitionCommand>>,
    ) -> Result<PartitionResponse, ProposeError> {
        let command = command.into();
        if self.db.is_corrupt() && !self.source.replica.state.is_witness() {
            self.dry_run(&command)
                .map_err(|error| ProposeError::Corrupt(error.to_string()))?;
        }

        match self
            .source
            .replica
            .propose(LogProposal::Partition(command))
            .await?
            .response
        {
            ProposalResponse::Partition(response) => Ok(response),
            response @ (ProposalResponse::Blank
            | ProposalResponse::Meta(_)
            | ProposalResponse::Registry(_)) => Err(self.unexpected_response(&response)),
        }
    }

    /// Splits the partition, and waits until that has been applied. The caller must have stopped
    /// acting as the owner. Each node opens its replica of the child a moment later, and this node
    /// campaigns to lead it.
    ///
    /// `split.forks` says whether to create the child. It is false only after a recovery, if the
    /// child exists already.
    ///
    /// # Errors
    ///
    /// As [`PartitionReplica::propose`]. Also `Corrupt` if `split.forks` is set and this replica is
    /// corrupt, because it could not create the child.
    pub async fn split(&self, split: SplitCommand) -> Result<(), ProposeError> {
        if split.forks && self.is_corrupt() {
            return Err(ProposeError::Corrupt(format!(
                "this copy of partition {} is damaged",
                self.id()
            )));
        }

        // Recorded first, because the child may open before the proposal returns.
        let replica = &self.source.replica;
        if replica.leads() {
            *replica.split_term.lock() = Some(replica.vote().leader_id.term);
        }
        self.propose(PartitionCommand::Split(split)).await.map(drop)
    }

    /// The splits that created this partition, and those that this replica has applied since.
    pub fn lineage(&self) -> Arc<PartitionLineage> {
        self.source.live_header.lineage()
    }

    /// The keys that this replica has: those whose hashes leave one remainder by the partition's
    /// modulus, which each split doubles. `map` may be from before or after any split.
    pub fn range(&self, map: PartitionMap) -> HashRange {
        map.range_with_modulus(self.id(), self.lineage().modulus)
    }

    /// Hints that a write may come soon. An idle (quiescent) partition needs a round trip before it
    /// accepts one, and starts that early. Never waits.
    pub fn expect_write(&self) {
        self.source.replica.begin_wake();
    }

    /// Waits until a quorum has confirmed, after this call began, that this replica leads, and
    /// until everything that was committed before has been applied here. A witness has skipped some
    /// of that, and its reader hides those rows.
    ///
    /// # Errors
    ///
    /// `NotReady`: this replica does not lead, or no quorum has responded. `Stopped`: the group has
    /// ended.
    pub async fn confirm(&self) -> Result<(), ProposeError> {
        // Boxed: it is large, and would be a part of the future of every read.
        Box::pin(self.source.replica.confirm_leadership()).await
    }

    /// Whether this replica or its store is known to be corrupt.
    pub fn is_corrupt(&self) -> bool {
        self.db.is_corrupt() || self.source.replica.state.is_witness()
    }

    /// Applies the command to a batch that is never stored. In the log, a command that needs
    /// corrupt rows would stop all later writes of this replica, which may be the only one.
    fn dry_run(&self, command: &PartitionCommand) -> Result<(), Error> {
        let prefixes = self.source.replica.state.prefixes();
        let index = self.applied_index() + 1;
        let mut header = PartitionHeader::read(&*self.db, prefixes.system)?;
        let mut rows = WriteBatch::new(self.db.clone());

        let mut tables = PartitionTables {
            rows: &mut rows,
            header: &mut header,
            prefixes,
            index,
        };
        partition::apply(&mut tables, index, command).map(drop)
    }

    fn unexpected_response(&self, response: &ProposalResponse) -> ProposeError {
        let group = GroupId::Partition(self.source.partition);
        ProposeError::Stopped(format!("{group} answered {response:?}"))
    }

    /// Returns a reader of this replica's applied state. Reads are linearizable only between two
    /// successful checks of an [`OwnerLease`].
    pub fn reader(&self) -> PartitionReader {
        PartitionReader::new(
            self.db.clone(),
            self.source.replica.state.clone(),
            self.source.live_header.clone(),
        )
    }

    /// Describes the data that clients may not use until the latest restore has ended.
    pub fn hold(&self) -> Arc<RestoreHold> {
        self.source.live_header.hold()
    }

    /// An upper bound on the revisions of all applied entries. An entry's revision is its log index
    /// plus the partition's `revision_offset`.
    pub fn highest_revision(&self) -> u64 {
        self.applied_index()
            .saturating_add(self.source.live_header.revision_offset())
    }

    /// Index of the last applied entry; 0 before the first one.
    pub fn applied_index(&self) -> u64 {
        self.source.replica.state.applied_index().unwrap_or(0)
    }

    /// Index of the last applied entry that a crash cannot undo, and up to which the log may be
    /// purged.
    #[cfg(test)]
    pub(crate) fn durable_index(&self) -> u64 {
        self.source.replica.state.durable().index().unwrap_or(0)
    }
}
