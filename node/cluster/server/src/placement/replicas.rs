//! Makes this node hold a replica of each Raft group whose row in the placement table names it. It
//! drops a replica once the row no longer names it and is *settled*: the group has completed its
//! move.

use std::sync::Arc;

use callboard_cluster_core::placement::holding::{self, PlacementRow, ReplicaAction};
use callboard_raft::HoldError;
use callboard_types::GroupId;

use super::changes::wait_for_change;
use crate::joined_node::JoinedNode;

/// Follows the table until the tasks stop.
pub async fn sync_replicas(joined: Arc<JoinedNode>) {
    let mut changes = joined.groups().changes();
    loop {
        let state = joined.meta.state();
        // The new partition of a running split has no row yet, so it uses its parent's. It needs
        // this node's vote, even if the parent's replica here has skipped the split by a snapshot.
        let child = state
            .running_split()
            .map(|(parent, row)| (GroupId::Partition(parent.child()), row));
        for (group, row) in state.placement_rows().chain(child) {
            let named = row
                .replicas
                .iter()
                .find(|placed| placed.node == joined.node())
                .map(|placed| placed.replica);
            let held = joined.groups().status(group).map(|status| status.replica);
            let row = PlacementRow {
                assigned: named,
                is_settled: row.is_settled() && !row.is_splitting,
                next_replica: state.next_replica,
            };

            let result = match holding::next(held, row) {
                ReplicaAction::Unchanged => Ok(()),
                ReplicaAction::Take(replica) => joined.groups().hold(group, replica).await,
                ReplicaAction::Drop(replica) => joined.groups().drop_replica(group, replica).await,
            };
            if let Err(error) = result
                && !matches!(error, HoldError::AwaitsSplit(_))
            {
                tracing::warn!(
                    %group,
                    %error,
                    "this node does not hold what the placement table says yet"
                );
            }
        }

        if !wait_for_change(&joined, &mut changes).await {
            return;
        }
    }
}
