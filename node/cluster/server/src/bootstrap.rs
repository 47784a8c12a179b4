//! Lets nodes that start together make one cluster. The rules are in
//! [`callboard_cluster_core::bootstrap`].
//!
//! A node writes its promise to disk before it tells another node. Each node asks all others that
//! it knows, a few times a second, what they have promised, and answers the same question. It knows
//! them by `--join`, by the folder of this machine's nodes, and by the answers of other nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use anyhow::Context;
use bytes::Bytes;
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

use crate::address::resolved;

/// The file of the node's promise, in its data directory.
const FILE: &str = "forming";
/// A node waits this long for another one's answer.
const ASK_LIMIT: Duration = Duration::from_secs(2);
/// Pause between two rounds of questions.
const ASK_AGAIN: Duration = Duration::from_millis(50);
const ASKED_AT_ONCE: usize = 16;
/// How often the log repeats what is missing.
const SAY_AGAIN: Duration = Duration::from_secs(10);
/// A node asks this many others at most.
const MAX_OTHERS: usize = 128;

/// A node that makes a cluster together with others. Clones share it.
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
    /// Other nodes by address. `None`: known by address only, no answer yet.
    others: BTreeMap<String, Option<BootstrapPeer>>,
}

#[derive(Clone)]
struct BootstrapPeer {
    node: NodeId,
    name: String,
}

/// What the nodes have agreed on.
pub enum BootstrapOutcome {
    Make(ClusterId),
    /// One of the nodes at these addresses makes the cluster.
    Join(Vec<String>),
}

