//! Queries nodes for their in-memory state, such as statistics and running calls, and gathers the
//! responses.
//!
//! A query is a [`PeerRequest`] with a name. A node is unresponsive if it is down, does not respond
//! in time, or does not know the query. A query never fails: the caller displays what it has, and
//! lists the unresponsive nodes.
//!
//! A *shared store*, the storage node that all nodes of a machine use, runs in the process of one
//! of them, its *holder*. Users see it under the holder's name.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use callboard_base::clock;
use callboard_cluster_core::view::{ClusterView, NodePresence};
use callboard_machine::meta::MetaState;
use callboard_types::{NodeId, Timestamp};
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::meta::MetaClient;
use crate::node_client::NodeClient;
use crate::peer::{Kind, PeerRequest, decode_response, encode_request, split_header};

/// How long a node has for its response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// The time after their starts within which two nodes discover each other by gossip.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(5);
/// How many nodes are queried at a time.
const MAX_CONCURRENT_QUERIES: usize = 256;
/// The maximum number of shared stores whose holder is remembered.
const MAX_HOLDERS: usize = 4_096;

/// A node, with its encoded response unless it is unresponsive.
type NodeOutcome = (NodeId, Option<Bytes>);

/// The result of a query to all nodes.
#[derive(Debug)]
pub struct GatheredResponses<A> {
    /// The response of each node that has responded, including this one.
    pub responses: BTreeMap<NodeId, A>,
    /// The nodes that have not responded.
    pub unresponsive: BTreeSet<NodeId>,
}

/// A client that queries the nodes of the cluster. Clones share it.
#[derive(Clone)]
pub struct NodeQueryClient {
    node: NodeId,
    links: Arc<dyn NodeClient>,
    meta: MetaClient,
    view: watch::Receiver<Arc<ClusterView>>,
    /// For each shared store that has responded, the node in whose process it was.
    holders: Arc<Mutex<BTreeMap<NodeId, NodeId>>>,
}

impl NodeQueryClient {
    /// Creates a client for the local node `node`. `links` must reach that node, too.
    pub fn new(
        node: NodeId,
        links: Arc<dyn NodeClient>,
        meta: MetaClient,
        view: watch::Receiver<Arc<ClusterView>>,
    ) -> Self {
        Self {
            node,
            links,
            meta,
            view,
            holders: Arc::default(),
        }
    }

    /// Queries all nodes that are registered or up, and this one.
    pub async fn query_all<Q: PeerRequest>(&self, query: &Q) -> GatheredResponses<Q::Response> {
        let (kind, body) = encode_request::<Q, ()>(query);
        let results = self.send_to_all(kind, &body).await;

        let mut gathered = GatheredResponses {
            responses: BTreeMap::new(),
            unresponsive: BTreeSet::new(),
        };
        for (node, response) in results {
            let response = response.and_then(|body| decode_response::<Q, ()>(body).ok());
            if let Some(response) = response {
                gathered.responses.insert(node, response);
            } else {
                gathered.unresponsive.insert(node);
            }
        }
        gathered
    }

    /// Queries one node, which may be this one. Returns `None` if it is unresponsive.
    pub async fn query<Q: PeerRequest>(&self, node: NodeId, query: &Q) -> Option<Q::Response> {
        let (kind, body) = encode_request::<Q, ()>(query);
        let (_, response) = self.send(node, kind, body).await;
        decode_response::<Q, ()>(response?).ok()
    }

    /// Returns the running nodes that may belong to an app: those that report it, and registered
    /// ones that gossip has not discovered yet.
    pub fn nodes_for_app(&self, namespace: &str, app_id: &str) -> BTreeSet<NodeId> {
        let view = self.view.borrow().clone();
        let state = self.meta.state();

        let running = view
            .nodes()
            .filter(|report| report.presence != NodePresence::Down);
        let in_app =
            running.filter(|report| *report.namespace == *namespace && *report.app_id == *app_id);
        let unknown = state
            .nodes
            .keys()
            .copied()
            .filter(|node| view.node(*node).is_none() && !self.is_discovery_overdue(*node));

        in_app.map(|report| report.node).chain(unknown).collect()
    }

