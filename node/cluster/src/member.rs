//! The third phase of a node's start: the running member of its cluster, with its actors, its gossip and its placement.
//!
//! From here on the node serves other nodes, and they rely on it. The node beside an app adds the APIs for callers
//! (`boot`); the node of the store that a machine's nodes share has neither app nor APIs (`shared_store`).

use std::sync::{Arc, Weak};
use std::time::Duration;

use anyhow::Context;
use callboard_actors::Actors;
use callboard_actors::host::service::HostService;
use callboard_actors::host::sessions::HostSessions;
use callboard_actors::host::{ActorHost, HostLimits, LeftActors};
use callboard_actors::owner::host_client::HostClient;
use callboard_actors::owner::{OwnerContext, OwnerServices, StoreHandover};
use callboard_app::{AppChannel, ChannelLimits};
use callboard_base::clock::{self, OwnClock};
use callboard_base::shares::PermitShares;
use callboard_base::sockets::{BoundTcp, BoundUdp};
use callboard_base::tasks::TaskKind;
use callboard_config::NodeLimits;
use callboard_engine::Instant;
use callboard_engine::actor::fence::SessionConfig;
use callboard_engine::cluster::view::{NodePresence, ViewRole};
use callboard_invoke::ServiceInvoker;
use callboard_invoke::headers::CallerMachine;
use callboard_invoke::identity::INGRESS_APP;
use callboard_invoke::remote::{AppService, RemoteApps};
use callboard_invoke::services::ServiceDirectory;
use callboard_machine::meta::{NodeRecord, StoredRole};
use callboard_network::gossip::{AnnouncedPhase, ClusterKeys, GossipHandle, MembershipConfig};
use callboard_network::peer::PeerHandlers;
use callboard_network::questions::{NodeQuestions, QuestionHandlers};
use callboard_os::disk_room::DiskRoom;
use callboard_os::listeners::PeerListeners;
use callboard_pubsub_server::broker::Broker;
use callboard_pubsub_server::subscriber::Subscriber;
use callboard_registry_core::cluster::EngineCluster;
use callboard_registry_core::{RegistrySettings, SidecarCaller};
use callboard_registry_server::{RegistryContext, ServiceRegistry};
use callboard_storage::StateDb;
use callboard_telemetry::metrics::calls::AppCalls;
use callboard_types::NodeId;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::CancellationToken;

use crate::address::AdvertisedAddress;
use crate::capture::{self, ClusterSource};
use crate::continuous_backup::{self, ContinuousBackup};
use crate::damaged_data::DataCheck;
use crate::departure::{self, NodeDeparture, RemainingData};
use crate::disk_upkeep::DiskUpkeep;
use crate::gossip_sync::{self, GossipSync};
use crate::group_claims::GroupClaims;
use crate::joined_node::JoinedNode;
use crate::local_node::ProcessContext;
use crate::meta_records::{HOST_LEASE_MS, MAX_CLOCK_OFFSET_MS, node_record};
use crate::operators::OperatorTokens;
use crate::placement::{self, GroupLeadership};
use crate::recovery::{self, RecoveryCoordinator, RecoveryLosses, RecoveryParticipant};
use crate::registration::register;
use crate::reports::{OwnReporter, ReportClient};
use crate::shared_folder::SHARED_STORE;
use crate::short_disks::ShortDiskWatch;
use crate::status::{
    ClusterProblem, ClusterSummary, ClusterSurvey, ClusterSurveyor, GroupMoves, OwnProblemWatch, PastEventFile,
    ProblemsFirstSeen,
};
use crate::subscribers::{self, PublishedOffers, SubscriberSync};
use crate::{clocks, handlers, key_rotation, keyring, known_routes, second_cluster, statistics, type_claims};

/// What a node publishes by gossip has reached the others by then.
const HEARD_WITHIN: Duration = Duration::from_millis(250);
/// How often a node that stops looks whether a turn still runs in its partitions.
const LOOK_FOR_TURNS: Duration = Duration::from_millis(50);
/// How often the node looks whether its entry on this machine is still there.
const LOOK_FOR_ENTRY: Duration = Duration::from_secs(10);

