//! The rows of a shard, and their keys within its place. Numbers in keys are 16 hexadecimal digits.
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

/// A mark is kept this long after its last change. An event comes again only until its
/// acknowledgement is committed.
pub const MARK_TTL: Duration = Duration::from_secs(30 * 24 * 3_600);

/// The key of the [`ShardHead`].
pub const HEAD_KEY: &str = "~";
/// The key of the names of the groups that have a cursor.
pub const JOINED_KEY: &str = "g";
/// The key of the [`GroupRecord`]s of a component.
pub const GROUPS_KEY: &str = "r";

/// The key of a [`GroupProgress`].
pub fn progress_key(group: &str) -> String {
    format!("c{group}")
}

/// The most events of an [`EventBatch`].
pub const BATCH_EVENTS: u64 = 16;

/// The key of the [`EventBatch`] that ends with this event.
pub fn event_key(position: u64) -> String {
    format!("e{position:016x}")
}

/// Where a batch ends if it has this event and others.
pub const fn batch_end(position: u64) -> u64 {
    position | (BATCH_EVENTS - 1)
}

/// The keys of the one or two rows that may have this event.
pub fn candidate_event_keys(position: u64) -> impl Iterator<Item = String> {
    let shared = Some(batch_end(position)).filter(|end| *end != position);
    std::iter::once(position).chain(shared).map(event_key)
}

/// The key of a [`ParkedRecord`].
pub fn parked_key(group: &str, position: u64) -> String {
    format!("p{:04x}{group}{position:016x}", group.len())
}

/// The keys of all parked events of a group.
pub fn parked_keys(group: &str) -> Range<String> {
    // `g` follows all digits.
    format!("p{:04x}{group}", group.len())..format!("p{:04x}{group}g", group.len())
}

/// The key of an actor's mark within its `marks_storage_key`. The row is the highest [`EventStamp`] that
/// it has seen.
pub fn mark_key(shard: &ShardKey, group: &str) -> String {
    format!(
        "{}\0{}\0{}\0{group}",
        shard.topic.pubsub, shard.topic.name, shard.number
    )
}

/// What a shard has. The row is never deleted, so no position is given out twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ShardHead {
    /// The position of the oldest kept event. All events of `first..next` are kept.
    pub first: u64,
    /// The position that the next event gets.
    pub next: u64,
    /// The size of all events before `first`, in bytes.
    pub first_offset: u64,
    /// The size of all events before `next`, in bytes.
    pub next_offset: u64,
    /// The part of the kept events that no group needs.
    pub retained: RetainedEvents,
    /// Parked events of all groups.
    pub parked: u64,
    /// Their size, in bytes.
    pub parked_bytes: u64,
    /// The events that have no position yet.
    pub delayed: DelayedSummary,
    /// How many events a limit or a purge has removed while a group still needed them, or before
    /// the first group. An event that one group drops, discards or leaves behind counts once for
    /// that group.
    pub dropped: u64,
}

impl ShardHead {
    /// How many events are kept, without parked ones.
    pub fn events(&self) -> u64 {
        self.next.saturating_sub(self.first)
    }

    /// Their size, in bytes.
    pub fn bytes(&self) -> u64 {
        self.next_offset.saturating_sub(self.first_offset)
    }

    /// The position after the retained events. No cursor is below it.
    pub fn first_waiting(&self) -> u64 {
        self.first.saturating_add(self.retained.events)
    }

    /// How many kept events are not retained: they wait for a group.
    pub fn waiting(&self) -> u64 {
        self.events().saturating_sub(self.retained.events)
    }

    /// Their size, in bytes.
    pub fn waiting_bytes(&self) -> u64 {
        self.bytes().saturating_sub(self.retained.bytes)
    }

    /// The size of all events that may cause a refusal, in bytes: all but the retained ones.
    pub fn backlog_bytes(&self) -> u64 {
        self.all_bytes().saturating_sub(self.retained.bytes)
    }

    /// How many events count against the limit, but cannot be removed to make room: the parked and
    /// the delayed ones.
    pub fn pinned(&self) -> u64 {
        self.parked.saturating_add(self.delayed.events)
    }

    /// Their size, in bytes.
    pub fn pinned_bytes(&self) -> u64 {
        self.parked_bytes.saturating_add(self.delayed.bytes)
    }

