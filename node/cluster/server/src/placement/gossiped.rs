//! What gossip says about the nodes, as far as placement depends on it. Each result may be out of
//! date.

use std::sync::Arc;

use callboard_base::clock;
use callboard_cluster_core::placement::LivenessTracker;
use callboard_cluster_core::view::{ClusterView, NodePresence, NodeReport};
use callboard_machine::meta::MetaState;
use callboard_types::NodeId;
use tokio::sync::watch;

/// The state of the nodes according to gossip. Each call reads the latest view.
#[derive(Clone)]
pub struct GossipedNodes {
    /// This node. It counts as live, whatever the view says.
    pub local_node: NodeId,
    pub view: watch::Receiver<Arc<ClusterView>>,
}

impl GossipedNodes {
    /// Whether the node is being drained or removed, or is stopping.
    pub fn is_leaving(&self, node: NodeId, state: &MetaState) -> bool {
        state.nodes.get(&node).is_some_and(|record| record.leaving) || self.is_stopping(node)
    }

    /// Whether gossip says that the node is stopping, for good or for a restart.
    pub fn is_stopping(&self, node: NodeId) -> bool {
        let is_leaving = |report: &Arc<NodeReport>| report.presence == NodePresence::Leaving;
        self.view.borrow().node(node).is_some_and(is_leaving)
    }

    pub fn is_disk_short(&self, node: NodeId) -> bool {
        self.view
            .borrow()
            .node(node)
            .is_some_and(|report| report.disk_short)
    }

    pub fn is_disk_slow(&self, node: NodeId) -> bool {
        self.view
            .borrow()
            .node(node)
            .is_some_and(|report| report.disk_slow)
    }

    pub fn is_corrupt(&self, node: NodeId) -> bool {
        self.view
            .borrow()
            .node(node)
            .is_some_and(|report| report.data_corrupt)
    }

    /// Records in `nodes` which registered nodes are currently live.
    pub fn observe(&self, nodes: &mut LivenessTracker, state: &MetaState) {
        nodes.observe(clock::monotonic(), state.nodes.keys().copied(), |node| {
            self.is_live(node)
        });
    }

    pub fn is_live(&self, node: NodeId) -> bool {
        node == self.local_node || self.view.borrow().is_up(node)
    }
}
