//! The second phase of a node's start: the node in its cluster, before it serves anything.
//!
//! A node that has data belongs to the cluster of that data. One without data makes a cluster or
//! joins one (`join`). Either way this phase ends with the links' keys, the role, and the entry by
//! which the other nodes of this machine find it.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use callboard_base::clock;
use callboard_base::tasks::Tasks;
use callboard_config::{Config, DataDir, NodeRole};
use callboard_machine::meta::{MetaState, NodeRecord, StoredRole};
use callboard_network::meta::MetaClient;
use callboard_network::node_client::NodeClient;
use callboard_network::peer::{NodeIdentity, PeerHandlers};
use callboard_os::data_dir;
use callboard_os::discovery::{LocalEntry, LocalNodes, PeerFilter};
use callboard_raft::Groups;
use callboard_types::{ClusterId, NodeId};

use crate::address::AdvertisedAddress;
use crate::bootstrap::ClusterBootstrap;
use crate::enrolment;
use crate::join::{self, ClusterJoin, JoinMode};
use crate::keyring::KeySource;
use crate::local_node::{LocalNode, ProcessContext};
use crate::meta_records::{
    HOST_LEASE_MS, MAX_CLOCK_OFFSET_MS, check_settings, cluster_settings, node_record,
};
use crate::owners::LocalOwners;
use crate::transport::PeerLinks;
use crate::{copied_data, corrupt_data};

/// A node that knows its cluster. The tasks of the running member share it.
pub struct JoinedNode {
    /// What the first phase has opened.
    pub local: LocalNode,
    /// Reads the state of the meta group, and sends commands to its leader.
    pub meta: MetaClient,
    /// The client for requests to other nodes.
    pub links: Arc<dyn NodeClient>,
    /// The addresses at which other nodes reach this one.
    pub(crate) address: AdvertisedAddress,
    /// The directory of this machine's nodes, or `None` with `--standalone`.
    pub neighbours: Option<LocalNodes>,
    /// What the other nodes of this machine see of this one.
    pub(crate) entry: LocalEntry,
    /// The handlers that served other nodes while this one had no cluster.
    pub(crate) bootstrap_handlers: Option<PeerHandlers>,
}

impl JoinedNode {
    /// Finds the node's cluster: that of its data, or one that it makes or joins now. This waits
    /// until a node of that cluster runs.
    ///
    /// # Errors
    ///
    /// The cluster refuses the node, or the data belongs to a different cluster. The store is
    /// closed then.
    pub async fn join(local: LocalNode, mode: JoinMode<'_>) -> anyhow::Result<Self> {
        let groups = local.store.groups.clone();
        match Self::find_cluster(local, mode).await {
            Ok(joined) => Ok(joined),
            Err(error) => {
                groups.shutdown().await;
                Err(error)
            }
        }
    }

