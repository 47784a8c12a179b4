//! The fixture for tests of the owner: a partition with a real log in memory, and an app behind a
//! real socket that answers when the test tells it to.

use std::collections::HashMap;
use std::fmt::Debug;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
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
use callboard_os::app_dir::FolderAge;
use callboard_os::disk_room::DiskRoom;
use callboard_raft::{ApplyObserver, Groups, GroupsConfig, NoPeers, PartitionReplica};
use callboard_storage::MemoryDisk;
use callboard_tests::app::{App, Reply};
use callboard_types::{ActorKey, ClusterId, NodeId, PartitionId};
use callboard_util::Instant;
use futures_util::future::BoxFuture;
use http::{HeaderMap, Response};
use tokio::sync::{Semaphore, mpsc, oneshot};

use super::host_client::{HeardNodes, HostClient, HostDirectory, TypeHosts};
use super::{Error, HandedTurns, OwnerContext, OwnerServices, OwnerState, PartitionOwner};
use crate::host::{ActorHost, HostLimits, LeftActors};
use crate::protocol::{ActorTurn, EventMark};

pub const NODE: NodeId = NodeId(7);
/// A node that the owner may know of, but cannot reach.
const OTHER: NodeId = NodeId(8);
const CLUSTER: ClusterId = ClusterId(9);
const P: PartitionId = PartitionId(0);
/// How long a test waits for something that must happen.
pub const TIMEOUT: Duration = Duration::from_secs(10);
/// How long a test checks that something does not happen. If it did happen, it would take one or
/// two milliseconds.
const A_WHILE: Duration = Duration::from_millis(150);

pub type Call = Pin<Box<dyn Future<Output = Result<Response<Bytes>, Error>> + Send>>;

/// A request that the app has read but not answered.
#[derive(Debug)]
pub struct Asked {
    /// Method and path.
    pub line: String,
    answer: oneshot::Sender<u16>,
}

impl Asked {
    pub fn answer(self) {
        self.answer_with(200);
    }

    pub fn answer_with(self, status: u16) {
        // The connection may be gone.
        let _ = self.answer.send(status);
    }
}

pub struct Stage {
    pub memory: MemoryDisk,
    /// The state of an epoch that ends only when the test ends it.
    pub owner: Arc<OwnerState>,
    /// Begins another epoch if the test runs its loop.
    pub partition: Arc<PartitionOwner>,
    pub context: OwnerContext,
    pub replica: PartitionReplica,
    groups: Groups,
    tasks: Tasks,
    asked: mpsc::UnboundedReceiver<Asked>,
    app: App,
    folder: tempfile::TempDir,
}

struct IgnoreEffects;

impl ApplyObserver for IgnoreEffects {
    fn applied(&self, _partition: PartitionId, _effects: &[PartitionEffect]) {}
}

/// The client for other nodes. There are none, so every request fails.
struct NoOtherNodes;

impl NodeClient for NoOtherNodes {
    fn send(
        &self,
        to: NodeId,
        _: Kind,
        _: Bytes,
        _: Duration,
    ) -> BoxFuture<'_, Result<Bytes, LinkError>> {
        Box::pin(async move { Err(LinkError::NotSent(format!("there is no way to node {to}"))) })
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
    pub async fn open_after(journal: &str) -> Self {
        Self::open_with(journal, |config| config).await
    }

    /// Opens a stage whose app handles one request at a time.
    pub async fn open_narrow() -> Self {
        Self::open_with("", |config| AppConfig {
            max_concurrency: Some(1),
            ..config
        })
        .await
    }

