//! The state of one node's relay (the proxy that emulates its network link), and the model that
//! computes when bytes pass through it. The model takes the time as an argument and never sleeps.

use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::sync::OnceLock;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

/// The state of the network at one node. It is the same in both directions.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct LinkConditions {
    /// The delay in each direction: half of a round trip.
    pub delay: Duration,
    /// The bandwidth in bytes per second, or `None` for no limit.
    pub bandwidth: Option<NonZeroU64>,
    /// The fraction of stream chunks and datagrams that get lost, from 0 to 1.
    pub loss: f64,
    /// Whether all traffic is blocked. The sender gets no error.
    pub blocked: bool,
}

impl LinkConditions {
    /// A link without delay, loss or a bandwidth limit.
    pub const PERFECT: Self = Self {
        delay: Duration::ZERO,
        bandwidth: None,
        loss: 0.0,
        blocked: false,
    };

    /// Returns an otherwise perfect link with this round-trip time.
    pub fn with_round_trip(round_trip: Duration) -> Self {
        Self {
            delay: round_trip / 2,
            ..Self::PERFECT
        }
    }

    /// Decides at random whether the next chunk or datagram is lost.
    pub(super) fn should_drop(self) -> bool {
        self.loss > 0.0 && rand::random_bool(self.loss)
    }
}

/// The payload bytes of all streams and datagrams of one node since its relay opened.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RelayedBytes {
    /// The bytes sent to other nodes.
    pub sent: u64,
    /// The bytes received from other nodes.
    pub received: u64,
}

/// The relay of one node.
#[derive(Debug)]
pub struct NodeRelay {
    address: SocketAddr,
    /// Where the node itself listens.
    pub(super) target: SocketAddr,
    /// The process id of the node's parent, by which the streams that the node opens are
    /// recognized.
    pub(super) supervisor: OnceLock<u32>,
    conditions: watch::Sender<LinkConditions>,
    uplink: Mutex<LinkQueue>,
    downlink: Mutex<LinkQueue>,
}

impl NodeRelay {
    pub(super) fn new(address: SocketAddr, target: SocketAddr, conditions: LinkConditions) -> Self {
        Self {
            address,
            target,
            supervisor: OnceLock::new(),
            conditions: watch::Sender::new(conditions),
            uplink: Mutex::default(),
            downlink: Mutex::default(),
        }
    }

    /// The address that the node must advertise. It has the relay's own loopback IP and the node's
    /// port.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Changes the conditions. Bytes already in flight keep their arrival time.
    pub fn set_conditions(&self, conditions: LinkConditions) {
        self.conditions.send_replace(conditions);
    }

    /// Sets the parent of the node's process. Streams that its children open are then attributed to
    /// this node. Only the first call has an effect.
    pub fn set_supervisor(&self, process: u32) {
        self.supervisor.get_or_init(|| process);
    }

    /// Returns the number of bytes relayed so far.
    pub fn bytes(&self) -> RelayedBytes {
        RelayedBytes {
            sent: self.uplink.lock().bytes,
            received: self.downlink.lock().bytes,
        }
    }

    pub(super) fn conditions(&self) -> LinkConditions {
        *self.conditions.borrow()
    }

    pub(super) async fn wait_until_unblocked(&self) {
        // The wait cannot fail, because `self` has the sender.
        let _ = self
            .conditions
            .subscribe()
            .wait_for(|conditions| !conditions.blocked)
            .await;
    }
}

/// Counts `length` bytes, and returns the time at which they will have passed the sender's uplink
/// and the receiver's downlink. The delay comes after that. A sender or receiver that is `None` is
/// unknown, and has no limit.
pub(super) fn transmit(
    from: Option<&NodeRelay>,
    to: Option<&NodeRelay>,
    length: usize,
    now: Instant,
) -> Instant {
    let sent_at = from.map(|node| {
        node.uplink
            .lock()
            .push(length, node.conditions().bandwidth, now)
    });
    let received_at = to.map(|node| {
        node.downlink
            .lock()
            .push(length, node.conditions().bandwidth, now)
    });

    sent_at.max(received_at).unwrap_or(now)
}

/// One direction of a node's link. It sends bytes in the order in which they come.
#[derive(Debug, Default)]
struct LinkQueue {
    bytes: u64,
    /// The time at which the last queued byte passes. `None` if nothing was sent, or there is no
    /// limit.
    busy_until: Option<Instant>,
}

impl LinkQueue {
    /// Queues `length` bytes and returns the time at which they will have passed.
    fn push(&mut self, length: usize, bandwidth: Option<NonZeroU64>, now: Instant) -> Instant {
        self.bytes += length as u64;
        let start = self
            .busy_until
            .map_or(now, |busy_until| busy_until.max(now));
        self.busy_until = bandwidth
            .map(|rate| start + Duration::from_secs_f64(length as f64 / rate.get() as f64));
        self.busy_until.unwrap_or(now)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    pub fn relay(conditions: LinkConditions) -> NodeRelay {
        let nowhere = SocketAddr::from(([127, 0, 0, 1], 0));
        NodeRelay::new(nowhere, nowhere, conditions)
    }

    pub fn limited(bandwidth: u64) -> LinkConditions {
        LinkConditions {
            bandwidth: NonZeroU64::new(bandwidth),
            ..LinkConditions::PERFECT
        }
    }

    #[test]
    fn all_that_a_node_sends_shares_its_bandwidth() {
        let [sender, first, second] = [limited(1_000); 3].map(relay);
        let now = Instant::now();
        assert_eq!(
            transmit(Some(&sender), Some(&first), 1_000, now),
            now + SECOND
        );
        assert_eq!(
            transmit(Some(&sender), Some(&second), 1_000, now),
            now + 2 * SECOND
        );
        assert_eq!(
            sender.bytes(),
            RelayedBytes {
                sent: 2_000,
                received: 0
            }
        );
    }

    #[test]
    fn all_that_a_node_receives_shares_its_bandwidth() {
        let [receiver, other] = [limited(1_000); 2].map(relay);
        let now = Instant::now();
        assert_eq!(
            transmit(Some(&other), Some(&receiver), 1_000, now),
            now + SECOND
        );
        assert_eq!(
            transmit(None, Some(&receiver), 1_000, now),
            now + 2 * SECOND
        );
        assert_eq!(
            receiver.bytes(),
            RelayedBytes {
                sent: 0,
                received: 2_000
            }
        );
    }

    #[test]
    fn the_two_directions_do_not_share_a_bandwidth() {
        let [one, other] = [limited(1_000); 2].map(relay);
        let now = Instant::now();
        assert_eq!(transmit(Some(&one), Some(&other), 1_000, now), now + SECOND);
        assert_eq!(transmit(Some(&other), Some(&one), 1_000, now), now + SECOND);
    }

    #[test]
    fn an_idle_link_saves_no_bandwidth_for_later() {
        let node = relay(limited(1_000));
        let later = transmit(Some(&node), None, 1_000, Instant::now()) + 60 * SECOND;
        assert_eq!(transmit(Some(&node), None, 1_000, later), later + SECOND);
    }

    #[test]
    fn a_limit_that_is_lifted_holds_up_no_further_bytes() {
        let node = relay(limited(1));
        let now = Instant::now();
        transmit(Some(&node), None, 1_000, now);
        node.set_conditions(LinkConditions::PERFECT);
        assert_eq!(transmit(Some(&node), None, 1_000, now), now);
    }
}
