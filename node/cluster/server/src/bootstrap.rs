//! Bootstraps one cluster from nodes that start together. The rules are in
//! [`callboard_cluster_core::bootstrap`].
//!
//! One node proposes a cluster id, and each of the others *promises* to join only that cluster. A
//! node writes its promise to disk before it reveals it, so that a restart cannot lead to two
//! clusters. A few times a second, each node queries all known peers for their promises, and it
//! responds to the same query. It finds its peers by `--join`, in the directory of this machine's
//! nodes, and in the responses of other nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use anyhow::Context;
use bytes::Bytes;
use callboard_base::blocking::spawn_blocking;
use callboard_base::clock;
use callboard_cluster_core::bootstrap::{
    BootstrapDecision, BootstrapMessage, BootstrapPromise, BootstrapStep, MissingNodes,
};
use callboard_network::meta::MetaClient;
use callboard_network::peer::{NodeLinks, PeerFailure, PeerHandlers};
use callboard_os::discovery::LocalNodes;
use callboard_os::small_files::{read_line, write_line};
use callboard_proto::calls as wire;
use callboard_types::{ClusterId, NodeId};
use callboard_util::Instant;
use futures_util::{StreamExt, stream};
use tokio::sync::Mutex;

use crate::address::resolve_all;

/// The file of the node's promise, in its data directory.
const PROMISE_FILE: &str = "forming";
/// How long a node waits for a peer's response.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay between two rounds of queries.
const QUERY_INTERVAL: Duration = Duration::from_millis(50);
const MAX_CONCURRENT_QUERIES: usize = 16;
/// How often the log repeats what is missing.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// The maximum number of peers that a node tracks and queries.
const MAX_PEERS: usize = 128;

/// This node's part in bootstrapping a cluster together with others. Clones share it.
#[derive(Clone)]
pub struct ClusterBootstrap {
    inner: Arc<ClusterBootstrapInner>,
}

struct ClusterBootstrapInner {
    file: PathBuf,
    name: String,
    address: String,
    state: Mutex<BootstrapProgress>,
}

struct BootstrapProgress {
    decision: BootstrapDecision,
    /// The other nodes, by address. The value is `None` until the node there has identified itself.
    peers: BTreeMap<String, Option<BootstrapPeer>>,
}

#[derive(Clone)]
struct BootstrapPeer {
    node: NodeId,
    name: String,
}

/// What the nodes have agreed on.
pub enum BootstrapOutcome {
    /// This node creates the cluster with this id.
    Create(ClusterId),
    /// One of the nodes at these addresses creates the cluster.
    Join(Vec<String>),
}

impl ClusterBootstrap {
    /// Loads the node's promise from `dir`, and prepares a bootstrap of `expected_nodes`.
    ///
    /// Returns `None` if the node creates its cluster alone. Once all nodes have agreed to its
    /// cluster, that number has no effect.
    pub fn open(
        dir: &Path,
        node: NodeId,
        expected_nodes: u32,
        name: &str,
        address: &str,
    ) -> anyhow::Result<Option<Self>> {
        let file = dir.join(PROMISE_FILE);
        let promise = read_promise(&file).with_context(|| format!("read {}", file.display()))?;
        match promise {
            BootstrapPromise::Granted { proposer, .. }
                if expected_nodes <= 1 && proposer != node =>
            {
                anyhow::bail!(
                    "this node has promised the node of id {proposer} to be of the cluster that \
                     it makes: another one would be a second. Start it with --bootstrap-expect \
                     as before, or with an empty data directory"
                )
            }
            // The node can give up its own proposal, because no other node can make that cluster.
            BootstrapPromise::Free
            | BootstrapPromise::Granted { .. }
            | BootstrapPromise::Member(_)
                if expected_nodes <= 1 =>
            {
                return Ok(None);
            }
            BootstrapPromise::Free
            | BootstrapPromise::Granted { .. }
            | BootstrapPromise::Member(_)
            | BootstrapPromise::Making(_) => {}
        }

        let decision = BootstrapDecision::new(node, usize::try_from(expected_nodes)?, promise);
        let state = Mutex::new(BootstrapProgress {
            decision,
            peers: BTreeMap::new(),
        });
        Ok(Some(Self {
            inner: Arc::new(ClusterBootstrapInner {
                file,
                name: name.to_owned(),
                address: address.to_owned(),
                state,
            }),
        }))
    }

