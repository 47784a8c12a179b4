//! Access from any node to the meta group, the Raft group that agrees on nodes, settings and
//! placement. Commands are sent to its leader, and nodes without a replica get updates of its
//! state.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use callboard_base::tasks::Tasks;
use callboard_cluster_core::meta_peers::{self, MetaUpdateSource};
use callboard_machine::meta::{
    MetaCommand, MetaRedaction, MetaResponse, MetaState, NodeRecord, StoredRole,
};
use callboard_proto::calls as wire;
use callboard_raft::{Groups, MetaLogPosition, MetaUpdate, ProposeError, Storable};
use callboard_types::{GatewayIdentity, GroupId, NodeId};
use tokio::sync::watch;

use super::mtls::token;
use super::peer::{NodeLinks, PeerFailure, PeerId, StoredBody};

/// The delay between two attempts to find the meta group's leader.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Timeout of one attempt.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a command waits for a leader's response, over all attempts.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(15);
/// The maximum time that a follower's long poll waits for an update.
const FOLLOW_WAIT: Duration = Duration::from_secs(5);

/// Handle of the meta group. Clones share it.
#[derive(Clone)]
pub struct MetaClient {
    groups: Groups,
    peers: NodeLinks,
    node: NodeId,
}

/// The result of polling a node for an update.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FollowResult {
    Updated,
    Unchanged,
    Unavailable,
}

/// Why a command failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    /// No leader responded in time. The command may still be applied. Commands of the meta group
    /// may be repeated.
    #[error("the meta group has no leader that can be reached")]
    NoLeader,
}

impl MetaClient {
    /// Creates a client from this node's groups, links and id.
    pub fn new(groups: Groups, peers: NodeLinks, node: NodeId) -> Self {
        Self {
            groups,
            peers,
            node,
        }
    }

    /// Subscribes to this node's copy of the state. It may lag behind the leader's.
    pub fn watch(&self) -> watch::Receiver<Arc<MetaState>> {
        self.groups.meta().watch()
    }

    /// Returns this node's current copy of the state. It may lag behind the leader's.
    pub fn state(&self) -> Arc<MetaState> {
        self.watch().borrow().clone()
    }

    /// Whether the cluster is being recovered, and this node has taken part but not yet received
    /// the meta state of the new recovery generation.
    pub fn awaits_generation(&self) -> bool {
        self.state().recovery_generation < self.peers.identity().recovery_generation
    }

    /// Proposes a command, and waits until the leader has applied it, on whichever node it is.
    /// Commands may be repeated, so one whose response is lost is sent again.
    ///
    /// # Errors
    ///
    /// [`Error::NoLeader`] if no leader has responded within 15 s. The command may still be
    /// applied.
    pub async fn propose(&self, command: MetaCommand) -> Result<MetaResponse, Error> {
        // The timeout covers local proposals too: a leader that has lost its majority still accepts
        // commands, but responds only when the majority is back.
        let response =
            tokio::time::timeout(PROPOSE_TIMEOUT, self.propose_with_retries(command)).await;
        response.map_err(|_| Error::NoLeader)
    }

