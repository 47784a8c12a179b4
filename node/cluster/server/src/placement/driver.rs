//! Moves each group that this node leads towards its row of the placement table, one step at a
//! time.
//!
//! [`callboard_cluster_core::placement::step`] chooses the step. When the group is where its row
//! says, the leader commits that the row is settled.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use callboard_base::clock;
use callboard_base::tasks::TaskKind;
use callboard_cluster_core::placement::{
    CatchUpLimits, LivenessConfig, LivenessTracker, MoveLimits, ObservedGroup, PlacementStep,
    StepDecision, step,
};
use callboard_machine::meta::{MetaCommand, MetaState, PartitionRecord};
use callboard_raft::GroupStatus;
use callboard_types::{GroupId, NodeId, ReplicaId};
use parking_lot::Mutex;

use super::backoff::{TransferBackoff, TransferTarget};
use super::changes::wait_for_change;
use super::gossiped::GossipedNodes;
use super::leadership::{GroupLeadership, has_recent_contact};
use super::rows::{observed, to_target_row};
use crate::clock_offsets::skewed_clocks;
use crate::health::is_keeping_up;
use crate::joined_node::JoinedNode;

/// How long a node leads a group before it yields to the preferred leader. The move of a replica
/// may need two hand-overs, and no call should wait for both.
const MIN_LEADERSHIP_DURATION: Duration = Duration::from_secs(1);
/// How long a corrupt leader leaves its partition without an owner while an intact replica catches
/// up.
///
/// That replica may never do so: its disk may be full, or it may need a snapshot of the corrupt
/// rows.
const INTACT_REPLICA_TIMEOUT: Duration = Duration::from_secs(30);

/// Takes the steps of the groups that this node leads.
#[derive(Clone)]
pub struct GroupDriver {
    pub joined: Arc<JoinedNode>,
    /// The number of this start. The node follows the table only once its copy of the meta state
    /// has this start's registration, which shows that the copy is recent.
    pub node_start: u64,
    pub gossip: GossipedNodes,
    pub leadership: GroupLeadership,
    pub limits: MoveLimits,
}

impl GroupDriver {
    /// Follows the table until the tasks stop.
    pub async fn run(self) {
        let mut liveness = LivenessTracker::new(LivenessConfig::default());
        let mut changes = self.joined.groups().changes();
        // Groups whose last step has not ended. The other groups take their steps meanwhile.
        let busy: Arc<Mutex<BTreeSet<GroupId>>> = Arc::default();
        let backoff: Arc<Mutex<TransferBackoff>> = Arc::default();
        let mut leads_since = BTreeMap::new();

        loop {
            let state = self.joined.meta.state();
            self.gossip.observe(&mut liveness, &state);
            let mut transfers_left = self.limits.transfers;
            let skewed = skewed_clocks(&self.joined, &state);

            for (group, row) in state.placement_rows() {
                let Some(status) = self
                    .joined
                    .groups()
                    .status(group)
                    .filter(GroupStatus::is_leader)
                else {
                    leads_since.remove(&group);
                    continue;
                };

                let now = clock::monotonic();
                let led_for = now.saturating_since(*leads_since.entry(group).or_insert(now));
                if self.hand_over_if_corrupt(group, &status, led_for, &skewed, &busy) {
                    continue;
                }
                if !is_table_recent(&state, (self.joined.node(), self.node_start), &status) {
                    continue;
                }

                let limits = CatchUpLimits {
                    liveness: &liveness,
                    max_lag: self.limits.caught_up,
                    now,
                };
                let seen = self.observe_group(&status, row);
                let target = |node| {
                    let node_start = state.nodes.get(&node).map_or(0, |record| record.node_start);
                    TransferTarget {
                        group,
                        node,
                        node_start,
                    }
                };

                let decision = step::next(&to_target_row(row), &seen, limits);
                let is_preference = matches!(decision, StepDecision::Prefer(_));
                let step = match decision {
                    // The replicas are where the row says: this is committed first, then the
                    // leadership moves.
                    StepDecision::Settled | StepDecision::Prefer(_) if !row.is_settled() => None,
                    StepDecision::Settled | StepDecision::Waiting | StepDecision::Blocked => {
                        continue;
                    }
                    StepDecision::Prefer(_) if led_for < MIN_LEADERSHIP_DURATION => continue,
                    StepDecision::Prefer(node)
                        if transfers_left == 0 || self.is_unfit_to_lead(node, &state, &skewed) =>
                    {
                        continue;
                    }
                    StepDecision::Prefer(node)
                    | StepDecision::Step(PlacementStep::TransferLeader(node))
                        if !backoff.lock().permits(target(node), now) =>
                    {
                        continue;
                    }
                    StepDecision::Prefer(node) => {
                        transfers_left -= 1;
                        Some(PlacementStep::TransferLeader(node))
                    }
                    StepDecision::Step(step) => Some(step),
                };

                let transfer = if let Some(PlacementStep::TransferLeader(node)) = step {
                    Some(target(node))
                } else {
                    None
                };
                let driver = self.clone();
                let row = row.clone();
                let backoff = backoff.clone();
                self.spawn_step(group, &busy, async move {
                    // A mere preference does not justify a move to a slow node.
                    if is_preference
                        && let Some(target) = transfer
                        && !driver.leadership.accepts_promptly(group, target.node).await
                    {
                        backoff.lock().postpone(target, clock::monotonic());
                        return;
                    }

                    driver.advance(group, &row, &status, step).await;
                    if let Some(target) = transfer {
                        backoff.lock().record_attempt(target, clock::monotonic());
                    }
                });
            }

            if !wait_for_change(&self.joined, &mut changes).await {
                return;
            }
        }
    }

