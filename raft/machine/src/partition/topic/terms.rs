//! Retention of events, and the terms (options) that govern where a consumer group starts and when
//! it ends.

use std::time::Duration;

use callboard_types::{NodeId, Timestamp};

/// The oldest events of a shard, which all its groups have passed. They stay only for later groups
/// and replays.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RetainedEvents {
    /// The number of retained events.
    pub events: u64,
    /// The size of the retained events, in bytes.
    pub bytes: u64,
    /// The last retention time that the owner has committed. It applies when the topic has no group
    /// any more.
    pub time: Option<Duration>,
}

/// One run of a node, from a start to the next stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct NodeRun {
    /// The node.
    pub node: NodeId,
    /// A number that rises with every start of the node.
    pub node_start: u64,
}

/// The options that a consumer group requests when it registers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct GroupTerms {
    /// How long a delivered event is kept after it was published, or `None` for the default.
    pub retention: Option<Duration>,
    /// The node run with which an ephemeral group ends, or `None` for a durable group.
    pub ends_with: Option<NodeRun>,
    /// Whether the group also receives the events before its `since` if it is the topic's first
    /// durable group. Later registrations do not change this.
    pub gets_all_if_first: bool,
}

/// The part of a group's registration that a shard stores with its cursor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CursorTerms {
    /// Whether the cursor is removed as soon as its group ends, which does not count as a loss.
    pub is_ephemeral: bool,
    /// Events that had expired by this instant are not meant for the group, so they make no dead
    /// letters.
    pub skips_expired_by: Option<Timestamp>,
}
