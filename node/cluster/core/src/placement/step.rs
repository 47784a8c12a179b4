//! Chooses the next step that brings a Raft group closer to its row in the placement table. The row
//! lists the nodes that should hold and lead the group.
//!
//! The leader of the group decides each step. It may stop at any time, and the next leader does not
//! know its plan. So a step depends only on the present membership, the lag of the members and the
//! leader, and the group works after every step. For example, these steps move a replica from node
//! a to node d, while b and c keep theirs:
//!
//! ```text
//!   AddLearner d        d gets a replica and the log; it does not vote
//!   (wait)              d catches up
//!   TransferLeader b    if a leads: before a loses its vote
//!   ChangeVoters bcd    one joint change; a stays as a learner
//!   RemoveLearner a     the membership does not name a any more
//!   DropReplica a       a deletes its replica
//!   TransferLeader d    if the table prefers d, and nothing else is left to do
//! ```
//!
//! A change of voters that was left half done (a joint membership) is finished first, as it was
//! begun. If the table has changed, learners that it does not name any more are removed. The group
//! does not wait for an unresponsive learner, and an unresponsive voter is the first
//! to be replaced.
//!
//! Invariants of each step:
//!
//! - The number of voters is odd. Votes are replaced one for one, and added or removed in pairs.
//! - A majority of the proposed voters is up, and each added voter has caught up.
//! - The leader keeps its vote. There is one exception: when the only vote moves to another node,
//!   no odd set of voters in between contains both nodes. The leader then steps down when the
//!   change is committed.
//! - No step is proposed while a change is under way. A replica is dropped only if no membership
//!   names it.
//!
//! The steps are those of Ongaro, "Consensus: Bridging Theory and Practice", 2014: section 3.10
//! (leadership transfer), 4.2.1 (catching up without a vote) and 4.3 (joint consensus).

use std::collections::BTreeMap;

use callboard_types::NodeId;
use callboard_util::Instant;

use super::{LivenessTracker, Replica, TargetRow, VotingRole};

/// A group as its leader reports it, with nodes instead of replica ids.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ObservedGroup {
    /// The voters of the committed membership; of the old one while it is joint.
    pub voters: Vec<NodeId>,
    /// The voters after the change, while the membership is joint.
    pub incoming: Option<Vec<NodeId>>,
    /// Members without a vote.
    pub learners: Vec<NodeId>,
    /// The leader, if one is known. Without one, no step is possible.
    pub leader: Option<NodeId>,
    /// The number of entries by which each member trails the leader's log, where known.
    pub lag: BTreeMap<NodeId, u64>,
    /// Nodes that got a replica and have not confirmed that it is deleted, whether or not the
    /// membership names them.
    pub holders: Vec<NodeId>,
    /// Whether the log has a membership entry that is not committed; the fields here show the
    /// membership before it.
    pub uncommitted: bool,
    /// A step that the caller has begun and that has not returned.
    pub in_flight: Option<PlacementStep>,
}

impl ObservedGroup {
    /// Whether a change is under way that must end first.
    const fn is_changing(&self) -> bool {
        self.uncommitted || self.in_flight.is_some()
    }
}

/// One idempotent change to a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PlacementStep {
    /// Give the node a replica with a new id, unless it holds one, and add it to the membership as
    /// a learner.
    AddLearner(NodeId),
    /// Make these nodes the voters. All of them are members already; the others stay as learners.
    ChangeVoters(Vec<NodeId>),
    /// Transfer the leadership to a voter that is up and has caught up.
    TransferLeader(NodeId),
    /// Remove the learner from the membership.
    RemoveLearner(NodeId),
    /// Delete the node's replica, which no membership names.
    DropReplica(NodeId),
}

/// What a group's state requires.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StepDecision {
    /// The group matches its row.
    Settled,
    /// The group matches its row, but this node should lead it.
    Prefer(NodeId),
    /// A change is in progress, or a learner is catching up. Check again later.
    Waiting,
    /// Nothing can be done before a node or a majority is back.
    Blocked,
    /// Carry out this step, then check again.
    Step(PlacementStep),
}

/// Which nodes are up, and which count as caught up.
#[derive(Debug, Clone, Copy)]
pub struct CatchUpLimits<'a> {
    /// The liveness of the nodes.
    pub liveness: &'a LivenessTracker,
    /// The maximum lag, in entries, of a member that counts as caught up.
    pub max_lag: u64,
    /// The time of the decision. A node must have been responsive for a while before it is
    /// preferred as leader.
    pub now: Instant,
}

