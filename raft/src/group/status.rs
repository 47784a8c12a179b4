//! The status of a node's groups, for the decisions of the cluster and for operators.

use std::collections::BTreeMap;
use std::time::Duration;

use callboard_types::{GroupId, NodeId, ReplicaId};
use openraft::Instant as _;
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;

use super::replica::{GroupReplica, is_sole_voter};
use crate::network::transfers::{TransferKey, TransferProgress};
use crate::type_config::{TypeConfig, log_term};

/// The role of a replica in its group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplicaRole {
    /// The replica that appends to the log. A leader that is cut off may not know yet that it is
    /// replaced.
    Leader,
    /// A voter that asks the others for their votes.
    Candidate,
    /// A voter that takes entries from a leader, or waits for one.
    Follower,
    /// A replica without a vote: a learner, or a replica that no group has added yet.
    Learner,
}

/// Signs of data loss on a node, which an operator must know about.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DataAlarms {
    /// Whether a replica has lost entries that it had confirmed, and does not have them again yet.
    pub lacks_writes: bool,
    /// Whether a replica has committed entries that its group has continued without. It does not
    /// follow that group any more.
    pub has_dropped_writes: bool,
    /// The directories with former stores of the node that have such entries.
    pub kept_stores: Vec<String>,
}

/// One replica of this node and what it knows of its group.
#[derive(Debug, Clone, PartialEq)]
pub struct GroupStatus {
    /// The group that this status is about.
    pub group: GroupId,
    /// The replica on this node.
    pub replica: ReplicaId,
    /// The role of the replica on this node.
    pub role: ReplicaRole,
    /// The current Raft term, for display only: it means nothing outside the group.
    pub term: u64,
    /// The leader and its node, if this replica knows them.
    pub leader: Option<(ReplicaId, NodeId)>,
    /// The voter sets: two while the voters change, otherwise one.
    pub voters: Vec<Vec<ReplicaId>>,
    /// Every replica of the group, including those without a vote.
    pub members: BTreeMap<ReplicaId, NodeId>,
    /// Whether the members shown are committed. If not, the former membership may still be valid.
    pub is_membership_committed: bool,
    /// Index of the last entry in this replica's log, committed or not, or 0 if the log is empty.
    pub last_log: u64,
    /// The term of that entry. Of two replicas, the one with the later last entry has every
    /// committed entry that the other one has.
    pub last_term: u64,
    /// Index of the last applied entry; 0 before the first one.
    pub applied: u64,
    /// How much of the leader's log each other replica has; 0 where the leader does not know. Empty
    /// on followers.
    pub matched: BTreeMap<ReplicaId, u64>,
    /// The replicas that the leader is bringing up to date with a snapshot or a long backlog. Only
    /// set on the leader.
    pub transfers: BTreeMap<ReplicaId, TransferProgress>,
    /// The leader's last log index of two seconds ago. Only meaningful on the leader. A replica
    /// that has this entry is nearly current.
    pub expected_index: u64,
    /// Whether the replica refuses some votes and does not campaign: it has just started, or has
    /// lost entries.
    pub restricted: bool,
    /// The time since each other replica last responded to the leader.
    pub since_last_ack: BTreeMap<ReplicaId, Duration>,
    /// How long ago a quorum last responded to the leader; zero for a leader that is its own
    /// quorum.
    pub quorum_ack: Option<Duration>,
    /// Whether the leader has transferred its leadership, or tried to: it takes no proposals until
    /// another replica leads.
    pub transferring: bool,
    /// The modulus of the partition at the last applied entry. `None` if the replica knows of no
    /// split.
    pub modulus: Option<u32>,
}

impl GroupStatus {
    /// Whether the replica considers itself the leader. To act as an owner, a node needs an
    /// [`OwnerLease`](crate::OwnerLease).
    pub fn is_leader(&self) -> bool {
        self.role == ReplicaRole::Leader
    }

    /// Members without a vote.
    pub fn learners(&self) -> Vec<ReplicaId> {
        let has_vote =
            |replica: &ReplicaId| self.voters.iter().any(|voters| voters.contains(replica));
        self.members
            .keys()
            .copied()
            .filter(|replica| !has_vote(replica))
            .collect()
    }

