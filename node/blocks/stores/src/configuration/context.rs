//! The parts of the node that the handlers of the configuration API use.

use std::sync::Arc;

use callboard_handler::HandlerContext;
use callboard_network::queries::NodeQueryClient;

use super::subscriptions::ConfigurationSubscriptions;
use crate::state::StateApi;

/// The configuration API of a node. Clones share it.
#[derive(Clone)]
pub struct ConfigurationApi {
    pub(super) node: HandlerContext,
    pub(super) state: StateApi,
    pub(super) queries: NodeQueryClient,
    pub(super) subscriptions: Arc<ConfigurationSubscriptions>,
}

impl ConfigurationApi {
    /// Creates the API. It reads items through `state`, and finds other stores with `queries`.
    pub fn new(state: StateApi, queries: NodeQueryClient) -> Self {
        let node = state.node.clone();
        let subscriptions = Arc::new(ConfigurationSubscriptions::new(node.closing.clone()));

        Self {
            node,
            state,
            queries,
            subscriptions,
        }
    }
}
