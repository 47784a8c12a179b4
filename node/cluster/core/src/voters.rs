//! Chooses which nodes vote in the meta group.
//!
//! The meta group moves as every group does ([`step::next`](crate::placement::step::next)), but its
//! row, the list of nodes that should hold it, is not in the placement table. [`target`] makes that
//! row from the registered storage nodes: one voter on one or two nodes, three on three or four,
//! five on five or more. If there is one more node, it is a learner: it has the data already when
//! it has to replace a lost voter. All other nodes follow the committed log as readers and are not
//! members.
//!
//! The group changes without an operator. These rules keep that safe even if half of the machines
//! fail:
//!
//! - Registered nodes count, whether or not they are up. There are fewer voters only after a node
//!   was removed.
//! - A voter is replaced after it has been unresponsive for the whole wait of [`LIVENESS`], and
//!   then by a node that responds. That wait is shorter than for partitions: the meta group is
//!   small, and all placement waits for it.
//! - Voters change only if a majority is up both before and after the change; the steps check that.
//! - A voter keeps its vote unless it is lost or leaves, or another node would spread the votes
//!   over more zones.

use std::time::Duration;

use callboard_types::NodeId;

use crate::placement::{
    LivenessConfig, NodeStanding, ObservedGroup, PlacementNode, Replica, TargetRow, VotingRole,
};

/// How long the meta group waits for an unresponsive voter.
pub const LIVENESS: LivenessConfig = LivenessConfig {
    lost_after: Duration::from_secs(60),
    settle: Duration::from_secs(10),
};

/// Returns the number of voters in the meta group on this many registered storage nodes.
pub const fn voter_count(registered: usize) -> usize {
    match registered {
        0..=2 => 1,
        3..=4 => 3,
        _ => 5,
    }
}

/// Returns the row that the meta group should have, or `None` if no storage node is registered.
pub fn target(members: &[PlacementNode], group: &ObservedGroup) -> Option<TargetRow> {
    let mut registered: Vec<_> = members
        .iter()
        .filter(|member| member.standing != NodeStanding::Out)
        .collect();
    registered.sort_unstable_by_key(|member| member.node);
    registered.dedup_by_key(|member| member.node);

    let mut chosen: Vec<&PlacementNode> = Vec::new();
    let size = voter_count(registered.len());
    while chosen.len() < size {
        let candidates = registered
            .iter()
            .copied()
            .filter(|member| !chosen.contains(member));
        let next = candidates.min_by_key(|member| voter_rank(member, size, &chosen, group))?;
        chosen.push(next);
    }

    let spare = registered
        .into_iter()
        .filter(|member| !chosen.contains(member) && can_be_learner(member, size, group));
    let learner = spare.min_by_key(|member| voter_rank(member, size, &chosen, group));

    let voter = |member: &PlacementNode| Replica {
        node: member.node,
        role: VotingRole::Voter,
    };
    let learner = learner.map(|member| Replica {
        node: member.node,
        role: VotingRole::Learner,
    });

    // Any voter may lead, so the present leader stays.
    let leader = chosen
        .iter()
        .map(|member| member.node)
        .find(|node| group.leader == Some(*node));
    let leader = leader.or_else(|| chosen.first().map(|member| member.node))?;
    Some(TargetRow {
        replicas: chosen.into_iter().map(voter).chain(learner).collect(),
        leader,
    })
}

/// Ranks a node as the next of `size` voters. Smaller is better.
///
/// Compares availability, then the votes in its zone, its current role, whether it is live, and its
/// id.
fn voter_rank(
    member: &PlacementNode,
    size: usize,
    chosen: &[&PlacementNode],
    group: &ObservedGroup,
) -> (u8, usize, u8, bool, NodeId) {
    let is_voter = group.voters.contains(&member.node);
    let availability_rank = match member.standing {
        NodeStanding::Live => 0,
        NodeStanding::Down if is_voter => 0,
        NodeStanding::Stopping if is_voter && size > 1 => 0,
        NodeStanding::Stopping | NodeStanding::Down => 1,
        NodeStanding::Lost => 2,
        NodeStanding::Out => 3,
    };
    let zone_votes = chosen
        .iter()
        .filter(|other| other.zone == member.zone)
        .count();
    let role_rank = if group.leader == Some(member.node) {
        0
    } else if is_voter {
        1
    } else if group.learners.contains(&member.node) {
        2
    } else {
        3
    };

    // When there are to be fewer voters, unresponsive ones lose their vote first.
    (
        availability_rank,
        zone_votes,
        role_rank,
        member.standing != NodeStanding::Live,
        member.node,
    )
}

