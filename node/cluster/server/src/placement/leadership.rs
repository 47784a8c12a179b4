//! Hands the leadership of groups over to other nodes.
//!
//! The owner of a partition first asks the other node whether it can take over. Only then does it
//! end its epoch and send the hand-over notice with its running turns, so a successor that does not
//! respond delays no call. One that responds, but does not store the log, delays calls until the
//! transfer gives up after 2 s. The transfer itself is Raft's (Ongaro, "Consensus: Bridging Theory
//! and Practice", 2014, section 3.10).

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use callboard_cluster_core::placement::{DrainCause, MoveLimits};
use callboard_cluster_core::view::{ClusterView, NodePresence};
use callboard_proto::calls as wire;
use callboard_raft::{ChangeError, GroupStatus};
use callboard_types::{GroupId, HashRange, NodeId, ReplicaId};
use callboard_util::Instant;
use tokio::sync::watch;

use super::changes::wait_for_change;
use crate::health::is_keeping_up;
use crate::joined_node::JoinedNode;

/// The maximum age of a replica's last response for it to take the leadership immediately.
const MAX_CONTACT_AGE: Duration = Duration::from_millis(500);
/// How long a hand-over waits for a response from the next leader.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a stopping node waits for a committed split to finish, which takes a flush of the store,
/// an election and a claim.
const SPLIT_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The response time above which a node counts as slow. Calls wait for several of its responses
/// during a hand-over, and as a leader it would hardly keep its lease.
const PROMPT_RESPONSE_TIMEOUT: Duration = Duration::from_millis(250);

/// Hands over the groups that this node leads. Clones share it.
#[derive(Clone)]
pub struct GroupLeadership {
    joined: Arc<JoinedNode>,
    view: watch::Receiver<Arc<ClusterView>>,
    limits: MoveLimits,
    /// The deadline for the running turns of this node's partitions. It is set when the node begins
    /// its hand-over for a stop.
    turn_deadline: Arc<OnceLock<Instant>>,
}

impl GroupLeadership {
    pub fn new(joined: Arc<JoinedNode>, view: watch::Receiver<Arc<ClusterView>>) -> Self {
        Self {
            joined,
            view,
            limits: MoveLimits::default(),
            turn_deadline: Arc::default(),
        }
    }

    /// Whether [`Self::stop`] was called.
    pub(super) fn is_stopping(&self) -> bool {
        self.turn_deadline.get().is_some()
    }

    /// Whether a replica of a group that this node leads has responded recently.
    pub(super) fn is_responsive(&self, group: GroupId, replica: ReplicaId) -> bool {
        self.joined
            .groups()
            .status(group)
            .is_some_and(|status| has_recent_contact(&status, replica))
    }

    /// Waits a moment for a replica to be responsive, because a busy node may respond late. Returns
    /// whether it is.
    async fn wait_until_responsive(&self, group: GroupId, replica: ReplicaId) -> bool {
        let leads = || {
            self.joined
                .groups()
                .status(group)
                .is_some_and(|status| status.is_leader())
        };
        let response = async {
            while leads() && !self.is_responsive(group, replica) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };

        let _in_time = tokio::time::timeout(RESPONSE_TIMEOUT, response).await;
        self.is_responsive(group, replica)
    }

    /// Whether the node confirms within `limit` that it can take the group. No turn stops for this.
    async fn accepts(&self, group: GroupId, to: NodeId, limit: Duration) -> bool {
        let GroupId::Partition(partition) = group else {
            return true;
        };

        let offer = wire::HandoverOffer {
            partition: partition.0,
        };
        self.joined.links.request(to, &offer, limit).await.is_ok()
    }

    /// Whether the node can take the group, and is not slow. Only a hand-over that cannot wait goes
    /// to a slow node.
    pub(super) async fn accepts_promptly(&self, group: GroupId, to: NodeId) -> bool {
        self.accepts(group, to, PROMPT_RESPONSE_TIMEOUT).await
    }

    async fn check_successor(&self, group: GroupId, replica: ReplicaId) -> Result<(), ChangeError> {
        if self.wait_until_responsive(group, replica).await {
            Ok(())
        } else {
            Err(ChangeError::Busy(group))
        }
    }

    /// Moves the only vote of a group to another replica, and the leadership with it. If that
    /// replica were dead, the group would be lost: this node could not take the vote back. So this
    /// checks it again after the owner has ended its epoch.
    pub(super) async fn hand_over_only_vote(
        &self,
        group: GroupId,
        to: NodeId,
        replica: ReplicaId,
    ) -> Result<(), ChangeError> {
        self.check_successor(group, replica).await?;
        let change = async {
            self.check_successor(group, replica).await?;
            self.joined
                .groups()
                .change_voters(group, BTreeSet::from([replica]))
                .await
        };
        self.end_epoch_for(group, to, change).await
    }

