//! Determines the addresses at which other nodes reach this one.
//!
//! Other nodes connect to a name, which they look up each time: a node that moves to another
//! machine keeps its name. Gossip needs an IP address; the node looks its own up at each start.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs, UdpSocket};

use callboard_config::Config;
use callboard_os::listeners::PeerListeners;

/// How many addresses of one name are used.
const MAX_ADDRESSES: usize = 32;

/// The addresses that the node advertises to other nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdvertisedAddress {
    /// The `host:port` for links: the configured host, or else the gossip address.
    pub(crate) peer: String,
    /// The UDP address for gossip. It has the same port as `peer`.
    pub(crate) gossip: SocketAddr,
}

impl AdvertisedAddress {
    pub(crate) fn new(config: &Config, listeners: &PeerListeners) -> Self {
        let listen_ips = listeners
            .links
            .iter()
            .filter_map(|listener| listener.local_addr().ok());
        let listen_ips: Vec<IpAddr> = listen_ips.map(|address| address.ip()).collect();

        Self::choose(
            config.advertise.as_deref(),
            &listen_ips,
            listeners.port,
            (lookup_local_ip, outbound_ip),
        )
    }

    /// Returns the IP address by which clients reach a port of this node that listens on
    /// `listen_ips`.
    pub fn host_for(config: &Config, listen_ips: &[IpAddr]) -> IpAddr {
        if let Some(first) = listen_ips.first()
            && listen_ips.iter().all(IpAddr::is_loopback)
        {
            return *first;
        }

        Self::choose(
            config.advertise.as_deref(),
            listen_ips,
            0,
            (lookup_local_ip, outbound_ip),
        )
        .gossip
        .ip()
    }

    /// Chooses the addresses from the configured host and the addresses on which the node listens.
    fn choose(
        advertise: Option<&str>,
        listen_ips: &[IpAddr],
        port: u16,
        (look_up, find_outbound): AddressLookup,
    ) -> Self {
        let configured_ip: Option<IpAddr> = advertise.and_then(|host| host.parse().ok());
        // Prefer an external IPv4 address: a node often listens on loopback as well, for programs
        // of its own machine.
        let preferred = listen_ips
            .iter()
            .min_by_key(|ip| (ip.is_loopback(), ip.is_ipv6()))
            .copied();
        let ip = configured_ip.or_else(|| match preferred {
            Some(ip) if ip.is_unspecified() => advertise.and_then(look_up).or_else(find_outbound),
            ip => ip,
        });

        let gossip = SocketAddr::new(ip.unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST)), port);
        let peer = match advertise {
            Some(name) if configured_ip.is_none() => format!("{name}:{port}"),
            Some(_) | None => gossip.to_string(),
        };
        Self { peer, gossip }
    }
}

/// Whether a single node or a whole machine counts as one member of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MemberScope {
    /// This node.
    Node,
    /// The machine's shared storage node together with the nodes that use it. Their ports change.
    Machine,
}

/// Whether a member with this address is on the machine of the node with the address `local`.
pub(crate) fn is_same_machine(address: &str, local: &str) -> bool {
    is_loopback(host(address)) || host(address).eq_ignore_ascii_case(host(local))
}