    async fn find_cluster(mut local: LocalNode, mode: JoinMode<'_>) -> anyhow::Result<Self> {
        local.marks.confirm_begun(local.store.node)?;
        let groups = &local.store.groups;
        let tasks = &local.process.tasks;
        let meta = MetaClient::new(groups.clone(), local.peers.clone(), local.store.node);
        local.credentials.enrol(&meta.state(), tasks).await?;
        if !local.store.groups.needs_cluster() {
            resume_membership(&local, mode)?;
        }

        let neighbours = open_neighbours(&local.config)?;
        let address = AdvertisedAddress::new(&local.config, &local.listeners);
        if !local.store.groups.needs_cluster() {
            copied_data::ensure_sole_process(&local, neighbours.as_ref(), &address.peer).await?;
        }

        let node = local.store.node;
        let expect = local.config.bootstrap.expect;
        let is_new_node = local.store.groups.needs_cluster() && local.former_membership.is_none();
        let bootstrap = if is_new_node {
            ClusterBootstrap::open(
                &local.dir,
                node,
                expect,
                &local.config.node_name,
                &address.peer,
            )?
        } else {
            None
        };
        let mut join = ClusterJoin {
            local: &local,
            mode,
            settings: cluster_settings(&local.config),
            record: node_record(
                &local.config,
                &local.store.groups,
                node,
                address.peer.clone(),
            ),
            neighbours: neighbours.as_ref(),
            bootstrap: None,
            former_members: join::former_members(&local.dir, &local.config.cluster),
        };

        let has_joined = bootstrap.is_some()
            && local
                .credentials
                .refresh_while(&meta, &local.peers, tasks, join.join_if_claimed())
                .await?;
        if !has_joined {
            join.bootstrap = bootstrap.as_ref();
        }
        let bootstrap_handlers = join
            .bootstrap
            .map(|bootstrap| serve_bootstrap(&local, bootstrap))
            .transpose()?;
        if !has_joined {
            local
                .credentials
                .refresh_while(&meta, &local.peers, tasks, join.join_or_form())
                .await?;
        }

        let entry = join.entry();
        let neighbours =
            neighbours.map(|neighbours| neighbours.with_filter(PeerFilter::for_member(&entry)));
        if entry.ephemeral && local.config.data != DataDir::Ephemeral {
            tracing::warn!(
                "this cluster was made with --ephemeral: its data may be gone when one of its \
                 nodes ends"
            );
        }
        finish_link_security(&local);

        if let Some(former) = &local.former_membership {
            let cluster = meta.state().cluster.context("the cluster has no id")?;
            corrupt_data::record_rejoined(&local.dir, former, cluster)
                .context("note that this node has joined its cluster again")?;
        }

        let role = effective_role(&local.config, &meta.state())?;
        Arc::make_mut(&mut local.config).role = role;
        let ProcessContext { nodes, tasks, .. } = local.process.clone();
        let links = Arc::new(PeerLinks::new(node, local.peers.clone(), nodes, tasks));
        Ok(Self {
            local,
            meta,
            links,
            address,
            neighbours,
            entry,
            bootstrap_handlers,
        })
    }

    /// The node's id. It stays the same as long as the node keeps its store.
    pub fn node(&self) -> NodeId {
        self.local.store.node
    }

    /// The Raft groups of which this node has a replica.
    pub fn groups(&self) -> &Groups {
        &self.local.store.groups
    }

    /// Waits until a polling loop must run again, which is at each beat of `interval`.
    ///
    /// Only replicas need short intervals. On a node without any, such as a sidecar, all loops wake
    /// together once a second, or when it gets one.
    pub(crate) async fn next_poll(&self, interval: Duration) {
        const IDLE_INTERVAL: Duration = Duration::from_secs(1);

        if self.groups().has_replicas() {
            return clock::next_beat(interval).await;
        }
        tokio::select! {
            biased;
            () = self.groups().wait_for_replica() => {}
            () = clock::next_beat(interval.max(IDLE_INTERVAL)) => {}
        }
    }

    /// The partitions of this node, each with its owner.
    pub(crate) fn owners(&self) -> &Arc<dyn LocalOwners> {
        &self.local.store.owners
    }

    /// Spawns tasks that end before the node's store closes.
    pub fn tasks(&self) -> &Tasks {
        &self.local.process.tasks
    }

    /// The IP address at which other nodes reach this one.
    pub fn advertised_ip(&self) -> IpAddr {
        self.address.gossip.ip()
    }

    /// How far the wall clocks of the cluster's nodes may differ.
    pub fn max_clock_offset(&self) -> Duration {
        let state = self.groups().meta().state();
        Duration::from_millis(
            state
                .settings
                .as_ref()
                .map_or(MAX_CLOCK_OFFSET_MS, |settings| settings.max_clock_offset_ms),
        )
    }

    /// How long a host's lease lasts in this cluster.
    pub fn host_lease(&self) -> Duration {
        let state = self.groups().meta().state();
        Duration::from_millis(
            state
                .settings
                .as_ref()
                .map_or(HOST_LEASE_MS, |settings| settings.host_lease_ms),
        )
    }

    /// The id that the cluster got when it was made.
    ///
    /// # Errors
    ///
    /// The state of the meta group has no id. That does not happen after a join, unless the data is
    /// incomplete.
    pub fn cluster(&self) -> anyhow::Result<ClusterId> {
        self.meta.state().cluster.context("the cluster has no id")
    }
}