    /// Makes another node the leader. The owner ends its epoch first, so that calls wait instead of
    /// failing.
    pub async fn hand_over(
        &self,
        group: GroupId,
        to: NodeId,
        replica: ReplicaId,
    ) -> Result<(), ChangeError> {
        self.check_successor(group, replica).await?;
        self.end_epoch_for(
            group,
            to,
            self.joined.groups().transfer_leader(group, replica),
        )
        .await
    }

    /// Hands a partition over, if this node owns it, while `transfer` makes another node the
    /// leader.
    async fn end_epoch_for(
        &self,
        group: GroupId,
        to: NodeId,
        transfer: impl Future<Output = Result<(), ChangeError>> + Send,
    ) -> Result<(), ChangeError> {
        let GroupId::Partition(partition) = group else {
            return transfer.await;
        };

        let cause = self
            .turn_deadline
            .get()
            .map_or(DrainCause::OwnerMove, |by| DrainCause::Shutdown { by: *by });
        self.joined
            .owners()
            .hand_over(partition, to, cause, &self.joined.links, Box::pin(transfer))
            .await
    }

    /// Hands over all groups that this node leads to nodes that can lead at once. A group without
    /// such a node stays.
    pub async fn hand_over_all(&self) {
        let led = self
            .joined
            .groups()
            .statuses()
            .into_iter()
            .filter(GroupStatus::is_leader);
        futures_util::future::join_all(led.map(|status| self.hand_over_to_best(status))).await;
    }

    /// Hands over all groups of a node that is about to stop, and waits until no group needs it.
    ///
    /// Where the node has the only vote, the planner knows of the stop and gives the vote to
    /// another replica. Each partition moves as soon as its jobs have ended, or at `turn_deadline`.
    pub async fn stop(&self, turn_deadline: Instant) {
        let _set_before = self.turn_deadline.set(turn_deadline);
        let mut visited = BTreeSet::new();
        while !self.joined.tasks().is_stopping() {
            // A group may elect this node after its first visit, as the child of a split does.
            let mut groups = self.joined.groups().statuses();
            groups.retain(|status| visited.insert(status.group) || self.needs_this_node(status));
            if groups.is_empty() {
                return;
            }

            futures_util::future::join_all(
                groups
                    .into_iter()
                    .map(|status| self.hand_over_until_done(status.group)),
            )
            .await;
            self.wait_for_running_split().await;
        }
    }

    /// Waits for a split that has just happened here to finish, because the new partition is
    /// about to elect this node, and must then be handed over too.
    async fn wait_for_running_split(&self) {
        let has_split = |parent: HashRange| {
            self.joined
                .groups()
                .status(GroupId::Partition(parent.partition))
                .is_some_and(|status| status.modulus > Some(parent.modulus))
        };

        let mut states = self.joined.meta.watch();
        let has_row = states.wait_for(|state| {
            !state
                .running_split()
                .is_some_and(|(parent, _)| has_split(parent))
        });
        let _in_time = tokio::time::timeout(SPLIT_TIMEOUT, has_row).await.is_ok();
    }

    /// Retries the hand-over of `group` until the group does not need this node.
    ///
    /// On a busy machine, the other replicas may have been unresponsive for too long to lead
    /// immediately.
    async fn hand_over_until_done(&self, group: GroupId) {
        let mut changes = self.joined.groups().changes();
        let status = || self.joined.groups().status(group);
        loop {
            if let Some(status) = status().filter(GroupStatus::is_leader) {
                self.hand_over_to_best(status).await;
            }
            if !status().is_some_and(|status| self.needs_this_node(&status))
                || !wait_for_change(&self.joined, &mut changes).await
            {
                return;
            }
        }
    }

    /// Whether the group would stop without this node, at least until an election, and another node
    /// that stays up has a replica.
    fn needs_this_node(&self, status: &GroupStatus) -> bool {
        // Until the change that takes this node's vote away is agreed, the group needs that vote.
        let decides_alone = !status.is_membership_committed
            || status
                .voters
                .iter()
                .any(|voters| *voters == [status.replica]);
        if !decides_alone && !status.is_leader() {
            return false;
        }

        let view = self.view.borrow();
        // A node that has just started responds to heartbeats before gossip knows it.
        let stays = |replica, node| match view.node(node).map(|report| report.presence) {
            Some(NodePresence::Up) => true,
            Some(NodePresence::Leaving) => false,
            Some(NodePresence::Down) | None => has_recent_contact(status, replica),
        };
        status
            .members
            .iter()
            .any(|(replica, node)| *node != self.joined.node() && stays(*replica, *node))
    }

