//! Carries the gossip library's messages in this node's datagrams, over sockets that the node has
//! bound.
//!
//! To the library this transport never fails. A message that cannot be sent is counted and lost,
//! like any datagram. A datagram that is not gossip of this cluster is counted and dropped.
//!
//! There is at most one socket per address family. A response is sent through the socket of its
//! family.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use callboard_base::clock;
use callboard_base::sockets::{BoundUdp, UdpSocket};
use callboard_types::NodeId;
use callboard_util::Instant;
use chitchat::transport::{Socket, Transport};
use chitchat::{ChitchatMessage, Deserializable, Serializable};
use parking_lot::Mutex;
use tokio::io::ReadBuf;
use tokio::sync::{mpsc, watch};

use super::admitted::AdmittedNodes;
use super::hearing::{self, UdpReachability};
use super::wire::{DatagramRefusal, MAX_DATAGRAM_AGE, MessageAssembler, MessageSplitter};
use super::{MembershipConfig, scan};
use crate::foreign::{ForeignContact, ForeignContacts};
use crate::peer::PeerReach;

/// The maximum size of a UDP datagram.
const MAX_DATAGRAM: usize = 65_535;
/// The delay after an error of the socket itself.
const SOCKET_ERROR_DELAY: Duration = Duration::from_millis(20);
/// The minimum time between two warnings.
const WARN_INTERVAL: Duration = Duration::from_secs(60);

/// Monotonic counters of the gossip traffic since the start.
#[derive(Debug, Default)]
pub struct GossipCounters {
    /// Datagrams that the kernel has taken. A long message needs several.
    pub datagrams_sent: AtomicU64,
    /// All datagrams, including those that were then dropped.
    pub datagrams_received: AtomicU64,
    /// The UDP payload of `datagrams_sent`.
    pub bytes_sent: AtomicU64,
    /// The UDP payload of `datagrams_received`.
    pub bytes_received: AtomicU64,
    /// Complete messages that were passed to the library.
    pub messages_received: AtomicU64,
    /// Datagrams that could not be sent.
    pub send_failed: AtomicU64,
    /// Datagrams with a wrong HMAC tag: from unauthenticated senders, or from a different cluster.
    pub forged: AtomicU64,
    /// Datagrams with a valid tag but a time too far from this node's clock.
    pub stale: AtomicU64,
    /// Datagrams that are not gossip or exceed a limit.
    pub malformed: AtomicU64,
    /// Nodes in messages that were ignored, because the cluster does not know them and there are
    /// too many.
    pub ignored: AtomicU64,
    /// How often the gossip library ended unexpectedly and was started again.
    pub restarts: AtomicU64,
}

impl GossipCounters {
    pub(super) fn add(counter: &AtomicU64, more: usize) {
        counter.fetch_add(more as u64, Ordering::Relaxed);
    }
}

/// The node's bound sockets, in the form that the gossip library opens. It may open them again
/// after it has dropped them.
#[derive(Debug)]
pub struct GossipSockets {
    sockets: Arc<Vec<UdpSocket>>,
    config: MembershipConfig,
    counters: Arc<GossipCounters>,
}

impl GossipSockets {
    /// Registers the bound sockets with the runtime.
    ///
    /// # Errors
    ///
    /// If there is no socket, or the runtime does not accept one.
    pub fn new(
        sockets: Vec<BoundUdp>,
        config: &MembershipConfig,
        counters: Arc<GossipCounters>,
    ) -> io::Result<Self> {
        if sockets.is_empty() {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                "gossip needs a socket",
            ));
        }

        let sockets: Vec<_> = sockets
            .into_iter()
            .map(BoundUdp::start)
            .collect::<io::Result<_>>()?;
        Ok(Self {
            sockets: Arc::new(sockets),
            config: config.clone(),
            counters,
        })
    }

    /// Sends a gateway's datagram that ends with the cluster's name, like a request of the library.
    ///
    /// A member ignores it. A node that has lost its disk learns from it that its cluster still
    /// exists ([`super::names_cluster`]).
    pub async fn advertise_cluster(&self, to: SocketAddr) {
        let name = self.config.cluster.as_bytes();
        let length = u16::try_from(name.len()).unwrap_or(u16::MAX).to_le_bytes();
        let message = [&hearing::id_message(self.config.node), &length[..], name].concat();
        let datagrams = MessageSplitter::new(self.config.keys.clone(), rand::random())
            .split(&message, clock::wall());

        send(
            &self.sockets,
            to,
            datagrams.unwrap_or_default(),
            &self.counters,
        )
        .await;
    }

    /// Records the senders of this cluster's gossip on a gateway, without responding. Never
    /// returns.
    pub async fn record_senders(&self, senders: watch::Sender<Option<SocketAddr>>) {
        let mut socket = self.socket();
        while let Ok((from, _)) = socket.recv().await {
            if hearing::linked_node(from).is_none() {
                senders.send_replace(Some(from));
            }
        }
    }

    fn socket(&self) -> OpenSocket {
        OpenSocket {
            sockets: self.sockets.clone(),
            next_socket: 0,
            buffer: vec![0; MAX_DATAGRAM],
            encoded: Vec::new(),
            splitter: MessageSplitter::new(self.config.keys.clone(), rand::random()),
            assembler: MessageAssembler::new(self.config.keys.clone()),
            admitted: AdmittedNodes::new(self.config.registered.clone()),
            node: self.config.node,
            links: self.config.links.clone(),
            from_links: self.config.links.as_ref().map(PeerReach::datagrams),
            udp_reachability: self.config.udp_reachability.clone(),
            counters: self.counters.clone(),
            cluster_name: self.config.cluster.clone(),
            foreign: self.config.foreign.clone(),
            warned_at: None,
        }
    }
}

