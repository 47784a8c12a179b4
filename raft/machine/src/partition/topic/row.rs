//! The rows of a topic's shard, and their state keys. Numbers in keys are 16 hexadecimal digits.
//!
//! | key | row |
//! |---|---|
//! | `a` | the last [`GroupProgress`] of each subscription for actors that has no group any more |
//! | `a` target, topic | the [`GroupRecord`] of its first group, in `ShardKey::for_groups` |
//! | `c` group | [`GroupProgress`] |
//! | `d` due time, sequence number | [`DelayedRecord`](super::DelayedRecord) |
//! | `e` position of its last event | [`EventBatch`] |
//! | `g` | the names of the groups that have a cursor |
//! | `n` | the aliases of a namespace, in `ShardKey::for_groups` of an empty name. The machine does not read it |
//! | `p` length of the group (4 digits), group, position | [`ParkedRecord`] |
//! | `r` | all [`GroupRecord`]s of a component, in `ShardKey::for_groups` |
//! | `~` | [`ShardHead`]. It sorts last, so a restore writes it after the other rows |

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use callboard_types::{ShardKey, Timestamp, covers};

use super::delayed::DelayedSummary;
use super::history::{ActorBinding, DeadLetterRecord, GroupHistory, StoredOrigin};
use super::op::EventRecord;
use super::terms::{CursorTerms, GroupTerms, RetainedEvents};

/// How long an actor's mark, the record of the latest event that it has handled, is kept after its
/// last change. It may expire because an event is only redelivered until its acknowledgement is
/// committed.
pub const MARK_TTL: Duration = Duration::from_secs(30 * 24 * 3_600);

/// The key of the [`ShardHead`].
pub const HEAD_KEY: &str = "~";
/// The key of the names of the groups that have a cursor.
pub const JOINED_KEY: &str = "g";
/// The key of the [`GroupRecord`]s of a component.
pub const GROUPS_KEY: &str = "r";

/// Returns the key of a [`GroupProgress`].
pub fn progress_key(group: &str) -> String {
    format!("c{group}")
}

/// The maximum number of events in an [`EventBatch`].
pub const BATCH_EVENTS: u64 = 16;

/// Returns the key of the [`EventBatch`] that ends with this event.
pub fn event_key(position: u64) -> String {
    format!("e{position:016x}")
}

/// Returns the last position of a batch that contains this event along with others.
pub const fn batch_end(position: u64) -> u64 {
    position | (BATCH_EVENTS - 1)
}

/// Returns the keys of the one or two rows that may contain this event.
pub fn candidate_event_keys(position: u64) -> impl Iterator<Item = String> {
    let shared_row_end = Some(batch_end(position)).filter(|end| *end != position);
    std::iter::once(position)
        .chain(shared_row_end)
        .map(event_key)
}

/// Returns the key of a [`ParkedRecord`].
pub fn parked_key(group: &str, position: u64) -> String {
    format!("p{:04x}{group}{position:016x}", group.len())
}

/// Returns the key range of all parked events of a group.
pub fn parked_keys(group: &str) -> Range<String> {
    // `g` sorts after all hexadecimal digits.
    format!("p{:04x}{group}", group.len())..format!("p{:04x}{group}g", group.len())
}

/// Returns the key of an actor's mark within its `marks_storage_key`. The row is the highest
/// [`EventStamp`] that it has seen.
pub fn mark_key(shard: &ShardKey, group: &str) -> String {
    format!(
        "{}\0{}\0{}\0{group}",
        shard.topic.pubsub, shard.topic.name, shard.number
    )
}

/// The position range and the counters of a shard. The row is never deleted, so no position is
/// assigned twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ShardHead {
    /// The position of the oldest stored event. All events in `first..next` are stored.
    pub first: u64,
    /// The position that the next event gets.
    pub next: u64,
    /// The size of all events before `first`, in bytes.
    pub first_offset: u64,
    /// The size of all events before `next`, in bytes.
    pub next_offset: u64,
    /// The stored events that no group needs.
    pub retained: RetainedEvents,
    /// The number of parked events across all groups.
    pub parked: u64,
    /// The size of the parked events, in bytes.
    pub parked_bytes: u64,
    /// The events that have no position yet.
    pub delayed: DelayedSummary,
    /// How many events a limit or a purge has removed while a group still needed them, or before
    /// the first group. An event that one group drops, discards or leaves behind counts once for
    /// that group.
    pub dropped: u64,
}

impl ShardHead {
    /// The number of stored events, excluding parked ones.
    pub fn events(&self) -> u64 {
        self.next.saturating_sub(self.first)
    }

