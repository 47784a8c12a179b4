//! Gives a node with an empty data directory a cluster: it bootstraps one, or joins an existing
//! one.
//!
//! ```text
//!   --join A,B          sends join requests to A and B until one of them accepts
//!   --bootstrap-expect  agrees on one cluster with the nodes that start together (`bootstrap`)
//!   --standalone        bootstraps a cluster
//!   none of these       joins this user's cluster of that name on this machine, or else
//!                       bootstraps it. A lock lets one node at a time do this
//! ```
//!
//! A node that has data belongs to the cluster of that data. Before a node bootstraps a cluster, it
//! listens for an older one that has a member at its address. Such a cluster *claims* the address
//! (`founding`).
//!
//! The *shared store* is one storage node that all nodes of a machine use (`shared_store`).

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use callboard_base::clock;
use callboard_config::NodeRole;
use callboard_machine::meta::{ClusterSettings, MetaCommand, MetaResponse, NodeRecord, StoredRole};
use callboard_network::meta::MetaClient;
use callboard_network::peer::{NodeIdentity, PeerFailure, PeerId};
use callboard_os::discovery::{FormingGuard, LocalEntry, LocalNodes};
use callboard_os::{data_dir, testing};
use callboard_proto::calls as wire;
use callboard_raft::{Groups, MetaLogPosition, MetaUpdate, Storable};
use callboard_types::{ClusterId, ErrorClass, NodeId};

use crate::address::{MemberScope, resolve_all};
use crate::bootstrap::{BootstrapOutcome, ClusterBootstrap};
use crate::founding;
use crate::keyring::{self, KeySource};
use crate::local_node::LocalNode;
use crate::meta_records::wait_for_row;
use crate::shared_dir::{SHARED_STORE, SharedStoreDirectory};

/// How long a node waits for a response before it tries the next address.
const JOIN_TIMEOUT: Duration = Duration::from_secs(20);
/// The delay between two rounds of requests.
const JOIN_RETRY_DELAY: Duration = Duration::from_millis(150);
/// How often the log says that no node has accepted this one yet.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// How long a node tries to join because of an unproven claim before it listens for claims again.
const CLAIM_RECHECK_INTERVAL: Duration = Duration::from_secs(10);
/// How long another node of this machine may take to make the cluster.
const FORMING_TIMEOUT: Duration = Duration::from_secs(60);

/// How long to wait for former members on this machine, which the user may start together with this
/// node.
const FORMER_MEMBERS_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The failure code of a final refusal, which must not be retried.
const REFUSED_CODE: u32 = 2;

/// How a node without a cluster gets one.
#[derive(Clone, Copy)]
pub enum JoinMode<'a> {
    /// The node has its own store, and follows its flags or the nodes that it finds on this
    /// machine.
    OwnStore,
    /// The node runs this machine's shared store. It bootstraps the cluster, and never joins one.
    SharedStore(&'a SharedStoreDirectory),
    /// The node keeps no data, and joins the cluster of the store in this directory as soon as a
    /// node serves it.
    UsesSharedStore(&'a SharedStoreDirectory),
}

/// The nodes of this machine have a cluster whose data is in their own directories. A shared store
/// would make a second cluster of the same name.
#[derive(Debug, thiserror::Error)]
#[error("a cluster of this name runs on this machine, with data directories of its own")]
pub(crate) struct OtherCluster;

/// What a node needs to bootstrap or join a cluster, and to register on this machine.
pub(crate) struct ClusterJoin<'a> {
    pub local: &'a LocalNode,
    pub mode: JoinMode<'a>,
    /// The settings of the cluster, if this node bootstraps it.
    pub settings: ClusterSettings,
    /// The record that the cluster will store for this node.
    pub record: NodeRecord,
    /// The directory of this machine's nodes, or `None` with `--standalone`.
    pub neighbours: Option<&'a LocalNodes>,
    /// The joint bootstrap, if other nodes start at the same time and have no cluster either.
    pub bootstrap: Option<&'a ClusterBootstrap>,
    /// Nodes that have data of a cluster of this name on this machine.
    pub former_members: Vec<String>,
}

