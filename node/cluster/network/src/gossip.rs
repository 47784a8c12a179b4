//! Gossip membership: tracks which nodes are running and what each offers, and publishes that as a
//! view.
//!
//! ```text
//! storage node   publish ─► announce (keys, values) ─► task ─► chitchat ─► transport ─► wire ─► UDP
//!                view    ◄─ members (one per node)  ◄─ task ◄─ chitchat ◄─ transport ◄─ wire ◄─ UDP
//!
//! gateway        publish ─► follower ─► link ─► feed ─► gateways ─► task of its home node
//!                view    ◄─ members ◄─ followed ◄─ follower ◄─ link ◄─ feed ◄─ members of its home node
//! ```
//!
//! Only storage nodes gossip, because each message of gossip lists all participants. A gateway has
//! a *home node* among them, which gossips on its behalf. Both kinds of node have the same handle
//! and the same view.
//!
//! Gossip is a hint. It says which address to dial, which node to prefer and for which node not to
//! wait. It does not decide which node owns a partition or which nodes are members of the cluster.
//! That is in the replicated logs, and code that changes it must consult them.
//!
//! If the UDP datagrams of a node do not arrive, the same datagrams travel over a link (`hearing`,
//! `over_links`). So a node that calls can reach does not seem dead.
//!
//! Only this module uses the gossip library. Its version is pinned, because it is the last one
//! whose messages a custom transport can encode, which is needed to protect them with cluster keys.
//! The library's own queues have no limit, so this module sends it only a few requests per round.
//! Other modules get the latest state (a watch) and not a stream of changes.
//!
//! Limits: `announce` limits what a node announces. With more than about 500 storage nodes,
//! counting restarts of the last minutes, the list of nodes no longer fits in the library's
//! messages. A program that has a key of the cluster can invent only a few nodes (`admitted`). But
//! it can send gossip in the name of any node. It can also send a message that terminates the
//! library's task; this module then starts the task again.
//!
//! Sources: the library, chitchat, spreads state by Scuttlebutt (van Renesse, Dumitriu, Gough and
//! Thomas, "Efficient Reconciliation and Flow Control for Anti-Entropy Protocols", 2008). It finds
//! dead nodes with a simple form of the phi accrual detector (Hayashibara, Défago, Yared and
//! Katayama, "The φ Accrual Failure Detector", 2004).

mod admitted;
mod announce;
mod config;
mod feed;
mod followed;
mod follower;
mod gateways;
mod hearing;
mod members;
mod over_links;
mod scan;
mod seeds;
mod task;
mod transport;
mod wire;

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use callboard_base::clock;
use callboard_base::sockets::BoundUdp;
use callboard_base::tasks::{TaskKind, Tasks};
use callboard_cluster_core::view::ClusterView;
pub use callboard_cluster_core::view::{ViewApp, ViewRole};
use callboard_types::NodeId;
use chitchat::transport::Transport;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::node_client::NodeClient;
use crate::peer::NodeLinks;
use admitted::RegisteredNodes;
pub use announce::{AnnouncedPhase, NodeAnnouncement};
pub use config::MembershipConfig;
use follower::{LinkedSources, MemberFollower};
use gateways::HomeGateways;
use hearing::UdpReachability;
use members::MemberObserver;
pub use members::{GossipMember, GossipMembers, MemberStanding};
pub use seeds::MAX_SEEDS;
use task::{GossipChannels, GossipClock, GossipTask};
pub use transport::GossipCounters;
use transport::GossipSockets;
pub use wire::ClusterKeys;
pub use wire::names_cluster;

/// The maximum time that a leaving node spends notifying the others.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(2);

/// Handle of this node's gossip. Clones share it.
#[derive(Debug, Clone)]
pub struct GossipHandle {
    inner: Arc<GossipHandleInner>,
}

#[derive(Debug)]
struct GossipHandleInner {
    node: NodeId,
    node_start: u64,
    time: GossipClock,
    gateways: watch::Sender<HomeGateways>,
    storage_nodes: watch::Sender<BTreeSet<NodeId>>,
    announcement: watch::Sender<NodeAnnouncement>,
    seeds: watch::Sender<Vec<String>>,
    members: watch::Receiver<Arc<GossipMembers>>,
    view: watch::Receiver<Arc<ClusterView>>,
    counters: Arc<GossipCounters>,
    registered: RegisteredNodes,
    udp_reachability: Arc<Mutex<UdpReachability>>,
    /// Cancelled to ask the task to leave the cluster.
    leave_requested: CancellationToken,
    /// Cancelled by the task when it has left.
    left: CancellationToken,
}

