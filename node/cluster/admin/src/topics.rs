//! Responses of the cluster API about pub/sub: topics, their consumer groups, and their events.
//!
//! A topic is stored in *shards*, which are spread over the partitions. A *parked* event is one
//! that a group has given up on, and that is kept for an operator. A *seek* moves a group's
//! position in the topic.
//!
//! All routes take `namespace=`. Without it, the list of topics covers all namespaces, and any
//! other request means the namespace that has the topic, preferring that of the node.
//!
//! `event` is [`EventLine::event`]. A change without it applies to all parked events of the group.
//! So that a typo cannot cause that, a change refuses a parameter that is empty or unknown.
//!
//! An unknown topic, group or event gets 404. Removing a group that has a subscriber gets 409.
//! Times are RFC 3339.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The topics that have, or have had, events or a consumer group.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct TopicList {
    /// The topics, ordered by namespace, component and name.
    pub topics: Vec<TopicLine>,
    /// Whether a partition has more shards than it lists, so topics may be missing and sums too
    /// low. A filter avoids that.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_partial: bool,
}

/// A topic, with the sums of its shards.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct TopicLine {
    /// The namespace of the apps that use it.
    pub namespace: String,
    /// The name of its Component.
    pub pubsub: String,
    /// The other Components that name the same broker, and so have this topic, too. A request may
    /// use any of the names.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub aliases: Vec<String>,
    /// The name of the topic.
    pub topic: String,
    /// How many events are kept, without parked ones. All groups may have handled some of them.
    pub events: u64,
    /// The size of the kept events, in bytes.
    pub bytes: u64,
    /// How many of `events` all groups have handled. They stay for the retention time; the others
    /// wait for a group.
    #[serde(default)]
    pub retained: u64,
    /// The size of the retained events, in bytes.
    #[serde(default)]
    pub retained_bytes: u64,
    /// How many events wait for their due time. They count neither as kept nor as lag.
    #[serde(default)]
    pub delayed: u64,
    /// When the first delayed event is due, or `None` if there is none.
    pub next_due_at: Option<String>,
    /// How many events are in shards where a group has yet to get its position. That takes
    /// a moment after the first event of a shard. Until then, they are not in the group's lag.
    #[serde(default)]
    pub unassigned: u64,
    /// How many events are gone although a group has not handled them. Dead letters and parked
    /// events are not gone.
    pub dropped: u64,
    /// The consumer groups, ordered by name.
    pub groups: Vec<ConsumerGroupLine>,
}

impl TopicLine {
    /// Returns the name of the Component and its aliases, separated by commas.
    pub fn pubsub_names(&self) -> String {
        [std::slice::from_ref(&self.pubsub), self.aliases.as_slice()]
            .concat()
            .join(",")
    }
}

/// The progress of a consumer group in a topic.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct ConsumerGroupLine {
    /// The name of the group, usually an app id.
    pub group: String,
    /// How many nodes have a healthy subscriber of it.
    pub subscribers: u64,
    /// How many events it has not acknowledged, without parked ones.
    pub lag: u64,
    /// When the oldest unacknowledged event was published, or `None` if there is none.
    pub oldest_at: Option<String>,
    /// How many unacknowledged events have failed, and get another attempt.
    pub retrying: u64,
    /// How many events it has given up.
    pub parked: u64,
}

/// One page of events. It may be short or empty, and still have a `next`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct EventPage {
    /// The events, ordered by shard, and within a shard by position. Delayed events are ordered by
    /// due time.
    pub events: Vec<EventLine>,
    /// The cursor to send as `after` for the next page, or `None` on the last page.
    pub next: Option<String>,
}

/// An event without its content.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct EventLine {
    /// Identifies the event within its topic: the shard, `-`, and the position in the shard. It is
    /// not the id of the CloudEvent. A delayed event has no position yet, so it has a longer name
    /// until it is due.
    pub event: String,
    /// When it was published.
    pub published_at: String,
    /// The event's `partitionKey`.
    pub key: Option<String>,
    /// The size of its content, in bytes.
    pub size: u64,
    /// The due time, or `None` if the event is not currently delayed.
    pub due_at: Option<String>,
    /// The expiry time, or `None` if the event never expires.
    pub expires_at: Option<String>,
    /// When the event was parked, or `None` if it is not parked.
    pub parked_at: Option<String>,
    /// The number of failed attempts, for a parked event, a dead letter, or in a list of the events
    /// that are retried.
    pub attempts: u32,
    /// When the next attempt is due, in a list of the events that are retried.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_at: Option<String>,
    /// The reason for the last failure, for a parked event or a dead letter.
    pub reason: String,
    /// The origin of the event, if it is a dead letter.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dead_letter: Option<DeadLetterLine>,
}

/// Where a dead letter comes from.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct DeadLetterLine {
    /// The topic in which it has failed.
    pub topic: String,
    /// The consumer group that has given it up.
    pub group: String,
    /// When it was sent back, if it has been.
    pub sent_back_at: Option<String>,
}

/// An event with its content.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct EventContent {
    /// The summary that lists show.
    #[serde(flatten)]
    pub line: EventLine,
    /// The metadata of its publish.
    pub metadata: BTreeMap<String, String>,
    /// The CloudEvent or the raw payload, as text.
    pub content: String,
    /// Whether `content` is truncated at 64 KiB, or is not UTF-8.
    pub is_partial: bool,
}

/// The result of a seek. While the group runs, the numbers may be off by the events in flight.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct SeekCounts {
    /// How many events the group had passed, and gets again.
    pub replayed: u64,
    /// How many waiting events it does not get. They count as dropped.
    pub skipped: u64,
    /// How many events it does not get again, because they go to actors and the request has no
    /// `applyAgain`.
    pub withheld: u64,
}

/// The result of a request that changes events.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct TopicChange {
    /// The number of events that were deleted or queued for redelivery.
    pub done: u64,
}
