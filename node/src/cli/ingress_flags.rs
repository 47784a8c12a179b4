//! Reads the flags of the HTTP ingress, the API gateway that passes outside requests to apps.

use callboard_config::{IngressConfig, PortChoice};
use callboard_types::GatewayRole;

use super::flag_reader::{FlagReader, addresses};

/// The port of the ingress if its user names none.
const DEFAULT_PORT: u16 = 8000;

pub fn read(reader: &mut FlagReader<'_>) -> IngressConfig {
    let flags = &reader.flags.ingress;
    if flags.ingress_port.len() > 2 {
        reader.reject(
            "ingress-port",
            "give one port, or two: the second one is for TLS",
        );
    }

    // If the user gives something to serve, the ingress is on, even without a port.
    let has_content = !flags.ingress_route.is_empty()
        || flags.proxies_path.is_some()
        || flags.ingress_environment.is_some();
    let default_port = has_content.then(|| PortChoice::preferred(DEFAULT_PORT));

    IngressConfig {
        port: flags.ingress_port.first().copied().or(default_port),
        tls_port: flags.ingress_port.get(1).copied(),
        listen: addresses(&flags.ingress_listen_addresses).unwrap_or_default(),
        trusted_proxies: flags.ingress_trusted_proxies.clone(),
        routes: flags.ingress_route.clone(),
        proxies: flags.proxies_path.clone(),
        environment: flags.ingress_environment.clone(),
    }
}

/// Rejects an ingress on an enrolled sidecar, which gets no proxies, quotas and caches.
pub fn check_enrolled(reader: &mut FlagReader<'_>, role: GatewayRole, ingress: &IngressConfig) {
    if role == GatewayRole::Sidecar && (ingress.port.is_some() || ingress.tls_port.is_some()) {
        reader.errors.add(
            "--ingress-port",
            "an enrolled sidecar serves no routes and proxies: enrol this node as an ingress",
        );
    }
}
