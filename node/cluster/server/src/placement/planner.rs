//! Changes the placement table where the nodes have changed, a few rows at a time. A *row* lists
//! the nodes that should hold one Raft group, and is *settled* once the group has moved there.
//!
//! Every node runs the planner, so that it knows since when a node is unresponsive. Only the leader
//! of the meta group proposes.

use std::sync::Arc;
use std::time::Duration;

use callboard_base::clock;
use callboard_cluster_core::placement::{
    LivenessConfig, LivenessTracker, MoveLimits, NodeStanding, PlacementNode, propose,
};
use callboard_cluster_core::voters;
use callboard_machine::meta::{
    MetaCommand, MetaResponse, MetaState, PartitionRecord, ReplicaPlacement, StoredRole,
};
use callboard_raft::GroupStatus;
use callboard_types::{Backoff, GroupId, NodeId};

use super::changes::{POLL_INTERVAL, wait_for_change};
use super::gossiped::GossipedNodes;
use super::leadership::GroupLeadership;
use super::registry::next_registry_row;
use super::rows::{changed_replicas, is_stuck, members, observed, table};
use super::splits::{next_split, target_for_nodes};
use crate::joined_node::JoinedNode;
use crate::meta_records::is_replaced;

/// A node that gossip has not seen for this long is lost: other nodes get replicas in place of its
/// own.
const LOST_AFTER: Duration = Duration::from_secs(300);

/// The delay after a first rejection. It is short, because the local table may only have lagged.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(1);

/// Proposes the rows of the meta group, of the partitions and of the service registry's group.
pub struct PlacementPlanner {
    pub joined: Arc<JoinedNode>,
    pub gossip: GossipedNodes,
    /// The hand-over state, which shows earlier than gossip that this node is stopping.
    pub leadership: GroupLeadership,
    pub limits: MoveLimits,
}

impl PlacementPlanner {
    /// Plans until the tasks stop.
    pub async fn run(self) {
        let mut liveness = LivenessTracker::new(LivenessConfig {
            lost_after: LOST_AFTER,
            ..LivenessConfig::default()
        });
        let mut voter_liveness = LivenessTracker::new(voters::LIVENESS);
        let mut changes = self.joined.groups().changes();
        let mut backoff = rejection_backoff();

        loop {
            let state = self.joined.meta.state();
            self.gossip.observe(&mut liveness, &state);
            self.gossip.observe(&mut voter_liveness, &state);

            let status = self
                .joined
                .groups()
                .status(GroupId::Meta)
                .filter(GroupStatus::is_leader);
            if let Some(status) = status
                && let Some(command) =
                    self.next_command(&state, &status, &liveness, &voter_liveness)
            {
                let response = self.joined.meta.propose(command).await;
                tracing::debug!(answer = ?response, "the placement table changes");

                // An error is a timeout, so it needs no further delay.
                let delay = response
                    .ok()
                    .and_then(|response| delay_after(&response, &mut backoff));
                match delay {
                    Some(delay) => tokio::select! {
                        biased;
                        () = self.joined.tasks().stopping() => return,
                        () = tokio::time::sleep(delay) => {}
                    },
                    None => tokio::task::yield_now().await,
                }
                continue;
            }

            backoff.reset();
            if !wait_for_change(&self.joined, &mut changes).await {
                return;
            }
        }
    }

    /// Chooses the next change of the table. The row of the meta group comes first.
    fn next_command(
        &self,
        state: &MetaState,
        status: &GroupStatus,
        liveness: &LivenessTracker,
        voter_liveness: &LivenessTracker,
    ) -> Option<MetaCommand> {
        let now = clock::monotonic();
        let stops =
            |node| self.is_stopping(node, state) || self.is_corrupt_with_sole_votes(node, state);
        let is_replaced = |node| is_replaced(state, node, |other| self.gossip.is_live(other));
        let standing = |liveness: &LivenessTracker, node| {
            // A replaced node must not count as one that could come back: groups would wait for it.
            if is_replaced(node) {
                NodeStanding::Out
            } else {
                liveness.standing_with_stops(node, now, stops)
            }
        };

        let voting_members = members(state, |node| standing(voter_liveness, node));
        let target = voters::target(&voting_members, &observed(status, &state.meta));
        let meta =
            target.and_then(|target| changed_replicas(&state.meta, &target, state.next_replica));
        if let Some(replicas) = meta
            && (state.meta.is_settled() || is_stuck(&state.meta, &voting_members))
        {
            return Some(MetaCommand::PlaceMeta {
                version: state.meta.version + 1,
                replicas,
            });
        }

        let members = members(state, |node| standing(liveness, node));
        self.next_change(state, &members)
            .or_else(|| next_registry_row(state, &members))
            .or_else(|| {
                next_node_removal(state, |node| {
                    liveness.is_lost(node, now) || is_replaced(node)
                })
            })
    }

