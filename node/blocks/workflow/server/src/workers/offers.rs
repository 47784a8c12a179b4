//! Announces this node's workflow workers to the cluster, and tracks those of all nodes, so that
//! owners know where to send work.
//!
//! A node's *offer* lists its worker streams and its app's settings. Gossip carries only a digest
//! of it, and other nodes fetch the offer when that changes.

use std::collections::BTreeMap;
use std::sync::Arc;

use callboard_base::clock;
use callboard_cluster_core::view::NodePresence;
use callboard_network::digest_cache::{DigestCache, DigestResponse};
use callboard_network::gossip::GossipHandle;
use callboard_network::queries::NodeQueryClient;
use callboard_types::NodeId;
use callboard_workflow_core::workers::{WorkerDirectory, WorkerOffer};
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use xxhash_rust::xxh3::xxh3_64;

use super::intake::WorkIntake;

/// Queries a node for its offer.
#[derive(Serialize, Deserialize)]
pub struct WorkersQuery;

callboard_network::declare_calls! { "workflow-workers": WorkersQuery => Option<WorkerOffer>; }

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
            })
            .map(|report| (report.node, report.workers))
            .collect();
        remote_offers.retain(|node| digests.contains_key(&node));
        remote_offers.update(digests, |node| fetch_offer(queries.clone(), node));

        let others = remote_offers
            .iter()
            .filter_map(|(node, offer)| Some((node, (view.node(node)?.node_start, offer.clone()))));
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

fn fetch_offer(
    queries: NodeQueryClient,
    node: NodeId,
) -> BoxFuture<'static, DigestResponse<WorkerOffer>> {
    Box::pin(async move {
        queries
            .query(node, &WorkersQuery)
            .await?
            .map(|offer| (digest(&offer), offer))
    })
}

/// Hashes an offer. The digest is never 0, which means "no offer" in gossip.
fn digest(offer: &WorkerOffer) -> u64 {
    xxh3_64(&serde_json::to_vec(offer).unwrap_or_default()).max(1)
}
