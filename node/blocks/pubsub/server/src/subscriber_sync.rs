//! Tells the cluster which subscriptions this node serves, and tells its broker which ones all
//! nodes serve.
//!
//! A node first registers each consumer group in the log, so that events are kept for it. Then it
//! offers the subscription. Gossip carries only a digest of the offers, because they may be large.
//! All other nodes then ask for them, also gateways: a node may get partitions later. Without
//! subscriptions, no timer runs here.

use std::collections::BTreeMap;
use std::time::Duration;

use callboard_base::clock;
use callboard_base::tasks::{TaskKind, Tasks};
use callboard_cluster_core::view::NodePresence;
use callboard_machine::partition::topic::NodeRun;
use callboard_network::digest_cache::{DigestAnswer, DigestCache};
use callboard_network::gossip::GossipHandle;
use callboard_network::questions::{NodeQuestion, NodeQuestions, QuestionHandlers};
use callboard_pubsub_core::registration::GroupSettings;
use callboard_pubsub_core::shard::directory::{SubscriberDirectory, SubscriberOffer};
use callboard_pubsub_core::shard::retention::WATCHED_FOR;
use callboard_types::{NodeId, TopicKey};
use callboard_util::Instant;
use futures_util::future::{BoxFuture, join_all};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use xxhash_rust::xxh3::xxh3_64;

use crate::broker::Broker;
use crate::group_claims::{GroupClaims, RegisteredGroup, WantedGroups};
use crate::subscriber::Subscriber;

/// A group is registered again after this time, so that the cluster knows that it still runs.
const REGISTER_EVERY: Duration = Duration::from_secs(12 * 3_600);
/// How often a node with groups looks whether one of them must be registered again.
const LOOK_EVERY: Duration = Duration::from_secs(3_600);
/// The pause after a registration that has failed.
const REGISTER_AGAIN: Duration = Duration::from_secs(1);
/// How many groups are registered at a time.
const REGISTERED_AT_ONCE: usize = 32;

/// Asks a node for the subscriptions that take events.
#[derive(Debug, Serialize, Deserialize)]
struct OffersQuestion;

impl NodeQuestion for OffersQuestion {
    const NAME: &'static str = "subscriber-offers";
    type Answer = Vec<SubscriberOffer>;
}

/// The offers of this node whose groups are registered.
pub type PublishedOffers = watch::Sender<Vec<SubscriberOffer>>;

/// Adds the answer of this node.
pub fn answer(handlers: QuestionHandlers, published: &PublishedOffers) -> QuestionHandlers {
    let published = published.subscribe();
    handlers.on(move |_: OffersQuestion| -> Vec<SubscriberOffer> { published.borrow().clone() })
}

/// What the loops of both directions need.
pub struct SubscriberSync {
    /// This node.
    pub node: NodeId,
    /// Carries the digest of each node's offers.
    pub gossip: GossipHandle,
    /// Asks other nodes for their offers.
    pub questions: NodeQuestions,
    /// Gets the offers of all nodes.
    pub broker: Broker,
    /// Makes the offers of this node.
    pub subscriber: Subscriber,
    /// Decides which of them the app may have.
    pub claims: GroupClaims,
    /// The same that [`answer`] has got.
    pub published: PublishedOffers,
}

impl SubscriberSync {
    /// Connects the broker to the subscriber, and runs both loops until the tasks stop.
    pub fn start(self, tasks: &Tasks) {
        self.broker.set_receiver(self.subscriber.receiver());
        let stop = tasks.stop_token();
        tasks.spawn(TaskKind::Service, "subscribers", async move {
            tokio::select! {
                biased;
                () = stop.cancelled() => {}
                () = self.announce() => {}
                () = self.follow() => {}
            }
        });
    }

    async fn announce(&self) {
        let (mut offers, mut registered) = (
            self.subscriber.offers(),
            BTreeMap::<RegisteredGroup, Instant>::new(),
        );
        let mut failure = None::<String>;
        let began = clock::monotonic();
        let mut wanted_before = WantedGroups::new();
        let mut owners = self.claims.names.changes();
        let mut files = self.claims.resources.changes();
        loop {
            let own = offers.borrow_and_update().clone();
            let mut wanted: WantedGroups = own
                .all
                .iter()
                .map(|offer| (group_of(offer), offer.group_settings))
                .collect();
            let is_claimed = self.claims.keep_owned(&mut wanted).await;
            // A group with other settings registers again.
            registered.retain(|group, _| wanted.get(group) == wanted_before.get(group));
            wanted_before.clone_from(&wanted);
            self.publish(&own.healthy, &registered);
            let failed = self.register_due(wanted, &mut registered, began).await;
            if let Some(why) = failed.as_ref().filter(|_| failed != failure) {
                tracing::warn!(
                    "a subscription waits, because its consumer group is not registered: {why}"
                );
            }
            failure = failed;
            self.publish(&own.healthy, &registered);
            self.subscriber.announced(own.version);
            let again = if failure.is_some() || !is_claimed {
                REGISTER_AGAIN
            } else {
                LOOK_EVERY
            };
            tokio::select! {
                biased;
                _ = offers.changed() => {}
                _ = owners.changed() => {}
                Ok(()) = files.changed() => {}
                () = tokio::time::sleep(again), if !own.all.is_empty() => {}
            }
        }
    }

