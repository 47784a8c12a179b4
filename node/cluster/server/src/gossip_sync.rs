//! Passes what gossip knows on to this node's links and Raft groups, and builds the node's first
//! gossip announcement.
//!
//! The links learn the addresses of the other nodes, and the groups learn which leaders are dead.
//! Gossip is a hint: both uses tolerate stale or wrong data.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use callboard_base::clock;
use callboard_base::tasks::TaskKind;
use callboard_cluster_core::view::{
    ClusterView, NodePresence, NodeReport, ViewEnrolment, ViewRole,
};
use callboard_config::Config;
use callboard_machine::meta::{MetaState, StoredRole};
use callboard_network::gossip::{self, GossipHandle, MAX_SEEDS};
use callboard_network::known_cluster::{ClusterUpdates, KnownCluster};
use callboard_os::discovery::LocalEntry;
use callboard_raft::ReplicaRole;
use callboard_types::{ClusterId, NodeId, ReplicaId};
use tokio::sync::watch;

use crate::joined_node::JoinedNode;
use crate::placement;

/// On a node with replicas or with a broken link, both loops run at least this often: owners change
/// without gossip, and a host counts as new or as unreachable only after a while.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How often this node starts an election in a group whose leader seems dead.
const CAMPAIGN_INTERVAL: Duration = Duration::from_millis(75);
/// How many enrolled gateways that are not registered, such as leaving ones, can be dialled.
const MAX_UNREGISTERED_GATEWAYS: usize = 64;

/// Returns the addresses at which to dial a node, best first. After a restart, a name service may
/// keep the node's old address for a while. So a name is followed by the address from gossip.
fn reported_addresses(report: &NodeReport) -> Vec<String> {
    let is_name = report.peer.parse::<SocketAddr>().is_err();
    let from_gossip = report
        .gossip
        .filter(|_| is_name && report.presence != NodePresence::Down);

    let mut addresses = vec![report.peer.to_string()];
    addresses.extend(from_gossip.map(|address| address.to_string()));
    addresses
}

/// Passes gossip on to the links, and starts elections when a leader seems dead.
#[derive(Clone)]
pub struct GossipSync {
    joined: Arc<JoinedNode>,
    gossip: GossipHandle,
    /// The nodes of this machine, as they announce themselves to each other. Their ports may have
    /// changed since the cluster last heard of them.
    neighbours: watch::Receiver<Arc<Vec<LocalEntry>>>,
}

impl GossipSync {
    pub fn new(joined: Arc<JoinedNode>, gossip: GossipHandle) -> Self {
        let neighbours = match &joined.neighbours {
            Some(neighbours) => neighbours.watch(joined.tasks()),
            None => {
                let (_, always_empty) = watch::channel(Arc::default());
                always_empty
            }
        };
        Self {
            joined,
            gossip,
            neighbours,
        }
    }

    /// Spawns both loops, and returns a receiver for what this node knows of the cluster.
    pub fn start(self) -> ClusterUpdates {
        let (sender, updates) = watch::channel(None);
        let tasks = self.joined.tasks().clone();
        tasks.spawn(TaskKind::Service, "campaign", self.clone().campaign());
        tasks.spawn(TaskKind::Service, "see", self.follow_gossip(sender));
        updates
    }

    async fn follow_gossip(self, updates: watch::Sender<Option<Arc<KnownCluster>>>) {
        let mut view = self.gossip.view();
        let mut meta = self.joined.groups().meta().watch();
        let mut addressed = BTreeSet::new();
        let mut warned = BTreeSet::new();

        loop {
            let current_view = view.borrow_and_update().clone();
            let state = meta.borrow_and_update().clone();
            let machine_peers = self.machine_peers(&mut warned);

            self.update_addresses(&current_view, &state, &machine_peers, &mut addressed);
            self.update_seeds(&current_view, &state, machine_peers);
            self.gossip
                .set_registered_nodes(state.nodes.keys().copied());
            self.gossip.set_storage_nodes(storage_nodes(&state));
            self.joined
                .local
                .peers
                .set_members(state.nodes.keys().copied());
            let enrolled = state
                .nodes
                .keys()
                .copied()
                .filter(|node| state.gateway(*node).is_some());
            self.joined.local.peers.set_enrolled_gateways(enrolled);

            let table = placement::table(&state);
            let cut_off = self.cut_off_nodes(&current_view);
            let is_any_cut_off = !cut_off.is_empty();
            updates.send_replace(Some(Arc::new(KnownCluster {
                view: current_view,
                state,
                table,
                cut_off,
            })));

            tokio::select! {
                biased;
                () = self.joined.tasks().stopping() => return,
                changed = view.changed() => if changed.is_err() { return },
                changed = meta.changed() => if changed.is_err() { return },
                () = self.joined.next_poll(POLL_INTERVAL) => {}
                () = clock::next_beat(POLL_INTERVAL), if is_any_cut_off => {}
            }
        }
    }

