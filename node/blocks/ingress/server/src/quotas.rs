//! Quotas of the HTTP ingress that all nodes share: one node counts for each key, in memory.
//!
//! The node is chosen by the key among those that are up. If it dies, the next one counts from
//! zero, so clients get at most one more allowance. If it comes back, or another node joins, it
//! first fetches the count of the next one.

use std::sync::Arc;
use std::time::Duration;

use callboard_base::clock;
use callboard_cluster_core::view::{ClusterView, NodePresence};
use callboard_ingress_core::outside::{QuotaKind, QuotaRequest, QuotaResponse, ScopedKey};
use callboard_ingress_core::quota::QuotaBook;
use callboard_machine::meta::StoredRole;
use callboard_network::meta::MetaClient;
use callboard_network::node_client::NodeClient;
use callboard_network::peer::{PeerFailure, PeerHandlers};
use callboard_proto::calls as wire;
use callboard_types::NodeId;
use callboard_util::Instant;
use parking_lot::Mutex;
use tokio::sync::watch;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// How long another node may take to count.
const COUNT_TIMEOUT: Duration = Duration::from_secs(1);
/// The time after its start within which a node receives gossip from all members that are up.
const GOSSIP_WARM_UP: Duration = Duration::from_secs(10);
/// The number of nodes to try before falling back to a local count.
const MAX_ATTEMPTS: usize = 2;

/// The quota counters of this node. Clones share them.
#[derive(Clone)]
pub struct QuotaCounts {
    book: Arc<Mutex<QuotaBook>>,
    links: Arc<dyn NodeClient>,
}

/// Counts requests against local and cluster-wide quotas.
#[derive(Clone)]
pub struct SharedQuotas {
    /// This node.
    pub node: NodeId,
    /// Counts the keys of this node, and calls other nodes for theirs.
    pub counts: QuotaCounts,
    /// Names the storage nodes, among which the keys are divided.
    pub members: MetaClient,
    /// The gossip view, which shows which storage nodes are up.
    pub view: watch::Receiver<Arc<ClusterView>>,
    /// When this node started. Shortly after it, a node that gossip has not reported yet counts as
    /// up.
    pub started: Instant,
}

impl SharedQuotas {
    /// Counts a request: on the owner of its key if the quota is distributed, and otherwise
    /// locally.
    pub async fn count(&self, request: QuotaRequest) -> QuotaResponse {
        if request.is_distributed {
            let owners = self.owners(&request.key);
            for (index, owner) in owners.iter().enumerate().take(MAX_ATTEMPTS) {
                let next = owners.get(index + 1).copied();
                if *owner == self.node {
                    return self.counts.count_as_owner(&request, next).await;
                }

                let call = wire::QuotaCall {
                    next: next.map(|next| next.0),
                    ..encode(&request)
                };
                if let Some(response) = self.counts.call_peer(*owner, &call).await {
                    return response;
                }
            }
        }

        self.counts.book.lock().count(&request, now_millis())
    }

    /// Returns the nodes that may count for a key, in order of preference.
    ///
    /// All nodes compute the same order: they agree on the members, and gossip only says which of
    /// them are down. Only storage nodes count, so no enrolled gateway sees the keys of clients.
    fn owners(&self, key: &ScopedKey) -> Vec<NodeId> {
        let hash_input = format!("{}\0{}\0{}", key.store, key.scope, key.key);
        let view = self.view.borrow().clone();
        let members = self.members.state();

        // A node that has just started has no gossip from other nodes yet.
        let is_new = clock::monotonic().saturating_since(self.started) < GOSSIP_WARM_UP;
        let is_up = |node: &NodeId| match view.node(*node) {
            Some(report) => report.presence == NodePresence::Up,
            None => is_new || *node == self.node,
        };

        let storage_nodes = members
            .nodes
            .iter()
            .filter(|(_, record)| record.role == StoredRole::Storage && !record.leaving);
        let mut nodes: Vec<NodeId> = storage_nodes.map(|(node, _)| *node).filter(is_up).collect();
        // Rendezvous hashing: a change of members moves only the keys of that member.
        nodes.sort_by_key(|node| {
            std::cmp::Reverse(xxh3_64_with_seed(hash_input.as_bytes(), node.0))
        });
        nodes
    }
}