    /// Registers the groups that are new or were registered long ago. Returns the last error.
    async fn register_due(
        &self,
        mut wanted: WantedGroups,
        registered: &mut BTreeMap<RegisteredGroup, Instant>,
        began: Instant,
    ) -> Option<String> {
        let now = clock::monotonic();
        wanted.retain(|group, _| {
            registered
                .get(group)
                .is_none_or(|at| now.saturating_since(*at) >= REGISTER_EVERY)
        });
        let mut failure = None;
        let mut refused = Vec::new();
        while !wanted.is_empty() {
            let next = match self
                .claims
                .next_within_share(&mut wanted, REGISTERED_AT_ONCE, &mut refused)
                .await
            {
                Ok(next) => next,
                Err(error) => return Some(error.to_string()),
            };
            let writes: Vec<_> = next
                .into_iter()
                .map(|(group, settings)| self.register(group, settings))
                .collect();
            for result in join_all(writes).await {
                match result {
                    Ok(group) => {
                        registered.insert(group, now);
                    }
                    Err(why) => failure = Some(why),
                }
            }
        }
        self.claims.list_refused(&refused);
        // After a failure or a long stop, an expired record may be one that a subscriber still
        // wants.
        if failure.is_none()
            && now.saturating_since(began) >= WATCHED_FOR
            && let Some((topic, _)) = refused.first()
        {
            failure = self
                .claims
                .remove_expired(topic)
                .await
                .err()
                .map(|error| error.to_string());
        }
        failure.or_else(|| {
            (!refused.is_empty()).then(|| "the app has too many subscriptions".to_owned())
        })
    }

    fn register(
        &self,
        group: RegisteredGroup,
        settings: GroupSettings,
    ) -> BoxFuture<'static, Result<RegisteredGroup, String>> {
        let broker = self.broker.clone();
        let node = self.node;
        let mut view = self.gossip.view();
        Box::pin(async move {
            // Other nodes know this run by the number that gossip has. The view is empty until
            // gossip has begun.
            let _ = view.wait_for(|view| view.node(node).is_some()).await;
            let node_start = view
                .borrow()
                .node(node)
                .map_or(0, |report| report.node_start);
            let run = NodeRun { node, node_start };
            let written = broker.register(&group.0, &group.1, settings, run).await;
            written.map(|()| group).map_err(|error| error.to_string())
        })
    }

    fn publish(
        &self,
        healthy: &[SubscriberOffer],
        registered: &BTreeMap<RegisteredGroup, Instant>,
    ) {
        let offers: Vec<_> = healthy
            .iter()
            .filter(|offer| registered.contains_key(&group_of(offer)))
            .cloned()
            .collect();
        if *self.published.borrow() != offers {
            let announced = digest(&offers);
            self.published.send_replace(offers);
            self.gossip.publish(|me| me.subscriptions = announced);
        }
    }

    async fn follow(&self) {
        let me = self.node;
        let mut view = self.gossip.view();
        let mut own = self.published.subscribe();
        let mut known = DigestCache::default();
        let mut has_changed = true;
        loop {
            let digests: BTreeMap<NodeId, u64> = view
                .borrow_and_update()
                .nodes()
                .filter(|report| {
                    report.node != me
                        && report.presence == NodePresence::Up
                        && report.subscriptions != 0
                })
                .map(|report| (report.node, report.subscriptions))
                .collect();
            self.broker.set_nodes(&view.borrow());
            has_changed |= known.retain(|node| digests.contains_key(&node));
            has_changed |= known.update(digests, |node| self.ask(node));
            if has_changed {
                let mut all: Vec<_> = own
                    .borrow_and_update()
                    .iter()
                    .map(|offer| (me, offer.clone()))
                    .collect();
                for (node, offers) in known.iter() {
                    all.extend(offers.iter().map(|offer| (node, offer.clone())));
                }
                self.broker.set_directory(SubscriberDirectory::new(all));
            }
            has_changed = tokio::select! {
                biased;
                _ = own.changed() => true,
                has_answered = known.changed() => has_answered,
                Ok(()) = view.changed() => false,
            };
        }
    }

    fn ask(&self, node: NodeId) -> BoxFuture<'static, DigestAnswer<Vec<SubscriberOffer>>> {
        let questions = self.questions.clone();
        Box::pin(async move {
            questions
                .ask(node, &OffersQuestion)
                .await
                .map(|offers| (digest(&offers), offers))
        })
    }
}

/// 0 only if there are no offers.
fn digest(offers: &[SubscriberOffer]) -> u64 {
    if offers.is_empty() {
        0
    } else {
        xxh3_64(&serde_json::to_vec(offers).unwrap_or_default()).max(1)
    }
}

fn group_of(offer: &SubscriberOffer) -> RegisteredGroup {
    (
        TopicKey::new(
            offer.namespace.as_str(),
            offer.pubsub.as_str(),
            offer.topic.as_str(),
        ),
        offer.group.clone(),
    )
}
