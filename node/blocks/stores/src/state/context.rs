//! The parts of the node that the handlers of the state API use.

use std::sync::Arc;

use callboard_actors::Actors;
use callboard_handler::HandlerContext;
use callboard_pubsub_server::api::PubsubApi;

use super::layouts::{StoreKeyUses, StoreLayouts};
use crate::metrics::ComponentCalls;

/// The state API of a node. Clones share it.
#[derive(Clone)]
pub struct StateApi {
    pub(crate) node: HandlerContext,
    /// Routes reads and writes to the owner of the partition that has their keys.
    pub(crate) actors: Actors,
    /// Builds the events that a transaction publishes through Dapr's outbox.
    pub(super) pubsub: PubsubApi,
    pub(crate) component_metrics: Arc<ComponentCalls>,
    /// Whether the `partitionBy` of each store fits its values.
    pub(super) layouts: Arc<StoreLayouts>,
    /// Whether each store ignores `partitionKey`.
    pub(super) key_uses: Arc<StoreKeyUses>,
}

impl StateApi {
    /// Creates the API. It counts its operations in `component_metrics`, and registers those
    /// metrics.
    pub fn new(
        node: HandlerContext,
        actors: Actors,
        pubsub: PubsubApi,
        component_metrics: Arc<ComponentCalls>,
    ) -> Self {
        Self {
            node,
            actors,
            pubsub,
            component_metrics,
            layouts: Arc::default(),
            key_uses: Arc::default(),
        }
    }
}
