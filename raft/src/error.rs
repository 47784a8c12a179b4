//! The errors of this crate.

use callboard_types::{Epoch, ErrorClass, GroupId, NodeId, PartitionId, ReplicaId};

/// Why the groups of a node failed to start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A store cannot be read or written.
    #[error(transparent)]
    Storage(#[from] callboard_storage::Error),
    /// openraft has refused its settings, or a step of the start has failed.
    #[error("start group {group}: {why}")]
    Raft {
        /// The group that failed to start.
        group: GroupId,
        /// The reason, for the log.
        why: String,
    },
    /// The stored cluster is not the one that the node was asked to run. The text says how they
    /// differ.
    #[error("the data directory belongs to another cluster: {0}")]
    Mismatch(String),
    /// The stores are inconsistent with each other. A replica may have lost a vote that it gave,
    /// and could vote again.
    #[error("this node's replicas are quarantined: {0}")]
    Quarantined(String),
    /// A log ends earlier than the file of marks has recorded, and no other voter of its group can
    /// supply the missing entries.
    #[error("the log of {group} has lost its end: it had entries up to {had}")]
    LostEnd {
        /// The group that failed to start.
        group: GroupId,
        /// The index of the last entry that was on disk.
        had: u64,
    },
    /// A group failed to start because it read corrupt data.
    #[error("start group {group}: {why}")]
    Corrupt {
        /// The group that failed to start.
        group: GroupId,
        /// The reason, for the log.
        why: String,
    },
}

impl StartError {
    /// Whether data on disk has changed or was lost since it was written.
    pub fn is_corruption(&self) -> bool {
        match self {
            StartError::Storage(error) => error.is_corruption(),
            StartError::Quarantined(_)
            | StartError::LostEnd { .. }
            | StartError::Corrupt { .. } => true,
            StartError::Raft { .. } | StartError::Mismatch(_) => false,
        }
    }

    /// Classifies the error: `Rejected` if the operator can fix it with other flags, otherwise
    /// `Fatal`.
    pub fn class(&self) -> ErrorClass {
        match self {
            StartError::Storage(error) => error.class(),
            StartError::Raft { .. }
            | StartError::Quarantined(_)
            | StartError::LostEnd { .. }
            | StartError::Corrupt { .. } => ErrorClass::Fatal,
            StartError::Mismatch(_) => ErrorClass::Rejected,
        }
    }
}

/// Why a proposal has no response from the state machine.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ProposeError {
    /// Nothing was proposed: this replica is not the leader, has no lease yet, or has too many
    /// proposals in flight.
    #[error("{group} is not ready for proposals")]
    NotReady {
        /// The group that the proposal was for.
        group: GroupId,
        /// The leader's node, if it is known and is not this node. Only a hint for the next
        /// attempt.
        leader: Option<NodeId>,
    },
    /// The log may have the proposal. Its outcome is not known.
    #[error("the outcome of the proposal is not known")]
    Unknown,
    /// The Raft core of the group has ended, for this reason.
    #[error("the group has stopped: {0}")]
    Stopped(String),
    /// Nothing was proposed: this replica is corrupt and could not apply the command. The text says
    /// why.
    #[error("{0}")]
    Corrupt(String),
}

impl ProposeError {
    /// Classifies the error for retries: a `Busy` proposal had no effect, an `Unknown` one may have
    /// had one.
    pub fn class(&self) -> ErrorClass {
        match self {
            ProposeError::NotReady {
                group: _,
                leader: _,
            } => ErrorClass::Busy,
            ProposeError::Unknown => ErrorClass::Unknown,
            ProposeError::Stopped(_) | ProposeError::Corrupt(_) => ErrorClass::Fatal,
        }
    }
}

