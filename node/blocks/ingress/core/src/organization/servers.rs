//! The API below `targetservers`.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::Organization;
use super::call::{
    Answered, OrganizationCall, OrganizationError, created, field, invalid, missing, name_in, ok,
    switch, taken,
};
use crate::environment::{ServerStores, ServerTls, TargetServer};

const KIND: &str = "target server";

#[derive(Debug, Clone, Serialize, Deserialize, PartialEq, Eq)]
pub(super) struct ManagedServer {
    /// Empty: all environments.
    place: String,
    server: TargetServer,
}

impl Organization {
    /// The target servers of a node whose environment file has this name.
    pub fn servers_in(&self, environment: &str) -> Vec<TargetServer> {
        let own = self
            .target_servers
            .iter()
            .filter(|one| one.place.is_empty() || one.place == environment);
        own.map(|one| one.server.clone()).collect()
    }
}

pub(super) fn answer(
    all: &mut Vec<ManagedServer>,
    call: &OrganizationCall<'_>,
    place: &str,
    path: &[&str],
) -> Answered {
    let is_here = |one: &ManagedServer| one.place.is_empty() || one.place == place;
    let find = |name: &str| {
        all.iter()
            .position(|one| is_here(one) && one.server.name == name)
    };
    match (call.verb, path) {
        ("GET", []) => call.listed(
            "targetServer",
            "name",
            all.iter()
                .filter(|one| is_here(one))
                .map(|one| shown(&one.server)),
        ),
        ("POST", []) => {
            let given = call.given()?;
            let server = server_of(name_in(&given, "name")?, &given)?;
            let is_in_file =
                place == call.file.name && call.file.target_server(&server.name).is_some();
            if is_in_file || find(&server.name).is_some() {
                return Err(taken(KIND, &server.name));
            }
            let answer = shown(&server);
            all.push(ManagedServer {
                place: place.to_owned(),
                server,
            });
            created(answer)
        }
        (verb, [name]) => {
            let at = find(name).ok_or_else(|| missing(KIND, name))?;
            match verb {
                "GET" => {}
                "PUT" | "POST" => all[at].server = server_of((*name).to_owned(), &call.given()?)?,
                "DELETE" => return ok(shown(&all.remove(at).server)),
                _ => return Err(call.unknown()),
            }
            ok(shown(&all[at].server))
        }
        _ => Err(call.unknown()),
    }
}

fn server_of(name: String, given: &Value) -> Result<TargetServer, OrganizationError> {
    let host = name_in(given, "host")?.to_ascii_lowercase();
    if host.contains(['/', '@', '?', '#', ' ']) {
        return Err(invalid("host needs a name or an address, without a scheme"));
    }
    let port = field::<String>(given, "port")?
        .parse()
        .map_err(|_| invalid("port needs a number up to 65535"))?;
    let of_tls = ["sSLInfo", "sslInfo"]
        .into_iter()
        .find_map(|name| given.get(name))
        .unwrap_or(&Value::Null);
    if of_tls.get("commonName").is_some() {
        return Err(invalid(
            "a target server cannot have a commonName here; put it into the SSLInfo of the bundle",
        ));
    }
    let store = |name: &str| {
        field::<String>(of_tls, name).map(|text| Some(text).filter(|text| !text.is_empty()))
    };
    let (trust_store, key_store, key_alias) =
        (store("trustStore")?, store("keyStore")?, store("keyAlias")?);
    let protocols = field(of_tls, "protocols")?;
    let ciphers = field(of_tls, "ciphers")?;
    let stores = ServerStores {
        trust_store,
        key_store,
        key_alias,
        protocols,
        ciphers,
    };
    let tls = match switch(of_tls, "enabled", false)? {
        true if stores != ServerStores::default() => ServerTls::Stores(stores),
        is_on => ServerTls::Switch(is_on),
    };
    Ok(TargetServer {
        name,
        host,
        port,
        is_enabled: switch(given, "isEnabled", true)?,
        tls,
    })
}

fn shown(server: &TargetServer) -> Value {
    let TargetServer {
        name,
        host,
        port,
        is_enabled,
        tls,
    } = server;
    let mut shown = json!({ "name": name, "host": host, "port": port, "isEnabled": is_enabled, "protocol": "HTTP" });
    if let ServerTls::Stores(stores) = tls {
        shown["sSLInfo"] = json!(stores);
    }
    if tls.is_on() {
        shown["sSLInfo"]["enabled"] = true.into();
    }
    shown
}
