//! The parts of the node that API handlers use. Created once when the node starts.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};

use callboard_actors::Actors;
use callboard_app::AppChannel;
use callboard_backup::capture::ClusterSource;
use callboard_backup::continuous_backup::ContinuousBackup;
use callboard_base::tasks::{ShutdownSignal, Tasks};
use callboard_bindings::OutputBindings;
use callboard_cluster::ClusterMember;
use callboard_cluster::shared_store::SharedStore;
use callboard_config::Config;
use callboard_ingress_server::Ingress;
use callboard_os::listeners::BoundPorts;
use callboard_pubsub_server::broker::Broker;
use callboard_pubsub_server::subscriber::Subscriber;
use callboard_registry_server::ServiceRegistry;
use callboard_resources::LiveResources;
use callboard_workflow_server::Workflows;
use parking_lot::RwLock;
use tokio::sync::watch;

use super::logins::LoginTickets;
use super::subscriptions::ConfigurationSubscriptions;
use crate::metrics::components::ComponentCalls;
use crate::metrics::publishes::PublishCounts;
use crate::metrics::workflows::WorkflowOperationCounts;
use crate::store_layouts::StoreLayouts;

/// The building blocks that run on every node, including the node of the shared store.
pub struct BuildingBlocks {
    /// The connection to the node's app. A node without an app has one, too.
    pub app: AppChannel,
    /// The router of actor calls, state, reminders and timers.
    pub actors: Actors,
    /// Publishes events, and delivers those of the partitions that this node owns.
    pub broker: Broker,
    /// The subscriptions of the node's app to topics.
    pub subscriber: Subscriber,
    /// The instances of workflows, and the workers at this node.
    pub workflows: Workflows,
    /// This node's part of the service registry.
    pub registry: Arc<ServiceRegistry>,
    /// The continuous backup, if the node has `--backup-to`.
    pub backup: Option<ContinuousBackup>,
    /// Reads the whole cluster for a backup.
    pub backup_source: ClusterSource,
}

/// A node that is a member of its cluster. All handlers and the node's own tasks share one.
pub struct NodeContext {
    /// The settings from flags and environment. They do not change while the node runs.
    pub config: Arc<Config>,
    app: AppChannel,
    /// The router of actor calls, state, reminders and timers.
    pub actors: Actors,
    /// Publishes events, and delivers those of the partitions that this node owns.
    pub broker: Broker,
    /// The subscriptions of the node's app to topics.
    pub subscriber: Subscriber,
    /// The instances of workflows, and the workers at this node.
    pub workflows: Workflows,
    /// This node's part of the service registry.
    pub registry: Arc<ServiceRegistry>,
    /// The continuous backup, if the node has `--backup-to`.
    pub backup: Option<ContinuousBackup>,
    /// Reads the whole cluster for a backup.
    pub backup_source: ClusterSource,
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
    /// The open subscriptions of apps to configuration items.
    pub subscriptions: ConfigurationSubscriptions,
    /// Whether the `partitionBy` of each state store fits its values.
    pub(crate) store_layouts: StoreLayouts,
    /// Counts the calls of components, for Dapr's metrics.
    pub(crate) components: ComponentCalls,
    /// Counts the publishes, for Dapr's metrics.
    pub(crate) publishes: PublishCounts,
    /// Counts the operations on workflows, for Dapr's metrics.
    pub(crate) workflow_operations: WorkflowOperationCounts,
    /// The links that log in to the console.
    pub(crate) login_tickets: LoginTickets,
    /// The output bindings. Set when the servers start.
    pub bindings: OnceLock<Arc<OutputBindings>>,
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
        let BuildingBlocks {
            app,
            actors,
            broker,
            subscriber,
            workflows,
            registry,
            backup,
            backup_source,
        } = blocks;

        let config = cluster.joined.local.config.clone();
        let components = ComponentCalls::new(&config.metrics, &config.namespace);
        let publishes = PublishCounts::new(&config.metrics, &config.namespace);
        let workflow_operations = WorkflowOperationCounts::new(&config.metrics, &config.namespace);

        Self {
            config,
            app,
            actors,
            broker,
            subscriber,
            workflows,
            registry,
            backup,
            backup_source,
            cluster,
            ports,
            shared,
            store_blocks,
            resources,
            extended_metadata: RwLock::default(),
            phase: watch::Sender::new(NodePhase::Starting),
            subscriptions: ConfigurationSubscriptions::default(),
            store_layouts: StoreLayouts::default(),
            components,
            publishes,
            workflow_operations,
            login_tickets: LoginTickets::default(),
            bindings: OnceLock::new(),
            ingress: OnceLock::new(),
        }
    }

    /// The connection to the user's app. A node without an app has one, too.
    pub fn app(&self) -> &AppChannel {
        &self.app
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
}

/// The phase of the node between its start and its end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum NodePhase {
    /// The listeners are open, and the node opens its partitions.
    Starting,
    /// Apps can use the API: `healthz/outbound` returns 204. This does not depend on this node's
    /// app.
    Outbound,
    /// The app, if there is one, has responded and its types are hosted: `healthz` returns 204.
    Ready,
    /// The node is stopping. It finishes running requests and accepts no new ones.
    Draining,
}