    /// Hands one group over to the best successor that accepts it, if there is one.
    async fn hand_over_to_best(&self, status: GroupStatus) {
        let decides_alone = status
            .voters
            .iter()
            .all(|voters| *voters == [status.replica]);
        let candidates = self.successor_candidates(&status, decides_alone);
        let Some((replica, node)) = self.choose_successor(&status, &candidates).await else {
            return;
        };

        let result = if decides_alone {
            self.hand_over_only_vote(status.group, node, replica).await
        } else {
            self.hand_over(status.group, node, replica).await
        };
        if let Err(error) = result
            && self
                .joined
                .groups()
                .status(status.group)
                .is_some_and(|status| status.is_leader())
        {
            tracing::warn!(
                group = %status.group,
                %error,
                "not handed over: its next owner is elected instead"
            );
        }
    }

    /// Returns the replicas that may take the group over, best first.
    ///
    /// `decides_alone` says whether this node has the only vote.
    fn successor_candidates(&self, status: &GroupStatus, decides_alone: bool) -> Vec<ReplicaId> {
        let lag = |replica: &ReplicaId| status.lag(*replica).unwrap_or(u64::MAX);
        let view = self.view.borrow().clone();
        let is_slow = |replica: &ReplicaId| {
            status
                .members
                .get(replica)
                .and_then(|node| view.node(*node))
                .is_some_and(|report| report.disk_slow)
        };
        let is_corrupt = |replica: &ReplicaId| {
            status
                .members
                .get(replica)
                .and_then(|node| view.node(*node))
                .is_some_and(|report| report.data_corrupt)
        };
        let is_eligible = |replica: &ReplicaId| {
            let is_current =
                has_recent_contact(status, *replica) && is_keeping_up(status, *replica);
            *replica != status.replica
                && is_current
                && (!is_slow(replica) || is_slow(&status.replica))
        };

        if decides_alone {
            // A group has one vote or three. Until a third node has a replica, the only vote can
            // move to a node that is to have one.
            let state = self.joined.meta.state();
            let row = state
                .placement_rows()
                .find(|(group, _)| *group == status.group)
                .map(|(_, row)| row);
            let planned_voters = row
                .into_iter()
                .flat_map(|row| &row.replicas)
                .filter(|placed| !placed.learner);
            let is_caught_up =
                |replica: &ReplicaId| is_eligible(replica) && lag(replica) <= self.limits.caught_up;
            planned_voters
                .map(|placed| placed.replica)
                .filter(is_caught_up)
                .min_by_key(lag)
                .into_iter()
                .collect()
        } else {
            let mut voters: Vec<_> = status
                .voters
                .iter()
                .flatten()
                .copied()
                .filter(is_eligible)
                .collect();
            // Among equally close voters, each group prefers a different one. Otherwise one node
            // would get all groups.
            if let GroupId::Partition(partition) = status.group
                && !voters.is_empty()
            {
                let first = partition.0 as usize % voters.len();
                voters.rotate_left(first);
            }

            voters.sort_by_key(|replica| (is_corrupt(replica), lag(replica)));
            let has_intact_voter = voters.first().is_some_and(|replica| !is_corrupt(replica));
            voters.retain(|replica| !has_intact_voter || !is_corrupt(replica));
            voters
        }
    }

    /// Returns the first candidate that accepts promptly, or else the first that accepts at all.
    async fn choose_successor(
        &self,
        status: &GroupStatus,
        candidates: &[ReplicaId],
    ) -> Option<(ReplicaId, NodeId)> {
        for limit in [PROMPT_RESPONSE_TIMEOUT, RESPONSE_TIMEOUT] {
            for replica in candidates {
                if let Some(node) = status.members.get(replica).copied()
                    && self.accepts(status.group, node, limit).await
                {
                    return Some((*replica, node));
                }
            }
        }
        None
    }
}

/// Whether a replica has responded to its leader recently.
pub fn has_recent_contact(status: &GroupStatus, replica: ReplicaId) -> bool {
    status
        .since_last_ack
        .get(&replica)
        .is_some_and(|since_contact| *since_contact < MAX_CONTACT_AGE)
}
