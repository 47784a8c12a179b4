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
}

impl BrokerContext {
    /// Reads the groups of all topics of this topic's component. The read is linearizable.
    pub async fn registry(&self, topic: &TopicKey) -> Result<Vec<GroupRecord>, Error> {
        let storage_key = registry_shard(topic).storage_key();
        let Some(row) = Box::pin(self.actors.state(&storage_key, GROUPS_KEY)).await? else {
            return Ok(Vec::new());
        };

        let records = Vec::<GroupRecord>::from_row(&row.value);
        records.ok_or_else(|| {
            Error::Invalid(format!(
                "cannot read the consumer groups of {}",
                topic.pubsub
            ))
        })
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