    async fn propose_with_retries(&self, command: MetaCommand) -> MetaResponse {
        let mut attempt = 0;
        let mut hint = None;
        loop {
            let known_leader = match self.groups.meta().propose(command.clone()).await {
                Ok(response) => return response,
                Err(ProposeError::NotReady { leader, .. }) => leader,
                Err(
                    ProposeError::Unknown | ProposeError::Stopped(_) | ProposeError::Corrupt(_),
                ) => None,
            };

            // A replica that was removed from the group does not learn of new leaders. So only
            // every second attempt uses the leader that this node's replica knows.
            let known_leader = if attempt % 2 == 0 { known_leader } else { None };
            let leader = hint
                .take()
                .or(known_leader)
                .filter(|leader| *leader != self.node);
            let holders = || {
                self.state()
                    .meta
                    .possible_replicas()
                    .map(|placed| placed.node)
                    .collect::<Vec<_>>()
            };
            let target = leader
                .or_else(|| meta_peers::next_leader_candidate(holders(), self.node, attempt / 2));
            attempt += 1;

            if let Some(leader) = target {
                match self.propose_at(leader, &command).await {
                    Ok(response) => return response,
                    Err(leader_hint) => hint = leader_hint,
                }
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Sends a command to `leader`. The error names a better candidate, if that node knows one.
    async fn propose_at(
        &self,
        leader: NodeId,
        command: &MetaCommand,
    ) -> Result<MetaResponse, Option<NodeId>> {
        let request = wire::Propose {
            command: command.encode(),
        };
        let response = self
            .peers
            .request(leader, &request, ATTEMPT_TIMEOUT)
            .await
            .map_err(|_| None)?;

        // An empty response means that the node does not lead. Leader 0 means that it knows none.
        if response.response.is_empty() {
            return Err((response.leader != 0).then_some(NodeId(response.leader)));
        }
        MetaResponse::decode(&response.response).map_err(|_| None)
    }

    /// Proposes a command that another node has sent.
    ///
    /// # Errors
    ///
    /// The command cannot be decoded, or its sender may not propose it. A node that does not lead
    /// responds without an error, and names the leader.
    pub async fn handle_propose(
        self,
        from: Arc<PeerId>,
        message: wire::Propose,
    ) -> Result<wire::Proposed, PeerFailure> {
        let command = MetaCommand::decode(&message.command).map_err(PeerFailure::rejected)?;
        let command = Self::restrict_to_sender(command, &from)?;

        let (response, leader) = match self.groups.meta().propose(command).await {
            Ok(response) => (response.encode(), 0),
            Err(ProposeError::NotReady { leader, .. }) => {
                (Bytes::new(), leader.map_or(0, |leader| leader.0))
            }
            Err(ProposeError::Unknown | ProposeError::Stopped(_) | ProposeError::Corrupt(_)) => {
                (Bytes::new(), 0)
            }
        };
        Ok(wire::Proposed { response, leader })
    }

    /// Returns the command that this node proposes when `sender` asks for `command`.
    ///
    /// # Errors
    ///
    /// The sender is an enrolled gateway, and the command is not about its own node or app.
    pub fn restrict_to_sender(
        command: MetaCommand,
        sender: &PeerId,
    ) -> Result<MetaCommand, PeerFailure> {
        let Some(gateway) = &sender.gateway else {
            return Ok(command);
        };

        let restricted = command.restrict_to_gateway(sender.node, gateway);
        restricted.ok_or_else(|| sender.refuse("a command of the meta group"))
    }

    /// Returns the changes after `after` for another node, waiting at most `wait` for one. An
    /// enrolled gateway gets them without the cluster's secrets.
    ///
    /// If they may contain the cluster's keys, links without mTLS are shut out first: an
    /// unauthenticated client may be waiting on one for exactly this update.
    pub async fn update_for_peer(
        &self,
        peer: &PeerId,
        after: MetaLogPosition,
        wait: Duration,
    ) -> MetaUpdate {
        let update = self.groups.meta_update(after, wait).await;
        if let Some(secured) = self.peers.secured()
            && self.state().keys.is_some()
        {
            secured.end_permissive();
        }

        match &peer.gateway {
            Some(gateway) => redact(update, gateway),
            None => update,
        }
    }

    /// Handles the long poll of a node that follows the meta group: sends the update as soon as
    /// there is one.
    ///
    /// # Errors
    ///
    /// None: a node always has an update, which may be empty.
    pub async fn handle_follow(
        self,
        from: Arc<PeerId>,
        message: wire::MetaFollow,
    ) -> Result<StoredBody<MetaUpdate>, PeerFailure> {
        let after = MetaLogPosition {
            recovery_generation: message.generation,
            index: message.index,
        };
        let wait = Duration::from_millis(message.wait_ms).min(FOLLOW_WAIT);

        let update = tokio::select! {
            update = self.update_for_peer(&from, after, wait) => update,
            () = self.peers.closing() => self.update_for_peer(&from, after, Duration::ZERO).await,
        };
        Ok(StoredBody(update))
    }

    /// Keeps this node's copy up to date, unless it leads the meta group. A node with a replica
    /// follows too: if the replica was removed from the group, its log does not say so.
    pub async fn follow(self, tasks: Tasks) {
        let mut attempt = 0;
        let mut unanswered = 0;
        loop {
            let step = async {
                if self
                    .groups
                    .status(GroupId::Meta)
                    .is_some_and(|status| status.is_leader())
                {
                    tokio::time::sleep(FOLLOW_WAIT).await;
                } else {
                    let result = self.follow_once(attempt, unanswered).await;
                    unanswered = if result == FollowResult::Unavailable {
                        unanswered + 1
                    } else {
                        0
                    };
                    match result {
                        FollowResult::Updated => {}
                        // The polled node may itself have been removed from the group, and be
                        // waiting for an update. Try another one next.
                        FollowResult::Unchanged => attempt += 1,
                        FollowResult::Unavailable => {
                            attempt += 1;
                            tokio::time::sleep(RETRY_DELAY).await;
                        }
                    }
                }
            };

            tokio::select! {
                biased;
                () = tasks.stopping() => return,
                () = self.peers.closing() => return tasks.stopping().await,
                () = step => {}
            }
        }
    }

    /// Polls one node for an update, and applies it. `unanswered` counts the consecutive failed
    /// attempts.
    async fn follow_once(&self, attempt: usize, unanswered: usize) -> FollowResult {
        let state = self.state();
        let is_member = |node| state.meta.replica_on(node).is_some();
        let is_storage = |node: NodeId| {
            state
                .nodes
                .get(&node)
                .is_some_and(|record| record.role == StoredRole::Storage)
        };
        let is_gateway = |node: NodeId| !is_storage(node) && !is_member(node);
        let includes_gateways = meta_peers::may_poll_gateways(
            is_gateway(self.node),
            unanswered,
            state.meta.replicas.len(),
        );
        // An enrolled gateway has a redacted copy, and may lie.
        let nodes = state
            .nodes
            .keys()
            .copied()
            .filter(|node| state.gateway(*node).is_none())
            .filter(|node| includes_gateways || !is_gateway(*node));
        let (source, wait) =
            match meta_peers::next_update_source(nodes, is_member, self.node, attempt) {
                Some(MetaUpdateSource::Member(node)) => (node, FOLLOW_WAIT),
                Some(MetaUpdateSource::Other(node)) => (node, RETRY_DELAY),
                None => return FollowResult::Unavailable,
            };

        let position = self.groups.meta_position();
        let wait_ms = wait.as_millis() as u64;
        let request = wire::MetaFollow {
            generation: position.recovery_generation,
            index: position.index,
            wait_ms,
        };
        let update = match self
            .peers
            .request(source, &request, wait + ATTEMPT_TIMEOUT)
            .await
        {
            Ok(StoredBody(update)) => update,
            Err(error) => {
                tracing::debug!(
                    %source,
                    %error,
                    "a node did not answer with an update of the meta group"
                );
                return FollowResult::Unavailable;
            }
        };

        match self.groups.apply_meta_update(update) {
            Ok(new_position) if new_position == position => FollowResult::Unchanged,
            Ok(_) => FollowResult::Updated,
            Err(error) => {
                tracing::debug!(
                    %source,
                    %error,
                    "an update of the meta group does not fit this node's copy"
                );
                FollowResult::Unavailable
            }
        }
    }
}

/// Removes from an update what `reader` must not see.
fn redact(update: MetaUpdate, reader: &GatewayIdentity) -> MetaUpdate {
    let redaction = MetaRedaction {
        reader,
        placeholder: token::generate(),
    };

    match update {
        MetaUpdate::Entries {
            after,
            entries,
            upto,
        } => {
            let entries = entries.into_iter().filter_map(|(index, command)| {
                let command = redaction.command(Arc::unwrap_or_clone(command))?;
                Some((index, Arc::new(command)))
            });
            MetaUpdate::Entries {
                after,
                entries: entries.collect(),
                upto,
            }
        }
        MetaUpdate::Snapshot { index, rows } => {
            let rows = rows.into_iter().filter_map(|row| redaction.row(row));
            MetaUpdate::Snapshot {
                index,
                rows: rows.collect(),
            }
        }
    }
}

/// Logs that a cluster with two storage nodes needs both of them. Its operator may think that one
/// can stop.
pub fn log_two_node_notice(state: &MetaState, node: NodeId) {
    let holds_data = |record: &&NodeRecord| record.role == StoredRole::Storage;
    if state
        .nodes
        .get(&node)
        .is_some_and(|record| holds_data(&record))
        && state.nodes.values().filter(holds_data).count() == 2
    {
        tracing::info!(
            "two nodes store the data of this cluster, and both must run. With three or more, \
             one may fail"
        );
    }
}
