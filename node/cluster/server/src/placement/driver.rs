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
    CatchUpLimits, LivenessConfig, LivenessTracker, MoveLimits, PlacementStep, StepDecision, step,
};
use callboard_machine::meta::{MetaCommand, MetaState, PartitionRecord};
use callboard_raft::GroupStatus;
use callboard_types::{GroupId, NodeId, ReplicaId};
use parking_lot::Mutex;

use super::backoff::{TransferBackoff, TransferTarget};
use super::changes::wait_for_change;
use super::gossiped::GossipedNodes;
use super::leadership::{GroupLeadership, is_heard};
use super::rows::{observed, wanted};
use crate::clock_offsets::clocks_off;
use crate::health::keeps_up;
use crate::joined_node::JoinedNode;

/// How long a node leads a group before it gives way to the preferred leader. The move of a replica
/// may need two hand-overs, and no call should wait for both.
const LEADS_AT_LEAST: Duration = Duration::from_secs(1);
/// How long a damaged leader leaves its partition without an owner while a sound copy catches up.
/// That copy may never do so: its disk may be full, or it may need a snapshot of the damaged rows.
const WAITS_FOR_SOUND_COPY: Duration = Duration::from_secs(30);

/// Takes the steps of the groups that this node leads.
#[derive(Clone)]
pub struct GroupDriver {
    pub joined: Arc<JoinedNode>,
    /// The number of this start. The node follows the table only when the table has it.
    pub node_start: u64,
    pub gossip: GossipedNodes,
    pub leadership: GroupLeadership,
    pub limits: MoveLimits,
}

