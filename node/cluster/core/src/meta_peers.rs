//! Chooses the node that gets a command for the meta group, and the node that is polled for the
//! group's updates. The meta group is the Raft group that stores the registered nodes and the
//! placement table.
//!
//! This node knows the members of the group from a placement row that may be outdated, or may
//! describe a change that is not finished. So each attempt goes to a different node.

use std::collections::BTreeSet;

use callboard_types::NodeId;

/// A node that may have updates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MetaUpdateSource {
    /// A member of the meta group, as far as this node knows.
    Member(NodeId),
    /// A node that is not a member of the group, as far as this node knows.
    Other(NodeId),
}

/// Picks one of `holders`, the nodes that may have a replica of the group, rotating with each
/// `attempt`.
pub fn next_leader_candidate(
    holders: impl IntoIterator<Item = NodeId>,
    me: NodeId,
    attempt: usize,
) -> Option<NodeId> {
    let holders: BTreeSet<_> = holders.into_iter().filter(|node| *node != me).collect();
    holders.iter().nth(attempt % holders.len().max(1)).copied()
}

/// Picks the node to poll for updates.
///
/// Rotates through the members among `nodes`, and after each round tries one other node,
/// because all members that this node knows may have left the group.
pub fn next_update_source(
    nodes: impl IntoIterator<Item = NodeId>,
    is_member: impl Fn(NodeId) -> bool,
    me: NodeId,
    attempt: usize,
) -> Option<MetaUpdateSource> {
    let (members, others): (Vec<_>, Vec<_>) = nodes
        .into_iter()
        .filter(|node| *node != me)
        .partition(|node| is_member(*node));

    let round = attempt / (members.len() + 1);
    let index = attempt % (members.len() + 1);
    let other = || {
        others
            .get(round % others.len().max(1))
            .map(|node| MetaUpdateSource::Other(*node))
    };
    members
        .get(index)
        .map(|node| MetaUpdateSource::Member(*node))
        .or_else(other)
}

/// Whether [`next_update_source`] may pick gateways, the nodes that hold no replicas.
///
/// Polling a node requires opening a link to it, so a gateway polls other gateways only after as
/// many consecutive `unanswered` requests as the group has `members`.
pub const fn may_poll_gateways(is_gateway: bool, unanswered: usize, members: usize) -> bool {
    !is_gateway || unanswered >= members
}

#[cfg(test)]
mod tests {
    use super::*;

    const ME: NodeId = NodeId(1);

    #[test]
    fn a_command_tries_every_other_node_that_may_be_in_the_group() {
        let asked = |holders: &[u64]| -> Vec<u64> {
            let one =
                |turn| next_leader_candidate(holders.iter().map(|node| NodeId(*node)), ME, turn);
            (0..4).filter_map(one).map(|node| node.0).collect()
        };
        assert_eq!(asked(&[1, 2, 3]), [2, 3, 2, 3]);
        assert_eq!(asked(&[4, 1, 3, 4]), [3, 4, 3, 4]);
        assert_eq!(asked(&[1]), [] as [u64; 0]);
    }

    #[test]
    fn a_gateway_asks_other_gateways_only_if_no_member_answers() {
        assert_eq!(
            [0, 2, 3, 9].map(|unanswered| may_poll_gateways(true, unanswered, 3)),
            [false, false, true, true]
        );
        assert!(may_poll_gateways(true, 0, 0), "it knows no member");
        assert!(
            may_poll_gateways(false, 0, 3),
            "its own row may be old, and gateways follow it"
        );
    }

    #[test]
    fn updates_come_from_the_members_and_sometimes_from_another_node() {
        use MetaUpdateSource::{Member, Other};
        let asked = |members: &[u64]| -> Vec<MetaUpdateSource> {
            let one = |turn| {
                next_update_source(
                    (1..=4).map(NodeId),
                    |node| members.contains(&node.0),
                    ME,
                    turn,
                )
            };
            (0..6).filter_map(one).collect()
        };
        let (two, three, four) = (NodeId(2), NodeId(3), NodeId(4));
        assert_eq!(
            asked(&[2, 3]),
            [
                Member(two),
                Member(three),
                Other(four),
                Member(two),
                Member(three),
                Other(four)
            ]
        );
        assert_eq!(
            asked(&[2]),
            [
                Member(two),
                Other(three),
                Member(two),
                Other(four),
                Member(two),
                Other(three)
            ]
        );
        // The row may be old: a node that seems to be the only member queries other nodes, too.
        assert_eq!(
            asked(&[1]),
            [
                Other(two),
                Other(three),
                Other(four),
                Other(two),
                Other(three),
                Other(four)
            ]
        );
    }
}
