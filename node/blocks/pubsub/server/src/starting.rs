//! Assembles pub/sub, in the two phases of a node's start.
//!
//! The broker and the handlers for other nodes must exist before the node accepts links. The
//! subscriber starts afterwards, and announces the app's subscriptions to the cluster as *offers*.

use std::sync::{Arc, OnceLock};

use callboard_actors::Actors;
use callboard_app::AppChannel;
use callboard_base::problems::NodeProblems;
use callboard_dapr::pubsub::component::PubsubComponent;
use callboard_network::block_context::BlockContext;
use callboard_network::gossip::GossipHandle;
use callboard_network::peer::PeerHandlers;
use callboard_network::queries::NodeQueryClient;
use callboard_resources::LiveResources;
use callboard_types::TopicKey;

use crate::alias_resolver::{AliasCache, AliasResolver};
use crate::broker::Broker;
use crate::group_claims::{GroupClaims, GroupOwners};
use crate::group_problems;
use crate::lag_trends::LagTrends;
use crate::subscriber::Subscriber;
use crate::subscriber_sync::{self, PublishedOffers, SubscriberSync};

/// Pub/sub on a running node. Clones share it.
#[derive(Clone)]
pub struct Pubsub {
    /// Publishes events, and delivers those of the partitions that this node owns.
    pub broker: Broker,
    /// The subscriptions of the node's app to topics.
    pub subscriber: Subscriber,
    trends: Arc<LagTrends>,
}

impl Pubsub {
    /// Updates the problems of the consumer groups in the partitions that this node owns.
    pub fn update_problems(&self, problems: &NodeProblems) {
        group_problems::update(&self.broker, &self.trends, problems);
    }

    /// Whether any app of the namespace has a consumer group in this Component, or in an alias.
    ///
    /// # Errors
    ///
    /// A partition is unavailable.
    pub async fn has_groups(
        &self,
        namespace: &str,
        component: &Arc<PubsubComponent>,
    ) -> Result<bool, callboard_actors::Error> {
        let component = self.subscriber.aliases().resolve(component).await?;
        let any_topic = TopicKey::new(namespace, component.stored_name(), "");
        Ok(!self.broker.registered_groups(&any_topic).await?.is_empty())
    }
}

/// Pub/sub on a node that does not accept links yet.
pub struct StartingPubsub<'a> {
    context: &'a BlockContext,
    resources: Arc<LiveResources>,
    actors: Actors,
    broker: Broker,
    offers: PublishedOffers,
    aliases: Arc<AliasCache>,
    subscriber: Arc<OnceLock<Subscriber>>,
}

impl<'a> StartingPubsub<'a> {
    /// Starts the broker in the partitions that this node owns.
    pub fn new(context: &'a BlockContext, resources: Arc<LiveResources>, actors: Actors) -> Self {
        let BlockContext { links, tasks, .. } = context;
        Self {
            context,
            resources,
            broker: Broker::start(context.node, actors.clone(), links.clone(), tasks.clone()),
            actors,
            offers: PublishedOffers::new(Vec::new()),
            aliases: Arc::default(),
            subscriber: Arc::default(),
        }
    }

    /// Returns the cell that [`Self::start`] fills, for peer handlers outside this block.
    pub fn subscriber(&self) -> Arc<OnceLock<Subscriber>> {
        self.subscriber.clone()
    }

    /// Adds the handlers for deliveries, for queries of offers, and for notices about aliases.
    pub fn serve_peers(&self, handlers: PeerHandlers) -> PeerHandlers {
        let namespace = self.context.config.namespace.clone();
        let handlers = self.aliases.serve_peers(handlers, namespace);
        subscriber_sync::serve_peers(self.broker.serve_peers(handlers), &self.offers)
    }

    /// Starts the subscriptions of `app`, and announces those whose consumer groups `group_owners`
    /// grants to this app.
    pub fn start(
        self,
        gossip: &GossipHandle,
        queries: &NodeQueryClient,
        app: AppChannel,
        group_owners: Box<dyn GroupOwners>,
    ) -> Pubsub {
        let BlockContext { config, tasks, .. } = self.context;
        let aliases = AliasResolver::start(
            config,
            self.resources.clone(),
            self.broker.clone(),
            queries.clone(),
            self.aliases,
            tasks,
        );
        let claims = GroupClaims {
            app_id: config.app_id.clone(),
            resources: self.resources.clone(),
            aliases: aliases.clone(),
            names: group_owners,
            broker: self.broker.clone(),
            problems: tasks.problems().clone(),
        };

        let subscriber =
            Subscriber::start(config, app, self.actors, self.resources, aliases, tasks);
        self.subscriber.get_or_init(|| subscriber.clone());
        let sync = SubscriberSync {
            node: self.context.node,
            is_enrolled: config.enrolled_role().is_some(),
            gossip: gossip.clone(),
            queries: queries.clone(),
            broker: self.broker.clone(),
            subscriber: subscriber.clone(),
            claims,
            published: self.offers,
        };
        sync.start(tasks);

        Pubsub {
            broker: self.broker,
            subscriber,
            trends: Arc::default(),
        }
    }
}
