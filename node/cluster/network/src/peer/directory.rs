//! The addresses at which each node probably listens.
//!
//! Gossip, the meta group's list of nodes and joining fill it. Its entries are hints: the hello of
//! the node that responds shows whether an address is right. A node without an entry is not
//! dialled, and a node that is removed loses its links.

use std::collections::HashMap;
use std::sync::Arc;

use callboard_types::NodeId;
use parking_lot::RwLock;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The maximum number of addresses for one node.
const MAX_ADDRESSES: usize = 8;
/// The maximum number of nodes. Further nodes are not added.
const MAX_NODES: usize = 4_096;

/// Maps node ids to addresses. Clones share the map.
#[derive(Debug, Clone, Default)]
pub struct AddressDirectory {
    inner: Arc<AddressDirectoryInner>,
}

#[derive(Debug, Default)]
struct AddressDirectoryInner {
    nodes: RwLock<HashMap<NodeId, AddressEntry>>,
    /// A counter that is incremented to signal a change.
    changes: watch::Sender<u64>,
}

#[derive(Debug, Default)]
struct AddressEntry {
    /// The addresses as `host:port`, best first.
    addresses: Vec<String>,
    /// Cancelled when the node is removed.
    removed: CancellationToken,
}

impl AddressDirectory {
    /// Creates an empty directory.
    pub fn new() -> Self {
        Self::default()
    }

    /// Replaces the addresses of a node, best address first. Keeps the first eight.
    pub fn set(&self, node: NodeId, mut addresses: Vec<String>) {
        addresses.truncate(MAX_ADDRESSES);
        self.change(node, |current| {
            let differs = *current != addresses;
            if differs {
                *current = addresses;
            }
            differs
        });
    }

    /// Puts an address first and keeps the others after it.
    pub fn learn(&self, node: NodeId, address: String) {
        self.change(node, |current| {
            if current.first() == Some(&address) {
                return false;
            }

            current.retain(|other| *other != address);
            current.insert(0, address);
            current.truncate(MAX_ADDRESSES);
            true
        });
    }

    /// Removes an address at which a different node has responded.
    pub fn forget(&self, node: NodeId, address: &str) {
        let mut nodes = self.inner.nodes.write();
        if let Some(entry) = nodes.get_mut(&node) {
            entry.addresses.retain(|other| other != address);
        }
    }

    /// Removes a node. Calls that were sent to it still get their responses; new calls fail.
    pub fn remove(&self, node: NodeId) {
        if let Some(entry) = self.inner.nodes.write().remove(&node) {
            entry.removed.cancel();
        }
    }

    /// Returns the node's addresses as `host:port`, best first. An unknown node has none.
    pub fn addresses(&self, node: NodeId) -> Vec<String> {
        self.inner
            .nodes
            .read()
            .get(&node)
            .map(|entry| entry.addresses.clone())
            .unwrap_or_default()
    }

    /// All nodes with an entry, sorted by id.
    pub fn nodes(&self) -> Vec<NodeId> {
        let mut nodes: Vec<_> = self.inner.nodes.read().keys().copied().collect();
        nodes.sort();
        nodes
    }

    /// Returns a token that is cancelled when the node is removed, or `None` if it has no entry.
    pub(super) fn removal_token(&self, node: NodeId) -> Option<CancellationToken> {
        self.inner
            .nodes
            .read()
            .get(&node)
            .map(|entry| entry.removed.clone())
    }

    /// Signals that a node is reachable again, because it has opened a link to this one.
    ///
    /// This ends the backoff before the next attempt to dial it.
    pub(super) fn notify_reachable(&self) {
        self.inner.changes.send_modify(|changes| *changes += 1);
    }

    /// Returns a receiver that is notified when an address is added or a node is reachable again.
    pub(super) fn changes(&self) -> watch::Receiver<u64> {
        self.inner.changes.subscribe()
    }

    /// Applies `change` to the node's addresses, and notifies watchers if it returns `true`.
    fn change(&self, node: NodeId, change: impl FnOnce(&mut Vec<String>) -> bool) {
        let changed = {
            let mut nodes = self.inner.nodes.write();
            if nodes.len() >= MAX_NODES && !nodes.contains_key(&node) {
                tracing::warn!(%node, "the address directory is full; this node is not added");
                return;
            }
            change(&mut nodes.entry(node).or_default().addresses)
        };

        if changed {
            self.inner.changes.send_modify(|changes| *changes += 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId(1);

    fn strings(texts: &[&str]) -> Vec<String> {
        texts.iter().map(|text| (*text).to_owned()).collect()
    }

    #[test]
    fn a_learned_address_comes_first_and_a_forgotten_one_is_removed() {
        let directory = AddressDirectory::new();
        directory.set(NODE, strings(&["a:1", "b:2"]));
        directory.learn(NODE, "b:2".to_owned());
        directory.learn(NODE, "c:3".to_owned());
        assert_eq!(directory.addresses(NODE), ["c:3", "b:2", "a:1"]);
        directory.forget(NODE, "b:2");
        directory.forget(NodeId(2), "b:2");
        assert_eq!(directory.addresses(NODE), ["c:3", "a:1"]);
        assert_eq!(directory.nodes(), [NODE]);
    }

    #[test]
    fn subscribers_are_notified_of_changes_only() {
        let directory = AddressDirectory::new();
        let mut changes = directory.changes();
        directory.set(NODE, strings(&["a:1"]));
        assert!(changes.has_changed().unwrap());
        changes.mark_unchanged();
        directory.set(NODE, strings(&["a:1"]));
        directory.learn(NODE, "a:1".to_owned());
        assert!(!changes.has_changed().unwrap());
    }

    #[test]
    fn a_node_that_returns_gets_a_new_entry() {
        let directory = AddressDirectory::new();
        assert!(directory.removal_token(NODE).is_none());
        directory.set(NODE, strings(&["a:1"]));
        let first = directory.removal_token(NODE).unwrap();
        directory.remove(NODE);
        directory.set(NODE, strings(&["a:1"]));
        assert!(first.is_cancelled());
        assert!(!directory.removal_token(NODE).unwrap().is_cancelled());
    }

    #[test]
    fn addresses_and_nodes_are_limited() {
        let directory = AddressDirectory::new();
        directory.set(NODE, (0..20).map(|n| format!("a:{n}")).collect());
        assert_eq!(directory.addresses(NODE).len(), MAX_ADDRESSES);
        for n in 0..2 * MAX_NODES as u64 {
            directory.learn(NodeId(n), "a:1".to_owned());
        }
        assert_eq!(directory.nodes().len(), MAX_NODES);
    }
}
