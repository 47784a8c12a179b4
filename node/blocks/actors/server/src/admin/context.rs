//! The parts of the node that the cluster API uses for actors.

use std::sync::Arc;

use callboard_cluster_core::view::ClusterView;
use callboard_network::queries::NodeQueryClient;
use tokio::sync::watch;

use crate::Actors;
use crate::api::ActorApi;

/// The context of the cluster API's handlers for actors, reminders and jobs. Clones share it.
#[derive(Clone)]
pub struct ActorAdmin {
    pub(super) actors: Actors,
    /// Runs the calls of operators, under the same policies as those of apps.
    pub(super) api: ActorApi,
    pub(super) queries: NodeQueryClient,
    pub(super) view: watch::Receiver<Arc<ClusterView>>,
}

impl ActorAdmin {
    /// Creates the context. `view` comes from gossip, and says which actor types have a host.
    pub fn new(
        api: ActorApi,
        queries: NodeQueryClient,
        view: watch::Receiver<Arc<ClusterView>>,
    ) -> Self {
        Self {
            actors: api.actors.clone(),
            api,
            queries,
            view,
        }
    }
}
