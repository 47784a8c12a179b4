//! Assembles the actor runtime, in the two phases of a node's start: `new` and `serve_peers` run
//! before the node accepts links from other nodes, and `start` after that.

use std::sync::Arc;
use std::time::Duration;

use callboard_actors_core::fence::SessionConfig;
use callboard_app::AppChannel;
use callboard_base::clock::OwnClock;
use callboard_base::shares::PermitShares;
use callboard_network::block_context::BlockContext;
use callboard_network::gossip::GossipHandle;
use callboard_network::known_cluster::ClusterUpdates;
use callboard_network::peer::PeerHandlers;
use callboard_network::queries::NodeQueryClient;
use callboard_os::discovery::LocalNodes;
use callboard_os::disk_space::DiskMonitor;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};

use crate::actor_gossip::ActorGossip;
use crate::host::service::HostService;
use crate::host::sessions::HostSessions;
use crate::host::{ActorHost, HostLimits, LeftoverActors};
use crate::known_partitions::KnownPartitions;
use crate::owner::host_client::HostClient;
use crate::owner::{OwnerContext, StoreHandover};
use crate::partition_owners::PartitionOwners;
use crate::runtime::Actors;

/// What the actor runtime needs besides the [`BlockContext`].
pub struct ActorSetup {
    /// The channel to the app that hosts actors.
    pub app: AppChannel,
    /// What an earlier process of this node may have left in that app.
    pub left_actors: LeftoverActors,
    /// The state of the partitions, from the process that has just closed this store.
    pub handover: StoreHandover,
    /// Says whether the disks of a partition's replicas are nearly full.
    pub disk: DiskMonitor,
    /// Says whether this node's wall clock agrees with the others.
    pub clock: OwnClock,
    /// How far the wall clocks of two nodes may differ.
    pub max_clock_offset: Duration,
    /// How long a host's lease lasts.
    pub host_lease: Duration,
    /// The directory of this machine's nodes, or `None` with `--standalone`.
    pub neighbours: Option<LocalNodes>,
}

/// The actor runtime of a node that does not accept links yet.
pub struct StartingActors {
    service: HostService,
    gossip: ActorGossip,
}

impl StartingActors {
    /// Starts the host, the owners of this node's partitions, and the sessions of the host.
    pub fn new(context: &BlockContext, owners: &PartitionOwners, mut setup: ActorSetup) -> Self {
        let neighbours = setup.neighbours.take();
        let owner_context = start_host(context, owners, setup);
        let session = owner_context.session;
        let hosts = owner_context.hosts.clone();
        let actors = Actors::start(context, owner_context, owners, neighbours);

        let owner_nodes = watch::Sender::new(Arc::default());
        let sessions = HostSessions::start(
            hosts.local().clone(),
            context.links.clone(),
            session,
            owner_nodes.subscribe(),
            &context.tasks,
        );

        Self {
            service: HostService {
                host: hosts.local().clone(),
                sessions,
                cluster: context.cluster,
            },
            gossip: ActorGossip {
                node: context.node,
                is_enrolled: context.config.enrolled_role().is_some(),
                actors,
                hosts,
                owner_nodes,
                tasks: context.tasks.clone(),
            },
        }
    }

    /// Returns the handle of the runtime, which other blocks need for their own start.
    pub fn handle(&self) -> Actors {
        self.gossip.actors.clone()
    }

    /// Adds the handlers for requests to this node's owners and to its host.
    pub fn serve_peers(&self, handlers: PeerHandlers) -> PeerHandlers {
        let ActorGossip { actors, hosts, .. } = &self.gossip;
        actors.serve_peers(handlers, self.service.clone(), hosts.clone())
    }

    /// Starts to watch for deadlocks, and to exchange owners and hosts with the other nodes.
    pub fn start(self, gossip: &GossipHandle, queries: &NodeQueryClient, updates: ClusterUpdates) {
        self.gossip.actors.watch_calls(queries.clone());
        self.gossip.actors.send_timer_notices(queries.clone());
        self.gossip.start(gossip.clone(), updates);
    }
}

/// Starts the host, and returns the context through which this node's owners share it.
fn start_host(context: &BlockContext, owners: &PartitionOwners, setup: ActorSetup) -> OwnerContext {
    let BlockContext { node, cluster, .. } = *context;
    let BlockContext { config, tasks, .. } = context;
    let limits = Arc::new(config.limits.clone());
    let host_limits = HostLimits {
        timers: limits.timers,
        timer_bytes: usize::try_from(config.http.body_memory / 4).unwrap_or(usize::MAX),
        turn: limits.turn,
        orphan_timeout: limits.orphan_timeout,
    };
    let host = ActorHost::start(
        setup.app,
        setup.left_actors,
        node,
        host_limits,
        tasks.clone(),
    );

    OwnerContext {
        cluster,
        node,
        recovery_generation: context.recovery_generation,
        max_clock_offset: setup.max_clock_offset,
        clock: setup.clock,
        session: SessionConfig {
            host_lease: setup.host_lease,
            ..SessionConfig::default()
        },
        meta: context.groups.meta(),
        partitions: KnownPartitions::new(context.meta.state().partition_map()),
        hosts: HostClient::new(
            node,
            cluster,
            &config.namespace,
            host,
            context.links.clone(),
            context.groups.meta(),
            setup.handover.types,
        ),
        handovers: Arc::new(Mutex::new(setup.handover.partitions)),
        handed_turns: owners.handed_turns().clone(),
        deactivations: Arc::new(PermitShares::new(limits.deactivations)),
        reminder_turns: Arc::new(PermitShares::new(limits.reminder_turns)),
        reminder_shares: Arc::default(),
        late_reminder_turns: Arc::new(Semaphore::new(limits.late_reminder_turns)),
        limits,
        reads: config.reads,
        missed_firings: config.missed_firings.as_str().into(),
        disk: setup.disk,
        tasks: tasks.clone(),
    }
}