    /// Opens a stage whose app has health checks.
    pub async fn open_checked() -> Self {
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
        let (tasks, memory) = (Tasks::new(), MemoryDisk::new());
        let folder = tempfile::tempdir().expect("a folder");
        drop(left_in(folder.path()));
        std::fs::write(folder.path().join("opened"), journal).expect("writes the journal");
        let (record, asked) = mpsc::unbounded_channel();
        let app = App::hosting(&["Cat"]).await;
        app.on("/actors/", move |call| {
            let (answer, answered) = oneshot::channel();
            let recorded = record.send(Asked {
                line: format!("{} {}", call.method, call.path),
                answer,
            });
            async move {
                if recorded.is_err() {
                    return Reply::hang_up();
                }
                answered.await.map_or_else(
                    |_| Reply::hang_up(),
                    |status| Reply::status(status).body("purr"),
                )
            }
        });
        let groups = groups(&memory).await;
        let context = context(
            change(AppConfig::new(app.port())),
            committing,
            folder.path(),
            &groups,
            &tasks,
        )
        .await;
        let replica = groups.partition(P).expect("the partition is here");
        let partition =
            PartitionOwner::new(replica.clone(), context.clone(), OwnerServices::default());
        // The loop of the owner is dropped when it serves, so only the test can end the epoch.
        tokio::select! {
            () = partition.clone().run_until_retired() => panic!("the owner stops"),
            () = partition.served() => {}
        }
        let owner = partition.serving_state().expect("it owns the partition");
        Self {
            memory,
            owner,
            partition,
            context,
            replica,
            groups,
            tasks,
            asked,
            app,
            folder,
        }
    }

    /// Ends the epoch in order. `Self::owner` then is the next one, which has inherited the running
    /// turns.
    pub async fn hand_over(&mut self) -> Arc<OwnerState> {
        let notice = answered(self.partition.hand_over(DrainCause::OwnerMove))
            .await
            .notice;
        assert!(notice.is_some(), "the epoch ends in order");
        self.claim_again().await
    }

    /// Begins the next epoch, after the present one has ended. Returns the former one.
    pub async fn claim_again(&mut self) -> Arc<OwnerState> {
        let epoch = self.owner.epoch();
        let began = async {
            loop {
                match self.partition.serving_state() {
                    Ok(state) if state.epoch() > epoch => return state,
                    Ok(_) | Err(_) => tokio::task::yield_now().await,
                }
            }
        };
        let next = tokio::select! {
            () = self.partition.clone().run_until_retired() => panic!("the owner stops"),
            next = answered(began) => next,
        };
        let former = std::mem::replace(&mut self.owner, next);
        former.end();
        former
    }

    /// A call of the actor. It begins when it is first polled.
    pub fn call(&self, id: &str) -> Call {
        self.turn(id, None)
    }

    /// Like [`Self::call`]. With a mark, the turn handles that event.
    pub fn turn(&self, id: &str, event: Option<EventMark>) -> Call {
        let uri = format!("/actors/Cat/{id}/method/stroke")
            .parse()
            .expect("a path");
        let call = AppCall {
            uri,
            headers: HeaderMap::new(),
            body: Bytes::new(),
        };
        let mut turn = ActorTurn::of(
            RequestKind::Call,
            cat(id),
            call,
            clock::monotonic().saturating_add(TIMEOUT),
        );
        turn.event = event.map(Box::new);
        let turns = self.owner.maintenance.reminders.turns.clone();
        Box::pin(async move { turns.run(Arc::new(turn)).await })
    }

    /// One try to fire the occurrence. It begins when it is first polled.
    pub fn fire(&self, firing: ReminderFiring) -> impl Future<Output = ()> + use<> {
        self.owner.maintenance.reminders.clone().fire(firing)
    }

    /// Polls the call until the app receives its next request, and returns that request.
    pub async fn asked_by<T: Debug>(
        &mut self,
        call: &mut (impl Future<Output = T> + Unpin),
    ) -> Asked {
        tokio::select! {
            biased;
            asked = self.asked.recv() => asked.expect("the app runs"),
            answer = call => panic!("{answer:?} without asking the app"),
            () = tokio::time::sleep(TIMEOUT) => panic!("the app is not asked"),
        }
    }

    /// Answers all requests of the app until no turn runs, and returns them. Deactivations are
    /// turns, too.
    pub async fn answer_until_quiet(&mut self) -> Vec<String> {
        let (mut lines, scheduler) = (Vec::new(), self.owner.scheduler.clone());
        let answering = async {
            while scheduler.table().mailboxes.running().next().is_some() {
                if let Ok(asked) = self.asked.try_recv() {
                    lines.push(asked.line.clone());
                    asked.answer();
                }
                tokio::task::yield_now().await;
            }
        };
        answered(answering).await;
        lines
    }

