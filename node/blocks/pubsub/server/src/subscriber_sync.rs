//! Announces this node's subscriptions to the cluster, and gives its broker those of all nodes.
//!
//! A node first registers each consumer group in the log, so that events are kept for it. Then it
//! publishes an *offer*, which tells the owners of the topic's shards how to deliver to this node.
//! Gossip carries only a digest of the offers, because they may be large. All other nodes then
//! fetch them, even gateways: a node may get partitions later. Only an enrolled gateway never does,
//! so it fetches none. Without subscriptions, no timer runs here.

use std::collections::BTreeMap;
use std::time::Duration;

use callboard_base::clock;
use callboard_base::tasks::{TaskKind, Tasks};
use callboard_cluster_core::view::NodePresence;
use callboard_machine::partition::topic::NodeRun;
use callboard_network::digest_cache::{DigestCache, DigestResponse};
use callboard_network::gossip::GossipHandle;
use callboard_network::peer::PeerHandlers;
use callboard_network::queries::NodeQueryClient;
use callboard_pubsub_core::registration::GroupSettings;
use callboard_pubsub_core::shard::directory::{SubscriberDirectory, SubscriberOffer, valid_offers};
use callboard_pubsub_core::shard::retention::MIN_WATCH_TIME;
use callboard_types::{GatewayRole, NodeId, TopicKey};
use callboard_util::Instant;
use futures_util::future::{BoxFuture, join_all};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use xxhash_rust::xxh3::xxh3_64;

use crate::broker::Broker;
use crate::group_claims::{GroupClaims, RegisteredGroup, WantedGroups};
use crate::subscriber::Subscriber;

/// A group is registered again after this time, so that the cluster knows that it still runs.
const REREGISTER_INTERVAL: Duration = Duration::from_secs(12 * 3_600);
/// How often a node with groups checks whether one of them must be registered again.
const CHECK_INTERVAL: Duration = Duration::from_secs(3_600);
/// The delay after a registration that has failed.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How many groups are registered at a time.
const MAX_CONCURRENT_REGISTRATIONS: usize = 32;

/// Queries a node for the subscriptions that take events.
#[derive(Debug, Serialize, Deserialize)]
struct OffersQuery;

callboard_network::declare_calls! {
    "subscriber-offers" from Members: OffersQuery => Vec<SubscriberOffer>;
}

/// The offers of this node whose groups are registered.
pub type PublishedOffers = watch::Sender<Vec<SubscriberOffer>>;

/// Adds the handler that returns this node's offers.
pub fn serve_peers(handlers: PeerHandlers, published: &PublishedOffers) -> PeerHandlers {
    let published = published.subscribe();
    handlers
        .serve_query(move |_: OffersQuery| -> Vec<SubscriberOffer> { published.borrow().clone() })
}