/// A node that is part of its cluster, until its tasks are stopped. Clones share it.
#[derive(Clone)]
pub struct ClusterMember {
    /// What the earlier phases have opened: the store, the links and the meta group.
    pub joined: Arc<JoinedNode>,
    /// The connection to the node's app. A node without an app has one, too.
    pub app: AppChannel,
    /// Takes actor calls, and brings them to their owners.
    pub actors: Actors,
    /// Publishes events, and delivers those of the partitions that this node owns.
    pub broker: Broker,
    /// The subscriptions of the node's app to topics.
    pub subscriber: Subscriber,
    /// This node's part of the service registry.
    pub registry: Arc<ServiceRegistry>,
    /// What this node publishes, and its view of the others.
    pub gossip: GossipHandle,
    /// Whether this node's wall clock agrees with the others'.
    pub clock: OwnClock,
    /// The groups that are on their way to other nodes.
    pub moves: GroupMoves,
    /// The tokens that the cluster API asks for.
    pub operator_tokens: Arc<OperatorTokens>,
    /// Asks all nodes what they have in memory.
    pub questions: NodeQuestions,
    /// `None`: the node has no `--backup-to`.
    pub backup: Option<ContinuousBackup>,
    /// Reads the whole cluster for a backup.
    pub backup_source: ClusterSource,
    leadership: GroupLeadership,
    departure: NodeDeparture,
    surveyor: ClusterSurveyor,
    recovery: RecoveryCoordinator,
    data_check: DataCheck,
}

impl ClusterMember {
    /// Serves the other nodes, gossips, and follows the placement table, until the node's tasks stop.
    ///
    /// `handover`: the state of the partitions, from the process that has just closed this store.
    /// `handlers`: the requests of other nodes that crates above this one answer.
    ///
    /// # Errors
    ///
    /// A part of the node cannot be started. The store is closed then.
    pub async fn start(joined: JoinedNode, handover: StoreHandover, handlers: PeerHandlers) -> anyhow::Result<Self> {
        let (store, process) = (joined.local.store.clone(), joined.local.process.clone());
        let unclaimed = second_cluster::refuse_if_still_claimed(&joined).await;
        match unclaimed.and_then(|()| Self::start_parts(joined, handover, handlers)) {
            Ok(member) => Ok(member),
            Err(error) => {
                // Otherwise the store would stay open, and its directory could not be opened again.
                process.nodes.remove(store.node);
                store.owners.clear();
                store.groups.shutdown().await;
                Err(error)
            }
        }
    }

