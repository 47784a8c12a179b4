//! `token`: prints the join token of a cluster with encrypted links, or a token of operators.
//!
//! The node's API does not return tokens, because the API may be open to more people than the cluster. The command
//! reads a token from the data directory of a node of this machine. So only users who may read that directory get it.

use std::io::Write;
use std::net::{ToSocketAddrs, UdpSocket};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, bail};
use bytes::Bytes;
use callboard_cluster::keyring;
use callboard_cluster::operators::OperatorRole;
use callboard_network::discovery::{NodeRegistry, RunningNode};
use callboard_network::mtls::token;
use callboard_os::data_dir;
use clap::Args;

use super::{ClientContext, NodeSelector};
use crate::client::ApiEndpoint;

/// A storage node has written replaced tokens within this time.
const WRITTEN_WITHIN: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Debug, Args)]
pub struct TokenArgs {
    /// Print the token that may do everything at the cluster API
    #[arg(long, conflicts_with_all = ["reader", "generate"])]
    operator: bool,
    /// Print the token that may only read there
    #[arg(long, conflicts_with = "generate")]
    reader: bool,
    /// First replace the token: the old one is no longer accepted. Those of operators and readers change together. A new join
    /// token changes the cluster's keys. Nodes that are down meanwhile can still come
    /// back, until the keys are changed once more. To lock a machine out, disconnect it from the network and run this twice
    #[arg(long)]
    rotate: bool,
    /// Make a new token for nodes that will form a cluster together; needs no running node
    #[arg(long, conflicts_with = "rotate")]
    generate: bool,
    #[command(flatten)]
    node: NodeSelector,
}

pub async fn run(context: ClientContext<'_>, args: TokenArgs, out: &mut impl Write) -> anyhow::Result<u8> {
    if args.generate {
        writeln!(out, "{}", token::write(&token::generate()))?;
        return Ok(0);
    }
    let context = context.at(args.node);
    let endpoint = context.endpoint()?;
    let running = context.registry.running();
    let node = node_at(&endpoint, &running).with_context(|| {
        format!(
            "{}: no node of this user on this machine; the token is read from the node's data directory: ask where it runs",
            endpoint.url()
        )
    })?;
    let role = args.operator.then_some(OperatorRole::Operator).or(args.reader.then_some(OperatorRole::Reader));
    if let Some(role) = role {
        if args.rotate {
            rotate(&context, node, role).await?;
        }
        writeln!(out, "{}", read(&context.registry, node, role)?)?;
        return Ok(0);
    }
    if args.rotate {
        context.send("POST", "/cluster/v1/keys", Bytes::new()).await?;
    }
    let file: PathBuf = node.data_dir.join(keyring::TOKEN);
    let Some(secret) = keyring::read_token(&file)? else {
        bail!(
            "{}: no token there. The links of this cluster are open (not encrypted), or its nodes have certificates from files",
            node.data_dir.display()
        )
    };
    writeln!(out, "{}", token::write(&secret))?;
    Ok(0)
}

/// The token of a role in the cluster of `node`. For a gateway it comes from a storage node of this user on this machine.
pub fn read(registry: &NodeRegistry, node: &RunningNode, role: OperatorRole) -> anyhow::Result<String> {
    let others = registry.members_beside(&node.data_dir).into_iter().map(|entry| entry.data);
    for dir in [node.data_dir.clone()].into_iter().chain(others) {
        let file = role.file(&data_dir::shared_data_of(&dir).unwrap_or(dir));
        match std::fs::read_to_string(&file) {
            Ok(line) => return Ok(line.trim().to_owned()),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            Err(error) => return Err(error).with_context(|| format!("read {}", file.display())),
        }
    }
    bail!("no node here has that token. Only storage nodes have it, and only if their cluster asks for tokens")
}

/// Replaces the tokens of operators. A gateway may answer before the storage node has written them, so this waits.
async fn rotate(context: &ClientContext<'_>, node: &RunningNode, role: OperatorRole) -> anyhow::Result<()> {
    let former = read(&context.registry, node, role)?;
    context.send("POST", "/cluster/v1/tokens", Bytes::new()).await?;
    let written = async {
        while read(&context.registry, node, role)? == former {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        anyhow::Ok(())
    };
    let written = tokio::time::timeout(WRITTEN_WITHIN, written).await;
    written.context("the tokens are replaced, but the storage node here does not have them yet")?
}

/// The node of this machine that answers at `endpoint`. It may listen at more addresses than the one that it has registered.
pub fn node_at<'a>(endpoint: &ApiEndpoint, running: &'a [RunningNode]) -> Option<&'a RunningNode> {
    let is_registered = |entry: &&RunningNode| {
        ApiEndpoint::parse(&entry.http_address).is_ok_and(|registered| registered.authority == endpoint.authority)
    };
    running.iter().find(is_registered).or_else(|| {
        let mut addresses = endpoint.authority.to_socket_addrs().ok()?;
        // Only an address of this machine can be bound.
        let here = addresses.find(|address| UdpSocket::bind((address.ip(), 0)).is_ok())?;
        running.iter().find(|entry| entry.http_port == here.port())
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
        let running = [node("http://127.0.0.1:3500", 3500), node("http://127.0.0.2:3500", 3500)];
        let found = |address: &str| {
            node_at(&ApiEndpoint::parse(address).unwrap(), &running).map(|node| node.http_address.clone())
        };
        assert_eq!(found("127.0.0.2:3500").as_deref(), Some("http://127.0.0.2:3500"));
        assert_eq!(found("127.0.0.3:3500").as_deref(), Some("http://127.0.0.1:3500"), "an address of this machine");
        assert_eq!(found("192.0.2.1:3500"), None, "a node of another machine");
        assert_eq!(found("127.0.0.1:3600"), None);
    }
}
