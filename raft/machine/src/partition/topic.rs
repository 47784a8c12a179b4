//! The shards of topics: events, the cursors of consumer groups, attempts and parked events.
//!
//! A shard is a sequence of events with positions from its own counter, so it can be restored into
//! any partition. Its rows are state rows under `ShardKey::storage_key`. The owner of the partition
//! decides what to deliver and when; this module only keeps what must survive a crash.
//!
//! A group's *cursor* is its first unacknowledged position. An event is *parked* when a group has
//! given up on it, and *retained* when it stays although all groups have passed it.
//!
//! `op` has the operations, `row` the main rows, and `codec` their bytes. `delayed` adds events
//! that are not due yet, `history` seeks and dead letters, and `terms` the options of groups.
//!
//! # Invariants
//!
//! - A position is assigned only once. The stored events have no gap.
//! - A delayed event gets one position, and not before it is due.
//! - A cursor passes only events that are acknowledged, or that a limit, a purge or a seek has
//!   counted as dropped.
//! - A trim removes no event that a group with a cursor still needs. The owner gives each
//!   registered group a cursor before it trims.
//! - No group needs a retained event. So a limit removes those first, and does not count them.
//! - An actor commits at most one turn for an event of a group, and one more for each seek that
//!   requests it.
//!
//! Deliberately absent: timers, retry policies, and the expiry of events.

mod codec;
mod delayed;
mod history;
mod op;
mod row;
mod terms;

#[cfg(test)]
mod delayed_test;
#[cfg(test)]
mod model_test;

pub use codec::TopicRow;
pub use delayed::{
    DELAYED_SENTINEL_KEY, DelayedId, DelayedRecord, DelayedSummary, RELEASE_BYTES, RELEASE_EVENTS,
};
pub use history::{ActorBinding, DeadLetterRecord, GroupHistory, GroupReplay, StoredOrigin};
pub use op::{BacklogLimit, BacklogOverflow, EventRecord, TopicOp, TopicRejection};
pub use row::{
    EventBatch, EventStamp, FailedAttempts, GROUPS_KEY, GroupProgress, GroupRecord, HEAD_KEY,
    JOINED_KEY, MARK_TTL, ParkedRecord, ShardHead, ShardProgress, StoredEvent, batch_end,
    candidate_event_keys, event_key, mark_key, parked_key, parked_keys, progress_key,
};
pub use terms::{CursorTerms, GroupTerms, NodeRun, RetainedEvents};