    /// Returns the node that represents `node` to users.
    ///
    /// For a shared store that has responded, that is the node in whose process it runs.
    pub fn process_node(&self, node: NodeId) -> NodeId {
        self.holders.lock().get(&node).copied().unwrap_or(node)
    }

    /// Returns the display name of the node's [process](Self::process_node), or its id if the name
    /// is unknown.
    pub fn name(&self, node: NodeId) -> String {
        let node = self.process_node(node);
        let registered = distinct_name(&self.meta.state(), node);
        let from_gossip = || {
            self.view
                .borrow()
                .node(node)
                .map(|report| report.name.to_string())
        };

        registered
            .or_else(from_gossip)
            .unwrap_or_else(|| node.to_string())
    }

    /// Whether both `node` and this node started so long ago that this node's view would list
    /// `node` if it were running. A node that is missing from the view then counts as down. That
    /// happens to a gateway that has crashed together with the only storage node that gossiped for
    /// it.
    fn is_discovery_overdue(&self, node: NodeId) -> bool {
        let state = self.meta.state();
        let uptime = |node| {
            let start =
                Timestamp::from_micros(i64::try_from(state.nodes.get(&node)?.node_start).ok()?);
            Some(clock::wall().saturating_since(start))
        };

        [node, self.node]
            .into_iter()
            .all(|node| uptime(node) > Some(DISCOVERY_TIMEOUT))
    }

    fn send_to_all(&self, kind: Kind, body: &Bytes) -> BoxFuture<'static, Vec<NodeOutcome>> {
        let view = self.view.borrow().clone();
        let mut nodes: BTreeSet<NodeId> = self.meta.state().nodes.keys().copied().collect();
        nodes.extend(
            view.nodes()
                .filter(|report| report.presence != NodePresence::Down)
                .map(|report| report.node),
        );
        nodes.insert(self.node);

        let requests: Vec<_> = nodes
            .into_iter()
            .map(|node| self.send(node, kind, body.clone()))
            .collect();
        Box::pin(
            stream::iter(requests)
                .buffer_unordered(MAX_CONCURRENT_QUERIES)
                .collect::<Vec<_>>(),
        )
    }

    /// Sends an encoded query to one node.
    ///
    /// A node that gossip reports as down is skipped. Otherwise a dead node would delay every
    /// response.
    fn send(&self, node: NodeId, kind: Kind, body: Bytes) -> BoxFuture<'static, NodeOutcome> {
        let presence = self.view.borrow().node(node).map(|report| report.presence);
        let is_down = node != self.node
            && match presence {
                Some(presence) => presence == NodePresence::Down,
                None => self.is_discovery_overdue(node),
            };

        let links = self.links.clone();
        let holders = self.holders.clone();
        Box::pin(async move {
            if is_down {
                return (node, None);
            }

            let Ok(response) = links.send(node, kind, body, RESPONSE_TIMEOUT).await else {
                return (node, None);
            };

            if kind == Kind::Question
                && let (header, _) = split_header(&response)
                && let Ok(holder) = header.parse::<u64>()
            {
                let mut holders = holders.lock();
                if holders.len() >= MAX_HOLDERS {
                    holders.clear();
                }
                holders.insert(node, NodeId(holder));
            }
            (node, Some(response))
        })
    }
}

/// Returns an unambiguous display name for a registered node.
///
/// By default all nodes of an app have its id as their name. Each of them is then called
/// `name@address`, or `name@id` if it has no address. A node that replaces another at its address
/// does not count as a second node.
pub fn distinct_name(state: &MetaState, node: NodeId) -> Option<String> {
    let subject = state.nodes.get(&node)?;
    let mut namesakes = state
        .nodes
        .iter()
        .filter(|(other, record)| **other != node && record.name == subject.name);
    let is_ambiguous = namesakes
        .any(|(_, record)| subject.address.is_empty() || record.address != subject.address);
    if !is_ambiguous {
        return Some(subject.name.clone());
    }

    let suffix = if subject.address.is_empty() {
        node.to_string()
    } else {
        subject.address.clone()
    };
    Some(format!("{}@{suffix}", subject.name))
}
