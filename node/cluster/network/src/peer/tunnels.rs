//! Connections to nodes that cannot be dialled: byte streams in packets, over the direct links that
//! exist. Those links are the *carriers*, and the nodes at their other ends are *neighbours*.
//!
//! A tunnel replaces only the TCP connection. TLS and the handshake of the link pass through it
//! from end to end, so a relay gets no more trust than the network. A relay opens no connection for
//! a packet: it passes the packet to a member with which it has a link, or reports that it cannot.
//!
//! A tunnel is tried only along a known path (`paths`). A dead node has none. It costs a few
//! queries per round, and does not delay the attempts to dial it.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use std::{fmt, io};

use bytes::Bytes;
use callboard_base::clock;
use callboard_base::simulated::SimulatedStream;
use callboard_base::sockets::TcpStream;
use callboard_proto::peer::frame::Content;
use callboard_proto::peer::{Frames, TunnelPacket, TunnelStep};
use callboard_types::NodeId;
use callboard_util::Instant;
use parking_lot::Mutex;
use prost::Message;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::mpsc;

use super::carriers::{CarrierKey, PacketCarriers, PacketSender};
use super::outbox::MAX_PACKET;
use super::paths::{self, LinkRoute, NeighbourLists, PacketAction};
use super::tunnel_end::TunnelEnd;

/// The time between two calls of [`PeerTunnels::on_round`].
pub(super) const ROUND_INTERVAL: Duration = Duration::from_millis(400);
/// The address of both ends of a tunnel.
pub(super) const NO_ADDRESS: SocketAddr =
    SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);
/// The maximum number of tunnels that end at this node.
const MAX_TUNNELS: usize = 1_024;
/// The maximum number of datagrams that wait for gossip.
const MAX_QUEUED_DATAGRAMS: usize = 512;
/// The maximum number of nodes that are queried for their neighbours in one round.
const MAX_QUERIES_PER_ROUND: usize = 16;
/// The maximum number of neighbours in a response.
const MAX_LISTED_NEIGHBOURS: usize = 2_048;
/// During a search, a node makes links to this many members. Without them there may be no path.
const WANTED_NEIGHBOURS: usize = 8;
/// How long the search for paths continues after an attempt that found none.
const SEARCH_DURATION: Duration = Duration::from_secs(5);
/// How long a node sends queries in every round after a new fault. Later it does so once in
/// [`SLOW_ROUNDS`].
const FAST_SEARCH_DURATION: Duration = Duration::from_secs(10);
const SLOW_ROUNDS: usize = 5;

/// The node at the other end, and the number that the opening node has chosen.
pub(super) type TunnelKey = (NodeId, u64);

/// The tunnels of this node, and its work as a relay. Clones share them.
#[derive(Clone)]
pub(super) struct PeerTunnels(Arc<Mutex<TunnelTable>>);

struct TunnelTable {
    /// The nodes that the cluster's log names.
    members: BTreeSet<NodeId>,
    /// The members that must not relay packets, because they could forge their origins.
    enrolled_gateways: BTreeSet<NodeId>,
    carriers: PacketCarriers,
    neighbour_lists: NeighbourLists,
    ends: BTreeMap<TunnelKey, TunnelEnd>,
    /// The number of the last tunnel that this node opened. It begins at a random value, so that
    /// two nodes, or two starts of one, do not use the same numbers.
    last_number: u64,
    accepted: Option<mpsc::Sender<TunnelKey>>,
    datagrams: Option<mpsc::Sender<(NodeId, Bytes)>>,
    round: usize,
    search_until: Instant,
    fast_search_until: Instant,
    /// The time until which another node searches for paths, and may need this one as a relay.
    peer_search_until: Instant,
}

impl PeerTunnels {
    pub fn new(local: NodeId) -> Self {
        Self(Arc::new(Mutex::new(TunnelTable {
            members: BTreeSet::new(),
            enrolled_gateways: BTreeSet::new(),
            carriers: PacketCarriers::new(local),
            neighbour_lists: NeighbourLists::default(),
            ends: BTreeMap::new(),
            last_number: rand::random(),
            accepted: None,
            datagrams: None,
            round: 0,
            search_until: Instant::ZERO,
            fast_search_until: Instant::ZERO,
            peer_search_until: Instant::ZERO,
        })))
    }

    pub fn set_members(&self, members: BTreeSet<NodeId>) {
        self.0.lock().members = members;
    }

