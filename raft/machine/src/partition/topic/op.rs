//! The operations on a shard, and why one may be refused.

use std::time::Duration;

use bytes::Bytes;
use callboard_types::Timestamp;

use super::history::DeadLetterRecord;
use super::terms::{CursorTerms, GroupTerms};

/// An event as its publisher gave it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct EventRecord {
    /// The CloudEvent, or the raw payload. The machine does not interpret it.
    pub data: Bytes,
    /// Events with the same key are delivered in order.
    pub key: Option<String>,
    /// The metadata of the request, by name.
    pub metadata: Vec<(String, String)>,
    /// The event is not delivered from this instant on. The owner decides that; the machine keeps
    /// the event.
    pub expires_at: Option<Timestamp>,
    /// The event gets no position before this instant. Only a publish has it: no row stores this
    /// field, so a dead letter or a redelivery is not delayed again.
    pub due_at: Option<Timestamp>,
}

impl EventRecord {
    /// What the event counts in a [`BacklogLimit`], in bytes: its content, and 64 for its row.
    pub fn size(&self) -> usize {
        let metadata: usize = self
            .metadata
            .iter()
            .map(|(name, value)| name.len() + value.len() + 8)
            .sum();
        64 + self.data.len() + self.key.as_ref().map_or(0, String::len) + metadata
    }
}

/// How much one shard may keep, with its parked and delayed events. The command has it, so all
/// replicas use the same.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BacklogLimit {
    /// The most events.
    pub events: u64,
    /// The most bytes, by [`EventRecord::size`].
    pub bytes: u64,
    /// What a publish does that would exceed one of the two.
    pub overflow: BacklogOverflow,
}

/// What a publish does when its shard is full, even without the events that all groups have passed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BacklogOverflow {
    /// The command is rejected.
    Refuse,
    /// The shard exceeds its limit. The owner has checked it before, and the command of a turn must
    /// not fail by it.
    Admit,
    /// The oldest events are removed and counted. Parked and delayed events stay: if they leave no
    /// room, the command is rejected.
    DropOldest,
}

/// One change of a shard. A repeat changes nothing, except that of `Publish` or `Seek`. An
/// operation that names an unknown group or position changes nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TopicOp {
    /// Appends events, all or none. They get the next positions; the first position of a shard
    /// is 0. Those that are not [due](EventRecord::due_at) wait for a `Release`.
    Publish {
        /// In the order of their positions.
        events: Vec<EventRecord>,
        /// See [`TopicRejection::BacklogFull`].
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
    /// Gives a group a cursor at the kept position that is nearest to `position`, unless it has
    /// one.
    Join {
        /// The name of the consumer group.
        group: String,
        /// The first event that it wants.
        position: u64,
        /// They stay with the cursor.
        terms: CursorTerms,
    },
    /// Removes the cursor, the attempts and the parked events of a group. Its waiting and parked
    /// events count as dropped.
    Leave {
        /// The name of the consumer group.
        group: String,
    },
    /// The group is done with these events. Their attempts are forgotten.
    Acknowledge {
        /// The name of the consumer group.
        group: String,
        /// In any order.
        positions: Vec<u64>,
    },
    /// Like `Acknowledge`, for events that the group has not handled. Each counts as dropped, once.
    Drop {
        /// The name of the consumer group.
        group: String,
        /// In any order.
        positions: Vec<u64>,
    },
    /// An attempt has failed. It is ignored if the event is acknowledged, or has more attempts
    /// already.
    Attempt {
        /// The name of the consumer group.
        group: String,
        /// The event.
        position: u64,
        /// How many attempts have failed, with this one.
        attempts: u32,
        /// When the next attempt is due.
        next_at: Timestamp,
    },
    /// Acknowledges an event, and keeps a copy of it for operators.
    Park {
        /// The name of the consumer group.
        group: String,
        /// The event.
        position: u64,
        /// How many attempts have failed.
        attempts: u32,
        /// Why the last one has failed. A long text is cut.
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
    /// Makes a dead letter of the event that the `Publish` before it has appended.
    Label(Box<DeadLetterRecord>),
    /// Appends a copy of a dead letter to the shard where it has failed, for the group that has
    /// given it up.
    SendBack {
        /// The dead letter.
        position: u64,
    },
    /// Moves a group. The waiting events that it passes are counted as dropped.
    Seek {
        /// The name of the consumer group.
        group: String,
        /// The first event that it gets afterwards.
        position: u64,
        /// Actors apply the events again. Without this, a group whose events go to actors only
        /// moves forward.
        applies_again: bool,
    },
    /// If a seek has moved the group since, the command's operations on shards are left out up to
    /// the next `Guard`.
    Guard {
        /// The name of the consumer group.
        group: String,
        /// The [`GroupHistory::generation`](super::GroupHistory::generation) that the proposer
        /// knows.
        generation: u64,
        /// They are also left out if the group is done with this event.
        position: Option<u64>,
    },
    /// Says where the events of a group go. It continues where other groups with the same target
    /// are, or were.
    Bind {
        /// The name of the consumer group.
        group: String,
        /// See [`ActorBinding::target`](super::ActorBinding::target). `None`: not to actors.
        target: Option<u64>,
    },
    /// Lets a registered group begin where the first one with its target has. The shard is
    /// `ShardKey::for_groups`.
    ShareStart {
        /// As it was registered.
        topic: String,
        /// The name of the consumer group.
        group: String,
        /// See [`ActorBinding::target`](super::ActorBinding::target).
        target: u64,
    },
    /// Deletes parked events, and counts them as dropped.
    Discard {
        /// The name of the consumer group.
        group: String,
        /// `None`: all of the group.
        position: Option<u64>,
    },
    /// Marks as retained the events that a `Trim` would delete.
    Retain {
        /// The first position that this operation does not mark.
        before: u64,
        /// See [`RetainedEvents::time`](super::RetainedEvents::time).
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
        /// The first position that stays; `u64::MAX`: none stays.
        before: u64,
    },
    /// The actor of the command has had its turn for this event. The shard may be in any partition:
    /// this operation changes only the actor's mark. See [`TopicRejection::AlreadySeen`].
    Seen {
        /// The name of the consumer group.
        group: String,
        /// The event.
        position: u64,
        /// With the position, its [`EventStamp`](super::EventStamp).
        revision: u64,
    },
    /// Records a consumer group, or that it still runs. The shard is `ShardKey::for_groups`.
    Register {
        /// See [`GroupRecord::topic`](super::GroupRecord::topic).
        topic: String,
        /// The name of the consumer group.
        group: String,
        /// See [`GroupRecord::since`](super::GroupRecord::since). The value of the first
        /// registration stays.
        since: Option<Timestamp>,
        /// They replace those of an earlier registration.
        terms: GroupTerms,
    },
    /// Forgets a consumer group. The shard is `ShardKey::for_groups`.
    Unregister {
        /// As it was registered.
        topic: String,
        /// The name of the consumer group.
        group: String,
    },
}

impl TopicOp {
    /// The `Join` of a durable group that wants all kept events.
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