/// Exchanges subscriber offers between this node and the cluster.
pub struct SubscriberSync {
    /// This node.
    pub node: NodeId,
    /// Whether this node is an enrolled gateway.
    pub is_enrolled: bool,
    /// Carries the digest of each node's offers.
    pub gossip: GossipHandle,
    /// Queries other nodes for their offers.
    pub queries: NodeQueryClient,
    /// Gets the offers of all nodes.
    pub broker: Broker,
    /// Makes the offers of this node.
    pub subscriber: Subscriber,
    /// Decides which consumer groups the app may use.
    pub claims: GroupClaims,
    /// This node's published offers. It must be the channel that was passed to
    /// [`serve_peers`].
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
                () = self.sync_directory(), if !self.is_enrolled => {}
            }
        });
    }

    /// Keeps this node's groups registered, and its offers published.
    async fn announce(&self) {
        let mut offers = self.subscriber.offers();
        let mut registered = BTreeMap::<RegisteredGroup, Instant>::new();
        let mut last_failure = None::<String>;
        let started_at = clock::monotonic();
        let mut previous_groups = WantedGroups::new();
        let mut owners = self.claims.names.changes();
        let mut files = self.claims.resources.changes();

        loop {
            let local_offers = offers.borrow_and_update().clone();
            let mut groups: WantedGroups = local_offers
                .all
                .iter()
                .map(|offer| (group_key(offer), offer.group_settings))
                .collect();
            let is_claimed = self.claims.retain_owned(&mut groups).await;

            // A group whose settings have changed must be registered again.
            registered.retain(|group, _| groups.get(group) == previous_groups.get(group));
            previous_groups.clone_from(&groups);
            self.publish_offers(&local_offers.healthy, &registered);

            let failure = self.register_due(groups, &mut registered, started_at).await;
            if let Some(reason) = &failure
                && failure != last_failure
            {
                tracing::warn!(
                    "a subscription waits, because its consumer group is not registered: {reason}"
                );
            }
            last_failure = failure;

            self.publish_offers(&local_offers.healthy, &registered);
            self.subscriber.mark_announced(local_offers.version);

            let delay = if last_failure.is_some() || !is_claimed {
                RETRY_DELAY
            } else {
                CHECK_INTERVAL
            };
            tokio::select! {
                biased;
                _ = offers.changed() => {}
                _ = owners.changed() => {}
                Ok(()) = files.changed() => {}
                () = tokio::time::sleep(delay), if !local_offers.all.is_empty() => {}
            }
        }
    }

    /// Registers the groups that are new or were registered long ago. Returns the last error.
    async fn register_due(
        &self,
        mut groups: WantedGroups,
        registered: &mut BTreeMap<RegisteredGroup, Instant>,
        started_at: Instant,
    ) -> Option<String> {
        let now = clock::monotonic();
        groups.retain(|group, _| {
            registered
                .get(group)
                .is_none_or(|at| now.saturating_since(*at) >= REREGISTER_INTERVAL)
        });

        let mut failure = None;
        let mut refused = Vec::new();
        while !groups.is_empty() {
            let batch = match self
                .claims
                .next_within_share(&mut groups, MAX_CONCURRENT_REGISTRATIONS, &mut refused)
                .await
            {
                Ok(batch) => batch,
                Err(error) => return Some(error.to_string()),
            };

            let writes: Vec<_> = batch
                .into_iter()
                .map(|(group, settings)| self.register(group, settings))
                .collect();
            for result in join_all(writes).await {
                match result {
                    Ok(group) => {
                        registered.insert(group, now);
                    }
                    Err(reason) => failure = Some(reason),
                }
            }
        }

        self.claims.report_refused(&refused);
        // Free capacity for refused groups by removing expired records. Not after a failure or soon
        // after the start: then a subscriber may just not have renewed its record yet.
        if failure.is_none()
            && now.saturating_since(started_at) >= MIN_WATCH_TIME
            && let Some((topic, _)) = refused.first()
        {
            failure = self
                .claims
                .remove_expired(topic)
                .await
                .err()
                .map(|error| error.to_string());
        }
        if failure.is_none() && !refused.is_empty() {
            return Some("the app has too many subscriptions".to_owned());
        }
        failure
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
            // Other nodes identify this process by its `node_start` in gossip. The view is empty
            // until gossip has begun.
            let _ = view.wait_for(|view| view.node(node).is_some()).await;
            let node_start = view
                .borrow()
                .node(node)
                .map_or(0, |report| report.node_start);
            let run = NodeRun { node, node_start };

            let (topic, group_name) = &group;
            let written = broker.register(topic, group_name, settings, run).await;
            written.map(|()| group).map_err(|error| error.to_string())
        })
    }

    /// Publishes the healthy offers whose groups are registered, and gossips their digest.
    fn publish_offers(
        &self,
        healthy: &[SubscriberOffer],
        registered: &BTreeMap<RegisteredGroup, Instant>,
    ) {
        let offers: Vec<_> = healthy
            .iter()
            .filter(|offer| registered.contains_key(&group_key(offer)))
            .cloned()
            .collect();
        if *self.published.borrow() != offers {
            let announced = digest(&offers);
            self.published.send_replace(offers);
            self.gossip.publish(|me| me.subscriptions = announced);
        }
    }

    /// Keeps the broker's directory up to date with the offers of all nodes.
    async fn sync_directory(&self) {
        let this_node = self.node;
        let mut view = self.gossip.view();
        let mut local_offers = self.published.subscribe();
        let mut remote_offers = DigestCache::<Vec<SubscriberOffer>>::default();
        let mut has_changed = true;

        loop {
            let current_view = view.borrow_and_update().clone();
            let digests: BTreeMap<NodeId, u64> = current_view
                .nodes()
                .filter(|report| {
                    report.node != this_node
                        && report.presence == NodePresence::Up
                        && report.subscriptions != 0
                        && report.enrolled_role() != Some(GatewayRole::Ingress)
                })
                .map(|report| (report.node, report.subscriptions))
                .collect();
            self.broker.set_nodes(&current_view);

            has_changed |= remote_offers.retain(|node| digests.contains_key(&node));
            has_changed |=
                remote_offers.update(&current_view, digests, |node| self.fetch_offers(node));
            if has_changed {
                let mut all: Vec<_> = local_offers
                    .borrow_and_update()
                    .iter()
                    .map(|offer| (this_node, offer.clone()))
                    .collect();
                for (node, offers) in remote_offers.iter() {
                    let Some(report) = current_view.node(node) else {
                        continue;
                    };
                    let valid = valid_offers(offers, &report.namespace, &report.app_id);
                    all.extend(valid.map(|offer| (node, offer.clone())));
                }
                self.broker.set_directory(SubscriberDirectory::new(all));
            }

            has_changed = tokio::select! {
                biased;
                _ = local_offers.changed() => true,
                has_response = remote_offers.changed() => has_response,
                Ok(()) = view.changed() => false,
            };
        }
    }

    fn fetch_offers(
        &self,
        node: NodeId,
    ) -> BoxFuture<'static, DigestResponse<Vec<SubscriberOffer>>> {
        let queries = self.queries.clone();
        Box::pin(async move {
            queries
                .query(node, &OffersQuery)
                .await
                .map(|offers| (digest(&offers), offers))
        })
    }
}

/// Hashes the offers. The result is 0 only if there are none.
fn digest(offers: &[SubscriberOffer]) -> u64 {
    if offers.is_empty() {
        0
    } else {
        xxh3_64(&serde_json::to_vec(offers).unwrap_or_default()).max(1)
    }
}

fn group_key(offer: &SubscriberOffer) -> RegisteredGroup {
    (
        TopicKey::new(
            offer.namespace.as_str(),
            offer.pubsub.as_str(),
            offer.topic.as_str(),
        ),
        offer.group.clone(),
    )
}