/// Returns the next step that moves `group` towards `row`.
pub fn next(row: &TargetRow, group: &ObservedGroup, limits: CatchUpLimits<'_>) -> StepDecision {
    let Some(leader) = group
        .leader
        .filter(|leader| limits.liveness.is_live(*leader))
    else {
        return StepDecision::Blocked;
    };

    let planner = StepPlanner {
        row,
        group,
        limits,
        leader,
    };
    if group.is_changing() {
        StepDecision::Waiting
    } else if let Some(incoming) = &group.incoming {
        planner.finish_joint(incoming)
    } else {
        planner.plan_non_joint()
    }
}

/// Returns the nodes of the row that are catching up, or are about to. Without a leader that is up,
/// there are none.
fn catching_up(row: &TargetRow, group: &ObservedGroup, limits: CatchUpLimits<'_>) -> Vec<NodeId> {
    if !group
        .leader
        .is_some_and(|leader| limits.liveness.is_live(leader))
    {
        return Vec::new();
    }

    let mut learners = group.learners.clone();
    if let Some(PlacementStep::AddLearner(node)) = group.in_flight
        && !learners.contains(&node)
    {
        learners.push(node);
    }

    learners.retain(|node| row.role(*node).is_some());
    learners.retain(|node| limits.liveness.is_live(*node) && !limits.has_caught_up(group, *node));
    learners
}

impl CatchUpLimits<'_> {
    fn has_caught_up(&self, group: &ObservedGroup, node: NodeId) -> bool {
        group.leader == Some(node) || group.lag.get(&node).is_some_and(|lag| *lag <= self.max_lag)
    }

    /// Whether the node can vote immediately.
    fn is_ready(&self, group: &ObservedGroup, node: NodeId) -> bool {
        self.liveness.is_live(node) && self.has_caught_up(group, node)
    }

    fn has_majority(&self, voters: &[NodeId]) -> bool {
        let live = voters
            .iter()
            .filter(|voter| self.liveness.is_live(**voter))
            .count();
        2 * live > voters.len()
    }
}

/// Chooses the next step of a group that has a live leader.
struct StepPlanner<'a> {
    row: &'a TargetRow,
    group: &'a ObservedGroup,
    limits: CatchUpLimits<'a>,
    leader: NodeId,
}