    /// Whether `node` must not get a leadership that is only a preference.
    fn is_unfit_to_lead(
        &self,
        node: NodeId,
        state: &MetaState,
        skewed: &BTreeMap<NodeId, i64>,
    ) -> bool {
        // A node that leaves has just handed its groups over: it must not get them back.
        self.gossip.is_leaving(node, state)
            || skewed.contains_key(&node)
            || self.gossip.is_disk_short(node)
            || self.gossip.is_disk_slow(node)
    }

    /// Takes `step`, or commits that the group has settled if there is none.
    async fn advance(
        &self,
        group: GroupId,
        row: &PartitionRecord,
        status: &GroupStatus,
        step: Option<PlacementStep>,
    ) {
        match step {
            Some(step) => self.take_step(group, row, status, step).await,
            None => {
                let command = MetaCommand::Settled {
                    group,
                    version: row.version,
                };
                drop(self.joined.meta.propose(command).await);
            }
        }
    }

    /// Hands `group` to an intact voter if this node's data is corrupt. Returns whether it has such
    /// a successor.
    ///
    /// It also notifies the partition's owner whether an intact replica can take over.
    fn hand_over_if_corrupt(
        &self,
        group: GroupId,
        status: &GroupStatus,
        led_for: Duration,
        skewed: &BTreeMap<NodeId, i64>,
        busy: &Arc<Mutex<BTreeSet<GroupId>>>,
    ) -> bool {
        let successor = self.intact_successor(status, skewed);
        if let GroupId::Partition(partition) = group {
            let is_intact = |node| self.gossip.is_live(node) && self.can_own(node, skewed);
            let has_intact_replica =
                successor.is_some() || awaits_intact_replica(status, led_for, is_intact);
            self.joined
                .owners()
                .set_intact_replica(partition, has_intact_replica);
        }

        let Some((node, replica)) = successor else {
            return false;
        };
        let leadership = self.leadership.clone();
        self.spawn_step(group, busy, async move {
            if let Err(error) = leadership.hand_over(group, node, replica).await {
                tracing::debug!(
                    %group,
                    %error,
                    "this node still leads, although its data is damaged"
                );
            }
        });
        true
    }

    /// Runs `step` in a task, unless the last step of the group has not ended.
    fn spawn_step(
        &self,
        group: GroupId,
        busy: &Arc<Mutex<BTreeSet<GroupId>>>,
        step: impl Future<Output = ()> + Send + 'static,
    ) {
        if busy.lock().insert(group) {
            let busy = busy.clone();
            self.joined
                .tasks()
                .spawn(TaskKind::Work, "step", async move {
                    step.await;
                    busy.lock().remove(&group);
                });
        }
    }

    /// Returns the group as its leader sees it. Replicas that must not get a vote or the leadership
    /// do not count as caught up.
    fn observe_group(&self, status: &GroupStatus, row: &PartitionRecord) -> ObservedGroup {
        let mut seen = observed(status, row);
        if !self.gossip.is_disk_slow(self.joined.node()) {
            // An idle replica on a disk that hangs looks current. It must not get a vote.
            seen.lag.retain(|node, _| !self.gossip.is_disk_slow(*node));
        }

        // A corrupt voter must not get the leadership.
        seen.lag
            .retain(|node, _| !(seen.voters.contains(node) && self.gossip.is_corrupt(*node)));
        seen
    }

    /// Chooses the voter that leads instead of this node, if this node's data is corrupt. `skewed`
    /// holds the nodes with wrong clocks.
    fn intact_successor(
        &self,
        status: &GroupStatus,
        skewed: &BTreeMap<NodeId, i64>,
    ) -> Option<(NodeId, ReplicaId)> {
        // A change of the voters must end first.
        let [voters] = status.voters.as_slice() else {
            return None;
        };
        if !self.joined.groups().is_corrupt() {
            return None;
        }

        let is_current = |replica| {
            replica != status.replica
                && has_recent_contact(status, replica)
                && is_keeping_up(status, replica)
        };
        let voters = voters
            .iter()
            .filter_map(|replica| Some((*status.members.get(replica)?, *replica)));
        let candidates =
            voters.filter(|(node, replica)| is_current(*replica) && self.can_own(*node, skewed));
        // Prefer a node whose disk is not slow, and then the smallest lag.
        candidates
            .min_by_key(|(node, replica)| (self.gossip.is_disk_slow(*node), status.lag(*replica)))
    }

