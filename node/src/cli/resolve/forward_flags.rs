//! Reads the flags that name a daprd, and the Components and apps whose calls go to it.

use std::net::SocketAddr;
use std::num::NonZeroU16;

use callboard_config::{DEFAULT_NAMESPACE, ForwardingConfig, qualified_app_id};

use crate::cli::flag_reader::FlagReader;

pub fn read(reader: &mut FlagReader<'_>, app_id: &str) -> Option<ForwardingConfig> {
    let env = reader.env;
    let namespace = env.get("NAMESPACE").unwrap_or(DEFAULT_NAMESPACE);
    let flags = &reader.flags.api;
    let components = flags.forward_components.clone();
    let apps: Vec<_> = flags
        .forward_apps
        .iter()
        .map(|app| qualified_app_id(app, namespace))
        .collect();
    if apps.contains(&qualified_app_id(app_id, namespace)) {
        reader.reject("forward-apps", "leave out the node's own app");
    }

    let given = reader.given;
    if given.list("forward-components").is_empty() && given.list("forward-apps").is_empty() {
        for flag in ["forward-to", "forward-grpc-port"] {
            if given.has(flag) {
                reader.reject(flag, "add --forward-components or --forward-apps");
            }
        }
        return None;
    }

    let http = flags.forward_to.as_deref().and_then(parse_loopback);
    if http.is_none() {
        let advice = "give the loopback address of daprd's HTTP API, such as 127.0.0.1:3600";
        reader.errors.add("--forward-to", advice);
    }
    let grpc_port: Option<NonZeroU16> = flags
        .forward_grpc_port
        .as_deref()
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