    /// Chooses the next split or move of a partition.
    ///
    /// Splits come before moves, because the table for fewer partitions would move more data. But
    /// they do not hold up the moves away from a node that is down, is leaving or has trouble with
    /// its disk.
    fn next_change(&self, state: &MetaState, members: &[PlacementNode]) -> Option<MetaCommand> {
        // A new node counts at once. So partitions split first and it gets its share of the halves,
        // instead of first copying whole partitions.
        let is_responsive = |member: &&PlacementNode| {
            matches!(member.standing, NodeStanding::Live | NodeStanding::Down)
                && self.gossip.is_live(member.node)
        };
        let is_fit = |node: NodeId| {
            members
                .iter()
                .filter(is_responsive)
                .any(|member| member.node == node)
                && !self.gossip.is_corrupt(node)
                && !self.gossip.is_disk_short(node)
                && !self.gossip.is_disk_slow(node)
        };

        let split = target_for_nodes(state, members.iter().filter(is_responsive).count())
            .or_else(|| next_split(state, is_fit));
        let all_are_fit = || {
            state
                .partitions
                .values()
                .flat_map(|row| &row.replicas)
                .all(|placed| is_fit(placed.node))
        };
        let moves_wait = state.partition_map().count() < state.target_partitions() && all_are_fit();
        if split.is_some() || moves_wait {
            return split;
        }
        self.next_move(state, members)
    }

    /// Returns the next move, unless too many groups are moving.
    fn next_move(&self, state: &MetaState, members: &[PlacementNode]) -> Option<MetaCommand> {
        let settings = state.settings.as_ref()?;
        let moving = state
            .partitions
            .values()
            .filter(|row| !row.is_settled())
            .count();
        let may_change = |row: &PartitionRecord| {
            row.initialized
                && ((row.is_settled() && moving < self.limits.moves) || is_stuck(row, members))
        };
        if !state.partitions.values().any(may_change) {
            return None;
        }

        let table = propose(
            members,
            &table(state),
            state.partition_map().count(),
            settings.replicas,
        );
        state
            .partitions
            .iter()
            .filter(|(_, row)| may_change(row))
            .find_map(|(&partition, row)| {
                let replicas = changed_replicas(row, table.row(partition)?, state.next_replica)?;
                // A row that splits keeps its replicas. Its only vote may still move, if that
                // replica is corrupt and cannot split.
                let is_kept = |placed: &ReplicaPlacement| {
                    row.replicas.iter().any(|old| old.replica == placed.replica)
                };
                let may_place = !row.is_splitting
                    || (replicas.len() == row.replicas.len() && replicas.iter().all(is_kept));
                may_place.then_some(MetaCommand::Place {
                    partition,
                    version: row.version + 1,
                    replicas,
                })
            })
    }

    /// Whether `node` has corrupt data while groups have a single voter. It then gives its votes to
    /// another replica, as a stopping node does.
    fn is_corrupt_with_sole_votes(&self, node: NodeId, state: &MetaState) -> bool {
        self.gossip.is_corrupt(node) && state.meta.voters().count() == 1
    }

    /// Whether a storage node is about to stop. This node knows that of itself before gossip does.
    fn is_stopping(&self, node: NodeId, state: &MetaState) -> bool {
        let is_storage = state
            .nodes
            .get(&node)
            .is_some_and(|record| record.role == StoredRole::Storage);
        is_storage
            && if node == self.joined.node() {
                self.leadership.is_stopping()
            } else {
                self.gossip.is_stopping(node)
            }
    }
}

/// Creates the backoff for rejected commands. At its maximum, the planner still observes gossip as
/// often as when it is idle.
fn rejection_backoff() -> Backoff {
    Backoff::new(MIN_RETRY_DELAY, POLL_INTERVAL)
}

/// Returns how long the next round waits after this response.
///
/// A rejection leaves the table unchanged, so the next round may propose the same command. Each
/// attempt is a synced entry in the meta log.
fn delay_after(response: &MetaResponse, backoff: &mut Backoff) -> Option<Duration> {
    match response {
        MetaResponse::Done => {
            backoff.reset();
            None
        }
        MetaResponse::Rejected(_) => Some(backoff.next_delay()),
    }
}

/// Returns the command that unregisters a node that has long been down and holds no replica.
///
/// Otherwise apps that come and go, each with a node of its own, would make the list of nodes grow
/// for ever, and each new owner waits for the leases of all nodes in it. A node that comes back
/// registers again.
pub fn next_node_removal(
    state: &MetaState,
    is_lost: impl Fn(NodeId) -> bool,
) -> Option<MetaCommand> {
    let holds = |node: NodeId| {
        state
            .placement_rows()
            .any(|(_, row)| row.possible_replica_on(node).is_some())
    };

    let node = state
        .nodes
        .keys()
        .copied()
        .find(|node| is_lost(*node) && !holds(*node))?;
    Some(MetaCommand::RemoveNode { node })
}

#[cfg(test)]
mod tests {
    use callboard_machine::meta::MetaRejection;

    use super::*;

    #[test]
    fn rejections_slow_the_planner_down_until_a_command_succeeds() {
        let rejected = MetaResponse::Rejected(MetaRejection::NotBootstrapped);
        let mut backoff = rejection_backoff();

        let delays: Vec<_> = (0..12)
            .map(|_| delay_after(&rejected, &mut backoff))
            .collect();
        assert_eq!(delays[0], Some(MIN_RETRY_DELAY));
        assert_eq!(delays[11], Some(POLL_INTERVAL));

        assert_eq!(delay_after(&MetaResponse::Done, &mut backoff), None);
        assert_eq!(delay_after(&rejected, &mut backoff), Some(MIN_RETRY_DELAY));
    }
}
