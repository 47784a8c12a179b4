//! Converts between the stored placement table, which has one *row* of nodes per Raft group, and
//! the types with which `callboard_cluster_core` plans.

use std::collections::{BTreeMap, BTreeSet};

use callboard_cluster_core::placement::{
    NodeStanding, ObservedGroup, PlacementNode, PlacementTable, Replica, TargetRow, VotingRole,
};
use callboard_machine::meta::{
    MetaState, NodeRecord, PartitionRecord, ReplicaPlacement, StoredRole,
};
use callboard_raft::GroupStatus;
use callboard_types::{NodeId, PartitionId, ReplicaId};

use crate::health::is_keeping_up;

/// Converts the registered nodes for the planner. `standing` gives the state of those that may hold
/// replicas.
pub(super) fn members(
    state: &MetaState,
    standing: impl Fn(NodeId) -> NodeStanding,
) -> Vec<PlacementNode> {
    let member = |(&node, record): (&NodeId, &NodeRecord)| PlacementNode {
        node,
        zone: record.zone.as_str().into(),
        weight: record.weight,
        standing: match record.role {
            StoredRole::Storage if !record.leaving => standing(node),
            StoredRole::Storage | StoredRole::Gateway => NodeStanding::Out,
        },
    };
    state.nodes.iter().map(member).collect()
}

/// Converts the committed table to the type of the core.
pub fn table(state: &MetaState) -> PlacementTable {
    let count = state
        .settings
        .as_ref()
        .map_or(0, |_| state.partition_map().count());
    let row = |number| {
        state
            .partitions
            .get(&PartitionId(number))
            .filter(|row| !row.replicas.is_empty())
            .map(to_target_row)
    };
    PlacementTable {
        rows: (0..count).map(row).collect(),
    }
}

/// Converts a row to the type of the core.
pub(super) fn to_target_row(row: &PartitionRecord) -> TargetRow {
    let replica = |placed: &ReplicaPlacement| Replica {
        node: placed.node,
        role: if placed.learner {
            VotingRole::Learner
        } else {
            VotingRole::Voter
        },
    };
    let replicas: Vec<_> = row.replicas.iter().map(replica).collect();

    let leader = replicas
        .iter()
        .find(|replica| replica.role == VotingRole::Voter)
        .or(replicas.first());
    let leader = leader.map_or(NodeId(0), |replica| replica.node);
    TargetRow { replicas, leader }
}

/// Returns the replicas that `row` needs to match `target`, or `None` if it already has them. A
/// replica that stays keeps its id.
pub(super) fn changed_replicas(
    row: &PartitionRecord,
    target: &TargetRow,
    next_replica: u64,
) -> Option<Vec<ReplicaPlacement>> {
    let mut next_id = next_replica;
    let mut ordered: Vec<&Replica> = target.replicas.iter().collect();
    // The preferred leader is the first voter.
    ordered.sort_by_key(|replica| {
        (
            replica.role != VotingRole::Voter,
            replica.node != target.leader,
        )
    });

    let mut placement = |replica: &Replica| {
        let held = row
            .possible_replica_on(replica.node)
            .map(|placed| placed.replica);
        let id = held.unwrap_or_else(|| {
            next_id += 1;
            ReplicaId(next_id - 1)
        });
        ReplicaPlacement {
            node: replica.node,
            replica: id,
            learner: replica.role == VotingRole::Learner,
        }
    };
    let replicas: Vec<_> = ordered.into_iter().map(&mut placement).collect();

    let is_same = |a: &[ReplicaPlacement], b: &[ReplicaPlacement]| {
        let set = |row: &[ReplicaPlacement]| {
            row.iter()
                .map(|placed| (placed.node, placed.learner))
                .collect::<BTreeSet<_>>()
        };
        set(a) == set(b)
            && a.first().map(|placed| placed.node) == b.first().map(|placed| placed.node)
    };
    (!is_same(&replicas, &row.replicas)).then_some(replicas)
}

/// Describes a group as its leader sees it, with nodes instead of replica ids.
pub(super) fn observed(status: &GroupStatus, row: &PartitionRecord) -> ObservedGroup {
    let node = |replica: &ReplicaId| status.members.get(replica).copied();
    let nodes = |replicas: &[ReplicaId]| replicas.iter().filter_map(node).collect::<Vec<_>>();
    let mut sets = status.voters.iter();
    let voters = sets.next().map(|set| nodes(set)).unwrap_or_default();
    let incoming = sets.next().map(|set| nodes(set));
    let learners = nodes(&status.learners());

    // A replica that does not respond, or is missing old entries, gets neither a vote nor the
    // leadership, however small its lag is. So its lag is left out.
    let lag_by_node: BTreeMap<_, _> = status
        .members
        .iter()
        .filter(|(replica, _)| is_keeping_up(status, **replica))
        .filter_map(|(replica, node)| Some((*node, status.lag(*replica)?)))
        .collect();
    let mut holders: Vec<_> = status.members.values().copied().collect();
    holders.extend(row.replicas.iter().map(|placed| placed.node));

    ObservedGroup {
        voters,
        incoming,
        learners,
        leader: status.leader.map(|(_, node)| node),
        lag: lag_by_node,
        holders,
        uncommitted: !status.is_membership_committed,
        in_flight: None,
    }
}

/// Whether the group moves to a node that is down or leaves. Such a row is planned again before it
/// is settled.
pub(super) fn is_stuck(row: &PartitionRecord, members: &[PlacementNode]) -> bool {
    let is_live = |node| {
        members
            .iter()
            .any(|member| member.node == node && member.standing == NodeStanding::Live)
    };
    !row.is_settled() && row.replicas.iter().any(|placed| !is_live(placed.node))
}
