//! The operations on a shard of a topic, and why one may be refused.
//!
//! A shard is a numbered sequence of events, with a cursor for each consumer group. The special
//! shard `ShardKey::for_groups` has the registered groups of a pub/sub component instead.

use std::time::Duration;

use bytes::Bytes;
use callboard_types::Timestamp;

use super::history::DeadLetterRecord;
use super::terms::{CursorTerms, GroupTerms};

/// An event as its publisher sent it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct EventRecord {
    /// The CloudEvent, or the raw payload. The machine does not interpret it.
    pub data: Bytes,
    /// The ordering key. Events with the same key are delivered in order.
    pub key: Option<String>,
    /// The metadata of the request, by name.
    pub metadata: Vec<(String, String)>,
    /// The instant at which the event expires, and is no longer delivered. The owner enforces that;
    /// the machine keeps the event.
    pub expires_at: Option<Timestamp>,
    /// The earliest instant at which the event gets a position. Only a publish has it: no row
    /// stores this field, so a dead letter or a redelivery is not delayed again.
    pub due_at: Option<Timestamp>,
}

impl EventRecord {
    /// Returns the bytes that the event counts against a [`BacklogLimit`]: its content, plus 64 for
    /// its row and 8 for each metadata entry.
    pub fn size(&self) -> usize {
        let metadata: usize = self
            .metadata
            .iter()
            .map(|(name, value)| name.len() + value.len() + 8)
            .sum();
        64 + self.data.len() + self.key.as_ref().map_or(0, String::len) + metadata
    }
}

/// The capacity of one shard, including its parked and delayed events. The command carries it, so
/// that all replicas apply the same limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BacklogLimit {
    /// The maximum number of events.
    pub events: u64,
    /// The maximum total size in bytes, as measured by [`EventRecord::size`].
    pub bytes: u64,
    /// How to handle a publish that would exceed either limit.
    pub overflow: BacklogOverflow,
}

/// What a publish does when its shard is full, even without the events that all groups have passed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BacklogOverflow {
    /// The command is rejected.
    Refuse,
    /// The events are accepted above the limit. The owner has already checked the limit, and the
    /// command of a turn must not fail because of it.
    Admit,
    /// The oldest events are removed and counted. Parked and delayed events stay: if they leave too
    /// little capacity, the command is rejected.
    DropOldest,
}

