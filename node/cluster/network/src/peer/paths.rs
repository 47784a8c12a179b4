//! Finds a path to a node over the links that exist, and checks the path of a packet that arrives.
//! Tunnels use such paths to reach a node that cannot be dialled.
//!
//! Two nodes are *neighbours* if a direct link between them works, whichever of them has dialled
//! it. A node that needs a path queries other nodes for their neighbours, and searches the
//! responses breadth first. Each packet names its whole path (source routing). So a relay keeps no
//! state, and a packet cannot travel in a circle.
//!
//! Source: Alfatafta, Alkhatib, Alquraan and Al-Kiswany, "Toward a Generic Fault Tolerance
//! Technique for Partial Network Partitioning" (OSDI 2020).

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use callboard_types::NodeId;
use callboard_util::Instant;

/// The maximum number of nodes in a path, including both ends. It suffices to cross any connected
/// cluster of five nodes.
const MAX_PATH_NODES: usize = 5;
/// How long a node's list of its neighbours is used.
const NEIGHBOUR_LIST_TTL: Duration = Duration::from_secs(5);

/// How this node reaches another one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LinkRoute {
    /// Over connections that this node has opened to the other one's port.
    Direct,
    /// This node cannot connect. It uses a connection that is open between the two, usually one
    /// that the other node opened.
    CallBack,
    /// This node cannot connect, and this neighbour relays the traffic.
    Relayed(NodeId),
    /// The last attempt has failed, directly and over other nodes.
    Unreachable,
}

impl LinkRoute {
    pub(super) fn from_tunnel_path(path: &[NodeId]) -> Self {
        match path {
            [_, relay, _, ..] => Self::Relayed(*relay),
            _ => Self::CallBack,
        }
    }

    pub(super) fn is_tunnel(self) -> bool {
        matches!(self, Self::CallBack | Self::Relayed(_))
    }
}

/// The neighbours that each other node has reported, with the time of the report.
#[derive(Debug, Default)]
pub(super) struct NeighbourLists(BTreeMap<NodeId, (Instant, Vec<NodeId>)>);

impl NeighbourLists {
    pub fn record(&mut self, node: NodeId, neighbours: Vec<NodeId>, now: Instant) {
        self.0.insert(node, (now, neighbours));
    }

    pub fn remove_expired(&mut self, now: Instant) {
        self.0
            .retain(|_, (reported_at, _)| now.saturating_since(*reported_at) < NEIGHBOUR_LIST_TTL);
    }

    /// Returns a shortest path from `local` to each reachable node. `neighbours` are those of
    /// `local`.
    pub fn paths(&self, local: NodeId, neighbours: &[NodeId]) -> BTreeMap<NodeId, Vec<NodeId>> {
        let mut paths = BTreeMap::new();
        let mut queue = VecDeque::from([(vec![local], neighbours)]);

        while let Some((path, next)) = queue.pop_front() {
            for node in next.iter().filter(|node| **node != local) {
                let Entry::Vacant(entry) = paths.entry(*node) else {
                    continue;
                };
                let longer = [path.as_slice(), &[*node]].concat();
                if longer.len() < MAX_PATH_NODES
                    && let Some((_, further)) = self.0.get(node)
                {
                    queue.push_back((longer.clone(), further.as_slice()));
                }
                entry.insert(longer);
            }
        }

        paths
    }
}

/// What a node does with a packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PacketAction {
    /// The path ends here. The value is the node at which it began.
    Deliver(NodeId),
    Forward,
    Drop,
}

/// Whether one of `nodes` is on the path, and is not one of its ends.
pub(super) fn has_relay_in(path: &[u64], nodes: &BTreeSet<NodeId>) -> bool {
    match path {
        [_, relays @ .., _] => relays.iter().any(|relay| nodes.contains(&NodeId(*relay))),
        [] | [_] => false,
    }
}

/// Decides what to do with a packet that the neighbour `from` has sent. Only members of the cluster
/// send, relay and receive packets.
pub(super) fn route_packet(
    path: &[u64],
    from: NodeId,
    local: NodeId,
    members: &BTreeSet<NodeId>,
) -> PacketAction {
    let is_valid = path.len() <= MAX_PATH_NODES
        && path
            .iter()
            .all(|node| *node == local.0 || members.contains(&NodeId(*node)))
        && path.iter().collect::<BTreeSet<_>>().len() == path.len()
        && path.windows(2).any(|hop| hop == [from.0, local.0]);

    match path {
        [origin, .., last] if is_valid && *last == local.0 => {
            PacketAction::Deliver(NodeId(*origin))
        }
        _ if is_valid => PacketAction::Forward,
        _ => PacketAction::Drop,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(ids: &[u64]) -> Vec<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    #[test]
    fn a_path_is_a_shortest_one_and_has_a_limit() {
        let mut lists = NeighbourLists::default();
        for (node, neighbours) in [
            (2, [1, 3]),
            (3, [7, 4]),
            (4, [3, 5]),
            (5, [4, 6]),
            (7, [1, 2]),
        ] {
            lists.record(NodeId(node), nodes(&neighbours), Instant::ZERO);
        }
        let paths = lists.paths(NodeId(1), &nodes(&[2, 7]));
        assert_eq!(
            paths.keys().copied().collect::<Vec<_>>(),
            nodes(&[2, 3, 4, 5, 7])
        );
        assert_eq!(paths[&NodeId(5)], nodes(&[1, 2, 3, 4, 5]));
        assert_eq!(
            LinkRoute::from_tunnel_path(&paths[&NodeId(7)]),
            LinkRoute::CallBack
        );
        assert_eq!(
            LinkRoute::from_tunnel_path(&paths[&NodeId(4)]),
            LinkRoute::Relayed(NodeId(2))
        );
        lists.remove_expired(Instant::ZERO.saturating_add(NEIGHBOUR_LIST_TTL));
        assert_eq!(lists.paths(NodeId(1), &nodes(&[2, 7])).len(), 2);
    }

    #[test]
    fn a_packet_travels_only_between_members_and_along_its_path() {
        let members: BTreeSet<NodeId> = (1..=6).map(NodeId).collect();
        let cases: [(&[u64], PacketAction); 10] = [
            (&[1, 2], PacketAction::Deliver(NodeId(1))),
            (&[3, 1, 2], PacketAction::Deliver(NodeId(3))),
            (&[1, 2, 3], PacketAction::Forward),
            (&[1, 2, 9], PacketAction::Drop),
            (&[9, 1, 2], PacketAction::Drop),
            (&[3, 2], PacketAction::Drop),
            (&[1, 2, 1], PacketAction::Drop),
            (&[1, 2, 3, 4, 5, 6], PacketAction::Drop),
            (&[2], PacketAction::Drop),
            (&[], PacketAction::Drop),
        ];
        for (path, expected) in cases {
            assert_eq!(
                route_packet(path, NodeId(1), NodeId(2), &members),
                expected,
                "{path:?}"
            );
        }
    }

    #[test]
    fn only_a_node_between_the_ends_of_a_path_is_a_relay() {
        let gateways = BTreeSet::from([NodeId(7)]);
        assert!(has_relay_in(&[1, 7, 2], &gateways));
        for path in [&[7, 1, 2][..], &[1, 2, 7], &[7], &[]] {
            assert!(!has_relay_in(path, &gateways), "{path:?}");
        }
    }
}
