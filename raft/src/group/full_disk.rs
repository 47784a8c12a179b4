//! Which messages a replica refuses while the disk of its node is full.
//!
//! A refused message counts as lost. The group goes on with its other replicas, and the leader
//! sends the entries again until this one takes them. Meanwhile, heartbeats and votes are answered.
//!
//! Deletions are taken, because they make room in the end. So is everything of the meta group: it
//! is small, and says which replicas this node is to drop.
//!
//! A deletion may wait in the log behind refused entries. Then only a snapshot brings it, so a
//! small one is always taken.
//!
//! A leader admits new entries only as far as the disks have room. Nothing limits the *backlog* of
//! a replica in that way: the entries that the group has committed without it. A backlog and a
//! snapshot arrive faster than a node measures its disk, so both are counted.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};

use callboard_machine::partition::PartitionCommand;
use callboard_machine::registry::RowWrite;
use callboard_types::GroupId;

use crate::convert::peer::ReplicaRequest;
use crate::type_config::{EntryPayload, LogId, LogProposal};

/// About so many bytes of a snapshot are always taken. The snapshot of an emptied partition frees
/// its old rows.
const SMALL_SNAPSHOT_BYTES: u64 = 1 << 20;
/// A message of so many bytes is always taken, so that a few small entries hold up no deletion. A
/// long backlog has larger ones.
const SMALL_BACKLOG_BYTES: u64 = 16 << 10;

/// What the replicas of a node do not take. By default they take everything.
#[derive(Debug, Default)]
pub struct RefusedData {
    /// The groups whose replicas take no entries with new data.
    pub entries: BTreeSet<GroupId>,
    /// The bytes of snapshots that all partitions together may still take, beside the first MiB of
    /// each. `None`: no limit.
    pub snapshot_budget: Option<AtomicU64>,
    /// The bytes of backlog that all replicas together may still take. The last message may be
    /// larger. `None`: no limit.
    pub backlog_budget: Option<AtomicU64>,
}

impl RefusedData {
    /// Whether the replica whose log ends with `last` refuses a message of so many `bytes`.
    pub(crate) fn refuses(
        &self,
        group: GroupId,
        last: Option<LogId>,
        message: &ReplicaRequest,
        bytes: u64,
    ) -> bool {
        match message {
            ReplicaRequest::Append { request, .. } => {
                // A new leader names no commit before it has made one.
                let is_inherited = |id: LogId| id.leader_id.term < request.vote.leader_id.term;
                let is_backlog = |id: LogId| {
                    last < Some(id) && (Some(id) <= request.leader_commit || is_inherited(id))
                };
                let mut entries = request.entries.iter();
                if self.entries.contains(&group) {
                    entries.any(|entry| adds_data(&entry.payload))
                } else {
                    entries.any(|entry| is_backlog(entry.log_id) && adds_data(&entry.payload))
                        && bytes > SMALL_BACKLOG_BYTES
                        && !try_charge(self.backlog_budget.as_ref(), bytes)
                }
            }
            ReplicaRequest::SnapshotChunk {
                sequence, chunk, ..
            } => {
                let estimated_bytes = sequence
                    .saturating_add(1)
                    .saturating_mul(chunk.len() as u64);
                !try_charge(self.snapshot_budget.as_ref(), bytes)
                    && group != GroupId::Meta
                    && estimated_bytes > SMALL_SNAPSHOT_BYTES
            }
            ReplicaRequest::Vote(_)
            | ReplicaRequest::PreVote(_)
            | ReplicaRequest::TransferLeader(_)
            | ReplicaRequest::SnapshotBegin { .. }
            | ReplicaRequest::SnapshotEnd { .. } => false,
        }
    }

    pub(crate) fn has_snapshot_budget(&self) -> bool {
        try_charge(self.snapshot_budget.as_ref(), 0)
    }
}

/// Takes so many bytes from a room, unless it is used up. The last message may be larger than what
/// was left.
fn try_charge(budget: Option<&AtomicU64>, bytes: u64) -> bool {
    let subtract = |remaining: u64| (remaining > 0).then(|| remaining.saturating_sub(bytes));
    budget.is_none_or(|budget| {
        budget
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, subtract)
            .is_ok()
    })
}

fn adds_data(payload: &EntryPayload) -> bool {
    let EntryPayload::Normal(proposal) = payload else {
        return false;
    };
    match proposal {
        LogProposal::Meta(_) => false,
        LogProposal::Partition(command) => match &**command {
            PartitionCommand::Actor(command) => command.ops.iter().any(|op| op.added_bytes() > 0),
            PartitionCommand::Batch(batch) => batch
                .commands
                .iter()
                .flat_map(|command| &command.ops)
                .any(|op| op.added_bytes() > 0),
            PartitionCommand::Claim(_)
            | PartitionCommand::Noop { .. }
            | PartitionCommand::Split(_) => false,
        },
        // A deletion may also write a small row.
        LogProposal::Registry(command) => command
            .writes
            .iter()
            .all(|write| matches!(write, RowWrite::Put { .. })),
    }
}
