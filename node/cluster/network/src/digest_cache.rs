//! Caches details of other nodes that are too large for gossip, such as their actor types. A node
//! announces only a digest.
//!
//! The instances of an app have the same details, and so the same digest. Only one of them is
//! queried, so the number of requests grows with the apps, and not with the sidecars.
//!
//! An enrolled gateway may announce any digest, and respond with any details. So it shares details
//! only with the enrolled instances of its own app: it can neither take on those of another app,
//! nor supply them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use callboard_base::clock;
use callboard_cluster_core::view::{ClusterView, NodeReport};
use callboard_types::{GatewayRole, NodeId};
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use rand::seq::IteratorRandom;
use tokio::time::{Instant, sleep};

/// How long to wait for a matching response before retrying, on another node if there is one.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The digest and details of a node, or `None` if it did not respond.
pub type DigestResponse<T> = Option<(u64, T)>;

/// The details of each node, as far as they are known.
pub struct DigestCache<T> {
    entries: BTreeMap<NodeId, (ScopedDigest, Arc<T>)>,
    /// The nodes that have not responded yet, and when each request was sent.
    in_flight: BTreeMap<NodeId, Instant>,
    events: FuturesUnordered<BoxFuture<'static, DigestEvent<T>>>,
}

/// A set of nodes that trust each other's details.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum DigestScope {
    Members,
    Enrolled {
        role: GatewayRole,
        namespace: Arc<str>,
        app_id: Arc<str>,
    },
}

impl DigestScope {
    fn for_node(report: &NodeReport) -> Self {
        report
            .enrolled_role()
            .map_or(Self::Members, |role| Self::Enrolled {
                role,
                namespace: report.namespace.clone(),
                app_id: report.app_id.clone(),
            })
    }
}

/// The key under which nodes share details.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct ScopedDigest {
    scope: DigestScope,
    digest: u64,
}

enum DigestEvent<T> {
    Completed(NodeId, DigestScope, DigestResponse<T>),
    /// It is time to try another node.
    RetryDue,
}

impl<T> Default for DigestCache<T> {
    fn default() -> Self {
        Self {
            entries: BTreeMap::new(),
            in_flight: BTreeMap::new(),
            events: FuturesUnordered::new(),
        }
    }
}

