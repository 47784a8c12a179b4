//! The direct links of this node, as carriers of tunnel packets. A *tunnel* reaches a node that
//! cannot be dialled, over the links that do exist (`tunnels`). Both ends of a link can send
//! packets.
//!
//! Both ends send a heartbeat in each periodic round of the tunnels, so a node stops using an
//! unresponsive link even before that link times out.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use callboard_base::clock;
use callboard_proto::peer::TunnelPacket;
use callboard_types::NodeId;
use callboard_util::Instant;

/// How long a link counts as alive after its last packet: three rounds.
const LIVENESS_TIMEOUT: Duration = Duration::from_millis(1_200);

/// Queues a packet on a link. Returns `false` if the link ends, or its queue is full.
pub(super) type PacketSender = Box<dyn Fn(TunnelPacket) -> bool + Send + Sync>;
/// The other node, and a number that rises with each link.
pub(super) type CarrierKey = (NodeId, u64);

/// The direct links that can carry tunnel packets.
pub(super) struct PacketCarriers {
    pub local_node: NodeId,
    links: BTreeMap<CarrierKey, PacketCarrier>,
    last_link: u64,
}

struct PacketCarrier {
    send: PacketSender,
    last_received: Option<Instant>,
}

impl PacketCarrier {
    fn is_alive(&self, now: Instant) -> bool {
        self.last_received
            .is_some_and(|received| now.saturating_since(received) < LIVENESS_TIMEOUT)
    }
}

impl PacketCarriers {
    pub fn new(local_node: NodeId) -> Self {
        Self {
            local_node,
            links: BTreeMap::new(),
            last_link: 0,
        }
    }

    pub fn add(&mut self, node: NodeId, send: PacketSender) -> CarrierKey {
        self.last_link += 1;
        self.links.insert(
            (node, self.last_link),
            PacketCarrier {
                send,
                last_received: None,
            },
        );
        (node, self.last_link)
    }

    pub fn remove(&mut self, key: CarrierKey) {
        self.links.remove(&key);
    }

    pub fn record_received(&mut self, key: CarrierKey, now: Instant) {
        if let Some(link) = self.links.get_mut(&key) {
            link.last_received = Some(now);
        }
    }

    /// Sends a heartbeat on each link that `is_selected` accepts.
    pub fn send_heartbeats(&self, is_selected: impl Fn(CarrierKey) -> bool) {
        for (key, link) in self.links.iter().filter(|(key, _)| is_selected(**key)) {
            let (neighbour, _link_number) = key;
            (link.send)(TunnelPacket {
                path: vec![self.local_node.0, neighbour.0],
                ..TunnelPacket::default()
            });
        }
    }

    /// Returns the nodes with a live link, sorted by id.
    pub fn neighbours(&self, now: Instant) -> Vec<NodeId> {
        let working = self.links.iter().filter(|(_, link)| link.is_alive(now));
        working
            .map(|((neighbour, _), _)| *neighbour)
            .collect::<BTreeSet<_>>()
            .into_iter()
            .collect()
    }

    /// Sends a packet to the next node of its path. Returns `false` if no link accepted it.
    ///
    /// Uses the oldest live link, so that packets stay in order. Unresponsive links are the
    /// fallback, because the neighbour may only be slow.
    pub fn send(&self, packet: &TunnelPacket) -> bool {
        let Some(next) = packet
            .path
            .iter()
            .skip_while(|node| **node != self.local_node.0)
            .nth(1)
        else {
            return false;
        };

        let next = NodeId(*next);
        let now = clock::monotonic();
        let links = || {
            self.links
                .range((next, 0)..=(next, u64::MAX))
                .map(|(_, link)| link)
        };
        let unresponsive =
            links().filter(|link| link.last_received.is_some() && !link.is_alive(now));
        links()
            .filter(|link| link.is_alive(now))
            .chain(unresponsive)
            .any(|link| (link.send)(packet.clone()))
    }
}