callboard_network::declare_calls! {
    for QuotaCounts;
    IngressQuota from Ingress: wire::QuotaCall => wire::QuotaResult, PeerFailure, RunToCompletion;
}

impl QuotaCounts {
    /// Creates empty counters. `links` reach the nodes that count other keys.
    pub fn new(links: Arc<dyn NodeClient>) -> Self {
        Self {
            book: Arc::default(),
            links,
        }
    }

    /// Registers the handler for quota calls from other nodes.
    pub fn serve_peers(&self, handlers: PeerHandlers) -> PeerHandlers {
        handlers.serve(self, Self::handle)
    }

    /// Counts a request as the owner of its key.
    ///
    /// `next` is the node that counted while this one was away. If the key is unknown here, its
    /// count is fetched from there first.
    async fn count_as_owner(&self, request: &QuotaRequest, next: Option<NodeId>) -> QuotaResponse {
        let is_known = self.book.lock().contains_key(&request.key);
        if !is_known && let Some(next) = next {
            let call = wire::QuotaCall {
                takes_over: true,
                ..encode(request)
            };
            if let Some(previous) = self.call_peer(next, &call).await {
                self.book
                    .lock()
                    .take_over(request, previous.used, now_millis());
            }
        }

        self.book.lock().count(request, now_millis())
    }

    /// Sends a quota call to `node`. Returns `None` if the call fails.
    async fn call_peer(&self, node: NodeId, call: &wire::QuotaCall) -> Option<QuotaResponse> {
        match self.links.request(node, call, COUNT_TIMEOUT).await {
            Ok(wire::QuotaResult {
                allowed,
                used,
                expires_at,
            }) => Some(QuotaResponse {
                is_allowed: allowed,
                used,
                expires_at,
            }),
            Err(error) => {
                tracing::debug!(%node, %error, "a node does not count for a quota");
                None
            }
        }
    }

    /// Counts a request that another node has received.
    async fn handle(self, call: wire::QuotaCall) -> Result<wire::QuotaResult, PeerFailure> {
        let kind = match call.kind() {
            wire::QuotaWindowKind::Calendar => QuotaKind::Calendar { start: call.start },
            wire::QuotaWindowKind::Flexible => QuotaKind::Flexible,
            wire::QuotaWindowKind::Rolling => QuotaKind::Rolling,
        };

        let wire::QuotaCall {
            store,
            scope,
            key,
            allowed,
            window_ms: window,
            weight,
            takes_over,
            next,
            ..
        } = call;
        let key = ScopedKey { store, scope, key };
        let request = QuotaRequest {
            key,
            allowed,
            window,
            kind,
            weight,
            is_distributed: true,
        };

        let response = match takes_over {
            true => QuotaResponse {
                used: self.book.lock().used(&request, now_millis()),
                ..QuotaResponse::default()
            },
            false => self.count_as_owner(&request, next.map(NodeId)).await,
        };

        Ok(wire::QuotaResult {
            allowed: response.is_allowed,
            used: response.used,
            expires_at: response.expires_at,
        })
    }
}

/// Returns the current time in milliseconds since the Unix epoch.
fn now_millis() -> i64 {
    clock::wall().as_micros() / 1_000
}

fn encode(request: &QuotaRequest) -> wire::QuotaCall {
    let QuotaRequest {
        key,
        allowed,
        window,
        kind,
        weight,
        ..
    } = request;
    let (kind, start) = match kind {
        QuotaKind::Calendar { start } => (wire::QuotaWindowKind::Calendar, *start),
        QuotaKind::Flexible => (wire::QuotaWindowKind::Flexible, 0),
        QuotaKind::Rolling => (wire::QuotaWindowKind::Rolling, 0),
    };
    let ScopedKey { store, scope, key } = key.clone();

    wire::QuotaCall {
        store,
        scope,
        key,
        allowed: *allowed,
        window_ms: *window,
        kind: kind as i32,
        start,
        weight: *weight,
        ..wire::QuotaCall::default()
    }
}
