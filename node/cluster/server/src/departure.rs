//! Takes a node out of the cluster while the cluster serves requests.
//!
//! *Drain* marks the node as leaving in the *registry*, here the meta group's list of nodes. The
//! placement planner then gives its replicas to other nodes, a few groups at a time, and the node
//! hands over at once the groups that it leads. Every leader of the meta group continues a drain
//! that has begun. A drained node still accepts requests and hosts actors. A restart removes the
//! mark.
//!
//! *Leave* is a drain after which the node removes itself from the registry and stops.
//!
//! The last storage node that is up can do neither: no other node could take its data.
//!
//! *Remove* is a leave on behalf of a dead node. The planner then does not wait for that node.
//! Groups change their voters in the usual steps, so an error of the operator loses no write: a
//! node that comes back registers again.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use callboard_base::tasks::TaskKind;
use callboard_config::NodeRole;
use callboard_machine::meta::{
    MetaCommand, MetaRejection, MetaResponse, MetaState, NodeRecord, StoredRole,
};
use callboard_network::meta;
use callboard_raft::GroupStatus;
use callboard_types::NodeId;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::health::SLOW_SYNC;
use crate::joined_node::JoinedNode;
use crate::placement::GroupLeadership;
use crate::status::{ClusterSurvey, ClusterSurveyor};

/// How often the node checks what is left, because not every change has an event.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long to wait for a committed command to appear in the local meta state.
const APPLY_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a stopping gateway tries to remove itself from the registry before it leaves that to
/// the planner.
const UNREGISTER_TIMEOUT: Duration = Duration::from_secs(3);

/// Why a node is not drained, does not leave, or is not removed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    /// The node has replicas, and every other storage node is down or leaves.
    #[error("no other storage node is up that could take the data of this one")]
    LastStorageNode,
    /// Other storage nodes run, but none of them can take data at this moment.
    #[error(
        "no other storage node can take the data of this one now: they do not answer, or their \
         disks hang"
    )]
    NoHealthyTarget,
    /// This process runs the store that the nodes of its machine share, and no other could take it
    /// over.
    #[error(
        "this node holds the store that the nodes of this machine share, and no other one runs \
         that would take it"
    )]
    NoSuccessor,
    /// The node's copy of the meta state has no record of it.
    #[error("this node is not registered with its cluster yet")]
    Unregistered,
    /// The node that is to be removed has responded.
    #[error("that node runs. To take it out, run `callboard leave` there")]
    StillRunning,
    /// The node that is to be removed has not responded, but gossip or a leader has heard from it
    /// lately.
    #[error("that node does not answer here, but other nodes have heard from it a moment ago")]
    RecentlySeen,
    /// A group cannot change its voters.
    #[error(
        "a part of the data has lost its majority. Start the missing nodes, or see `callboard \
         recover`"
    )]
    NoMajority,
    /// The meta group has not responded.
    #[error(transparent)]
    NoLeader(#[from] meta::Error),
    /// The meta group has refused to mark the node as leaving.
    #[error("the cluster refuses: {0}")]
    Rejected(MetaRejection),
}

/// The progress of a drain: what other nodes still have to take over.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RemainingData {
    /// The number of groups with a replica on this node, including the meta group.
    pub held: usize,
    /// The number of groups that this node leads.
    pub led: usize,
    /// The number of placement rows that still name this node.
    pub placed: usize,
    /// The number of turns that began here, continue under other owners, and need this node for
    /// their responses.
    pub turns: usize,
    /// Whether the node was removed from the registry.
    pub left: bool,
}

impl RemainingData {
    /// Whether the node is drained: it has no replica, is to get none, and its stop would cut no
    /// turn off.
    pub fn is_empty(&self) -> bool {
        self.held == 0 && self.placed == 0 && self.turns == 0
    }
}

/// Drains this node, and removes it from the registry. Clones share it.
#[derive(Clone)]
pub(crate) struct NodeDeparture {
    joined: Arc<JoinedNode>,
    surveyor: ClusterSurveyor,
    leadership: GroupLeadership,
    /// Whether a task hands over the groups that the node leads.
    handing_over: Arc<AtomicBool>,
    /// Whether the node has begun to remove itself from the registry.
    unregistering: Arc<AtomicBool>,
    /// Whether a leave is complete.
    left: watch::Sender<bool>,
}

impl NodeDeparture {
    pub fn new(
        joined: Arc<JoinedNode>,
        surveyor: ClusterSurveyor,
        leadership: GroupLeadership,
    ) -> Self {
        Self {
            joined,
            surveyor,
            leadership,
            handing_over: Arc::default(),
            unregistering: Arc::default(),
            left: watch::Sender::new(false),
        }
    }

    /// Whether the node has begun to remove itself from the registry.
    pub fn is_unregistering(&self) -> bool {
        self.unregistering.load(Ordering::Acquire)
    }