    fn start_parts(mut joined: JoinedNode, handover: StoreHandover, handlers: PeerHandlers) -> anyhow::Result<Self> {
        let listeners = std::mem::take(&mut joined.local.listeners);
        let backup = joined.local.config.backup.as_ref().map(ContinuousBackup::open).transpose()?;
        backup.as_ref().map(ContinuousBackup::prepare_folder).transpose().context("--backup-to")?;
        let left = joined.local.left.take().context("the node was started before")?;
        let left = left.context("read the list of opened actors")?;
        // A name may stand for another address by now: the node may have waited long for its cluster.
        joined.address = AdvertisedAddress::of(&joined.local.config, &listeners);
        let bootstrap_handlers = joined.bootstrap_handlers.take();
        let joined = Arc::new(joined);

        let app = start_app(&joined);
        app.grant_types(type_claims::first_grants(&joined));
        let stores = joined.groups().clone();
        let disk = DiskRoom::watch(joined.local.dir.clone(), move |plan| stores.compaction_debt(plan), joined.tasks());
        let context = owner_context(&joined, start_host(&joined, app.clone(), left), handover, disk.clone())?;
        let (hosts, clock, session) = (context.hosts.clone(), context.clock.clone(), context.session);
        let actors = Actors::start(
            &joined.local.config,
            context,
            joined.groups(),
            joined.owners(),
            joined.meta.clone(),
            joined.links.clone(),
            joined.neighbours.clone(),
        );

        let participant = RecoveryParticipant::new(&joined.local.dir, joined.local.process.shutdown.clone());
        let owner_nodes = watch::Sender::new(Arc::default());
        let sessions = HostSessions::start(
            hosts.local().clone(),
            joined.links.clone(),
            session,
            owner_nodes.subscribe(),
            joined.tasks(),
        );
        let host = HostService { host: hosts.local().clone(), sessions, cluster: joined.cluster()? };
        let handlers =
            handlers::serve_actors(handlers::serve_groups(handlers, &joined), host, hosts.clone(), actors.clone());
        let reporter = OwnReporter {
            groups: joined.groups().clone(),
            owners: joined.owners().clone(),
            peers: joined.local.peers.clone(),
            process: joined.local.process.nodes.clone(),
            problems: joined.tasks().problems().clone(),
            gossip: Arc::default(),
        };
        let handlers = participant.serve(handlers.serve(&reporter, handlers::answer_report));
        let registry = ServiceRegistry::start(registry_context(&joined, disk.clone()), registry_settings(&joined)?);
        let handlers = capture::serve(registry.answer_peers(handlers), joined.groups());
        let broker = Broker::start(joined.node(), actors.clone(), joined.links.clone(), joined.tasks().clone());
        let handlers = broker.answer_peers(handlers);
        let published = PublishedOffers::new(Vec::new());
        let answered = subscribers::answer(QuestionHandlers::default(), &published);
        let answered = crate::configuration_stores::answer(answered, &joined);
        let answered = crate::disk_usage::answer(answered, &joined);
        let answered = continuous_backup::answer(answered, backup.clone());
        let answered = statistics::answer(answered, app.stats());
        let first_seen = ProblemsFirstSeen::default();
        let answered = first_seen.answer(answered);
        let answered = actors.answer_live_calls(answered);
        let handlers = answered.serve(handlers, holder_of_store(&joined));
        let PeerListeners { links, gossip, .. } = listeners;
        let record = node_record(&joined.local.config, joined.groups(), joined.node(), joined.address.peer.clone());
        let operator_tokens = OperatorTokens::start(joined.clone(), &record)?;
        accept_links(&joined, links, handlers, bootstrap_handlers)?;

        let gossip = start_gossip(&joined, &record, gossip)?;
        let (view, moves) = (gossip.view(), GroupMoves::default());
        let reports = ReportClient::new(joined.links.clone(), view.clone());
        let questions = NodeQuestions::new(joined.node(), joined.links.clone(), joined.meta.clone(), view.clone());
        let leadership = GroupLeadership::new(joined.clone(), view.clone());
        reporter.gossip.get_or_init(|| gossip.clone());
        let surveyor = ClusterSurveyor::new(joined.clone(), view, reports.clone(), reporter, moves.clone(), first_seen);
        let resources = joined.local.process.resources.clone();
        let subscriber =
            Subscriber::start(&joined.local.config, app.clone(), actors.clone(), resources, joined.tasks());
        let member = Self {
            broker,
            subscriber,
            departure: NodeDeparture::new(joined.clone(), surveyor.clone(), leadership.clone()),
            recovery: recovery_coordinator(&joined, &gossip, reports.clone(), participant),
            data_check: data_check(&joined, &gossip, reports.clone()),
            backup_source: ClusterSource::new(&joined, gossip.view()),
            surveyor,
            joined: joined.clone(),
            gossip: gossip.clone(),
            actors: actors.clone(),
            leadership: leadership.clone(),
            app,
            registry,
            clock,
            moves,
            operator_tokens,
            questions,
            backup,
        };
        let subscriptions = SubscriberSync {
            joined: joined.clone(),
            gossip: gossip.clone(),
            questions: member.questions.clone(),
            broker: member.broker.clone(),
            subscriber: member.subscriber.clone(),
            claims: GroupClaims {
                joined: joined.clone(),
                names: member.registry.names().clone(),
                broker: member.broker.clone(),
            },
            published,
        };
        subscriptions.start();
        member.spawn_tasks(record);
        GossipSync::new(joined.clone(), gossip.clone(), actors, hosts, owner_nodes).start();
        DiskUpkeep { joined: joined.clone(), disk: disk.clone() }.start();
        ShortDiskWatch { joined, gossip, leadership, disk }.start();
        Ok(member)
    }

