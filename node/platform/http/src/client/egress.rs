//! Keeps outbound calls from reaching the API of a node or the credentials endpoint of a cloud.
//!
//! An untrusted client may have chosen the URL of an invocation, the endpoint of a registered
//! service, or the host that an ingress policy calls. The APIs trust their callers more than that
//! client (server-side request forgery, CWE-918). Two checks prevent this:
//!
//! - The client resolves the name, checks every address ([`check`]), and connects only to these
//!   addresses.
//! - The address check cannot recognise a proxy or a Kubernetes Service in front of an API. So each
//!   request gets a marker header ([`mark`]), which all ports of a node refuse, except the public
//!   ones.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::OnceLock;

use callboard_base::sockets::is_local_address;
use http::HeaderMap;
use http::header::{HeaderName, HeaderValue};

use crate::rare_headers::RareHeaders;

const EGRESS_HEADER: HeaderName = HeaderName::from_static("callboard-egress");

/// The addresses at which clouds give machines and containers their credentials.
const METADATA_ADDRESSES: [IpAddr; 14] = [
    IpAddr::V4(Ipv4Addr::new(169, 254, 169, 254)),
    // AWS: tasks of ECS, and pods of EKS.
    IpAddr::V4(Ipv4Addr::new(169, 254, 170, 2)),
    IpAddr::V4(Ipv4Addr::new(169, 254, 170, 23)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x23)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254)),
    // Google Cloud, Alibaba Cloud and Azure.
    IpAddr::V6(Ipv6Addr::new(0xfd20, 0xce, 0, 0, 0, 0, 0, 0x254)),
    IpAddr::V4(Ipv4Addr::new(100, 100, 100, 200)),
    IpAddr::V4(Ipv4Addr::new(168, 63, 129, 16)),
    // Pods of GKE, Tencent Cloud, Scaleway and Oracle Cloud. The link-local range is not blocked as
    // a whole, because containers reach their machine through other addresses in it.
    IpAddr::V4(Ipv4Addr::new(169, 254, 169, 252)),
    IpAddr::V4(Ipv4Addr::new(169, 254, 0, 23)),
    IpAddr::V4(Ipv4Addr::new(169, 254, 42, 42)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0x42, 0, 0, 0, 0, 0, 0x42)),
    IpAddr::V4(Ipv4Addr::new(192, 0, 0, 192)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xc1, 0, 0, 0, 0, 0xa9fe, 0xa9fe)),
];

/// The addresses at which this process serves APIs.
static OWN_APIS: OnceLock<Vec<SocketAddr>> = OnceLock::new();

/// Registers the addresses at which this process, or the daprd to which it forwards, serves APIs.
/// Only the first call counts.
pub fn set_own_apis(addresses: Vec<SocketAddr>) {
    OWN_APIS.get_or_init(|| addresses);
}

/// Marks a request that leaves the node.
pub fn mark(headers: &mut HeaderMap) {
    headers.insert(EGRESS_HEADER, HeaderValue::from_static("1"));
}

/// Whether a node has sent this request for its caller.
pub fn is_marked(headers: &HeaderMap) -> bool {
    headers.has_rare(&EGRESS_HEADER)
}

/// Checks all addresses of one host.
///
/// # Errors
///
/// [`io::ErrorKind::PermissionDenied`] if one of them may not be called.
pub fn check(addresses: &[SocketAddr]) -> io::Result<()> {
    let own_apis = OWN_APIS.get().map_or(&[][..], Vec::as_slice);
    let is_forbidden = |address: &SocketAddr| {
        is_cloud_metadata(address.ip())
            || own_apis
                .iter()
                .any(|listener| leads_to(*address, *listener))
    };

    if addresses.iter().any(is_forbidden) {
        return Err(io::Error::new(
            io::ErrorKind::PermissionDenied,
            "this address may not be called",
        ));
    }
    Ok(())
}

/// Whether a connection to this address may end at the listener.
fn leads_to(address: SocketAddr, listener: SocketAddr) -> bool {
    let target = address.ip().to_canonical();
    let bound = listener.ip();
    // On Linux, a connection to 0.0.0.0 reaches this machine.
    address.port() == listener.port()
        && (target == bound
            || target.is_unspecified()
            || (bound.is_unspecified() && is_local_address(target)))
}

/// Whether a cloud gives out credentials at this address.
pub fn is_cloud_metadata(address: IpAddr) -> bool {
    METADATA_ADDRESSES.contains(&canonical_ip(address))
}

/// Returns the IPv4 address that an IPv6 address leads to, or else the address itself.
pub fn canonical_ip(address: IpAddr) -> IpAddr {
    let IpAddr::V6(v6) = address else {
        return address;
    };

    let [.., high, low] = v6.segments();
    let embedded = Ipv4Addr::from((u32::from(high) << 16) | u32::from(low));
    match v6.segments() {
        // NAT64 and 6to4 lead to the IPv4 address in them.
        [0x64, 0xff9b, 0, 0, 0, 0, _, _] | [0x64, 0xff9b, 1, ..] => IpAddr::V4(embedded),
        [0x2002, high, low, ..] => {
            IpAddr::V4(Ipv4Addr::from((u32::from(high) << 16) | u32::from(low)))
        }
        _ => v6.to_canonical(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listener_is_known_by_every_address_that_leads_to_it() {
        for (address, listener, leads) in [
            ("127.0.0.1:3500", "127.0.0.1:3500", true),
            ("[::ffff:127.0.0.1]:3500", "127.0.0.1:3500", true),
            ("0.0.0.0:3500", "127.0.0.1:3500", true),
            ("127.8.8.8:3500", "0.0.0.0:3500", true),
            ("127.0.0.2:3500", "127.0.0.1:3500", false),
            ("127.0.0.1:8080", "0.0.0.0:3500", false),
            ("198.51.100.7:3500", "0.0.0.0:3500", false),
        ] {
            assert_eq!(
                leads_to(address.parse().unwrap(), listener.parse().unwrap()),
                leads,
                "{address} {listener}"
            );
        }
    }

    #[test]
    fn one_address_of_cloud_credentials_closes_a_host() {
        let public: SocketAddr = "198.51.100.7:80".parse().unwrap();
        assert!(check(&[public]).is_ok());
        for closed in [
            "169.254.169.254:80",
            "[::ffff:169.254.169.254]:443",
            "[64:ff9b::a9fe:a9fe]:80",
        ] {
            let refused = check(&[public, closed.parse().unwrap()]).unwrap_err();
            assert_eq!(refused.kind(), io::ErrorKind::PermissionDenied, "{closed}");
        }
    }
}
