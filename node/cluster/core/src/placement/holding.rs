//! Decides which replica of a Raft group a node holds, given the group's row in the placement
//! table.
//!
//! A node drops its replica in two cases: the row names a later replica on this node, or it does
//! not name the node any more and the group has reached the row. But the table may be old: a node
//! that starts reads an old table until it has caught up. Ids of replicas rise and are never used
//! twice. So a table whose next id is not above the replica's id is older than the replica, and
//! is no reason to drop it.

use callboard_types::ReplicaId;

/// The table's row for one group, as it concerns one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PlacementRow {
    /// The replica that the node is to hold.
    pub assigned: Option<ReplicaId>,
    /// Whether the group's members are those of the row.
    pub is_settled: bool,
    /// The next replica id, which is higher than every id that the table has given out.
    pub next_replica: u64,
}

/// The change that a node makes to its replica of a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplicaAction {
    /// Nothing changes.
    Unchanged,
    /// Create an empty replica with this id.
    Take(ReplicaId),
    /// Delete this replica for good. The next call may then take another one.
    Drop(ReplicaId),
}

/// Returns the next action for a node that holds the replica `held`.
pub fn next(held: Option<ReplicaId>, row: PlacementRow) -> ReplicaAction {
    match (held, row.assigned) {
        (None, Some(assigned)) => ReplicaAction::Take(assigned),
        // An earlier replica, which the row has replaced by another one.
        (Some(held), Some(assigned)) if held < assigned => ReplicaAction::Drop(held),
        (Some(held), None) if row.is_settled && held.0 < row.next_replica => {
            ReplicaAction::Drop(held)
        }
        (Some(_), Some(_)) | (Some(_) | None, None) => ReplicaAction::Unchanged,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decide(held: Option<u64>, named: Option<u64>, is_settled: bool) -> ReplicaAction {
        next(
            held.map(ReplicaId),
            PlacementRow {
                assigned: named.map(ReplicaId),
                is_settled,
                next_replica: 10,
            },
        )
    }

    #[test]
    fn a_node_holds_the_replica_that_the_row_names_and_drops_others() {
        assert_eq!(
            decide(None, Some(4), false),
            ReplicaAction::Take(ReplicaId(4))
        );
        assert_eq!(decide(Some(4), Some(4), true), ReplicaAction::Unchanged);
        assert_eq!(
            decide(Some(3), Some(4), false),
            ReplicaAction::Drop(ReplicaId(3))
        );
        assert_eq!(
            decide(Some(3), None, true),
            ReplicaAction::Drop(ReplicaId(3))
        );
        assert_eq!(
            decide(Some(3), None, false),
            ReplicaAction::Unchanged,
            "the group still needs it"
        );
        assert_eq!(decide(None, None, true), ReplicaAction::Unchanged);
    }

    #[test]
    fn a_table_older_than_the_replica_does_not_decide_about_it() {
        assert_eq!(decide(Some(10), None, true), ReplicaAction::Unchanged);
        assert_eq!(decide(Some(10), Some(4), true), ReplicaAction::Unchanged);
    }
}
