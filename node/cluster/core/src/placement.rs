//! Which nodes hold the replicas of each partition, and how the cluster gets there.
//!
//! These are two separate decisions. [`propose()`] computes the *target placement*, as a pure
//! function of the registered nodes and the current table. It runs when either changes, and the
//! meta group (the Raft group for cluster-wide data) commits its result. [`step`] computes the
//! *next step towards it*, as a pure function of one row of that table and of what the Raft group
//! of that row's partition reports. The group's leader calls it repeatedly, and does not have to
//! remember what it or the former leader did before.
//!
//! ```text
//!   members + table ── propose ──► target table, a few rows at a time ──┐
//!   a group's membership, lag, leader ──────────────────────────────────┼── step::next ──► its next step
//!   LivenessTracker (nodes up, since when) ─────────────────────────────┘
//! ```
//!
//! The rule of voters: a group always has an odd number of them. With one or two storage nodes it
//! has one voter (the second node holds a learner), with three or more it has three, as far as the
//! replication factor allows. All registered nodes count, whether or not they are up: if a cluster
//! made its groups smaller because nodes do not respond, it could become two clusters.
//!
//! | module | decides |
//! |---|---|
//! | [`ring`] | which members a key prefers, in order |
//! | `shares` | each node's fair share of the replicas, in a cluster with zones and weights |
//! | `flow` | the cheapest assignment within bounds |
//! | [`propose()`] | the table |
//! | [`LivenessTracker`] | which nodes are up, down, or lost |
//! | [`step`] | the next step of one group |
//! | [`holding`] | which replicas a node takes and drops |

mod flow;
pub mod holding;
mod liveness;
mod propose;
pub mod ring;
mod shares;
pub mod step;

#[cfg(test)]
mod propose_test;
#[cfg(test)]
mod step_model_test;
#[cfg(test)]
mod step_test;

use std::sync::Arc;

use callboard_types::{NodeId, PartitionId};
use callboard_util::Instant;

pub use self::liveness::{LivenessConfig, LivenessTracker};
pub use self::propose::{propose, voter_count};
pub use self::step::{CatchUpLimits, ObservedGroup, PlacementStep, StepDecision};

/// Why a partition gets a new owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DrainCause {
    /// The placement table has changed, or the partition splits. The node keeps running.
    OwnerMove,
    /// The node stops.
    Shutdown {
        /// The deadline for running turns, which follows from the node's grace period.
        by: Instant,
    },
}

/// Limits on concurrent placement changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MoveLimits {
    /// The maximum number of groups that are moving to a new target placement, in the whole
    /// cluster.
    pub moves: usize,
    /// The maximum number of leaders that a node moves for balance at the same time.
    pub transfers: usize,
    /// How many log entries a member may lag and still count as caught up.
    pub caught_up: u64,
}

impl Default for MoveLimits {
    fn default() -> Self {
        Self {
            moves: 8,
            transfers: 2,
            caught_up: 256,
        }
    }
}

/// A node as the placement decisions need it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlacementNode {
    /// A registered node. Its id decides its positions on the ring.
    pub node: NodeId,
    /// The failure domain. Nodes of one zone may fail together. If all are empty, no zones are
    /// known.
    pub zone: Arc<str>,
    /// The node's relative share, 1 to [`MAX_WEIGHT`](crate::placement::ring::MAX_WEIGHT);
    /// other values are limited to that.
    pub weight: u32,
    /// The result of [`LivenessTracker::standing`], or `Out`.
    pub standing: NodeStanding,
}

/// A node's eligibility for replicas and leadership.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum NodeStanding {
    /// A storage node that responds.
    Live,
    /// A storage node that is about to stop for a while. It keeps its replicas. Where it is the
    /// only voter of a group, its vote moves to another node, so that the group can continue.
    Stopping,
    /// A storage node that does not respond, or did not until a moment ago. It keeps its replicas
    /// up to its share, and gets no others while other nodes can take them.
    Down,
    /// A storage node that has been unresponsive for too long. Its replicas are recreated on other
    /// nodes that have capacity. It still counts as a registered node.
    Lost,
    /// A gateway, or a node that leaves or is drained: it holds nothing.
    Out,
}

/// Whether a replica votes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum VotingRole {
    /// The replica counts for the majority, and may lead.
    Voter,
    /// The replica follows the log without a vote.
    Learner,
}

/// A planned replica of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Replica {
    /// The node that holds it.
    pub node: NodeId,
    /// The role that it should have. The group may not have reached it yet.
    pub role: VotingRole,
}

/// The target placement of one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TargetRow {
    /// The replicas, at most one per node. The preferred leader first, then the other voters, then
    /// the learners.
    pub replicas: Vec<Replica>,
    /// The preferred leader, which is a voter.
    pub leader: NodeId,
}

impl TargetRow {
    /// The nodes that should vote, the preferred leader first.
    pub fn voters(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.nodes_with_role(VotingRole::Voter)
    }

    /// The nodes that should hold a replica without a vote.
    pub fn learners(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.nodes_with_role(VotingRole::Learner)
    }

    fn nodes_with_role(&self, role: VotingRole) -> impl Iterator<Item = NodeId> + '_ {
        self.replicas
            .iter()
            .filter(move |replica| replica.role == role)
            .map(|replica| replica.node)
    }

    /// Returns the role of the node's replica, or `None` if it holds none.
    pub(crate) fn role(&self, node: NodeId) -> Option<VotingRole> {
        self.replicas
            .iter()
            .find(|replica| replica.node == node)
            .map(|replica| replica.role)
    }
}

/// The target placement of all partitions: the part of the placement table that decisions need.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PlacementTable {
    /// The rows by partition number, with `None` for a partition that is not placed.
    pub rows: Vec<Option<TargetRow>>,
}

impl PlacementTable {
    /// Returns a partition's row, or `None` if it is not placed or does not exist.
    pub fn row(&self, partition: PartitionId) -> Option<&TargetRow> {
        self.rows.get(partition.0 as usize)?.as_ref()
    }

    /// The preferred leader of a partition.
    pub fn leader(&self, partition: PartitionId) -> Option<NodeId> {
        self.row(partition).map(|row| row.leader)
    }

    /// Returns the number of partitions whose preferred leader is `node`.
    pub fn leader_count(&self, node: NodeId) -> u32 {
        self.rows
            .iter()
            .flatten()
            .filter(|row| row.leader == node)
            .count() as u32
    }

    /// Returns how many replicas a node should hold.
    pub fn replica_count(&self, node: NodeId) -> u32 {
        self.rows
            .iter()
            .flatten()
            .filter(|row| row.role(node).is_some())
            .count() as u32
    }
}