    /// Returns the number of entries that a replica has yet to receive, as far as the leader knows.
    pub fn lag(&self, replica: ReplicaId) -> Option<u64> {
        if replica == self.replica {
            return Some(0);
        }
        self.matched
            .get(&replica)
            .map(|matched| self.last_log.saturating_sub(*matched))
    }
}

impl GroupReplica {
    /// Returns what this replica currently knows of its group.
    pub fn status(&self) -> GroupStatus {
        let restricted = self.must_not_campaign();
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let membership = &metrics.membership_config;
        let last = self.log.last();
        let members: BTreeMap<_, _> = membership
            .nodes()
            .map(|(replica, member)| (ReplicaId(*replica), member.node))
            .collect();
        let leader = metrics.current_leader.and_then(|leader| {
            let leader = ReplicaId(leader);
            members.get(&leader).map(|node| (leader, *node))
        });

        let leads = metrics.state.is_leader();
        let is_peer = |replica: &u64| *replica != self.state.replica;
        let acks = metrics
            .heartbeat
            .iter()
            .flatten()
            .filter(|(replica, _)| is_peer(replica));
        let expected = self.growth.lock().expected_index(metrics.current_term);
        // An idle group uses coalesced heartbeats, whose acknowledgements openraft does not see.
        let coalesced_age = self
            .coalesced_ack(metrics.current_term)
            .filter(|_| leads)
            .map(|sent| sent.elapsed());
        let latest_ack_age =
            |age: Duration| coalesced_age.map_or(age, |coalesced_age| coalesced_age.min(age));

        let now = tokio::time::Instant::now();
        let transfer = |replica: &ReplicaId| {
            let key = TransferKey {
                term: metrics.current_term,
                replica: replica.0,
            };
            Some((*replica, self.transfers.progress(key, now)?))
        };

        GroupStatus {
            group: self.group,
            transfers: members
                .keys()
                .filter(|_| leads)
                .filter_map(transfer)
                .collect(),
            expected_index: expected.unwrap_or_else(|| last.as_ref().map_or(0, |last| last.index)),
            restricted,
            modulus: self.state.range().map(|range| range.modulus),
            replica: ReplicaId(self.state.replica),
            role: replica_role(metrics.state),
            term: metrics.current_term,
            leader,
            voters: membership
                .get_joint_config()
                .iter()
                .map(|voters| voters.iter().copied().map(ReplicaId).collect())
                .collect(),
            is_membership_committed: membership.log_id()
                == metrics.committed_membership_config.log_id(),
            // Taken from the log itself, because the metrics may lag behind what was already
            // acknowledged.
            last_log: last.as_ref().map_or(0, |last| last.index),
            last_term: last.as_ref().map_or(0, log_term),
            // The same holds here. Also, openraft counts as applied what a witness (a replica with
            // corrupt rows) has skipped.
            applied: self.state.applied_index().unwrap_or(0),
            matched: self.matched_indexes(&metrics),
            since_last_ack: acks
                .filter_map(|(replica, at)| {
                    at.as_ref()
                        .map(|at| (ReplicaId(*replica), latest_ack_age(at.elapsed())))
                })
                .collect(),
            quorum_ack: if is_sole_voter(&metrics, self.state.replica) {
                leads.then_some(Duration::ZERO)
            } else {
                metrics
                    .last_quorum_acked
                    .as_ref()
                    .map(|acked| latest_ack_age(acked.elapsed()))
            },
            transferring: leads && self.has_stopped_leading(metrics.current_term),
            members,
        }
    }

    /// Returns the last log index that the leader knows each other replica to have.
    pub(super) fn matched_indexes(
        &self,
        metrics: &openraft::RaftMetrics<TypeConfig>,
    ) -> BTreeMap<ReplicaId, u64> {
        metrics
            .replication
            .iter()
            .flatten()
            .filter(|(replica, _)| **replica != self.state.replica)
            .map(|(replica, matched)| (ReplicaId(*replica), matched.map_or(0, |id| id.index)))
            .collect()
    }
}

fn replica_role(state: ServerState) -> ReplicaRole {
    match state {
        ServerState::Leader => ReplicaRole::Leader,
        ServerState::Candidate => ReplicaRole::Candidate,
        ServerState::Follower => ReplicaRole::Follower,
        ServerState::Learner | ServerState::Shutdown => ReplicaRole::Learner,
    }
}
