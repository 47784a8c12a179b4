//! The ports of a node, and the addresses on which they listen.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// What a port of a node is for. Ports with one purpose listen on the same addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PortPurpose {
    /// The Dapr API over HTTP and gRPC, and the cluster API.
    Api,
    /// Links and gossip of other nodes.
    Peer,
    /// Metrics for Prometheus.
    Metrics,
    /// `--dapr-public-port`: health and metadata.
    Public,
    /// `--registry-port` and `--nacos-port`.
    Registry,
    /// Where clients of the registry call the node's app.
    AppEndpoint,
    /// `--ingress-port`.
    Ingress,
    /// `--console-port`.
    Console,
}

impl PortPurpose {
    /// All purposes, in the order in which they are logged.
    pub const ALL: [Self; 8] = [
        Self::Api,
        Self::Peer,
        Self::Registry,
        Self::AppEndpoint,
        Self::Ingress,
        Self::Metrics,
        Self::Public,
        Self::Console,
    ];
}

/// Returns both loopback addresses. A machine without IPv6 only uses the first.
pub fn loopback() -> Vec<IpAddr> {
    vec![
        IpAddr::V4(Ipv4Addr::LOCALHOST),
        IpAddr::V6(Ipv6Addr::LOCALHOST),
    ]
}

/// Returns the wildcard address of each family.
pub fn all_interfaces() -> Vec<IpAddr> {
    vec![
        IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED),
    ]
}

/// A port, and whether another one may be used instead.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PortChoice {
    /// The port number. 0 means any free port.
    pub number: u16,
    /// Whether the user has given the port, in which case it is an error if it is taken. Otherwise
    /// a free one is used instead.
    pub explicit: bool,
}

impl PortChoice {
    /// A port that is replaced by a free one if it is taken. 0 means any free port.
    pub const fn preferred(number: u16) -> Self {
        Self {
            number,
            explicit: false,
        }
    }

    /// A port that is never replaced.
    pub const fn fixed(number: u16) -> Self {
        Self {
            number,
            explicit: true,
        }
    }
}

/// The ports of Dapr's flags.
#[derive(Debug, Clone)]
pub struct PortConfig {
    /// `--dapr-http-port`, default 3500.
    pub http: PortChoice,
    /// `--dapr-grpc-port`, default 50001.
    pub grpc: PortChoice,
    /// `--dapr-internal-grpc-port`, default 50002: TCP for links, and UDP for gossip.
    pub peer: PortChoice,
    /// The metrics port, default 9090. `None` with `--enable-metrics=false`.
    pub metrics: Option<PortChoice>,
    /// `--console-port`, default 9640, which apps rarely use. `None`: the node has no console.
    pub console: Option<PortChoice>,
}

impl Default for PortConfig {
    fn default() -> Self {
        Self {
            http: PortChoice::preferred(3500),
            grpc: PortChoice::preferred(50001),
            peer: PortChoice::preferred(50002),
            metrics: Some(PortChoice::preferred(9090)),
            console: Some(PortChoice::preferred(9640)),
        }
    }
}