#[async_trait]
impl Transport for GossipSockets {
    async fn open(&self, _: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
        Ok(Box::new(self.socket()))
    }
}

/// The library's socket: signs and splits outgoing messages, and verifies and assembles incoming
/// ones.
struct OpenSocket {
    sockets: Arc<Vec<UdpSocket>>,
    /// The socket that is polled first next time, so that a busy socket does not block the other.
    next_socket: usize,
    buffer: Vec<u8>,
    encoded: Vec<u8>,
    splitter: MessageSplitter,
    assembler: MessageAssembler,
    admitted: AdmittedNodes,
    /// This node.
    node: NodeId,
    links: Option<PeerReach>,
    from_links: Option<mpsc::Receiver<(NodeId, Bytes)>>,
    udp_reachability: Arc<Mutex<UdpReachability>>,
    cluster_name: String,
    foreign: ForeignContacts,
    counters: Arc<GossipCounters>,
    /// When the last warning was logged.
    warned_at: Option<Instant>,
}

#[async_trait]
impl Socket for OpenSocket {
    async fn send(&mut self, to: SocketAddr, message: ChitchatMessage) -> anyhow::Result<()> {
        self.encoded.clear();
        message.serialize(&mut self.encoded);
        let Some(datagrams) = self.splitter.split(&self.encoded, clock::wall()) else {
            GossipCounters::add(&self.counters.send_failed, 1);
            return Ok(());
        };

        let (to, datagrams) = match hearing::linked_node(to) {
            Some(node) => match self.send_over_link(node, datagrams) {
                Some(udp_probe) => udp_probe,
                None => return Ok(()),
            },
            None => (to, datagrams),
        };
        send(&self.sockets, to, datagrams, &self.counters).await;
        Ok(())
    }

    // The library may drop this future at any await, so it keeps no state across one.
    async fn recv(&mut self) -> anyhow::Result<(SocketAddr, ChitchatMessage)> {
        loop {
            match std::future::poll_fn(|cx| self.poll_datagram(cx)).await {
                Ok((length, from)) => {
                    if let Some(message) = self.decode(length, from) {
                        return Ok((from, message));
                    }
                }
                Err(error) => {
                    tracing::debug!(%error, "the gossip socket reports an error");
                    tokio::time::sleep(SOCKET_ERROR_DELAY).await;
                }
            }
        }
    }
}

impl OpenSocket {
    /// Sends datagrams over the link to `node`.
    ///
    /// Returns the node's address, and the datagrams with this node's id that must go there by UDP.
    fn send_over_link(
        &mut self,
        node: NodeId,
        datagrams: Vec<Vec<u8>>,
    ) -> Option<(SocketAddr, Vec<Vec<u8>>)> {
        let links = self.links.as_ref()?;
        for datagram in datagrams {
            links.send_datagram(node, datagram.into());
        }

        let address = self.udp_reachability.lock().address(node)?;
        Some((
            address,
            self.splitter
                .split(&hearing::id_message(self.node), clock::wall())?,
        ))
    }

