//! The commands in a partition's log, and the responses to them.
//!
//! A command has everything that it needs: the time at which it was made, the epoch that it belongs
//! to, and absolute times instead of durations. The rules are in [`apply`](super::apply()) and in
//! the draft that it commits.

use bytes::Bytes;
use callboard_types::{
    Activation, ActorKey, Epoch, NodeId, ReplicaId, ShardKey, Timestamp, WriteNumber,
};

use super::hold::RestoreHold;
use super::idempotency::{KeyOp, KeyRefusal};
use super::lineage::SplitCommand;
use super::row::{IntentId, ReminderSpec, StoredReminder};
use super::topic::{ShardHead, TopicOp, TopicRejection};

/// One entry of a partition's log.
#[derive(Debug, Clone, PartialEq)]
pub enum PartitionCommand {
    /// A node claims the partition. The claim has no epoch yet: applying it begins the next one.
    Claim(ClaimCommand),
    /// Changes of one actor's state and reminders, all or nothing.
    Actor(ActorCommand),
    /// Shows that the log accepts entries; changes nothing.
    Noop {
        /// The proposer's epoch. The response is `Fenced` unless it is the current one.
        epoch: Epoch,
    },
    /// Changes of many actors, from a restore or an import; or of one actor and its companions.
    Batch(BatchCommand),
    /// Halves the partition. The response is `Done`, also for a repeat.
    Split(SplitCommand),
}

/// Many [`ActorCommand`]s in one entry. Each takes effect or is rejected by itself. The response is
/// `Done` if all have taken effect, else that of the first one that has not.
///
/// The command of a [companion](callboard_types::companion_storage_key) is skipped after that of
/// its primary was rejected.
#[derive(Debug, Clone, PartialEq)]
pub struct BatchCommand {
    /// The proposer's epoch. The response is `Fenced` unless it is the current one.
    pub epoch: Epoch,
    /// The minimum revision of the values that this entry and all later ones write. 0 changes
    /// nothing.
    pub revision_floor: u64,
    /// The replacement for the partition's hold. The batch is rejected if the stored hold belongs
    /// to a later run.
    pub hold: Option<RestoreHold>,
    /// The restore run that these rows belong to, or `None` if they are not part of a restore.
    pub run: Option<u64>,
    /// The commands, in the order in which they are applied.
    pub commands: Vec<ActorCommand>,
}

/// A leader's request to own the partition. A claim is never refused.
#[derive(Debug, Clone, PartialEq)]
pub struct ClaimCommand {
    /// The node that becomes the owner.
    pub node: NodeId,
    /// That node's replica of the partition.
    pub replica: ReplicaId,
    /// A number that differs between two claims of one replica, so that each proposal learns its
    /// own epoch.
    pub nonce: u64,
    /// Wall clock of the proposer.
    pub now: Timestamp,
    /// How far the stored clock may be ahead of `now` before the claim lowers it
    /// (`max_clock_offset`).
    pub max_clock_offset_micros: u64,
}

/// One transaction on the rows of one actor.
#[derive(Debug, Clone, PartialEq)]
pub struct ActorCommand {
    /// The proposer's epoch. The response is `Fenced` unless it is the current one.
    pub epoch: Epoch,
    /// The actor whose rows the operations use, except for operations that name a shard.
    pub actor: ActorKey,
    /// The activation and write number that this command belongs to. A repeat of the last write
    /// gets its first response again. `None` for the owner's own commands (results of reminders,
    /// admin), which are not repeated without a check.
    pub write: Option<(Activation, WriteNumber)>,
    /// Wall clock of the proposer, by which relative times were made absolute.
    pub now: Timestamp,
    /// The operations, applied in order. The first rejected one rejects the whole command, and
    /// nothing is written.
    pub ops: Vec<ActorOp>,
}

