//! Runs the gossip library, chitchat: starts it, gives it this node's announcement, reads what it
//! knows of other nodes, and stops it.
//!
//! This task reads the library's state twice per round and does not subscribe to its events: those
//! copy the state of every node each time, and do not include dead nodes. An announcement is
//! decoded again only when its version has changed.
//!
//! This module contacts the seeds itself. While no other node is known, it contacts some seeds in
//! every round. Later it occasionally contacts those that are not live, so that two halves of a
//! cluster find each other again after a network partition. An unresponsive seed costs one datagram
//! and no log line.
//!
//! A change of this node's announcement is pushed to a few peers immediately. All others have it a
//! few rounds later. If the library ends by itself, it is started again with a higher start number.
//! That is counted and logged as an error.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use callboard_base::clock;
use callboard_base::tasks::Tasks;
use callboard_cluster_core::view::ClusterView;
use callboard_types::NodeId;
use callboard_util::Instant;
use chitchat::transport::Transport;
use chitchat::{
    Chitchat, ChitchatConfig, ChitchatHandle, ChitchatId, FailureDetectorConfig, spawn_chitchat,
};
use rand::seq::IteratorRandom;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::ViewRole;
use super::announce::{self, GossipKeys, NodeAnnouncement};
use super::config::{GossipTuning, MembershipConfig};
use super::gateways::TOMBSTONE_RETENTION;
use super::gateways::{self, GossipedGateways, HomeGateways};
use super::members::{GossipMember, GossipMembers, MemberObserver, SeenMember};
use super::over_links::LinkGossip;
use super::transport::GossipCounters;

/// The number of peers to which a change is pushed immediately.
const PUSH_FANOUT: usize = 8;
/// The maximum number of peers that a leaving node notifies directly.
const LEAVE_FANOUT: usize = 64;
/// The maximum number of seeds contacted in one round.
const SEEDS_PER_ROUND: usize = 3;
/// The number of rounds between two requests to seeds while other nodes are known. It is small,
/// because a seed that has lost its disk listens only briefly for a request of its old cluster.
const SEED_ROUNDS: u32 = 5;
/// The number of registered nodes contacted per round while unregistered ones are live.
const REGISTERED_PER_ROUND: usize = 3;
/// How often per round the library's state is read.
const READS_PER_ROUND: u32 = 2;
/// The number of missed rounds after which this task assumes that the whole node was paused.
const STALL_ROUNDS: u32 = 2;
/// The number of rounds after a stall in which no node is declared dead.
pub(super) const STALL_GRACE_ROUNDS: u32 = 3;
/// The time within which a node that starts to gossip learns of all others.
const CONVERGENCE_TIME: Duration = Duration::from_secs(3);
/// The delay before the library is restarted.
const RESTART_DELAY: Duration = Duration::from_secs(1);

/// The channels between a node's membership task and its handle. A gateway that becomes a storage
/// node passes them on to its next task.
pub(super) struct GossipChannels {
    pub announcement: watch::Receiver<NodeAnnouncement>,
    pub seeds: watch::Receiver<Arc<BTreeSet<SocketAddr>>>,
    /// Whether `seeds` must be kept current. False only while a gateway has a home node.
    pub needs_seeds: watch::Sender<bool>,
    /// The storage nodes that the cluster's log names.
    pub storage_nodes: watch::Receiver<BTreeSet<NodeId>>,
    /// The gateways whose home node this is.
    pub gateways: watch::Sender<HomeGateways>,
    pub counters: Arc<GossipCounters>,
    pub time: GossipClock,
    pub observer: MemberObserver,
    pub members: watch::Sender<Arc<GossipMembers>>,
    pub view: watch::Sender<Arc<ClusterView>>,
    /// Cancelled to make the node leave.
    pub leave: CancellationToken,
    /// Cancelled when the node has left or gossip has stopped.
    pub left: CancellationToken,
    pub tasks: Tasks,
}

impl GossipChannels {
    /// Publishes the members and the view that result from `seen`, if they have changed.
    pub fn publish_members(&mut self, seen: Vec<SeenMember>) {
        let own_cluster = self.announcement.borrow().cluster;
        if let Some(members) = self.observer.observe(self.time.now(), own_cluster, seen) {
            self.view.send_replace(Arc::new(members.view()));
            self.members.send_replace(members);
        }
    }
}

/// The state of the gossip task.
pub(super) struct GossipTask {
    config: MembershipConfig,
    channels: GossipChannels,
    transport: Arc<dyn Transport>,
    /// The live members that the node knew as a gateway, and of which gossip has not heard yet.
    inherited: Vec<SeenMember>,
    began: Instant,
}