    /// The size of the stored events, excluding parked ones, in bytes.
    pub fn bytes(&self) -> u64 {
        self.next_offset.saturating_sub(self.first_offset)
    }

    /// The position after the retained events. No cursor is below it.
    pub fn first_waiting(&self) -> u64 {
        self.first.saturating_add(self.retained.events)
    }

    /// The number of stored events that wait for a group, which excludes the retained ones.
    pub fn waiting(&self) -> u64 {
        self.events().saturating_sub(self.retained.events)
    }

    /// The size of the waiting events, in bytes.
    pub fn waiting_bytes(&self) -> u64 {
        self.bytes().saturating_sub(self.retained.bytes)
    }

    /// The size of all events that count when a publish is checked against the backlog limit, in
    /// bytes: all but the retained ones.
    pub fn backlog_bytes(&self) -> u64 {
        self.all_bytes().saturating_sub(self.retained.bytes)
    }

    /// The number of parked and delayed events. They count against the limit, but cannot be
    /// evicted.
    pub fn pinned(&self) -> u64 {
        self.parked.saturating_add(self.delayed.events)
    }

    /// The size of the parked and delayed events, in bytes.
    pub fn pinned_bytes(&self) -> u64 {
        self.parked_bytes.saturating_add(self.delayed.bytes)
    }

    /// The size of the stored, parked and delayed events, in bytes.
    pub fn all_bytes(&self) -> u64 {
        self.bytes().saturating_add(self.pinned_bytes())
    }
}

/// Orders the events of a shard for the marks of actors. A shard whose log has lost its end reuses
/// positions, but never revisions ([`crate::revision`]). So its later events still have higher
/// stamps than the lost ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct EventStamp {
    /// The event's [`StoredEvent::revision`].
    pub revision: u64,
    /// The event's [`StoredEvent::position`].
    pub position: u64,
}

/// An event in its shard.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StoredEvent {
    /// The event's number in the shard, from 0 and without gaps.
    pub position: u64,
    /// The revision of the entry that has appended it; 0 in early backups. A restore does not
    /// change it.
    pub revision: u64,
    /// The size of all earlier events of the shard, in bytes.
    pub offset: u64,
    /// Wall clock of the proposer of that entry. For a delayed event, the entry is its release.
    pub published_at: Timestamp,
    /// The only group that receives the event, if an operator has sent a parked event again. All
    /// other groups acknowledge it without a delivery.
    pub only_group: Option<String>,
    /// The origin of a redelivered copy or a dead letter.
    pub origin: Option<Box<StoredOrigin>>,
    /// The event as it was published.
    pub event: EventRecord,
}

impl StoredEvent {
    /// Returns the failure details if this is a dead letter that can still be sent back. A copy of
    /// a dead letter cannot.
    pub fn unsent_letter(&self) -> Option<&DeadLetterRecord> {
        let origin = self
            .origin
            .as_deref()
            .filter(|_| self.only_group.is_none())?;
        origin
            .letter
            .as_ref()
            .filter(|_| origin.sent_back_at.is_none())
    }
}

/// The events of one row: in order, and without a gap. A stored batch has at least one.
///
/// A row costs the store more than a small event does, so those of one publish share rows. A batch
/// of several events ends at [`batch_end`]. So a reader finds each event with two lookups at most
/// ([`candidate_event_keys`]).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct EventBatch(pub Vec<StoredEvent>);

impl EventBatch {
    /// The maximum size of a batch. Events that exceed it together get a row each, because a
    /// delivery reads the whole row of its event.
    pub const MAX_BYTES: usize = 16 << 10;

    /// Removes and returns the event at this position. The result does not keep the bytes of the
    /// other events in memory.
    pub fn take(&mut self, position: u64) -> Option<StoredEvent> {
        let index = self
            .0
            .iter()
            .position(|stored| stored.position == position)?;
        let mut stored = self.0.remove(index);

        // A small event may share its buffer with the rest of the row.
        if stored.event.size() < Self::MAX_BYTES {
            stored.event.data = Bytes::copy_from_slice(&stored.event.data);
        }
        Some(stored)
    }
}

/// An event that a group has given up on, kept for operators.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ParkedRecord {
    /// A copy of the event, so that the shard can be trimmed.
    pub stored: StoredEvent,
    /// How many attempts have failed.
    pub attempts: u32,
    /// Wall clock of the proposer.
    pub parked_at: Timestamp,
    /// Why the last attempt has failed; at most 1 KiB.
    pub reason: String,
}

