//! Details of other nodes that are too large for gossip, such as their actor types. A node
//! announces only a digest.
//!
//! The instances of an app have the same details, and so the same digest. Only one of them is
//! asked, so the number of questions follows the apps, and not the sidecars.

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

/// After this time without the right answer, the question is repeated: to another node, if there is
/// one.
const ASK_AGAIN: Duration = Duration::from_millis(200);

/// The details of a node, with their digest. `None`: it has not answered.
pub type DigestAnswer<T> = Option<(u64, T)>;

/// The details of each node, as far as they are known.
pub struct DigestCache<T> {
    known: BTreeMap<NodeId, (u64, Arc<T>)>,
    /// The nodes that have not answered yet, and when they were asked.
    asked: BTreeMap<NodeId, Instant>,
    events: FuturesUnordered<BoxFuture<'static, DigestEvent<T>>>,
}

enum DigestEvent<T> {
    Answered(NodeId, DigestAnswer<T>),
    /// It is time to ask another node.
    Waited,
}

impl<T> Default for DigestCache<T> {
    fn default() -> Self {
        Self {
            known: BTreeMap::new(),
            asked: BTreeMap::new(),
            events: FuturesUnordered::new(),
        }
    }
}

impl<T: Send + 'static> DigestCache<T> {
    /// Takes the digests that the nodes announce now, and asks for the unknown ones. A node keeps
    /// its former details until then. Returns whether the details of any node have changed.
    pub fn update(
        &mut self,
        announced: impl IntoIterator<Item = (NodeId, u64)>,
        ask: impl Fn(NodeId) -> BoxFuture<'static, DigestAnswer<T>>,
    ) -> bool {
        let mut outdated: BTreeMap<u64, Vec<NodeId>> = BTreeMap::new();
        for (node, digest) in announced {
            if self
                .known
                .get(&node)
                .is_none_or(|(known, _)| *known != digest)
            {
                outdated.entry(digest).or_default().push(node);
            }
        }
        let mut has_changed = false;
        for (digest, nodes) in outdated {
            match self
                .known
                .values()
                .find(|(known, _)| *known == digest)
                .cloned()
            {
                Some(details) => {
                    self.known
                        .extend(nodes.into_iter().map(|node| (node, details.clone())));
                    has_changed = true;
                }
                None => self.ask_one(digest, &nodes, &ask),
            }
        }
        has_changed
    }

    fn ask_one(
        &mut self,
        digest: u64,
        nodes: &[NodeId],
        ask: impl Fn(NodeId) -> BoxFuture<'static, DigestAnswer<T>>,
    ) {
        let now = clock::runtime();
        let has_waited = nodes
            .iter()
            .filter_map(|node| self.asked.get(node))
            .all(|at| *at + ASK_AGAIN <= now);
        let unasked = nodes
            .iter()
            .filter(|node| has_waited && !self.asked.contains_key(*node));
        let Some(&node) = unasked.choose(&mut rand::rng()) else {
            return;
        };
        self.asked.insert(node, now);
        let answer = ask(node);
        self.events.push(Box::pin(async move {
            let answer = answer.await;
            // The node may have changed since its announcement. It is asked again right after this.
            if answer.as_ref().is_none_or(|(found, _)| *found != digest) {
                sleep(ASK_AGAIN).await;
            }
            DigestEvent::Answered(node, answer)
        }));
        if nodes.len() > 1 {
            self.events
                .push(sleep(ASK_AGAIN).map(|()| DigestEvent::Waited).boxed());
        }
    }

    /// Resolves when [`DigestCache::update`] must be called again. Returns whether a node has
    /// answered. It may be cancelled.
    pub async fn changed(&mut self) -> bool {
        let Some(event) = self.events.next().await else {
            return std::future::pending().await;
        };
        let DigestEvent::Answered(node, answer) = event else {
            return false;
        };
        self.asked.remove(&node);
        answer
            .map(|(digest, details)| self.known.insert(node, (digest, Arc::new(details))))
            .is_some()
    }

    /// Forgets all other nodes. Returns whether there were any.
    pub fn retain(&mut self, is_wanted: impl Fn(NodeId) -> bool) -> bool {
        let before = self.known.len();
        self.known.retain(|node, _| is_wanted(*node));
        self.known.len() != before
    }

    /// The last known details of a node.
    pub fn get(&self, node: NodeId) -> Option<&T> {
        self.known.get(&node).map(|(_, details)| &**details)
    }

    /// All known details, by the ids of their nodes.
    pub fn iter(&self) -> impl Iterator<Item = (NodeId, &T)> {
        self.known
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
        answer: impl Fn(usize, NodeId) -> Option<DigestAnswer<u64>>,
    ) -> usize {
        let (mut cache, asked) = (DigestCache::default(), Cell::new(0));
        let nodes = || (0..).map(NodeId).zip(announced.iter().copied());
        loop {
            cache.update(nodes(), |node| {
                match answer(asked.replace(asked.get() + 1), node) {
                    Some(answer) => std::future::ready(answer).boxed(),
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
