//! The parts of the node that the handlers of the secrets API use.

use std::sync::Arc;

use callboard_handler::HandlerContext;

use crate::metrics::ComponentCalls;

/// The secrets API of a node. Clones share it.
#[derive(Clone)]
pub struct SecretApi {
    pub(super) node: HandlerContext,
    pub(super) component_metrics: Arc<ComponentCalls>,
}

impl SecretApi {
    /// Creates the API. It counts its operations in `component_metrics`.
    pub fn new(node: HandlerContext, component_metrics: Arc<ComponentCalls>) -> Self {
        Self {
            node,
            component_metrics,
        }
    }
}
