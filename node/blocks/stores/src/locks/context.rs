//! The parts of the node that the handlers of the lock API use.

use callboard_actors::Actors;
use callboard_handler::HandlerContext;

/// The lock API of a node. Clones share it.
#[derive(Clone)]
pub struct LockApi {
    pub(super) node: HandlerContext,
    pub(super) actors: Actors,
}

impl LockApi {
    /// Creates the API. It reads and writes locks through `actors`.
    pub fn new(node: HandlerContext, actors: Actors) -> Self {
        Self { node, actors }
    }
}