impl ClusterJoin<'_> {
    /// Bootstraps or joins a cluster if the node has none, and registers the node on this machine.
    pub async fn join_or_form(&self) -> anyhow::Result<()> {
        if !self.groups().needs_cluster() {
            return self.register_locally(None);
        }
        match self.mode {
            JoinMode::OwnStore => {}
            JoinMode::SharedStore(directory) => return self.form_for_shared_store(directory).await,
            JoinMode::UsesSharedStore(directory) => return self.join_shared_store(directory).await,
        }

        if let Some(former) = &self.local.former_membership {
            let local_token = keyring::read_token(&self.local.dir.join(keyring::TOKEN_FILE))?;
            self.secure_links(KeySource::Joins { local_token })?;
            let addresses = || {
                former
                    .others
                    .iter()
                    .chain(&self.local.config.join)
                    .cloned()
                    .collect()
            };
            self.join_any(addresses).await?;
            return self.register_locally(None);
        }

        if let Some(bootstrap) = self.bootstrap {
            return self.form_together(bootstrap).await;
        }

        let join = &self.local.config.join;
        if !join.is_empty() {
            if self.expects_only_itself().await {
                self.form_alone().await?;
                return self.register_locally(None);
            }
            self.secure_links(KeySource::Joins { local_token: None })?;
            self.join_any(|| join.clone()).await?;
            return self.register_locally(None);
        }

        if let Some(neighbours) = self.neighbours {
            return self.join_or_form_on_machine(neighbours).await;
        }
        self.form_alone().await?;
        self.register_locally(None)
    }

    /// Joins instead of bootstrapping with others, if a cluster has a member at this node's
    /// address.
    ///
    /// Several nodes may have lost their disks, and they must not agree on a second cluster. An
    /// unproven claim counts only as long as its sender repeats it. Returns `false` if there is no
    /// claim, and the node has not joined.
    pub async fn join_if_claimed(&self) -> anyhow::Result<bool> {
        let LocalNode {
            config,
            listeners,
            credentials,
            ..
        } = self.local;
        loop {
            let secured = credentials.secure(None, KeySource::BootstrapsJointly)?;
            let claimed =
                founding::listen_for_claim(config, listeners, secured, MemberScope::Node).await?;
            let Some(claimed) = claimed else {
                return Ok(false);
            };
            tracing::warn!("this node only joins, in spite of --bootstrap-expect: {claimed}");
            if claimed.is_proven {
                return Box::pin(self.join_or_form()).await.map(|()| true);
            }

            self.secure_links(KeySource::Joins { local_token: None })?;
            let until = clock::monotonic().saturating_add(CLAIM_RECHECK_INTERVAL);
            let addresses = || {
                if clock::monotonic() < until {
                    self.known_addresses()
                } else {
                    Vec::new()
                }
            };
            if self.join_any(addresses).await? {
                return self.register_locally(None).map(|()| true);
            }

            // Without an address, `join_any` returns at once.
            tokio::time::sleep(until.saturating_since(clock::monotonic())).await;
        }
    }

    /// Whether this node has `--bootstrap-expect 1`, and `--join` names no other node.
    async fn expects_only_itself(&self) -> bool {
        let config = &self.local.config;
        if !config.bootstrap.is_expect_given || config.role == Some(NodeRole::Gateway) {
            return false;
        }

        for address in &config.join {
            if !crate::address::is_own(address, &self.local.listeners).await {
                return false;
            }
        }
        true
    }

    /// The addresses of `--join`, and those of the nodes of this machine that have a cluster.
    fn known_addresses(&self) -> Vec<String> {
        let on_machine = self
            .neighbours
            .into_iter()
            .flat_map(|neighbours| neighbours.peers());
        let on_machine = on_machine
            .filter(|entry| entry.cluster.is_some())
            .flat_map(|entry| entry.peer_addresses);
        self.local
            .config
            .join
            .iter()
            .cloned()
            .chain(on_machine)
            .collect()
    }

    /// Bootstraps a single-node cluster, unless another cluster has a member at its address.
    async fn form_alone(&self) -> anyhow::Result<()> {
        self.secure_links(KeySource::Bootstraps)?;

        let LocalNode {
            config,
            listeners,
            peers,
            ..
        } = self.local;
        let scope = if data_dir::is_shared_store(&self.local.dir) {
            MemberScope::Machine
        } else {
            MemberScope::Node
        };
        founding::wait_until_unclaimed(|| {
            founding::listen_for_claim(config, listeners, peers.secured(), scope)
        })
        .await?;

        self.create_cluster(ClusterId(rand::random())).await
    }

    /// Joins the cluster of this name that runs on this machine, or bootstraps it.
    async fn join_or_form_on_machine(&self, neighbours: &LocalNodes) -> anyhow::Result<()> {
        let guard = neighbours
            .lock_forming(FORMING_TIMEOUT)
            .await
            .context("look for other nodes of the cluster on this machine")?;

        let others = || {
            neighbours
                .peers()
                .into_iter()
                .filter(|entry| entry.cluster.is_some())
        };
        let addresses = || {
            others()
                .flat_map(|entry| entry.peer_addresses)
                .collect::<Vec<_>>()
        };

        loop {
            if others().next().is_none() && !self.former_members.is_empty() {
                // Wait for the former members: the user may have started them together with this
                // node.
                tracing::info!(
                    nodes = ?self.former_members,
                    "this machine has data of a cluster of this name: waiting for its nodes, \
                     {FORMER_MEMBERS_TIMEOUT:?} at most"
                );
                let appear = async {
                    while others().next().is_none() {
                        tokio::time::sleep(POLL_INTERVAL).await;
                    }
                };
                let _ = tokio::time::timeout(FORMER_MEMBERS_TIMEOUT, appear).await;
            }

            if others().next().is_none() {
                if !self.former_members.is_empty() {
                    tracing::warn!(
                        nodes = ?self.former_members,
                        "none of them runs: this node makes a cluster of its own, and its app \
                         and theirs will not reach each other. `callboard import DIRECTORY` \
                         brings the data of another one over"
                    );
                }
                self.form_alone().await?;
                break;
            }

            let local_token = others()
                .find_map(|entry| keyring::read_token(entry.join_token_file.as_ref()?).transpose());
            self.secure_links(KeySource::Joins {
                local_token: local_token.transpose()?,
            })?;

            let at = addresses();
            tracing::info!(
                ?at,
                "a cluster of this name runs on this machine: joining it (--standalone: never)"
            );
            // The result is `false` if all of them have stopped before one has responded.
            if self.join_any(addresses).await? {
                break;
            }
        }

        self.register_locally(Some(guard))
    }

    /// Bootstraps the cluster of the shared store, unless another one of its name runs here.
    async fn form_for_shared_store(&self, directory: &SharedStoreDirectory) -> anyhow::Result<()> {
        let guard = match self.neighbours {
            Some(neighbours) => Some(neighbours.lock_forming(FORMING_TIMEOUT).await?),
            None => None,
        };
        // This must be the same check as when the process took the store's lock. Otherwise it would
        // take the lock and fail here again and again.
        anyhow::ensure!(directory.other_clusters().is_empty(), OtherCluster);

        self.secure_links(KeySource::Bootstraps)?;
        self.create_cluster(ClusterId(rand::random())).await?;
        self.register_locally(guard)
    }

    /// Joins the cluster of the store that this machine's nodes share. The node that serves it may
    /// change meanwhile.
    async fn join_shared_store(&self, directory: &SharedStoreDirectory) -> anyhow::Result<()> {
        loop {
            let targets = directory.join_targets();
            if !targets.is_empty() {
                let local_token = targets.iter().find_map(|entry| {
                    keyring::read_token(entry.join_token_file.as_ref()?).transpose()
                });
                self.secure_links(KeySource::Joins {
                    local_token: local_token.transpose()?,
                })?;

                let addresses = || {
                    directory
                        .join_targets()
                        .into_iter()
                        .flat_map(|entry| entry.peer_addresses)
                        .collect()
                };
                if self.join_any(addresses).await? {
                    return self.register_locally(None);
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn groups(&self) -> &Groups {
        &self.local.store.groups
    }

    /// Returns the role that this node requests, if any.
    ///
    /// Without one, a node that bootstraps the cluster stores its data, and one that joins stores
    /// nothing before its app has actors.
    fn role(&self) -> Option<NodeRole> {
        // Nodes that make the cluster together store its data together, and one that stored data
        // before does so again.
        let should_store = match &self.local.former_membership {
            Some(former) => former.stored,
            None => self.bootstrap.is_some() || self.local.config.bootstrap.expect > 1,
        };
        self.local
            .config
            .role
            .or(should_store.then_some(NodeRole::Storage))
    }

    fn secure_links(&self, source: KeySource) -> anyhow::Result<()> {
        self.local
            .peers
            .secure(self.local.credentials.secure(None, source)?);
        Ok(())
    }

    /// Agrees on a cluster with the other starting nodes, and then creates or joins it.
    async fn form_together(&self, bootstrap: &ClusterBootstrap) -> anyhow::Result<()> {
        // The other nodes of this machine must find this one before it has a cluster.
        self.local.publish_entry(&self.entry())?;

        match bootstrap
            .agree(&self.local.peers, &self.local.config.join, self.neighbours)
            .await?
        {
            BootstrapOutcome::Create(cluster) => self.create_cluster(cluster).await?,
            BootstrapOutcome::Join(addresses) => {
                let joined = self.join_any(|| addresses.clone()).await?;
                anyhow::ensure!(joined, "no node has said where the cluster is");
            }
        }

        self.adopt_identity();
        if let Some(cluster) = self.groups().meta().state().cluster {
            bootstrap.record_joined(cluster).await;
        }
        self.local.publish_entry(&self.entry())
    }

    /// Creates the cluster, with this node as its first storage node.
    async fn create_cluster(&self, cluster: ClusterId) -> anyhow::Result<()> {
        anyhow::ensure!(
            self.local.config.role != Some(NodeRole::Gateway),
            "--role gateway: a gateway holds no data and joins a cluster that does; give --join, \
             or leave the role out"
        );

        let record = NodeRecord {
            role: StoredRole::Storage,
            ..self.record.clone()
        };
        self.local.credentials.store_token(None)?;
        let created =
            self.groups()
                .bootstrap_with_id(cluster, self.settings.clone(), record, clock::wall());
        created.await.context("make the cluster")?;

        // Flush before any node joins. Later, a restart could need another node's vote to commit
        // these entries again.
        self.groups().flush().await.context("make the cluster")?;
        self.adopt_identity();
        Ok(())
    }

    /// Publishes the node's entry, with its cluster, on this machine, and then releases the lock
    /// that lets one local node at a time create the cluster.
    fn register_locally(&self, guard: Option<FormingGuard>) -> anyhow::Result<()> {
        self.adopt_identity();
        self.local.publish_entry(&self.entry())?;
        drop(guard);
        Ok(())
    }

    /// Builds the entry that the other nodes of this machine see.
    pub fn entry(&self) -> LocalEntry {
        let state = self.groups().meta().state();
        LocalEntry {
            peer_addresses: vec![self.record.address.clone()],
            cluster: state.cluster,
            ephemeral: state.settings.as_ref().unwrap_or(&self.settings).ephemeral,
            join_token_file: self.local.credentials.token_file(),
            uses_shared_store: match self.mode {
                JoinMode::OwnStore => data_dir::is_shared_store(&self.local.dir),
                JoinMode::SharedStore(_) => true,
                JoinMode::UsesSharedStore(directory) => directory
                    .join_targets()
                    .iter()
                    .any(|entry| entry.uses_shared_store),
            },
            ..self.local.entry.clone()
        }
    }

    /// Updates the identity and protocol of the links from the meta state.
    fn adopt_identity(&self) {
        let state = self.groups().meta().state();
        self.local.peers.require_protocol(state.protocol);

        let current = self.local.peers.identity();
        let generation = state.recovery_generation.max(current.recovery_generation);
        let identity = NodeIdentity {
            cluster: state.cluster,
            recovery_generation: generation,
            ..current.as_ref().clone()
        };
        if identity != *current {
            self.local.peers.set_identity(identity);
        }
    }

    /// Sends join requests to all addresses until a node accepts this one. Returns `false` if no
    /// address is left.
    async fn join_any(&self, addresses: impl Fn() -> Vec<String>) -> anyhow::Result<bool> {
        let request = wire::Join {
            node: self.local.store.node.0,
            cluster_name: self.settings.name.clone(),
            name: self.record.name.clone(),
            zone: self.record.zone.clone(),
            storage: self.role() == Some(NodeRole::Storage),
            incarnation: self.record.node_start,
            address: self.record.address.clone(),
            ephemeral: self.settings.ephemeral,
            weight: self.record.weight,
            protocol: self.record.protocol,
        };

        let mut last_logged = None;
        loop {
            let names = addresses();
            if names.is_empty() {
                return Ok(false);
            }

            let mut last = String::new();
            for address in &resolve_all(&names).await {
                let result = self
                    .local
                    .peers
                    .request_at_address(address, &request, JOIN_TIMEOUT)
                    .await;
                let joined = match result {
                    Ok(response) => self.adopt(response).await,
                    Err(callboard_network::peer::PeerError::Refused(failure))
                        if failure.code == REFUSED_CODE =>
                    {
                        anyhow::bail!("{address} does not take this node in: {}", failure.text)
                    }
                    Err(error) => Err(anyhow::anyhow!("{error}")),
                };
                match joined {
                    Ok(cluster) => {
                        tracing::info!(%address, %cluster, "joined the cluster");
                        return Ok(true);
                    }
                    Err(error) => last = format!("{address}: {error:#}"),
                }
            }

            let now = clock::monotonic();
            if last_logged
                .is_none_or(|last_logged| now.saturating_since(last_logged) >= LOG_INTERVAL)
            {
                tracing::warn!(last, "no node has accepted this one yet; asking again");
                last_logged = Some(now);
            }
            tokio::time::sleep(JOIN_RETRY_DELAY).await;
        }
    }

    /// Installs the meta state from a join response, and returns the cluster's id.
    async fn adopt(&self, response: wire::Joined) -> anyhow::Result<ClusterId> {
        let update = MetaUpdate::decode(&response.update)?;
        self.groups().adopt(update).await?;
        let cluster = self
            .groups()
            .meta()
            .state()
            .cluster
            .context("the node has no cluster itself")?;

        self.local
            .credentials
            .store_token(self.groups().meta().state().keys.as_ref())?;
        self.adopt_identity();
        Ok(cluster)
    }
}

/// Lists the nodes that have data beside `dir` and do not run, where all data of a cluster is in
/// one directory (`<user data>/callboard/<cluster>/<node>`).
pub(crate) fn former_members(dir: &Path, cluster: &str) -> Vec<String> {
    let Some(home) = dir
        .parent()
        .filter(|home| home.file_name().is_some_and(|name| name == cluster))
    else {
        return Vec::new();
    };

    let siblings = std::fs::read_dir(home)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path());
    let nodes = siblings
        .filter(|path| path != dir && path.join("store").is_dir() && !data_dir::is_in_use(path));
    let names = nodes.filter_map(|path| Some(path.file_name()?.to_string_lossy().into_owned()));
    names
        .chain(data_dir::shared_store_beside(dir).map(|_store| SHARED_STORE.to_owned()))
        .collect()
}

/// Handles a join request, and responds with a copy of the meta state that includes the new node.
pub(crate) async fn handle_join(
    meta: MetaClient,
    from: Arc<PeerId>,
    join: wire::Join,
) -> Result<wire::Joined, PeerFailure> {
    let refused = |text: String| PeerFailure::new(ErrorClass::Rejected, REFUSED_CODE, text);
    let state = meta.state();
    let Some(settings) = &state.settings else {
        return Err(PeerFailure::busy("this node has no cluster yet"));
    };
    if settings.name != join.cluster_name {
        let text = format!(
            "this is cluster {:?}, not {:?}",
            settings.name, join.cluster_name
        );
        return Err(refused(text));
    }
    if testing::is_member() && !join.ephemeral {
        return Err(refused(
            "this is a test cluster, which no node with data may join".to_owned(),
        ));
    }
    if meta.awaits_generation() {
        // The new node would take the old generation from the response, and all others would refuse
        // it for good.
        return Err(PeerFailure::busy("the cluster is being recovered"));
    }

    let node = NodeId(join.node);
    let existing = state.nodes.get(&node);
    // A node without a disk stores nothing for a cluster that keeps its data on disk.
    let may_store = !join.ephemeral || settings.ephemeral;
    let wants_storage =
        join.storage || existing.is_some_and(|record| record.role == StoredRole::Storage);
    let record = NodeRecord {
        name: join.name,
        role: if may_store && wants_storage {
            StoredRole::Storage
        } else {
            StoredRole::Gateway
        },
        zone: join.zone,
        node_start: join.incarnation,
        address: join.address,
        leaving: false,
        weight: join.weight.max(1),
        protocol: join.protocol,
        operator_secret: None,
        wants_name_owners: existing.is_some_and(|existing| existing.wants_name_owners),
        is_storage_by_choice: existing.is_some_and(|existing| existing.is_storage_by_choice),
        gateway: None,
    };
    let command = MetaClient::restrict_to_sender(MetaCommand::PutNode { node, record }, &from)?;

    match meta.propose(command).await {
        Ok(MetaResponse::Done) => {}
        Ok(MetaResponse::Rejected(rejection)) => return Err(refused(rejection.to_string())),
        Err(error) => return Err(PeerFailure::busy(error)),
    }

    // The leader has applied the command, but the response comes from the copy on this node.
    if wait_for_row(&meta, node, join.incarnation).await.is_err() {
        return Err(PeerFailure::busy(
            "this node has not caught up with its cluster",
        ));
    }
    let update = meta
        .update_for_peer(&from, MetaLogPosition::default(), Duration::ZERO)
        .await;
    Ok(wire::Joined {
        update: update.encode(),
    })
}

#[cfg(test)]
mod tests {
    use std::fs::create_dir_all;

    use super::*;

    #[test]
    fn former_members_are_nodes_with_data_in_the_folder_of_the_cluster() {
        let home = tempfile::tempdir().unwrap();
        let at = |path: &str| home.path().join(path);
        for path in [
            "pets/cat/store",
            "pets/dog/store",
            "pets/new",
            "data/cat/store",
            "data/dog/store",
        ] {
            create_dir_all(at(path)).unwrap();
        }
        // It starts at the same moment.
        create_dir_all(at("pets/other/store")).unwrap();
        let _running = data_dir::try_hold(&at("pets/other"), "pets").unwrap();
        assert_eq!(former_members(&at("pets/cat"), "pets"), ["dog"]);
        assert_eq!(former_members(&at("data/cat"), "pets"), [] as [String; 0]);
        assert_eq!(former_members(&at("none/cat"), "none"), [] as [String; 0]);
    }
}
