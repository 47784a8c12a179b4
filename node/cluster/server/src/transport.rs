//! Adapts the links between nodes to their two users: the Raft groups (`RaftTransport`), and the
//! building blocks (`NodeClient`). Requests to a node in the same process bypass the links.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use callboard_base::tasks::Tasks;
use callboard_network::node_client::{LinkError, NodeClient};
use callboard_network::peer::{
    Kind, NodeIdentity, NodeLinks, PeerCall, PeerError, PeerHandlers, PeerId, PeerLane,
};
use callboard_raft::{MessageTarget, RaftLane as GroupLane, RaftTransport, TransportError};
use callboard_types::NodeId;
use futures_util::future::BoxFuture;
use parking_lot::RwLock;

/// Carries the messages of all groups.
pub(crate) struct GroupTransport(pub NodeLinks);

impl RaftTransport for GroupTransport {
    fn send<'a>(
        &'a self,
        to: MessageTarget<'a>,
        lane: GroupLane,
        body: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Bytes, TransportError>> {
        let lane = match lane {
            GroupLane::Raft => PeerLane::Raft,
            GroupLane::Bulk => PeerLane::Bulk,
        };

        Box::pin(async move {
            if self.0.directory().addresses(to.node).is_empty() && !to.address.is_empty() {
                self.0.directory().learn(to.node, to.address.to_owned());
            }

            self.0
                .call(to.node, lane, Kind::Raft, body, timeout)
                .await
                .map_err(|error| match error {
                    PeerError::NotSent(text) => TransportError::Unreachable(text),
                    PeerError::Lost(text) => TransportError::Lost(text),
                    PeerError::TimedOut => TransportError::TimedOut,
                    PeerError::Refused(failure) => TransportError::Refused(failure.text),
                })
        })
    }
}

/// Carries requests to other nodes: over a link, or directly to a node of this
/// process.
pub(crate) struct PeerLinks {
    /// This node.
    node: NodeId,
    peers: NodeLinks,
    process: SameProcess,
    tasks: Tasks,
}

impl PeerLinks {
    pub(crate) fn new(node: NodeId, peers: NodeLinks, process: SameProcess, tasks: Tasks) -> Self {
        Self {
            node,
            peers,
            process,
            tasks,
        }
    }
}

/// The nodes of this process: the one beside the app, and that of the store which the machine's
/// nodes share. They call each other's handlers directly. Clones share the list.
#[derive(Clone, Default)]
pub struct SameProcess {
    nodes: Arc<RwLock<BTreeMap<NodeId, ProcessNeighbour>>>,
}

struct ProcessNeighbour {
    id: Arc<PeerId>,
    handlers: Arc<PeerHandlers>,
}

impl SameProcess {
    pub(crate) fn add(&self, node: &NodeIdentity, handlers: PeerHandlers) {
        let NodeIdentity {
            node,
            node_name,
            cluster,
            recovery_generation: generation,
            ..
        } = node;
        let id = PeerId {
            node: *node,
            name: node_name.clone(),
            cluster: *cluster,
            recovery_generation: *generation,
            app: None,
            gateway: None,
        };

        self.nodes.write().insert(
            *node,
            ProcessNeighbour {
                id: Arc::new(id),
                handlers: Arc::new(handlers),
            },
        );
    }

    /// Removes a node that is stopping. It still responds to requests in flight.
    pub(crate) fn remove(&self, node: NodeId) {
        self.nodes.write().remove(&node);
    }

    /// Whether the node is in this process, so that requests to it need no link.
    pub(crate) fn contains(&self, node: NodeId) -> bool {
        self.nodes.read().contains_key(&node)
    }

    /// The other node of this process. Users see a process as one node.
    pub(crate) fn find_neighbour(&self, node: NodeId) -> Option<Arc<PeerId>> {
        self.nodes
            .read()
            .values()
            .map(|other| &other.id)
            .find(|other| other.node != node)
            .cloned()
    }

    /// Returns the id of the sender and the handlers of the receiver, if both nodes are in this
    /// process.
    fn local_route(&self, from: NodeId, to: NodeId) -> Option<(Arc<PeerId>, Arc<PeerHandlers>)> {
        let nodes = self.nodes.read();
        Some((
            nodes.get(&from)?.id.clone(),
            nodes.get(&to)?.handlers.clone(),
        ))
    }
}

impl NodeClient for PeerLinks {
    fn send(
        &self,
        to: NodeId,
        kind: Kind,
        body: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Bytes, LinkError>> {
        Box::pin(async move {
            let lane = PeerLane::Calls;
            let response = match (self.process.local_route(self.node, to), kind) {
                (Some((from, handlers)), _) => {
                    let call = PeerCall {
                        from,
                        kind,
                        body,
                        timeout,
                    };
                    match tokio::time::timeout(timeout, handlers.handle_local(call, &self.tasks))
                        .await
                    {
                        Ok(response) => response.map_err(PeerError::Refused),
                        Err(_) => Err(PeerError::TimedOut),
                    }
                }
                // Do not wait for a missing link: when the node is back, a different one may own
                // the actor.
                (None, Kind::ActorRequest) => {
                    self.peers.try_call(to, lane, kind, body, timeout).await
                }
                // The bulk lane keeps large pages from delaying the calls of actors.
                (None, Kind::BackupScan | Kind::BackupChanges) => {
                    self.peers
                        .call(to, PeerLane::Bulk, kind, body, timeout)
                        .await
                }
                (None, _) => self.peers.call(to, lane, kind, body, timeout).await,
            };
            response.map_err(LinkError::from)
        })
    }
}