    /// Records that the node is removing itself from the registry. Returns `false` if that was
    /// already recorded.
    fn mark_unregistering(&self) -> bool {
        !self.unregistering.swap(true, Ordering::AcqRel)
    }

    /// Marks the node as leaving, and begins to hand over what it leads. Repeating it is harmless.
    pub async fn begin_drain(&self) -> Result<(), Error> {
        if *self.left.borrow() {
            return Ok(());
        }

        let node = self.joined.node();
        if !self.remaining().is_empty() {
            self.check_drain_targets(node).await?;
        }
        if self.mark_leaving(node).await? {
            tracing::info!("this node drains: other nodes take its data");
        }

        if !self.handing_over.swap(true, Ordering::AcqRel) {
            let departure = self.clone();
            self.joined
                .tasks()
                .spawn(TaskKind::Work, "hand-over", async move {
                    departure.leadership.hand_over_all().await;
                    departure.handing_over.store(false, Ordering::Release);
                });
        }
        Ok(())
    }

    /// Marks another node as leaving. The planner then moves its replicas, and with them what it
    /// leads.
    pub async fn begin_remote_drain(&self, node: NodeId) -> Result<(), Error> {
        self.check_drain_targets(node).await?;
        self.mark_leaving(node).await.map(drop)
    }

    /// Moves the replicas of a dead node to others, and then removes it from the registry.
    ///
    /// Waits at most `timeout` for the moves. They continue without a caller; the planner removes
    /// the node from the registry when it counts as lost.
    pub async fn remove(&self, node: NodeId, timeout: Duration) -> Result<RemainingData, Error> {
        let survey = self.surveyor.survey().await;
        check_removal(&survey, node)?;
        if self.mark_leaving(node).await? {
            tracing::info!(
                %node,
                "an operator removes a dead node: other nodes get copies in place of its own"
            );
        }

        let placed = |state: &MetaState| {
            state
                .placement_rows()
                .filter(|(_, row)| row.possible_replica_on(node).is_some())
                .count()
        };
        // Wait for the mark too: until it is applied, the planner may still give the node a
        // replica.
        let holds_nothing = |state: &Arc<MetaState>| {
            state.nodes.get(&node).is_none_or(|record| record.leaving) && placed(state) == 0
        };
        let mut meta = self.joined.meta.watch();
        let is_emptied = tokio::time::timeout(timeout, meta.wait_for(holds_nothing))
            .await
            .is_ok_and(|seen| seen.is_ok());

        let command = MetaCommand::RemoveNode { node };
        let left = is_emptied && self.joined.meta.propose(command).await? == MetaResponse::Done;
        if left {
            let _ = tokio::time::timeout(
                APPLY_TIMEOUT,
                meta.wait_for(|state| !state.nodes.contains_key(&node)),
            )
            .await;
        }

        let placed = placed(&self.joined.meta.state());
        Ok(RemainingData {
            held: 0,
            led: 0,
            placed,
            turns: 0,
            left,
        })
    }

    /// Marks `node` as leaving. Returns `false` if it was already marked.
    async fn mark_leaving(&self, node: NodeId) -> Result<bool, Error> {
        let record = self
            .joined
            .meta
            .state()
            .nodes
            .get(&node)
            .cloned()
            .ok_or(Error::Unregistered)?;
        if record.leaving {
            return Ok(false);
        }

        let record = NodeRecord {
            leaving: true,
            ..record
        };
        let command = MetaCommand::PutNode { node, record };
        match self.joined.meta.propose(command).await? {
            MetaResponse::Done => Ok(true),
            // Another node has begun to leave since.
            MetaResponse::Rejected(MetaRejection::LastStorage(_)) => Err(Error::LastStorageNode),
            MetaResponse::Rejected(rejection) => Err(Error::Rejected(rejection)),
        }
    }

    /// Checks that another node can take the data. Its replicas get their votes later, when they
    /// have caught up.
    async fn check_drain_targets(&self, leaving: NodeId) -> Result<(), Error> {
        let survey = self.surveyor.survey_storage_nodes().await;
        let running = survey.health().running;
        let can_take_data = |(other, record): &(&NodeId, &NodeRecord)| {
            **other != leaving
                && record.role == StoredRole::Storage
                && !record.leaving
                && running.contains(*other)
        };
        let others: Vec<NodeId> = survey
            .state
            .nodes
            .iter()
            .filter(can_take_data)
            .map(|(other, _)| *other)
            .collect();

        let is_slow = |node: &NodeId| {
            survey
                .reports
                .get(node)
                .map(|report| report.slowest_sync >= SLOW_SYNC)
        };
        // A slow disk is acceptable only if the leaving node's disk is slow too.
        let is_suitable = |other: &NodeId| {
            is_slow(other).is_some_and(|slow| !slow || is_slow(&leaving) == Some(true))
        };

        if others.is_empty() {
            return Err(Error::LastStorageNode);
        }
        if !others.iter().any(is_suitable) {
            return Err(Error::NoHealthyTarget);
        }
        Ok(())
    }

