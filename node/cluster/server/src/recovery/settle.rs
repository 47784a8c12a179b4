//! Completes a recovery after the nodes have restarted: removes the lost nodes from the placement
//! table, and recreates partitions without any replica as empty ones.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::time::Duration;

use callboard_base::blocking::spawn_blocking;
use callboard_base::tasks::Tasks;
use callboard_machine::meta::{
    MetaCommand, MetaRejection, MetaResponse, MetaState, NodeRecord, PartitionRecord,
    ReplicaPlacement, StoredRole,
};
use callboard_network::meta::MetaClient;
use callboard_proto::calls as wire;
use callboard_types::{GroupId, NodeId, PartitionId, ReplicaId};

use super::marks::{
    RECOVERY_FILE, RecoveryMarks, read_pending_recovery, survivor_group, write_generation,
    write_recovery,
};
use crate::store::OpenedStore;

/// The delay before the next attempt to reset a partition.
const RESET_RETRY_DELAY: Duration = Duration::from_millis(200);
/// The delay between two commands for the meta group.
const COMMAND_INTERVAL: Duration = Duration::from_millis(10);

/// Completes the recovery, if this node is the one to do so, and removes its file when the store
/// has the result.
pub async fn finish(marks: RecoveryMarks, store: OpenedStore, meta: MetaClient, tasks: Tasks) {
    let Some(mut recovery) = marks.recovery.clone() else {
        return;
    };
    let generation = recovery.generation;
    let work = async {
        if recovery.by == store.node.0 {
            settle(&recovery, &store, &meta).await;
            while !recovery.gone.is_empty() {
                recovery.gone =
                    reset_partitions(&recovery.gone, recovery.fresh_from, &store, &meta).await;
                tokio::time::sleep(RESET_RETRY_DELAY).await;
            }
            // This is persisted, because the next start must not repeat it: these partitions get
            // other replicas now.
            update_recovery_file(&marks.dir, generation, Some(recovery.clone())).await?;
        }

        let _ = meta
            .watch()
            .wait_for(|state| state.recovery_generation >= generation)
            .await;
        store.groups.flush().await.map_err(io::Error::other)?;
        write_generation(&marks.dir, generation).await?;
        update_recovery_file(&marks.dir, generation, None).await
    };

    tokio::select! {
        biased;
        () = tasks.stopping() => {}
        result = work => match result {
            Ok(()) => tracing::info!(generation, "the recovery is complete"),
            Err(error) => tracing::error!(
                %error,
                "the recovery is not complete: the next start goes on with it"
            ),
        }
    }
}

/// Replaces the file of this generation's recovery by what is left to do. The file of a later
/// recovery stays.
async fn update_recovery_file(
    dir: &Path,
    generation: u64,
    remaining: Option<wire::Recovery>,
) -> io::Result<()> {
    let dir = dir.to_owned();
    let replaced = spawn_blocking(move || match (read_pending_recovery(&dir)?, remaining) {
        (Some(stored), Some(remaining)) if stored.generation == generation => {
            write_recovery(&dir.join(RECOVERY_FILE), &remaining)
        }
        (Some(stored), None) if stored.generation == generation => {
            std::fs::remove_file(dir.join(RECOVERY_FILE))
        }
        (Some(_) | None, _) => Ok(()),
    });
    replaced.await.map_err(io::Error::other)?
}

/// Proposes commands until the table names no lost node, except where a command is refused.
async fn settle(recovery: &wire::Recovery, store: &OpenedStore, meta: &MetaClient) {
    let mut refused = BTreeSet::new();
    loop {
        let state = meta.state();
        let Some((target, command)) = next_command(recovery, &state, store.node, &refused) else {
            return;
        };

        match meta.propose(command).await {
            Ok(MetaResponse::Done) => {}
            // This node's copy of the state does not have its last command yet.
            Ok(MetaResponse::Rejected(
                MetaRejection::StaleTable { .. }
                | MetaRejection::ReplicaNotFresh { .. }
                | MetaRejection::NodeInUse { .. },
            )) => {}
            Ok(MetaResponse::Rejected(why)) => {
                tracing::warn!(%why, "a part of the recovery is refused");
                refused.insert(target);
            }
            Err(error) => tracing::info!(%error, "the recovery waits"),
        }
        tokio::time::sleep(COMMAND_INTERVAL).await;
    }
}

/// Resets partitions that have lost all replicas: each gets an empty replica on this node. Returns
/// those to try again.
async fn reset_partitions(
    gone: &[u32],
    fresh_from: u64,
    store: &OpenedStore,
    meta: &MetaClient,
) -> Vec<u32> {
    let mut remaining = Vec::new();
    for partition in gone.iter().copied().map(PartitionId) {
        let state = meta.state();
        let placed = state
            .partitions
            .get(&partition)
            .and_then(|row| row.replica_on(store.node));
        let Some(placed) = placed.filter(|placed| placed.replica.0 >= fresh_from) else {
            continue;
        };

        match store
            .groups
            .reset(GroupId::Partition(partition), placed.replica)
            .await
        {
            Ok(()) => {
                tracing::warn!(%partition, "nothing was left of the partition: it begins empty")
            }
            Err(error) => {
                // The groups may still be dropping an earlier, empty replica.
                tracing::warn!(%partition, %error, "the partition does not begin anew yet");
                remaining.push(partition.0);
            }
        }
    }
    remaining
}