pub(crate) fn host(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

pub(crate) fn is_loopback(host: &str) -> bool {
    host == "localhost"
        || host
            .trim_matches(['[', ']'])
            .parse::<IpAddr>()
            .is_ok_and(|ip| ip.is_loopback())
}

/// Resolves `names` to their current addresses, without duplicates.
///
/// A name that cannot be resolved is kept, so that the connection error gives the reason.
pub(crate) async fn resolve_all(names: &[String]) -> Vec<String> {
    let mut found: Vec<String> = Vec::new();
    for name in names {
        let addresses = match name.parse::<SocketAddr>() {
            Ok(_) => vec![name.clone()],
            Err(_) => match tokio::net::lookup_host(name).await {
                Ok(addresses) => addresses
                    .take(MAX_ADDRESSES)
                    .map(|address| address.to_string())
                    .collect(),
                Err(_) => vec![name.clone()],
            },
        };
        for address in addresses {
            if !found.contains(&address) {
                found.push(address);
            }
        }
    }

    found
}

/// Whether `name` leads to the node with these listeners.
pub(crate) async fn is_own(name: &str, listeners: &PeerListeners) -> bool {
    let addresses = resolve_all(&[name.to_owned()]).await;
    addresses.iter().any(|address| {
        address
            .parse::<SocketAddr>()
            .is_ok_and(|address| address.port() == listeners.port && listens_on(listeners, address))
    })
}

/// Whether a connection to `address` would reach one of the listeners. Another node of this machine
/// may have the same port on another address.
fn listens_on(listeners: &PeerListeners, address: SocketAddr) -> bool {
    let mut bound = listeners.links.iter().flat_map(|link| link.local_addr());
    bound.any(|bound| {
        let is_local = || UdpSocket::bind((address.ip(), 0)).is_ok();
        bound.ip() == address.ip() || (bound.ip().is_unspecified() && is_local())
    })
}

/// The functions that find an IP address if none is configured: for a name, and for this machine.
type AddressLookup = (fn(&str) -> Option<IpAddr>, fn() -> Option<IpAddr>);

/// Looks up the address by which other machines reach this one under `name`. Many machines resolve
/// their own name to loopback, and a name service may still return the address of the machine that
/// had the name before: both kinds of address are skipped.
fn lookup_local_ip(name: &str) -> Option<IpAddr> {
    let found: Vec<IpAddr> = (name, 0)
        .to_socket_addrs()
        .ok()?
        .map(|address| address.ip())
        .collect();

    let is_local = |ip: &IpAddr| UdpSocket::bind((*ip, 0)).is_ok();
    let mut external = found.iter().filter(|ip| !ip.is_loopback() && is_local(ip));
    external
        .clone()
        .find(|ip| ip.is_ipv4())
        .or(external.next())
        .copied()
}

/// Returns the source address that this machine uses for other networks. No packet is sent.
fn outbound_ip() -> Option<IpAddr> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    // RFC 5737: no machine has this address. The kernel only looks up the route to it.
    socket.connect((Ipv4Addr::new(192, 0, 2, 1), 9)).ok()?;
    socket.local_addr().ok().map(|address| address.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn others_are_told_the_name_and_gossip_gets_an_address() {
        let look_up = |name: &str| (name == "board-1.board").then_some(IpAddr::from([10, 0, 0, 8]));
        let outward = || Some(IpAddr::from([10, 0, 0, 7]));
        let told = |advertise, listens: &[IpAddr]| {
            let address = AdvertisedAddress::choose(advertise, listens, 50002, (look_up, outward));
            (address.peer, address.gossip.to_string())
        };
        let (any, own) = (IpAddr::from([0, 0, 0, 0]), IpAddr::from([127, 0, 0, 1]));
        let both = |peer: &str, gossip: &str| (peer.to_owned(), gossip.to_owned());
        assert_eq!(
            told(None, &[own]),
            both("127.0.0.1:50002", "127.0.0.1:50002")
        );
        assert_eq!(
            told(None, &[own, IpAddr::from([10, 0, 0, 5])]),
            both("10.0.0.5:50002", "10.0.0.5:50002")
        );
        assert_eq!(told(None, &[any]), both("10.0.0.7:50002", "10.0.0.7:50002"));
        assert_eq!(
            told(Some("10.1.1.1"), &[any]),
            both("10.1.1.1:50002", "10.1.1.1:50002")
        );
        assert_eq!(
            told(Some("::1"), &[any]),
            both("[::1]:50002", "[::1]:50002")
        );
        assert_eq!(
            told(Some("board-0.board"), &[any]),
            both("board-0.board:50002", "10.0.0.7:50002")
        );
        assert_eq!(
            told(Some("board-1.board"), &[any]),
            both("board-1.board:50002", "10.0.0.8:50002")
        );
        assert_eq!(
            told(Some("board-1.board"), &[own]),
            both("board-1.board:50002", "127.0.0.1:50002")
        );
    }
}
