//! Keeps one user from taking all of a limit that several share. A user is an actor type, an app, a
//! proxy, a server or a client.
//!
//! There are two kinds of limits. A request that cannot get a permit is refused ([`FairShares`]),
//! or it waits ([`PermitShares`]). In both, a user that is alone gets most of the limit, so no user
//! needs a setting of its own.

mod fair;
mod permits;

use std::net::{IpAddr, Ipv6Addr};

pub use fair::{FairPermit, FairShares, RequestPermit, RequestShares, USER_SHARE_FACTOR};
pub use permits::PermitShares;

/// Returns the network whose addresses count as one client. A machine with IPv6 may use all
/// addresses of its /64 network.
pub fn client_network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V4(address) => address.into(),
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64)).into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_addresses_of_an_ipv6_network_are_one_client() {
        let client = |address: &str| client_network(address.parse().unwrap());
        assert_eq!(client("2001:db8::1"), client("2001:db8::ffff:2"));
        assert_ne!(client("2001:db8::1"), client("2001:db8:0:1::1"));
        assert_eq!(client("::ffff:192.0.2.1"), client("192.0.2.1"));
        assert_ne!(client("::ffff:192.0.2.1"), client("::ffff:192.0.2.2"));
    }
}
