//! Access to the links between nodes for traffic that does not use calls: gossip, and invocations
//! of apps. When a node's port is blocked, such traffic uses a *tunnel*, a byte stream over the
//! links that do exist.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use callboard_base::sockets::TcpStream;
use callboard_types::NodeId;
use tokio::sync::mpsc;

use super::remote::RemoteNodes;

/// A handle for reaching nodes over existing links when their ports are unreachable. Clones share
/// the links.
#[derive(Clone)]
pub struct PeerReach(pub(super) Arc<RemoteNodes>);

impl PeerReach {
    /// Makes a link to the node if there is none. The link notices when the node's port cannot be
    /// reached.
    pub fn keep_link(&self, node: NodeId) {
        self.0.keep_link(node);
    }

    /// Whether a link to the node uses a tunnel, because its port cannot be reached.
    pub fn is_tunnelled(&self, node: NodeId) -> bool {
        self.0.is_tunnelled(node)
    }

    /// Connects to the node's peer port through a tunnel. Returns `None` if no links lead there.
    pub async fn tunnel(&self, node: NodeId) -> Option<TcpStream> {
        self.0.tunnel(node).await.map(|(stream, _)| stream)
    }

    /// The nodes with which a direct link works, in the order of their ids.
    pub(crate) fn neighbours(&self) -> Vec<NodeId> {
        self.0.tunnels().neighbours()
    }

    pub(crate) fn send_datagram(&self, node: NodeId, datagram: Bytes) {
        self.0.tunnels().send_datagram(node, datagram);
    }

    /// Returns a receiver for the datagrams that neighbours send from now on.
    pub(crate) fn datagrams(&self) -> mpsc::Receiver<(NodeId, Bytes)> {
        self.0.tunnels().datagrams()
    }
}

impl fmt::Debug for PeerReach {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PeerReach(..)")
    }
}
