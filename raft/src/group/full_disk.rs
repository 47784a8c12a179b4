//! Which messages a replica refuses while the disk of its node is full.
//!
//! A refused message counts as lost. The group goes on with its other replicas, and the leader sends the entries again
//! until this one takes them. Meanwhile, heartbeats and votes are answered.
//!
//! Deletions are taken, because they make room in the end. So is everything of the meta group: it is small, and says
//! which replicas this node is to drop.
//!
//! A deletion may wait in the log behind refused entries. Then only a snapshot brings it, so snapshots have their own
//! limit.

use std::collections::BTreeSet;

use callboard_machine::partition::PartitionCommand;
use callboard_machine::registry::RowWrite;
use callboard_types::GroupId;

use crate::convert::peer::ReplicaRequest;
use crate::type_config::{EntryPayload, LogProposal};

/// About so many bytes of a snapshot are always taken. The snapshot of an emptied partition frees its old rows.
const SMALL_SNAPSHOT: u64 = 1 << 20;

/// What the replicas of a node do not take. By default they take everything.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RefusedData {
    /// The groups whose replicas take no entries with new data.
    pub entries: BTreeSet<GroupId>,
    /// No partition takes a snapshot of more than about 1 MiB.
    pub snapshots: bool,
}

impl RefusedData {
    pub(crate) fn covers(&self, group: GroupId, ask: &ReplicaRequest) -> bool {
        match ask {
            ReplicaRequest::Append { request, .. } => {
                self.entries.contains(&group) && request.entries.iter().any(|entry| adds(&entry.payload))
            }
            ReplicaRequest::SnapshotChunk { sequence, chunk, .. } => {
                let so_far = sequence.saturating_add(1).saturating_mul(chunk.len() as u64);
                self.snapshots && group != GroupId::Meta && so_far > SMALL_SNAPSHOT
            }
            ReplicaRequest::Vote(_)
            | ReplicaRequest::PreVote(_)
            | ReplicaRequest::TransferLeader(_)
            | ReplicaRequest::SnapshotBegin { .. }
            | ReplicaRequest::SnapshotEnd { .. } => false,
        }
    }
}

fn adds(payload: &EntryPayload) -> bool {
    let EntryPayload::Normal(proposal) = payload else { return false };
    match proposal {
        LogProposal::Meta(_) => false,
        LogProposal::Partition(command) => match &**command {
            PartitionCommand::Actor(command) => command.ops.iter().any(|op| op.added_bytes() > 0),
            PartitionCommand::Batch(batch) => !batch.commands.is_empty(),
            PartitionCommand::Claim(_) | PartitionCommand::Noop { .. } => false,
        },
        // A deletion may also write a small row.
        LogProposal::Registry(command) => command.writes.iter().all(|write| matches!(write, RowWrite::Put { .. })),
    }
}
