//! The fixture for tests of the owner: a partition with a real log in memory, and an app behind a
//! real socket that responds when the test tells it to.

use std::collections::HashMap;
use std::fmt::Debug;
use std::path::Path;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use callboard_actors_core::due::ReminderFiring;
use callboard_actors_core::fence::{FenceLimits, SessionConfig};
use callboard_actors_core::hosts::HostSelector;
use callboard_actors_core::mailbox::RequestKind;
use callboard_app::call::AppCall;
use callboard_app::metrics::AppCalls;
use callboard_app::{AppChannel, ChannelLimits};
use callboard_base::clock::{self, OwnClock};
use callboard_base::shares::PermitShares;
use callboard_base::tasks::Tasks;
use callboard_cluster_core::placement::DrainCause;
use callboard_config::{AppConfig, HealthCheck, NodeLimits, ReadMode};
use callboard_dapr::actor_config::ActorTypeConfig;
use callboard_machine::meta::{ClusterSettings, NodeRecord, StoredRole};
use callboard_machine::partition::{ActorOp, PartitionEffect, StateValue};
use callboard_network::node_client::{LinkError, NodeClient};
use callboard_network::peer::Kind;
use callboard_os::app_dir::DirectoryAge;
use callboard_os::disk_space::DiskMonitor;
use callboard_raft::{ApplyObserver, Groups, GroupsConfig, NoPeers, PartitionReplica};
use callboard_storage::MemoryDisk;
use callboard_tests::app::{App, Reply};
use callboard_types::{ActorKey, ClusterId, NodeId, PartitionId};
use callboard_util::Instant;
use futures_util::future::BoxFuture;
use http::HeaderMap;
use prost::Message;
use tokio::sync::{Semaphore, mpsc, oneshot};

use super::host_client::{HostClient, HostDirectory, ReportingNodes, TypeHosts};
use super::{Error, HandedTurns, OwnerContext, OwnerServices, OwnerState, PartitionOwner};
use crate::host::{ActorHost, HostLimits, LeftoverActors};
use crate::protocol::{ActorTurn, BoxedResponse, EventMark};

pub const NODE: NodeId = NodeId(7);
/// A node that the owner may know of. It reaches it only after [`Stage::connect_other_node`].
const OTHER: NodeId = NodeId(8);
const CLUSTER: ClusterId = ClusterId(9);
const PARTITION: PartitionId = PartitionId(0);
/// How long a test waits for something that must happen.
pub const TIMEOUT: Duration = Duration::from_secs(10);
/// How long a test checks that something does not happen. If it did happen, it would take one or
/// two milliseconds.
const QUIET_PERIOD: Duration = Duration::from_millis(150);

pub type Call = Pin<Box<dyn Future<Output = Result<BoxedResponse, Error>> + Send>>;

/// A request that the app has read but not answered.
#[derive(Debug)]
pub struct PendingAppRequest {
    /// Method and path.
    pub line: String,
    response: oneshot::Sender<u16>,
}

impl PendingAppRequest {
    pub fn respond(self) {
        self.respond_with(200);
    }

    pub fn respond_with(self, status: u16) {
        // The connection may be gone.
        let _ = self.response.send(status);
    }
}

/// A partition owner under test, with its replica and its app.
pub struct Stage {
    pub memory: MemoryDisk,
    /// The state of an epoch that ends only when the test ends it.
    pub owner: Arc<OwnerState>,
    /// The owner's loop. It begins another epoch if the test runs it.
    pub partition: Arc<PartitionOwner>,
    pub context: OwnerContext,
    pub replica: PartitionReplica,
    groups: Groups,
    other_nodes: Arc<OtherNodes>,
    tasks: Tasks,
    app_requests: mpsc::UnboundedReceiver<PendingAppRequest>,
    app: App,
    directory: tempfile::TempDir,
}

struct IgnoreEffects;

impl ApplyObserver for IgnoreEffects {
    fn on_applied(&self, _partition: PartitionId, _effects: &[PartitionEffect]) {}
}

/// A request to another node that has no response yet. Dropping it makes the node unreachable.
pub struct PendingNodeRequest {
    pub kind: Kind,
    response: oneshot::Sender<Result<Bytes, LinkError>>,
}

impl PendingNodeRequest {
    pub fn respond(self, message: &impl Message) {
        // The owner may have stopped waiting.
        let _ = self.response.send(Ok(message.encode_to_vec().into()));
    }

    /// Responds like a node that has no capacity for the request.
    pub fn refuse(self) {
        let _ = self.response.send(Err(LinkError::Refused {
            text: "the node is busy".to_owned(),
            error: None,
        }));
    }
}

/// The client for other nodes. Every request fails, unless the test plays the other node.
#[derive(Default)]
struct OtherNodes {
    requests: OnceLock<mpsc::UnboundedSender<PendingNodeRequest>>,
}

