//! Detects the nodes whose UDP datagrams do not arrive. Gossip with them uses the links, the TCP
//! connections between nodes, instead.
//!
//! A node that does not hear another one contacts it over a link. The exchange informs both, so
//! this also works if UDP is blocked in one direction only. The gossip library knows only
//! addresses, so each node has a second address that stands for its link ([`link_address`]).
//!
//! The sender's address of a datagram may differ from the one that the node advertises. So with
//! each message over a link, a node also sends its id by UDP ([`id_message`]). UDP counts as
//! blocked only if these ids do not arrive.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use callboard_types::NodeId;
use callboard_util::Instant;

/// The prefix 100::/64, which no network routes (RFC 6666).
const LINK_PREFIX: u128 = 0x0100 << 112;
/// The prefix of an id message. No message of the gossip library begins with it.
const ID_PREFIX: &[u8] = b"node";
/// The rounds without a datagram after which a node of a small cluster is contacted over a link.
/// That is long before it seems dead.
const SILENT_ROUNDS: u32 = 3;
/// UDP counts as blocked when this many messages have come over a link, in at least this time, and
/// no datagram.
const BLOCKED_MESSAGES: u32 = 10;
const BLOCKED_AFTER: Duration = Duration::from_secs(2);

/// Returns the address that stands for the link with a node.
pub(super) fn link_address(node: NodeId) -> SocketAddr {
    SocketAddr::new(
        IpAddr::V6(Ipv6Addr::from_bits(LINK_PREFIX | u128::from(node.0))),
        0,
    )
}

/// Returns the node that a [`link_address`] stands for.
pub(super) fn linked_node(address: SocketAddr) -> Option<NodeId> {
    let IpAddr::V6(ip) = address.ip() else {
        return None;
    };
    let node = NodeId(ip.to_bits() as u64);
    (link_address(node) == address).then_some(node)
}

pub(super) fn id_message(node: NodeId) -> Vec<u8> {
    [ID_PREFIX, node.0.to_le_bytes().as_slice()].concat()
}

/// Parses the node id of a message that begins with an [`id_message`].
pub(super) fn parse_id_message(message: &[u8]) -> Option<NodeId> {
    Some(NodeId(u64::from_le_bytes(
        *message.strip_prefix(ID_PREFIX)?.first_chunk()?,
    )))
}

/// What gossip knows of another node that the cluster's log names.
#[derive(Debug, Clone, Copy)]
pub(super) struct GossipPartner {
    pub node: NodeId,
    /// The gossip address, or `None` until gossip has learned of the node.
    pub address: Option<SocketAddr>,
    pub is_live: bool,
}

/// Tracks when the last datagram of each node arrived.
#[derive(Debug, Default)]
pub(super) struct UdpReachability {
    nodes: BTreeMap<NodeId, PartnerReachability>,
}

#[derive(Debug)]
struct PartnerReachability {
    partner: GossipPartner,
    /// The last datagram, or when the node became known.
    last_datagram: Instant,
    /// The messages over a link since then: when the first one came, and how many.
    link_messages: Option<(Instant, u32)>,
}

impl PartnerReachability {
    fn is_blocked(&self, now: Instant) -> bool {
        let Some((first, count)) = self.link_messages else {
            return false;
        };
        count >= BLOCKED_MESSAGES && now.saturating_since(first) >= BLOCKED_AFTER
    }
}

impl UdpReachability {
    /// Replaces the list of the other nodes.
    pub fn set_partners(
        &mut self,
        partners: impl IntoIterator<Item = GossipPartner>,
        now: Instant,
    ) {
        let mut before = std::mem::take(&mut self.nodes);
        for partner in partners {
            let state = before.remove(&partner.node).unwrap_or(PartnerReachability {
                partner,
                last_datagram: now,
                link_messages: None,
            });
            self.nodes
                .insert(partner.node, PartnerReachability { partner, ..state });
        }
    }

    /// Records a valid message. `sender` is the node whose id it contains.
    pub fn on_message(&mut self, from: SocketAddr, sender: Option<NodeId>, now: Instant) {
        if let Some(node) = linked_node(from) {
            if let Some(state) = self.nodes.get_mut(&node) {
                let (_, count) = state.link_messages.get_or_insert((now, 0));
                *count = count.saturating_add(1);
            }
            return;
        }

        let is_sender =
            |partner: &GossipPartner| partner.address == Some(from) || Some(partner.node) == sender;
        for state in self
            .nodes
            .values_mut()
            .filter(|state| is_sender(&state.partner))
        {
            state.last_datagram = now;
            state.link_messages = None;
        }
    }

