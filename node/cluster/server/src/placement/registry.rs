//! Places the Raft group of the service registry on the nodes of the meta group, because both need
//! the same number of votes.
//!
//! The group's first row in the placement table names one node, and that node forms the group.

use std::sync::Arc;
use std::time::Duration;

use callboard_cluster_core::placement::{NodeStanding, PlacementNode};
use callboard_machine::meta::{MetaCommand, MetaState, PartitionRecord, ReplicaPlacement};
use callboard_types::{GroupId, NodeId, PartitionId, ReplicaId};

use super::rows::{changed_replicas, is_stuck, to_target_row};
use crate::joined_node::JoinedNode;

/// The delay after a failed attempt to form the group.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Returns the next change of the registry's row.
pub(super) fn next_registry_row(
    state: &MetaState,
    members: &[PlacementNode],
) -> Option<MetaCommand> {
    if !state.meta.is_settled() {
        return None;
    }

    let row = state.partitions.get(&PartitionId::REGISTRY);
    let replicas = match row {
        Some(row) if !row.initialized && !is_stuck(row, members) => return None,
        Some(row) if row.initialized => {
            let may_change = row.is_settled() || is_stuck(row, members);
            if !may_change {
                return None;
            }
            changed_replicas(row, &to_target_row(&state.meta), state.next_replica)?
        }
        Some(_) | None => {
            // A node that stops cannot form the group.
            let is_live = |node| {
                members
                    .iter()
                    .any(|member| member.node == node && member.standing == NodeStanding::Live)
            };
            let first = state
                .meta
                .replicas
                .iter()
                .find(|placed| !placed.learner && is_live(placed.node))?;
            vec![ReplicaPlacement {
                replica: ReplicaId(state.next_replica),
                ..*first
            }]
        }
    };

    let version = row.map_or(0, |row| row.version) + 1;
    Some(MetaCommand::Place {
        partition: PartitionId::REGISTRY,
        version,
        replicas,
    })
}

/// The replica of `node` that has to form the group.
fn forming_replica(row: &PartitionRecord, node: NodeId) -> Option<ReplicaId> {
    if row.initialized {
        return None;
    }
    row.replica_on(node).map(|placed| placed.replica)
}

/// Forms the registry's group when the table says that this node has to.
pub(super) async fn form_registry(joined: Arc<JoinedNode>) {
    let mut meta = joined.meta.watch();
    loop {
        let row = meta
            .borrow_and_update()
            .partitions
            .get(&PartitionId::REGISTRY)
            .cloned();
        let work = async {
            match row.and_then(|row| forming_replica(&row, joined.node())) {
                Some(replica) => form_registry_as(&joined, replica).await,
                // This fails only when the node ends.
                None => drop(meta.changed().await),
            }
        };

        tokio::select! {
            biased;
            () = joined.tasks().stopping() => return,
            () = work => {}
        }
    }
}

/// Initialises the registry's group with `replica`, and reports that to the meta group.
async fn form_registry_as(joined: &JoinedNode, replica: ReplicaId) {
    let partition = PartitionId::REGISTRY;
    if let Err(error) = joined
        .groups()
        .reset(GroupId::Partition(partition), replica)
        .await
    {
        tracing::warn!(%error, "the registry's group does not begin yet");
        return tokio::time::sleep(RETRY_DELAY).await;
    }

    let command = MetaCommand::GroupInitialized { partition };
    if let Err(error) = joined.meta.propose(command).await {
        tracing::info!(%error, "the registry's group waits for the meta group");
    }

    // Wait until the local meta state has the command, or the caller would form the group again.
    let is_formed = |row: &PartitionRecord| forming_replica(row, joined.node()).is_none();
    let mut meta = joined.meta.watch();
    let applied = meta.wait_for(|state| state.partitions.get(&partition).is_none_or(is_formed));
    let _ = tokio::time::timeout(RETRY_DELAY, applied).await;
}
