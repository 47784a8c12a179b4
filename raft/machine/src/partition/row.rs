//! The rows of a partition: state, reminders and ownership.

use bytes::Bytes;
use callboard_types::{ActorKey, Epoch, FailurePolicy, NodeId, ReplicaId, Timestamp};

/// The value stored under one state key of an actor.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StateValue {
    /// The bytes that the app wrote, opaque to the state machine.
    pub value: Bytes,
    /// The value is invisible from this instant on.
    pub expires_at: Option<Timestamp>,
    /// Log index of the entry that wrote it, plus the partition's
    /// [offset](super::PartitionRows::revision_offset) at that time.
    pub revision: u64,
}

/// Whether a read may return `value`. `clock` is the reader's, but never below the partition's
/// stored one, so that an expired value stays expired.
pub fn is_visible(value: &StateValue, clock: Timestamp) -> bool {
    value.expires_at.is_none_or(|end| clock < end)
}

/// The request that registered a reminder. Strings are stored verbatim, because responses echo
/// them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReminderSpec {
    /// JSON text for the app, or `None` if the request had no `data`, which is not the same as
    /// `null`.
    pub data: Option<Bytes>,
    /// The first due time, as an instant or a duration. Empty if not specified.
    pub due_time: String,
    /// The repetition period. The owner parses it again to calculate the next occurrence.
    pub period: String,
    /// The time to live, as an instant or a duration. Empty if not specified. `expires_at` holds
    /// the resolved value.
    pub ttl: String,
    /// Total number of firings, including the first one, or `None` for no limit.
    pub repeats: Option<u64>,
    /// The latest instant at which an occurrence may be due (inclusive).
    pub expires_at: Option<Timestamp>,
    /// How many attempts one occurrence gets.
    pub policy: FailurePolicy,
}

/// A stored reminder: the request and its next occurrence.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredReminder {
    /// The request. It never changes within one version.
    pub spec: ReminderSpec,
    /// Log index of the entry that created it. Differs between a reminder and its re-registration.
    pub reminder_version: u64,
    /// The occurrence that is due next; the first one is 1.
    pub occurrence: u64,
    /// When that occurrence is due.
    pub due: Timestamp,
    /// Wall clock of the proposer at creation.
    pub registered: Timestamp,
    /// The number of occurrences that the failure policy has dropped.
    pub dropped: u64,
    /// The number of missed firings that were skipped without an occurrence of their own. They are
    /// not part of `occurrence`.
    pub skipped: u64,
}

impl StoredReminder {
    /// The due time of a parked reminder: an odd moment of the last second that RFC 3339 can express,
    /// which no user chooses. So the row stays whole, never fires by itself, and ends the index.
    pub const PARKED: Timestamp = Timestamp::from_micros(253_402_300_799_271_828);

    /// Whether the last firing of the schedule has failed, and waits for an operator.
    pub fn is_parked(&self) -> bool {
        self.due == Self::PARKED
    }

    /// The number of the next firing, or of the one that has failed if the reminder is parked.
    pub fn pending_number(&self) -> u64 {
        (self.number() - u64::from(self.is_parked())).max(1)
    }

    /// The number of the next firing in the schedule, from 1.
    pub fn number(&self) -> u64 {
        self.occurrence.saturating_add(self.skipped)
    }
}

/// An occurrence that was dropped because of its failure policy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DroppedFiring {
    /// The actor of the reminder. The record stays when the actor is deleted.
    pub actor: ActorKey,
    /// The name of the reminder within the actor.
    pub name: String,
    /// The version of the reminder at that time.
    pub reminder_version: u64,
    /// The [number](StoredReminder::number) of the dropped firing.
    pub occurrence: u64,
    /// When it was due.
    pub due: Timestamp,
    /// Wall clock of the proposer that dropped it.
    pub dropped_at: Timestamp,
    /// Why the last attempt failed, for operators; at most 1 KiB.
    pub reason: String,
    /// The reminder's data, so that an operator can fire it again. Empty if it had none, and `None`
    /// if it was too large to keep.
    pub data: Option<Bytes>,
}

/// The key of an [intent](super::ActorOp::Intent), the record of a write that an owner holds only
/// in memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct IntentId {
    /// The epoch whose owner holds the write.
    pub epoch: Epoch,
    /// The sequence number among that owner's intents.
    pub number: u64,
}

/// The owner of the partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PartitionOwnership {
    /// The number of its claim.
    pub epoch: Epoch,
    /// The node that made the claim. It may have failed since.
    pub node: NodeId,
    /// The replica on that node.
    pub replica: ReplicaId,
    /// The [nonce](super::ClaimCommand::nonce) of the claim.
    pub nonce: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_invisible_from_its_expiry_on() {
        let value = |expires_at| StateValue {
            value: Bytes::new(),
            expires_at,
            revision: 1,
        };
        assert!(is_visible(&value(None), Timestamp::MAX));
        assert!(is_visible(&value(Some(Timestamp(10))), Timestamp(9)));
        assert!(!is_visible(&value(Some(Timestamp(10))), Timestamp(10)));
        assert!(!is_visible(&value(Some(Timestamp(10))), Timestamp(11)));
    }
}
