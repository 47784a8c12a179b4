//! Computes what a cluster has lost from the reports of the surviving nodes. It does no I/O.
//!
//! [`callboard_cluster_core::recovery`] decides the fate of each group. A group's *row* is its
//! entry in the placement table.

use std::collections::{BTreeMap, BTreeSet};

use callboard_cluster_core::recovery::{GroupFate, RemainingReplica, decide};
use callboard_machine::meta::{MetaState, PartitionRecord, StoredRole};
use callboard_proto::calls as wire;
use callboard_types::{GroupId, HashRange, NodeId, PartitionId, ReplicaId};

use super::error::Error;
use crate::status_report::{GroupReport, StatusReport};

/// What is lost, and how a recovery continues without it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecoveryLosses {
    /// The generation after the recovery: the wall clock in microseconds, and above every
    /// generation that the node has seen.
    pub recovery_generation: u64,
    /// Registered nodes that have not responded. The recovery gives them up for good.
    pub lost: BTreeSet<NodeId>,
    /// Nodes that have responded, this one included.
    pub survivors: BTreeSet<NodeId>,
    /// Groups without a majority, each with the replica that continues alone.
    pub alone: BTreeMap<GroupId, (NodeId, ReplicaId)>,
    /// Groups that have their majority and were moving to nodes that are all lost, each with a
    /// replica that it still has.
    pub stranded: BTreeMap<GroupId, (NodeId, ReplicaId)>,
    /// Partitions without any replica: they begin empty.
    pub gone: BTreeSet<PartitionId>,
}

/// Computes what is lost if only the nodes of `reports` are left. Fails with [`Error::Unharmed`] or
/// [`Error::NoRegistry`].
pub(crate) fn losses(
    state: &MetaState,
    reports: &BTreeMap<NodeId, StatusReport>,
    generation: u64,
) -> Result<RecoveryLosses, Error> {
    let mut losses = node_losses(state, reports, generation);

    let map = state.partition_map();
    // The child of a split may have no row: it is too new, or the table is too old. Its replicas
    // began as those of its parent.
    let without_row = (map.count()..map.max_count())
        .map(PartitionId)
        .map(|child| (GroupId::Partition(child), None));
    // The keys that the latest replica of each partition has.
    let mut ranges: BTreeMap<PartitionId, HashRange> = BTreeMap::new();
    let with_row = state
        .placement_rows()
        .map(|(group, row)| (group, Some(row)));
    for (group, row) in with_row.chain(without_row) {
        let replicas = surviving_replicas(reports, group);
        let latest = replicas
            .iter()
            .max_by_key(|(candidate, report)| (candidate.last_entry, report.modulus));
        let placed = || row.into_iter().flat_map(|row| &row.replicas);
        let fate = group_fate(row, &replicas, latest.map(|(_, report)| *report));

        if let GroupId::Partition(partition) = group {
            let parent = map.parent_range(partition).map(|parent| parent.partition);
            let unsplit = parent
                .and_then(|parent| ranges.get(&parent))
                .filter(|range| range.covers(partition));
            match (unsplit.copied(), latest) {
                // The child needs no replica, because its parent's surviving replica has not split
                // and still has these keys. That replica splits again if the table has the child,
                // or expects it.
                (Some(range), _) if fate == GroupFate::Gone || row.is_none() => {
                    let will_split_again = row.is_some() || is_running_child(state, partition);
                    let survivor = parent
                        .and_then(|parent| losses.alone.get(&GroupId::Partition(parent)).copied());
                    if will_split_again && let Some(survivor) = survivor {
                        losses.alone.insert(group, survivor);
                    }
                    ranges.insert(partition, range);
                    continue;
                }
                (_, Some((_, report))) if fate != GroupFate::Gone => {
                    ranges.insert(partition, map.range_with_modulus(partition, report.modulus));
                }
                _ if row.is_none() && !is_running_child(state, partition) => continue,
                _ => {}
            }
        }

        match (fate, group) {
            (GroupFate::Unharmed, _)
                if row.is_none()
                    || placed().any(|placed| losses.survivors.contains(&placed.node)) => {}
            (GroupFate::Unharmed, _) => {
                if let Some((candidate, report)) = latest {
                    losses
                        .stranded
                        .insert(group, (candidate.node, report.replica));
                }
            }
            (GroupFate::Alone(node), _) => {
                if let Some(survivor) = choose_survivor(&replicas, reports, node) {
                    losses.alone.insert(group, survivor);
                }
            }
            (GroupFate::Gone, GroupId::Partition(partition)) => {
                losses.gone.insert(partition);
            }
            (GroupFate::Gone, GroupId::Meta) => {
                let name = |node: &NodeId| state.nodes.get(node).map(|record| record.name.clone());
                let holders: Vec<_> = placed().filter_map(|placed| name(&placed.node)).collect();
                return Err(Error::NoRegistry(holders.join(", ")));
            }
        }
    }

    if losses.alone.is_empty() && losses.gone.is_empty() {
        return Err(Error::Unharmed);
    }
    Ok(losses)
}