    /// Starts the tasks that follow the cluster's state.
    fn spawn_tasks(&self, record: NodeRecord) {
        let (joined, local, tasks) = (&self.joined, &self.joined.local, self.joined.tasks());
        placement::start(joined, record.node_start, self.gossip.view(), self.leadership.clone());
        tasks.spawn(
            TaskKind::Service,
            "clocks",
            clocks::follow(self.clock.clone(), joined.clone(), self.leadership.clone()),
        );
        self.actors.watch_calls(self.questions.clone());
        tasks.spawn(TaskKind::Service, "meta-follow", joined.meta.clone().follow(tasks.clone()));
        let generation = recovery::follow_generation(
            self.recovery.participant.clone(),
            joined.groups().clone(),
            joined.meta.clone(),
            local.peers.clone(),
            tasks.clone(),
        );
        tasks.spawn(TaskKind::Service, "generation", generation);
        tasks.spawn(TaskKind::Service, "moves", self.moves.clone().follow(joined.meta.watch(), tasks.clone()));
        tasks.spawn(TaskKind::Service, "health", self.surveyor.clone().follow_health());
        let past_events = PastEventFile::restore(&local.dir, tasks.problems());
        tasks.spawn(TaskKind::Service, "past-events", past_events.follow(tasks.clone()));
        let problems = OwnProblemWatch {
            joined: joined.clone(),
            gossip: self.gossip.clone(),
            broker: self.broker.clone(),
            backup: self.backup.clone(),
        };
        tasks.spawn(TaskKind::Service, "problems", problems.run());
        let notices = statistics::announce(self.app.stats().clone(), self.questions.clone(), joined.clone());
        tasks.spawn(TaskKind::Service, "kept-traces", notices);
        tasks.spawn(TaskKind::Service, "check-data", self.data_check.clone().run(tasks.clone()));
        if let Some(secured) = local.peers.secured() {
            let (keyring, peers, scope) = (local.keyring.clone(), local.peers.clone(), second_cluster::scope(joined));
            let keys = keyring.follow(secured, joined.meta.clone(), peers, scope, tasks.clone());
            tasks.spawn(TaskKind::Service, "keys", keys);
        }
        if second_cluster::is_watched(joined) {
            tasks.spawn(TaskKind::Service, "second-cluster", second_cluster::watch(joined.clone()));
        }
        tasks.spawn(TaskKind::Service, "operator-tokens", self.operator_tokens.clone().follow());
        let claims = type_claims::follow(joined.clone(), self.registry.names().clone(), self.app.clone());
        tasks.spawn(TaskKind::Service, "type-claims", claims);
        tasks.spawn(TaskKind::Service, "protocol", crate::upgrade::follow(joined.clone()));
        let restores = crate::restore_watch::follow(
            self.registry.clone(),
            joined.groups().clone(),
            self.actors.clone(),
            tasks.clone(),
        );
        tasks.spawn(TaskKind::Service, "restore", restores);
        if let Some(backup) = self.backup.clone() {
            let duty = backup.run(joined.clone(), self.questions.clone(), self.backup_source.clone());
            tasks.spawn(TaskKind::Service, "backup", duty);
        }
        tasks.spawn(TaskKind::Service, "entry", keep_entry(joined.clone()));
        let finish = recovery::finish(local.marks.clone(), local.store.clone(), joined.meta.clone(), tasks.clone());
        tasks.spawn(TaskKind::Work, "recovery", finish);
        tasks.spawn(TaskKind::Work, "register", register(joined.clone(), record, self.departure.clone()));
    }

    /// Lets this node invoke the apps of other nodes, and lets them invoke this node's app.
    ///
    /// # Errors
    ///
    /// As [`JoinedNode::cluster`].
    pub fn serve_invocations(&self, invoker: &ServiceInvoker) -> anyhow::Result<()> {
        let (joined, peers) = (&self.joined, &self.joined.local.peers);
        let machine =
            CallerMachine::new(joined.address.gossip.ip(), &rustix::system::uname().nodename().to_string_lossy());
        let (node, cluster) = (joined.node(), joined.cluster()?);
        invoker.connect(RemoteApps::new(node, machine, cluster, self.gossip.view(), peers, joined.tasks()));
        let config = &joined.local.config;
        let directory_of = |caller: &str| {
            ServiceDirectory::new(self.registry.clone(), config.registry.scope.clone(), caller.to_owned())
        };
        invoker.connect_services([&*config.app_id, INGRESS_APP].map(directory_of));
        let limit = config.http.max_body;
        peers.serve_requests(Arc::new(AppService { invoker: invoker.clone(), limit }));
        Ok(())
    }

    /// Asks all registered nodes for their reports. It waits up to 1.5 seconds for each answer.
    pub async fn survey(&self) -> ClusterSurvey {
        self.surveyor.survey().await
    }

    /// All that is wrong in the cluster by this survey, the worst first. Each problem has its beginning.
    pub async fn problems(&self, survey: &ClusterSurvey) -> Vec<ClusterProblem> {
        ClusterSurveyor::problems(survey, &self.questions).await
    }

