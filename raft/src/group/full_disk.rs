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
const SMALL_SNAPSHOT: u64 = 1 << 20;
/// A message of so many bytes is always taken, so that a few small entries hold up no deletion. A
/// long backlog has larger ones.
const SMALL_BACKLOG: u64 = 16 << 10;

/// What the replicas of a node do not take. By default they take everything.
#[derive(Debug, Default)]
pub struct RefusedData {
    /// The groups whose replicas take no entries with new data.
    pub entries: BTreeSet<GroupId>,
    /// The bytes of snapshots that all partitions together may still take, beside the first MiB of
    /// each. `None`: no limit.
    pub snapshots_beyond: Option<AtomicU64>,
    /// The bytes of backlog that all replicas together may still take. The last message may be
    /// larger. `None`: no limit.
    pub backlog_beyond: Option<AtomicU64>,
}

impl RefusedData {
    /// Whether the replica whose log ends with `last` refuses a message of so many `bytes`.
    pub(crate) fn covers(
        &self,
        group: GroupId,
        last: Option<LogId>,
        ask: &ReplicaRequest,
        bytes: u64,
    ) -> bool {
        match ask {
            ReplicaRequest::Append { request, .. } => {
                // A new leader names no commit before it has made one.
                let is_inherited = |id: LogId| id.leader_id.term < request.vote.leader_id.term;
                let is_backlog = |id: LogId| {
                    last < Some(id) && (Some(id) <= request.leader_commit || is_inherited(id))
                };
                let mut entries = request.entries.iter();
                if self.entries.contains(&group) {
                    entries.any(|entry| adds(&entry.payload))
                } else {
                    entries.any(|entry| is_backlog(entry.log_id) && adds(&entry.payload))
                        && bytes > SMALL_BACKLOG
                        && !take(self.backlog_beyond.as_ref(), bytes)
                }
            }
            ReplicaRequest::SnapshotChunk {
                sequence, chunk, ..
            } => {
                let so_far = sequence
                    .saturating_add(1)
                    .saturating_mul(chunk.len() as u64);
                !take(self.snapshots_beyond.as_ref(), bytes)
                    && group != GroupId::Meta
                    && so_far > SMALL_SNAPSHOT
            }
            ReplicaRequest::Vote(_)
            | ReplicaRequest::PreVote(_)
            | ReplicaRequest::TransferLeader(_)
            | ReplicaRequest::SnapshotBegin { .. }
            | ReplicaRequest::SnapshotEnd { .. } => false,
        }
    }

    pub(crate) fn has_room_for_snapshots(&self) -> bool {
        take(self.snapshots_beyond.as_ref(), 0)
    }
}

/// Takes so many bytes from a room, unless it is used up. The last message may be larger than what
/// was left.
fn take(room: Option<&AtomicU64>, bytes: u64) -> bool {
    let less = |left: u64| (left > 0).then(|| left.saturating_sub(bytes));
    room.is_none_or(|room| {
        room.fetch_update(Ordering::Relaxed, Ordering::Relaxed, less)
            .is_ok()
    })
}

fn adds(payload: &EntryPayload) -> bool {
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
