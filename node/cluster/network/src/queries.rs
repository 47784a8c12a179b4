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
use callboard_cluster_core::view::{ClusterView, NodePresence, NodeReport};
use callboard_machine::meta::MetaState;
use callboard_types::{GatewayIdentity, GatewayRole, NodeId, Timestamp};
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
/// The largest response of an enrolled gateway. It may take many times as much memory when decoded.
const MAX_GATEWAY_RESPONSE_BYTES: usize = 4 << 20;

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

/// Which queries a node may read.
#[derive(PartialEq, Eq)]
enum NodeAudience {
    Member,
    Ingress,
    /// An enrolled sidecar of this namespace.
    Sidecar(String),
    /// The node is neither registered nor in the view.
    Unknown,
}

impl NodeAudience {
    fn enrolled(role: GatewayRole, namespace: &str) -> Self {
        match role {
            GatewayRole::Sidecar => Self::Sidecar(namespace.to_owned()),
            GatewayRole::Ingress => Self::Ingress,
        }
    }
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
    ///
    /// The sidecars of all namespaces read the query, so it must contain no name of any.
    pub async fn query_all<Q: PeerRequest>(&self, query: &Q) -> GatheredResponses<Q::Response> {
        self.query_each(query, self.all_nodes()).await
    }

    /// Queries all nodes that [may see](Self::may_see) the names in `namespace`.
    pub async fn query_namespace<Q: PeerRequest>(
        &self,
        namespace: &str,
        query: &Q,
    ) -> GatheredResponses<Q::Response> {
        let mut nodes = self.all_nodes();
        nodes.retain(|node| self.may_see(*node, namespace));
        self.query_each(query, nodes).await
    }

    /// Queries all full members.
    pub async fn query_members<Q: PeerRequest>(&self, query: &Q) -> GatheredResponses<Q::Response> {
        let mut nodes = self.all_nodes();
        nodes.retain(|node| self.audience(*node) == NodeAudience::Member);
        self.query_each(query, nodes).await
    }

    /// Whether `node` is a full member, an enrolled ingress, or a sidecar of `namespace`.
    pub fn may_see(&self, node: NodeId, namespace: &str) -> bool {
        match self.audience(node) {
            NodeAudience::Member | NodeAudience::Ingress => true,
            NodeAudience::Sidecar(own) => *own == *namespace,
            NodeAudience::Unknown => false,
        }
    }

    /// Returns the role of an enrolled gateway, or `None` for a full member. An unknown node counts
    /// as a sidecar, which is trusted least.
    pub fn enrolled_role(&self, node: NodeId) -> Option<GatewayRole> {
        match self.audience(node) {
            NodeAudience::Member => None,
            NodeAudience::Ingress => Some(GatewayRole::Ingress),
            NodeAudience::Sidecar(_) | NodeAudience::Unknown => Some(GatewayRole::Sidecar),
        }
    }

    fn audience(&self, node: NodeId) -> NodeAudience {
        if let Some(record) = self.meta.state().nodes.get(&node) {
            return record
                .gateway
                .as_ref()
                .map_or(NodeAudience::Member, |gateway| {
                    NodeAudience::enrolled(gateway.role, &gateway.namespace)
                });
        }

        match self.view.borrow().node(node) {
            Some(report) => report.enrolled_role().map_or(NodeAudience::Member, |role| {
                NodeAudience::enrolled(role, &report.namespace)
            }),
            // A node has no secrets from itself.
            None if node == self.node => NodeAudience::Member,
            None => NodeAudience::Unknown,
        }
    }

    async fn query_each<Q: PeerRequest>(
        &self,
        query: &Q,
        nodes: BTreeSet<NodeId>,
    ) -> GatheredResponses<Q::Response> {
        let (kind, body) = encode_request::<Q, ()>(query);
        let results = self.send_to_each(nodes, kind, &body).await;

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
        self.query_within(node, query, RESPONSE_TIMEOUT).await
    }

    /// Queries one node like [`Self::query`], for a response that may take up to `timeout`.
    pub async fn query_within<Q: PeerRequest>(
        &self,
        node: NodeId,
        query: &Q,
        timeout: Duration,
    ) -> Option<Q::Response> {
        let (kind, body) = encode_request::<Q, ()>(query);
        let (_, response) = self.send(node, kind, body, timeout).await;
        decode_response::<Q, ()>(response?).ok()
    }