fn can_be_learner(member: &PlacementNode, size: usize, group: &ObservedGroup) -> bool {
    let is_learner = group.learners.contains(&member.node);
    match member.standing {
        NodeStanding::Live => true,
        // A stopping node that gives the only vote away stays as a learner.
        NodeStanding::Stopping => is_learner || (size == 1 && group.voters.contains(&member.node)),
        NodeStanding::Down => is_learner,
        NodeStanding::Lost | NodeStanding::Out => false,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use callboard_util::Instant;
    use proptest::prelude::*;

    use super::*;
    use crate::placement::{CatchUpLimits, LivenessTracker, PlacementStep, StepDecision, step};

    fn member(node: u64, zone: &str, standing: NodeStanding) -> PlacementNode {
        PlacementNode {
            node: NodeId(node),
            zone: zone.into(),
            weight: 1,
            standing,
        }
    }

    fn live(count: u64) -> Vec<PlacementNode> {
        (1..=count)
            .map(|node| member(node, "", NodeStanding::Live))
            .collect()
    }

    fn group(voters: &[u64], learners: &[u64]) -> ObservedGroup {
        let nodes = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<Vec<_>>();
        let behind = voters
            .iter()
            .chain(learners)
            .map(|node| (NodeId(*node), 0))
            .collect::<BTreeMap<_, _>>();
        ObservedGroup {
            voters: nodes(voters),
            learners: nodes(learners),
            leader: voters.first().copied().map(NodeId),
            holders: behind.keys().copied().collect(),
            lag: behind,
            ..ObservedGroup::default()
        }
    }

    fn chosen(members: &[PlacementNode], group: &ObservedGroup) -> (Vec<u64>, Vec<u64>) {
        let row = target(members, group).expect("there are storage nodes");
        let mut voters: Vec<_> = row.voters().map(|node| node.0).collect();
        voters.sort_unstable();
        (voters, row.learners().map(|node| node.0).collect())
    }

    #[test]
    fn the_size_follows_the_registered_nodes() {
        assert_eq!(
            [0, 1, 2, 3, 4, 5, 6, 100].map(voter_count),
            [1, 1, 1, 3, 3, 5, 5, 5]
        );
        assert_eq!(
            target(
                &[member(1, "", NodeStanding::Out)],
                &ObservedGroup::default()
            ),
            None
        );
        assert_eq!(chosen(&live(2), &group(&[2], &[])), (vec![2], vec![1]));
        assert_eq!(
            chosen(&live(3), &group(&[2], &[1])),
            (vec![1, 2, 3], vec![])
        );
        assert_eq!(
            chosen(&live(4), &group(&[2, 3, 4], &[])),
            (vec![2, 3, 4], vec![1])
        );
        assert_eq!(
            chosen(&live(7), &group(&[1, 2, 7], &[])),
            (vec![1, 2, 3, 4, 7], vec![5])
        );
    }

    #[test]
    fn nodes_that_do_not_answer_do_not_make_the_group_smaller() {
        let mut members = live(3);
        for standing in [NodeStanding::Down, NodeStanding::Lost] {
            members[1].standing = standing;
            members[2].standing = standing;
            assert_eq!(
                chosen(&members, &group(&[1, 2, 3], &[])),
                (vec![1, 2, 3], vec![])
            );
        }
        members[2].standing = NodeStanding::Out;
        assert_eq!(chosen(&members, &group(&[1, 2, 3], &[])), (vec![1], vec![]));
    }

    #[test]
    fn a_node_that_stops_gives_its_vote_away_only_if_it_has_the_only_one() {
        let mut members = live(2);
        members[0].standing = NodeStanding::Stopping;
        assert_eq!(chosen(&members, &group(&[1], &[2])), (vec![2], vec![1]));
        members[1].standing = NodeStanding::Stopping;
        assert_eq!(chosen(&members, &group(&[1], &[2])), (vec![1], vec![2]));
        members = live(4);
        members[0].standing = NodeStanding::Stopping;
        assert_eq!(
            chosen(&members, &group(&[1, 2, 3], &[4])),
            (vec![1, 2, 3], vec![4])
        );
    }

    #[test]
    fn a_node_that_does_not_answer_loses_its_vote_before_one_that_does() {
        let mut members = live(3);
        (members[0].standing, members[1].standing) = (NodeStanding::Down, NodeStanding::Out);
        assert_eq!(
            chosen(&members, &group(&[2, 1, 3], &[])).0,
            [3],
            "node 2 leads, and leaves"
        );
    }

    #[test]
    fn a_voter_is_replaced_when_it_is_lost_and_not_when_it_is_down() {
        let mut members = live(4);
        members[1].standing = NodeStanding::Down;
        assert_eq!(
            chosen(&members, &group(&[1, 2, 3], &[4])),
            (vec![1, 2, 3], vec![4])
        );
        members[1].standing = NodeStanding::Lost;
        assert_eq!(
            chosen(&members, &group(&[1, 2, 3], &[4])),
            (vec![1, 3, 4], vec![])
        );
        // The lost voter returns: the others keep their votes, and it becomes the learner.
        members[1].standing = NodeStanding::Live;
        assert_eq!(
            chosen(&members, &group(&[1, 3, 4], &[])),
            (vec![1, 3, 4], vec![2])
        );
    }

    #[test]
    fn a_node_that_leaves_gives_its_vote_and_the_leader_keeps_leading() {
        let mut members = live(4);
        members[0].standing = NodeStanding::Out;
        assert_eq!(
            chosen(&members, &group(&[1, 2, 3], &[4])),
            (vec![2, 3, 4], vec![])
        );
        assert_eq!(
            target(&live(4), &group(&[3, 1, 2], &[])).map(|row| row.leader),
            Some(NodeId(3))
        );
        assert_eq!(
            target(&members[..2], &group(&[1], &[2])).map(|row| row.leader),
            Some(NodeId(2))
        );
    }

    #[test]
    fn votes_spread_over_zones() {
        let members: Vec<_> = [(1, "a"), (2, "a"), (3, "a"), (4, "b"), (5, "a"), (6, "c")]
            .map(|(node, zone)| member(node, zone, NodeStanding::Live))
            .into();
        assert_eq!(
            chosen(&members[..4], &group(&[1, 2, 3], &[])),
            (vec![1, 2, 4], vec![3])
        );
        assert_eq!(
            chosen(&members, &group(&[1, 2, 3], &[])),
            (vec![1, 2, 3, 4, 6], vec![5])
        );
    }

    #[test]
    fn nothing_changes_without_a_majority_that_is_up() {
        let group = ObservedGroup {
            leader: Some(NodeId(4)),
            ..group(&[1, 2, 3, 4, 5], &[6])
        };
        let next_with_lost = |lost: u64| {
            let mut members = live(6);
            members
                .iter_mut()
                .take(lost as usize)
                .for_each(|member| member.standing = NodeStanding::Lost);
            let row = target(&members, &group).expect("nodes");
            let mut nodes = LivenessTracker::new(LIVENESS);
            nodes.observe(Instant(0), (1..=6).map(NodeId), |node| node.0 > lost);
            step::next(
                &row,
                &group,
                CatchUpLimits {
                    liveness: &nodes,
                    max_lag: 0,
                    now: Instant(0),
                },
            )
        };
        assert_eq!(next_with_lost(3), StepDecision::Blocked);
        let voters = [2, 3, 4, 5, 6].map(NodeId).to_vec();
        assert_eq!(
            next_with_lost(1),
            StepDecision::Step(PlacementStep::ChangeVoters(voters))
        );
        // Six nodes, two of them lost: the four others have a vote each, so a lost node keeps the
        // fifth vote.
        let voters = [1, 3, 4, 5, 6].map(NodeId).to_vec();
        assert_eq!(
            next_with_lost(2),
            StepDecision::Step(PlacementStep::ChangeVoters(voters))
        );
    }

    fn standing() -> impl Strategy<Value = NodeStanding> {
        prop_oneof![
            5 => Just(NodeStanding::Live), 1 => Just(NodeStanding::Stopping), 1 => Just(NodeStanding::Down), 1 => Just(NodeStanding::Lost), 1 => Just(NodeStanding::Out)
        ]
    }

    proptest! {
        #[test]
        fn a_target_has_an_odd_number_of_registered_voters_and_does_not_change_again(
            standings in prop::collection::vec((standing(), 0..3_u8), 1..9),
            voters in prop::collection::btree_set(1..9_u64, 1..6),
            learners in prop::collection::btree_set(1..9_u64, 0..3),
        ) {
            let members: Vec<_> = (1..).zip(&standings)
                .map(|(node, (standing, zone))| member(node, &format!("z{zone}"), *standing))
                .collect();
            let learners: Vec<_> = learners.difference(&voters).copied().collect();
            let voters: Vec<_> = voters.into_iter().collect();
            let registered = members.iter().filter(|member| member.standing != NodeStanding::Out).count();
            let Some(row) = target(&members, &group(&voters, &learners)) else {
                prop_assert_eq!(registered, 0);
                return Ok(());
            };
            let nodes: BTreeSet<_> = row.replicas.iter().map(|replica| replica.node).collect();
            prop_assert_eq!(nodes.len(), row.replicas.len());
            prop_assert_eq!(row.voters().count(), voter_count(registered));
            prop_assert!(row.learners().count() <= 1);
            prop_assert!(nodes.iter().all(|node| members[node.0 as usize - 1].standing != NodeStanding::Out));
            let ids = |nodes: Vec<NodeId>| nodes.into_iter().map(|node| node.0).collect::<Vec<_>>();
            let reached = ObservedGroup {
                leader: Some(row.leader),
                ..group(&ids(row.voters().collect()), &ids(row.learners().collect()))
            };
            let again = target(&members, &reached).expect("nodes");
            prop_assert_eq!(again.voters().collect::<BTreeSet<_>>(), row.voters().collect::<BTreeSet<_>>());
            prop_assert_eq!(again.learners().collect::<Vec<_>>(), row.learners().collect::<Vec<_>>());
            prop_assert_eq!(again.leader, row.leader);
        }
    }
}