    /// Returns the handlers that serve other nodes while this one has no cluster.
    pub fn handlers(&self) -> PeerHandlers {
        PeerHandlers::new()
            .serve(self, Self::handle_join)
            .serve(self, Self::handle_query)
    }

    async fn handle_join(self, _: wire::Join) -> Result<wire::Joined, PeerFailure> {
        Err(PeerFailure::busy("this node has no cluster yet"))
    }

    async fn handle_query(
        self,
        request: wire::BootstrapMessage,
    ) -> Result<wire::BootstrapMessage, PeerFailure> {
        let mut state = self.inner.state.lock().await;
        let message = decode_message(&request);
        let saved = self
            .apply_step(&mut state, |decision| decision.on_request(message))
            .await;
        saved.map_err(|error| {
            PeerFailure::busy(format!("what it promises is not saved: {error}"))
        })?;

        state.remember_addresses(&self.inner.address, &request);
        Ok(self.local_message(&state))
    }

    /// Queries the other nodes until all have agreed on a cluster.
    pub async fn agree(
        &self,
        peers: &NodeLinks,
        join: &[String],
        local_nodes: Option<&LocalNodes>,
    ) -> anyhow::Result<BootstrapOutcome> {
        let mut last_logged: Option<(MissingNodes, Instant)> = None;
        loop {
            let next = self.inner.state.lock().await.decision.next_step();
            let missing = match next {
                BootstrapStep::Form(cluster) => {
                    tracing::info!(%cluster, "all have agreed: this node makes the cluster");
                    return Ok(BootstrapOutcome::Create(cluster));
                }
                BootstrapStep::Join(members) => {
                    return Ok(BootstrapOutcome::Join(self.addresses_for(&members).await));
                }
                BootstrapStep::Propose => {
                    let mut state = self.inner.state.lock().await;
                    // The node may have agreed to another node's proposal since.
                    let proposal = |decision: &mut BootstrapDecision| {
                        if decision.next_step() == BootstrapStep::Propose {
                            decision.propose(ClusterId(rand::random()));
                        }
                    };
                    self.apply_step(&mut state, proposal)
                        .await
                        .context("save the proposal of a cluster")?;
                    None
                }
                BootstrapStep::Poll(missing) => Some(missing),
            };

            let now = clock::monotonic();
            if let Some(missing) = missing {
                let should_log = should_log_missing(&missing, last_logged.as_ref(), now);
                if should_log {
                    tracing::info!("{}", self.describe_missing(&missing).await);
                }
                if should_log || last_logged.is_none() {
                    last_logged = Some((missing, now));
                }
            }

            self.query_all(peers, join, local_nodes).await?;
            tokio::time::sleep(QUERY_INTERVAL).await;
        }
    }

    async fn query_all(
        &self,
        peers: &NodeLinks,
        join: &[String],
        local_nodes: Option<&LocalNodes>,
    ) -> anyhow::Result<()> {
        let mut addresses = BTreeSet::from_iter(resolve_all(join).await);
        addresses.extend(
            local_nodes
                .iter()
                .flat_map(|local_nodes| local_nodes.peers())
                .flat_map(|entry| entry.peer_addresses),
        );
        addresses.extend(self.inner.state.lock().await.peers.keys().cloned());
        addresses.remove(&self.inner.address);

        let queries = stream::iter(addresses.into_iter().take(MAX_PEERS))
            .map(|address| self.query_peer(peers, address));
        let responses: Vec<_> = queries
            .buffer_unordered(MAX_CONCURRENT_QUERIES)
            .collect()
            .await;
        responses
            .into_iter()
            .collect::<io::Result<()>>()
            .context("save what this node has promised")
    }

