//! The parts of the node that the jobs API uses.

use callboard_handler::HandlerContext;

use crate::Actors;

/// Dapr's jobs API on one node. Clones share it.
#[derive(Clone)]
pub struct JobApi {
    pub(super) node: HandlerContext,
    pub(super) actors: Actors,
}

impl JobApi {
    /// Creates the API for the jobs of this node's app.
    pub fn new(node: HandlerContext, actors: Actors) -> Self {
        Self { node, actors }
    }
}