impl NodeClient for OtherNodes {
    fn send(
        &self,
        to: NodeId,
        kind: Kind,
        _: Bytes,
        _: Duration,
    ) -> BoxFuture<'_, Result<Bytes, LinkError>> {
        let (response, received) = oneshot::channel();
        if let Some(requests) = self.requests.get() {
            let _ = requests.send(PendingNodeRequest { kind, response });
        }

        let unreachable = move |_| LinkError::NotSent(format!("there is no way to node {to}"));
        Box::pin(async move { received.await.map_err(unreachable)? })
    }
}

pub fn cat(id: &str) -> ActorKey {
    ActorKey::new("default", "Cat", id)
}

pub fn upsert(key: &str, value: &'static str) -> ActorOp {
    ActorOp::Upsert {
        key: key.to_owned(),
        value: Bytes::from_static(value.as_bytes()),
        expires_at: None,
    }
}

impl Stage {
    pub async fn open() -> Self {
        Self::open_with("", |config| config).await
    }

    /// Opens a stage on a node whose previous process left this activation journal.
    pub async fn open_with_journal(journal: &str) -> Self {
        Self::open_with(journal, |config| config).await
    }

    /// Opens a stage whose app handles one request at a time.
    pub async fn open_with_serial_app() -> Self {
        Self::open_with("", |config| AppConfig {
            max_concurrency: Some(1),
            ..config
        })
        .await
    }

    /// Opens a stage whose app has health checks.
    pub async fn open_with_health_checks() -> Self {
        let health = HealthCheck {
            interval: Duration::from_millis(20),
            timeout: TIMEOUT,
            threshold: 1,
            ..HealthCheck::default()
        };
        Self::open_with("", |config| AppConfig {
            health: Some(health),
            ..config
        })
        .await
    }

    /// Opens a stage whose cats commit at the end of a turn.
    pub async fn open_committing() -> Self {
        Self::build("", vec!["Cat".to_owned()], |config| config).await
    }

    async fn open_with(journal: &str, change: impl FnOnce(AppConfig) -> AppConfig) -> Self {
        Self::build(journal, Vec::new(), change).await
    }

    async fn build(
        journal: &str,
        committing: Vec<String>,
        change: impl FnOnce(AppConfig) -> AppConfig,
    ) -> Self {
        let tasks = Tasks::new();
        let memory = MemoryDisk::new();
        let directory = tempfile::tempdir().expect("a folder");
        drop(read_left_actors(directory.path()));
        std::fs::write(directory.path().join("opened"), journal).expect("writes the journal");

        let (request_sender, app_requests) = mpsc::unbounded_channel();
        let app = App::hosting(&["Cat"]).await;
        app.on("/actors/", move |call| {
            let (response, status_receiver) = oneshot::channel();
            let recorded = request_sender.send(PendingAppRequest {
                line: format!("{} {}", call.method, call.path),
                response,
            });
            async move {
                if recorded.is_err() {
                    return Reply::hang_up();
                }
                status_receiver.await.map_or_else(
                    |_| Reply::hang_up(),
                    |status| Reply::status(status).body("purr"),
                )
            }
        });

        let groups = bootstrap_groups(&memory).await;
        let other_nodes = Arc::new(OtherNodes::default());
        let context = build_context(
            change(AppConfig::new(app.port())),
            committing,
            directory.path(),
            &groups,
            other_nodes.clone(),
            &tasks,
        )
        .await;

        let replica = groups.partition(PARTITION).expect("the partition is here");
        let partition =
            PartitionOwner::new(replica.clone(), context.clone(), OwnerServices::default());
        // The loop of the owner is dropped when it serves, so only the test can end the epoch.
        tokio::select! {
            () = partition.clone().run_until_retired() => panic!("the owner stops"),
            () = partition.wait_for_epoch() => {}
        }
        let owner = partition.serving_state().expect("it owns the partition");

        Self {
            memory,
            owner,
            partition,
            context,
            replica,
            groups,
            other_nodes,
            tasks,
            app_requests,
            app,
            directory,
        }
    }

    /// Ends the epoch with a graceful handover, and returns its state.
    ///
    /// `Self::owner` is then the next epoch, which has inherited the running turns.
    pub async fn hand_over(&mut self) -> Arc<OwnerState> {
        let notice = with_timeout(self.partition.hand_over(DrainCause::OwnerMove))
            .await
            .notice;
        assert!(notice.is_some(), "the epoch ends in order");
        self.claim_again().await
    }