    async fn query_peer(&self, peers: &NodeLinks, address: String) -> io::Result<()> {
        let (request, promise) = {
            let state = self.inner.state.lock().await;
            (self.local_message(&state), state.decision.promise())
        };
        let response = peers
            .request_at_address(&address, &request, QUERY_TIMEOUT)
            .await
            .ok();

        let mut state = self.inner.state.lock().await;
        match response {
            Some(response) => {
                let message = decode_message(&response);
                self.apply_step(&mut state, |decision| {
                    decision.on_response(promise, message)
                })
                .await?;
                state.remember_addresses(&self.inner.address, &response);
            }
            None => {
                if let Some(Some(peer)) = state.peers.get(&address) {
                    let node = peer.node;
                    state.decision.on_unresponsive(node);
                }
            }
        }
        Ok(())
    }

    /// Applies a step of the decision. If it changes the promise, that is written to disk first.
    async fn apply_step(
        &self,
        state: &mut BootstrapProgress,
        step: impl FnOnce(&mut BootstrapDecision),
    ) -> io::Result<()> {
        let mut next = state.decision.clone();
        step(&mut next);
        if next.promise() != state.decision.promise() {
            let file = self.inner.file.clone();
            let promise = next.promise();
            spawn_blocking(move || write_promise(&file, promise))
                .await
                .map_err(io::Error::other)??;
            tracing::debug!(?promise, "on the way to a cluster");
        }

        state.decision = next;
        Ok(())
    }

    /// Records that the node is a member of `cluster`, and removes its promise.
    pub async fn record_joined(&self, cluster: ClusterId) {
        self.inner.state.lock().await.decision.on_joined(cluster);
        // A file that cannot be removed does no harm: a node that has data does not read it.
        let _ = fs::remove_file(&self.inner.file);
    }

    fn local_message(&self, state: &BootstrapProgress) -> wire::BootstrapMessage {
        let BootstrapMessage {
            node,
            expect,
            promise,
        } = state.decision.message();
        wire::BootstrapMessage {
            node: node.0,
            name: self.inner.name.clone(),
            address: self.inner.address.clone(),
            expect: u32::try_from(expect).unwrap_or(u32::MAX),
            promise: encode_promise(promise),
            others: state
                .peers
                .iter()
                .filter(|(_, peer)| peer.is_some())
                .map(|(address, _)| address.clone())
                .collect(),
        }
    }

    async fn addresses_for(&self, nodes: &BTreeSet<NodeId>) -> Vec<String> {
        let state = self.inner.state.lock().await;
        let identified = state
            .peers
            .iter()
            .filter_map(|(address, peer)| Some((address, peer.as_ref()?.node)));
        identified
            .filter(|(_, node)| nodes.contains(node))
            .map(|(address, _)| address.clone())
            .collect()
    }

    /// Describes what the bootstrap waits for, for the log.
    async fn describe_missing(&self, missing: &MissingNodes) -> String {
        let state = self.inner.state.lock().await;
        let labels: BTreeMap<NodeId, String> = state
            .peers
            .iter()
            .filter_map(|(address, peer)| {
                peer.as_ref()
                    .map(|peer| (peer.node, format!("{} ({address})", peer.name)))
            })
            .collect();
        let found_nodes = labels.values().cloned().collect::<Vec<_>>().join(", ");

        match missing {
            MissingNodes::Nodes(count) => {
                let expect = state.decision.message().expect;
                let found_nodes = if found_nodes.is_empty() {
                    "no other node yet".to_owned()
                } else {
                    found_nodes
                };
                format!(
                    "the cluster is made when {expect} nodes have found each other: {count} more \
                     needed; found so far: {found_nodes}"
                )
            }
            MissingNodes::Proposal => {
                format!("all nodes have found each other, and agree on a cluster: {found_nodes}")
            }
            MissingNodes::Grants(count) => {
                format!(
                    "{count} nodes have not agreed to the cluster yet; found so far: {found_nodes}"
                )
            }
            MissingNodes::Proposer(node) => {
                let proposer = labels
                    .get(node)
                    .cloned()
                    .unwrap_or_else(|| format!("the node of id {node}"));
                format!(
                    "{proposer} is to make the cluster, and this node has promised to wait for it. \
                     Start it; if its data is gone for good, start this node with an empty data \
                     directory"
                )
            }
        }
    }
}

