//! Reads the flags that name a daprd, and the Components and apps whose calls go to it.

use std::net::SocketAddr;
use std::num::NonZeroU16;

use callboard_config::{DEFAULT_NAMESPACE, ForwardingConfig, qualified_app_id};

use crate::cli::flag_reader::FlagReader;

pub fn read(reader: &mut FlagReader<'_>, app_id: &str) -> Option<ForwardingConfig> {
    let env = reader.env;
    let namespace = env.get("NAMESPACE").unwrap_or(DEFAULT_NAMESPACE);
    let components = names(reader, "forward-components");
    let apps: Vec<_> = names(reader, "forward-apps")
        .iter()
        .map(|app| qualified_app_id(app, namespace))
        .collect();
    if apps.contains(&qualified_app_id(app_id, namespace)) {
        reader.reject("forward-apps", "leave out the node's own app");
    }

    if components.is_empty() && apps.is_empty() {
        for flag in ["forward-to", "forward-grpc-port"] {
            if reader.flags.has(flag) {
                reader.reject(flag, "add --forward-components or --forward-apps");
            }
        }
        return None;
    }

    let http = reader.flags.text("forward-to").and_then(parse_loopback);
    if http.is_none() {
        let advice = "give the loopback address of daprd's HTTP API, such as 127.0.0.1:3600";
        reader.errors.add("--forward-to", advice);
    }
    let grpc_port: Option<NonZeroU16> = reader
        .flags
        .text("forward-grpc-port")
        .and_then(|port| port.parse().ok());
    if grpc_port.is_none() {
        reader
            .errors
            .add("--forward-grpc-port", "give the port of daprd's gRPC API");
    }

    let http = http?;
    let api_token = env
        .get("CALLBOARD_FORWARD_API_TOKEN")
        .or(env.get("DAPR_API_TOKEN"));
    Some(ForwardingConfig {
        http,
        grpc: SocketAddr::new(http.ip(), grpc_port?.get()),
        api_token: api_token.map(str::to_owned),
        components,
        apps,
    })
}

/// Parses `host:port`. Only loopback is allowed, because tokens and secrets travel in clear text.
fn parse_loopback(text: &str) -> Option<SocketAddr> {
    let text = text.strip_prefix("http://").unwrap_or(text);
    let address: SocketAddr = text.replace("localhost", "127.0.0.1").parse().ok()?;
    (address.ip().is_loopback() && address.port() != 0).then_some(address)
}

fn names(reader: &mut FlagReader<'_>, flag: &str) -> Vec<String> {
    let names = reader.flags.list(flag);
    let mut characters = names.iter().flat_map(|name| name.chars());
    if !characters.all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c)) {
        reader.reject(
            flag,
            "write names of letters, digits, `-`, `_` and `.`, with commas between",
        );
    }
    names
}
