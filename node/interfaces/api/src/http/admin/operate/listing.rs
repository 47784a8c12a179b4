//! Converts a survey (the reports of all nodes) to the nodes, Raft groups and replica moves that
//! the cluster API lists.
//!
//! A *line* is one entry of the survey, and a *seat* is a replica's membership as voter or learner.
//! The node of a shared store is shown as the node in whose process it runs.

use std::collections::BTreeMap;

use callboard_admin::cluster::{
    GroupLabel, ListedCopy, ListedGroup, ListedMove, ListedNode, ListedNodeApp, ListedNodeDisk,
    ListedNodeRole, ListedNodeState, ListedTransfer, ListedTransferStage, MovedSeat, NodeMention,
};
use callboard_cluster::SLOW_SYNC;
use callboard_cluster::disk_usage::DiskUsage;
use callboard_cluster::status::{
    ClusterSurvey, GroupLine, MoveLine, NodeLine, NodeState, ReplicaLine, ReplicaSeat,
    TransferLine, group_name,
};
use callboard_machine::meta::StoredRole;
use callboard_raft::{ReplicaRole, TransferStage};
use callboard_types::{GroupId, NodeId};
use callboard_util::human::rfc3339;

use crate::http::admin::enrolment::listed_identity;

pub(super) fn node_mention(survey: &ClusterSurvey, node: NodeId) -> NodeMention {
    NodeMention {
        id: survey.process_node(node).to_string(),
        name: survey.name(node),
    }
}

/// Returns the label of a group: the number of an actor partition, or else the group's name.
pub(super) fn group_label(group: GroupId) -> GroupLabel {
    match group {
        GroupId::Meta => GroupLabel::Name(group_name(group)),
        GroupId::Partition(partition) if !partition.holds_actors() => {
            GroupLabel::Name(group_name(group))
        }
        GroupId::Partition(partition) => GroupLabel::Number(partition.0),
    }
}

/// Describes the disk with the replicas of a node. With a shared store, that is the disk of the
/// store.
fn listed_disk(
    survey: &ClusterSurvey,
    line: &NodeLine,
    sizes: &BTreeMap<NodeId, DiskUsage>,
) -> Option<ListedNodeDisk> {
    let is_its_store =
        |node: &NodeId| *node != line.node && survey.process_node(*node) == line.node;
    let store = if line.has_shared_store {
        survey.reports.keys().copied().find(is_its_store)?
    } else {
        line.node
    };

    if line.role != StoredRole::Storage {
        return None;
    }
    let sync = survey.reports.get(&store)?.slowest_sync;
    let nearly_full = survey
        .view
        .node(store)
        .is_some_and(|report| report.disk_short);

    Some(ListedNodeDisk {
        nearly_full,
        slow: sync >= SLOW_SYNC,
        sync_ms: sync.as_secs_f64() * 1e3,
        data_bytes: sizes.get(&store).map(|usage| usage.data_bytes),
        free_bytes: sizes.get(&store).and_then(|usage| usage.free_bytes),
    })
}

pub(super) fn listed_node(
    survey: &ClusterSurvey,
    line: &NodeLine,
    sizes: &BTreeMap<NodeId, DiskUsage>,
) -> ListedNode {
    ListedNode {
        id: line.node.to_string(),
        name: survey.name(line.node),
        zone: line.zone.clone(),
        address: line.address.clone(),
        role: match line.role {
            StoredRole::Storage => ListedNodeRole::Storage,
            StoredRole::Gateway => ListedNodeRole::Gateway,
        },
        enrolled: survey
            .state
            .gateway(line.node)
            .map(|identity| listed_identity(&survey.state, identity)),
        state: match line.state {
            NodeState::Up => ListedNodeState::Up,
            NodeState::Leaving => ListedNodeState::Leaving,
            NodeState::Down => ListedNodeState::Down,
        },
        this: line.is_local,
        shared_store: line.has_shared_store,
        app: line.app.as_ref().map(|app| ListedNodeApp {
            id: app.id.to_string(),
            healthy: app.healthy,
        }),
        types: line.types.clone(),
        leads: line.leads,
        holds: line.holds,
        version: line.version.clone(),
        disk: listed_disk(survey, line, sizes),
    }
}

pub(super) fn listed_group(survey: &ClusterSurvey, line: &GroupLine) -> ListedGroup {
    let listed_replica = |replica: &ReplicaLine| {
        let NodeMention { id, name } = node_mention(survey, replica.node);
        ListedCopy {
            id,
            name,
            replica: replica.replica.0,
            wanted: replica.target_seat.map(seat_name).map(str::to_owned),
            seat: replica.seat.map(seat_name).map(str::to_owned),
            role: replica.role.map(role_name).map(str::to_owned),
            applied: replica.applied,
        }
    };

    ListedGroup {
        partition: group_label(line.group),
        owner: line.owner.map(|node| node_mention(survey, node)),
        epoch: line.epoch.map(|epoch| epoch.0),
        leader: line.leader.map(|node| node_mention(survey, node)),
        replicas: line.replicas.iter().map(listed_replica).collect(),
        version: line.version,
        settled: line.settled,
        last_log: line.last_log,
        applied: line.applied,
        lease_age_ms: line.lease_age.map(|age| age.as_secs_f64() * 1e3),
    }
}

pub(super) fn listed_move(survey: &ClusterSurvey, line: &MoveLine) -> ListedMove {
    let moved_seat = |(node, replica_seat): &(NodeId, ReplicaSeat)| {
        let NodeMention { id, name } = node_mention(survey, *node);
        MovedSeat {
            id,
            name,
            seat: seat_name(*replica_seat).to_owned(),
        }
    };

    ListedMove {
        partition: group_label(line.group),
        version: line.version,
        settled: line.settled,
        from: line
            .from
            .as_ref()
            .map(|seats| seats.iter().map(moved_seat).collect()),
        to: line
            .to
            .as_ref()
            .map(|seats| seats.iter().map(moved_seat).collect()),
        since: line.since.map(rfc3339),
    }
}

pub(super) fn transfers(survey: &ClusterSurvey) -> Vec<ListedTransfer> {
    let to_listed = |TransferLine {
                         group,
                         from,
                         to,
                         progress,
                     }| ListedTransfer {
        partition: group_label(group),
        from: node_mention(survey, from),
        to: node_mention(survey, to),
        stage: match progress.stage {
            TransferStage::Snapshot => ListedTransferStage::Snapshot,
            TransferStage::Log => ListedTransferStage::Log,
        },
        done: progress.done,
        total: progress.total,
        seconds_left: progress
            .time_left
            .map(|left| left.as_secs_f64().ceil() as u64),
        restarts: progress.restarts.map_or(0, |(count, _)| count),
    };

    survey.transfers().into_iter().map(to_listed).collect()
}

fn seat_name(seat: ReplicaSeat) -> &'static str {
    match seat {
        ReplicaSeat::Voter => "voter",
        ReplicaSeat::Learner => "learner",
    }
}

fn role_name(role: ReplicaRole) -> &'static str {
    match role {
        ReplicaRole::Leader => "leader",
        ReplicaRole::Candidate => "candidate",
        ReplicaRole::Follower => "follower",
        ReplicaRole::Learner => "learner",
    }
}
