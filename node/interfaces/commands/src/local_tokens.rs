//! Finds the tokens of operators in the data directories of this machine's nodes, so that a user
//! who can read a node's data need not pass a token to each command.

use std::collections::BTreeSet;
use std::net::{ToSocketAddrs, UdpSocket};

use anyhow::{Context, bail};
use callboard_cluster_core::OperatorRole;
use callboard_os::data_dir;
use callboard_os::discovery::{NodeRegistry, RunningNode};

use crate::client::ApiEndpoint;
use crate::table::printable;

/// Reads the token for `role` in the cluster of `node`.
///
/// For a gateway, the token comes from a local storage node of the same user.
pub fn read(
    registry: &NodeRegistry,
    node: &RunningNode,
    role: OperatorRole,
) -> anyhow::Result<String> {
    for dir in registry.member_dirs(node) {
        let file = role.token_file(&data_dir::shared_data_dir(&dir).unwrap_or(dir));
        match node.read_file(&file) {
            Ok(line) => return Ok(printable(line.trim())),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            Err(error) => return Err(error).with_context(|| format!("read {}", file.display())),
        }
    }

    bail!(
        "no node here has that token. Only storage nodes have it, and only if their cluster asks \
         for tokens"
    )
}

/// Finds the local node that listens at `endpoint`, which need not be its registered address.
///
/// Returns `None` if nodes of several users claim the address: a systemd service writes its own
/// entry, so the entry cannot be trusted.
pub fn node_at<'a>(endpoint: &ApiEndpoint, running: &'a [RunningNode]) -> Option<&'a RunningNode> {
    let is_registered = |entry: &&RunningNode| {
        ApiEndpoint::parse(&entry.http_address)
            .is_ok_and(|registered| registered.authority == endpoint.authority)
    };
    let users: BTreeSet<_> = running
        .iter()
        .filter(is_registered)
        .map(|node| node.realm.service_user)
        .collect();
    if users.len() > 1 {
        return None;
    }

    running.iter().find(is_registered).or_else(|| {
        let mut addresses = endpoint.authority.to_socket_addrs().ok()?;
        // Binding tests whether the address is local: only an address of this machine can be bound.
        let local_address = addresses.find(|address| UdpSocket::bind((address.ip(), 0)).is_ok())?;
        running
            .iter()
            .find(|entry| entry.http_port == local_address.port())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_that_of_the_node_at_the_address() {
        let node = |address: &str, http_port: u16| {
            let entry = serde_json::json!({
                "appId": "a", "nodeName": "n", "namespace": "default", "cluster": "c", "pid": 1, "startedTicks": 1,
                "created": 1, "httpPort": http_port, "grpcPort": 1, "peerPort": 1, "httpAddress": address,
                "command": "", "dataDir": address, "maxBody": 1
            });
            serde_json::from_value::<RunningNode>(entry).unwrap()
        };
        let running = [
            node("http://127.0.0.1:3500", 3500),
            node("http://127.0.0.2:3500", 3500),
        ];
        let found = |address: &str| {
            node_at(&ApiEndpoint::parse(address).unwrap(), &running)
                .map(|node| node.http_address.clone())
        };
        assert_eq!(
            found("127.0.0.2:3500").as_deref(),
            Some("http://127.0.0.2:3500")
        );
        assert_eq!(
            found("127.0.0.3:3500").as_deref(),
            Some("http://127.0.0.1:3500"),
            "an address of this machine"
        );
        assert_eq!(found("192.0.2.1:3500"), None, "a node of another machine");
        assert_eq!(found("127.0.0.1:3600"), None);

        let mut impostor = running[0].clone();
        impostor.realm.service_user = Some(61_000);
        let endpoint = ApiEndpoint::parse("127.0.0.1:3500").unwrap();
        assert!(node_at(&endpoint, &[impostor, running[0].clone()]).is_none());
    }
}
