//! Decides what happens to a Raft group when nodes are permanently lost.
//!
//! A group that still has a majority needs nothing. One that has lost its majority continues with a
//! single replica, the one with the latest entry: by Raft's rules it has every committed entry that
//! any other surviving replica has. Entries that only lost nodes had are gone. A group without any
//! replica starts again empty.
//!
//! "Latest" is Raft's comparison of logs, by the term and then the index of the last entry: Ongaro
//! and Ousterhout, "In Search of an Understandable Consensus Algorithm", 2014, section 5.4.1.

use std::collections::BTreeSet;

use callboard_types::NodeId;

/// A replica on a node that still exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RemainingReplica {
    /// The node that holds it, with or without a vote.
    pub node: NodeId,
    /// The term and index of its last entry, or zeros if its log is empty.
    pub last_entry: (u64, u64),
}

/// What happens to a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GroupFate {
    /// The group still has its majority.
    Unharmed,
    /// The replica on this node becomes the whole group.
    Alone(NodeId),
    /// No replica is left.
    Gone,
}

/// Decides the fate of a group. `voter_sets` are its voters as its latest replica knows them: one
/// set, or two during a joint membership change.
pub fn decide(voter_sets: &[BTreeSet<NodeId>], replicas: &[RemainingReplica]) -> GroupFate {
    let survives = |node: &&NodeId| replicas.iter().any(|replica| replica.node == **node);
    let has_majority =
        |voters: &BTreeSet<NodeId>| voters.iter().filter(survives).count() > voters.len() / 2;
    if !voter_sets.is_empty() && voter_sets.iter().all(has_majority) {
        return GroupFate::Unharmed;
    }

    // The lowest node id breaks ties, so that every node reaches the same decision.
    let latest = replicas
        .iter()
        .filter(|replica| replica.last_entry > (0, 0))
        .max_by_key(|replica| (replica.last_entry, std::cmp::Reverse(replica.node)));
    latest.map_or(GroupFate::Gone, |replica| GroupFate::Alone(replica.node))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn voters(nodes: &[u64]) -> BTreeSet<NodeId> {
        nodes.iter().copied().map(NodeId).collect()
    }

    fn copies(of: &[(u64, u64, u64)]) -> Vec<RemainingReplica> {
        of.iter()
            .map(|(node, term, index)| RemainingReplica {
                node: NodeId(*node),
                last_entry: (*term, *index),
            })
            .collect()
    }

    #[test]
    fn a_majority_needs_no_recovery_and_while_voters_change_both_must_have_one() {
        assert_eq!(
            decide(&[voters(&[1, 2, 3])], &copies(&[(1, 1, 5), (2, 1, 5)])),
            GroupFate::Unharmed
        );
        let both = [voters(&[1, 2, 3]), voters(&[3, 4, 5])];
        assert_eq!(
            decide(&both, &copies(&[(1, 1, 5), (2, 1, 5)])),
            GroupFate::Alone(NodeId(1))
        );
    }

    #[test]
    fn the_copy_with_the_latest_entry_becomes_the_group_with_or_without_a_vote() {
        let five = [voters(&[1, 2, 3, 4, 5])];
        assert_eq!(
            decide(&five, &copies(&[(1, 2, 90), (2, 3, 40)])),
            GroupFate::Alone(NodeId(2))
        );
        assert_eq!(
            decide(&five, &copies(&[(2, 3, 41), (1, 3, 40)])),
            GroupFate::Alone(NodeId(2))
        );
        assert_eq!(
            decide(&five, &copies(&[(2, 3, 40), (1, 3, 40)])),
            GroupFate::Alone(NodeId(1))
        );
        assert_eq!(
            decide(&[voters(&[1])], &copies(&[(2, 1, 7)])),
            GroupFate::Alone(NodeId(2))
        );
    }

    #[test]
    fn an_empty_copy_does_not_count() {
        assert_eq!(
            decide(&[voters(&[1])], &copies(&[(2, 0, 0)])),
            GroupFate::Gone
        );
        assert_eq!(decide(&[voters(&[1])], &[]), GroupFate::Gone);
    }
}