impl StepPlanner<'_> {
    /// Finishes a joint membership as it was begun, even if the row has changed.
    fn finish_joint(&self, incoming: &[NodeId]) -> StepDecision {
        if !incoming.contains(&self.leader)
            && let Some(next_leader) = self.next_leader(incoming)
        {
            return StepDecision::Step(PlacementStep::TransferLeader(next_leader));
        }
        StepDecision::Step(PlacementStep::ChangeVoters(incoming.to_vec()))
    }

    /// Chooses the step for a membership that is not joint: voters first, then removals, then
    /// additions.
    fn plan_non_joint(&self) -> StepDecision {
        self.change_voters()
            .or_else(|| self.remove_surplus())
            .or_else(|| self.add_learner())
            .map(StepDecision::Step)
            .unwrap_or_else(|| self.idle_decision())
    }

    /// Returns a change of voters, or the leader transfer that must precede it.
    fn change_voters(&self) -> Option<PlacementStep> {
        let new_voters = self.next_voters(&[])?;
        if new_voters.contains(&self.leader) {
            return Some(PlacementStep::ChangeVoters(new_voters));
        }

        // The leader would lose its vote. Transfer leadership first, or make a change that keeps
        // it.
        if let Some(next_leader) = self.next_leader(&new_voters) {
            return Some(PlacementStep::TransferLeader(next_leader));
        }
        if let Some(with_leader) = self.next_voters(&[self.leader]) {
            return Some(PlacementStep::ChangeVoters(with_leader));
        }

        let one_vote_moves = self.group.voters.len() == 1 && self.row.voters().count() == 1;
        one_vote_moves.then_some(PlacementStep::ChangeVoters(new_voters))
    }

    /// Returns the node that should lead before the leader loses its vote: a voter both before and
    /// after the change.
    fn next_leader(&self, new_voters: &[NodeId]) -> Option<NodeId> {
        let is_eligible = |node: &NodeId| {
            *node != self.leader
                && new_voters.contains(node)
                && self.limits.is_ready(self.group, *node)
        };
        if self.group.voters.contains(&self.row.leader) && is_eligible(&self.row.leader) {
            return Some(self.row.leader);
        }
        self.group.voters.iter().copied().find(is_eligible)
    }

    /// Returns the voters closest to the row's that one change can reach, keeping those in
    /// `required`. Returns `None` if no change is needed or possible.
    fn next_voters(&self, required: &[NodeId]) -> Option<Vec<NodeId>> {
        let mut voters = self.group.voters.clone();
        let goal = self.row.voters().count();

        let mut ready: Vec<_> = self
            .row
            .voters()
            .filter(|node| !voters.contains(node))
            .collect();
        ready.retain(|node| {
            self.group.learners.contains(node) && self.limits.is_ready(self.group, *node)
        });

        let mut surplus: Vec<_> = voters
            .iter()
            .copied()
            .filter(|node| !required.contains(node))
            .collect();
        surplus.retain(|node| self.row.role(*node) != Some(VotingRole::Voter));
        // Surplus voters are removed from the front: unresponsive ones first, the leader last.
        surplus.sort_by_key(|node| {
            (
                self.limits.liveness.is_live(*node),
                *node == self.leader,
                *node,
            )
        });

        // Replace votes one for one.
        let swaps = ready.len().min(surplus.len());
        voters.retain(|node| !surplus[..swaps].contains(node));
        voters.extend(ready.drain(..swaps));
        surplus.drain(..swaps);

        // Grow or shrink towards the goal, stopping one short if the number would be even.
        if voters.len() < goal {
            let mut more = (goal - voters.len()).min(ready.len());
            if more > 0 && (voters.len() + more).is_multiple_of(2) {
                more -= 1;
            }
            voters.extend(&ready[..more]);
        } else {
            let mut fewer = (voters.len() - goal).min(surplus.len());
            if fewer > 0 && (voters.len() - fewer).is_multiple_of(2) {
                fewer -= 1;
            }
            voters.retain(|node| !surplus[..fewer].contains(node));
        }

        voters.sort_unstable();
        let mut before = self.group.voters.clone();
        before.sort_unstable();
        let keeps_majority = self.limits.has_majority(&before) && self.limits.has_majority(&voters);
        (voters != before && !voters.len().is_multiple_of(2) && keeps_majority).then_some(voters)
    }

    /// Removes a learner that the row does not name, and then its replica.
    fn remove_surplus(&self) -> Option<PlacementStep> {
        let is_surplus = |node: &NodeId| self.row.role(*node).is_none();
        let group = self.group;
        if let Some(learner) = group.learners.iter().copied().find(is_surplus) {
            return Some(PlacementStep::RemoveLearner(learner));
        }

        let is_member =
            |node: &NodeId| group.voters.contains(node) || group.learners.contains(node);
        group
            .holders
            .iter()
            .copied()
            .find(|node| is_surplus(node) && !is_member(node))
            .map(PlacementStep::DropReplica)
    }

    /// Adds the next missing node as a learner.
    ///
    /// Nodes are added one at a time: a leader that sends the log to two nodes at once takes twice
    /// as long for the first.
    fn add_learner(&self) -> Option<PlacementStep> {
        if !catching_up(self.row, self.group, self.limits).is_empty() {
            return None;
        }

        let is_member =
            |node: &NodeId| self.group.voters.contains(node) || self.group.learners.contains(node);
        let planned = self.row.replicas.iter().map(|replica| replica.node);
        planned
            .filter(|node| !is_member(node))
            .find(|node| self.limits.liveness.is_live(*node))
            .map(PlacementStep::AddLearner)
    }

    /// Classifies a group for which no membership step is possible.
    fn idle_decision(&self) -> StepDecision {
        if !catching_up(self.row, self.group, self.limits).is_empty() {
            return StepDecision::Waiting;
        }

        let has_role = |replica: &Replica| match replica.role {
            VotingRole::Voter => self.group.voters.contains(&replica.node),
            VotingRole::Learner => self.group.learners.contains(&replica.node),
        };
        if !self.row.replicas.iter().all(has_role)
            || self.group.voters.len() != self.row.voters().count()
        {
            return StepDecision::Blocked;
        }

        let preferred = self.row.leader;
        let settled = self.limits.liveness.is_settled(preferred, self.limits.now);
        let can_lead = self.limits.is_ready(self.group, preferred) && settled;
        if preferred != self.leader && can_lead {
            StepDecision::Prefer(preferred)
        } else {
            StepDecision::Settled
        }
    }
}
