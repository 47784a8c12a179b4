//! The parts of the node that the registry depends on, and its shared timeouts.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use callboard_base::tasks::Tasks;
use callboard_cluster_core::meta_peers;
use callboard_cluster_core::view::ClusterView;
use callboard_config::AccountsConfig;
use callboard_machine::meta::PartitionRecord;
use callboard_network::meta::MetaClient;
use callboard_network::node_client::NodeClient;
use callboard_os::disk_space::DiskMonitor;
use callboard_raft::Groups;
use callboard_registry_core::SidecarCaller;
use callboard_registry_core::enrolled::EnrolledCaller;
use callboard_types::{GatewayRole, NodeId, PartitionId};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// How long a request waits for a leader, for a replica, or for rows.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);
/// The delay between two attempts to reach another node.
pub const ATTEMPT_DELAY: Duration = Duration::from_millis(50);
/// The delay before this node retries one of its own requests.
pub const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Which clients a port serves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RegistryAudience {
    /// The app of this node. Every request counts as the app's unless it has an operator's token.
    OwnApp,
    /// Programs without a sidecar. Only accounts limit them.
    Clients,
}

/// The parts of the node that the registry uses.
pub struct RegistryContext {
    /// This node.
    pub node: NodeId,
    /// How often the cluster was recovered. A copy of the rows from another generation is not used.
    pub recovery_generation: u64,
    /// The Raft groups of this node. The registry's is among them if the node has a replica.
    pub groups: Groups,
    /// The meta group's client, whose placement table lists the nodes with replicas.
    pub meta: MetaClient,
    /// Sends requests to other nodes.
    pub links: Arc<dyn NodeClient>,
    /// Which nodes are up. It is set when gossip has started.
    pub view: OnceLock<watch::Receiver<Arc<ClusterView>>>,
    /// The node's tasks. The registry runs until they stop.
    pub tasks: Tasks,
    /// Cancelled when the node begins to stop.
    pub shutdown: CancellationToken,
    /// Whether this node switches accounts on or off when it starts.
    pub accounts: AccountsConfig,
    /// How full the disks are. The leader refuses new rows if they are nearly full.
    pub disk: DiskMonitor,
    /// How many trusted proxies are in front of this node.
    pub trusted_proxies: usize,
    /// Whether this node calls registered instances, for their contracts and their health.
    pub calls_instances: bool,
    /// Whether clients of this node read the configuration values of the domain `default` without
    /// an account.
    pub is_configuration_open: bool,
    /// The app of this node.
    pub app: SidecarCaller,
    /// Whether this node has `--name-owners`, which applies even before the cluster has committed
    /// the node's record.
    pub wants_name_owners: bool,
    /// The role of this node if it is an enrolled gateway, and `None` for a full member.
    pub enrolled_role: Option<GatewayRole>,
}

impl RegistryContext {
    /// Returns the nodes that gossip considers down.
    pub(crate) fn down_nodes(&self) -> BTreeSet<NodeId> {
        let Some(view) = self.view.get().map(|view| view.borrow().clone()) else {
            return BTreeSet::new();
        };
        let nodes = view.nodes().map(|report| report.node);
        nodes.filter(|node| !view.is_up(*node)).collect()
    }

    /// Whether names have owners for this node. For an enrolled gateway they always have.
    pub(crate) fn has_name_owners(&self) -> bool {
        self.wants_name_owners
            || self.enrolled_role.is_some()
            || self.meta.state().has_name_owners()
    }

    /// Returns this node as the replicas see it, if it is an enrolled gateway.
    pub(crate) fn enrolled_caller(&self) -> Option<EnrolledCaller> {
        self.enrolled_role.map(|role| EnrolledCaller {
            node: self.node,
            role,
            app: self.app.clone(),
        })
    }

    /// Returns the domain to which this node's app and ingress are confined, or `None` if they use
    /// that of `--registry-scope`.
    pub(crate) fn confined_domain(&self) -> Option<&str> {
        self.has_name_owners().then_some(&self.app.namespace)
    }

    /// Picks another node that may have a replica of the registry. Successive attempts cycle
    /// through all of them.
    pub(crate) fn replica_node(&self, attempt: usize) -> Option<NodeId> {
        let state = self.meta.state();
        let placement = state.partitions.get(&PartitionId::REGISTRY);
        let candidates: Vec<NodeId> = placement
            .into_iter()
            .flat_map(PartitionRecord::possible_replicas)
            .map(|placed| placed.node)
            .collect();
        meta_peers::next_leader_candidate(candidates, self.node, attempt)
    }
}