/// Opens the directory of this machine's nodes, unless the node is standalone.
fn open_neighbours(config: &Config) -> anyhow::Result<Option<LocalNodes>> {
    if config.standalone {
        return Ok(None);
    }

    let neighbours = LocalNodes::open(&config.cluster)
        .context("look for other nodes on this machine (--standalone: never)")?;
    Ok(Some(
        neighbours.with_filter(PeerFilter::before_join(config)),
    ))
}

/// Stops accepting unencrypted links if the cluster has keys, refuses revoked gateways, and warns
/// if the peer port is unprotected.
fn finish_link_security(local: &LocalNode) {
    let state = local.store.groups.meta().state();
    if let Some(secured) = local.peers.secured()
        && state.keys.is_some()
    {
        secured.end_permissive();
        enrolment::apply_revocations(&secured, &state);
    }

    if !local.peers.is_encrypted() && !local.config.peer_listen.iter().all(IpAddr::is_loopback) {
        tracing::warn!(
            "the port for other nodes is open to the network, without encryption and without \
             a check of who connects: let only the nodes of the cluster reach it, or give \
             --enable-mtls"
        );
    }
}

/// Restores the recovery generation and the keys of the cluster from the store.
fn resume_membership(local: &LocalNode, mode: JoinMode<'_>) -> anyhow::Result<()> {
    let node = local.store.node;
    let peers = &local.peers;
    let state = local.store.groups.meta().state();
    check_settings(&state, &local.config)?;
    peers.require_protocol(state.protocol);
    let recovery_generation = local.marks.recovery_generation(state.recovery_generation)?;
    peers.set_identity(NodeIdentity {
        recovery_generation,
        ..peers.identity().as_ref().clone()
    });

    // The gateways that use this machine's shared store do not count as other members: they join
    // again at each start, and find the token for that in the store's directory.
    let local_address = state
        .nodes
        .get(&node)
        .map_or("", |record| record.address.as_str());
    let holds_shared_store = match &local.config.data {
        DataDir::Path(path) => path.parent().is_some_and(data_dir::has_shared_store),
        DataDir::Ephemeral => false,
    };
    let joins_again = |record: &NodeRecord| {
        (matches!(mode, JoinMode::SharedStore(_)) || holds_shared_store)
            && record.role == StoredRole::Gateway
            && crate::address::is_same_machine(&record.address, local_address)
    };
    // Gateways on other machines may return, and mTLS would lock them out for good.
    let was_reachable = local_address
        .parse::<SocketAddr>()
        .map_or(!local_address.is_empty(), |at| !at.ip().is_loopback());
    let was_open = was_reachable && !local.credentials.has_token_file();
    let alone = !(was_open && local.config.mtls.is_implied)
        && state
            .nodes
            .iter()
            .all(|(other, record)| *other == node || joins_again(record));
    peers.secure(
        local
            .credentials
            .secure(state.keys.as_ref(), KeySource::Restarts { alone })?,
    );
    Ok(())
}

/// Starts serving other nodes that have no cluster either.
fn serve_bootstrap(
    local: &LocalNode,
    bootstrap: &ClusterBootstrap,
) -> anyhow::Result<PeerHandlers> {
    local.peers.secure(
        local
            .credentials
            .secure(None, KeySource::BootstrapsJointly)?,
    );
    local.guard_links(None);

    let handlers = bootstrap.handlers();
    for listener in &local.listeners.links {
        local.peers.serve(listener.try_clone()?, handlers.clone())?;
    }
    Ok(handlers)
}

/// Determines the node's role. A node that keeps nothing on disk is a gateway, unless its cluster
/// keeps nothing on disk either.
fn effective_role(config: &Config, state: &MetaState) -> anyhow::Result<Option<NodeRole>> {
    let is_persistent = state
        .settings
        .as_ref()
        .is_some_and(|settings| !settings.ephemeral);
    if !is_persistent || config.data != DataDir::Ephemeral {
        return Ok(config.role);
    }

    anyhow::ensure!(
        config.role != Some(NodeRole::Storage),
        "--role storage: the cluster keeps its data on disk, and this node has none \
         (--ephemeral); leave out one of the two"
    );
    if config.role.is_none() {
        tracing::warn!(
            "the cluster keeps its data on disk, this node does not (--ephemeral): it is a \
             gateway, and its app reads and changes the data of that cluster"
        );
    }
    Ok(Some(NodeRole::Gateway))
}
