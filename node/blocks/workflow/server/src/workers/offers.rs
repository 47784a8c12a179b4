//! Announces this node's workflow workers to the cluster, and tracks those of all nodes, so that
//! owners know where to send work.
//!
//! A node's *offer* lists its worker streams and its app's settings. Gossip carries only a digest
//! of it, and other nodes fetch the offer when that changes. An offer counts only for the app that
//! the view shows for its node. An enrolled sidecar tracks only the workers of its namespace.

use std::collections::BTreeMap;
use std::sync::Arc;

use callboard_base::clock;
use callboard_cluster_core::view::{ClusterView, NodePresence, NodeReport};
use callboard_config::Config;
use callboard_network::digest_cache::{DigestCache, DigestResponse};
use callboard_network::gossip::GossipHandle;
use callboard_network::queries::NodeQueryClient;
use callboard_types::{GatewayIdentity, GatewayRole, NodeId};
use callboard_workflow_core::workers::{WorkerDirectory, WorkerOffer};
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use xxhash_rust::xxh3::xxh3_64;

use super::intake::WorkIntake;
use crate::senders::is_sidecar_in;

/// Queries a node for its offer.
#[derive(Serialize, Deserialize)]
pub struct WorkersQuery {
    /// The namespace of the queried node. A node of another one responds with `None`.
    pub(super) namespace: String,
}

callboard_network::declare_calls! {
    "workflow-workers" from GatewaysIf(may_query): WorkersQuery => Option<WorkerOffer>;
}

/// Whether an enrolled gateway may send this query: a sidecar, within its namespace.
fn may_query(query: &WorkersQuery, sender: &GatewayIdentity) -> bool {
    is_sidecar_in(sender, &query.namespace)
}

/// Returns this node's offer if it is in the namespace of the query.
pub fn offer_for(intake: &WorkIntake, query: &WorkersQuery) -> Option<WorkerOffer> {
    local_offer(intake).filter(|offer| offer.namespace == query.namespace)
}

/// Returns this node's offer, or `None` if it has never had a worker.
pub fn local_offer(intake: &WorkIntake) -> Option<WorkerOffer> {
    let context = &intake.context;
    let stream_offer = intake.streams.offer().borrow().clone();
    (stream_offer != WorkerOffer::default()).then(|| WorkerOffer {
        namespace: context.config.namespace.clone(),
        app: context.config.app_id.clone(),
        max_bytes: context.max_item_bytes(),
        settings: context.resources.current().configuration.workflow.clone(),
        ..stream_offer
    })
}

/// Keeps this node's gossiped digest and the worker directory up to date. Never returns.
pub async fn follow(
    intake: &WorkIntake,
    gossip: &GossipHandle,
    directory: &watch::Sender<Arc<WorkerDirectory>>,
) {
    let local_node = intake.context.node;
    let queries = intake.context.queries.wait().await;
    let mut views = gossip.view();
    let mut streams = intake.streams.offer();
    let mut resource_changes = intake.context.resources.changes();
    let mut remote_offers = DigestCache::default();

    loop {
        let local = local_offer(intake);
        if let Some(local) = &local {
            gossip.publish(|announced| announced.workers = digest(local));
        }

        let view = views.borrow_and_update().clone();
        let digests: BTreeMap<NodeId, u64> = view
            .nodes()
            .filter(|report| {
                report.workers != 0
                    && report.node != local_node
                    && report.presence != NodePresence::Down
                    && tracks_workers(&intake.context.config, report)
            })
            .map(|report| (report.node, report.workers))
            .collect();
        remote_offers.retain(|node| digests.contains_key(&node));
        remote_offers.update(&view, digests, |node| {
            fetch_offer(queries.clone(), node, &view)
        });

        let others = remote_offers
            .iter()
            .filter_map(|(node, offer): (_, &WorkerOffer)| {
                let report = view.node(node)?;
                offer
                    .is_valid_for(&report.namespace, &report.app_id)
                    .then(|| (node, (report.node_start, offer.clone())))
            });
        // This node's own start number is given as 0: it cannot change while the directory exists.
        let next = directory.borrow().next(
            others
                .chain(local.map(|local| (local_node, (0, local))))
                .collect(),
            clock::wall(),
        );
        if next != **directory.borrow() {
            directory.send_replace(Arc::new(next));
        }

        tokio::select! {
            biased;
            Ok(()) = streams.changed() => {}
            Ok(()) = resource_changes.changed() => {}
            _ = remote_offers.changed() => {}
            Ok(()) = views.changed() => {}
        }
    }
}

/// Whether the node with this `config` tracks the workers of the node of `report`. An enrolled
/// ingress has no workers, and needs none.
fn tracks_workers(config: &Config, report: &NodeReport) -> bool {
    let may_query = match config.enrolled_role() {
        None => true,
        Some(GatewayRole::Sidecar) => *report.namespace == *config.namespace,
        Some(GatewayRole::Ingress) => false,
    };
    may_query && report.enrolled_role() != Some(GatewayRole::Ingress)
}

fn fetch_offer(
    queries: NodeQueryClient,
    node: NodeId,
    view: &ClusterView,
) -> BoxFuture<'static, DigestResponse<WorkerOffer>> {
    let namespace = view.node(node).map(|report| report.namespace.to_string());
    Box::pin(async move {
        let query = WorkersQuery {
            namespace: namespace?,
        };
        queries
            .query(node, &query)
            .await?
            .map(|offer| (digest(&offer), offer))
    })
}

/// Hashes an offer. The digest is never 0, which means "no offer" in gossip.
fn digest(offer: &WorkerOffer) -> u64 {
    xxh3_64(&serde_json::to_vec(offer).unwrap_or_default()).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::senders::tests::dev_blog;

    #[test]
    fn a_sidecar_queries_only_the_workers_of_its_namespace() {
        let allows = |namespace: &str| {
            let namespace = namespace.to_owned();
            may_query(&WorkersQuery { namespace }, &dev_blog())
        };
        assert_eq!(["dev", "prod"].map(allows), [true, false]);
    }
}