/// One change or condition within an [`ActorCommand`].
#[derive(Debug, Clone, PartialEq)]
pub enum ActorOp {
    /// Inserts or replaces a state value. `expires_at: None` clears any earlier expiry.
    Upsert {
        /// The state key, unique within the actor.
        key: String,
        /// The value, which is opaque to the state machine.
        value: Bytes,
        /// The value is invisible from this instant on.
        expires_at: Option<Timestamp>,
    },
    /// Deletes a state value. A missing key is not an error.
    Delete {
        /// The state key.
        key: String,
    },
    /// Rejects the command unless the visible value of the key has this revision; with `None`,
    /// unless the key has no visible value.
    Expect {
        /// The state key.
        key: String,
        /// The expected [`StateValue::revision`](super::StateValue::revision).
        revision: Option<u64>,
    },
    /// Creates or replaces a reminder; its version is the log index of this entry.
    PutReminder {
        /// The name of the reminder, unique within the actor.
        name: String,
        /// The request as the app made it.
        spec: ReminderSpec,
        /// When the first occurrence is due.
        due: Timestamp,
        /// Whether to replace an existing reminder of this name. Otherwise the command is rejected
        /// if one exists.
        overwrite: bool,
    },
    /// Deletes a reminder. A missing reminder is not an error.
    DeleteReminder {
        /// The name of the reminder within the actor.
        name: String,
    },
    /// Records that the app has handled an occurrence. Has no effect if the reminder has a
    /// different version or a different occurrence is due.
    ReminderFired {
        /// The name of the reminder within the actor.
        name: String,
        /// The version that fired.
        reminder_version: u64,
        /// The occurrence that fired, from 1.
        occurrence: u64,
        /// When the next occurrence is due; `None` ends the reminder. The owner calculates it,
        /// because the state machine does not interpret schedules.
        next: Option<Timestamp>,
        /// The value of [`StoredReminder::skipped`] after this operation.
        skipped: u64,
    },
    /// Counts and records an occurrence that was dropped because it failed or was missed. Otherwise
    /// behaves like `ReminderFired`.
    ReminderDropped {
        /// The name of the reminder within the actor.
        name: String,
        /// The version that failed.
        reminder_version: u64,
        /// The occurrence that failed, from 1.
        occurrence: u64,
        /// When the following one is due; `None` ends the reminder.
        next: Option<Timestamp>,
        /// The value of [`StoredReminder::skipped`] after this operation.
        skipped: u64,
        /// The reason shown to operators. A long text is truncated.
        reason: String,
    },
    /// Records a registration that was discarded with a failed turn, as a dropped first firing. It
    /// changes no reminder.
    ReminderDiscarded {
        /// The name of the reminder within the actor.
        name: String,
        /// When it would have fired first.
        due: Timestamp,
        /// The reminder's data. Empty if it had none, and `None` if it was too large to keep.
        data: Option<Bytes>,
    },
    /// Stores or deletes an intent: the record of a write that the owner holds in memory. A later
    /// owner finds the record if the write was lost.
    Intent {
        /// The intent's id, which is scoped to the partition, not to the actor.
        id: IntentId,
        /// The record, which is opaque to the state machine. `None` deletes the intent.
        record: Option<Bytes>,
    },
    /// Deletes all of the actor's data: state, reminders, and the record of its last write.
    DeleteActor,
    /// Changes a shard of a topic.
    Topic {
        /// The shard to change. The proposer must make sure that it is in this partition. Only
        /// [`TopicOp::Seen`] may name any shard.
        shard: ShardKey,
        /// The change to apply.
        op: TopicOp,
    },
    /// Changes the idempotency keys of the actor.
    Key(KeyOp),
}

impl ActorOp {
    /// The name of the reminder that the operation registers or deletes.
    pub fn changed_reminder(&self) -> Option<&str> {
        if let Self::PutReminder { name, .. } | Self::DeleteReminder { name } = self {
            Some(name)
        } else {
            None
        }
    }

    /// Estimates the bytes of app data that the operation adds. An operation that adds 0 is
    /// accepted even when the disk is full.
    pub fn added_bytes(&self) -> u64 {
        const ROW_OVERHEAD: usize = 64;

        let bytes = if let Self::Upsert { key, value, .. } = self {
            ROW_OVERHEAD + key.len() + value.len()
        } else if let Self::PutReminder { name, spec, .. } = self {
            ROW_OVERHEAD + name.len() + spec.data.as_ref().map_or(0, Bytes::len)
        } else if let Self::Topic {
            op: TopicOp::Publish { events, .. },
            ..
        } = self
        {
            events.iter().map(|event| event.size()).sum()
        } else if let Self::Key(KeyOp::Use { key, response, .. }) = self {
            ROW_OVERHEAD + key.id.len() + response.as_ref().map_or(0, |response| response.len())
        } else {
            0
        };

        bytes as u64
    }
}