    pub fn set_enrolled_gateways(&self, gateways: BTreeSet<NodeId>) {
        self.0.lock().enrolled_gateways = gateways;
    }

    /// Uses a direct link with `node` for packets, until the result is dropped.
    pub fn add_carrier(&self, node: NodeId, send: PacketSender) -> CarrierLink {
        let mut table = self.0.lock();
        let key = table.carriers.add(node, send);
        if table.members.contains(&node) {
            table.carriers.send_heartbeats(|link| link == key);
        }

        CarrierLink {
            tunnels: self.clone(),
            key,
        }
    }

    /// Returns a receiver for the tunnels that other nodes open. Only the first caller gets one.
    pub fn listen(&self) -> Option<mpsc::Receiver<TunnelKey>> {
        let mut table = self.0.lock();
        if table.accepted.is_some() {
            return None;
        }

        let (sender, receiver) = mpsc::channel(MAX_TUNNELS);
        table.accepted = Some(sender);
        Some(receiver)
    }

    /// Returns the stream of a tunnel that [`listen`](Self::listen) has reported.
    pub fn accept(&self, key: TunnelKey) -> TcpStream {
        TcpStream::from_stream(TunnelStream {
            tunnels: self.clone(),
            key,
        })
    }

    /// Opens a tunnel to the port of `node`. Returns `None` immediately if no path is known; then
    /// the search for one continues.
    pub async fn open(&self, node: NodeId, timeout: Duration) -> Option<(TcpStream, LinkRoute)> {
        let (key, route) = self.0.lock().open(node, clock::monotonic())?;
        let stream = TunnelStream {
            tunnels: self.clone(),
            key,
        };

        let accepted = poll_fn(|cx| {
            stream
                .with_end(|end, _| end.poll_accepted(cx))
                .unwrap_or(Poll::Ready(false))
        });
        let is_accepted = tokio::time::timeout(timeout, accepted)
            .await
            .unwrap_or(false);
        is_accepted.then(|| (TcpStream::from_stream(stream), route))
    }

    /// Starts a search for paths, because a link was lost or its first dial has failed.
    pub fn record_fault(&self) {
        let mut table = self.0.lock();
        let now = clock::monotonic();
        table.search_until = now.saturating_add(SEARCH_DURATION);
        table.fast_search_until = now.saturating_add(FAST_SEARCH_DURATION);
    }

    pub fn neighbours(&self) -> Vec<NodeId> {
        self.0.lock().carriers.neighbours(clock::monotonic())
    }

    /// Sends a datagram to a neighbour, or else along a tunnel to the node. It may be lost.
    pub fn send_datagram(&self, node: NodeId, body: Bytes) {
        let table = self.0.lock();
        let mut tunnels = table
            .ends
            .range((node, 0)..=(node, u64::MAX))
            .filter_map(|(_, end)| end.path());
        let is_neighbour = || {
            table
                .carriers
                .neighbours(clock::monotonic())
                .contains(&node)
        };
        let path = match tunnels.next_back() {
            Some(tunnel_path) if !is_neighbour() => tunnel_path.to_vec(),
            Some(_) | None => vec![table.carriers.local_node.0, node.0],
        };

        let step = TunnelStep::Datagram.into();
        table.carriers.send(&TunnelPacket {
            path,
            step,
            body,
            ..TunnelPacket::default()
        });
    }

    /// Returns a receiver for the datagrams of neighbours. Only the last caller gets them.
    pub fn datagrams(&self) -> mpsc::Receiver<(NodeId, Bytes)> {
        let (sender, receiver) = mpsc::channel(MAX_QUEUED_DATAGRAMS);
        self.0.lock().datagrams = Some(sender);
        receiver
    }

    /// Sends heartbeats and neighbour queries. Returns the nodes to which this one should make a
    /// link.
    pub fn on_round(&self) -> Vec<NodeId> {
        self.0.lock().on_round(clock::monotonic())
    }
}

impl TunnelTable {
    fn paths(&self, now: Instant) -> BTreeMap<NodeId, Vec<NodeId>> {
        self.neighbour_lists
            .paths(self.carriers.local_node, &self.carriers.neighbours(now))
    }

