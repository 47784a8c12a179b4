//! Asks nodes what they have in memory, and gathers their responses: statistics, running calls.
//!
//! A question and its response are serde types, and travel as JSON. Give a field that is added later
//! `#[serde(default)]`, because the nodes of a cluster may run two versions. A node is silent if it
//! is down, does not answer in time, or does not know the question. Asking never fails: the caller
//! shows what it has, and names the silent nodes.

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
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::watch;

use crate::meta::MetaClient;
use crate::node_client::NodeClient;
use crate::peer::{Kind, PeerCall, PeerFailure, PeerHandlers};

/// How long a node has for its response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Two nodes know each other by gossip within this time after their starts.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(5);
/// How many nodes are asked at a time.
const MAX_CONCURRENT_QUERIES: usize = 256;
/// Of how many shared stores the process is remembered.
const MAX_HOLDERS: usize = 4_096;

/// What one node asks others.
pub trait NodeQuery: Serialize + DeserializeOwned + Send + Sync + 'static {
    /// Selects the handler. It has no line break, and never changes.
    const NAME: &'static str;
    /// What one node answers. Its handler must limit its size.
    type Response: Serialize + DeserializeOwned + Send + 'static;
}

/// What the nodes have answered.
#[derive(Debug)]
pub struct GatheredResponses<A> {
    /// The nodes that have answered, this one among them.
    pub responses: BTreeMap<NodeId, A>,
    /// The nodes that have not.
    pub unresponsive: BTreeSet<NodeId>,
}

/// Asks the nodes of the cluster. Clones share it.
#[derive(Clone)]
pub struct NodeQueryClient {
    node: NodeId,
    links: Arc<dyn NodeClient>,
    meta: MetaClient,
    view: watch::Receiver<Arc<ClusterView>>,
    /// For each shared store that has answered, the node in whose process it was.
    holders: Arc<Mutex<BTreeMap<NodeId, NodeId>>>,
}

impl NodeQueryClient {
    /// `node` is this node. `links` must reach it, too.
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

