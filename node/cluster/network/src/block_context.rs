//! What a building block gets from its node, so that it needs no access to the cluster's server.

use std::sync::Arc;

use callboard_base::tasks::Tasks;
use callboard_config::Config;
use callboard_raft::Groups;
use callboard_types::{ClusterId, NodeId};

use crate::meta::MetaClient;
use crate::node_client::NodeClient;

/// The handles of a node that has joined its cluster. They exist before it accepts links.
pub struct BlockContext {
    /// This node.
    pub node: NodeId,
    /// The cluster of this node.
    pub cluster: ClusterId,
    /// The recovery generation with which this node has started.
    pub recovery_generation: u64,
    /// The settings from flags and environment.
    pub config: Arc<Config>,
    /// The Raft groups of which this node has a replica.
    pub groups: Groups,
    /// Reads the state of the meta group, and sends commands to its leader.
    pub meta: MetaClient,
    /// The client for requests to all nodes, including this one.
    pub links: Arc<dyn NodeClient>,
    /// Spawns tasks that end before the node's store closes.
    pub tasks: Tasks,
}
