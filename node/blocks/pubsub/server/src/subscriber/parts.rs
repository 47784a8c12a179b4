//! The state that the handlers of all subscriptions of a node share.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use callboard_actors::Actors;
use callboard_app::AppChannel;
use callboard_base::problems::NodeProblems;
use callboard_base::tasks::Tasks;
use callboard_dapr::pubsub::component::PubsubComponent;
use callboard_http::server::OpenCounter;
use callboard_resources::LiveResources;
use callboard_types::TopicKey;
use tokio_util::sync::CancellationToken;

use super::isolation::IsolationGate;
use super::listing::ListRequests;
use super::metrics::DeliveryCounts;

/// The state that all handlers of a node share.
pub struct SubscriberParts {
    pub tasks: Tasks,
    pub app_id: String,
    pub namespace: String,
    pub problems: NodeProblems,
    pub app: AppChannel,
    pub actors: Actors,
    pub resources: Arc<LiveResources>,
    pub counts: DeliveryCounts,
    /// The deliveries whose responses a node waits for when it stops.
    pub in_flight: Arc<OpenCounter>,
    /// Cancelled when the node begins to stop, and takes no more events.
    pub draining: CancellationToken,
    /// Keeps events that may have crashed the app apart from all others.
    pub isolation: Arc<IsolationGate>,
    /// Requests to refresh the app's list, or `None` if the node does not fetch it.
    pub list_requests: Option<ListRequests>,
    /// The events of `pubsub.in-memory` that are gone although their subscription has not handled
    /// them.
    pub dropped_in_memory: AtomicU64,
}

impl SubscriberParts {
    /// Returns the key under which the cluster stores what the app calls `topic`.
    pub fn topic_key(&self, component: &PubsubComponent, topic: &str) -> TopicKey {
        TopicKey::new(
            self.namespace.as_str(),
            component.stored_name(),
            component.stored_topic(topic),
        )
    }
}