/// Why a node does not add or drop a replica.
#[derive(Debug, thiserror::Error)]
pub enum HoldError {
    /// A node holds one replica of a group at a time: drop the other one first.
    #[error("this node holds replica {held} of {group}")]
    Taken {
        /// The requested group.
        group: GroupId,
        /// The replica that is here.
        held: ReplicaId,
    },
    /// This replica or a later one was dropped here. The node has forgotten how it voted, so it
    /// must not vote again.
    #[error("replica {replica} of {group} was dropped from this node and cannot come back")]
    Used {
        /// The requested group.
        group: GroupId,
        /// The id that is refused.
        replica: ReplicaId,
    },
    /// The local replica of the parent has not applied the split yet. It creates this replica when
    /// it does.
    #[error("the replica of {0} comes from a split that this node has not applied yet")]
    AwaitsSplit(GroupId),
    /// The stores have failed, or the replica does not start.
    #[error(transparent)]
    Start(#[from] StartError),
}

impl HoldError {
    /// Classifies the error: `Rejected` for a permanent refusal, `Busy` for a temporary one, and
    /// otherwise the class of the [`StartError`].
    pub fn class(&self) -> ErrorClass {
        match self {
            HoldError::Taken { group: _, held: _ }
            | HoldError::Used {
                group: _,
                replica: _,
            } => ErrorClass::Rejected,
            HoldError::AwaitsSplit(_) => ErrorClass::Busy,
            HoldError::Start(error) => error.class(),
        }
    }
}

/// Why a group's membership or leadership was not changed as requested. Every such request may be
/// repeated.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// This node has no replica of the group, or its replica does not lead.
    #[error("this node does not lead {group}")]
    NotLeader {
        /// The group that was to change.
        group: GroupId,
        /// The node to call instead, if it is known.
        leader: Option<NodeId>,
    },
    /// Another change has not ended, or a lease forbids this one for now.
    #[error("another change of {0} is under way")]
    Busy(GroupId),
    /// The request is not valid, and repeating it does not help.
    #[error("{group}: {why}")]
    Refused {
        /// The group that was to change.
        group: GroupId,
        /// The reason for operators, such as "a group needs a voter".
        why: String,
    },
    /// The leadership was not handed over, because the next leader has not caught up in time.
    #[error("replica {replica} of {group} is {lag} entries behind")]
    Behind {
        /// The group that keeps its leader.
        group: GroupId,
        /// The replica that was to lead.
        replica: ReplicaId,
        /// The number of entries that it was still missing when the wait ended.
        lag: u64,
    },
    /// The wait timed out. The change may still happen.
    #[error("{0} did not change in time")]
    TimedOut(GroupId),
    /// The Raft core of the group has ended.
    #[error("{group} has stopped: {why}")]
    Stopped {
        /// The group that was to change.
        group: GroupId,
        /// The reason, for the log.
        why: String,
    },
}

impl ChangeError {
    /// Classifies the error: `Busy` if a later attempt may succeed; `Unknown` if this one still
    /// may.
    pub fn class(&self) -> ErrorClass {
        match self {
            ChangeError::NotLeader { .. } | ChangeError::Busy(_) | ChangeError::Behind { .. } => {
                ErrorClass::Busy
            }
            ChangeError::Refused { .. } => ErrorClass::Rejected,
            ChangeError::TimedOut(_) => ErrorClass::Unknown,
            ChangeError::Stopped { .. } => ErrorClass::Fatal,
        }
    }
}

/// Why a node refuses an update of the meta state.
#[derive(Debug, thiserror::Error)]
pub enum FeedError {
    /// The update begins past this node's position. Request it again from
    /// [`Groups::meta_position`](crate::Groups::meta_position).
    #[error("the update begins after {needs}, this node has the log up to {has}")]
    Gap {
        /// The log index that this node has reached.
        has: u64,
        /// The log index after which the update begins.
        needs: u64,
    },
    /// The update is from before a recovery of the cluster that this node already knows of.
    #[error("the update is of recovery generation {given}, this node has seen {seen}")]
    Generation {
        /// The generation of the update.
        given: u64,
        /// The higher generation that this node knows.
        seen: u64,
    },
    /// The node's copy of the meta state cannot be written.
    #[error(transparent)]
    Storage(#[from] callboard_storage::Error),
}

impl FeedError {
    /// Classifies the error: `Busy` if another update from the same node can help; `Rejected` if
    /// that node is out of date.
    pub fn class(&self) -> ErrorClass {
        match self {
            FeedError::Gap { .. } => ErrorClass::Busy,
            FeedError::Generation { .. } => ErrorClass::Rejected,
            FeedError::Storage(error) => error.class(),
        }
    }
}

/// The claimed epoch is over: a new term, a leadership transfer, a later claim, or a lease that ran
/// out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the ownership of {partition} at {epoch} is over")]
pub struct NotOwner {
    /// The partition that the lease was for.
    pub partition: PartitionId,
    /// The epoch of the lease, not that of the next owner.
    pub epoch: Epoch,
}