/// Why a run of the library ended.
enum GossipEnd {
    Stopped,
    Left,
    Failed,
}

impl GossipTask {
    pub fn new(
        config: MembershipConfig,
        channels: GossipChannels,
        transport: Arc<dyn Transport>,
    ) -> Self {
        let inherited = channels
            .members
            .borrow()
            .live()
            .map(GossipMember::to_seen)
            .collect();
        Self {
            config,
            began: channels.time.now(),
            channels,
            transport,
            inherited,
        }
    }

    /// Gossips until the node leaves or the tasks stop.
    pub async fn run(mut self) {
        let signal_left_on_drop = self.channels.left.clone().drop_guard();
        let mut node_start = self.config.node_start;
        loop {
            match self.run_session(node_start).await {
                GossipEnd::Stopped => return,
                GossipEnd::Left => break,
                GossipEnd::Failed => {
                    tracing::error!(
                        node_start,
                        "the gossip library ended unexpectedly and is started again"
                    );
                    GossipCounters::add(&self.channels.counters.restarts, 1);
                    node_start += 1;
                    tokio::select! {
                        biased;
                        () = self.channels.tasks.stopping() => return,
                        () = tokio::time::sleep(RESTART_DELAY) => {}
                    }
                }
            }
        }

        drop(signal_left_on_drop);
        self.channels.tasks.stopping().await;
    }

    /// Runs the library once, until it ends or is stopped.
    async fn run_session(&mut self, node_start: u64) -> GossipEnd {
        let time = self.channels.time;
        let mut published = announce::EncodedKeys::default();
        let Some(mut library) = self.start_library(node_start).await else {
            return GossipEnd::Failed;
        };

        let mut ended = pin!(library.handle.termination_watcher());
        let tuning = self.config.tuning.clone();
        let mut ticks = clock::beats(tuning.interval / READS_PER_ROUND);
        let mut tick = 0u32;
        let mut last_awake = time.now();

        self.publish(&mut library, &mut published).await;
        let mut next_publish = time.now();
        let mut gateways = self.channels.gateways.subscribe();
        let mut over_links = LinkGossip::default();

        loop {
            let should_push = tokio::select! {
                biased;
                () = self.channels.tasks.stopping() => {
                    library.stop().await;
                    return GossipEnd::Stopped;
                }
                end = &mut ended => {
                    tracing::debug!(?end, "the gossip library ended");
                    return GossipEnd::Failed;
                }
                () = self.channels.leave.cancelled() => {
                    self.publish(&mut library, &mut published).await;
                    library.push(LEAVE_FANOUT).await;
                    self.observe(&mut library).await;
                    let members = self.channels.members.borrow().clone();
                    library.gossip_with(over_links.on_round(&self.config, &members));
                    tokio::time::sleep(tuning.interval * 2).await;
                    library.stop().await;
                    return GossipEnd::Left;
                }
                Ok(()) = self.channels.announcement.changed(),
                    if time.now() >= next_publish => true,
                Ok(()) = gateways.changed(), if time.now() >= next_publish => true,
                _ = ticks.tick() => false,
            };

            if time.now().saturating_since(last_awake) > tuning.interval * STALL_ROUNDS {
                self.on_stall();
            }
            last_awake = time.now();

            if should_push {
                next_publish = time.now().saturating_add(tuning.coalesce);
                gateways.mark_unchanged();
                self.publish(&mut library, &mut published).await;
                library.push(PUSH_FANOUT).await;
            } else {
                if tick.is_multiple_of(READS_PER_ROUND) {
                    self.run_round(&library, &mut over_links, tick / READS_PER_ROUND)
                        .await;
                }
                tick = tick.wrapping_add(1);
            }

            self.observe(&mut library).await;
        }
    }

    /// Starts the library under this start number. Logs the error and returns `None` if that fails.
    async fn start_library(&self, node_start: u64) -> Option<GossipLibrary> {
        let me = self.config.chitchat_id(node_start);
        let config = self.config.chitchat_config(me.clone());
        match spawn_chitchat(config, Vec::new(), &*self.transport).await {
            Ok(handle) => Some(GossipLibrary {
                handle,
                me,
                decoded: BTreeMap::new(),
            }),
            Err(error) => {
                tracing::error!(%error, "gossip cannot start");
                None
            }
        }
    }

