//! The settings of gossip, and its timing.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use callboard_types::NodeId;
use parking_lot::Mutex;

use super::admitted::RegisteredNodes;
use super::hearing::UdpReachability;
use super::wire::ClusterKeys;
use crate::foreign::ForeignContacts;
use crate::peer::PeerReach;

/// This node's identity and settings in gossip.
#[derive(Debug, Clone)]
pub struct MembershipConfig {
    /// The cluster's name. Nodes with different names ignore each other.
    pub cluster: String,
    /// This node's id, the same in all its starts.
    pub node: NodeId,
    /// The start number: the wall clock at the node's start, in microseconds. It is higher than at
    /// an earlier start unless the clock was set back since.
    pub node_start: u64,
    /// The address to which other nodes send gossip. Not a wildcard address.
    pub advertise: SocketAddr,
    /// The keys that sign and verify datagrams.
    pub keys: ClusterKeys,
    /// Collects the senders of gossip that has this cluster's name but is signed with different
    /// keys.
    pub foreign: ForeignContacts,
    /// The links that carry gossip where UDP is blocked.
    pub links: Option<PeerReach>,
    pub(super) udp_reachability: Arc<Mutex<UdpReachability>>,
    pub(super) registered: RegisteredNodes,
    pub(crate) tuning: GossipTuning,
}

impl MembershipConfig {
    /// Creates settings with the default timing: a round of gossip every 200 ms.
    pub fn new(
        cluster: &str,
        keys: ClusterKeys,
        node: NodeId,
        node_start: u64,
        advertise: SocketAddr,
    ) -> Self {
        Self {
            cluster: cluster.to_owned(),
            node,
            node_start,
            advertise,
            keys,
            foreign: ForeignContacts::default(),
            links: None,
            udp_reachability: Arc::default(),
            registered: RegisteredNodes::default(),
            tuning: GossipTuning::default(),
        }
    }
}

/// The timing of gossip and its failure detector. A node is dead when its heartbeat is missing for
/// `phi` times the mean interval of its last `window` heartbeats. The mean begins with
/// `initial_interval`.
#[derive(Debug, Clone)]
pub(crate) struct GossipTuning {
    /// The time between two rounds.
    pub interval: Duration,
    pub phi: f64,
    pub initial_interval: Duration,
    pub window: usize,
    /// The longest heartbeat interval that counts towards the mean.
    pub max_interval: Duration,
    /// A dead node is forgotten after this time. After half of it, gossip stops mentioning it.
    pub forget_dead_after: Duration,
    /// Changes of this node's announcement within this time are sent together.
    pub coalesce: Duration,
    /// How often host names among the seeds are resolved again.
    pub resolve_interval: Duration,
}

impl Default for GossipTuning {
    fn default() -> Self {
        Self {
            interval: Duration::from_millis(200),
            phi: 8.0,
            initial_interval: Duration::from_millis(400),
            window: 100,
            max_interval: Duration::from_secs(2),
            forget_dead_after: Duration::from_secs(15 * 60),
            coalesce: Duration::from_millis(50),
            resolve_interval: Duration::from_secs(3),
        }
    }
}