/// One change of a shard. A repeat changes nothing, except that of `Publish` or `Seek`. An
/// operation that names an unknown group or position changes nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TopicOp {
    /// Appends events, all or none. They get the next positions; the first position of a shard
    /// is 0. Those that are not [due](EventRecord::due_at) wait for a `Release`.
    Publish {
        /// The events, in the order of their positions.
        events: Vec<EventRecord>,
        /// The capacity of the shard. See [`TopicRejection::BacklogFull`].
        limit: BacklogLimit,
    },
    /// Appends the first delayed events that are due, up to
    /// [`RELEASE_EVENTS`](super::RELEASE_EVENTS) and [`RELEASE_BYTES`](super::RELEASE_BYTES). A
    /// repeat takes the next ones. No limit refuses it.
    Release {
        /// A reading of the owner's wall clock. Events that are due later stay.
        until: Timestamp,
    },
    /// Deletes all delayed events, and counts them as dropped.
    PurgeDelayed,
    /// Gives a group a cursor at the stored position that is nearest to `position`, unless it has
    /// one.
    Join {
        /// The name of the consumer group.
        group: String,
        /// The first event that it wants.
        position: u64,
        /// The terms to store with the cursor.
        terms: CursorTerms,
    },
    /// Removes the cursor, the attempts and the parked events of a group. Its waiting and parked
    /// events count as dropped.
    Leave {
        /// The name of the consumer group.
        group: String,
    },
    /// Marks events as done for a group, and forgets their failed attempts.
    Acknowledge {
        /// The name of the consumer group.
        group: String,
        /// The positions of the events, in any order.
        positions: Vec<u64>,
    },
    /// Acknowledges events that the group has not handled. Each counts as dropped, once.
    Drop {
        /// The name of the consumer group.
        group: String,
        /// The positions of the events, in any order.
        positions: Vec<u64>,
    },
    /// Records a failed delivery attempt. It is ignored if the event is acknowledged, or has more
    /// attempts already.
    Attempt {
        /// The name of the consumer group.
        group: String,
        /// The position of the event.
        position: u64,
        /// The number of failed attempts, including this one.
        attempts: u32,
        /// When the next attempt is due.
        next_at: Timestamp,
    },
    /// Acknowledges an event, and keeps a copy of it for operators.
    Park {
        /// The name of the consumer group.
        group: String,
        /// The position of the event.
        position: u64,
        /// How many attempts have failed.
        attempts: u32,
        /// Why the last attempt failed. A long text is truncated.
        reason: String,
    },
    /// Turns a parked event into a later event of the shard, for this group only and without an
    /// expiry.
    Redeliver {
        /// The name of the consumer group.
        group: String,
        /// The position that the parked event had.
        position: u64,
    },
    /// Marks the event that the preceding `Publish` appended as a dead letter.
    Label(Box<DeadLetterRecord>),
    /// Appends a copy of a dead letter to the shard where it failed, for the group that gave up on
    /// it.
    SendBack {
        /// The position of the dead letter.
        position: u64,
    },
    /// Moves a group's cursor. The waiting events that it passes are counted as dropped.
    Seek {
        /// The name of the consumer group.
        group: String,
        /// The first event that it gets afterwards.
        position: u64,
        /// Whether actors apply the events again. Without this, a group whose events go to actors
        /// only moves forward.
        applies_again: bool,
    },
    /// Skips the command's shard operations up to the next `Guard` if a seek has moved the group
    /// since `generation`.
    Guard {
        /// The name of the consumer group.
        group: String,
        /// The [`GroupHistory::generation`](super::GroupHistory::generation) that the proposer
        /// knows.
        generation: u64,
        /// An event that must still be pending. The operations are also skipped if the group is
        /// done with it.
        position: Option<u64>,
    },
    /// Sets where the events of a group go. The group continues where other groups with the same
    /// target are, or were.
    Bind {
        /// The name of the consumer group.
        group: String,
        /// The [target](super::ActorBinding::target), or `None` if the events do not go to actors.
        target: Option<u64>,
    },
    /// Lets a registered group begin where the first group with the same target began. The shard is
    /// `ShardKey::for_groups`.
    ShareStart {
        /// The topic name under which the group was registered.
        topic: String,
        /// The name of the consumer group.
        group: String,
        /// The [target](super::ActorBinding::target) of the group's events.
        target: u64,
    },
    /// Deletes parked events, and counts them as dropped.
    Discard {
        /// The name of the consumer group.
        group: String,
        /// The position of the parked event, or `None` for all of the group's parked events.
        position: Option<u64>,
    },
    /// Marks as retained the events that a `Trim` would delete.
    Retain {
        /// The first position that this operation does not mark.
        before: u64,
        /// The [retention time](super::RetainedEvents::time) to store.
        time: Duration,
    },
    /// Deletes the events before a position, but none that a group still needs. Without a group,
    /// only retained ones.
    Trim {
        /// The first position that stays in any case.
        before: u64,
    },
    /// Deletes the events before a position, even if groups still need them. Those are counted as
    /// dropped.
    Purge {
        /// The first position to keep. `u64::MAX` deletes all events.
        before: u64,
    },
    /// Records that the command's actor has had its turn for this event. The shard may be in any
    /// partition: this operation changes only the actor's mark, which names the latest event that
    /// it has handled. See [`TopicRejection::AlreadySeen`].
    Seen {
        /// The name of the consumer group.
        group: String,
        /// The position of the event.
        position: u64,
        /// The event's revision, which forms its [`EventStamp`](super::EventStamp) together with
        /// the position.
        revision: u64,
    },
    /// Registers a consumer group, or records that it is still running. The shard is
    /// `ShardKey::for_groups`.
    Register {
        /// The [topic name or pattern](super::GroupRecord::topic).
        topic: String,
        /// The name of the consumer group.
        group: String,
        /// The group's [start time](super::GroupRecord::since). Later registrations do not change
        /// it.
        since: Option<Timestamp>,
        /// The group's terms, which replace those of an earlier registration.
        terms: GroupTerms,
    },
    /// Forgets a consumer group. The shard is `ShardKey::for_groups`.
    Unregister {
        /// The topic name under which the group was registered.
        topic: String,
        /// The name of the consumer group.
        group: String,
    },
}

impl TopicOp {
    /// Returns the `Join` of a durable group that starts at the oldest stored event.
    pub fn join_at_oldest(group: String) -> Self {
        Self::Join {
            group,
            position: 0,
            terms: CursorTerms::default(),
        }
    }
}

/// Why an operation on a shard rejects its command.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TopicRejection {
    /// The events of a `Publish` do not fit into its [`BacklogLimit`].
    #[error("the backlog of topic {topic} is at its limit: see `callboard topics`")]
    BacklogFull {
        /// The name of the topic.
        topic: String,
    },
    /// The mark of the actor is at or above the stamp of a `Seen`.
    #[error("the actor has had its turn for this event already")]
    AlreadySeen,
    /// A component or a shard has [`MAX_GROUPS`](crate::limits::MAX_GROUPS) consumer groups.
    #[error("the pub/sub component has too many consumer groups: see `callboard topics`")]
    TooManyGroups,
}