impl GossipHandle {
    /// Starts gossip on a storage node, until `tasks` stop.
    ///
    /// `sockets` has at most one socket per address family. `seeds` are `host:port`; those that do
    /// not respond or cannot be resolved yet are retried indefinitely.
    ///
    /// # Errors
    ///
    /// If a socket cannot be used.
    pub fn start(
        config: MembershipConfig,
        sockets: Vec<BoundUdp>,
        announcement: NodeAnnouncement,
        seeds: Vec<String>,
        tasks: &Tasks,
    ) -> io::Result<Self> {
        let counters = Arc::new(GossipCounters::default());
        let transport = GossipSockets::new(sockets, &config, counters.clone())?;
        Ok(Self::start_with_transport(
            config,
            Arc::new(transport),
            counters,
            announcement,
            seeds,
            tasks,
        ))
    }

    /// Starts a gateway's task that follows a storage node, until `tasks` stop. It calls nodes over
    /// `nodes`, and seeds over `peers`. If it [becomes a storage node](Self::set_storage_nodes), it
    /// gossips from then on.
    ///
    /// # Errors
    ///
    /// If a socket cannot be used.
    pub fn follow(
        config: MembershipConfig,
        sockets: Vec<BoundUdp>,
        (nodes, peers): (Arc<dyn NodeClient>, NodeLinks),
        announcement: NodeAnnouncement,
        seeds: Vec<String>,
        tasks: &Tasks,
    ) -> io::Result<Self> {
        let counters = Arc::new(GossipCounters::default());
        let sockets = Arc::new(GossipSockets::new(sockets, &config, counters.clone())?);
        let (handle, channels) = Self::with_channels(&config, counters, announcement, seeds, tasks);

        let sources = Box::new(LinkedSources {
            nodes,
            peers,
            sockets: sockets.clone(),
        });
        let follower = MemberFollower::new(config, channels, sources);

        let (last_sender_tx, last_sender) = watch::channel(None);
        tasks.spawn(TaskKind::Service, "gossip", async move {
            let promoted = tokio::select! {
                biased;
                promoted = follower.run(last_sender) => promoted,
                () = sockets.record_senders(last_sender_tx) => None,
            };
            if let Some((config, channels)) = promoted {
                GossipTask::new(config, channels, sockets).run().await;
            }
        });

        Ok(handle)
    }

    fn start_with_transport(
        config: MembershipConfig,
        transport: Arc<dyn Transport>,
        counters: Arc<GossipCounters>,
        announcement: NodeAnnouncement,
        seeds: Vec<String>,
        tasks: &Tasks,
    ) -> Self {
        let (handle, channels) = Self::with_channels(&config, counters, announcement, seeds, tasks);
        tasks.spawn(
            TaskKind::Service,
            "gossip",
            GossipTask::new(config, channels, transport).run(),
        );
        handle
    }

