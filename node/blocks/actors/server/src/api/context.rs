//! The parts of the node that the actors API uses.

use std::sync::Arc;

use callboard_app::CallShares;
use callboard_handler::HandlerContext;
use callboard_network::queries::NodeQueryClient;
use http::HeaderValue;

use crate::Actors;

/// Dapr's actors API on one node. Clones share it.
#[derive(Clone)]
pub struct ActorApi {
    pub(super) node: HandlerContext,
    pub(crate) actors: Actors,
    /// Admits calls within the node's limit on concurrent calls.
    pub(super) calls: Arc<CallShares>,
    /// Reads the timers of other nodes.
    pub(super) queries: NodeQueryClient,
    /// The id and the namespace of this node's app as header values, if they are valid ones.
    pub(super) app_id_header: Option<HeaderValue>,
    pub(super) namespace_header: Option<HeaderValue>,
}

impl ActorApi {
    /// Creates the API. `calls` must be the same as for service invocation, because both kinds of
    /// calls count against one limit.
    pub fn new(
        node: HandlerContext,
        actors: Actors,
        calls: Arc<CallShares>,
        queries: NodeQueryClient,
    ) -> Self {
        Self {
            app_id_header: HeaderValue::from_bytes(node.config.app_id.as_bytes()).ok(),
            namespace_header: HeaderValue::from_bytes(node.config.namespace.as_bytes()).ok(),
            node,
            actors,
            calls,
            queries,
        }
    }
}