/// What a command repairs. It identifies refused commands, which are not repeated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum RepairTarget {
    /// The group's row in the placement table.
    Group(GroupId),
    /// The node's record.
    Node(NodeId),
}

/// Returns the next command towards a table that names no lost node.
pub(super) fn next_command(
    recovery: &wire::Recovery,
    state: &MetaState,
    local_node: NodeId,
    refused: &BTreeSet<RepairTarget>,
) -> Option<(RepairTarget, MetaCommand)> {
    if state.recovery_generation < recovery.generation {
        return Some((
            RepairTarget::Group(GroupId::Meta),
            MetaCommand::RaiseGeneration {
                generation: recovery.generation,
            },
        ));
    }

    // The child of a running split has no row. It needs one to begin empty.
    let child = state.running_split().map(|(parent, _)| parent.child());
    if let Some(child) = child.filter(|child| recovery.gone.contains(&child.0)) {
        return Some((
            RepairTarget::Group(GroupId::Partition(child)),
            MetaCommand::FinishSplit { child },
        ));
    }

    // Mark the lost nodes as leaving, so that the planner gives them no replicas.
    let lost = || {
        recovery
            .lost
            .iter()
            .copied()
            .map(NodeId)
            .filter(|node| !refused.contains(&RepairTarget::Node(*node)))
    };
    let staying = lost().find_map(|node| {
        Some((
            node,
            state.nodes.get(&node).filter(|record| !record.leaving)?,
        ))
    });
    if let Some((node, record)) = staying {
        let record = NodeRecord {
            leaving: true,
            ..record.clone()
        };
        return Some((
            RepairTarget::Node(node),
            MetaCommand::PutNode { node, record },
        ));
    }

    // Remove the lost nodes from the rows.
    for (group, row) in state
        .placement_rows()
        .filter(|(group, _)| !refused.contains(&RepairTarget::Group(*group)))
    {
        let replicas = remaining_replicas(recovery, state, local_node, group, row);
        if replicas != row.replicas {
            let version = row.version + 1;
            let command = match group {
                GroupId::Meta => MetaCommand::PlaceMeta { version, replicas },
                GroupId::Partition(partition) => MetaCommand::Place {
                    partition,
                    version,
                    replicas,
                },
            };
            return Some((RepairTarget::Group(group), command));
        }
    }

    // Unregister the lost nodes that no row names any more.
    let is_free = |node: &NodeId| {
        state
            .placement_rows()
            .all(|(_, row)| row.replica_on(*node).is_none())
    };
    let node = lost().find(|node| state.nodes.contains_key(node) && is_free(node))?;
    Some((RepairTarget::Node(node), MetaCommand::RemoveNode { node }))
}

/// Returns the replicas that a row keeps. The planner may have added new ones since the recovery:
/// they stay. If all nodes to which a group was moving are lost, it stays where it is.
fn remaining_replicas(
    recovery: &wire::Recovery,
    state: &MetaState,
    local_node: NodeId,
    group: GroupId,
    row: &PartitionRecord,
) -> Vec<ReplicaPlacement> {
    let survivor = recovery
        .alone
        .iter()
        .find(|survivor| survivor_group(survivor) == group);
    let is_survivor = |placed: &&ReplicaPlacement| {
        survivor.is_some_and(|survivor| survivor.replica == placed.replica.0)
    };
    // A partition that is gone may still have an empty replica. That one is not kept: it waits for
    // a leader that will never come.
    let is_gone =
        matches!(group, GroupId::Partition(partition) if recovery.gone.contains(&partition.0));
    let is_kept = |placed: &&ReplicaPlacement| {
        let is_fresh = placed.replica.0 >= recovery.fresh_from;
        !recovery.lost.contains(&placed.node.0)
            && (is_fresh || (survivor.is_none() && !is_gone) || is_survivor(placed))
    };

    let former = row.former.iter().filter(is_survivor);
    let mut replicas: Vec<ReplicaPlacement> = row
        .replicas
        .iter()
        .filter(is_kept)
        .chain(former)
        .copied()
        .collect();

    if replicas.is_empty() {
        let may_take = |node: &NodeId| {
            let is_storage = state
                .nodes
                .get(node)
                .is_some_and(|record| record.role == StoredRole::Storage);
            is_storage && !recovery.lost.contains(&node.0)
        };
        let node = std::iter::once(local_node)
            .chain(state.nodes.keys().copied())
            .find(may_take);
        let Some(node) = node else {
            return row.replicas.clone();
        };
        replicas.push(ReplicaPlacement {
            node,
            replica: ReplicaId(state.next_replica),
            learner: false,
        });
    }

    // A group needs at least one voter.
    if replicas.iter().all(|placed| placed.learner) {
        replicas[0].learner = false;
    }
    replicas
}