    /// Begins the next epoch, after the present one has ended. Returns the former one.
    pub async fn claim_again(&mut self) -> Arc<OwnerState> {
        let epoch = self.owner.epoch();
        let next_epoch = async {
            loop {
                match self.partition.serving_state() {
                    Ok(state) if state.epoch() > epoch => return state,
                    Ok(_) | Err(_) => tokio::task::yield_now().await,
                }
            }
        };

        let next = tokio::select! {
            () = self.partition.clone().run_until_retired() => panic!("the owner stops"),
            next = with_timeout(next_epoch) => next,
        };

        let former = std::mem::replace(&mut self.owner, next);
        former.end();
        former
    }

    /// Returns a call of the actor, which begins when it is first polled.
    pub fn call(&self, id: &str) -> Call {
        self.turn(id, None)
    }

    /// Returns a turn of the actor, like [`Self::call`]. With a mark, the turn handles that event.
    pub fn turn(&self, id: &str, event: Option<EventMark>) -> Call {
        let uri = format!("/actors/Cat/{id}/method/stroke")
            .parse()
            .expect("a path");
        let call = AppCall {
            uri,
            headers: HeaderMap::new(),
            body: Bytes::new(),
        };
        let mut turn = ActorTurn::new(
            RequestKind::Call,
            cat(id),
            call,
            clock::monotonic().saturating_add(TIMEOUT),
        );
        turn.event = event.map(Box::new);

        let turns = self.owner.maintenance.reminders.turns.clone();
        Box::pin(async move { turns.run(Arc::new(turn)).await })
    }

    /// Returns one attempt to fire the occurrence, which begins when it is first polled.
    pub fn fire(&self, firing: ReminderFiring) -> impl Future<Output = ()> + use<> {
        self.owner.maintenance.reminders.clone().fire(firing)
    }

    /// Polls the call until the app receives its next request, and returns that request.
    pub async fn next_app_request<T: Debug>(
        &mut self,
        call: &mut (impl Future<Output = T> + Unpin),
    ) -> PendingAppRequest {
        tokio::select! {
            biased;
            request = self.app_requests.recv() => request.expect("the app runs"),
            response = call => panic!("{response:?} without asking the app"),
            () = tokio::time::sleep(TIMEOUT) => panic!("the app is not asked"),
        }
    }

    /// Responds to all requests to the app until no turn runs, and returns them. Deactivations are
    /// turns, too.
    pub async fn respond_until_idle(&mut self) -> Vec<String> {
        let mut lines = Vec::new();
        let scheduler = self.owner.scheduler.clone();
        let responding = async {
            while scheduler.table().owner.mailboxes.running().next().is_some() {
                if let Ok(request) = self.app_requests.try_recv() {
                    lines.push(request.line.clone());
                    request.respond();
                }
                tokio::task::yield_now().await;
            }
        };

        with_timeout(responding).await;
        lines
    }

    /// Awaits the response of a call that must not reach the app.
    pub async fn complete_without_app<T>(&mut self, call: impl Future<Output = T>) -> T {
        tokio::select! {
            biased;
            request = self.app_requests.recv() => panic!("the app is asked {request:?}"),
            response = call => response,
            () = tokio::time::sleep(TIMEOUT) => panic!("no answer"),
        }
    }

    /// Polls the call for a while. In that time it must neither reach the app nor get a response.
    pub async fn assert_blocked<T: Debug>(&mut self, call: &mut (impl Future<Output = T> + Unpin)) {
        tokio::select! {
            biased;
            request = self.app_requests.recv() => panic!("the app is asked {request:?}"),
            response = call => panic!("{response:?} too early"),
            () = tokio::time::sleep(QUIET_PERIOD) => {}
        }
    }

    /// Fails the app's health checks, so that only the app of another node hosts cats. Their drain
    /// time is zero.
    pub async fn host_elsewhere(&self) {
        let hosts = &self.context.hosts;
        let config = ActorTypeConfig {
            drain_timeout: Some(Duration::ZERO),
            ..ActorTypeConfig::default()
        };
        let selector = HostSelector::new([(OTHER, 0)], 1);
        let cats = TypeHosts {
            config,
            hosts: vec![OTHER],
            committing: vec![],
            selector,
            rebalance_from: Instant::MAX,
        };
        let types = HashMap::from([(("default".into(), "Cat".into()), cats)]);
        hosts.set_directory(HostDirectory {
            types,
            reported: ReportingNodes::All,
            ..HostDirectory::default()
        });

        self.app.respond_with("/healthz", 503, "");
        hosts
            .local()
            .app()
            .wait_for(|view| view.hosted.is_none())
            .await
            .expect("the app is watched");
    }

    /// Returns the requests to the other node from here on, to which the test responds.
    pub fn connect_other_node(&self) -> mpsc::UnboundedReceiver<PendingNodeRequest> {
        let (sender, requests) = mpsc::unbounded_channel();
        let connected = self.other_nodes.requests.set(sender);
        connected.expect("the test connects once");
        requests
    }

