//! Builds and starts the parts of a cluster member, such as its gossip and its listeners, from a
//! node that has joined.

use std::sync::Arc;
use std::time::Duration;

use callboard_base::clock;
use callboard_base::sockets::{BoundTcp, BoundUdp};
use callboard_cluster_core::view::ViewRole;
use callboard_machine::meta::{NodeRecord, StoredRole};
use callboard_network::gossip::{ClusterKeys, GossipHandle, MAX_SEEDS, MembershipConfig};
use callboard_network::peer::PeerHandlers;
use callboard_types::NodeId;

use crate::corrupt_data::DataCheck;
use crate::gossip_sync;
use crate::joined_node::JoinedNode;
use crate::recovery::{RecoveryCoordinator, RecoveryParticipant};
use crate::reports::ReportClient;
use crate::shared_dir::SHARED_STORE;

/// How often the node checks whether its entry on this machine is still there.
const ENTRY_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Periodically restores the node's entry, the file by which others on this machine find it, until
/// the node stops.
pub(super) async fn keep_entry(joined: Arc<JoinedNode>) {
    loop {
        tokio::select! {
            biased;
            () = joined.tasks().stopping() => return,
            () = tokio::time::sleep(ENTRY_CHECK_INTERVAL) => joined.local.restore_entry(),
        }
    }
}

/// Returns a function that finds the node in whose process this one runs, if this one is the store
/// that the nodes of a machine share.
pub(super) fn store_holder_lookup(
    joined: &JoinedNode,
) -> impl Fn() -> Option<NodeId> + Send + Sync + use<> {
    let (nodes, node) = (joined.local.process.nodes.clone(), joined.node());
    let is_store = joined.local.config.node_name == SHARED_STORE;
    move || {
        let other = nodes.find_neighbour(node)?;
        is_store.then_some(other.node)
    }
}

pub(super) fn recovery_coordinator(
    joined: &JoinedNode,
    gossip: &GossipHandle,
    reports: ReportClient,
    participant: RecoveryParticipant,
) -> RecoveryCoordinator {
    RecoveryCoordinator {
        store: joined.local.store.clone(),
        meta: joined.meta.clone(),
        peers: joined.local.peers.clone(),
        links: joined.links.clone(),
        reports,
        view: gossip.view(),
        participant,
    }
}

pub(super) fn data_check(
    joined: &JoinedNode,
    gossip: &GossipHandle,
    reports: ReportClient,
) -> DataCheck {
    DataCheck {
        state: joined.local.store.state.clone(),
        node: joined.node(),
        config: joined.local.config.clone(),
        dir: joined.local.dir.clone(),
        groups: joined.groups().clone(),
        meta: joined.meta.clone(),
        reports,
        view: gossip.view(),
        shutdown: joined.local.process.shutdown.clone(),
    }
}

/// Starts serving the requests of other nodes, including those in this process.
pub(super) fn accept_links(
    joined: &JoinedNode,
    listeners: Vec<BoundTcp>,
    handlers: PeerHandlers,
    bootstrap: Option<PeerHandlers>,
) -> anyhow::Result<()> {
    let peers = &joined.local.peers;
    let process = &joined.local.process;
    process.nodes.add(&peers.identity(), handlers.clone());

    match bootstrap {
        Some(served) => served.hand_over(handlers),
        None => {
            for listener in listeners {
                peers.serve(listener, handlers.clone())?;
            }
        }
    }
    Ok(())
}

/// Starts gossip on a storage node. A gateway only follows the gossip of others.
pub(super) fn start_gossip(
    joined: &JoinedNode,
    record: &NodeRecord,
    sockets: Vec<BoundUdp>,
) -> anyhow::Result<GossipHandle> {
    let config = &joined.local.config;
    let node = joined.node();
    let state = joined.meta.state();

    // A node that has restarted as a gateway gossips as long as it has replicas, because they may
    // be the only ones.
    let gossips = record.role == StoredRole::Storage || !joined.groups().statuses().is_empty();
    let role = if gossips {
        ViewRole::Storage
    } else {
        ViewRole::Gateway
    };
    let announcement =
        gossip_sync::announcement(config, joined.cluster()?, role, &joined.address.peer);
    let seeds = config
        .join
        .iter()
        .cloned()
        .chain(gossip_sync::seeds(&state, node, |_| !gossips))
        .take(MAX_SEEDS)
        .collect();

    let node_start = u64::try_from(clock::wall().as_micros()).unwrap_or(1);
    let keys = match joined.local.peers.secured() {
        Some(_) => joined
            .local
            .credentials
            .gossip_keys(joined.cluster()?, state.keys.as_ref()),
        None => ClusterKeys::from_cluster_id(joined.cluster()?),
    };
    let mut settings = MembershipConfig::new(
        &config.cluster,
        keys,
        node,
        node_start,
        joined.address.gossip,
    );
    settings.foreign = joined.local.peers.foreign_contacts().clone();
    settings.links = Some(joined.local.peers.reach());

    let gossip = if gossips {
        GossipHandle::start(settings, sockets, announcement, seeds, joined.tasks())?
    } else {
        let links = (joined.links.clone(), joined.local.peers.clone());
        GossipHandle::follow(
            settings,
            sockets,
            links,
            announcement,
            seeds,
            joined.tasks(),
        )?
    };
    gossip.set_storage_nodes(gossip_sync::storage_nodes(&state));
    Ok(gossip)
}
