//! Apigee's management API below `targetservers`. A target server is a named backend to which the
//! load balancers of bundles refer.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::Organization;
use super::call::{
    OrganizationCall, OrganizationError, OrganizationResult, already_exists, bool_field, created,
    field, invalid, name_field, not_found, ok,
};
use crate::environment::{ServerStores, ServerTls, TargetServer};

const KIND: &str = "target server";

#[derive(Debug, Clone, Serialize, Deserialize, PartialEq, Eq)]
pub(super) struct ManagedServer {
    /// The environment of the server. Empty means all environments.
    place: String,
    server: TargetServer,
}

impl Organization {
    /// The target servers of a node whose environment file has this name.
    pub fn servers_in(&self, environment: &str) -> Vec<TargetServer> {
        let visible = self
            .target_servers
            .iter()
            .filter(|managed| managed.place.is_empty() || managed.place == environment);
        visible.map(|managed| managed.server.clone()).collect()
    }
}

pub(super) fn handle(
    servers: &mut Vec<ManagedServer>,
    call: &OrganizationCall<'_>,
    environment: &str,
    path: &[&str],
) -> OrganizationResult {
    let is_visible =
        |managed: &ManagedServer| managed.place.is_empty() || managed.place == environment;
    let find = |name: &str| {
        servers
            .iter()
            .position(|managed| is_visible(managed) && managed.server.name == name)
    };

    match (call.verb, path) {
        ("GET", []) => call.list_response(
            "targetServer",
            "name",
            servers
                .iter()
                .filter(|managed| is_visible(managed))
                .map(|managed| server_json(&managed.server)),
        ),
        ("POST", []) => {
            let body = call.parse_body()?;
            let server = parse_server(name_field(&body, "name")?, &body)?;
            let is_in_file =
                environment == call.file.name && call.file.target_server(&server.name).is_some();
            if is_in_file || find(&server.name).is_some() {
                return Err(already_exists(KIND, &server.name));
            }

            let response = server_json(&server);
            servers.push(ManagedServer {
                place: environment.to_owned(),
                server,
            });
            created(response)
        }
        (verb, [name]) => {
            let index = find(name).ok_or_else(|| not_found(KIND, name))?;
            match verb {
                "GET" => {}
                "PUT" | "POST" => {
                    servers[index].server = parse_server((*name).to_owned(), &call.parse_body()?)?
                }
                "DELETE" => return ok(server_json(&servers.remove(index).server)),
                _ => return Err(call.unknown_route()),
            }
            ok(server_json(&servers[index].server))
        }
        _ => Err(call.unknown_route()),
    }
}

fn parse_server(name: String, body: &Value) -> Result<TargetServer, OrganizationError> {
    let host = name_field(body, "host")?.to_ascii_lowercase();
    if host.contains(['/', '@', '?', '#', ' ']) {
        return Err(invalid("host needs a name or an address, without a scheme"));
    }
    let port = field::<String>(body, "port")?
        .parse()
        .map_err(|_| invalid("port needs a number up to 65535"))?;

    let ssl_info = ["sSLInfo", "sslInfo"]
        .into_iter()
        .find_map(|name| body.get(name))
        .unwrap_or(&Value::Null);
    if ssl_info.get("commonName").is_some() {
        return Err(invalid(
            "a target server cannot have a commonName here; put it into the SSLInfo of the bundle",
        ));
    }

    let store = |name: &str| {
        field::<String>(ssl_info, name).map(|text| Some(text).filter(|text| !text.is_empty()))
    };
    let stores = ServerStores {
        trust_store: store("trustStore")?,
        key_store: store("keyStore")?,
        key_alias: store("keyAlias")?,
        protocols: field(ssl_info, "protocols")?,
        ciphers: field(ssl_info, "ciphers")?,
    };
    let tls = match bool_field(ssl_info, "enabled", false)? {
        true if stores != ServerStores::default() => ServerTls::Stores(stores),
        is_on => ServerTls::Switch(is_on),
    };

    Ok(TargetServer {
        name,
        host,
        port,
        is_enabled: bool_field(body, "isEnabled", true)?,
        tls,
    })
}

fn server_json(server: &TargetServer) -> Value {
    let TargetServer {
        name,
        host,
        port,
        is_enabled,
        tls,
    } = server;
    let mut document = json!({
        "name": name,
        "host": host,
        "port": port,
        "isEnabled": is_enabled,
        "protocol": "HTTP"
    });

    if let ServerTls::Stores(stores) = tls {
        document["sSLInfo"] = json!(stores);
    }
    if tls.is_enabled() {
        document["sSLInfo"]["enabled"] = true.into();
    }
    document
}
