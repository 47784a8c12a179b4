//! The parts of the node that API handlers use. Created once when the node starts.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use callboard_actors::Actors;
use callboard_app::AppChannel;
use callboard_base::tasks::{ShutdownSignal, Tasks};
use callboard_bindings::OutputBindings;
use callboard_cluster::ClusterMember;
use callboard_cluster::shared_store::SharedStore;
use callboard_config::Config;
use callboard_ingress_server::Ingress;
use callboard_os::listeners::BoundPorts;
use callboard_pubsub_server::subscriber::Subscriber;
use callboard_resources::LiveResources;
use callboard_telemetry::metrics::components::ComponentCalls;
use callboard_telemetry::metrics::publishes::PublishCounts;
use parking_lot::RwLock;
use tokio::sync::watch;

use super::http::console::LoginTickets;
use super::operations::configuration::ConfigurationSubscriptions;

/// A node that is a member of its cluster. All handlers and the node's own tasks share one.
pub struct NodeContext {
    /// The settings from flags and environment. They do not change while the node runs.
    pub config: Arc<Config>,
    /// The router of actor calls, state, reminders and timers.
    pub actors: Actors,
    /// The subscriptions of the node's app to topics.
    pub subscriber: Subscriber,
    /// The node in its cluster, with everything that its start has opened.
    pub cluster: ClusterMember,
    /// The ports that the node has bound. They may differ from the preferred ones in `config`.
    pub ports: BoundPorts,
    /// The store that the node shares with others on this machine. `None`: it has its own store.
    pub shared: Option<SharedStore>,
    /// Components, policies and the Configuration. They change when their files do.
    pub resources: Arc<LiveResources>,
    /// The pairs that callers have added to the node's metadata.
    pub(crate) extended: RwLock<BTreeMap<String, String>>,
    /// Set by the code that starts and stops the node. Health checks and handlers read it.
    pub phase: watch::Sender<NodePhase>,
    /// The open subscriptions of apps to configuration items.
    pub subscriptions: ConfigurationSubscriptions,
    /// Counts the calls of components, for Dapr's metrics.
    pub(crate) components: ComponentCalls,
    /// Counts the publishes, for Dapr's metrics.
    pub(crate) publishes: PublishCounts,
    /// The links that log in to the console.
    pub(crate) login_tickets: LoginTickets,
    /// The output bindings. Set when the servers start.
    pub bindings: OnceLock<Arc<OutputBindings>>,
    /// The HTTP ingress. Set when the servers start.
    pub ingress: OnceLock<Arc<Ingress>>,
}

impl NodeContext {
    /// Begins in [`NodePhase::Starting`], without an ingress.
    pub fn new(
        cluster: ClusterMember,
        shared: Option<SharedStore>,
        resources: Arc<LiveResources>,
        ports: BoundPorts,
    ) -> Self {
        let (config, actors) = (cluster.joined.local.config.clone(), cluster.actors.clone());
        let (extended, phase) = (RwLock::default(), watch::Sender::new(NodePhase::Starting));
        let (subscriptions, ingress) = (ConfigurationSubscriptions::default(), OnceLock::new());
        let components = ComponentCalls::new(&config.metrics, &config.namespace);
        let publishes = PublishCounts::new(&config.metrics, &config.namespace);
        Self {
            config,
            actors,
            subscriber: cluster.subscriber.clone(),
            cluster,
            ports,
            shared,
            resources,
            extended,
            phase,
            subscriptions,
            components,
            publishes,
            login_tickets: LoginTickets::default(),
            bindings: OnceLock::new(),
            ingress,
        }
    }

    /// The connection to the user's app. A node without an app has one, too.
    pub fn app(&self) -> &AppChannel {
        &self.cluster.app
    }

    /// Spawns tasks that the node waits for when it stops.
    pub fn tasks(&self) -> &Tasks {
        self.cluster.joined.tasks()
    }

    /// Cancelled when the process must stop: by a signal, by the API, or by the end of its app.
    pub fn shutdown(&self) -> &ShutdownSignal {
        &self.cluster.joined.local.process.shutdown
    }
}

/// The phase of the node between its start and its end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum NodePhase {
    /// The listeners are open, and the node opens its partitions.
    Starting,
    /// Apps can use the API: `healthz/outbound` answers 204. This does not depend on this node's app.
    Outbound,
    /// The app, if there is one, has answered and its types are hosted: `healthz` answers 204.
    Ready,
    /// The node is stopping. It finishes running requests and accepts no new ones.
    Draining,
}