    fn open(&mut self, node: NodeId, now: Instant) -> Option<(TunnelKey, LinkRoute)> {
        self.search_until = now.saturating_add(SEARCH_DURATION);
        let path = self.paths(now).remove(&node)?;
        if self.ends.len() >= MAX_TUNNELS {
            return None;
        }

        self.last_number = self.last_number.wrapping_add(1);
        let mut end = TunnelEnd::new(to_wire_path(&path), self.last_number, now);
        end.send(&self.carriers, TunnelStep::Open, Bytes::new());
        self.ends.insert((node, self.last_number), end);
        Some(((node, self.last_number), LinkRoute::from_tunnel_path(&path)))
    }

    fn on_round(&mut self, now: Instant) -> Vec<NodeId> {
        self.round = self.round.wrapping_add(1);
        self.neighbour_lists.remove_expired(now);
        self.carriers
            .send_heartbeats(|(node, _)| self.members.contains(&node));
        for end in self.ends.values_mut() {
            end.on_round(&self.carriers, now);
        }

        if now < self.search_until
            && (now < self.fast_search_until || self.round.is_multiple_of(SLOW_ROUNDS))
        {
            self.query_neighbours(now);
        }
        if now >= self.search_until.max(self.peer_search_until) {
            return Vec::new();
        }

        // Each node links to the members that follow it by id, so that the links are spread evenly.
        let local = self.carriers.local_node;
        let neighbours = self.carriers.neighbours(now);
        let successors = self
            .members
            .range(local..)
            .chain(self.members.range(..local))
            .copied()
            .filter(|node| *node != local);
        successors
            .take(WANTED_NEIGHBOURS)
            .filter(|node| !neighbours.contains(node))
            .collect()
    }

    /// Requests the neighbour lists of some reachable nodes, rotating through them by round.
    fn query_neighbours(&self, now: Instant) {
        let paths = self.paths(now);
        let first = self.round.wrapping_mul(MAX_QUERIES_PER_ROUND) % paths.len().max(1);

        for path in paths
            .values()
            .cycle()
            .skip(first)
            .take(MAX_QUERIES_PER_ROUND.min(paths.len()))
        {
            let query = TunnelPacket {
                path: to_wire_path(path),
                step: TunnelStep::Ask.into(),
                ..TunnelPacket::default()
            };
            self.carriers.send(&query);
        }
    }

    /// Relays a packet, or handles it if its path ends at this node.
    fn on_packet(&mut self, link: CarrierKey, packet: &TunnelPacket, now: Instant) {
        if packet.encoded_len() > MAX_PACKET
            || paths::has_relay_in(&packet.path, &self.enrolled_gateways)
        {
            return;
        }

        let (neighbour, _link_number) = link;
        let origin = match paths::route_packet(
            &packet.path,
            neighbour,
            self.carriers.local_node,
            &self.members,
        ) {
            PacketAction::Deliver(origin) => origin,
            PacketAction::Forward => {
                if !self.carriers.send(packet) {
                    self.refuse(packet);
                }
                return;
            }
            PacketAction::Drop => return,
        };

        self.carriers.record_received(link, now);
        let key = (origin, packet.tunnel);
        match packet.step() {
            TunnelStep::Beat => {}
            TunnelStep::Open => self.on_open(key, packet, now),
            TunnelStep::Data => match self.ends.get_mut(&key) {
                Some(end) => {
                    if !end.on_data(packet, now) {
                        end.close(&self.carriers);
                    }
                }
                None => self.refuse(packet),
            },
            TunnelStep::Close => {
                if let Some(end) = self.ends.get_mut(&key) {
                    end.end();
                }
            }
            TunnelStep::Ask => {
                self.peer_search_until = now.saturating_add(SEARCH_DURATION);
                let neighbours = self
                    .carriers
                    .neighbours(now)
                    .iter()
                    .take(MAX_LISTED_NEIGHBOURS)
                    .map(|node| node.0)
                    .collect();
                self.carriers.send(&TunnelPacket {
                    neighbours,
                    ..reply_packet(packet, TunnelStep::Neighbours)
                });
            }
            TunnelStep::Neighbours if self.enrolled_gateways.contains(&origin) => {}
            TunnelStep::Neighbours => {
                let listed = packet
                    .neighbours
                    .iter()
                    .copied()
                    .map(NodeId)
                    .filter(|node| self.members.contains(node));
                self.neighbour_lists.record(origin, listed.collect(), now);
            }
            TunnelStep::Datagram => {
                // If gossip does not run or its queue is full, the datagram is lost.
                if let Some(datagrams) = &self.datagrams {
                    let _ = datagrams.try_send((origin, packet.body.clone()));
                }
            }
        }
    }

