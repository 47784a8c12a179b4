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
    pub(super) calls: Arc<CallShares>,
}

impl ActorApi {
    /// Creates the API. It shares `calls` with service invocation, because both have one limit.
    pub fn new(node: HandlerContext, actors: Actors, calls: Arc<CallShares>) -> Self {
        Self {
            node,
            actors,
            calls,
        }
    }
}