    pub fn address(&self, node: NodeId) -> Option<SocketAddr> {
        self.nodes.get(&node)?.partner.address
    }

    /// Returns the nodes that have sent no datagram lately, and are to be contacted over a link.
    /// `round` is the time between two rounds of gossip.
    pub fn unresponsive(&self, round: Duration, now: Instant) -> Vec<NodeId> {
        let silence = |state: &PartnerReachability| now.saturating_since(state.last_datagram);
        let short_limit = round * SILENT_ROUNDS;
        // In a large cluster, two given nodes seldom choose each other for a round of gossip, so a
        // longer silence is normal.
        let long_limit = short_limit
            * u32::try_from(self.nodes.len().saturating_sub(3).max(1)).unwrap_or(u32::MAX);
        let hears_none = self
            .nodes
            .values()
            .all(|state| silence(state) >= short_limit);
        let limit = |state: &PartnerReachability| {
            if hears_none || !state.partner.is_live {
                short_limit
            } else {
                long_limit
            }
        };

        self.nodes
            .values()
            .filter(|state| silence(state) >= limit(state))
            .map(|state| state.partner.node)
            .collect()
    }

    /// Returns the nodes that have responded over a link, and whose datagrams have not arrived
    /// since.
    pub fn blocked(&self, now: Instant) -> BTreeSet<NodeId> {
        self.nodes
            .values()
            .filter(|state| state.is_blocked(now))
            .map(|state| state.partner.node)
            .collect()
    }

    /// Returns the blocked nodes that are alive.
    pub fn live_blocked(&self, now: Instant) -> BTreeSet<NodeId> {
        let alive = self
            .nodes
            .values()
            .filter(|state| state.partner.is_live && state.is_blocked(now));
        alive.map(|state| state.partner.node).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROUND: Duration = Duration::from_millis(200);

    fn at(millis: u64) -> Instant {
        Instant::ZERO.saturating_add(Duration::from_millis(millis))
    }

    fn address(node: u64) -> SocketAddr {
        SocketAddr::from(([192, 0, 2, 1], node as u16))
    }

    fn hearing(count: u64) -> UdpReachability {
        let partner = |node| GossipPartner {
            node: NodeId(node),
            address: Some(address(node)),
            is_live: true,
        };
        let mut hearing = UdpReachability::default();
        hearing.set_partners((1..=count).map(partner), at(0));
        hearing
    }

    #[test]
    fn addresses_of_links_and_messages_with_an_id_are_recognised() {
        let node = NodeId(u64::MAX - 1);
        assert_eq!(
            (
                linked_node(link_address(node)),
                parse_id_message(&id_message(node))
            ),
            (Some(node), Some(node))
        );
        assert_eq!(
            (
                linked_node("[::1]:0".parse().unwrap()),
                linked_node(address(1))
            ),
            (None, None)
        );
        assert_eq!(parse_id_message(b"node7"), None);
    }

    #[test]
    fn a_silent_node_is_asked_over_a_link_and_in_a_large_cluster_only_if_all_are_silent() {
        let (mut small, mut large) = (hearing(2), hearing(50));
        small.on_message(address(1), None, at(500));
        large.on_message(address(1), None, at(500));
        assert!(small.unresponsive(ROUND, at(500)).is_empty());
        assert_eq!(small.unresponsive(ROUND, at(600)), [NodeId(2)]);
        assert!(large.unresponsive(ROUND, at(600)).is_empty());
        assert_eq!(large.unresponsive(ROUND, at(1_100)).len(), 50);
    }

    #[test]
    fn udp_is_blocked_if_a_node_answers_over_a_link_and_its_id_does_not_arrive() {
        let mut hearing = hearing(2);
        for round in 0..=10 {
            hearing.on_message(link_address(NodeId(1)), None, at(round * 200));
        }
        assert!(hearing.live_blocked(at(1_999)).is_empty());
        assert_eq!(
            hearing.live_blocked(at(2_000)),
            BTreeSet::from([NodeId(1)]),
            "node 2 may be dead"
        );
        hearing.on_message(address(99), Some(NodeId(1)), at(2_100));
        assert!(hearing.blocked(at(2_100)).is_empty());
    }
}