    fn on_open(&mut self, key: TunnelKey, packet: &TunnelPacket, now: Instant) {
        // Enrolled gateways leave half of the tunnels to full members.
        let (origin, _tunnel_number) = key;
        let is_enrolled = self.enrolled_gateways.contains(&origin);
        let has_capacity = self.ends.len()
            < if is_enrolled {
                MAX_TUNNELS / 2
            } else {
                MAX_TUNNELS
            };
        let Entry::Vacant(entry) = self.ends.entry(key) else {
            return;
        };

        if has_capacity
            && let Some(listener) = &self.accepted
            && listener.try_send(key).is_ok()
        {
            let end = entry.insert(TunnelEnd::new(return_path(packet), packet.tunnel, now));
            end.send(&self.carriers, TunnelStep::Data, Bytes::new());
        } else {
            self.refuse(packet);
        }
    }

    /// Ends the tunnel of a packet that cannot be delivered.
    fn refuse(&self, packet: &TunnelPacket) {
        if matches!(packet.step(), TunnelStep::Open | TunnelStep::Data) {
            self.carriers.send(&reply_packet(packet, TunnelStep::Close));
        }
    }
}

fn to_wire_path(path: &[NodeId]) -> Vec<u64> {
    path.iter().map(|node| node.0).collect()
}

fn return_path(packet: &TunnelPacket) -> Vec<u64> {
    packet.path.iter().rev().copied().collect()
}

fn reply_packet(packet: &TunnelPacket, step: TunnelStep) -> TunnelPacket {
    TunnelPacket {
        path: return_path(packet),
        step: step.into(),
        tunnel: packet.tunnel,
        ..TunnelPacket::default()
    }
}

/// A direct link that carries packets. The task that reads the link owns it.
pub(super) struct CarrierLink {
    tunnels: PeerTunnels,
    key: CarrierKey,
}

impl CarrierLink {
    /// Handles the packets in a message of the link.
    pub fn on_frames(&self, message: &Frames) {
        for frame in &message.frames {
            if let Some(Content::Tunnel(packet)) = &frame.content {
                self.tunnels
                    .0
                    .lock()
                    .on_packet(self.key, packet, clock::monotonic());
            }
        }
    }
}

impl Drop for CarrierLink {
    fn drop(&mut self) {
        self.tunnels.0.lock().carriers.remove(self.key);
    }
}

/// This node's end of a tunnel. The tunnel ends when this is dropped.
struct TunnelStream {
    tunnels: PeerTunnels,
    key: TunnelKey,
}

impl TunnelStream {
    fn with_end<T>(&self, act: impl FnOnce(&mut TunnelEnd, &PacketCarriers) -> T) -> Option<T> {
        let mut table = self.tunnels.0.lock();
        let TunnelTable { ends, carriers, .. } = &mut *table;
        Some(act(ends.get_mut(&self.key)?, carriers))
    }
}

impl Drop for TunnelStream {
    fn drop(&mut self) {
        let mut table = self.tunnels.0.lock();
        if let Some(mut end) = table.ends.remove(&self.key) {
            end.close(&table.carriers);
        }
    }
}

impl fmt::Debug for TunnelStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (node, _tunnel_number) = self.key;
        write!(f, "tunnel to {node}")
    }
}

impl AsyncRead for TunnelStream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.with_end(|end, carriers| end.poll_read(carriers, cx, buf))
            .unwrap_or(Poll::Ready(()))
            .map(Ok)
    }
}

impl AsyncWrite for TunnelStream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = self.with_end(|end, carriers| end.poll_write(carriers, cx, buf));
        written.unwrap_or_else(|| Poll::Ready(Err(io::ErrorKind::BrokenPipe.into())))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.with_end(TunnelEnd::close);
        Poll::Ready(Ok(()))
    }
}

impl SimulatedStream for TunnelStream {
    fn local_addr(&self) -> SocketAddr {
        NO_ADDRESS
    }

    fn poll_peek(&self, cx: &mut Context<'_>) -> Poll<Option<u8>> {
        self.with_end(|end, _| end.poll_peek(cx))
            .unwrap_or(Poll::Ready(None))
    }
}
