//! The simulated network: TCP and UDP between machines and on their loopbacks, with delays and
//! firewalls. It lives in memory, so that the seed alone decides what arrives when. `sockets` has
//! the handles through which programs use it.
//!
//! TCP loses nothing: what a firewall holds back arrives when the rule is gone, as after a
//! retransmission.

mod sockets;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::LazyLock;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use xxhash_rust::xxh3::xxh3_64_with_seed;

pub use self::sockets::{SimDatagrams, SimListener, SimStream};
use super::{Host, OUTSIDE, current, now};
use crate::random::Random;

/// The maximum number of unread bytes in one direction of a connection.
const WINDOW_BYTES: usize = 256 << 10;
/// The maximum number of datagrams queued at a port.
const MAX_QUEUED_DATAGRAMS: usize = 256;
/// Linux repeats a SYN after this time.
const SYN_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The sides of a connection, as indexes into its arrays. `1 - side` is the opposite side.
const CLIENT: usize = 0;
const SERVER: usize = 1;

static NETWORK: LazyLock<Mutex<Network>> = LazyLock::new(Mutex::default);

/// Locks the one network that all machines share.
pub fn state() -> MutexGuard<'static, Network> {
    NETWORK.lock()
}

/// Returns the address of a machine: 10.0.0.1 for machine 0, and so on.
pub fn ip(host: Host) -> IpAddr {
    Ipv4Addr::from_bits(Ipv4Addr::new(10, 0, 0, 1).to_bits() + host as u32).into()
}

/// Returns the machine that `from` reaches at this address.
fn host_at(from: Host, address: SocketAddr) -> Option<Host> {
    match address.ip() {
        IpAddr::V4(ip) if ip.is_loopback() => Some(from),
        IpAddr::V4(ip) => usize::from(ip.to_bits() as u16).checked_sub(1),
        IpAddr::V6(_) => None,
    }
}

/// The traffic that is blocked between machines. Each pair is (from, to).
#[derive(Debug, Clone, Default)]
pub struct Firewall {
    /// Connections that the first machine opens to the second. Those in the other direction work.
    pub tcp: BTreeSet<(Host, Host)>,
    pub udp: BTreeSet<(Host, Host)>,
    /// Whether a blocked connection is refused immediately. Otherwise it gets no response.
    pub rejects: bool,
    /// Whether established connections keep working.
    pub keeps_open: bool,
}

/// All ports, connections and packets in flight, and the faults that apply to them.
#[derive(Default)]
pub struct Network {
    pub firewall: Firewall,
    /// Machines without power.
    pub powered_off: BTreeSet<Host>,
    /// The minimum latency of each message between two nodes.
    pub steady_delay: Duration,
    /// Some messages take up to this much longer, and some datagrams are lost or arrive twice.
    pub jitter: Duration,
    /// Whether some connections to an app take long to open.
    pub has_slow_apps: bool,
    /// A hash of every byte that was sent, and of its time. Two runs of one seed must give the same
    /// hash.
    pub digest: u64,
    rng: Random,
    last_id: u64,
    /// The listening TCP ports. Each queues the id and the client address of new connections.
    ports: BTreeMap<(Host, u16), Port<(u64, SocketAddr)>>,
    /// The UDP ports. Each queues datagrams with the address of their sender.
    datagram_ports: BTreeMap<(Host, u16), Port<(Bytes, SocketAddr)>>,
    connections: BTreeMap<u64, Connection>,
    /// The connections that have something in flight.
    busy: BTreeSet<u64>,
    /// The datagrams in flight, ordered by arrival time.
    datagrams: BTreeMap<(Duration, u64), Datagram>,
}

/// A bound port with its queue of incoming connections or datagrams.
struct Port<T> {
    id: u64,
    /// The machine whose node has bound the port, or [`OUTSIDE`] if an app or a client has.
    owner: Host,
    queue: VecDeque<T>,
    reader: Option<Waker>,
}

/// A TCP connection. Each array is indexed by side: `CLIENT` or `SERVER`.
struct Connection {
    hosts: [Host; 2],
    /// Who holds each side, as in `Port::owner`. The end of a node closes only its own sides.
    owners: [Host; 2],
    /// What each side sends.
    pipes: [Pipe; 2],
    is_closed: [bool; 2],
}