    /// Drains, removes the node from the registry, and stops it. This continues when the caller no
    /// longer waits.
    pub async fn begin_leave(&self, stop: CancellationToken) -> Result<(), Error> {
        // The command line repeats this request. Its last request may come when the cluster no
        // longer lists this node.
        if self.is_unregistering() {
            return Ok(());
        }

        self.begin_drain().await?;
        if self.mark_unregistering() {
            let departure = self.clone();
            let tasks = self.joined.tasks().clone();
            self.joined
                .tasks()
                .spawn(TaskKind::Work, "leave", async move {
                    tokio::select! {
                        biased;
                        () = tasks.stopping() => {}
                        () = departure.leave() => stop.cancel(),
                    }
                });
        }
        Ok(())
    }

    async fn leave(&self) {
        let node = self.joined.node();
        loop {
            self.wait_until_empty().await;
            let command = MetaCommand::RemoveNode { node };
            match self.joined.meta.propose(command).await {
                Ok(MetaResponse::Done) => break,
                Ok(MetaResponse::Rejected(why)) => {
                    tracing::debug!(%why, "this node does not leave yet")
                }
                Err(error) => {
                    tracing::info!(%error, "this node is not removed from the registry yet")
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }

        tracing::info!("this node has left the cluster");
        self.left.send_replace(true);
    }

    /// If this stopping node is a gateway, removes it from the registry within `limit`, so that the
    /// cluster does not wait for it to come back.
    pub async fn unregister(&self, limit: Duration) {
        let _ =
            tokio::time::timeout(UNREGISTER_TIMEOUT.min(limit), self.unregister_gateway()).await;
    }

    /// Removes the node if it is a gateway and holds nothing. Its record in the registry may exist
    /// although this node has not seen it yet.
    async fn unregister_gateway(&self) {
        let meta = &self.joined.meta;
        let node = self.joined.node();
        let is_gateway = match meta.state().nodes.get(&node) {
            Some(record) => record.role == StoredRole::Gateway,
            None => self.joined.local.config.role != Some(NodeRole::Storage),
        };

        if is_gateway && self.remaining().is_empty() && self.mark_unregistering() {
            let gone = meta.propose(MetaCommand::RemoveNode { node }).await;
            tracing::debug!(?gone, "this gateway has removed itself from the registry");
        }
    }

    /// Returns what other nodes still have to take over.
    pub fn remaining(&self) -> RemainingData {
        let statuses = self.joined.groups().statuses();
        let state = self.joined.meta.state();
        RemainingData {
            held: statuses.len(),
            led: statuses
                .iter()
                .filter(|status| GroupStatus::is_leader(status))
                .count(),
            placed: state
                .placement_rows()
                .filter(|(_, row)| row.replica_on(self.joined.node()).is_some())
                .count(),
            turns: self.joined.owners().handed_turns(),
            left: *self.left.borrow(),
        }
    }

    /// Waits at most `timeout` until the node is drained and, if it is leaving, has left.
    pub async fn wait_until_drained(&self, timeout: Duration) -> RemainingData {
        let done = async {
            self.wait_until_empty().await;
            if self.is_unregistering() {
                let _ = self.left.subscribe().wait_for(|left| *left).await;
            }
        };
        let _ = tokio::time::timeout(timeout, done).await;
        self.remaining()
    }

    async fn wait_until_empty(&self) {
        let mut changes = self.joined.groups().changes();
        while !self.remaining().is_empty() {
            let _ = tokio::time::timeout(POLL_INTERVAL, changes.changed()).await;
        }
    }
}

/// Checks that `node` is dead, and that the groups can replace it.
pub(crate) fn check_removal(survey: &ClusterSurvey, node: NodeId) -> Result<(), Error> {
    let health = survey.health();
    if survey.reports.contains_key(&node) {
        return Err(Error::StillRunning);
    }
    if health.running.contains(&node) {
        return Err(Error::RecentlySeen);
    }
    if !health.has_all_majorities() {
        return Err(Error::NoMajority);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_empty_without_replicas_and_rows() {
        let holding = |held, placed| RemainingData {
            held,
            led: 0,
            placed,
            turns: 0,
            left: false,
        };
        assert!(holding(0, 0).is_empty());
        assert!(!holding(1, 0).is_empty(), "a replica is still on its disk");
        assert!(
            !holding(0, 1).is_empty(),
            "the table still gives it a replica"
        );
        assert!(
            !RemainingData {
                turns: 1,
                ..holding(0, 0)
            }
            .is_empty(),
            "a caller waits for a response through it"
        );
    }
}