    fn poll_datagram(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<(usize, SocketAddr)>> {
        if let Some(from_links) = &mut self.from_links
            && let Poll::Ready(Some((node, datagram))) = from_links.poll_recv(cx)
        {
            let length = datagram.len().min(self.buffer.len());
            self.buffer[..length].copy_from_slice(&datagram[..length]);
            return Poll::Ready(Ok((length, hearing::link_address(node))));
        }

        let count = self.sockets.len();
        for step in 0..count {
            let index = (self.next_socket + step) % count;
            let Some(socket) = self.sockets.get(index) else {
                continue;
            };
            let mut buffer = ReadBuf::new(&mut self.buffer);
            if let Poll::Ready(received) = socket.poll_recv_from(cx, &mut buffer) {
                self.next_socket = index + 1;
                let length = buffer.filled().len();
                return Poll::Ready(received.map(|from| (length, from)));
            }
        }
        Poll::Pending
    }

    /// Processes the datagram in the buffer. Returns the message for the library that it completes,
    /// if any.
    fn decode(&mut self, length: usize, from: SocketAddr) -> Option<ChitchatMessage> {
        GossipCounters::add(&self.counters.datagrams_received, 1);
        GossipCounters::add(&self.counters.bytes_received, length);

        let datagram = self.buffer.get(..length)?;
        let mut message = match self.assembler.receive(from, datagram, clock::wall()) {
            Ok(message) => message?,
            Err(DatagramRefusal::Forged) => {
                GossipCounters::add(&self.counters.forged, 1);
                if super::names_cluster(self.buffer.get(..length)?, &self.cluster_name) {
                    self.foreign.record(ForeignContact::Gossip(from));
                }
                return None;
            }
            Err(DatagramRefusal::Stale) => {
                GossipCounters::add(&self.counters.stale, 1);
                if self.claim_warning_slot() {
                    let minutes = MAX_DATAGRAM_AGE.as_secs() / 60;
                    tracing::warn!(
                        %from,
                        "gossip of a node is ignored: its clock and this node's differ by more \
                         than {minutes} minutes"
                    );
                }
                return None;
            }
            Err(DatagramRefusal::Malformed) => {
                GossipCounters::add(&self.counters.malformed, 1);
                return None;
            }
        };

        let sender = hearing::parse_id_message(&message);
        self.udp_reachability
            .lock()
            .on_message(from, sender, clock::monotonic());
        // An id message only shows that UDP works, and is not for the library.
        if sender.is_some() {
            return None;
        }

        let decoded = if scan::is_acceptable(&message) {
            let ignored = self.admitted.filter(&mut message, clock::monotonic());
            self.record_ignored(ignored, from);
            ChitchatMessage::deserialize(&mut message.as_slice()).ok()
        } else {
            None
        };

        let counter = if decoded.is_some() {
            &self.counters.messages_received
        } else {
            &self.counters.malformed
        };
        GossipCounters::add(counter, 1);
        decoded
    }

    fn record_ignored(&mut self, ignored: usize, from: SocketAddr) {
        GossipCounters::add(&self.counters.ignored, ignored);
        if ignored > 0 && self.claim_warning_slot() {
            tracing::warn!(
                %from,
                ignored,
                "gossip names many nodes that the cluster does not know: they are ignored"
            );
        }
    }

    /// Returns whether a warning may be logged now, and if so, starts the next interval.
    fn claim_warning_slot(&mut self) -> bool {
        let now = clock::monotonic();
        let is_allowed = self
            .warned_at
            .is_none_or(|last| now.saturating_since(last) >= WARN_INTERVAL);
        if is_allowed {
            self.warned_at = Some(now);
        }
        is_allowed
    }
}

async fn send(
    sockets: &[UdpSocket],
    to: SocketAddr,
    datagrams: Vec<Vec<u8>>,
    counters: &GossipCounters,
) {
    let Some(socket) = socket_for(sockets, to) else {
        return;
    };

    for datagram in datagrams {
        match socket.send_to(&datagram, to).await {
            Ok(sent) => {
                GossipCounters::add(&counters.datagrams_sent, 1);
                GossipCounters::add(&counters.bytes_sent, sent);
            }
            Err(error) => {
                GossipCounters::add(&counters.send_failed, 1);
                tracing::trace!(%to, %error, "a gossip datagram could not be sent");
                return;
            }
        }
    }
}

/// Returns the socket with the address family of `to`, or else the first one.
fn socket_for(sockets: &[UdpSocket], to: SocketAddr) -> Option<&UdpSocket> {
    let has_same_family = |socket: &&UdpSocket| {
        socket
            .local_addr()
            .is_ok_and(|local| local.is_ipv4() == to.is_ipv4())
    };
    sockets.iter().find(has_same_family).or(sockets.first())
}