/// One direction of a connection.
#[derive(Default)]
struct Pipe {
    /// The chunks in transit, with their arrival times. An empty chunk marks the end of the stream.
    in_flight: VecDeque<(Duration, Bytes)>,
    arrived: VecDeque<Bytes>,
    unread_bytes: usize,
    /// Whether the writer has sent the end of the stream.
    is_shut: bool,
    /// Whether the end of the stream has reached the reader's machine.
    has_ended: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

struct Datagram {
    from: (Host, u16),
    to: (Host, u16),
    bytes: Bytes,
}

fn wake(waker: &mut Option<Waker>) {
    if let Some(waker) = waker.take() {
        waker.wake();
    }
}

impl Network {
    pub fn seed(&mut self, seed: u64) {
        self.rng = Random::new(seed.rotate_left(32));
    }

    /// Delivers all bytes and datagrams that are due.
    pub fn deliver(&mut self) {
        let Self {
            firewall,
            powered_off,
            connections,
            busy,
            datagrams,
            datagram_ports,
            ..
        } = self;
        let has_power =
            |(from, to): (Host, Host)| !powered_off.contains(&from) && !powered_off.contains(&to);

        busy.retain(|id| {
            let Some(Connection { hosts, pipes, .. }) = connections.get_mut(id) else {
                return false;
            };
            let route = (hosts[CLIENT], hosts[SERVER]);
            if has_power(route) && (firewall.keeps_open || !firewall.tcp.contains(&route)) {
                pipes.iter_mut().for_each(Pipe::deliver);
            }
            pipes.iter().any(|pipe| !pipe.in_flight.is_empty())
        });

        while let Some(next) = datagrams.first_entry() {
            let (arrives_at, _id) = *next.key();
            if arrives_at > now() {
                break;
            }

            let Datagram { from, to, bytes } = next.remove();
            let (from_host, from_port) = from;
            let (to_host, _) = to;
            let route = (from_host, to_host);
            if has_power(route)
                && !firewall.udp.contains(&route)
                && let Some(port) = datagram_ports.get_mut(&to)
                && port.queue.len() < MAX_QUEUED_DATAGRAMS
            {
                port.push((bytes, (ip(from_host), from_port).into()));
            }
        }
    }

    /// Closes all sockets of a machine's node, as the kernel does when a process ends.
    pub fn close_all(&mut self, owner: Host) {
        self.ports.retain(|_, port| port.owner != owner);
        self.datagram_ports.retain(|_, port| port.owner != owner);

        let ends = self
            .connections
            .iter()
            .flat_map(|(id, connection)| [CLIENT, SERVER].map(|side| (*id, side, connection)));
        let owned: Vec<_> = ends
            .filter(|(_, side, connection)| connection.owners[*side] == owner)
            .map(|(id, side, _)| (id, side))
            .collect();
        for (id, side) in owned {
            self.close(id, side);
        }
    }

    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// Draws the latency of one message.
    fn delay(&mut self, from: Host, to: Host) -> Duration {
        if from == to {
            return Duration::ZERO;
        }

        let jitter = if self.rng.one_in(8) {
            self.jitter.as_millis() as u64
        } else {
            0
        };
        let steady = if from == OUTSIDE || to == OUTSIDE {
            Duration::ZERO
        } else {
            self.steady_delay
        };
        steady + self.rng.millis(0, 2 + jitter)
    }

    fn update_digest(&mut self, bytes: &[u8]) {
        self.digest = xxh3_64_with_seed(bytes, self.digest ^ now().as_millis() as u64);
    }

    /// Sends bytes from one side of a connection. Empty `bytes` shut that direction down.
    fn send(&mut self, id: u64, side: usize, bytes: Bytes) {
        let Some([from, to]) = self.connections.get(&id).map(|connection| connection.hosts) else {
            return;
        };

        self.update_digest(&bytes);
        let due = now() + self.delay(from, to);
        let pipe = &mut self
            .connections
            .get_mut(&id)
            .expect("it was just there")
            .pipes[side];
        if pipe.is_shut {
            return;
        }

        pipe.is_shut = bytes.is_empty();
        pipe.unread_bytes += bytes.len();
        pipe.in_flight.push_back((due, bytes));
        if from == to {
            pipe.deliver();
        } else {
            self.busy.insert(id);
        }
    }

    fn close(&mut self, id: u64, side: usize) {
        self.send(id, side, Bytes::new());
        let Some(connection) = self.connections.get_mut(&id) else {
            return;
        };

        connection.is_closed[side] = true;
        wake(&mut connection.pipes[1 - side].writer);
        if connection.is_closed == [true; 2] {
            self.connections.remove(&id);
        }
    }