    /// Reads the stored value without checking the owner lease.
    pub fn stored(&self, id: &str, key: &str) -> Option<StateValue> {
        self.replica
            .reader()
            .state(&cat(id), key, clock::wall())
            .expect("the store is read")
    }

    /// The content of the activation journal.
    pub fn journal(&self) -> String {
        std::fs::read_to_string(self.directory.path().join("opened")).expect("reads the journal")
    }

    pub async fn end(self) {
        let Self {
            groups,
            tasks,
            owner,
            ..
        } = self;
        drop(owner);
        tasks.join().await;
        groups.shutdown().await;
    }
}

/// Waits for a response, for [`TIMEOUT`] at most.
pub async fn with_timeout<T>(response: impl Future<Output = T>) -> T {
    tokio::time::timeout(TIMEOUT, response)
        .await
        .expect("an answer in time")
}

/// Bootstraps a single-node cluster with one partition.
async fn bootstrap_groups(memory: &MemoryDisk) -> Groups {
    let config = GroupsConfig {
        node: NODE,
        heartbeat: Duration::from_millis(150),
        election_min: Duration::from_millis(400),
        election_max: Duration::from_millis(700),
        kept_log_bytes: u64::MAX,
        transfer_rate: u64::MAX,
        flush_bytes: u64::MAX,
        flush_interval: Duration::from_secs(3_600),
        max_proposals: 64,
    };
    let settings = ClusterSettings {
        name: "default".to_owned(),
        partitions: 1,
        replicas: 1,
        target_partitions: 0,
        auto_split: true,
        hash_version: 1,
        ring_version: 1,
        host_lease_ms: 600,
        max_clock_offset_ms: 1_000,
        ephemeral: false,
    };
    let record = NodeRecord {
        name: "node".to_owned(),
        role: StoredRole::Storage,
        zone: String::new(),
        node_start: 1,
        address: String::new(),
        leaving: false,
        weight: 1,
        protocol: 0,
        operator_secret: None,
        wants_name_owners: false,
        is_storage_by_choice: false,
        gateway: None,
    };

    let groups = Groups::open(
        config,
        memory.open(),
        Arc::new(IgnoreEffects),
        Arc::new(NoPeers),
    )
    .await
    .expect("the groups open");
    groups
        .bootstrap(settings, record, clock::wall())
        .await
        .expect("the cluster forms");
    groups
}

fn read_left_actors(directory: &Path) -> LeftoverActors {
    LeftoverActors::read(
        directory,
        DirectoryAge::New,
        None,
        FenceLimits { activations: 100 },
    )
    .expect("the files are read")
}

/// Builds the owner's context, and waits until the app is reachable.
async fn build_context(
    app: AppConfig,
    committing: Vec<String>,
    directory: &Path,
    groups: &Groups,
    other_nodes: Arc<OtherNodes>,
    tasks: &Tasks,
) -> OwnerContext {
    let limits = ChannelLimits {
        head: 4_096,
        metadata: 1 << 20,
        body: 1 << 20,
        message: 1 << 20,
        response: TIMEOUT,
    };
    let channel = AppChannel::start(Some(app), "own", None, tasks, limits, AppCalls::default());
    let channel = channel.with_commit_at_turn_end(committing);

    let limits = HostLimits {
        timers: 100,
        timer_bytes: usize::MAX,
        turn: 6 * TIMEOUT,
        orphan_timeout: 6 * TIMEOUT,
    };
    let host = ActorHost::start(
        channel.clone(),
        read_left_actors(directory),
        NODE,
        limits,
        tasks.clone(),
    );

    channel
        .watch()
        .wait_for(|view| view.hosted.is_some())
        .await
        .expect("the app is reached");

    OwnerContext {
        meta: groups.meta(),
        partitions: crate::known_partitions::KnownPartitions::new(
            groups.meta().state().partition_map(),
        ),
        cluster: CLUSTER,
        node: NODE,
        recovery_generation: 0,
        max_clock_offset: Duration::from_secs(1),
        clock: OwnClock::default(),
        session: SessionConfig::default(),
        hosts: HostClient::new(
            NODE,
            CLUSTER,
            "default",
            host,
            other_nodes,
            groups.meta(),
            HashMap::new(),
        ),
        handovers: Arc::default(),
        handed_turns: HandedTurns::default(),
        limits: Arc::new(NodeLimits::default()),
        reads: ReadMode::Lease,
        missed_firings: "Cat/lap=latest,Cat/purr=none".into(),
        disk: DiskMonitor::default(),
        deactivations: Arc::new(PermitShares::new(16)),
        reminder_turns: Arc::new(PermitShares::new(16)),
        reminder_shares: Arc::default(),
        late_reminder_turns: Arc::new(Semaphore::new(16)),
        tasks: tasks.clone(),
    }
}