    /// Asks all nodes that are registered or up, and this one.
    pub async fn query_all<Q: NodeQuery>(&self, query: &Q) -> GatheredResponses<Q::Response> {
        let view = self.view.borrow().clone();
        let mut nodes: BTreeSet<NodeId> = self.meta.state().nodes.keys().copied().collect();
        nodes.extend(
            view.nodes()
                .filter(|report| report.presence != NodePresence::Down)
                .map(|report| report.node),
        );
        nodes.insert(self.node);
        let body = encode(query);
        let requests: Vec<_> = nodes
            .into_iter()
            .map(|node| self.send::<Q::Response>(node, body.clone()))
            .collect();
        let results: BoxFuture<'static, Vec<_>> = Box::pin(
            stream::iter(requests)
                .buffer_unordered(MAX_CONCURRENT_QUERIES)
                .collect::<Vec<_>>(),
        );
        let mut gathered = GatheredResponses {
            responses: BTreeMap::new(),
            unresponsive: BTreeSet::new(),
        };
        for (node, response) in results.await {
            if let Some(response) = response {
                gathered.responses.insert(node, response);
            } else {
                gathered.unresponsive.insert(node);
            }
        }
        gathered
    }

    /// Asks one node, which may be this one. `None`: it is silent.
    pub async fn query<Q: NodeQuery>(&self, node: NodeId, query: &Q) -> Option<Q::Response> {
        self.send::<Q::Response>(node, encode(query)).await.1
    }

    /// The running nodes that may belong to an app: those that say so, and registered ones that
    /// gossip has not shown yet.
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

    /// The node as users know it: a shared store that has answered belongs to the node in whose
    /// process it is.
    pub fn process_node(&self, node: NodeId) -> NodeId {
        self.holders.lock().get(&node).copied().unwrap_or(node)
    }

    /// The name of the node's [process](Self::process_node), for people. Its id, if the name is not
    /// known.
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
    /// `node` if it were running. A gateway that has crashed together with its only home node is
    /// missing from the view after that node's restart.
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

    /// A node that gossip calls down is not asked. Otherwise a dead node would delay every response.
    fn send<A>(&self, node: NodeId, body: Bytes) -> BoxFuture<'static, (NodeId, Option<A>)>
    where
        A: DeserializeOwned + Send + 'static,
    {
        let presence = self.view.borrow().node(node).map(|report| report.presence);
        let is_down = node != self.node
            && presence.map_or_else(
                || self.is_discovery_overdue(node),
                |presence| presence == NodePresence::Down,
            );
        let (links, holders) = (self.links.clone(), self.holders.clone());
        Box::pin(async move {
            if is_down {
                return (node, None);
            }
            let response = links
                .send(node, Kind::Question, body, RESPONSE_TIMEOUT)
                .await;
            let decoded = response
                .ok()
                .and_then(|json| serde_json::from_slice::<(Option<u64>, A)>(&json).ok());
            let Some((holder, response)) = decoded else {
                return (node, None);
            };
            if let Some(holder) = holder {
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

/// The name of a registered node, for people. By default all nodes of an app have its id as their
/// name. Each of them is then called `name@address`, or `name@id` if it has no address. A node that
/// replaces another at its address is no second node.
pub fn distinct_name(state: &MetaState, node: NodeId) -> Option<String> {
    let subject = state.nodes.get(&node)?;
    let mut namesakes = state
        .nodes
        .iter()
        .filter(|(other, record)| **other != node && record.name == subject.name);
    if !namesakes.any(|(_, record)| subject.address.is_empty() || record.address != subject.address)
    {
        return Some(subject.name.clone());
    }
    let suffix = if subject.address.is_empty() {
        node.to_string()
    } else {
        subject.address.clone()
    };
    Some(format!("{}@{suffix}", subject.name))
}

/// Takes a question as JSON, and the holder. Returns the holder and the response as JSON.
type JsonHandler = Box<dyn Fn(&[u8], Option<u64>) -> serde_json::Result<Vec<u8>> + Send + Sync>;

/// The questions that this node answers.
#[derive(Default)]
pub struct NodeQueryHandlers {
    by_name: BTreeMap<&'static str, JsonHandler>,
}

impl NodeQueryHandlers {
    /// Adds a question. `handle` must be quick: it waits for no other task, and reads no content
    /// from disk.
    #[must_use]
    pub fn on<Q: NodeQuery>(
        mut self,
        handle: impl Fn(Q) -> Q::Response + Send + Sync + 'static,
    ) -> Self {
        let handler = move |json: &[u8], holder: Option<u64>| -> serde_json::Result<Vec<u8>> {
            serde_json::to_vec(&(holder, handle(serde_json::from_slice::<Q>(json)?)))
        };
        self.by_name.insert(Q::NAME, Box::new(handler));
        self
    }

    /// Adds the questions to the handlers of a node. If the node is a shared store, `holder` names
    /// the other node of its process.
    pub fn serve(
        self,
        handlers: PeerHandlers,
        holder: impl Fn() -> Option<NodeId> + Send + Sync + 'static,
    ) -> PeerHandlers {
        let queries = Arc::new(self);
        handlers.on_cancellable(Kind::Question, move |call: PeerCall| {
            let (queries, holder) = (queries.clone(), holder());
            async move {
                // The first poll runs on the task of the link, and other calls wait for it.
                tokio::task::yield_now().await;
                queries
                    .dispatch(&call.body, holder)
                    .map_err(PeerFailure::rejected)
            }
        })
    }

    fn dispatch(&self, body: &[u8], holder: Option<NodeId>) -> Result<Bytes, String> {
        let text = std::str::from_utf8(body).map_err(|error| error.to_string())?;
        let (name, json) = text.split_once('\n').unwrap_or((text, ""));
        let handler = self
            .by_name
            .get(name)
            .ok_or("this node does not know the question")?;
        handler(json.as_bytes(), holder.map(|node| node.0))
            .map(Bytes::from)
            .map_err(|error| error.to_string())
    }
}

/// The name in the first line, then the JSON.
fn encode<Q: NodeQuery>(query: &Q) -> Bytes {
    format!(
        "{}\n{}",
        Q::NAME,
        serde_json::to_string(query).unwrap_or_default()
    )
    .into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Serialize, serde::Deserialize)]
    struct Double(u32);

    impl NodeQuery for Double {
        const NAME: &'static str = "double";
        type Response = u32;
    }

    #[test]
    fn a_node_answers_only_questions_that_it_knows_and_can_read() {
        let handlers = NodeQueryHandlers::default().on(|Double(number): Double| number * 2);
        assert_eq!(
            handlers
                .dispatch(&encode(&Double(21)), Some(NodeId(7)))
                .unwrap(),
            "[7,42]"
        );
        for body in [&b"half\n21"[..], b"double\n\"21\"", b"double", b"", b"\xff"] {
            assert!(handlers.dispatch(body, None).is_err(), "{body:?}");
        }
    }
}
