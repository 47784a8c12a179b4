//! The entry point to a node's pub/sub broker: publishes events, registers consumer groups, and
//! runs the queries and edits of operators.
//!
//! A topic is spread over *shards*, each in one partition. The first partition also has the list of
//! all groups.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use callboard_actors::owner::{EpochService, OwnedEpoch, OwnerService};
use callboard_actors::{Actors, Error};
use callboard_admin::topics::{EventContent, EventPage, SeekCounts, TopicChange, TopicList};
use callboard_base::clock;
use callboard_base::problems::Problem;
use callboard_base::tasks::Tasks;
use callboard_cluster_core::view::ClusterView;
use callboard_dapr::pubsub::component::BrokerSettings;
use callboard_dapr::pubsub::envelope::OutgoingEvent;
use callboard_machine::partition::idempotency::IdempotencyKey;
use callboard_machine::partition::topic::{EventRecord, GroupRecord, NodeRun, TopicOp};
use callboard_network::node_client::NodeClient;
use callboard_network::peer::PeerHandlers;
use callboard_pubsub_core::registration::GroupSettings;
use callboard_pubsub_core::shard::directory::{SubscriberDirectory, SubscriberOffer};
use callboard_pubsub_core::shard::publish::{backlog_limit, choose_shard, to_record};
use callboard_types::{NodeId, TopicKey};
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::alias_rows::AliasRows;
use super::batcher::PublishBatcher;
use super::context::{BrokerContext, BrokerCounts};
use super::delayed::DelayedAddress;
use super::delivery::{DeliveryLinks, EventReceiver};
use super::ephemeral;
use super::keyed;
use super::operators::{self, EventAddress, TopicEdit, TopicFilter};
use super::outliers::SubscriberOutliers;
use super::partition::PartitionBroker;
use super::seek::GroupSeek;
use super::stats;

/// How many topics have their own name in the metrics of a node.
const MAX_METRIC_TOPICS: usize = 500;

/// The broker of one node. Clones share it.
#[derive(Clone)]
pub struct Broker(Arc<BrokerContext>);

/// The events of one shard that a publish has not committed.
#[derive(Debug)]
pub struct FailedPublish {
    /// Their indexes in the request, from 0.
    pub indexes: Vec<usize>,
    /// The error. Its class says whether the events may have been committed anyway.
    pub error: Arc<Error>,
}

impl OwnerService for BrokerContext {
    fn begin(self: Arc<Self>, epoch: OwnedEpoch) -> Arc<dyn EpochService> {
        Arc::new(PartitionBroker::new(epoch, Arc::downgrade(&self)))
    }
}

impl Broker {
    /// Delivers the events of all partitions that `node` owns, from now on. `links` must reach this
    /// node, too.
    pub(crate) fn start(
        node: NodeId,
        actors: Actors,
        links: Arc<dyn NodeClient>,
        tasks: Tasks,
    ) -> Self {
        let context = Arc::new(BrokerContext {
            node,
            publishes: PublishBatcher::new(actors.clone(), tasks.clone()),
            actors,
            tasks,
            deliveries: DeliveryLinks::new(links),
            outliers: SubscriberOutliers::default(),
            directory: watch::Sender::new(Arc::default()),
            nodes: watch::Sender::new(BTreeSet::new()),
            seeks: watch::Sender::new(()),
            counts: Mutex::default(),
            shard_stats: Mutex::default(),
            registries: Mutex::default(),
        });
        context.actors.add_service(&context);
        Self(context)
    }

    /// Adds the handler for the deliveries to this node.
    pub(crate) fn serve_peers(&self, handlers: PeerHandlers) -> PeerHandlers {
        self.0.deliveries.serve(handlers)
    }

    /// Sets the receiver of the deliveries to this node. Until then they are given back. Only the
    /// first call counts.
    pub fn set_receiver(&self, receiver: Weak<dyn EventReceiver>) {
        self.0.deliveries.set_receiver(receiver);
    }