    /// The problems of the survey of [`Self::recent_summary`].
    pub fn recent_problems(&self) -> Option<Vec<ClusterProblem>> {
        self.surveyor.recent_problems()
    }

    /// The summary of a survey that is a few seconds old. `None`: the node holds no replicas, or has just started.
    pub fn recent_summary(&self) -> Option<ClusterSummary> {
        self.surveyor.recent_summary()
    }

    /// Waits about `limit` until the copies on this node count. If they do not, this returns the reason.
    pub async fn why_unready(&self, limit: Duration) -> Option<&'static str> {
        self.surveyor.why_unready(limit).await
    }

    /// Gives the cluster new keys and a new join token, and returns their version. The last keys stay valid until the next change.
    ///
    /// # Errors
    ///
    /// The links are not encrypted, a node lacks the current keys, or the meta group does not commit the change. After
    /// [`keyring::Error::Late`] the keys are changed.
    pub async fn change_keys(&self) -> Result<u64, keyring::Error> {
        key_rotation::change_keys(&self.joined, &self.surveyor).await
    }

    /// What a recovery would give up at this moment. This changes nothing.
    ///
    /// # Errors
    ///
    /// No recovery is needed or possible, or a node that is up does not answer.
    pub async fn losses(&self) -> Result<RecoveryLosses, recovery::Error> {
        self.recovery.losses().await
    }

    /// Has all nodes that are left continue without the lost ones. All of them start again, this node included.
    ///
    /// # Errors
    ///
    /// As [`Self::losses`]. Or another recovery is under way, or a node cannot write this one down.
    pub async fn recover(&self) -> Result<RecoveryLosses, recovery::Error> {
        self.recovery.recover().await
    }

    /// Marks the node as leaving, and begins to hand over what it leads. Repeating it is harmless.
    ///
    /// # Errors
    ///
    /// No other node can take the data, this one is not registered yet, or the meta group does not commit the mark.
    pub async fn begin_drain(&self) -> Result<(), departure::Error> {
        self.departure.begin_drain().await
    }

    /// Marks another storage node as leaving, so that the planner moves its replicas.
    ///
    /// # Errors
    ///
    /// As [`Self::begin_drain`].
    pub async fn begin_drain_of(&self, node: NodeId) -> Result<(), departure::Error> {
        self.departure.begin_drain_of(node).await
    }

    /// Drains, removes the node from the registry, and cancels `stop`. This goes on when the caller no longer waits.
    ///
    /// # Errors
    ///
    /// As [`Self::begin_drain`].
    pub async fn begin_leave(&self, stop: CancellationToken) -> Result<(), departure::Error> {
        self.departure.begin_leave(stop).await
    }

    /// Has other nodes take the place of the dead `node`, and removes it from the registry. Returns what is left after
    /// `timeout` at most. Repeating it is harmless.
    ///
    /// # Errors
    ///
    /// The node runs or is not registered, a group has lost its majority, or the meta group does not commit the change.
    pub async fn remove(&self, node: NodeId, timeout: Duration) -> Result<RemainingData, departure::Error> {
        self.departure.remove(node, timeout).await
    }

    /// Waits until a drain or a leave is complete, `timeout` at most. Returns what is left then.
    pub async fn drained(&self, timeout: Duration) -> RemainingData {
        self.departure.drained(timeout).await
    }

    /// What other nodes would have to take from this one at this moment.
    pub fn holding(&self) -> RemainingData {
        self.departure.holding()
    }

    /// Removes a gateway that stops from the registry, within `limit`. A storage node stays registered.
    pub async fn unregister(&self, limit: Duration) {
        self.departure.unregister(limit).await;
    }

    /// Tells the other nodes that this one stops, and hands over what it owns, within `limit`. Only partitions with running
    /// turns may take longer: they move when these have ended, or at `turns_by`.
    pub async fn hand_over(&self, limit: Duration, turns_by: Instant) {
        self.gossip.publish(|me| me.phase = AnnouncedPhase::Draining);
        if !self.is_alone() {
            // Until a node knows this, it hands partitions back to this one, and leaves its activations here.
            tokio::time::sleep(HEARD_WITHIN.min(limit / 4)).await;
        }
        tokio::select! {
            biased;
            () = self.leadership.stop(turns_by) => {}
            () = self.hand_over_time(limit, turns_by) => {}
        }
        self.data_check.request_reset_if_needed().await;
    }

    /// Resolves after `limit`, but not before the last partition with a running turn has had the time to move.
    async fn hand_over_time(&self, limit: Duration, turns_by: Instant) {
        let mut end = clock::monotonic().saturating_add(limit);
        while clock::monotonic() < end {
            tokio::time::sleep(LOOK_FOR_TURNS).await;
            if self.actors.owners().serving().iter().any(|state| state.is_busy()) {
                end = end.max(clock::monotonic().min(turns_by).saturating_add(limit / 4));
            }
        }
    }

    /// Whether another node that stores data is up. It can take over from this one.
    pub(crate) fn has_other_storage_nodes(&self) -> bool {
        let (state, view, me) = (self.joined.meta.state(), self.gossip.view().borrow().clone(), self.joined.node());
        state.nodes.iter().any(|(node, record)| *node != me && record.role == StoredRole::Storage && view.is_up(*node))
    }

    fn is_alone(&self) -> bool {
        let (view, me) = (self.gossip.view(), self.joined.node());
        let view = view.borrow();
        !view.nodes().any(|report| report.node != me && report.presence == NodePresence::Up)
    }

    /// Stops the groups, after the tasks have ended. The store is closed when the returned reference is dead.
    pub(crate) async fn close(self) -> Weak<dyn StateDb> {
        let store = self.joined.local.store.clone();
        store.owners.clear();
        self.joined.local.unregister();
        drop(self);
        store.groups.shutdown().await;
        store.state
    }
}

