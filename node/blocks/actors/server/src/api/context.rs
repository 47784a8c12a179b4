//! The parts of the node that the actors API uses.

use std::sync::Arc;

use callboard_app::CallShares;
use callboard_handler::HandlerContext;

use crate::Actors;

/// Dapr's actors API on one node. Clones share it.
#[derive(Clone)]
pub struct ActorApi {
    pub(super) node: HandlerContext,
    pub(crate) actors: Actors,
    /// Admits calls within the node's limit on concurrent calls.
    pub(super) calls: Arc<CallShares>,
}

impl ActorApi {
    /// Creates the API. `calls` must be the same as for service invocation, because both kinds of
    /// calls count against one limit.
    pub fn new(node: HandlerContext, actors: Actors, calls: Arc<CallShares>) -> Self {
        Self {
            node,
            actors,
            calls,
        }
    }
}