    pub(crate) fn alias_rows(&self) -> AliasRows<'_> {
        AliasRows(&self.0)
    }

    /// Replaces what this node knows of the subscribers of all nodes.
    pub fn set_directory(&self, mut directory: SubscriberDirectory) {
        self.0.directory.send_if_modified(|current| {
            directory.inherit_bindings(current);
            let has_changed = **current != directory;
            if has_changed {
                *current = Arc::new(directory);
            }
            has_changed
        });
    }

    /// Replaces what this node knows of the nodes that are up.
    pub fn set_nodes(&self, view: &ClusterView) {
        let up = view.nodes().filter(|report| view.is_up(report.node));
        let nodes: BTreeSet<NodeRun> = up
            .map(|report| NodeRun {
                node: report.node,
                node_start: report.node_start,
            })
            .collect();
        self.0.nodes.send_if_modified(|current| {
            let has_changed = *current != nodes;
            *current = nodes;
            has_changed
        });
    }

    /// Commits the events, those of one shard together and in their order. If the result is empty,
    /// a majority has synced all of them.
    pub async fn publish(
        &self,
        topic: &TopicKey,
        settings: &BrokerSettings,
        events: Vec<OutgoingEvent>,
    ) -> Vec<FailedPublish> {
        let random: u64 = if settings.is_spread {
            rand::random()
        } else {
            0
        };
        let now = clock::wall();

        let mut shards = BTreeMap::<u32, (Vec<usize>, Vec<EventRecord>)>::new();
        for (index, event) in events.into_iter().enumerate() {
            let (indexes, events) = shards
                .entry(choose_shard(topic, event.key.as_deref(), settings, random))
                .or_default();
            indexes.push(index);
            events.push(to_record(event, settings, now));
        }

        let commits = shards
            .into_iter()
            .map(|(number, (indexes, events))| async move {
                let outcome = self
                    .0
                    .publishes
                    .publish(&topic.shard(number), events, backlog_limit(settings))
                    .await;
                outcome.err().map(|error| FailedPublish { indexes, error })
            });
        join_all(commits).await.into_iter().flatten().collect()
    }

    /// Publishes idempotently: a retry with the same key stores only the events that are missing.
    /// See [`Self::publish`].
    pub async fn publish_once(
        &self,
        topic: &TopicKey,
        settings: &BrokerSettings,
        events: Vec<OutgoingEvent>,
        key: &IdempotencyKey,
    ) -> Vec<FailedPublish> {
        let failures = keyed::publish(&self.0.actors, topic, settings, events, key).await;
        failures
            .into_iter()
            .map(|(indexes, error)| FailedPublish { indexes, error })
            .collect()
    }

    /// Records that a consumer group runs. From then on, the topic keeps its events for the group.
    /// `run` identifies this start of this node. The name of the topic may end with `*`.
    ///
    /// # Errors
    ///
    /// The component has too many groups, or the owner of the first partition has not committed the
    /// record. A retry is harmless.
    pub async fn register(
        &self,
        topic: &TopicKey,
        group: &str,
        settings: GroupSettings,
        run: NodeRun,
    ) -> Result<(), Error> {
        let mut ops = vec![settings.register_op(&topic.name, group, run, clock::wall())];
        if !settings.is_ephemeral
            && let Some(target) = settings.actor_target
        {
            ops.push(TopicOp::ShareStart {
                topic: topic.name.to_string(),
                group: group.to_owned(),
                target,
            });
        }
        self.0.change_registry_batch(topic, ops).await
    }

    /// Undoes [`Self::register`]. Each shard removes the group's cursor later, unless the group
    /// runs by then.
    ///
    /// # Errors
    ///
    /// The owner of the first partition has not committed the change. A retry is harmless.
    pub async fn unregister(&self, topic: &TopicKey, group: &str) -> Result<(), Error> {
        let op = TopicOp::Unregister {
            topic: topic.name.to_string(),
            group: group.to_owned(),
        };
        self.0.change_registry(topic, op).await
    }

    /// Ends the ephemeral groups of these offers, because this node stops. It takes a second at
    /// most.
    pub async fn end_ephemeral_groups(&self, offers: &[SubscriberOffer]) {
        ephemeral::end_local_groups(&self.0, offers).await;
    }

    /// Returns the groups of all topics of this topic's component.
    ///
    /// # Errors
    ///
    /// The owner of the first partition does not respond.
    pub async fn registered_groups(&self, topic: &TopicKey) -> Result<Vec<GroupRecord>, Error> {
        Ok(self.0.component_registry(topic).await?.records.clone())
    }
}

