//! Decides which nodes the gossip library learns of.
//!
//! The library remembers every node that a message names, and spreads it to all others. A program
//! with the cluster's key could invent so many that the list of them no longer fits into a message;
//! then healthy nodes would not hear of each other. So nodes beyond a limit are removed from a
//! message before the library gets it.
//!
//! The meta group's log registers every real node soon after its start, and gossip cannot change
//! that log. So the limit for unregistered nodes is low. A real node that is refused only has to
//! wait until it is registered.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use callboard_types::NodeId;
use callboard_util::Instant;
use parking_lot::RwLock;

use super::{announce, scan};

/// The maximum number of admitted nodes that the log has not registered yet.
pub(super) const MAX_UNREGISTERED: usize = 64;
/// The maximum number of admitted nodes, counting restarts. Fewer than a message may name (`scan`).
const MAX_ADMITTED: usize = 900;
/// A node that no message has named for this long is forgotten here. Messages name a live node all
/// the time.
const FORGET_AFTER: Duration = Duration::from_secs(60);

/// The nodes that the cluster's log names. Clones share the list.
#[derive(Debug, Clone, Default)]
pub struct RegisteredNodes(Arc<RwLock<BTreeSet<NodeId>>>);

impl RegisteredNodes {
    pub fn replace(&self, nodes: impl IntoIterator<Item = NodeId>) {
        let nodes: BTreeSet<NodeId> = nodes.into_iter().collect();
        if *self.0.read() != nodes {
            *self.0.write() = nodes;
        }
    }

    pub fn all(&self) -> BTreeSet<NodeId> {
        self.0.read().clone()
    }

    pub fn contains(&self, node: NodeId) -> bool {
        self.0.read().contains(&node)
    }
}

/// The nodes that the library may know.
#[derive(Debug)]
pub struct AdmittedNodes {
    registered: RegisteredNodes,
    /// The admitted nodes, by the ids that the library uses. A node that restarts gets a new id.
    known: BTreeMap<Vec<u8>, AdmittedNode>,
}

#[derive(Debug)]
struct AdmittedNode {
    node: NodeId,
    /// When a message last named it.
    last_seen: Instant,
    /// Whether the log has ever registered the node.
    was_registered: bool,
}

impl AdmittedNodes {
    pub fn new(registered: RegisteredNodes) -> Self {
        Self {
            registered,
            known: BTreeMap::new(),
        }
    }

    /// Removes from a message the nodes beyond the limits. Returns how many were removed.
    pub fn filter(&mut self, message: &mut Vec<u8>, now: Instant) -> usize {
        let Self { registered, known } = self;
        let mut unregistered = None;
        scan::retain_nodes(message, |mention| {
            if let Some(known) = known.get_mut(mention.id) {
                known.last_seen = now;
                known.was_registered = known.was_registered || registered.contains(known.node);
                return true;
            }

            let Some(node) = std::str::from_utf8(mention.name)
                .ok()
                .and_then(announce::parse_node_id)
            else {
                return false;
            };

            // Expire and count at most once per message, and only if it names a new node.
            let unregistered = unregistered.get_or_insert_with(|| {
                known.retain(|_, admitted| now.saturating_since(admitted.last_seen) < FORGET_AFTER);
                known
                    .values()
                    .filter(|admitted| !admitted.was_registered)
                    .count()
            });
            let was_registered = registered.contains(node);
            if known.len() >= MAX_ADMITTED || (!was_registered && *unregistered >= MAX_UNREGISTERED)
            {
                return false;
            }

            if !was_registered {
                *unregistered += 1;
            }
            known.insert(
                mention.id.to_vec(),
                AdmittedNode {
                    node,
                    last_seen: now,
                    was_registered,
                },
            );
            true
        })
    }
}

#[cfg(test)]
pub(super) mod tests {
    use chitchat::{ChitchatMessage, Deserializable};

    use super::*;

    /// A question of the library to a node of the cluster `test`, from a node that knows these.
    pub fn question(nodes: impl IntoIterator<Item = u64>) -> Vec<u8> {
        let text = |text: &str| [&(text.len() as u16).to_le_bytes(), text.as_bytes()].concat();
        let node = |node: u64| {
            let (name, start) = (
                text(&announce::format_node_id(NodeId(node))),
                1u64.to_le_bytes(),
            );
            [
                &name[..],
                &start,
                &[4, 127, 0, 0, 1, 9, 0],
                &1u64.to_le_bytes(),
                &[0; 16],
            ]
            .concat()
        };
        let nodes: Vec<_> = nodes.into_iter().map(node).collect();
        let count = (nodes.len() as u16).to_le_bytes();
        [
            &45_139u16.to_le_bytes()[..],
            &[0, 0],
            &count,
            &nodes.concat(),
            &text("test"),
        ]
        .concat()
    }

    fn at(seconds: u64) -> Instant {
        Instant::ZERO.saturating_add(Duration::from_secs(seconds))
    }

    #[test]
    fn invented_nodes_are_limited_and_do_not_keep_out_those_of_the_cluster() {
        let registered = RegisteredNodes::default();
        let mut admitted = AdmittedNodes::new(registered.clone());
        let mut filter = |nodes: Vec<u64>, seconds| {
            let mut message = question(nodes);
            let refused = admitted.filter(&mut message, at(seconds));
            assert!(
                scan::is_acceptable(&message)
                    && ChitchatMessage::deserialize(&mut message.as_slice()).is_ok()
            );
            (refused, message)
        };
        registered.replace([NodeId(1), NodeId(2)]);
        assert_eq!(filter(vec![1, 7], 0), (0, question([1, 7])));
        let (refused, _) = filter((1_000..1_900).collect(), 1);
        assert_eq!(refused, 900 - (MAX_UNREGISTERED - 1));
        assert_eq!(
            filter(vec![1, 2, 3, 7], 2),
            (1, question([1, 2, 7])),
            "3 is a stranger"
        );
        registered.replace([1, 2, 3].map(NodeId));
        assert_eq!(filter(vec![3], 3), (0, question([3])));
        let later = FORGET_AFTER.as_secs() + 3;
        assert_eq!(
            filter(vec![8, 9], later),
            (0, question([8, 9])),
            "the invented ones are forgotten"
        );
    }

    #[test]
    fn nodes_are_limited_even_if_they_have_ids_of_the_cluster() {
        let registered = RegisteredNodes::default();
        registered.replace((0..2_000).map(NodeId));
        let mut admitted = AdmittedNodes::new(registered);
        assert_eq!(admitted.filter(&mut question(0..800), at(0)), 0);
        assert_eq!(admitted.filter(&mut question(700..1_000), at(0)), 100);
        assert_eq!(admitted.filter(&mut question(0..900), at(0)), 0);
    }

    #[test]
    fn messages_without_a_list_of_nodes_stay_as_they_are() {
        let mut admitted = AdmittedNodes::new(RegisteredNodes::default());
        for kind in [2, 3] {
            let mut message = [&45_139u16.to_le_bytes()[..], &[0, kind, 0]].concat();
            let before = message.clone();
            assert_eq!(admitted.filter(&mut message, at(0)), 0);
            assert_eq!(message, before);
        }
    }
}