async fn keep_entry(joined: Arc<JoinedNode>) {
    loop {
        tokio::select! {
            biased;
            () = joined.tasks().stopping() => return,
            () = tokio::time::sleep(LOOK_FOR_ENTRY) => joined.local.restore_entry(),
        }
    }
}

/// Names the other node of this process, if this node is the shared store.
fn holder_of_store(joined: &JoinedNode) -> impl Fn() -> Option<NodeId> + Send + Sync + use<> {
    let (nodes, node) = (joined.local.process.nodes.clone(), joined.node());
    let is_store = joined.local.config.node_name == SHARED_STORE;
    move || nodes.neighbour_of(node).filter(|_| is_store).map(|other| other.node)
}

fn start_app(joined: &JoinedNode) -> AppChannel {
    let config = &joined.local.config;
    let limits = ChannelLimits::of(config);
    let (token, counted) = (config.app_token.clone(), AppCalls::new(&config.metrics));
    let app = AppChannel::start(config.app.clone(), &config.app_id, token, joined.tasks(), limits, counted)
        .with_commit_at_turn_end(config.commit_at_turn_end.clone())
        .with_pipeline_of(joined.local.process.resources.clone());
    if config.app.as_ref().is_some_and(|app| app.read_subscriptions && !app.protocol.is_grpc()) {
        let dir = joined.local.process.app_dir.as_ref().unwrap_or(&joined.local.dir);
        known_routes::keep(app.callback_routes(), &config.app_id, dir, joined.tasks());
    }
    app
}

fn start_host(joined: &JoinedNode, app: AppChannel, left: LeftActors) -> ActorHost {
    let NodeLimits { timers, turn, orphan_timeout, .. } = joined.local.config.limits;
    ActorHost::start(app, left, joined.node(), HostLimits { timers, turn, orphan_timeout }, joined.tasks().clone())
}

/// What the owners of this node's partitions share.
fn owner_context(
    joined: &JoinedNode,
    host: ActorHost,
    handover: StoreHandover,
    disk: DiskRoom,
) -> anyhow::Result<OwnerContext> {
    let (config, cluster, node) = (&joined.local.config, joined.cluster()?, joined.node());
    let meta = joined.groups().meta().state();
    let offset = meta.settings.as_ref().map_or(MAX_CLOCK_OFFSET_MS, |settings| settings.max_clock_offset_ms);
    let host_lease = meta.settings.as_ref().map_or(HOST_LEASE_MS, |settings| settings.host_lease_ms);
    let (links, limits) = (joined.links.clone(), Arc::new(config.limits.clone()));
    Ok(OwnerContext {
        cluster,
        node,
        recovery_generation: joined.local.peers.identity().recovery_generation,
        max_clock_offset: Duration::from_millis(offset),
        clock: OwnClock::default(),
        session: SessionConfig { host_lease: Duration::from_millis(host_lease), ..SessionConfig::default() },
        hosts: HostClient::new(node, cluster, &config.namespace, host, links, joined.groups().meta(), handover.types),
        handovers: Arc::new(Mutex::new(handover.partitions)),
        deactivations: Arc::new(PermitShares::new(limits.deactivations)),
        reminder_turns: Arc::new(PermitShares::new(limits.reminder_turns)),
        reminder_shares: Arc::default(),
        services: OwnerServices::default(),
        late_reminder_turns: Arc::new(Semaphore::new(limits.late_reminder_turns)),
        limits,
        reads: config.reads,
        missed_firings: config.missed_firings.as_str().into(),
        disk,
        tasks: joined.tasks().clone(),
    })
}