impl<T: Send + 'static> DigestCache<T> {
    /// Takes the digests that nodes of `view` announce now, and fetches the details for the unknown
    /// ones. A node keeps its former details until then. Returns whether the details of any node
    /// have changed.
    pub fn update(
        &mut self,
        view: &ClusterView,
        announced: impl IntoIterator<Item = (NodeId, u64)>,
        fetch: impl Fn(NodeId) -> BoxFuture<'static, DigestResponse<T>>,
    ) -> bool {
        let scoped = announced.into_iter().filter_map(|(node, digest)| {
            let scope = DigestScope::for_node(view.node(node)?);
            Some((node, ScopedDigest { scope, digest }))
        });
        self.update_scoped(scoped, fetch)
    }

    fn update_scoped(
        &mut self,
        announced: impl IntoIterator<Item = (NodeId, ScopedDigest)>,
        fetch: impl Fn(NodeId) -> BoxFuture<'static, DigestResponse<T>>,
    ) -> bool {
        let mut has_changed = false;
        let mut outdated: BTreeMap<ScopedDigest, Vec<NodeId>> = BTreeMap::new();
        for (node, key) in announced {
            let cached = self.entries.get(&node).map(|(cached, _)| cached);
            if cached == Some(&key) {
                continue;
            }

            // The former details belong to another identity of this node.
            if cached.is_some_and(|cached| cached.scope != key.scope) {
                self.entries.remove(&node);
                has_changed = true;
            }
            outdated.entry(key).or_default().push(node);
        }

        for (key, nodes) in outdated {
            let entry = self
                .entries
                .values()
                .find(|(cached, _)| *cached == key)
                .cloned();
            match entry {
                Some(details) => {
                    self.entries
                        .extend(nodes.into_iter().map(|node| (node, details.clone())));
                    has_changed = true;
                }
                None => self.fetch_from_one(key, &nodes, &fetch),
            }
        }

        has_changed
    }

    /// Requests the details from a random one of `nodes`, unless a recent request is still in
    /// flight.
    fn fetch_from_one(
        &mut self,
        ScopedDigest { scope, digest }: ScopedDigest,
        nodes: &[NodeId],
        fetch: impl Fn(NodeId) -> BoxFuture<'static, DigestResponse<T>>,
    ) {
        let now = clock::runtime();
        let has_waited = nodes
            .iter()
            .filter_map(|node| self.in_flight.get(node))
            .all(|sent_at| *sent_at + RETRY_DELAY <= now);
        if !has_waited {
            return;
        }

        let candidates = nodes
            .iter()
            .filter(|node| !self.in_flight.contains_key(*node));
        let Some(&node) = candidates.choose(&mut rand::rng()) else {
            return;
        };

        self.in_flight.insert(node, now);
        let response = fetch(node);
        self.events.push(Box::pin(async move {
            let response = response.await;
            // The node may have failed, or changed since its announcement. It can be queried again
            // as soon as this future completes, so pause to avoid a busy loop.
            if response
                .as_ref()
                .is_none_or(|(received, _)| *received != digest)
            {
                sleep(RETRY_DELAY).await;
            }
            DigestEvent::Completed(node, scope, response)
        }));

        if nodes.len() > 1 {
            self.events
                .push(sleep(RETRY_DELAY).map(|()| DigestEvent::RetryDue).boxed());
        }
    }

    /// Resolves when [`DigestCache::update`] must be called again. Returns whether a node has
    /// responded. This method is cancel safe.
    pub async fn changed(&mut self) -> bool {
        let Some(event) = self.events.next().await else {
            return std::future::pending().await;
        };
        let DigestEvent::Completed(node, scope, response) = event else {
            return false;
        };

        self.in_flight.remove(&node);
        let Some((digest, details)) = response else {
            return false;
        };
        let key = ScopedDigest { scope, digest };
        self.entries.insert(node, (key, Arc::new(details)));
        true
    }

    /// Forgets the nodes that `keep` rejects. Returns whether there were any.
    pub fn retain(&mut self, keep: impl Fn(NodeId) -> bool) -> bool {
        let before = self.entries.len();
        self.entries.retain(|node, _| keep(*node));
        self.entries.len() != before
    }

    /// The last known details of a node.
    pub fn get(&self, node: NodeId) -> Option<&T> {
        self.entries.get(&node).map(|(_, details)| &**details)
    }

    /// All known details, by the ids of their nodes.
    pub fn iter(&self) -> impl Iterator<Item = (NodeId, &T)> {
        self.entries
            .iter()
            .map(|(node, (_, details))| (*node, &**details))
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// Runs the cache until it knows the announced details of all nodes. Returns the number of
    /// questions.
    async fn questions(
        announced: &[u64],
        response: impl Fn(usize, NodeId) -> Option<DigestResponse<u64>>,
    ) -> usize {
        let (mut cache, asked) = (DigestCache::default(), Cell::new(0));
        let nodes = || (0..).map(NodeId).zip(announced.iter().copied());
        loop {
            let members = nodes().map(|(node, digest)| {
                let scope = DigestScope::Members;
                (node, ScopedDigest { scope, digest })
            });
            cache.update_scoped(members, |node| {
                match response(asked.replace(asked.get() + 1), node) {
                    Some(response) => std::future::ready(response).boxed(),
                    None => std::future::pending().boxed(),
                }
            });
            if nodes().all(|(node, digest)| cache.get(node) == Some(&digest)) {
                return asked.get();
            }
            tokio::time::timeout(Duration::from_secs(5), cache.changed())
                .await
                .expect("the cache goes on");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_enrolled_gateway_shares_details_only_with_its_own_app() {
        let sidecar = |namespace: &str, app_id: &str| DigestScope::Enrolled {
            role: GatewayRole::Sidecar,
            namespace: namespace.into(),
            app_id: app_id.into(),
        };
        let scopes = [
            sidecar("dev", "blog"),
            sidecar("prod", "blog"),
            sidecar("dev", "shop"),
            DigestScope::Members,
        ];
        let announce = |node: u64, scope: &DigestScope| {
            let scope = scope.clone();
            [(NodeId(node), ScopedDigest { scope, digest: 7 })]
        };
        // All nodes have the same digest, and respond with their own ids.
        let fetch = |node: NodeId| std::future::ready(Some((7, node.0))).boxed();

        let mut cache = DigestCache::default();
        for (node, scope) in (0..).zip(&scopes) {
            assert!(!cache.update_scoped(announce(node, scope), fetch));
            assert!(cache.changed().await);
            assert_eq!(cache.get(NodeId(node)), Some(&node));
        }

        cache.update_scoped(announce(9, &scopes[0]), fetch);
        assert_eq!(cache.get(NodeId(9)), Some(&0));

        cache.update_scoped(announce(1, &sidecar("test", "blog")), fetch);
        assert_eq!(cache.get(NodeId(1)), None, "its identity has changed");
    }

    #[tokio::test(start_paused = true)]
    async fn one_node_answers_for_all_with_its_digest_unless_it_is_silent_or_has_changed() {
        let two_apps = [[7; 500], [8; 500]].concat();
        let right =
            |node: NodeId| Some(Some((two_apps[node.0 as usize], two_apps[node.0 as usize])));
        assert_eq!(questions(&two_apps, |_, node| right(node)).await, 2);
        for first in [None, Some(None), Some(Some((9, 9)))] {
            let asked = questions(
                &two_apps[..3],
                |count, node| if count == 0 { first } else { right(node) },
            )
            .await;
            assert_eq!(asked, 2, "{first:?}");
        }
    }
}