    /// The answer of a call that must not reach the app.
    pub async fn answered_unasked<T>(&mut self, call: impl Future<Output = T>) -> T {
        tokio::select! {
            biased;
            asked = self.asked.recv() => panic!("the app is asked {asked:?}"),
            answer = call => answer,
            () = tokio::time::sleep(TIMEOUT) => panic!("no answer"),
        }
    }

    /// Polls the call for a while. In that time it must neither reach the app nor get an answer.
    pub async fn not_asked_by<T: Debug>(&mut self, call: &mut (impl Future<Output = T> + Unpin)) {
        tokio::select! {
            biased;
            asked = self.asked.recv() => panic!("the app is asked {asked:?}"),
            answer = call => panic!("{answer:?} too early"),
            () = tokio::time::sleep(A_WHILE) => {}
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
            steady_from: Instant::MAX,
        };
        let types = HashMap::from([(("default".into(), "Cat".into()), cats)]);
        hosts.set_directory(HostDirectory {
            types,
            heard: HeardNodes::All,
            ..HostDirectory::default()
        });
        self.app.answers("/healthz", 503, "");
        hosts
            .local()
            .app()
            .wait_for(|view| view.hosted.is_none())
            .await
            .expect("the app is watched");
    }

    /// The stored value, read without a check of the owner lease.
    pub fn stored(&self, id: &str, key: &str) -> Option<StateValue> {
        self.replica
            .reader()
            .state(&cat(id), key, clock::wall())
            .expect("the store is read")
    }

    /// The content of the activation journal.
    pub fn journal(&self) -> String {
        std::fs::read_to_string(self.folder.path().join("opened")).expect("reads the journal")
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

/// Waits for an answer, for [`TIMEOUT`] at most.
pub async fn answered<T>(answer: impl Future<Output = T>) -> T {
    tokio::time::timeout(TIMEOUT, answer)
        .await
        .expect("an answer in time")
}

/// A cluster of one with one partition.
async fn groups(memory: &MemoryDisk) -> Groups {
    let config = GroupsConfig {
        node: NODE,
        heartbeat: Duration::from_millis(150),
        election_min: Duration::from_millis(400),
        election_max: Duration::from_millis(700),
        kept_log_bytes: u64::MAX,
        transfer_rate: u64::MAX,
        flush_bytes: u64::MAX,
        flush_every: Duration::from_secs(3_600),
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

fn left_in(folder: &Path) -> LeftActors {
    LeftActors::read(
        folder,
        FolderAge::New,
        None,
        FenceLimits { activations: 100 },
    )
    .expect("the files are read")
}

/// The owner's context. Waits until the app is reached.
async fn context(
    app: AppConfig,
    held: Vec<String>,
    folder: &Path,
    groups: &Groups,
    tasks: &Tasks,
) -> OwnerContext {
    let limits = ChannelLimits {
        head: 4_096,
        metadata: 1 << 20,
        body: 1 << 20,
        message: 1 << 20,
        answer: TIMEOUT,
    };
    let channel = AppChannel::start(Some(app), "own", None, tasks, limits, AppCalls::default());
    let channel = channel.with_commit_at_turn_end(held);
    let limits = HostLimits {
        timers: 100,
        turn: 6 * TIMEOUT,
        orphan_timeout: 6 * TIMEOUT,
    };
    let host = ActorHost::start(
        channel.clone(),
        left_in(folder),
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
            Arc::new(NoOtherNodes),
            groups.meta(),
            HashMap::new(),
        ),
        handovers: Arc::default(),
        handed_turns: HandedTurns::default(),
        limits: Arc::new(NodeLimits::default()),
        reads: ReadMode::Lease,
        missed_firings: "Cat/lap=latest,Cat/purr=none".into(),
        disk: DiskRoom::default(),
        deactivations: Arc::new(PermitShares::new(16)),
        reminder_turns: Arc::new(PermitShares::new(16)),
        reminder_shares: Arc::default(),
        late_reminder_turns: Arc::new(Semaphore::new(16)),
        tasks: tasks.clone(),
    }
}
