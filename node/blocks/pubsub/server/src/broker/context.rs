//! The state that the broker shares among all topic shards of a node, and access to the *registry*:
//! the row that lists a component's consumer groups.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use callboard_actors::{Actors, Error};
use callboard_base::clock;
use callboard_base::tasks::Tasks;
use callboard_machine::partition::ActorOp;
use callboard_machine::partition::topic::{GROUPS_KEY, GroupRecord, NodeRun, TopicOp, TopicRow};
use callboard_pubsub_core::shard::directory::SubscriberDirectory;
use callboard_types::{Epoch, NodeId, ShardKey, TopicKey};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::batcher::PublishBatcher;
use super::delivery::DeliveryLinks;
use super::outliers::SubscriberOutliers;
use super::stats::ShardStats;

use std::collections::VecDeque;

use bytes::Bytes;
use callboard_machine::partition::StateValue;
use callboard_pubsub_core::topic_index::TopicIndex;

/// How many registries a node keeps in decoded form.
const MAX_DECODED_REGISTRIES: usize = 8;

/// Counters for the shards of this node, since its start.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct BrokerCounts {
    /// Events that went to a dead letter topic.
    pub dead_letters: u64,
    /// Events that were parked.
    pub parked: u64,
    /// Events that are gone although a group has not handled them.
    pub dropped: u64,
}

pub(super) struct BrokerContext {
    pub node: NodeId,
    pub actors: Actors,
    pub tasks: Tasks,
    pub publishes: Arc<PublishBatcher<Actors>>,
    pub deliveries: DeliveryLinks,
    pub outliers: SubscriberOutliers,
    pub directory: watch::Sender<Arc<SubscriberDirectory>>,
    /// The nodes that are up.
    pub nodes: watch::Sender<BTreeSet<NodeRun>>,
    /// Changes when a seek has moved a group in a shard of this node.
    pub seeks: watch::Sender<()>,
    pub counts: Mutex<BrokerCounts>,
    /// The statistics of each shard that has a task. The epoch is in the key because the task of an
    /// earlier epoch may end after that of the next one has begun.
    pub shard_stats: Mutex<BTreeMap<(ShardKey, Epoch), ShardStats>>,
    /// The registries that were read last, the latest first.
    pub registries: Mutex<VecDeque<Arc<ComponentRegistry>>>,
}

/// The consumer groups of all topics of a component.
#[derive(Default)]
pub(super) struct ComponentRegistry {
    row: Bytes,
    pub records: Vec<GroupRecord>,
    by_topic: TopicIndex,
}

impl ComponentRegistry {
    /// Returns the groups that get the events of this topic.
    pub fn for_topic(&self, topic: &str) -> Vec<GroupRecord> {
        let positions = self.by_topic.candidates(topic).into_iter();
        let records = positions.map(|position| &self.records[position]);
        records
            .filter(|record| record.covers(topic))
            .cloned()
            .collect()
    }
}

impl BrokerContext {
    /// Reads the groups of this topic. The read is linearizable.
    pub async fn registry(&self, topic: &TopicKey) -> Result<Vec<GroupRecord>, Error> {
        Ok(self.component_registry(topic).await?.for_topic(&topic.name))
    }

    /// Reads the groups of all topics of this topic's component. The read is linearizable.
    pub async fn component_registry(
        &self,
        topic: &TopicKey,
    ) -> Result<Arc<ComponentRegistry>, Error> {
        let storage_key = registry_shard(topic).storage_key();
        let Some(StateValue { value: row, .. }) =
            Box::pin(self.actors.state(&storage_key, GROUPS_KEY)).await?
        else {
            return Ok(Arc::default());
        };

        // Each upkeep of a shard reads the row, and it rarely changes.
        let mut registries = self.registries.lock();
        if let Some(known) = registries.iter().find(|known| known.row == row) {
            return Ok(known.clone());
        }

        let records = Vec::<GroupRecord>::from_row(&row).ok_or_else(|| {
            Error::Invalid(format!(
                "cannot read the consumer groups of {}",
                topic.pubsub
            ))
        })?;
        let registry = Arc::new(ComponentRegistry {
            by_topic: TopicIndex::new(records.iter().map(|record| record.topic.as_str())),
            records,
            row,
        });
        registries.push_front(registry.clone());
        registries.truncate(MAX_DECODED_REGISTRIES);
        Ok(registry)
    }

    /// Commits a `Register` or an `Unregister` for this topic's component.
    pub async fn change_registry(&self, topic: &TopicKey, op: TopicOp) -> Result<(), Error> {
        self.change_registry_batch(topic, vec![op]).await
    }

    /// Commits several such operations as one command.
    pub async fn change_registry_batch(
        &self,
        topic: &TopicKey,
        ops: Vec<TopicOp>,
    ) -> Result<(), Error> {
        let shard = registry_shard(topic);
        let ops: Vec<ActorOp> = ops
            .into_iter()
            .map(|op| ActorOp::Topic {
                shard: shard.clone(),
                op,
            })
            .collect();
        Box::pin(self.actors.write(&shard.storage_key(), ops, clock::wall())).await
    }
}

fn registry_shard(topic: &TopicKey) -> ShardKey {
    ShardKey::for_groups(topic.namespace.clone(), topic.pubsub.clone())
}
