//! Tells the cluster of this node's workers, and follows those of all nodes. Gossip carries only a
//! digest of an offer.

use std::collections::BTreeMap;
use std::sync::Arc;

use callboard_base::clock;
use callboard_cluster_core::view::NodePresence;
use callboard_network::digest_cache::{DigestAnswer, DigestCache};
use callboard_network::gossip::GossipHandle;
use callboard_network::questions::{NodeQuestion, NodeQuestions};
use callboard_types::NodeId;
use callboard_workflow_core::workers::{WorkerDirectory, WorkerOffer};
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use xxhash_rust::xxh3::xxh3_64;

use super::intake::WorkIntake;

/// Asks a node for its offer.
#[derive(Serialize, Deserialize)]
pub struct WorkersQuestion;

impl NodeQuestion for WorkersQuestion {
    const NAME: &'static str = "workflow-workers";
    type Answer = Option<WorkerOffer>;
}

/// The offer of this node. `None`: it has never had a worker.
pub fn own(intake: &WorkIntake) -> Option<WorkerOffer> {
    let context = &intake.context;
    let of_streams = intake.streams.offer().borrow().clone();
    (of_streams != WorkerOffer::default()).then(|| WorkerOffer {
        namespace: context.config.namespace.clone(),
        app: context.config.app_id.clone(),
        max_bytes: context.max_bytes(),
        settings: context.resources.now().configuration.workflow.clone(),
        ..of_streams
    })
}

/// Keeps the digest of this node and the directory current, for ever.
pub async fn follow(
    intake: &WorkIntake,
    gossip: &GossipHandle,
    directory: &watch::Sender<Arc<WorkerDirectory>>,
) {
    let me = intake.context.node;
    let questions = intake.context.questions.wait().await;
    let mut views = gossip.view();
    let mut streams = intake.streams.offer();
    let mut files = intake.context.resources.changes();
    let mut known = DigestCache::default();
    loop {
        let own = own(intake);
        if let Some(own) = &own {
            gossip.publish(|announced| announced.workers = digest(own));
        }
        let view = views.borrow_and_update().clone();
        let digests: BTreeMap<NodeId, u64> = view
            .nodes()
            .filter(|report| {
                report.workers != 0 && report.node != me && report.presence != NodePresence::Down
            })
            .map(|report| (report.node, report.workers))
            .collect();
        known.retain(|node| digests.contains_key(&node));
        known.update(digests, |node| ask(questions.clone(), node));
        let others = known
            .iter()
            .filter_map(|(node, offer)| Some((node, (view.node(node)?.node_start, offer.clone()))));
        let next = directory.borrow().next(
            others.chain(own.map(|own| (me, (0, own)))).collect(),
            clock::wall(),
        );
        if next != **directory.borrow() {
            directory.send_replace(Arc::new(next));
        }
        tokio::select! {
            biased;
            Ok(()) = streams.changed() => {}
            Ok(()) = files.changed() => {}
            _ = known.changed() => {}
            Ok(()) = views.changed() => {}
        }
    }
}

fn ask(questions: NodeQuestions, node: NodeId) -> BoxFuture<'static, DigestAnswer<WorkerOffer>> {
    Box::pin(async move {
        questions
            .ask(node, &WorkersQuestion)
            .await?
            .map(|offer| (digest(&offer), offer))
    })
}

fn digest(offer: &WorkerOffer) -> u64 {
    xxh3_64(&serde_json::to_vec(offer).unwrap_or_default()).max(1)
}