impl BootstrapProgress {
    /// Remembers where the node is that sent `message`, and the addresses that it knows.
    fn remember_addresses(&mut self, local_address: &str, message: &wire::BootstrapMessage) {
        let peer = BootstrapPeer {
            node: NodeId(message.node),
            name: message.name.clone(),
        };
        // The node may have moved to a different address.
        self.peers
            .retain(|_, known| known.as_ref().is_none_or(|known| known.node != peer.node));
        if self.peers.len() < MAX_PEERS || self.peers.contains_key(&message.address) {
            self.peers.insert(message.address.clone(), Some(peer));
        }

        for other in message
            .others
            .iter()
            .take(MAX_PEERS)
            .filter(|other| *other != local_address)
        {
            if self.peers.len() < MAX_PEERS {
                self.peers.entry(other.clone()).or_insert(None);
            }
        }
    }
}

/// Whether to log what the bootstrap waits for, given what was last logged and when.
fn should_log_missing(
    missing: &MissingNodes,
    last_logged: Option<&(MissingNodes, Instant)>,
    now: Instant,
) -> bool {
    let is_waiting_for_nodes = matches!(missing, MissingNodes::Nodes(_));
    match last_logged {
        // In most starts the others agree at once, and the log needs no line.
        None => is_waiting_for_nodes,
        Some((previous, logged_at)) => {
            let count_changed = is_waiting_for_nodes && missing != previous;
            count_changed || now.saturating_since(*logged_at) >= LOG_INTERVAL
        }
    }
}

/// Responds to a bootstrap query on a node that already has a cluster.
pub async fn respond_as_member(
    (meta, node): (MetaClient, NodeId),
    _: wire::BootstrapMessage,
) -> Result<wire::BootstrapMessage, PeerFailure> {
    let state = meta.state();
    let (Some(cluster), Some(record)) = (state.cluster, state.nodes.get(&node)) else {
        return Err(PeerFailure::busy(
            "this node is not registered with its cluster yet",
        ));
    };

    Ok(wire::BootstrapMessage {
        node: node.0,
        name: record.name.clone(),
        address: record.address.clone(),
        expect: 1,
        promise: encode_promise(BootstrapPromise::Member(cluster)),
        others: Vec::new(),
    })
}

fn encode_promise(promise: BootstrapPromise) -> Option<wire::bootstrap_message::Promise> {
    let id = |cluster: ClusterId| Bytes::copy_from_slice(&cluster.0.to_be_bytes());
    match promise {
        BootstrapPromise::Free => None,
        BootstrapPromise::Granted { cluster, proposer } => {
            Some(wire::bootstrap_message::Promise::Granted(wire::Granted {
                cluster: id(cluster),
                proposer: proposer.0,
            }))
        }
        BootstrapPromise::Making(cluster) => {
            Some(wire::bootstrap_message::Promise::Making(id(cluster)))
        }
        BootstrapPromise::Member(cluster) => {
            Some(wire::bootstrap_message::Promise::Member(id(cluster)))
        }
    }
}

