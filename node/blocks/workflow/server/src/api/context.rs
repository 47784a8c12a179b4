//! The handles and counters that the handlers of workflows share.

use std::sync::Arc;

use callboard_actors::Actors;
use callboard_handler::HandlerContext;

use super::metrics::WorkflowOperationCounts;
use crate::handle::Workflows;

/// The workflow API of a node. Clones share it.
#[derive(Clone)]
pub struct WorkflowApi {
    pub(super) node: HandlerContext,
    pub(crate) actors: Actors,
    pub(crate) workflows: Workflows,
    pub(super) operation_counts: Arc<WorkflowOperationCounts>,
}

impl WorkflowApi {
    /// Creates the API for the app of `node`.
    pub fn new(node: HandlerContext, actors: Actors, workflows: Workflows) -> Self {
        let counts = WorkflowOperationCounts::new(&node.config.metrics, &node.config.namespace);
        Self {
            node,
            actors,
            workflows,
            operation_counts: Arc::new(counts),
        }
    }
}
