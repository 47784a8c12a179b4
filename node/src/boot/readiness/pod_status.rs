//! Follows the `Ready` condition of a pod. A sidecar queries a storage node, which reads it from
//! the API server.
//!
//! A sidecar has the service account of its app, which must not read pods: the spec of each pod
//! holds a part of that pod's `APP_API_TOKEN`. While the condition cannot be read, the last known
//! one stays.
//!
//! A storage node reads only pods that have the namespace and the name of a running member. An
//! enrolled sidecar may query only its own namespace. Each caller takes at most one entry of the
//! cache, so it cannot crowd out the others.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use callboard_api::NodeContext;
use callboard_base::clock;
use callboard_base::tasks::{TaskKind, Tasks};
use callboard_cluster_core::view::{ClusterView, NodePresence, ViewRole};
use callboard_config::secrets::KubernetesAccess;
use callboard_network::peer::{PeerFailure, PeerHandlers, PeerId};
use callboard_resources::kubernetes_api;
use callboard_types::{GatewayIdentity, NodeId};
use callboard_util::Instant;
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::sync::watch;

/// The interval between a sidecar's queries.
const QUERY_INTERVAL: Duration = Duration::from_secs(1);
/// The delay after a storage node has read all pods.
const READ_INTERVAL: Duration = Duration::from_secs(2);
/// How many pods are read concurrently. [`kubernetes_api`] allows a process four requests at a
/// time. One stays free for secret stores.
const CONCURRENT_READS: usize = 3;
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// A pod is forgotten if its sidecar has not queried it for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of pods that one storage node follows.
const MAX_PODS: usize = 4_096;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct PodReadinessQuery {
    namespace: String,
    name: String,
}

callboard_network::declare_calls! {
    "pod-readiness" from GatewaysIf(may_query): PodReadinessQuery => PodReadiness;
}

/// Whether an enrolled gateway may learn the readiness of this pod. An ingress has no app.
fn may_query(pod: &PodReadinessQuery, gateway: &GatewayIdentity) -> bool {
    !gateway.is_ingress() && gateway.is_in(&pod.namespace)
}

#[derive(Debug, Clone, Serialize, Deserialize)]
enum PodReadiness {
    /// The storage node has not read the pod yet.
    Pending,
    Known {
        is_ready: bool,
    },
    Unreadable {
        reason: String,
    },
}

/// Announces the readiness of the node's own pod. It never returns.
pub(super) async fn follow(node: &NodeContext, name: &str) {
    let query = PodReadinessQuery {
        namespace: node.config.namespace.clone(),
        name: name.to_owned(),
    };
    // Node ids are random, so the sidecars spread over the storage nodes.
    let mut choice = node.cluster.joined.node().0 as usize;
    let mut has_warned = false;

    loop {
        tokio::time::sleep(QUERY_INTERVAL).await;
        let Some(source) = storage_node(node, choice) else {
            continue;
        };

        match node.cluster.queries.query(source, &query).await {
            Some(PodReadiness::Pending) => {}
            Some(PodReadiness::Known { is_ready }) => {
                has_warned = false;
                super::announce(node, is_ready);
            }
            Some(PodReadiness::Unreadable { reason }) => {
                if !has_warned {
                    tracing::warn!(
                        reason,
                        "a storage node cannot read this pod: invocations do not follow its \
                         readiness"
                    );
                }
                has_warned = true;
                choice = choice.wrapping_add(1);
            }
            None => choice = choice.wrapping_add(1),
        }
    }
}

fn storage_node(node: &NodeContext, choice: usize) -> Option<NodeId> {
    let members = node.cluster.gossip.members().borrow().clone();
    let storage: Vec<_> = members
        .live()
        .filter(|member| member.announcement.role == ViewRole::Storage)
        .collect();
    Some(storage[choice.checked_rem(storage.len())?].node)
}

/// The readiness of the pods that sidecars have queried recently.
#[derive(Default)]
pub struct PodCache {
    /// The cluster view, which is unset until the node gossips.
    view: OnceLock<watch::Receiver<Arc<ClusterView>>>,
    /// The pod that each caller has queried last.
    pods: Mutex<BTreeMap<NodeId, CachedPod>>,
}

struct CachedPod {
    pod: PodReadinessQuery,
    readiness: PodReadiness,
    queried_at: Instant,
}

impl PodCache {
    /// Registers the handler for readiness queries, and starts to refresh the cache. `access` is
    /// `None` outside Kubernetes.
    pub fn serve_peers(
        self: Arc<Self>,
        handlers: PeerHandlers,
        access: Option<KubernetesAccess>,
        tasks: &Tasks,
    ) -> PeerHandlers {
        let Some(access) = access else {
            return handlers.serve_query(|_: PodReadinessQuery| PodReadiness::Unreadable {
                reason: "it runs in no pod".to_owned(),
            });
        };

        let refreshing = tasks
            .stop_token()
            .run_until_cancelled_owned(self.clone().refresh(access));
        tasks.spawn(TaskKind::Service, "pod-status", async move {
            refreshing.await;
        });
        handlers.serve_from(
            &self,
            |cache: Arc<Self>, from: Arc<PeerId>, pod: PodReadinessQuery| {
                std::future::ready(Ok::<_, PeerFailure>(cache.get(from.node, pod)))
            },
        )
    }

