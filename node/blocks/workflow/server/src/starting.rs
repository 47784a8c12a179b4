//! Assembles the workflows, in the two phases of a node's start: first the parts that other nodes
//! call, and once the node accepts links, those that need the cluster.

use std::sync::Arc;

use callboard_actors::Actors;
use callboard_network::block_context::BlockContext;
use callboard_network::gossip::GossipHandle;
use callboard_network::peer::PeerHandlers;
use callboard_network::queries::NodeQueryClient;
use callboard_resources::LiveResources;
use callboard_workflow_core::keys::WorkflowApp;

use crate::handle::Workflows;
use crate::results::RelayReceiver;
use crate::telemetry::InstanceTelemetry;
use crate::workers::{Workers, WorkersContext};

/// The workflows of a node that does not accept links yet.
pub struct StartingWorkflows<'a> {
    context: &'a BlockContext,
    resources: Arc<LiveResources>,
    workers: Workers,
    relays: RelayReceiver,
    telemetry: Arc<InstanceTelemetry>,
}

impl<'a> StartingWorkflows<'a> {
    /// Creates the parts that other nodes call.
    pub fn new(context: &'a BlockContext, resources: Arc<LiveResources>) -> Self {
        let config = &context.config;
        let app = WorkflowApp::new(&*config.namespace, &*config.app_id);
        let workers = Workers::new(WorkersContext {
            node: context.node,
            config: config.clone(),
            resources: resources.clone(),
            links: context.links.clone(),
            queries: Arc::default(),
            tasks: context.tasks.clone(),
        });

        Self {
            context,
            resources,
            workers,
            relays: RelayReceiver::default(),
            telemetry: InstanceTelemetry::new(app, &config.metrics),
        }
    }

    /// Adds the handlers for this node's workers, and for its app's access policies and telemetry.
    pub fn serve_peers(&self, handlers: PeerHandlers) -> PeerHandlers {
        let handlers = self.relays.serve_peers(self.workers.serve_peers(handlers));
        self.telemetry.serve_peers(handlers)
    }

    /// Tracks the cluster's workers, and runs the instances of the partitions that this node owns.
    pub fn start(
        self,
        gossip: &GossipHandle,
        queries: &NodeQueryClient,
        actors: Actors,
    ) -> Workflows {
        self.workers.start(gossip.clone(), queries.clone());
        let workflows = Workflows::new(
            actors,
            self.workers,
            queries.clone(),
            self.resources,
            self.telemetry,
            self.context.tasks.clone(),
        );
        self.relays.start(&workflows);
        workflows
    }
}
