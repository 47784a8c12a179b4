//! The rows of delayed events. Such an event has no position until the owner releases it.
//!
//! If it got its position when it was published, it would hold back the cursor of every consumer
//! group. Actors would also skip it, because each remembers only the latest event that it has
//! handled.

use std::ops::Range;

use callboard_types::Timestamp;

use super::op::EventRecord;

/// The key of an empty row before all delayed events. A seek for the first row of the shard ends
/// there, so it does not pass the tombstones of released events.
pub const DELAYED_SENTINEL_KEY: &str = "d";
/// The maximum number of events in one release.
pub const RELEASE_EVENTS: usize = 256;
/// The byte budget of one release. The release ends with the event that reaches it.
pub const RELEASE_BYTES: u64 = 1 << 20;

/// Identifies a delayed event in its shard. Events are released in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct DelayedId {
    /// The event is not released before this instant.
    pub due_at: Timestamp,
    /// How many events the shard has delayed before this one.
    pub sequence: u64,
}

impl DelayedId {
    /// The lowest possible id.
    pub const MIN: Self = Self {
        due_at: Timestamp::MIN,
        sequence: 0,
    };

    /// Returns the key of the [`DelayedRecord`]. The sign bit of the time is inverted, so keys sort
    /// as ids do.
    pub fn key(self) -> String {
        format!(
            "d{:016x}{:016x}",
            self.due_at.as_micros() ^ i64::MIN,
            self.sequence
        )
    }

    /// Parses a key made by [`Self::key`]. Returns `None` for the key of any other row.
    pub fn from_key(key: &str) -> Option<Self> {
        let (time, sequence) = key.strip_prefix('d')?.split_at_checked(16)?;
        let micros = u64::from_str_radix(time, 16).ok()?.cast_signed() ^ i64::MIN;
        Some(Self {
            due_at: Timestamp::from_micros(micros),
            sequence: u64::from_str_radix(sequence, 16).ok()?,
        })
    }

    /// Returns the key range of this event and all later ones.
    pub fn keys_from(self) -> Range<String> {
        // `g` sorts after all hexadecimal digits.
        self.key().."dg".to_owned()
    }

    /// The lowest id after this one.
    pub fn successor(self) -> Self {
        Self {
            sequence: self.sequence.saturating_add(1),
            ..self
        }
    }
}

/// A delayed event that has not been released yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DelayedRecord {
    /// The id, which orders the delayed events.
    pub id: DelayedId,
    /// Wall clock of the proposer of its publish.
    pub accepted_at: Timestamp,
    /// The event that the release will append.
    pub event: EventRecord,
}

/// The summary of a shard's delayed events, stored in its head.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DelayedSummary {
    /// The number of delayed events.
    pub events: u64,
    /// The total size of the delayed events, in bytes.
    pub bytes: u64,
    /// The event that is due first. Scans start here, past the tombstones of released events.
    pub first: Option<DelayedId>,
    /// The sequence number of the next delayed event.
    pub next_sequence: u64,
}

impl DelayedSummary {
    /// Returns a summary without events that continues the sequence numbers.
    pub fn emptied(self) -> Self {
        Self {
            next_sequence: self.next_sequence,
            ..Self::default()
        }
    }
}
