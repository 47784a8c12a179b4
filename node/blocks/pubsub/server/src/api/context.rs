//! The handles and counters that the handlers of pub/sub share.

use std::sync::Arc;

use callboard_actors::Actors;
use callboard_handler::HandlerContext;
use prometheus::proto::MetricFamily;

use super::publish_counts::PublishCounts;
use super::topic_metrics::topic_metrics;
use crate::broker::Broker;
use crate::subscriber::Subscriber;

/// The pub/sub API of a node. Clones share it.
#[derive(Clone)]
pub struct PubsubApi {
    pub(super) node: HandlerContext,
    pub(crate) actors: Actors,
    pub(crate) broker: Broker,
    pub(super) subscriber: Subscriber,
    pub(super) publishes: Arc<PublishCounts>,
}

impl PubsubApi {
    /// Creates the API for the app of `node`.
    pub fn new(
        node: HandlerContext,
        actors: Actors,
        broker: Broker,
        subscriber: Subscriber,
    ) -> Self {
        let publishes = PublishCounts::new(&node.config.metrics, &node.config.namespace);
        Self {
            node,
            actors,
            broker,
            subscriber,
            publishes: Arc::new(publishes),
        }
    }

    /// Returns the metrics of the topic shards that `broker` owns.
    ///
    /// While this process runs the store that the nodes of its machine share, `broker` is that of
    /// the store's node.
    pub fn computed_metrics(&self, broker: &Broker) -> Vec<MetricFamily> {
        topic_metrics(broker, self.subscriber.dropped_in_memory())
    }
}