/// Divides the nodes into lost ones and survivors. The result lists no groups yet.
fn node_losses(
    state: &MetaState,
    reports: &BTreeMap<NodeId, StatusReport>,
    generation: u64,
) -> RecoveryLosses {
    let survivors: BTreeSet<NodeId> = reports.keys().copied().collect();
    let lost: BTreeSet<NodeId> = state
        .nodes
        .keys()
        .copied()
        .filter(|node| !survivors.contains(node))
        .collect();

    RecoveryLosses {
        recovery_generation: generation,
        lost,
        survivors,
        alone: BTreeMap::new(),
        stranded: BTreeMap::new(),
        gone: BTreeSet::new(),
    }
}

/// Decides what happens to a group. Its voters are those that its `latest` replica reports, or else
/// those of its `row`.
fn group_fate(
    row: Option<&PartitionRecord>,
    replicas: &[(RemainingReplica, &GroupReport)],
    latest: Option<&GroupReport>,
) -> GroupFate {
    let voters = || {
        let placed = row.into_iter().flat_map(|row| &row.replicas);
        let voters = placed.filter(|placed| !placed.learner);
        vec![voters.map(|placed| placed.node).collect()]
    };
    let voter_sets = latest.map_or_else(voters, GroupReport::voter_sets);

    let candidates: Vec<_> = replicas.iter().map(|(candidate, _)| *candidate).collect();
    decide(&voter_sets, &candidates)
}

/// Returns the replicas of `group` on the nodes that have reported, each with its report.
fn surviving_replicas(
    reports: &BTreeMap<NodeId, StatusReport>,
    group: GroupId,
) -> Vec<(RemainingReplica, &GroupReport)> {
    let held = reports
        .iter()
        .filter_map(|(node, report)| Some((*node, report.group(group)?)));
    held.map(|(node, report)| {
        (
            RemainingReplica {
                node,
                last_entry: (report.last_term, report.last_log),
            },
            report,
        )
    })
    .collect()
}

/// Chooses the replica that continues alone: an intact one with the latest entry, or else the one
/// on `fallback`.
fn choose_survivor(
    replicas: &[(RemainingReplica, &GroupReport)],
    reports: &BTreeMap<NodeId, StatusReport>,
    fallback: NodeId,
) -> Option<(NodeId, ReplicaId)> {
    let last = replicas
        .iter()
        .map(|(candidate, _)| candidate.last_entry)
        .max();
    let mut most_recent = replicas
        .iter()
        .filter(|(candidate, _)| Some(candidate.last_entry) == last)
        .map(|(candidate, _)| candidate.node);
    let node = most_recent
        .find(|node| !reports[node].is_corrupt())
        .unwrap_or(fallback);

    let (_, report) = replicas.iter().find(|(replica, _)| replica.node == node)?;
    Some((node, report.replica))
}

fn is_running_child(state: &MetaState, partition: PartitionId) -> bool {
    state
        .running_split()
        .is_some_and(|(parent, _)| parent.child() == partition)
}

impl RecoveryLosses {
    /// Encodes the recovery as the nodes send and store it.
    pub(super) fn to_wire(&self, state: &MetaState) -> wire::Recovery {
        let meta_survivor = self.alone.get(&GroupId::Meta).map(|(node, _)| *node);
        let is_storage = |node: &&NodeId| {
            state
                .nodes
                .get(node)
                .is_some_and(|record| record.role == StoredRole::Storage)
        };
        let finisher = meta_survivor
            .or_else(|| self.survivors.iter().find(is_storage).copied())
            .unwrap_or_default();

        let survivor = |begun| {
            move |(group, (node, replica)): (&GroupId, &(NodeId, ReplicaId))| wire::SoleVoter {
                partition: match group {
                    GroupId::Meta => None,
                    GroupId::Partition(partition) => Some(partition.0),
                },
                node: node.0,
                replica: replica.0,
                begun,
            }
        };
        // A stranded group is marked as `begun` already: it has its majority, so no replica has to
        // restart as its sole voter.
        let alone = self.alone.iter().map(survivor(false));
        let stranded = self.stranded.iter().map(survivor(true));

        wire::Recovery {
            generation: self.recovery_generation,
            lost: self.lost.iter().map(|node| node.0).collect(),
            alone: alone.chain(stranded).collect(),
            gone: self.gone.iter().map(|partition| partition.0).collect(),
            by: finisher.0,
            // New replicas get ids far above the known ones. No replica that this node has not seen
            // has such an id.
            fresh_from: state
                .next_replica
                .saturating_add(callboard_machine::limits::REPLICA_IDS_SKIPPED_BY_RECOVERY / 2),
            proposed: false,
        }
    }
}