fn decode_message(message: &wire::BootstrapMessage) -> BootstrapMessage {
    let id =
        |bytes: &Bytes| ClusterId(<[u8; 16]>::try_from(&**bytes).map_or(0, u128::from_be_bytes));
    let promise = match &message.promise {
        None => BootstrapPromise::Free,
        Some(wire::bootstrap_message::Promise::Granted(granted)) => BootstrapPromise::Granted {
            cluster: id(&granted.cluster),
            proposer: NodeId(granted.proposer),
        },
        Some(wire::bootstrap_message::Promise::Making(cluster)) => {
            BootstrapPromise::Making(id(cluster))
        }
        Some(wire::bootstrap_message::Promise::Member(cluster)) => {
            BootstrapPromise::Member(id(cluster))
        }
    };

    BootstrapMessage {
        node: NodeId(message.node),
        expect: usize::try_from(message.expect).unwrap_or(usize::MAX),
        promise,
    }
}

/// Reads the node's promise, which is one line. Without a file the node has promised nothing.
fn read_promise(file: &Path) -> anyhow::Result<BootstrapPromise> {
    let Some(text) = read_line(file)? else {
        return Ok(BootstrapPromise::Free);
    };

    let fields: Vec<_> = text.split_whitespace().collect();
    let promise = match fields.as_slice() {
        ["free"] => BootstrapPromise::Free,
        ["granted", id, proposer] => BootstrapPromise::Granted {
            cluster: id.parse::<ClusterId>()?,
            proposer: proposer.parse::<NodeId>()?,
        },
        ["making", id] => BootstrapPromise::Making(id.parse::<ClusterId>()?),
        _ => anyhow::bail!("it says {text:?}, which is no promise of this version"),
    };
    Ok(promise)
}

fn write_promise(file: &Path, promise: BootstrapPromise) -> io::Result<()> {
    let text = match promise {
        // A member's store already says that it is a member.
        BootstrapPromise::Free | BootstrapPromise::Member(_) => "free".to_owned(),
        BootstrapPromise::Granted { cluster, proposer } => format!("granted {cluster} {proposer}"),
        BootstrapPromise::Making(cluster) => format!("making {cluster}"),
    };
    write_line(file, &text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_promise_is_the_same_after_disk_and_network() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join(PROMISE_FILE);
        assert_eq!(read_promise(&file).unwrap(), BootstrapPromise::Free);
        let cluster = ClusterId(u128::MAX - 1);
        for promise in [
            BootstrapPromise::Making(cluster),
            BootstrapPromise::Granted {
                cluster,
                proposer: NodeId(7),
            },
            BootstrapPromise::Free,
        ] {
            write_promise(&file, promise).unwrap();
            assert_eq!(read_promise(&file).unwrap(), promise);
            let message = wire::BootstrapMessage {
                node: 1,
                expect: 3,
                promise: encode_promise(promise),
                ..wire::BootstrapMessage::default()
            };
            assert_eq!(
                decode_message(&message),
                BootstrapMessage {
                    node: NodeId(1),
                    expect: 3,
                    promise
                }
            );
        }
        write_line(&file, "granted x").unwrap();
        assert!(
            read_promise(&file).is_err(),
            "a broken file is an error: the node may have promised something"
        );
    }

    #[test]
    fn a_cluster_with_all_agreements_is_made_whatever_flag_is_given() {
        let dir = tempfile::tempdir().unwrap();
        let open =
            |expect| ClusterBootstrap::open(dir.path(), NodeId(1), expect, "a", "a:1").unwrap();
        assert!(open(1).is_none() && open(3).is_some());
        let grant = |proposer| BootstrapPromise::Granted {
            cluster: ClusterId(5),
            proposer: NodeId(proposer),
        };
        write_promise(&dir.path().join(PROMISE_FILE), grant(2)).unwrap();
        assert!(
            ClusterBootstrap::open(dir.path(), NodeId(1), 1, "a", "a:1").is_err(),
            "the cluster of node 2 would have this node's promise"
        );
        write_promise(&dir.path().join(PROMISE_FILE), grant(1)).unwrap();
        assert!(open(1).is_none(), "no other node can make that cluster");
        write_promise(
            &dir.path().join(PROMISE_FILE),
            BootstrapPromise::Making(ClusterId(5)),
        )
        .unwrap();
        assert!(open(1).is_some());
    }
}