    /// Gives the other nodes time to show that they are alive, after this node was paused.
    fn on_stall(&mut self) {
        let time = self.channels.time;
        let tuning = &self.config.tuning;
        self.channels
            .observer
            .on_stall(time.now(), tuning.interval * STALL_GRACE_ROUNDS);
        self.channels
            .gateways
            .send_modify(|gateways| gateways.on_stall(time.now()));
    }

    /// Contacts seeds and nodes that UDP does not reach, and expires this node's gateways.
    async fn run_round(&self, library: &GossipLibrary, over_links: &mut LinkGossip, round: u32) {
        self.contact_seeds(library, round).await;
        let members = self.channels.members.borrow().clone();
        library.gossip_with(over_links.on_round(&self.config, &members));

        let is_live = |node| members.get(node).is_some_and(GossipMember::is_live);
        self.channels.gateways.send_if_modified(|gateways| {
            gateways.expire(
                self.channels.time.now(),
                self.config.tuning.forget_dead_after,
                is_live,
            )
        });
    }

    /// Reads the members from the library, and publishes them together with the inherited ones.
    async fn observe(&mut self, library: &mut GossipLibrary) {
        let now = self.channels.time.now();
        let mut seen = library.read_members(now).await;

        let is_converging = now.saturating_since(self.began) < CONVERGENCE_TIME;
        let is_seen_alive = |node: NodeId| {
            seen.iter()
                .any(|member| member.node == node && member.alive)
        };
        self.inherited
            .retain(|inherited| is_converging && !is_seen_alive(inherited.node));
        seen.extend(self.inherited.iter().cloned());
        self.channels.publish_members(seen);
    }

    /// Gives the library those keys of this node and of its gateways that have changed.
    async fn publish(
        &mut self,
        library: &mut GossipLibrary,
        published: &mut announce::EncodedKeys,
    ) {
        let mut next = self.channels.announcement.borrow_and_update().encode();
        next.keys.extend(self.channels.gateways.borrow().keys());
        if next.omitted > published.omitted {
            tracing::error!(
                left_out = next.omitted,
                "this node has too many actor types; other nodes do not learn of some of them"
            );
        }

        library.update_keys(&published.keys, &next.keys).await;
        *published = next;
    }

    /// Gossips with some seeds that are not live and, if needed, with some registered nodes.
    async fn contact_seeds(&self, library: &GossipLibrary, round: u32) {
        let live = library.live().await;
        let own_address = self.config.advertise;
        let seeds = self.channels.seeds.borrow().clone();
        let members = self.channels.members.borrow().clone();

        let gateways = || {
            members
                .live()
                .filter(|member| member.announcement.role == ViewRole::Gateway)
        };
        let is_live = |seed: &SocketAddr| {
            live.contains(seed) || gateways().any(|member| member.gossip == *seed)
        };
        let candidates = seeds
            .iter()
            .copied()
            .filter(|seed| *seed != own_address && !is_live(seed));
        let count = if live.is_empty() || round.is_multiple_of(SEED_ROUNDS) {
            SEEDS_PER_ROUND
        } else {
            0
        };
        library.gossip_with(candidates.sample(&mut rand::rng(), count));

        // The library picks among all live nodes. Nodes that an attacker has invented must not
        // crowd out the registered ones.
        let registered = members
            .live()
            .filter(|member| self.config.registered.contains(member.node));
        let registered: BTreeSet<_> = registered
            .map(|member| member.gossip)
            .filter(|address| live.contains(address))
            .collect();
        if registered.len() < live.len() {
            library.gossip_with(
                registered
                    .into_iter()
                    .sample(&mut rand::rng(), REGISTERED_PER_ROUND),
            );
        }
    }
}

/// The library, and the announcements that were read from it.
struct GossipLibrary {
    handle: ChitchatHandle,
    me: ChitchatId,
    decoded: BTreeMap<ChitchatId, DecodedParticipant>,
}

/// The decoded keys of one participant.
#[derive(Default)]
struct DecodedParticipant {
    /// The version of these keys.
    version: u64,
    announcement: Option<Arc<NodeAnnouncement>>,
    gateways: GossipedGateways,
}

impl GossipLibrary {
    async fn update_keys(&self, old: &GossipKeys, new: &GossipKeys) {
        let apply = |library: &mut Chitchat| {
            let own_state = library.self_node_state();
            // Other nodes get the changes in this order. Deletions go first, so that a gateway's
            // key `via`, which marks its announcement as complete, comes last.
            for key in old.keys().filter(|key| !new.contains_key(*key)) {
                own_state.delete(key);
            }
            for (key, value) in new
                .iter()
                .filter(|(key, value)| old.get(*key) != Some(value))
            {
                own_state.set(key, value);
            }
        };
        self.handle.with_chitchat(apply).await;
    }