    fn can_own(&self, node: NodeId, skewed: &BTreeMap<NodeId, i64>) -> bool {
        !self.gossip.is_corrupt(node)
            && !self.gossip.is_stopping(node)
            && !skewed.contains_key(&node)
    }

    /// Takes one step with a group that this node leads. After a failure the next round finds the
    /// same step again.
    async fn take_step(
        &self,
        group: GroupId,
        row: &PartitionRecord,
        status: &GroupStatus,
        step: PlacementStep,
    ) {
        tracing::debug!(%group, ?step, "a step towards the placement table");
        let replica_on = |node| find_replica(status, row, node);

        let result = match &step {
            PlacementStep::AddLearner(node) => {
                // Take the replica's id from the row: the membership may still have an older
                // replica of that node, which has to go first.
                let placed = row.replicas.iter().find(|placed| placed.node == *node);
                let Some(placed) = placed else { return };
                let address = self
                    .joined
                    .meta
                    .state()
                    .nodes
                    .get(node)
                    .map_or_else(String::new, |node| node.address.clone());
                self.joined
                    .groups()
                    .add_learner(group, placed.replica, *node, address)
                    .await
            }
            PlacementStep::ChangeVoters(nodes) => {
                let voters: Option<BTreeSet<_>> =
                    nodes.iter().map(|node| replica_on(*node)).collect();
                let Some(voters) = voters else { return };
                match nodes.as_slice() {
                    // The group has one vote, which moves to another node, and the leadership with
                    // it.
                    [successor] if !voters.contains(&status.replica) => {
                        let Some(replica) = voters.first().copied() else {
                            return;
                        };
                        if !self.leadership.is_responsive(group, replica) {
                            return;
                        }
                        self.leadership
                            .hand_over_only_vote(group, *successor, replica)
                            .await
                    }
                    _ => self.joined.groups().change_voters(group, voters).await,
                }
            }
            PlacementStep::RemoveLearner(node) => {
                let Some(replica) = replica_on(*node) else {
                    return;
                };
                self.joined.groups().remove_learner(group, replica).await
            }
            PlacementStep::TransferLeader(node) => {
                let Some(replica) = replica_on(*node) else {
                    return;
                };
                self.leadership.hand_over(group, *node, replica).await
            }
            // The node of that replica drops it by itself (`sync_replicas`).
            PlacementStep::DropReplica(_) => Ok(()),
        };

        if let Err(error) = result {
            tracing::debug!(%group, ?step, %error, "a step towards the placement table has failed");
        }
    }
}

/// Finds the replica on `node`, among the group's members or else in its row.
fn find_replica(status: &GroupStatus, row: &PartitionRecord, node: NodeId) -> Option<ReplicaId> {
    let member = status
        .members
        .iter()
        .find(|(_, member)| **member == node)
        .map(|(replica, _)| *replica);
    member.or_else(|| {
        row.replicas
            .iter()
            .find(|placed| placed.node == node)
            .map(|placed| placed.replica)
    })
}

/// Whether a corrupt replica that has led for `led_for` waits for an intact one: for a voter that
/// still has to catch up, or for a current replica that still has to get a vote.
pub fn awaits_intact_replica(
    status: &GroupStatus,
    led_for: Duration,
    is_intact: impl Fn(NodeId) -> bool,
) -> bool {
    let may_take_over = |replica| {
        status.voters.iter().any(|voters| voters.contains(&replica))
            || is_keeping_up(status, replica)
    };
    let mut others = status
        .members
        .iter()
        .filter(|(replica, _)| **replica != status.replica);
    led_for < INTACT_REPLICA_TIMEOUT
        && others.any(|(replica, node)| may_take_over(*replica) && is_intact(*node))
}

/// Whether the table is recent enough for a group that this node leads. After a start, the node's
/// table may be a minute old, and an old row would take away votes and replicas that the group has
/// got since. The table is new enough if it has the registration of this start, and has given out
/// the replica ids of all members of the group.
pub fn is_table_recent(
    state: &MetaState,
    (node, node_start): (NodeId, u64),
    status: &GroupStatus,
) -> bool {
    let knows_start = state
        .nodes
        .get(&node)
        .is_some_and(|record| record.node_start >= node_start);
    knows_start
        && status
            .members
            .keys()
            .all(|replica| replica.0 < state.next_replica)
}