/// Queries and edits for operators.
impl Broker {
    /// Fetches the topics of the cluster, from the owners of all partitions.
    ///
    /// # Errors
    ///
    /// An owner does not respond.
    pub async fn topics(&self, filter: TopicFilter) -> Result<TopicList, Error> {
        self.alias_rows().topics(filter).await
    }

    /// Returns a page of a topic's stored events, or of the parked events of `parked_group`.
    ///
    /// # Errors
    ///
    /// An owner does not respond.
    pub async fn events(
        &self,
        topic: &TopicKey,
        selection: operators::EventSelection<'_>,
        after: Option<EventAddress>,
        limit: usize,
    ) -> Result<EventPage, Error> {
        operators::events(&self.0, topic, selection, after, limit).await
    }

    /// Returns a page of the delayed events of a topic, by due time.
    ///
    /// # Errors
    ///
    /// An owner does not respond.
    pub async fn delayed_events(
        &self,
        topic: &TopicKey,
        after: Option<DelayedAddress>,
        limit: usize,
    ) -> Result<EventPage, Error> {
        operators::delayed_events(&self.0, topic, after, limit).await
    }

    /// Returns one delayed event, or `None` if it does not exist or has been released.
    ///
    /// # Errors
    ///
    /// Its owner does not respond.
    pub async fn delayed_event(
        &self,
        topic: &TopicKey,
        event: DelayedAddress,
    ) -> Result<Option<EventContent>, Error> {
        operators::delayed_event(&self.0, topic, event).await
    }

    /// Returns one stored event, or one parked event of `parked_group`, if it exists.
    ///
    /// # Errors
    ///
    /// Its owner does not respond.
    pub async fn event(
        &self,
        topic: &TopicKey,
        parked_group: Option<&str>,
        event: EventAddress,
    ) -> Result<Option<EventContent>, Error> {
        operators::event(&self.0, topic, parked_group, event).await
    }

    /// Changes a topic, one shard after another.
    ///
    /// # Errors
    ///
    /// [`Error::Invalid`] if a group cannot be removed. Otherwise an owner has failed, and some
    /// shards may be changed.
    pub async fn change(&self, topic: &TopicKey, edit: TopicEdit) -> Result<TopicChange, Error> {
        operators::change(&self.0, topic, edit).await
    }

    /// Moves a consumer group, one shard after another.
    ///
    /// # Errors
    ///
    /// An owner has failed, and the group may have moved in some shards.
    pub async fn seek(&self, topic: &TopicKey, seek: GroupSeek) -> Result<SeekCounts, Error> {
        operators::seek(&self.0, topic, seek).await
    }

    /// Returns the statistics of the shards that this node owns, about a second old. A shard that
    /// has been empty for a minute is left out. After 500 topics, the others of a component count
    /// as its topic `_`.
    pub fn owned_topics(&self) -> TopicList {
        let lines: Vec<_> = self
            .0
            .shard_stats
            .lock()
            .values()
            .map(|shard| shard.line.clone())
            .collect();
        let directory = self.0.directory.borrow().clone();
        stats::sum_for_metrics(lines, &directory, MAX_METRIC_TOPICS)
    }

    /// Returns the statistics of this node's shards in which events wait or are parked, and the
    /// groups without a subscriber whose events have waited there for long.
    pub(crate) fn backlogs(&self) -> (TopicList, Vec<Problem>) {
        let shards: Vec<_> = {
            let all = self.0.shard_stats.lock();
            all.values()
                .filter(|shard| shard.has_backlog)
                .cloned()
                .collect()
        };
        let directory = self.0.directory.borrow().clone();

        let absent = stats::absent_groups(&shards, &directory, clock::wall());
        let lines = shards.into_iter().map(|shard| shard.line);
        (stats::sum_by_topic(lines, &directory), absent)
    }

    /// Returns the counters for the shards of this node.
    pub fn counts(&self) -> BrokerCounts {
        *self.0.counts.lock()
    }
}
