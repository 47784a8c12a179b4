//! Caches details of other nodes that are too large for gossip, such as their actor types. A node
//! announces only a digest.
//!
//! The instances of an app have the same details, and so the same digest. Only one of them is
//! queried, so the number of requests grows with the apps, and not with the sidecars.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use callboard_base::clock;
use callboard_types::NodeId;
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
    entries: BTreeMap<NodeId, (u64, Arc<T>)>,
    /// The nodes that have not responded yet, and when each request was sent.
    in_flight: BTreeMap<NodeId, Instant>,
    events: FuturesUnordered<BoxFuture<'static, DigestEvent<T>>>,
}

enum DigestEvent<T> {
    Completed(NodeId, DigestResponse<T>),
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
    /// Takes the digests that the nodes announce now, and fetches the details for the unknown ones.
    /// A node keeps its former details until then. Returns whether the details of any node have
    /// changed.
    pub fn update(
        &mut self,
        announced: impl IntoIterator<Item = (NodeId, u64)>,
        fetch: impl Fn(NodeId) -> BoxFuture<'static, DigestResponse<T>>,
    ) -> bool {
        let mut outdated: BTreeMap<u64, Vec<NodeId>> = BTreeMap::new();
        for (node, digest) in announced {
            let entry = self.entries.get(&node);
            if entry.is_none_or(|(cached, _)| *cached != digest) {
                outdated.entry(digest).or_default().push(node);
            }
        }

        let mut has_changed = false;
        for (digest, nodes) in outdated {
            let entry = self
                .entries
                .values()
                .find(|(cached, _)| *cached == digest)
                .cloned();
            match entry {
                Some(details) => {
                    self.entries
                        .extend(nodes.into_iter().map(|node| (node, details.clone())));
                    has_changed = true;
                }
                None => self.fetch_from_one(digest, &nodes, &fetch),
            }
        }

        has_changed
    }

    /// Requests the details from a random one of `nodes`, unless a recent request is still in
    /// flight.
    fn fetch_from_one(
        &mut self,
        digest: u64,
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
            DigestEvent::Completed(node, response)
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
        let DigestEvent::Completed(node, response) = event else {
            return false;
        };

        self.in_flight.remove(&node);
        let Some((digest, details)) = response else {
            return false;
        };
        self.entries.insert(node, (digest, Arc::new(details)));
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
            cache.update(nodes(), |node| {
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
