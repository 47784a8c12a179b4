//! Runs a recovery, in which the surviving nodes give up permanently lost ones, on the node that
//! has received the operator's request.
//!
//! It has the two phases of a two-phase commit (Gray, "Notes on Data Base Operating Systems",
//! 1978): every node that is left writes the proposal to disk, and only then does any of them
//! begin.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use callboard_base::clock;
use callboard_cluster_core::view::ClusterView;
use callboard_network::meta::MetaClient;
use callboard_network::node_client::{LinkError, NodeClient};
use callboard_network::peer::NodeLinks;
use callboard_proto::calls as wire;
use callboard_types::NodeId;
use futures_util::future::join_all;
use tokio::sync::watch;

use super::error::Error;
use super::losses::{RecoveryLosses, losses};
use super::proposal::RecoveryParticipant;
use crate::health::running_nodes;
use crate::reports::{ReportClient, local_report};
use crate::store::OpenedStore;

/// How long to wait for a node to write the recovery to disk.
///
/// This is shorter than `GRACE_PERIOD` in `generation`: the first nodes have restarted by then, and
/// the node that still sends the recovery to others must not stop as one that was given up.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(4);

/// Determines what is lost, and proposes the recovery to all surviving nodes.
#[derive(Clone)]
pub struct RecoveryCoordinator {
    pub store: OpenedStore,
    pub meta: MetaClient,
    /// The links, which know the generations of this node and of its peers.
    pub peers: NodeLinks,
    pub links: Arc<dyn NodeClient>,
    pub reports: ReportClient,
    pub view: watch::Receiver<Arc<ClusterView>>,
    /// This node takes part like every other one.
    pub participant: RecoveryParticipant,
}

impl RecoveryCoordinator {
    /// Fetches the reports of all nodes and computes what is lost, without changing anything.
    pub async fn losses(&self) -> Result<RecoveryLosses, Error> {
        let local_node = self.store.node;
        let state = self.meta.state();
        // Gossip also knows nodes that have joined since this node last received the meta state.
        let up_nodes: BTreeSet<NodeId> = {
            let view = self.view.borrow();
            view.nodes()
                .map(|report| report.node)
                .filter(|node| view.is_up(*node))
                .collect()
        };
        if state
            .settings
            .as_ref()
            .is_some_and(|settings| settings.ephemeral)
        {
            return Err(Error::Ephemeral);
        }

        let others = state
            .nodes
            .keys()
            .copied()
            .chain(up_nodes)
            .filter(|node| *node != local_node)
            .collect::<BTreeSet<_>>();
        let responses = join_all(
            others
                .into_iter()
                .map(|node| async move { (node, self.reports.fetch_with_retries(node).await) }),
        )
        .await;
        let mut reports = BTreeMap::from([(
            local_node,
            local_report(&self.store.groups, &*self.store.owners),
        )]);
        reports.extend(
            responses
                .into_iter()
                .filter_map(|(node, report)| Some((node, report?))),
        );
        let highest_generation = self
            .peers
            .identity()
            .recovery_generation
            .max(*self.peers.generation_seen().borrow());

        // Fetch the reports again. The first ones are seconds old by now, and a leader in them may
        // have heard a node just before it was lost, which would count as a sign of life.
        let responders = reports.keys().filter(|node| **node != local_node);
        let fresh = join_all(
            responders.map(|node| async move { Some((*node, self.reports.fetch(*node).await?)) }),
        )
        .await;
        reports.extend(fresh.into_iter().flatten());

        let running = running_nodes(&reports, &self.view.borrow());
        // An enrolled gateway has no data, and must not be able to prevent a recovery.
        let unresponsive = state
            .nodes
            .iter()
            .filter(|(_, record)| record.gateway.is_none())
            .filter(|(node, _)| !reports.contains_key(node) && running.contains(node));
        let unresponsive: Vec<_> = unresponsive
            .map(|(_, record)| record.name.as_str())
            .collect();
        if !unresponsive.is_empty() {
            return Err(Error::Unresponsive(unresponsive.join(", ")));
        }

        let now = u64::try_from(clock::wall().as_micros()).unwrap_or(0);
        losses(
            &state,
            &reports,
            now.max(highest_generation.saturating_add(1)),
        )
    }

    /// Makes the surviving nodes continue without the lost ones. All of them restart, this node
    /// included.
    pub async fn recover(&self) -> Result<RecoveryLosses, Error> {
        let losses = self.losses().await?;
        // Nodes that are restarting do not respond: a second recovery would count them as lost.
        if self.participant.has_begun() {
            return Err(Error::InProgress);
        }

        let state = self.meta.state();
        let name = |node: NodeId| {
            state
                .nodes
                .get(&node)
                .map_or_else(|| node.to_string(), |record| record.name.clone())
        };
        let proposed = wire::Recovery {
            proposed: true,
            ..losses.to_wire(&state)
        };
        self.participant.accept_proposal(&proposed).await?;
        let mut votes = self.announce(&losses, &proposed).await;
        votes.retain(|(node, _)| self.reports.is_full_member(*node));
        for (node, result) in votes {
            result.map_err(|error| Error::Refused {
                node: name(node),
                why: error.to_string(),
            })?;
        }

        tracing::warn!(
            generation = losses.recovery_generation,
            lost = losses.lost.len(),
            "nodes are given up for good"
        );
        let begun = wire::Recovery {
            proposed: false,
            ..proposed
        };
        // This node first: from here on the recovery has begun, even if this node fails before it
        // has notified the others.
        match self.participant.begin(losses.recovery_generation).await {
            Ok(true) => {}
            Ok(false) => return Err(Error::InProgress),
            Err(error) => return Err(Error::Disk(error.to_string())),
        }
        for (node, result) in self.announce(&losses, &begun).await {
            if let Err(error) = result {
                tracing::warn!(
                    %node,
                    %error,
                    "the node takes part as soon as it meets one of the others"
                );
            }
        }

        self.participant.restart();
        Ok(losses)
    }

    /// Sends the recovery to every other node that is left.
    async fn announce(
        &self,
        losses: &RecoveryLosses,
        recovery: &wire::Recovery,
    ) -> Vec<(NodeId, Result<wire::Nothing, LinkError>)> {
        let others = losses
            .survivors
            .iter()
            .copied()
            .filter(|node| *node != self.store.node);
        let requests = others.map(|node| {
            let request = self.links.request(node, recovery, ANNOUNCE_TIMEOUT);
            async move { (node, request.await) }
        });
        join_all(requests).await
    }
}
