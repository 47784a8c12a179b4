//! What rows and operations say about retained events, and about the start and the end of a
//! consumer group.

use std::time::Duration;

use callboard_types::{NodeId, Timestamp};

/// The oldest events of a shard, which all its groups have passed. They stay only for later groups
/// and replays.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RetainedEvents {
    /// How many there are.
    pub events: u64,
    /// Their size, in bytes.
    pub bytes: u64,
    /// The last retention time that the owner has committed. It counts when the topic has no group
    /// any more.
    pub time: Option<Duration>,
}

/// A node from one start to its next stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct NodeRun {
    /// The node.
    pub node: NodeId,
    /// Rises with every start of the node.
    pub node_start: u64,
}

/// What a consumer group asks for when it registers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct GroupTerms {
    /// How long after its publish a delivered event stays. `None`: the default.
    pub retention: Option<Duration>,
    /// The group is ephemeral, and ends with this run. `None`: it is durable.
    pub ends_with: Option<NodeRun>,
    /// As the first durable group of a topic, it also wants the events before its `since`. The
    /// first value stays.
    pub gets_all_if_first: bool,
}

/// What a shard remembers of the registration of a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CursorTerms {
    /// The cursor ends as soon as its group does, and that is no loss.
    pub is_ephemeral: bool,
    /// Events that had expired by this instant are not meant for the group, so they make no dead
    /// letters.
    pub skips_expired_by: Option<Timestamp>,
}