/// The response to a proposal after its entry has been applied.
#[derive(Debug, Clone, PartialEq)]
pub enum PartitionResponse {
    /// The response to a `Claim`: the epoch that it began.
    Claimed {
        /// The previous epoch plus one.
        epoch: Epoch,
    },
    /// The command took effect; a repeated write took effect the first time.
    Done,
    /// The command's epoch is not the current one. Nothing was written.
    Fenced {
        /// The epoch of the last applied claim.
        current: Epoch,
    },
    /// The content is not valid. None of its operations took effect.
    Rejected(CommandRejection),
}

/// Why an [`ActorCommand`] of the current epoch changed nothing.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CommandRejection {
    /// `PutReminder` without `overwrite` found a reminder.
    #[error("actor reminder already exists: {name}")]
    ReminderExists {
        /// The name that is taken.
        name: String,
    },
    /// A write number below the last applied one of the same activation: a late repeat.
    #[error("write {given} is older than the last write {last}")]
    StaleWrite {
        /// The write number of the command.
        given: u64,
        /// The last one that was applied.
        last: u64,
    },
    /// The key's visible value is not the one that the command expects.
    #[error("{}", describe_revision(key, *revision))]
    Unexpected {
        /// The key of the first `Expect` that does not hold.
        key: String,
        /// The key's actual revision, or `None` if it has no visible value.
        revision: Option<u64>,
    },
    /// A [`RestoreHold`] covers the rows, or the command belongs to a run that has ended.
    #[error(
        "a restore of this data has not ended. If it was interrupted, repeat its command, or \
         give it up with `callboard restore --abandon`"
    )]
    Restoring,
    /// An operation on a shard is refused.
    #[error(transparent)]
    Topic(TopicRejection),
    /// An idempotency key is refused.
    #[error(transparent)]
    Key(KeyRefusal),
}

fn describe_revision(key: &str, revision: Option<u64>) -> String {
    match revision {
        Some(revision) => format!("key {key} is at {revision}"),
        None => format!("there is nothing under key {key}"),
    }
}

/// A change that an applied entry reports to the node that runs the machine, in addition to the
/// response. It is the same on every replica.
#[derive(Debug, Clone, PartialEq)]
pub enum PartitionEffect {
    /// A claim was applied.
    Claimed {
        /// The claim as it was proposed.
        claim: ClaimCommand,
        /// The epoch that it began.
        epoch: Epoch,
    },
    /// A reminder was created, replaced, or advanced to its next occurrence.
    ReminderSet {
        /// The actor that has the reminder.
        actor: ActorKey,
        /// The reminder's name within the actor.
        name: String,
        /// The reminder's row after the command.
        reminder: StoredReminder,
    },
    /// A reminder was deleted or has ended.
    ReminderGone {
        /// The actor that had the reminder.
        actor: ActorKey,
        /// The reminder's name within the actor.
        name: String,
        /// The version that is gone. A later one is not affected.
        reminder_version: u64,
    },
    /// A claim lowered the stored clock, which was ahead by this many microseconds. The node logs
    /// and counts it.
    ClockLowered {
        /// The stored clock before the claim, minus the clock of the claim.
        by_micros: u64,
    },
    /// A shard's head or groups have changed, or a restore has written it. Acknowledgements and
    /// attempts do not produce this effect. For `ShardKey::for_groups`: a group was registered or
    /// forgotten.
    ShardChanged {
        /// The shard.
        shard: ShardKey,
        /// The shard's head after the command.
        head: ShardHead,
    },
}

/// The result of applying one entry; its writes went to the
/// [`PartitionRows`](super::PartitionRows).
#[derive(Debug, Clone, PartialEq)]
pub struct ApplyOutcome {
    /// The response for the proposer.
    pub response: PartitionResponse,
    /// The effects for the node, in the order of their operations.
    pub effects: Vec<PartitionEffect>,
}
