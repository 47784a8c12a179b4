//! Which addresses the flow of an API proxy may call. This prevents server-side request forgery.
//!
//! A host that a bundle or the environment names is trusted. A client may have chosen a host that
//! comes from a variable: this must not be in a private network, unless the environment allows it.
//! The node checks the resolved address and connects to exactly this one, so that the name cannot
//! change in between.
//!
//! What no call of a node may reach is in [`callboard_http::client::egress`].

use std::net::IpAddr;

use callboard_http::client::egress::canonical_ip;
use callboard_ingress_core::outside::CallDestination;
use ipnet::IpNet;

/// The prefix of rules for apps, services and actors of the cluster.
const IN_CLUSTER: &str = "callboard://";

/// Whether the address is outside of the public internet.
pub fn is_private(address: IpAddr) -> bool {
    match canonical_ip(address) {
        IpAddr::V4(v4) => {
            let [first, second, ..] = v4.octets();
            v4.is_private()
                || v4.is_loopback()
                || v4.is_link_local()
                || v4.is_multicast()
                || v4.is_broadcast()
                || v4.is_documentation()
                || first == 0
                || first >= 240
                // Carrier-grade NAT, and networks for benchmarks.
                || (first == 100 && (64..128).contains(&second))
                || (first == 198 && (18..20).contains(&second))
        }
        IpAddr::V6(v6) => {
            let is_documentation = v6.segments()[..2] == [0x2001, 0xdb8];
            v6.is_loopback()
                || v6.is_unspecified()
                || v6.is_multicast()
                || v6.is_unique_local()
                || v6.is_unicast_link_local()
                || is_documentation
        }
    }
}

/// Whether the environment allows a private address: by its network, or by a pattern of the host
/// such as `*.internal:8080`.
pub fn is_allowed(rules: &[String], host: &str, port: u16, address: IpAddr) -> bool {
    rules
        .iter()
        .filter(|rule| !rule.starts_with(IN_CLUSTER))
        .any(|rule| {
            if let Ok(network) = rule.parse::<IpNet>() {
                return network.contains(&canonical_ip(address));
            }

            let (name, rule_port) = match rule.rsplit_once(':') {
                Some((name, rule_port)) if !name.contains(':') => {
                    (name, rule_port.parse::<u16>().ok())
                }
                Some(_) | None => (&**rule, None),
            };
            let is_same = match name.strip_prefix("*.") {
                Some(domain) => host
                    .strip_suffix(domain)
                    .is_some_and(|before| before.ends_with('.')),
                None => name.eq_ignore_ascii_case(host),
            };
            is_same && rule_port.is_none_or(|rule_port| rule_port == port)
        })
}

/// Whether the environment lets a variable choose this app, service or type of actors:
/// `callboard://app/shop`, or `callboard://app/*` for all apps. Servers outside the cluster have
/// their own rules.
pub fn is_allowed_in_cluster(rules: &[String], destination: &CallDestination) -> bool {
    let (kind, name) = match destination {
        CallDestination::App(name) => ("app", name),
        CallDestination::Service(name) => ("service", name),
        CallDestination::Actor { kind, .. } => ("actor", kind),
        CallDestination::Http { .. } | CallDestination::Proxy(_) => return true,
    };

    let mut cluster_rules = rules
        .iter()
        .filter_map(|rule| rule.strip_prefix(IN_CLUSTER)?.split_once('/'));
    cluster_rules
        .any(|(rule_kind, rule_name)| rule_kind == kind && (rule_name == "*" || rule_name == name))
}

#[cfg(test)]
mod tests {
    use callboard_http::client::egress::is_cloud_metadata;

    use super::*;

    #[test]
    fn private_addresses_are_known_in_every_form() {
        for address in [
            "127.0.0.1",
            "10.0.0.1",
            "172.16.0.1",
            "192.168.1.1",
            "169.254.169.254",
            "0.0.0.0",
            "100.64.0.1",
            "::1",
            "::",
            "fc00::1",
            "fe80::1",
            "::ffff:127.0.0.1",
            "64:ff9b::7f00:1",
            "2002:7f00:1::",
            "224.0.0.1",
            "255.255.255.255",
        ] {
            assert!(is_private(address.parse().unwrap()), "{address}");
        }
        for address in [
            "1.1.1.1",
            "2606:4700::1111",
            "172.32.0.1",
            "100.128.0.1",
            "::ffff:1.1.1.1",
        ] {
            assert!(!is_private(address.parse().unwrap()), "{address}");
        }
        for address in [
            "169.254.170.2",
            "169.254.170.23",
            "fd00:ec2::23",
            "::ffff:169.254.169.254",
        ] {
            assert!(is_cloud_metadata(address.parse().unwrap()), "{address}");
        }
    }

    #[test]
    fn the_environment_allows_networks_and_hosts() {
        let rules = [
            "10.1.0.0/16",
            "*.internal:8080",
            "box",
            "callboard://app/shop",
        ]
        .map(str::to_owned);
        let allows = |host: &str, port, address: &str| {
            is_allowed(&rules, host, port, address.parse().unwrap())
        };
        assert!(allows("x", 1, "10.1.2.3") && !allows("x", 1, "10.2.0.1"));
        assert!(allows("a.internal", 8_080, "10.9.9.9") && !allows("a.internal", 80, "10.9.9.9"));
        assert!(
            !allows("callboard", 80, "10.9.9.9"),
            "a rule for an app is none for a host"
        );
        assert!(allows("BOX", 5, "127.0.0.1") && !allows("xinternal", 8_080, "127.0.0.1"));
    }
}
