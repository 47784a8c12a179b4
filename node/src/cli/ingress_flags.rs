//! Reads the flags of the HTTP ingress, the API gateway that passes outside requests to apps.

use std::net::IpAddr;
use std::path::PathBuf;

use callboard_config::{IngressConfig, PortChoice};
use callboard_ingress_core::routing::plain_route;
use callboard_types::GatewayRole;
use ipnet::IpNet;

use super::flag_reader::FlagReader;

/// The port of the ingress if its user names none.
const DEFAULT_PORT: u16 = 8000;

pub fn read(reader: &mut FlagReader<'_>) -> IngressConfig {
    let routes = routes(reader);

    let mut existing_path = |flag: &str| {
        let path = reader.flags.text(flag).map(PathBuf::from);
        if let Some(missing) = path.as_ref().filter(|path| !path.exists()) {
            reader.errors.add(
                format!("--{flag} {}", missing.display()),
                "there is no such file or folder",
            );
        }
        path
    };
    let proxies = existing_path("proxies-path");
    let environment = existing_path("ingress-environment");

    // If the user gives something to serve, the ingress is on, even without a port.
    let has_content = !routes.is_empty() || proxies.is_some() || environment.is_some();
    let listen = reader
        .addresses("ingress-listen-addresses")
        .unwrap_or_default();
    let [port, tls_port] = ingress_ports(reader);
    let port = port.or_else(|| has_content.then(|| PortChoice::preferred(DEFAULT_PORT)));

    IngressConfig {
        port,
        tls_port,
        listen,
        trusted_proxies: trusted_proxies(reader),
        routes,
        proxies,
        environment,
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

/// Reads `--ingress-route`, as pairs of path and target.
fn routes(reader: &mut FlagReader<'_>) -> Vec<(String, String)> {
    let mut routes = Vec::new();
    for value in reader.flags.list("ingress-route") {
        let (path, target) = value.split_once('=').unwrap_or((&value, ""));
        if !path.contains(['/', '.']) {
            reader.errors.add(
                format!("--ingress-route {value}"),
                format!("write /{path}, or a whole host name"),
            );
            continue;
        }
        match plain_route(path, target) {
            Ok(_) => routes.push((path.to_owned(), target.to_owned())),
            Err(error) => reader
                .errors
                .add(format!("--ingress-route {value}"), error.to_string()),
        }
    }
    routes
}

/// Reads `--ingress-trusted-proxies`. A single address counts as a network of one.
fn trusted_proxies(reader: &mut FlagReader<'_>) -> Vec<IpNet> {
    let mut networks = Vec::new();
    for value in reader.flags.list("ingress-trusted-proxies") {
        match value
            .parse()
            .or_else(|_| value.parse::<IpAddr>().map(IpNet::from))
        {
            Ok(network) => networks.push(network),
            Err(_) => reader.errors.add(
                format!("--ingress-trusted-proxies {value}"),
                "write 10.0.0.7 or 10.0.0.0/8",
            ),
        }
    }
    networks
}

/// Reads the port for plain HTTP and the port for TLS.
fn ingress_ports(reader: &mut FlagReader<'_>) -> [Option<PortChoice>; 2] {
    let mut ports = [None; 2];
    let values = reader.flags.list("ingress-port");
    if values.len() > ports.len() {
        reader.reject(
            "ingress-port",
            "give one port, or two: the second one is for TLS",
        );
    }

    for (slot, port) in ports.iter_mut().zip(values) {
        match port.parse::<u16>() {
            Ok(0) => *slot = Some(PortChoice::preferred(0)),
            Ok(number) => *slot = Some(PortChoice::fixed(number)),
            Err(_) => reader.reject(
                "ingress-port",
                "not a port: give a number from 1 to 65535, or 0 for any free one",
            ),
        }
    }
    ports
}