    async fn read_members(&mut self, now: Instant) -> Vec<SeenMember> {
        let decoded = &mut self.decoded;
        let me = &self.me;
        self.handle
            .with_chitchat(|library| read_members(library, me, decoded, now))
            .await
    }

    /// The gossip addresses of the other live participants.
    async fn live(&self) -> BTreeSet<SocketAddr> {
        let others = |library: &mut Chitchat| {
            let live = library.live_nodes().filter(|id| **id != self.me);
            live.map(|id| id.gossip_advertise_addr).collect()
        };
        self.handle.with_chitchat(others).await
    }

    /// Exchanges state with some live peers immediately.
    async fn push(&self, count: usize) {
        let live = self.live().await;
        self.gossip_with(live.into_iter().sample(&mut rand::rng(), count));
    }

    fn gossip_with(&self, addresses: Vec<SocketAddr>) {
        for address in addresses {
            // This fails only when the library has ended. `run_session` notices that.
            let _ = self.handle.gossip(address);
        }
    }

    async fn stop(self) {
        if let Err(error) = self.handle.shutdown().await {
            tracing::debug!(%error, "gossip ended with an error");
        }
    }
}

/// Lists all participants and their gateways. Decodes only keys that are newer than `decoded`.
fn read_members(
    library: &Chitchat,
    me: &ChitchatId,
    decoded: &mut BTreeMap<ChitchatId, DecodedParticipant>,
    now: Instant,
) -> Vec<SeenMember> {
    let live: BTreeSet<&ChitchatId> = library.live_nodes().collect();
    let states = library.node_states();
    decoded.retain(|id, _| states.contains_key(id));

    let mut seen = Vec::with_capacity(states.len());
    for (id, state) in states {
        let Some(node) = announce::parse_node_id(&id.node_id) else {
            continue;
        };

        let participant = decoded.entry(id.clone()).or_default();
        if participant.version != state.max_version() {
            participant.version = state.max_version();
            participant.announcement = NodeAnnouncement::decode(state.key_values()).map(Arc::new);
            participant.gateways.update_from(state);
        }

        let alive = id == me || live.contains(id);
        if alive {
            participant.gateways.record_home_alive(now);
        }
        if let Some(announcement) = participant.announcement.clone() {
            seen.push(SeenMember {
                node,
                node_start: id.generation_id,
                gossip: id.gossip_advertise_addr,
                alive,
                announcement,
            });
        }
    }

    // A gateway that has become a storage node speaks for itself.
    let live_participants: BTreeSet<_> = seen
        .iter()
        .filter(|member| member.alive)
        .map(|member| (member.node, member.node_start))
        .collect();
    let gateways = gateways::merge_members(
        now,
        decoded.values().map(|participant| &participant.gateways),
    );
    seen.extend(
        gateways
            .into_iter()
            .filter(|member| !live_participants.contains(&(member.node, member.node_start))),
    );
    seen
}

impl MembershipConfig {
    fn chitchat_id(&self, node_start: u64) -> ChitchatId {
        ChitchatId::new(
            announce::format_node_id(self.node),
            node_start,
            self.advertise,
        )
    }

    fn chitchat_config(&self, me: ChitchatId) -> ChitchatConfig {
        let GossipTuning {
            interval,
            phi,
            initial_interval,
            window,
            max_interval,
            forget_dead_after: forget_dead,
            ..
        } = self.tuning;
        ChitchatConfig {
            chitchat_id: me,
            cluster_id: self.cluster.clone(),
            gossip_interval: interval,
            listen_addr: self.advertise,
            seed_nodes: Vec::new(),
            failure_detector_config: FailureDetectorConfig::new(
                phi,
                window,
                max_interval,
                initial_interval,
                forget_dead,
            ),
            marked_for_deletion_grace_period: TOMBSTONE_RETENTION,
            catchup_callback: None,
            extra_liveness_predicate: None,
        }
    }
}

/// The runtime's clock as the `Instant`s that the clock-free state machines take. It stops while
/// the machine is suspended, and tests can pause it.
#[derive(Debug, Clone, Copy)]
pub(super) struct GossipClock {
    origin: tokio::time::Instant,
    at_origin: Instant,
}

impl GossipClock {
    pub fn start() -> Self {
        Self {
            origin: clock::runtime(),
            at_origin: clock::monotonic(),
        }
    }

    pub fn now(&self) -> Instant {
        self.at_origin
            .saturating_add(clock::runtime().saturating_duration_since(self.origin))
    }
}