    /// Supplies the members whose pods may be read. Until then, each query is pending.
    pub fn connect(&self, view: watch::Receiver<Arc<ClusterView>>) {
        self.view.get_or_init(|| view);
    }

    fn get(&self, caller: NodeId, pod: PodReadinessQuery) -> PodReadiness {
        if !kubernetes_api::is_valid_name(&pod.namespace)
            || !kubernetes_api::is_valid_name(&pod.name)
        {
            return PodReadiness::Unreadable {
                reason: "no pod can have this name".to_owned(),
            };
        }

        let Some(view) = self.view.get().map(|view| view.borrow().clone()) else {
            return PodReadiness::Pending;
        };
        let mut running = view
            .nodes()
            .filter(|node| node.presence != NodePresence::Down);
        if !running.any(|node| *node.name == *pod.name && *node.namespace == *pod.namespace) {
            return PodReadiness::Unreadable {
                reason: "it knows no node whose --node-name is this pod".to_owned(),
            };
        }

        self.track(caller, pod)
    }

    /// Follows `pod` in place of the caller's previous one, and returns what is known of it.
    fn track(&self, caller: NodeId, pod: PodReadinessQuery) -> PodReadiness {
        let mut pods = self.pods.lock();
        if pods.len() >= MAX_PODS && !pods.contains_key(&caller) {
            return PodReadiness::Unreadable {
                reason: format!("it follows {MAX_PODS} pods already"),
            };
        }

        let previous = pods.remove(&caller).filter(|cached| cached.pod == pod);
        let readiness = previous.map_or(PodReadiness::Pending, |cached| cached.readiness);
        let cached = CachedPod {
            pod,
            readiness: readiness.clone(),
            queried_at: clock::monotonic(),
        };
        pods.insert(caller, cached);
        readiness
    }

    async fn refresh(self: Arc<Self>, access: KubernetesAccess) {
        loop {
            tokio::time::sleep(READ_INTERVAL).await;
            let now = clock::monotonic();
            self.pods
                .lock()
                .retain(|_, cached| now.saturating_since(cached.queried_at) < IDLE_TIMEOUT);

            let pods: Vec<_> = self
                .pods
                .lock()
                .iter()
                .map(|(caller, cached)| (*caller, cached.pod.clone()))
                .collect();
            let access = &access;
            let reads = stream::iter(pods)
                .map(|(caller, pod)| async move { (caller, Self::read(access, &pod).await, pod) });

            let mut results = reads.buffer_unordered(CONCURRENT_READS);
            while let Some((caller, readiness, pod)) = results.next().await {
                if let Some(cached) = self.pods.lock().get_mut(&caller)
                    && cached.pod == pod
                {
                    cached.readiness = readiness;
                }
            }
        }
    }

    async fn read(access: &KubernetesAccess, pod: &PodReadinessQuery) -> PodReadiness {
        // With `resourceVersion=0`, the API server responds from its cache.
        let path = format!(
            "/api/v1/namespaces/{}/pods/{}?resourceVersion=0",
            pod.namespace, pod.name
        );
        match kubernetes_api::get::<Value>(access, &path, READ_TIMEOUT).await {
            Ok(object) => {
                let mut conditions = object["status"]["conditions"]
                    .as_array()
                    .into_iter()
                    .flatten();
                let is_ready = conditions
                    .any(|condition| condition["type"] == "Ready" && condition["status"] == "True");
                PodReadiness::Known { is_ready }
            }
            Err(error) => PodReadiness::Unreadable {
                reason: error.to_string(),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use callboard_types::{GatewayRole, ProofId};

    use super::*;

    fn pod(namespace: &str, name: &str) -> PodReadinessQuery {
        PodReadinessQuery {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
        }
    }

    #[test]
    fn a_sidecar_queries_only_the_pods_of_its_namespace() {
        let gateway = |role| GatewayIdentity {
            role,
            namespace: "dev".to_owned(),
            app_id: "blog".to_owned(),
            proof: ProofId(1),
        };
        let sidecar = gateway(GatewayRole::Sidecar);
        let ingress = gateway(GatewayRole::Ingress);

        assert!(may_query(&pod("dev", "blog-1"), &sidecar));
        assert!(!may_query(&pod("prod", "bank-1"), &sidecar));
        assert!(!may_query(&pod("dev", "blog-1"), &ingress));
    }

    #[test]
    fn a_pod_without_a_member_takes_no_entry() {
        let cache = PodCache::default();
        cache.connect(watch::channel(Arc::default()).1);

        let readiness = cache.get(NodeId(1), pod("shop", "invented"));
        assert!(
            matches!(readiness, PodReadiness::Unreadable { .. }),
            "{readiness:?}"
        );
        assert!(cache.pods.lock().is_empty());
    }

    #[test]
    fn a_caller_takes_one_entry_whatever_it_queries() {
        let cache = PodCache::default();
        for name in ["first", "second"] {
            cache.track(NodeId(1), pod("shop", name));
        }

        let pods = cache.pods.lock();
        assert_eq!(pods.len(), 1);
        assert_eq!(pods[&NodeId(1)].pod, pod("shop", "second"));
    }
}