    /// Creates a handle and the channels for its task, and starts resolving the seeds.
    fn with_channels(
        config: &MembershipConfig,
        counters: Arc<GossipCounters>,
        initial_announcement: NodeAnnouncement,
        seeds: Vec<String>,
        tasks: &Tasks,
    ) -> (Self, GossipChannels) {
        let announcement = watch::Sender::new(initial_announcement);
        let seeds = watch::Sender::new(seeds);
        let storage_nodes = watch::Sender::default();

        let (addresses_tx, addresses) = watch::channel(Arc::default());
        let (needs_seeds, needs_seeds_rx) = watch::channel(true);
        let resolving = seeds::keep_resolved(
            seeds.subscribe(),
            addresses_tx,
            needs_seeds_rx,
            config.tuning.resolve_interval,
            tasks.clone(),
        );
        tasks.spawn(TaskKind::Service, "seeds", resolving);

        let channels = GossipChannels {
            announcement: announcement.subscribe(),
            seeds: addresses,
            needs_seeds,
            storage_nodes: storage_nodes.subscribe(),
            gateways: watch::Sender::default(),
            counters: counters.clone(),
            time: GossipClock::start(),
            observer: MemberObserver::default(),
            members: watch::Sender::default(),
            view: watch::Sender::default(),
            leave: CancellationToken::new(),
            left: CancellationToken::new(),
            tasks: tasks.clone(),
        };

        let inner = GossipHandleInner {
            node: config.node,
            node_start: config.node_start,
            time: channels.time,
            gateways: channels.gateways.clone(),
            storage_nodes,
            announcement,
            seeds,
            members: channels.members.subscribe(),
            view: channels.view.subscribe(),
            counters,
            registered: config.registered.clone(),
            udp_reachability: config.udp_reachability.clone(),
            leave_requested: channels.leave.clone(),
            left: channels.left.clone(),
        };

        (
            Self {
                inner: Arc::new(inner),
            },
            channels,
        )
    }

    /// Changes this node's announcement. Other nodes get it within a round or two.
    pub fn publish(&self, change: impl FnOnce(&mut NodeAnnouncement)) {
        self.inner.announcement.send_if_modified(|announcement| {
            let before = announcement.clone();
            change(announcement);
            *announcement != before
        });
    }

    /// Whether this node takes part in gossip. Otherwise it follows a home node.
    pub fn is_gossiping(&self) -> bool {
        self.inner.announcement.borrow().role == ViewRole::Storage
    }

    /// This node's announcement.
    pub fn announcement(&self) -> NodeAnnouncement {
        self.inner.announcement.borrow().clone()
    }

    /// Subscribes to the view for routing. Each change makes a new value. Empty until gossip has
    /// begun.
    pub fn view(&self) -> watch::Receiver<Arc<ClusterView>> {
        self.inner.view.clone()
    }

    /// Subscribes to all known nodes, with facts that routing does not need, such as since when a
    /// node is dead. The version is that of the view, or for a moment one lower.
    pub fn members(&self) -> watch::Receiver<Arc<GossipMembers>> {
        self.inner.members.clone()
    }

    /// Replaces the seeds.
    pub fn set_seeds(&self, seeds: Vec<String>) {
        self.inner.seeds.send_if_modified(|current| {
            let changed = *current != seeds;
            *current = seeds;
            changed
        });
    }

    /// Sets the nodes that the cluster's log has registered. Gossip admits only a few others.
    pub fn set_registered_nodes(&self, nodes: impl IntoIterator<Item = NodeId>) {
        self.inner.registered.replace(nodes);
    }

    /// Sets the registered storage nodes. A gateway takes one of these as its home node, unless it
    /// is one itself.
    pub fn set_storage_nodes(&self, nodes: BTreeSet<NodeId>) {
        if nodes.contains(&self.inner.node) && !self.is_gossiping() {
            self.publish(|announcement| announcement.role = ViewRole::Storage);
        }
        self.inner.storage_nodes.send_if_modified(|current| {
            let changed = *current != nodes;
            *current = nodes;
            changed
        });
    }

    /// The nodes that are alive by their links, but whose UDP datagrams do not arrive here.
    pub fn unheard_by_udp(&self) -> BTreeSet<NodeId> {
        self.inner
            .udp_reachability
            .lock()
            .live_blocked(clock::monotonic())
    }

    /// Notifies the other nodes that this one is leaving, so that they do not wait for it, and
    /// stops gossip. May be called again.
    pub async fn leave(&self) {
        self.publish(|announcement| announcement.phase = AnnouncedPhase::Leaving);
        self.inner.leave_requested.cancel();

        if tokio::time::timeout(LEAVE_TIMEOUT, self.inner.left.cancelled())
            .await
            .is_err()
        {
            tracing::warn!(
                "could not confirm in time that the other nodes know that this one leaves"
            );
        }
    }

    /// The datagrams that were sent, received and dropped, for the metrics page.
    pub fn counters(&self) -> &GossipCounters {
        &self.inner.counters
    }
}

#[cfg(test)]
mod convergence_test;
#[cfg(test)]
mod gateways_test;
#[cfg(test)]
mod membership_test;
