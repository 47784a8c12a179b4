//! A snapshot of a node's knowledge of its cluster. The membership service publishes it, and other
//! components subscribe to it.

use std::collections::BTreeSet;
use std::sync::Arc;

use callboard_cluster_core::placement::PlacementTable;
use callboard_cluster_core::view::ClusterView;
use callboard_machine::meta::MetaState;
use callboard_types::NodeId;
use tokio::sync::watch;

/// A receiver that gets a snapshot after each change of gossip or of the meta state, and five times
/// a second. `None` before the first one.
pub type ClusterUpdates = watch::Receiver<Option<Arc<KnownCluster>>>;

/// The gossip view and the meta state at one moment.
///
/// The links already have the addresses of all nodes that are up in this view.
pub struct KnownCluster {
    /// The view from gossip.
    pub view: Arc<ClusterView>,
    /// What the meta group has committed, as far as this node has followed it.
    pub state: Arc<MetaState>,
    /// The placement table of `state`.
    pub table: PlacementTable,
    /// Nodes that gossip reports as up, but that this node fails to reach.
    pub cut_off: BTreeSet<NodeId>,
}
