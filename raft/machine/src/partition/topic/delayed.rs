//! The rows of delayed events. Such an event has no position until the owner releases it.
//!
//! With a position from its publish, it would hold back every cursor, and the marks of actors would
//! skip it.

use std::ops::Range;

use callboard_types::Timestamp;

use super::op::EventRecord;

/// The key of an empty row before all delayed events. A seek for the first row of the shard ends
/// there, so it does not pass the tombstones of released events.
pub const DELAYED_SENTINEL_KEY: &str = "d";
/// The most events of one release.
pub const RELEASE_EVENTS: usize = 256;
/// A release ends with the event that reaches this many bytes.
pub const RELEASE_BYTES: u64 = 1 << 20;

/// Names a delayed event in its shard. Events are released in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct DelayedId {
    /// The event is not released before this instant.
    pub due_at: Timestamp,
    /// How many events the shard has delayed before this one.
    pub sequence: u64,
}

impl DelayedId {
    /// No id is lower.
    pub const MIN: Self = Self {
        due_at: Timestamp::MIN,
        sequence: 0,
    };

    /// The key of the [`DelayedRecord`]. The sign bit of the time is inverted, so keys sort as ids
    /// do.
    pub fn key(self) -> String {
        format!(
            "d{:016x}{:016x}",
            self.due_at.as_micros() ^ i64::MIN,
            self.sequence
        )
    }

    /// The inverse of [`Self::key`]. `None`: it is the key of another row.
    pub fn from_key(key: &str) -> Option<Self> {
        let (time, sequence) = key.strip_prefix('d')?.split_at_checked(16)?;
        let micros = u64::from_str_radix(time, 16).ok()?.cast_signed() ^ i64::MIN;
        Some(Self {
            due_at: Timestamp::from_micros(micros),
            sequence: u64::from_str_radix(sequence, 16).ok()?,
        })
    }

    /// The keys of this event and all later ones.
    pub fn keys_from(self) -> Range<String> {
        // `g` follows all digits.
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

/// An event that waits for its time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DelayedRecord {
    /// Its place among the delayed events.
    pub id: DelayedId,
    /// Wall clock of the proposer of its publish.
    pub accepted_at: Timestamp,
    /// As the release appends it.
    pub event: EventRecord,
}

/// What the head of a shard says of its delayed events.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DelayedSummary {
    /// How many there are.
    pub events: u64,
    /// Their size, in bytes.
    pub bytes: u64,
    /// The one that is due first. Each scan begins there, behind the tombstones of released events.
    pub first: Option<DelayedId>,
    /// The sequence number that the next one gets.
    pub next_sequence: u64,
}

impl DelayedSummary {
    /// The summary after the last event has gone.
    pub fn emptied(self) -> Self {
        Self {
            next_sequence: self.next_sequence,
            ..Self::default()
        }
    }
}