    /// The size of the kept, parked and delayed events, in bytes.
    pub fn all_bytes(&self) -> u64 {
        self.bytes().saturating_add(self.pinned_bytes())
    }
}

/// Orders the events of a shard for the marks of actors. A shard whose log has lost its end gives
/// out positions again, but no revision ([`crate::revision`]). So its later events still have
/// higher stamps than the lost ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct EventStamp {
    /// See [`StoredEvent::revision`].
    pub revision: u64,
    /// See [`StoredEvent::position`].
    pub position: u64,
}

/// An event in its shard.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StoredEvent {
    /// Its number in the shard, from 0 and without gaps.
    pub position: u64,
    /// The revision of the entry that has appended it; 0 in early backups. A restore does not
    /// change it.
    pub revision: u64,
    /// The size of all earlier events of the shard, in bytes.
    pub offset: u64,
    /// Wall clock of the proposer of that entry. For a delayed event, the entry is its release.
    pub published_at: Timestamp,
    /// Set if an operator has sent a parked event again. All other groups acknowledge it without a
    /// delivery.
    pub only_group: Option<String>,
    /// Set for such a copy, and for a dead letter.
    pub origin: Option<Box<StoredOrigin>>,
    /// As it was published.
    pub event: EventRecord,
}

impl StoredEvent {
    /// Its origin, if it is a dead letter that can still be sent back. A copy of a dead letter
    /// cannot.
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
    /// Events with more bytes together get a row each, because a delivery reads the whole row of
    /// its event.
    pub const MAX_BYTES: usize = 16 << 10;

    /// Takes the event at this position out. It does not keep the bytes of the others in memory.
    pub fn take(&mut self, position: u64) -> Option<StoredEvent> {
        let mut stored = self.0.remove(
            self.0
                .iter()
                .position(|stored| stored.position == position)?,
        );
        if stored.event.size() < Self::MAX_BYTES {
            stored.event.data = Bytes::copy_from_slice(&stored.event.data);
        }
        Some(stored)
    }
}

/// An event that a group has given up.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ParkedRecord {
    /// A copy, so that the shard can be trimmed.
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
    /// How many have failed.
    pub attempts: u32,
    /// When the next one is due.
    pub next_at: Timestamp,
}

impl FailedAttempts {
    /// The `next_at` of an event that was at work when its app crashed. It is due at once, and is
    /// tried alone.
    pub const INTERRUPTED: Timestamp = Timestamp(0);
}

/// How far one group has come in one shard. The owner's window limits the size of its maps.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct GroupProgress {
    /// The first position that is not acknowledged.
    pub cursor: u64,
    /// As the group has joined.
    pub terms: CursorTerms,
    /// The acknowledged ranges above the cursor: start to end, without the end. They do not touch
    /// each other.
    pub acknowledged: BTreeMap<u64, u64>,
    /// By position. None of these events is acknowledged.
    pub attempts: BTreeMap<u64, FailedAttempts>,
    /// Its seeks, and its subscription for actors.
    pub history: GroupHistory,
    /// Its parked events.
    pub parked: u64,
    /// Their size, in bytes.
    pub parked_bytes: u64,
}

impl GroupProgress {
    /// Whether the group is done with the event.
    pub fn is_acknowledged(&self, position: u64) -> bool {
        let range = self.acknowledged.range(..=position).next_back();
        position < self.cursor || range.is_some_and(|(_, end)| position < *end)
    }

    /// How many events before `next` are not acknowledged.
    pub fn lag(&self, next: u64) -> u64 {
        let range_lengths = self
            .acknowledged
            .iter()
            .map(|(start, end)| end.saturating_sub(*start));
        range_lengths.fold(next.saturating_sub(self.cursor), u64::saturating_sub)
    }

    /// How many of them are lost if the group leaves. An ephemeral group loses none, nor does one
    /// with another name.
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
    /// The group wants no event that was published before this instant. `None`: it wants all that
    /// are kept.
    pub since: Option<Timestamp>,
    /// Wall clock of the proposer of its last registration.
    pub seen_at: Timestamp,
    /// Higher than that of each group that the component had at its first registration. 0 in early
    /// backups.
    pub order: u64,
    /// What it has asked for.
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
    /// What it has.
    pub head: ShardHead,
    /// By the name of the group. No cursor is below `head.first`.
    pub groups: BTreeMap<String, GroupProgress>,
}