    /// Returns the running nodes to which a needed link is down. A node in this process needs no
    /// link.
    fn cut_off_nodes(&self, view: &ClusterView) -> BTreeSet<NodeId> {
        let local = &self.joined.local;
        let others = view
            .running_except(self.joined.node())
            .map(|report| report.node);
        others
            .filter(|node| !local.process.nodes.contains(*node) && local.peers.is_cut_off(*node))
            .collect()
    }

    /// Keeps the addresses of known nodes as seeds, so that halves of the cluster find each other
    /// after a network failure.
    fn update_seeds(
        &self,
        view: &ClusterView,
        state: &MetaState,
        machine_peers: BTreeMap<NodeId, String>,
    ) {
        let member_seeds = seeds(state, self.joined.node(), |gateway| {
            !self.gossip.is_gossiping() || view.is_up(gateway)
        });
        let configured = self.joined.local.config.join.iter().cloned();

        let addresses = configured
            .chain(machine_peers.into_values())
            .chain(member_seeds);
        self.gossip.set_seeds(addresses.take(MAX_SEEDS).collect());
    }

    /// Returns the addresses of the other nodes of this cluster on this machine.
    ///
    /// It warns once about each node of a different cluster of this name, and records those in
    /// `warned`.
    fn machine_peers(&self, warned: &mut BTreeSet<NodeId>) -> BTreeMap<NodeId, String> {
        let neighbours = self.neighbours.borrow();
        let cluster = self.joined.meta.state().cluster;
        let (ours, other_clusters): (Vec<_>, Vec<_>) = neighbours
            .iter()
            .filter(|entry| entry.node != self.joined.node())
            .partition(|entry| entry.cluster == cluster);

        for entry in other_clusters
            .iter()
            .filter(|entry| entry.cluster.is_some())
        {
            if warned.insert(entry.node) {
                tracing::warn!(
                    node = entry.name,
                    "another cluster of the same name runs on this machine: its apps and those \
                     of this one do not reach each other. `callboard import DIRECTORY` brings \
                     data over; --cluster NAME keeps clusters apart on purpose"
                );
            }
        }
        warned.retain(|node| other_clusters.iter().any(|entry| entry.node == *node));

        ours.iter()
            .filter_map(|entry| Some((entry.node, entry.peer_addresses.first()?.clone())))
            .collect()
    }

    /// Gives the links the addresses of all nodes. A node that is neither registered nor up is
    /// removed, or the ids of nodes without data, which change at each start, would pile up.
    fn update_addresses(
        &self,
        view: &ClusterView,
        state: &MetaState,
        machine_peers: &BTreeMap<NodeId, String>,
        addressed: &mut BTreeSet<NodeId>,
    ) {
        // Enrolled gateways can announce many ids, which must not fill the directory.
        let (enrolled, full_members): (Vec<_>, Vec<_>) = view
            .running_except(self.joined.node())
            .filter(|report| !state.nodes.contains_key(&report.node))
            .partition(|report| report.enrolled.is_some());
        let unregistered = enrolled
            .into_iter()
            .take(MAX_UNREGISTERED_GATEWAYS)
            .chain(full_members);
        let running = unregistered.map(|report| report.node);
        let members = state.nodes.keys().copied().chain(running).collect();
        for gone in addressed.difference(&members) {
            self.joined.local.peers.directory().remove(*gone);
        }

        for node in members.iter().filter(|node| **node != self.joined.node()) {
            let registered = || {
                machine_peers
                    .get(node)
                    .or(state.nodes.get(node).map(|record| &record.address))
                    .cloned()
            };
            let mut addresses = match view.node(*node) {
                Some(report) => reported_addresses(report),
                None => Vec::from_iter(registered()),
            };
            addresses.retain(|address| !address.is_empty());
            if !addresses.is_empty() {
                self.joined.local.peers.directory().set(*node, addresses);
            }
        }

        *addressed = members;
    }