impl ClusterBootstrap {
    /// `None`: the node makes its cluster without others. When all nodes have agreed to its
    /// cluster, `expect` has no effect any more.
    pub fn open(
        dir: &Path,
        node: NodeId,
        expect: u32,
        name: &str,
        address: &str,
    ) -> anyhow::Result<Option<Self>> {
        let file = dir.join(FILE);
        let promise = read(&file).with_context(|| format!("read {}", file.display()))?;
        match promise {
            BootstrapPromise::Granted { proposer, .. } if expect <= 1 && proposer != node => {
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
                if expect <= 1 =>
            {
                return Ok(None);
            }
            BootstrapPromise::Free
            | BootstrapPromise::Granted { .. }
            | BootstrapPromise::Member(_)
            | BootstrapPromise::Making(_) => {}
        }
        let decision = BootstrapDecision::new(node, usize::try_from(expect)?, promise);
        let state = Mutex::new(BootstrapProgress {
            decision,
            others: BTreeMap::new(),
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

    /// Answers other nodes while this one has no cluster.
    pub fn handlers(&self) -> PeerHandlers {
        PeerHandlers::new()
            .serve(self, Self::handle_join)
            .serve(self, Self::handle_question)
    }

    async fn handle_join(self, _: wire::Join) -> Result<wire::Joined, PeerFailure> {
        Err(PeerFailure::busy("this node has no cluster yet"))
    }

    async fn handle_question(
        self,
        asked: wire::BootstrapMessage,
    ) -> Result<wire::BootstrapMessage, PeerFailure> {
        let mut state = self.inner.state.lock().await;
        let asker = decode_message(&asked);
        let saved = self
            .change(&mut state, |decision| decision.on_question(asker))
            .await;
        saved.map_err(|error| {
            PeerFailure::busy(format!("what it promises is not saved: {error}"))
        })?;
        state.remember_addresses(&self.inner.address, &asked);
        Ok(self.own_message(&state))
    }

    /// Asks the other nodes until all have agreed.
    pub async fn agree(
        &self,
        peers: &NodeLinks,
        join: &[String],
        local: Option<&LocalNodes>,
    ) -> anyhow::Result<BootstrapOutcome> {
        let mut said: Option<(MissingNodes, Instant)> = None;
        loop {
            let next = self.inner.state.lock().await.decision.next();
            let missing = match next {
                BootstrapStep::Make(cluster) => {
                    tracing::info!(%cluster, "all have agreed: this node makes the cluster");
                    return Ok(BootstrapOutcome::Make(cluster));
                }
                BootstrapStep::Join(members) => {
                    return Ok(BootstrapOutcome::Join(self.addresses_of(&members).await));
                }
                BootstrapStep::Propose => {
                    let mut state = self.inner.state.lock().await;
                    // The node may have agreed to another node's proposal since.
                    let proposal = |decision: &mut BootstrapDecision| {
                        if decision.next() == BootstrapStep::Propose {
                            decision.propose(ClusterId(rand::random()));
                        }
                    };
                    self.change(&mut state, proposal)
                        .await
                        .context("save the proposal of a cluster")?;
                    None
                }
                BootstrapStep::Ask(missing) => Some(missing),
            };
            let now = clock::monotonic();
            if let Some(missing) = missing {
                let is_news = match &said {
                    // In most starts the others agree at once, and the log needs no line.
                    None => matches!(missing, MissingNodes::Nodes(_)),
                    Some((before, at)) => {
                        let counts =
                            matches!(missing, MissingNodes::Nodes(_)) && missing != *before;
                        counts || now.saturating_since(*at) >= SAY_AGAIN
                    }
                };
                if is_news {
                    tracing::info!("{}", self.describe_missing(&missing).await);
                }
                if is_news || said.is_none() {
                    said = Some((missing, now));
                }
            }
            self.ask_all(peers, join, local).await?;
            tokio::time::sleep(ASK_AGAIN).await;
        }
    }

    async fn ask_all(
        &self,
        peers: &NodeLinks,
        join: &[String],
        local: Option<&LocalNodes>,
    ) -> anyhow::Result<()> {
        let mut addresses = BTreeSet::from_iter(resolved(join).await);
        addresses.extend(
            local
                .iter()
                .flat_map(|local| local.peers())
                .flat_map(|entry| entry.peer),
        );
        addresses.extend(self.inner.state.lock().await.others.keys().cloned());
        addresses.remove(&self.inner.address);
        let asked = stream::iter(addresses.into_iter().take(MAX_OTHERS))
            .map(|address| self.ask(peers, address));
        let answers: Vec<_> = asked.buffer_unordered(ASKED_AT_ONCE).collect().await;
        answers
            .into_iter()
            .collect::<io::Result<()>>()
            .context("save what this node has promised")
    }

    async fn ask(&self, peers: &NodeLinks, address: String) -> io::Result<()> {
        let (question, promise) = {
            let state = self.inner.state.lock().await;
            (self.own_message(&state), state.decision.promise())
        };
        let answer = peers.ask_address(&address, &question, ASK_LIMIT).await.ok();
        let mut state = self.inner.state.lock().await;
        match answer {
            Some(answer) => {
                let heard = decode_message(&answer);
                self.change(&mut state, |decision| decision.on_answer(promise, heard))
                    .await?;
                state.remember_addresses(&self.inner.address, &answer);
            }
            None => {
                if let Some(Some(about)) = state.others.get(&address) {
                    let node = about.node;
                    state.decision.on_silence(node);
                }
            }
        }
        Ok(())
    }

    /// Applies a step of the decision. If it changes the promise, that is written to disk first.
    async fn change(
        &self,
        state: &mut BootstrapProgress,
        step: impl FnOnce(&mut BootstrapDecision),
    ) -> io::Result<()> {
        let mut next = state.decision.clone();
        step(&mut next);
        if next.promise() != state.decision.promise() {
            let (file, promise) = (self.inner.file.clone(), next.promise());
            tokio::task::spawn_blocking(move || write(&file, promise))
                .await
                .map_err(io::Error::other)??;
            tracing::debug!(?promise, "on the way to a cluster");
        }
        state.decision = next;
        Ok(())
    }

    /// Notes that the node is a member of `cluster`, and removes its promise.
    pub async fn record_joined(&self, cluster: ClusterId) {
        self.inner.state.lock().await.decision.joined(cluster);
        // A file that cannot be removed does no harm: a node that has data does not read it.
        let _ = fs::remove_file(&self.inner.file);
    }

    fn own_message(&self, state: &BootstrapProgress) -> wire::BootstrapMessage {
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
                .others
                .iter()
                .filter(|(_, about)| about.is_some())
                .map(|(address, _)| address.clone())
                .collect(),
        }
    }

    async fn addresses_of(&self, nodes: &BTreeSet<NodeId>) -> Vec<String> {
        let state = self.inner.state.lock().await;
        let known = state
            .others
            .iter()
            .filter_map(|(address, about)| Some((address, about.as_ref()?.node)));
        known
            .filter(|(_, node)| nodes.contains(node))
            .map(|(address, _)| address.clone())
            .collect()
    }

    /// What the cluster waits for, as text for the log.
    async fn describe_missing(&self, missing: &MissingNodes) -> String {
        let state = self.inner.state.lock().await;
        let heard: BTreeMap<NodeId, String> = state
            .others
            .iter()
            .filter_map(|(address, about)| {
                about
                    .as_ref()
                    .map(|about| (about.node, format!("{} ({address})", about.name)))
            })
            .collect();
        let here = heard.values().cloned().collect::<Vec<_>>().join(", ");
        match missing {
            MissingNodes::Nodes(count) => {
                let expect = state.decision.message().expect;
                let here = if here.is_empty() {
                    "no other node yet".to_owned()
                } else {
                    here
                };
                format!(
                    "the cluster is made when {expect} nodes have found each other: {count} more \
                     needed; found so far: {here}"
                )
            }
            MissingNodes::Proposal => {
                format!("all nodes have found each other, and agree on a cluster: {here}")
            }
            MissingNodes::Grants(count) => {
                format!("{count} nodes have not agreed to the cluster yet; found so far: {here}")
            }
            MissingNodes::Proposer(node) => {
                let who = heard
                    .get(node)
                    .cloned()
                    .unwrap_or_else(|| format!("the node of id {node}"));
                format!(
                    "{who} is to make the cluster, and this node has promised to wait for it. \
                     Start it; if its data is gone for good, start this node with an empty data \
                     directory"
                )
            }
        }
    }
}

impl BootstrapProgress {
    /// Remembers where the node is that sent `message`, and the addresses that it knows.
    fn remember_addresses(&mut self, own: &str, message: &wire::BootstrapMessage) {
        let about = BootstrapPeer {
            node: NodeId(message.node),
            name: message.name.clone(),
        };
        // The node may have moved to another address.
        self.others
            .retain(|_, known| known.as_ref().is_none_or(|known| known.node != about.node));
        if self.others.len() < MAX_OTHERS || self.others.contains_key(&message.address) {
            self.others.insert(message.address.clone(), Some(about));
        }
        for other in message
            .others
            .iter()
            .take(MAX_OTHERS)
            .filter(|other| *other != own)
        {
            if self.others.len() < MAX_OTHERS {
                self.others.entry(other.clone()).or_insert(None);
            }
        }
    }
}

/// The answer of a node that has a cluster.
pub async fn answer_as_member(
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
fn read(file: &Path) -> anyhow::Result<BootstrapPromise> {
    let Some(text) = read_line(file)? else {
        return Ok(BootstrapPromise::Free);
    };
    let cluster = |id: &str| u128::from_str_radix(id, 16).map(ClusterId);
    Ok(
        match text.split_whitespace().collect::<Vec<_>>().as_slice() {
            ["free"] => BootstrapPromise::Free,
            ["granted", id, proposer] => BootstrapPromise::Granted {
                cluster: cluster(id)?,
                proposer: NodeId(u64::from_str_radix(proposer, 16)?),
            },
            ["making", id] => BootstrapPromise::Making(cluster(id)?),
            _ => anyhow::bail!("it says {text:?}, which is no promise of this version"),
        },
    )
}

fn write(file: &Path, promise: BootstrapPromise) -> io::Result<()> {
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
        let file = dir.path().join(FILE);
        assert_eq!(read(&file).unwrap(), BootstrapPromise::Free);
        let cluster = ClusterId(u128::MAX - 1);
        for promise in [
            BootstrapPromise::Making(cluster),
            BootstrapPromise::Granted {
                cluster,
                proposer: NodeId(7),
            },
            BootstrapPromise::Free,
        ] {
            write(&file, promise).unwrap();
            assert_eq!(read(&file).unwrap(), promise);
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
            read(&file).is_err(),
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
        write(&dir.path().join(FILE), grant(2)).unwrap();
        assert!(
            ClusterBootstrap::open(dir.path(), NodeId(1), 1, "a", "a:1").is_err(),
            "the cluster of node 2 would have this node's promise"
        );
        write(&dir.path().join(FILE), grant(1)).unwrap();
        assert!(open(1).is_none(), "no other node can make that cluster");
        write(
            &dir.path().join(FILE),
            BootstrapPromise::Making(ClusterId(5)),
        )
        .unwrap();
        assert!(open(1).is_some());
    }
}