fn recovery_coordinator(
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

fn data_check(joined: &JoinedNode, gossip: &GossipHandle, reports: ReportClient) -> DataCheck {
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

fn registry_context(joined: &JoinedNode, disk: DiskRoom) -> RegistryContext {
    let ProcessContext { shutdown, tasks, .. } = joined.local.process.clone();
    RegistryContext {
        node: joined.node(),
        recovery_generation: joined.local.peers.identity().recovery_generation,
        groups: joined.groups().clone(),
        meta: joined.meta.clone(),
        links: joined.links.clone(),
        tasks,
        stops: shutdown.graceful,
        accounts: joined.local.config.registry.accounts.clone(),
        disk,
        proxies: joined.local.config.registry.proxies,
        calls_instances: joined.local.config.registry.calls_instances,
        is_configuration_open: joined.local.config.registry.is_configuration_open,
        app: SidecarCaller {
            namespace: joined.local.config.namespace.clone(),
            app_id: joined.local.config.app_id.clone(),
        },
        wants_name_owners: joined.local.config.wants_name_owners,
    }
}

fn registry_settings(joined: &JoinedNode) -> anyhow::Result<RegistrySettings> {
    let generation = joined.local.peers.identity().recovery_generation;
    let registry = &joined.local.config.registry;
    Ok(RegistrySettings {
        quotas: registry.quotas.clone(),
        schemas_editable: registry.schemas_editable,
        methods_double_encoded: registry.methods_double_encoded,
        shared_services: registry.shared_services.clone(),
        instance_properties: registry.instance_properties.clone(),
        history: format!("{}-{generation}", joined.cluster()?),
        recovery_generation: generation,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        // Until the node has seen the others.
        cluster: EngineCluster { writable: false, ..EngineCluster::default() },
        ..RegistrySettings::default()
    })
}

/// Answers the requests of other nodes from here on, those of this process among them.
fn accept_links(
    joined: &JoinedNode,
    listeners: Vec<BoundTcp>,
    handlers: PeerHandlers,
    bootstrap: Option<PeerHandlers>,
) -> anyhow::Result<()> {
    let (peers, process) = (&joined.local.peers, &joined.local.process);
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

fn start_gossip(joined: &JoinedNode, record: &NodeRecord, sockets: Vec<BoundUdp>) -> anyhow::Result<GossipHandle> {
    let (config, node, state) = (&joined.local.config, joined.node(), joined.meta.state());
    let role = match record.role {
        StoredRole::Gateway => ViewRole::Gateway,
        StoredRole::Storage => ViewRole::Storage,
    };
    let me = gossip_sync::announcement(config, joined.cluster()?, role, &joined.address.peer);
    let others = state.nodes.iter().filter(|(other, _)| **other != node).map(|(_, record)| record.address.clone());
    let seeds = others.filter(|address| !address.is_empty()).chain(config.join.iter().cloned()).collect();
    let start = u64::try_from(clock::wall().as_micros()).unwrap_or(1);
    let keys = match joined.local.peers.secured() {
        Some(_) => joined.local.keyring.gossip(joined.cluster()?, state.keys.as_ref()),
        None => ClusterKeys::of_cluster(joined.cluster()?),
    };
    let mut settings = MembershipConfig::new(&config.cluster, keys, node, start, joined.address.gossip);
    settings.foreign = joined.local.peers.foreign_contacts().clone();
    settings.links = Some(joined.local.peers.reach());
    Ok(GossipHandle::start(settings, sockets, me, seeds, joined.tasks())?)
}