    /// Starts an election in each group whose leader seems dead, before the group's own timeout.
    /// When a process ends, its links close at once; when a machine is gone, gossip notices first.
    /// An unneeded election does no harm: no replica votes while the leader's lease runs.
    async fn campaign(self) {
        let mut view = self.gossip.view();
        loop {
            tokio::select! {
                biased;
                () = self.joined.tasks().stopping() => return,
                () = self.joined.groups().wait_for_replica() => {}
            }

            let current_view = view.borrow_and_update().clone();
            let local_node = self.joined.node();
            let seems_dead = |node: &NodeId| {
                !current_view.is_up(*node) || self.joined.local.peers.is_cut_off(*node)
            };
            let dead: BTreeSet<NodeId> = current_view
                .nodes()
                .map(|report| report.node)
                .filter(seems_dead)
                .collect();

            let needs_election = |status: &callboard_raft::GroupStatus| {
                let is_voter = status
                    .voters
                    .iter()
                    .any(|voters| voters.contains(&status.replica));
                let is_alive = |replica: &&ReplicaId| {
                    status
                        .members
                        .get(replica)
                        .is_some_and(|node| *node == local_node || !seems_dead(node))
                };
                let has_majority = || {
                    status
                        .voters
                        .iter()
                        .all(|voters| voters.iter().filter(is_alive).count() * 2 > voters.len())
                };
                let is_leader_dead = status
                    .leader
                    .is_some_and(|(_, leader)| dead.contains(&leader));

                // Without a majority, no election can succeed.
                is_voter && has_majority() && status.role != ReplicaRole::Leader && is_leader_dead
            };

            let orphaned: Vec<_> = if dead.is_empty() {
                Vec::new()
            } else {
                self.joined
                    .groups()
                    .statuses()
                    .into_iter()
                    .filter(needs_election)
                    .collect()
            };
            for status in &orphaned {
                let _ = self.joined.groups().campaign(status.group).await;
            }

            let delay = if orphaned.is_empty() {
                POLL_INTERVAL
            } else {
                CAMPAIGN_INTERVAL
            };
            // While a node is dead, the delay is not aligned to the clock: candidates that campaign
            // at the same moment split the votes.
            let next_round = if dead.is_empty() {
                clock::next_beat(POLL_INTERVAL)
            } else {
                tokio::time::sleep(delay)
            };
            tokio::select! {
                biased;
                () = self.joined.tasks().stopping() => return,
                changed = view.changed() => if changed.is_err() { return },
                () = next_round => {}
            }
        }
    }
}

/// Returns the nodes that gossip: those that hold replicas, or may get some.
pub fn storage_nodes(state: &MetaState) -> BTreeSet<NodeId> {
    let stores = state
        .nodes
        .iter()
        .filter(|(_, record)| record.role == StoredRole::Storage)
        .map(|(node, _)| *node);
    stores
        .chain(state.meta.possible_replicas().map(|placed| placed.node))
        .collect()
}

/// Returns the addresses of the other storage nodes, and then those of the gateways that are not
/// excluded.
///
/// A gateway does not respond to gossip, but it learns from it where a storage node is. An
/// enrolled gateway has no key for that.
pub fn seeds(
    state: &MetaState,
    local_node: NodeId,
    is_excluded: impl Fn(NodeId) -> bool,
) -> impl Iterator<Item = String> {
    let storage = storage_nodes(state);
    let gateways: Vec<_> = state
        .nodes
        .keys()
        .copied()
        .filter(|node| !storage.contains(node) && !is_excluded(*node))
        .filter(|node| state.gateway(*node).is_none())
        .collect();

    let others = storage
        .into_iter()
        .chain(gateways)
        .filter(move |node| *node != local_node);
    others
        .filter_map(|node| state.nodes.get(&node))
        .map(|record| record.address.clone())
        .filter(|address| !address.is_empty())
}

/// Builds the first announcement of a node.
pub fn announcement(
    config: &Config,
    cluster: ClusterId,
    role: ViewRole,
    peer: &str,
) -> gossip::NodeAnnouncement {
    let app = config.app.as_ref().map(|app| gossip::ViewApp {
        id: config.app_id.as_str().into(),
        healthy: false,
        ready: app.readiness.is_none(),
    });

    gossip::NodeAnnouncement {
        name: config.node_name.as_str().into(),
        zone: config.zone.as_str().into(),
        role,
        enrolled: config
            .enrolled_role()
            .map(|role| ViewEnrolment { role, proof: None }),
        phase: gossip::AnnouncedPhase::Serving,
        namespace: config.namespace.as_str().into(),
        cluster: Some(cluster),
        peer: vec![peer.into()],
        app,
        missed_firings: config.missed_firings.as_str().into(),
        app_id: config.app_id.as_str().into(),
        ..gossip::NodeAnnouncement::default()
    }
}