    /// Attempts to open a connection. Returns `None` if the SYN gets no response.
    fn open(&mut self, from: Host, address: SocketAddr) -> Option<io::Result<SimStream>> {
        let refused = Some(Err(ErrorKind::ConnectionRefused.into()));
        let Some(to) = host_at(from, address) else {
            return refused;
        };
        if self.powered_off.contains(&to) {
            return None;
        }
        if self.firewall.tcp.contains(&(from, to)) {
            return if self.firewall.rejects { refused } else { None };
        }

        let id = self.next_id();
        let Some(port) = self.ports.get_mut(&(to, address.port())) else {
            return refused;
        };
        // The client's port is in the ephemeral range of Linux, below those of `allocate_port`.
        let local = SocketAddr::new(
            if from == to { address.ip() } else { ip(from) },
            32_768 + (id % 28_000) as u16,
        );
        port.push((id, local));

        let hosts = [from, to];
        let owners = [current(), port.owner];
        self.connections.insert(
            id,
            Connection {
                hosts,
                owners,
                pipes: Default::default(),
                is_closed: [false; 2],
            },
        );
        Some(Ok(SimStream {
            id,
            side: CLIENT,
            local,
        }))
    }

    /// Returns the key and the id for a new port. Port 0 stands for an ephemeral one.
    fn allocate_port(&mut self, host: Host, address: SocketAddr) -> io::Result<((Host, u16), u64)> {
        if address.is_ipv6() {
            return Err(ErrorKind::AddrNotAvailable.into());
        }

        let id = self.next_id();
        let port = if address.port() == 0 {
            61_000 + (id % 4_000) as u16
        } else {
            address.port()
        };
        Ok(((host, port), id))
    }
}

impl<T> Port<T> {
    fn add(ports: &mut BTreeMap<(Host, u16), Self>, key: (Host, u16), id: u64) -> io::Result<()> {
        if ports.contains_key(&key) {
            return Err(ErrorKind::AddrInUse.into());
        }
        ports.insert(
            key,
            Self {
                id,
                owner: current(),
                queue: VecDeque::new(),
                reader: None,
            },
        );
        Ok(())
    }

    fn push(&mut self, item: T) {
        self.queue.push_back(item);
        wake(&mut self.reader);
    }

    fn poll(port: Option<&mut Self>, cx: &Context<'_>) -> Poll<T> {
        let Some(port) = port else {
            return Poll::Pending;
        };
        port.reader = Some(cx.waker().clone());
        port.queue.pop_front().map_or(Poll::Pending, Poll::Ready)
    }
}

impl Pipe {
    fn deliver(&mut self) {
        while let Some((_, bytes)) = self.in_flight.pop_front_if(|(due, _)| *due <= now()) {
            if bytes.is_empty() {
                self.has_ended = true;
            } else {
                self.arrived.push_back(bytes);
            }
            wake(&mut self.reader);
        }
    }
}

/// Opens a TCP connection. It retries for as long as the SYN gets no response.
pub async fn connect(from: Host, address: SocketAddr) -> io::Result<SimStream> {
    let delay = {
        let mut network = state();
        let is_slow = network.has_slow_apps && address.ip().is_loopback() && network.rng.one_in(30);
        if is_slow {
            network.rng.millis(0, 2_500)
        } else {
            network.delay(from, host_at(from, address).unwrap_or(from))
        }
    };
    if !delay.is_zero() {
        tokio::time::sleep(delay).await;
    }

    loop {
        if let Some(opened) = state().open(from, address) {
            return opened;
        }
        tokio::time::sleep(SYN_RETRY_DELAY).await;
    }
}

/// Connects a program of this machine with one of its ports.
pub fn connect_local(host: Host, port: u16) -> Option<SimStream> {
    state().open(host, (Ipv4Addr::LOCALHOST, port).into())?.ok()
}

pub fn listen(host: Host, address: SocketAddr) -> io::Result<SimListener> {
    let mut network = state();
    let (key, id) = network.allocate_port(host, address)?;
    Port::add(&mut network.ports, key, id)?;
    Ok(SimListener {
        key,
        id,
        ip: address.ip(),
    })
}

/// Binds a UDP port.
pub fn bind(host: Host, address: SocketAddr) -> io::Result<SimDatagrams> {
    let mut network = state();
    let (key, id) = network.allocate_port(host, address)?;
    Port::add(&mut network.datagram_ports, key, id)?;
    Ok(SimDatagrams {
        key,
        id,
        ip: address.ip(),
    })
}