impl GroupDriver {
    /// Follows the table until the tasks stop.
    pub async fn run(self) {
        let mut nodes = LivenessTracker::new(LivenessConfig::default());
        let mut changes = self.joined.groups().changes();
        // Groups whose last step has not ended. The other groups take their steps meanwhile.
        let busy: Arc<Mutex<BTreeSet<GroupId>>> = Arc::default();
        let backoff: Arc<Mutex<TransferBackoff>> = Arc::default();
        let mut leads_since = BTreeMap::new();
        loop {
            let state = self.joined.meta.state();
            self.gossip.observe(&mut nodes, &state);
            let mut transfers = self.limits.transfers;
            let off = clocks_off(&self.joined, &state);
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
                let led = now.saturating_since(*leads_since.entry(group).or_insert(now));
                let successor = self.sound_successor(&status, &off);
                if let GroupId::Partition(partition) = group {
                    let is_sound = |node| self.gossip.is_live(node) && self.can_own(node, &off);
                    let has_sound_copy =
                        successor.is_some() || awaits_sound_copy(&status, led, is_sound);
                    self.joined
                        .owners()
                        .set_sound_copy(partition, has_sound_copy);
                }
                if let Some((node, replica)) = successor {
                    let leadership = self.leadership.clone();
                    self.begin(group, &busy, async move {
                        if let Err(error) = leadership.hand_over(group, node, replica).await {
                            tracing::debug!(%group, %error, "this node still leads, although its data is damaged");
                        }
                    });
                    continue;
                }
                if !is_recent(&state, (self.joined.node(), self.node_start), &status) {
                    continue;
                }
                let limits = CatchUpLimits {
                    nodes: &nodes,
                    caught_up: self.limits.caught_up,
                    now,
                };
                let mut seen = observed(&status, row);
                if !self.gossip.is_disk_slow(self.joined.node()) {
                    // An idle copy on a disk that hangs looks current. It must not get a vote.
                    seen.behind
                        .retain(|node, _| !self.gossip.is_disk_slow(*node));
                }
                // A damaged voter must not get the leadership.
                seen.behind.retain(|node, _| {
                    !(seen.voters.contains(node) && self.gossip.is_damaged(*node))
                });
                let target = |node| {
                    let node_start = state.nodes.get(&node).map_or(0, |record| record.node_start);
                    TransferTarget {
                        group,
                        node,
                        node_start,
                    }
                };
                let decision = step::next(&wanted(row), &seen, limits);
                let is_preference = matches!(decision, StepDecision::Prefer(_));
                let step = match decision {
                    // The replicas are where the row says: this is committed first, then the
                    // leadership moves.
                    StepDecision::Settled | StepDecision::Prefer(_) if !row.is_settled() => None,
                    StepDecision::Settled | StepDecision::Waiting | StepDecision::Blocked => {
                        continue;
                    }
                    StepDecision::Prefer(_) if led < LEADS_AT_LEAST => continue,
                    // A node that leaves has just handed its groups over: it must not get them
                    // back.
                    StepDecision::Prefer(node)
                        if transfers == 0 || self.gossip.is_leaving(node, &state) =>
                    {
                        continue;
                    }
                    StepDecision::Prefer(node)
                        if off.contains_key(&node) || self.gossip.is_disk_short(node) =>
                    {
                        continue;
                    }
                    StepDecision::Prefer(node) if self.gossip.is_disk_slow(node) => continue,
                    StepDecision::Prefer(node)
                    | StepDecision::Step(PlacementStep::TransferLeader(node))
                        if !backoff.lock().permits(target(node), now) =>
                    {
                        continue;
                    }
                    StepDecision::Prefer(node) => {
                        transfers -= 1;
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
                self.begin(group, &busy, async move {
                    // The group is well where it is, so it does not move to a slow node.
                    if let Some(target) = transfer.filter(|_| is_preference)
                        && !driver.leadership.is_prompt(group, target.node).await
                    {
                        return backoff.lock().postponed(target, clock::monotonic());
                    }
                    match step {
                        Some(step) => driver.take_step(group, &row, &status, step).await,
                        None => drop(
                            driver
                                .joined
                                .meta
                                .propose(MetaCommand::Settled {
                                    group,
                                    version: row.version,
                                })
                                .await,
                        ),
                    }
                    if let Some(target) = transfer {
                        backoff.lock().attempted(target, clock::monotonic());
                    }
                });
            }
            if !wait_for_change(&self.joined, &mut changes).await {
                return;
            }
        }
    }

    /// Runs `step` in a task, unless the last step of the group has not ended.
    fn begin(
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

    /// If this node's data is damaged: the voter that is to lead in its place. `off` are the nodes
    /// with wrong clocks.
    fn sound_successor(
        &self,
        status: &GroupStatus,
        off: &BTreeMap<NodeId, i64>,
    ) -> Option<(NodeId, ReplicaId)> {
        // A change of the voters must end first.
        let [voters] = status.voters.as_slice() else {
            return None;
        };
        if !self.joined.groups().is_damaged() {
            return None;
        }
        let is_current = |replica| {
            replica != status.replica && is_heard(status, replica) && keeps_up(status, replica)
        };
        let voters = voters
            .iter()
            .filter_map(|replica| Some((*status.members.get(replica)?, *replica)));
        let able =
            voters.filter(|(node, replica)| is_current(*replica) && self.can_own(*node, off));
        able.min_by_key(|(node, replica)| (self.gossip.is_disk_slow(*node), status.lag(*replica)))
    }

    fn can_own(&self, node: NodeId, off: &BTreeMap<NodeId, i64>) -> bool {
        !self.gossip.is_damaged(node) && !self.gossip.is_stopping(node) && !off.contains_key(&node)
    }

    /// Takes one step with a group that this node leads. After a failure the next look finds the
    /// same step again.
    async fn take_step(
        &self,
        group: GroupId,
        row: &PartitionRecord,
        status: &GroupStatus,
        step: PlacementStep,
    ) {
        tracing::debug!(%group, ?step, "a step towards the placement table");
        let replica_of = |node: NodeId| -> Option<ReplicaId> {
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
        };
        let done = match &step {
            PlacementStep::AddLearner(node) => {
                // The membership may still have an older replica of that node, which has to go
                // first.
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
                    nodes.iter().map(|node| replica_of(*node)).collect();
                let Some(voters) = voters else { return };
                match nodes.as_slice() {
                    // The group has one vote, which moves to another node, and the leadership with
                    // it.
                    [heir] if !voters.contains(&status.replica) => {
                        let Some(replica) = voters.first().copied() else {
                            return;
                        };
                        if !self.leadership.answers(group, replica) {
                            return;
                        }
                        self.leadership
                            .hand_over_only_vote(group, *heir, replica)
                            .await
                    }
                    _ => self.joined.groups().change_voters(group, voters).await,
                }
            }
            PlacementStep::RemoveLearner(node) => {
                let Some(replica) = replica_of(*node) else {
                    return;
                };
                self.joined.groups().remove_learner(group, replica).await
            }
            PlacementStep::TransferLeader(node) => {
                let Some(replica) = replica_of(*node) else {
                    return;
                };
                self.leadership.hand_over(group, *node, replica).await
            }
            // The node of that replica drops it by itself (`sync_replicas`).
            PlacementStep::DropReplica(_) => Ok(()),
        };
        if let Err(error) = done {
            tracing::debug!(%group, ?step, %error, "a step towards the placement table has failed");
        }
    }
}

/// Whether a damaged copy that has `led` for this long waits for another one: for a voter that
/// still has to catch up, or for a current copy that still has to get a vote.
pub fn awaits_sound_copy(
    status: &GroupStatus,
    led: Duration,
    is_sound: impl Fn(NodeId) -> bool,
) -> bool {
    let may_take_over = |replica| {
        status.voters.iter().any(|voters| voters.contains(&replica)) || keeps_up(status, replica)
    };
    let mut others = status
        .members
        .iter()
        .filter(|(replica, _)| **replica != status.replica);
    led < WAITS_FOR_SOUND_COPY
        && others.any(|(replica, node)| may_take_over(*replica) && is_sound(*node))
}

/// Whether the table is recent enough for a group that this node leads. After a start, the node's
/// table may be a minute old, and an old row would take away votes and copies that the group has
/// got since. A table that has this start is new enough, unless a member of the group has a replica
/// id that it has not given out yet.
pub fn is_recent(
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