/// The failed attempts of one event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FailedAttempts {
    /// The number of failed attempts.
    pub attempts: u32,
    /// When the next attempt is due.
    pub next_at: Timestamp,
}

impl FailedAttempts {
    /// The `next_at` of an event that was in flight when its app crashed. It is due at once, and is
    /// tried alone.
    pub const INTERRUPTED: Timestamp = Timestamp(0);
}

/// The progress of one group in one shard. Its maps stay small, because the owner only delivers
/// within a limited window of events.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct GroupProgress {
    /// The first position that is not acknowledged.
    pub cursor: u64,
    /// The terms with which the group joined.
    pub terms: CursorTerms,
    /// The acknowledged ranges above the cursor, as a map from start to exclusive end. No two
    /// ranges are adjacent.
    pub acknowledged: BTreeMap<u64, u64>,
    /// The failed attempts by position. None of these events is acknowledged.
    pub attempts: BTreeMap<u64, FailedAttempts>,
    /// The group's seeks, and its subscription for actors.
    pub history: GroupHistory,
    /// The number of the group's parked events.
    pub parked: u64,
    /// The size of the group's parked events, in bytes.
    pub parked_bytes: u64,
}

impl GroupProgress {
    /// Whether the group is done with the event.
    pub fn is_acknowledged(&self, position: u64) -> bool {
        let range = self.acknowledged.range(..=position).next_back();
        position < self.cursor || range.is_some_and(|(_, end)| position < *end)
    }

    /// Returns the number of unacknowledged events before `next`.
    pub fn lag(&self, next: u64) -> u64 {
        let range_lengths = self
            .acknowledged
            .iter()
            .map(|(start, end)| end.saturating_sub(*start));
        range_lengths.fold(next.saturating_sub(self.cursor), u64::saturating_sub)
    }

    /// Returns the number of unacknowledged events that are lost if the group leaves. An ephemeral
    /// group loses none, nor does one that shares its subscription for actors with another group.
    pub fn lost_by_leaving(&self, next: u64) -> u64 {
        let has_other_name = self
            .history
            .actors
            .as_ref()
            .is_some_and(ActorBinding::is_shared);
        if has_other_name || self.terms.is_ephemeral {
            0
        } else {
            self.lag(next)
        }
    }

    /// Marks one event as done. The cursor moves only over acknowledged events.
    pub fn acknowledge(&mut self, position: u64) {
        if self.is_acknowledged(position) {
            return;
        }

        self.attempts.remove(&position);
        // Merge with the adjacent ranges, so that no two ranges touch.
        let after = position.saturating_add(1);
        let end = self.acknowledged.remove(&after).unwrap_or(after);
        if position == self.cursor {
            self.cursor = end;
            return;
        }

        let preceding_range = self
            .acknowledged
            .range(..position)
            .next_back()
            .filter(|(_, end)| **end == position);
        let start = preceding_range.map_or(position, |(start, _)| *start);
        self.acknowledged.insert(start, end);
    }

    /// Moves the cursor over the events before `first`, which a limit or a purge has removed.
    pub fn skip_to(&mut self, first: u64) {
        if self.cursor >= first {
            return;
        }

        self.cursor = first;
        // Also pass the acknowledged ranges that the cursor now reaches.
        while let Some(range) = self.acknowledged.first_entry()
            && *range.key() <= self.cursor
        {
            self.cursor = self.cursor.max(range.remove());
        }

        self.attempts = self.attempts.split_off(&first);
    }
}

/// A consumer group of a topic, as the cluster has agreed on it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct GroupRecord {
    /// The name of the topic. A `*` at its end stands for one or more characters.
    pub topic: String,
    /// The name of the group.
    pub group: String,
    /// The earliest publish time of the events that the group receives, or `None` for all stored
    /// events.
    pub since: Option<Timestamp>,
    /// Wall clock of the proposer of its last registration.
    pub seen_at: Timestamp,
    /// The registration order: higher than that of every group that the component had when this one
    /// first registered. 0 in early backups.
    pub order: u64,
    /// The terms that the group has requested.
    pub terms: GroupTerms,
}

impl GroupRecord {
    /// Whether the group gets the events of the topic with this name.
    pub fn covers(&self, topic: &str) -> bool {
        covers(&self.topic, topic)
    }
}

/// A shard without its events, as one entry of the log has left it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ShardProgress {
    /// The shard's position range and counters.
    pub head: ShardHead,
    /// The progress of each group, by name. No cursor is below `head.first`.
    pub groups: BTreeMap<String, GroupProgress>,
}
