//! The parts of the node that API handlers use. Created once when the node starts.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};

use callboard_actors::Actors;
use callboard_app::AppChannel;
use callboard_backup::NodeBackup;
use callboard_base::tasks::{ShutdownSignal, Tasks};
use callboard_cluster::ClusterMember;
use callboard_cluster::shared_store::SharedStore;
use callboard_config::Config;
use callboard_handler::{HandlerContext, NodePhase};
use callboard_ingress_server::Ingress;
use callboard_ingress_server::admin::ProxyQueryService;
use callboard_os::listeners::BoundPorts;
use callboard_pubsub_server::Pubsub;
use callboard_registry_server::ServiceRegistry;
use callboard_resources::LiveResources;
use callboard_workflow_server::Workflows;
use parking_lot::RwLock;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::logins::{ConsoleSessions, LoginTickets};

/// The building blocks that run on every node, including the node of the shared store.
pub struct BuildingBlocks {
    /// The connection to the node's app. A node without an app has one, too.
    pub app: AppChannel,
    /// The router of actor calls, state, reminders and timers.
    pub actors: Actors,
    /// The broker, and the subscriptions of the node's app.
    pub pubsub: Pubsub,
    /// The instances of workflows, and the workers at this node.
    pub workflows: Workflows,
    /// This node's part of the service registry.
    pub registry: Arc<ServiceRegistry>,
    /// This node's part in backups.
    pub backup: NodeBackup,
    /// Serves the queries of other nodes about this node's API proxies.
    pub proxy_queries: ProxyQueryService,
    /// Keeps the caches of API proxies in the partitions that this node owns.
    pub caches: Arc<callboard_ingress_server::CacheService>,
}

/// A node that is a member of its cluster. The node's own handlers and tasks share one.
pub struct NodeContext {
    /// The settings from flags and environment. They do not change while the node runs.
    pub config: Arc<Config>,
    /// The building blocks of this node.
    pub blocks: BuildingBlocks,
    /// The part of this context that the handlers of the blocks get.
    pub(crate) handler_context: HandlerContext,
    /// The node in its cluster: its store, its links, membership and placement.
    pub cluster: ClusterMember,
    /// The ports that the node has bound. They may differ from the preferred ones in `config`.
    pub ports: BoundPorts,
    /// The store that the node shares with others on this machine, or `None` if it has its own
    /// store.
    pub shared: Option<SharedStore>,
    /// The building blocks of the shared store's node. They live while this process holds the
    /// store.
    pub(crate) store_blocks: watch::Receiver<Weak<BuildingBlocks>>,
    /// Components, policies and the Configuration. They change when their files do.
    pub resources: Arc<LiveResources>,
    /// The pairs that callers have added to the node's metadata.
    pub(crate) extended_metadata: RwLock<BTreeMap<String, String>>,
    /// The lifecycle phase, set by the code that starts and stops the node. Health checks and
    /// handlers read it.
    pub phase: watch::Sender<NodePhase>,
    /// The links that log in to the console.
    pub(crate) login_tickets: LoginTickets,
    pub(crate) console_sessions: ConsoleSessions,
    /// The HTTP ingress. Set when the servers start.
    pub ingress: OnceLock<Arc<Ingress>>,
}

impl NodeContext {
    /// Creates a context in [`NodePhase::Starting`], without an ingress.
    pub fn new(
        cluster: ClusterMember,
        blocks: BuildingBlocks,
        shared: Option<SharedStore>,
        store_blocks: watch::Receiver<Weak<BuildingBlocks>>,
        resources: Arc<LiveResources>,
        ports: BoundPorts,
    ) -> Self {
        let config = cluster.joined.local.config.clone();
        let phase = watch::Sender::new(NodePhase::Starting);
        let handler_context = HandlerContext {
            config: config.clone(),
            resources: resources.clone(),
            app: blocks.app.clone(),
            tasks: cluster.joined.tasks().clone(),
            phase: phase.subscribe(),
            closing: CancellationToken::new(),
        };

        let console_sessions = ConsoleSessions::read(&cluster.joined.local.dir);
        Self {
            config,
            blocks,
            handler_context,
            cluster,
            ports,
            shared,
            store_blocks,
            resources,
            extended_metadata: RwLock::default(),
            phase,
            login_tickets: LoginTickets::default(),
            console_sessions,
            ingress: OnceLock::new(),
        }
    }

    /// The connection to the user's app. A node without an app has one, too.
    pub fn app(&self) -> &AppChannel {
        &self.blocks.app
    }

    /// Returns the spawner of the tasks that the node waits for when it stops.
    pub fn tasks(&self) -> &Tasks {
        self.cluster.joined.tasks()
    }

    /// Returns the signal that is cancelled when the process must stop: by a signal, by the API, or
    /// by the end of its app.
    pub fn shutdown(&self) -> &ShutdownSignal {
        &self.cluster.joined.local.process.shutdown
    }

    /// Ends the subscriptions of apps and refuses new ones, so that the servers can close.
    pub fn close_subscriptions(&self) {
        self.handler_context.closing.cancel();
    }
}