    /// Returns the other nodes that are running enrolled ingresses, in the order of their ids.
    pub fn enrolled_ingresses(&self) -> Vec<NodeId> {
        let view = self.view.borrow();
        view.running_except(self.node)
            .filter(|report| report.enrolled_role() == Some(GatewayRole::Ingress))
            .map(|report| report.node)
            .collect()
    }

    /// Returns the running nodes that may belong to an app: those that report it, and registered
    /// ones that gossip has not discovered yet. An enrolled gateway counts only if it is a sidecar
    /// of that app.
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

        in_app
            .map(|report| report.node)
            .chain(unknown)
            .filter(|node| may_belong_to_app(state.gateway(*node), namespace, app_id))
            .collect()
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

    /// Returns the nodes that are registered or up, and this one.
    fn all_nodes(&self) -> BTreeSet<NodeId> {
        let view = self.view.borrow().clone();
        let mut nodes: BTreeSet<NodeId> = self.meta.state().nodes.keys().copied().collect();
        nodes.extend(
            view.nodes()
                .filter(|report| report.presence != NodePresence::Down)
                .map(|report| report.node),
        );
        nodes.insert(self.node);
        nodes
    }

    fn send_to_each(
        &self,
        nodes: BTreeSet<NodeId>,
        kind: Kind,
        body: &Bytes,
    ) -> BoxFuture<'static, Vec<NodeOutcome>> {
        let requests: Vec<_> = nodes
            .into_iter()
            .map(|node| self.send(node, kind, body.clone(), RESPONSE_TIMEOUT))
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
    fn send(
        &self,
        node: NodeId,
        kind: Kind,
        body: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'static, NodeOutcome> {
        let presence = self.view.borrow().node(node).map(|report| report.presence);
        let is_down = node != self.node
            && match presence {
                Some(presence) => presence == NodePresence::Down,
                None => self.is_discovery_overdue(node),
            };

        let is_member = node == self.node || self.audience(node) == NodeAudience::Member;
        // Only a full member can be a shared store.
        let may_name_holder = kind == Kind::Question && is_member;
        let links = self.links.clone();
        let holders = self.holders.clone();
        Box::pin(async move {
            if is_down {
                return (node, None);
            }

            let Ok(response) = links.send(node, kind, body, timeout).await else {
                return (node, None);
            };
            if !is_member && response.len() > MAX_GATEWAY_RESPONSE_BYTES {
                return (node, None);
            }

            if may_name_holder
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

/// Whether a node may be one of this app's. `gateway` is its identity, unless it is a full member.
fn may_belong_to_app(gateway: Option<&GatewayIdentity>, namespace: &str, app_id: &str) -> bool {
    gateway.is_none_or(|gateway| !gateway.is_ingress() && gateway.is_app(namespace, app_id))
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

    // An enrolled gateway chooses its name and its address. It must not look like another node.
    if subject.gateway.is_some() {
        let name = plain_ascii(&subject.name);
        let has_namesake = namesakes.next().is_some();
        return Some(if has_namesake {
            format!("{name}@{node}")
        } else {
            name
        });
    }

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

/// Returns the display name of an enrolled gateway that is not registered. It always has the id.
pub fn unregistered_name(report: &NodeReport) -> String {
    format!("{}@{}", plain_ascii(&report.name), report.node)
}

fn plain_ascii(name: &str) -> String {
    name.replace(|c: char| !c.is_ascii_graphic(), "?")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_enrolled_gateway_belongs_only_to_the_app_whose_sidecar_it_is() {
        let blog = |role| GatewayIdentity {
            role,
            namespace: "dev".to_owned(),
            app_id: "blog".to_owned(),
            proof: callboard_types::ProofId(1),
        };
        let sidecar = blog(GatewayRole::Sidecar);
        let ingress = blog(GatewayRole::Ingress);

        assert!(may_belong_to_app(None, "prod", "bank"));
        assert!(may_belong_to_app(Some(&sidecar), "dev", "blog"));
        assert!(!may_belong_to_app(Some(&sidecar), "prod", "blog"));
        assert!(!may_belong_to_app(Some(&sidecar), "dev", "shop"));
        assert!(!may_belong_to_app(Some(&ingress), "dev", "blog"));
    }
}
