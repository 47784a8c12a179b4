//! The handle of the actor runtime: it starts the parts, and has one method for each operation of
//! the APIs.
//!
//! Most methods send a request through the router to the actor's owner. A turn is *cut off* when
//! the node has stopped waiting for it, and its writes are *held* if they are buffered until its
//! end. The crate's root defines the other terms.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use callboard_actors_core::carried_state::CarriedValue;
use callboard_actors_core::fence::CarriedRead;
use callboard_actors_core::handlers::{WriteOrigin, WriteTarget};
use callboard_actors_core::missed::MissedFirings;
use callboard_actors_core::timer::{Error as TimerError, TimerRequest};
use callboard_base::clock;
use callboard_base::tasks::TaskKind;
use callboard_config::Config;
use callboard_dapr::actor_config::ActorTypeConfig;
use callboard_dapr::reminder::{ReminderPlan, ReminderRequest};
use callboard_http::trace_context::SpanContext;
use callboard_machine::meta::MetaState;
use callboard_machine::partition::{
    ActorOp, DroppedFiring, ReminderSpec, RestoreHold, StateValue, StoredReminder,
};
use callboard_network::block_context::BlockContext;
use callboard_network::meta::MetaClient;
use callboard_network::peer::{BodyCodec, PeerHandlers, PeerRequest};
use callboard_network::queries::NodeQueryClient;
use callboard_os::discovery::LocalNodes;
use callboard_raft::{ActorRow, DueCursor, StateRow};
use callboard_telemetry::metrics::Metrics;
use callboard_types::{ActorKey, HashRange, NodeId, Timestamp};
use callboard_util::Instant;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::app_watcher::AppWatcher;
use crate::app_writes::{AppWrites, WriteSource};
use crate::call_watch::DeadlockWatch;
use crate::counters::ActorCounters;
use crate::drain::ActorDrain;
use crate::error::Error;
use crate::extra_firings::ExtraFiring;
use crate::gather::{GatheredRows, MAX_DROPPED_FIRINGS, RowGatherer, latest_first};
use crate::host::ActorHost;
use crate::host_problems::HostProblems;
use crate::known_partitions::KnownPartitions;
use crate::live_calls::LiveCallReporter;
use crate::loading::BatchLoader;
use crate::owner::host_client::HostClient;
use crate::owner::{OwnerContext, OwnerService, OwnerServices};
use crate::owner_cache::OwnerCache;
use crate::ownership_proof::{OwnershipProof, OwnershipProver};
use crate::partition_owners::PartitionOwners;
use crate::protocol::handover::TypeKey;
use crate::protocol::load::{BatchOutcome, LoadedActor, PartitionLoad};
use crate::protocol::owner_error::Error as OwnerError;
use crate::protocol::scan::{ActorFilter, PartitionScan, ReminderRow, RowList, ScanPosition};
use crate::protocol::{
    ActorRequest, BoxedResponse, ImportedRows, LoadTerms, ServiceRequest, TURN_WAIT,
};
use crate::router::ActorRouter;
use crate::stop_flags::StopFlags;
use crate::timer_notices::{EndedTimers, TimerNotices};
use crate::timer_reads::{RegisteredTimer, TimerQuery};
use crate::timers::TimerRunner;
use crate::type_registrar::TypeRegistrar;
use crate::unhosted::{UnhostedTypes, WaitingWork};

/// Handle of the actor runtime; clones share it.
#[derive(Clone)]
pub struct Actors {
    inner: Arc<ActorsInner>,
}

struct ActorsInner {
    unhosted: Arc<Mutex<UnhostedTypes>>,
    router: Arc<ActorRouter>,
    host: ActorHost,
    writes: AppWrites,
    gatherer: RowGatherer,
    prover: OwnershipProver,
    hosts: HostClient,
    services: OwnerServices,
    /// The rules of this node's app for missed firings.
    missed_firings: Arc<str>,
    timer_notices: TimerNotices,
}

/// Start and stop, and the parts that other crates use.
impl Actors {
    /// Creates the owners of this node's partitions, and starts the tasks that follow the app and
    /// fire timers.
    pub(crate) fn start(
        block: &BlockContext,
        context: OwnerContext,
        owners: &PartitionOwners,
        local_nodes: Option<LocalNodes>,
    ) -> Self {
        let BlockContext { config, groups, .. } = block;
        let node = context.node;
        let cluster = context.cluster;
        let tasks = context.tasks.clone();

        owners.reconcile(groups.partitions(), &context, &tasks);
        let follow_partitions = owners.clone().follow_held_partitions(
            groups.watch_partitions(),
            context.clone(),
            tasks.clone(),
        );
        tasks.spawn(TaskKind::Service, "partitions", follow_partitions);

        let host = context.hosts.local().clone();
        let stop = Arc::new(StopFlags::default());
        let hosts = context.hosts.clone();
        let missed_firings = context.missed_firings.clone();
        let services = owners.services.clone();
        let router = Arc::new(ActorRouter {
            node,
            cluster,
            namespace: config.namespace.as_str().into(),
            partitions: context.partitions,
            owners: owners.clone(),
            owner_cache: OwnerCache::default(),
            counters: ActorCounters::default(),
            node_client: block.links.clone(),
            catalog: context.hosts.catalog().clone(),
            meta: block.meta.clone(),
            limits: context.limits,
            stop: stop.clone(),
            tasks: tasks.clone(),
        });

        Self::spawn_app_tasks(config, &router, &host, block.meta.clone(), local_nodes);
        let timers = TimerRunner {
            node,
            router: router.clone(),
            host: host.clone(),
            stop: stop.clone(),
            missed_firings: missed_firings.clone(),
            tasks: tasks.clone(),
        };
        tasks.spawn(TaskKind::Service, "timers", Arc::new(timers).run());
        let unhosted = Self::spawn_problem_reporter(config, &router);

        let writes = AppWrites::new(router.clone(), host.clone(), stop, tasks);
        let gatherer = RowGatherer {
            router: router.clone(),
        };
        let prover = OwnershipProver {
            router: router.clone(),
        };
        let inner = ActorsInner {
            router,
            host,
            writes,
            gatherer,
            prover,
            hosts,
            services,
            missed_firings,
            timer_notices: TimerNotices::default(),
            unhosted,
        };
        Self {
            inner: Arc::new(inner),
        }
    }

    /// Starts the tasks that watch this node's app and its actor types, and register the types.
    fn spawn_app_tasks(
        config: &Config,
        router: &ActorRouter,
        host: &ActorHost,
        meta: MetaClient,
        local_nodes: Option<LocalNodes>,
    ) {
        let node = router.node;
        let cluster = router.cluster;
        let owners = &router.owners;
        let tasks = &router.tasks;

        let watcher = AppWatcher {
            node,
            host: host.clone(),
            owners: owners.clone(),
            tasks: tasks.clone(),
        };
        tasks.spawn(TaskKind::Service, "app-watch", watcher.run());

        let registrar = TypeRegistrar {
            node,
            cluster,
            namespace: router.namespace.clone(),
            app_id: config.app_id.clone(),
            host: host.clone(),
            meta,
            may_store: config.role.is_none() && config.enrolled_role().is_none(),
            neighbours: if config.join.is_empty() {
                local_nodes
            } else {
                None
            },
            tasks: tasks.clone(),
        };
        tasks.spawn(TaskKind::Service, "register-types", registrar.run());
    }

    /// Starts the task that reports problems with hosts. Returns its record of unhosted types.
    fn spawn_problem_reporter(config: &Config, router: &ActorRouter) -> Arc<Mutex<UnhostedTypes>> {
        let tasks = &router.tasks;
        let unhosted = Arc::<Mutex<UnhostedTypes>>::default();
        let problems = HostProblems {
            owners: router.owners.clone(),
            unhosted: unhosted.clone(),
            catalog: router.catalog.clone(),
            namespace: router.namespace.clone(),
            turn_end_types: config.commit_at_turn_end.clone(),
            tasks: tasks.clone(),
        };

        tasks.spawn(TaskKind::Service, "host-problems", problems.run());
        let parked = crate::parked_reminders::watch(router.owners.clone(), tasks.clone());
        tasks.spawn(TaskKind::Service, "parked-reminders", parked);
        unhosted
    }

    /// Waits until this node knows an owner for every partition. After `timeout`, one partition
    /// with an owner is enough.
    pub async fn wait_for_owners(&self, timeout: Duration) {
        self.inner.router.wait_for_owners(timeout).await;
    }

    /// Starts the task that logs slow calls and breaks deadlocks.
    pub(crate) fn watch_calls(&self, queries: NodeQueryClient) {
        let ActorRouter {
            node,
            owners,
            limits,
            tasks,
            ..
        } = &*self.inner.router;

        let watch = DeadlockWatch {
            node: *node,
            owners: owners.clone(),
            queries,
            limits: limits.clone(),
            tasks: tasks.clone(),
        };
        tasks.spawn(TaskKind::Service, "call-watch", watch.run());
    }

    /// Checks that this node can serve: the owner of a random partition holds its lease, and its
    /// log commits.
    ///
    /// # Errors
    ///
    /// The error of the last attempt, if no owner has proved that within `timeout`.
    pub async fn prove_ownership(&self, timeout: Duration) -> Result<OwnershipProof, OwnerError> {
        self.inner.prover.prove(timeout).await
    }

    /// Lets running turns end, and removes all actors from the app, within `grace`. Turns have
    /// until `turn_deadline`. Returns false if the time was not enough.
    pub async fn drain(
        &self,
        queries: &NodeQueryClient,
        grace: Duration,
        turn_deadline: Instant,
    ) -> bool {
        let ActorRouter {
            node,
            owners,
            owner_cache,
            partitions,
            stop,
            tasks,
            ..
        } = &*self.inner.router;
        let partitions = partitions.map();

        ActorDrain {
            owners,
            owner_cache,
            host: &self.inner.host,
            stop,
            queries,
            problems: tasks.problems(),
            node: *node,
            partitions,
        }
        .run(grace, turn_deadline)
        .await
    }

    /// Reports that an event waits because no app hosts the type of its actor. If that lasts, it
    /// becomes a listed problem.
    pub fn report_unhosted_event(&self, actor: &ActorKey) {
        let actor_type = (actor.namespace.clone(), actor.actor_type.clone());
        self.inner
            .unhosted
            .lock()
            .report(clock::monotonic(), actor_type, WaitingWork::Events);
    }

    /// The key of an actor in this node's namespace.
    pub fn key(&self, actor_type: Arc<str>, actor_id: Arc<str>) -> ActorKey {
        ActorKey::new(self.inner.router.namespace.clone(), actor_type, actor_id)
    }

    /// The namespace of this node's app.
    pub fn namespace(&self) -> &str {
        &self.inner.router.namespace
    }

    /// The state of the meta group, as far as this node has followed it.
    pub fn meta(&self) -> watch::Receiver<Arc<MetaState>> {
        self.inner.router.meta.watch()
    }

    /// The owners of the partitions that have a replica on this node.
    pub fn owners(&self) -> &PartitionOwners {
        &self.inner.router.owners
    }

    /// The router's cache of partition owners, which gossip and the announcements of new owners
    /// update.
    pub fn owner_cache(&self) -> &OwnerCache {
        &self.inner.router.owner_cache
    }

    /// Adds the metrics of this node's actors to the page.
    pub fn register_metrics(&self, metrics: &Metrics) {
        self.inner.router.counters.register(metrics);
        self.inner.host.counters().register(metrics);
    }

    /// The last known configuration of each actor type that apps of other nodes have hosted.
    pub fn configured_types(&self) -> HashMap<TypeKey, ActorTypeConfig> {
        self.inner.router.catalog.known_configs()
    }

    /// How many actors are active in the app, by type. Types that the app hosts are listed even
    /// with 0.
    pub fn active_counts(&self) -> Vec<(String, usize)> {
        let mut counts: BTreeMap<String, usize> = BTreeMap::new();
        if let Some(hosted) = self.inner.host.hosted() {
            counts.extend(hosted.types.keys().map(|name| (name.to_string(), 0)));
        }

        let active = self.inner.host.active_counts().into_iter();
        counts.extend(active.map(|(name, count)| (name.to_string(), count)));
        counts.into_iter().collect()
    }
}

/// Encodes a request once, and returns a function that addresses it to the owner of a range.
fn encode_service_request<R: PeerRequest<L>, L>(
    request: R,
    is_idempotent: bool,
) -> impl Fn(HashRange) -> ServiceRequest + Send + Sync {
    let body = <R::Codec as BodyCodec<R>>::encode(&request);
    move |range| ServiceRequest {
        service: R::ID.name().into(),
        range,
        body: body.clone(),
        is_idempotent,
        sender: None,
    }
}

fn decode_service_response<R: PeerRequest<L>, L>(body: Bytes) -> Result<R::Response, Error> {
    <R::Codec as BodyCodec<R::Response>>::decode(body)
        .map_err(|_| OwnerError::Unknown("the owner's answer cannot be read".into()).into())
}

/// Work of other crates at the owners of partitions.
impl Actors {
    /// Runs the service in all epochs of this node, also in those that have begun. The caller must
    /// keep the service: after it is dropped, it begins in no further epoch.
    pub fn add_service<S: OwnerService + 'static>(&self, service: &Arc<S>) {
        let service = Arc::<S>::downgrade(service);
        self.inner.services.add(service);
    }

    /// Sends a request to the service at the owner of each wanted range, and returns their
    /// responses in no order. Only an idempotent request is sent again after a lost response.
    ///
    /// # Errors
    ///
    /// [`Error::Owner`] with the error of a service, or if no owner with that service responds in
    /// time. The other owners may have responded.
    pub async fn call_services<R: PeerRequest<L, Refusal = OwnerError>, L>(
        &self,
        is_wanted: impl Fn(HashRange) -> bool,
        request: R,
        is_idempotent: bool,
    ) -> Result<Vec<R::Response>, Error> {
        let for_range = encode_service_request::<R, L>(request, is_idempotent);
        let responses = self
            .inner
            .router
            .query_ranges(is_wanted, |range| self.call_service(for_range(range)))
            .await?;
        responses
            .into_iter()
            .map(decode_service_response::<R, L>)
            .collect()
    }

    /// Sends a request to the service at the owner of `key`, also if its partition splits
    /// meanwhile.
    ///
    /// # Errors
    ///
    /// [`Error::Owner`] with the error of the service, or if no owner with that service responds in
    /// time.
    pub async fn call_service_for_key<R: PeerRequest<L, Refusal = OwnerError>, L>(
        &self,
        key: &ActorKey,
        request: R,
        is_idempotent: bool,
    ) -> Result<R::Response, Error> {
        let for_range = encode_service_request::<R, L>(request, is_idempotent);
        loop {
            let range = self.partitions().map().range_for(key);
            match self.call_service(for_range(range)).await {
                Err(Error::Owner(OwnerError::NotServing(_)))
                    if self.partitions().has_split(range) => {}
                response => return decode_service_response::<R, L>(response?),
            }
        }
    }

    async fn call_service(&self, request: ServiceRequest) -> Result<Bytes, Error> {
        // The router needs an actor key. This one is a placeholder: the request names its
        // partition.
        let service_key = self.key(
            Arc::from(&*request.service),
            request.range.partition.0.to_string().into(),
        );

        // Boxed, because the compiler cannot handle a future that is nested so deeply.
        Box::pin(
            self.inner
                .router
                .call_owner(&service_key, ActorRequest::Service(Box::new(request))),
        )
        .await
    }

    /// Waits until the owners of this node have no [`RunningJob`](crate::owner::RunningJob). After
    /// [`drain`](Self::drain), they begin none.
    pub async fn wait_for_jobs(&self) {
        for state in self.owners().serving() {
            state.drain.wait_for_work().await;
        }
    }

    /// The partitions that this node knows of.
    pub fn partitions(&self) -> &KnownPartitions {
        &self.inner.router.partitions
    }
}

/// Calls and state.
impl Actors {
    /// The router, which runs turns: see [`ActorRouter::turn`].
    pub fn router(&self) -> &ActorRouter {
        &self.inner.router
    }

    /// Whether the actor is active in this node's app.
    pub fn is_active(&self, actor: &ActorKey) -> bool {
        self.inner.host.is_active(actor)
    }

    /// Commits a transaction of the app for an actor that is active in it. The data is on disk when
    /// this returns, unless a turn runs whose type commits at its end.
    ///
    /// # Errors
    ///
    /// [`Error::NotActive`] if the actor is not active in this node's app. [`Error::Owner`] if
    /// another activation has replaced it, the owner refuses the write, or its outcome is not
    /// known. [`Error::Orphan`] if the write may come from a turn that was cut off.
    pub fn transact(
        &self,
        actor: &ActorKey,
        source: WriteSource,
        ops: Vec<ActorOp>,
        now: Timestamp,
    ) -> impl Future<Output = Result<(), Error>> {
        self.inner.writes.transact(actor, source, ops, now)
    }

    /// Finds the actor whose turn has caused a request with this span, if that turn runs in this
    /// node's app and commits at its end. Events that [`transact`](Self::transact) then gets for
    /// the actor join that commit.
    ///
    /// # Errors
    ///
    /// [`Error::Orphan`] if that turn was cut off, whether or not it commits at its end. Its events
    /// must not be stored.
    pub fn find_gated_turn(&self, span: SpanContext) -> Result<Option<ActorKey>, Error> {
        Ok(self.inner.host.handlers().gated_turn(span)?)
    }

    /// Checks a request that changes the actor and that any client may send, such as its deletion
    /// or a timer.
    ///
    /// # Errors
    ///
    /// [`Error::Orphan`] if it may come from a turn that was cut off.
    pub fn check_source(&self, actor: &ActorKey, source: WriteSource) -> Result<(), Error> {
        self.inner
            .writes
            .origin(actor, source, WriteTarget::Reminder)
            .map(drop)
    }

    /// Commits a write that belongs to no activation. The data is on disk when this returns.
    ///
    /// # Errors
    ///
    /// [`Error::Owner`] if the owner refuses the write, for example because a key is not as
    /// expected. A write whose outcome is not known is not retried, and fails with
    /// [`OwnerError::Unknown`].
    pub fn write(
        &self,
        key: &ActorKey,
        ops: Vec<ActorOp>,
        now: Timestamp,
    ) -> impl Future<Output = Result<(), Error>> {
        self.inner.writes.write(key, ops, now)
    }

    /// Reads the value stored under a key. The actor need not be active, and no app need host its
    /// type.
    ///
    /// # Errors
    ///
    /// [`Error::Owner`] if the owner does not respond in time, or cannot read its store.
    pub fn state(
        &self,
        actor: &ActorKey,
        key: &str,
    ) -> impl Future<Output = Result<Option<StateValue>, Error>> {
        let request = ActorRequest::State {
            key: key.to_owned(),
            app: None,
        };
        self.inner.router.call_owner(actor, request)
    }

    /// Reads a value like [`state`](Self::state), for this node's app: a turn in it also sees the
    /// writes that are held for it. The owner is not called if the state has come with the turn.
    ///
    /// # Errors
    ///
    /// As for [`state`](Self::state).
    pub async fn app_state(
        &self,
        actor: &ActorKey,
        key: &str,
    ) -> Result<Option<StateValue>, Error> {
        if let CarriedRead::Known(row) = self.inner.host.read_carried(actor, key) {
            return Ok(row.map(|carried: CarriedValue| StateValue {
                value: carried.value,
                expires_at: carried.expires_at,
                revision: carried.revision,
            }));
        }

        let router = &self.inner.router;
        let request = ActorRequest::State {
            key: key.to_owned(),
            app: Some(router.node),
        };
        router.call_owner(actor, request).await
    }

    /// Ends the actor's activation, then deletes its state and reminders in one commit.
    ///
    /// # Errors
    ///
    /// [`Error::Closed`] if this node owns the actor and stops. [`Error::Owner`] if the actor stays
    /// busy, or the commit fails or has no known outcome.
    pub async fn delete(&self, actor: &ActorKey) -> Result<(), Error> {
        let begins_by = clock::monotonic().saturating_add(TURN_WAIT);
        self.inner
            .router
            .call_owner::<()>(actor, ActorRequest::Delete { begins_by })
            .await?;
        self.inner.host.timers().remove_actor(actor);
        self.inner
            .timer_notices
            .announce(actor, None, clock::wall());
        Ok(())
    }

    /// Ends the actor's activation, then commits an operator's change of its state.
    ///
    /// # Errors
    ///
    /// As for [`delete`](Self::delete). Also [`Error::Owner`] if a key is not as expected, or the
    /// disk is nearly full.
    pub async fn edit(&self, actor: &ActorKey, ops: Vec<ActorOp>) -> Result<(), Error> {
        let begins_by = clock::monotonic().saturating_add(TURN_WAIT);
        self.inner
            .router
            .call_owner(actor, ActorRequest::Edit { ops, begins_by })
            .await
    }

    /// Ends the actor's activation, then imports state and reminders of another store in one
    /// commit. `actor` may also be the key of a state bucket.
    ///
    /// # Errors
    ///
    /// As for [`delete`](Self::delete). Also [`Error::Owner`] if the disk is nearly full, or the
    /// actor would have too many reminders.
    pub async fn import(
        &self,
        actor: &ActorKey,
        ops: Vec<ActorOp>,
        terms: LoadTerms,
    ) -> Result<ImportedRows, Error> {
        let begins_by = clock::monotonic().saturating_add(TURN_WAIT);
        let request = ActorRequest::Import {
            ops,
            terms,
            begins_by,
        };
        self.inner.router.call_owner(actor, request).await
    }

    /// Imports the rows of many actors at once. Those that are active, or that fail, are left for
    /// [`import`](Self::import).
    pub async fn load(&self, actors: Vec<LoadedActor>, terms: LoadTerms) -> BatchOutcome {
        self.loader().load(actors, terms).await
    }

    /// Makes every later ETag and token of a lock at least `floor`.
    ///
    /// # Errors
    ///
    /// [`Error::Owner`] if the owner of any partition does not commit that in time.
    pub async fn raise_revisions(&self, floor: u64) -> Result<(), Error> {
        self.loader()
            .broadcast(PartitionLoad {
                revision_floor: floor,
                ..PartitionLoad::default()
            })
            .await
    }

    /// Begins or ends the *hold* of a restore, its exclusive use of the data that it covers, in all
    /// partitions.
    ///
    /// # Errors
    ///
    /// [`Error::Owner`] if a partition has no owner, or has the hold of a later run. Others may
    /// have taken this one.
    pub async fn set_restore_hold(&self, hold: RestoreHold) -> Result<(), Error> {
        self.loader()
            .broadcast(PartitionLoad {
                hold: Some(hold),
                ..PartitionLoad::default()
            })
            .await
    }

    fn loader(&self) -> BatchLoader {
        BatchLoader {
            router: self.inner.router.clone(),
        }
    }
}

/// Reminders and timers.
impl Actors {
    /// Whether this node's app hosts the type; only then may it register reminders and timers. If
    /// the app has not been reached yet, this waits for it, `host_wait` at most.
    pub(crate) async fn hosts_type(&self, actor_type: &str) -> bool {
        let mut app = self.inner.host.app();
        if self.inner.host.has_app() {
            let _ = tokio::time::timeout(
                self.inner.router.limits.host_wait,
                app.wait_for(|view| view.config_read),
            )
            .await;
        }
        self.inner.host.type_config(actor_type).is_some()
    }

    /// Whether any app has registered the actor's type, as far as this node knows now.
    pub(crate) fn knows_type(&self, actor: &ActorKey) -> bool {
        let (namespace, actor_type) = (&*actor.namespace, &*actor.actor_type);
        let meta = self.meta();
        let is_listed = meta
            .borrow()
            .types
            .contains_key(&(namespace.into(), actor_type.into()));
        is_listed
            || (namespace == self.namespace() && self.inner.host.type_config(actor_type).is_some())
    }

    /// Whether this node's app hosts the actor's type, or has the actor itself.
    ///
    /// An actor that is active in the app counts as hosted, even if the app shuts down and takes no
    /// more calls. Its instance then awaits its removal, but its last turn may still set reminders
    /// and timers.
    pub(crate) async fn hosts_actor(&self, actor: &ActorKey) -> bool {
        let host = &self.inner.host;
        host.is_active(actor)
            || host.is_in_turn_or_removal(actor)
            || self.hosts_type(&actor.actor_type).await
    }

    /// Registers a reminder. It is on disk when this returns.
    ///
    /// # Errors
    ///
    /// [`Error::NotActive`] or [`Error::Orphan`] if it may come from a turn that was cut off.
    /// [`Error::Owner`] if the owner refuses the reminder (it exists and may not be replaced, the
    /// actor has too many, the disk is nearly full), or the outcome is not known.
    pub async fn put_reminder(
        &self,
        actor: &ActorKey,
        source: WriteSource,
        name: &str,
        request: ReminderRequest,
        plan: ReminderPlan,
        now: Timestamp,
    ) -> Result<(), Error> {
        let spec = ReminderSpec {
            data: request.data,
            due_time: request.due_time,
            period: request.period,
            ttl: request.ttl,
            repeats: plan.repeats,
            expires_at: plan.expires_at,
            policy: request.policy,
        };
        let name = name.to_owned();
        let op = ActorOp::PutReminder {
            name,
            spec,
            due: plan.due,
            overwrite: request.overwrite,
        };

        self.inner
            .writes
            .change_reminder(actor, source, op, now)
            .await
    }

    /// Deletes a reminder, if the actor has it. The deletion is on disk when this returns.
    ///
    /// # Errors
    ///
    /// [`Error::NotActive`] or [`Error::Orphan`] if it may come from a turn that was cut off.
    /// [`Error::Owner`] if the owner refuses the write, or the outcome is not known.
    pub async fn delete_reminder(
        &self,
        actor: &ActorKey,
        source: WriteSource,
        name: &str,
    ) -> Result<(), Error> {
        let op = ActorOp::DeleteReminder {
            name: name.to_owned(),
        };
        self.inner
            .writes
            .change_reminder(actor, source, op, clock::wall())
            .await
    }

    /// Reads one reminder of the actor, with the time of its next firing.
    ///
    /// # Errors
    ///
    /// [`Error::ReminderNotFound`] if the actor has none of this name. [`Error::Owner`] if the
    /// owner does not respond in time, or cannot read its store.
    pub async fn reminder(&self, actor: &ActorKey, name: &str) -> Result<StoredReminder, Error> {
        self.reminder_for(actor, name, None).await
    }

    /// Reads a reminder like [`reminder`](Self::reminder), for this node's app: see
    /// [`app_state`](Self::app_state).
    ///
    /// # Errors
    ///
    /// As for [`reminder`](Self::reminder).
    pub(crate) async fn app_reminder(
        &self,
        actor: &ActorKey,
        name: &str,
    ) -> Result<StoredReminder, Error> {
        self.reminder_for(actor, name, Some(self.inner.router.node))
            .await
    }

    async fn reminder_for(
        &self,
        actor: &ActorKey,
        name: &str,
        app: Option<NodeId>,
    ) -> Result<StoredReminder, Error> {
        let request = ActorRequest::Reminder {
            name: name.into(),
            app,
        };
        let found: Option<_> = self.inner.router.call_owner(actor, request).await?;
        found.ok_or_else(|| Error::ReminderNotFound(name.to_owned()))
    }

    /// Reads the actor's first `limit` reminders, ordered by name.
    ///
    /// # Errors
    ///
    /// [`Error::Owner`] if they are too large for one response, or the owner does not respond in
    /// time.
    pub async fn reminders(
        &self,
        actor: &ActorKey,
        limit: usize,
    ) -> Result<Vec<(String, StoredReminder)>, Error> {
        let request = ActorRequest::Reminders { limit, app: None };
        self.inner.router.call_owner(actor, request).await
    }

    /// Reads reminders like [`reminders`](Self::reminders), for this node's app: see
    /// [`app_state`](Self::app_state).
    ///
    /// # Errors
    ///
    /// As for [`reminders`](Self::reminders).
    pub(crate) async fn app_reminders(
        &self,
        actor: &ActorKey,
        limit: usize,
    ) -> Result<Vec<(String, StoredReminder)>, Error> {
        let router = &self.inner.router;
        let request = ActorRequest::Reminders {
            limit,
            app: Some(router.node),
        };
        router.call_owner(actor, request).await
    }

    /// Reads the first `limit` reminders that `source` can delete. A request from outside the
    /// running turn does not see that turn's held reminders.
    ///
    /// # Errors
    ///
    /// As for [`reminders`](Self::reminders) and [`check_source`](Self::check_source).
    pub(crate) async fn deletable_reminders(
        &self,
        actor: &ActorKey,
        source: WriteSource,
        limit: usize,
    ) -> Result<Vec<(String, StoredReminder)>, Error> {
        let router = &self.inner.router;
        let origin = self
            .inner
            .writes
            .origin(actor, source, WriteTarget::Reminder)?;
        let app = (origin != WriteOrigin::OtherTrace).then_some(router.node);

        let request = ActorRequest::Reminders { limit, app };
        router.call_owner(actor, request).await
    }

    /// Fires a reminder or job once, without a change of its schedule. Returns the app's response,
    /// with any status.
    ///
    /// # Errors
    ///
    /// As for [`ActorRouter::turn`].
    pub async fn fire(&self, firing: ExtraFiring) -> Result<BoxedResponse, Error> {
        firing.run(&self.inner.router, &self.inner.hosts).await
    }

    /// The namespaces in which an app with this id runs and is healthy.
    pub(crate) fn app_namespaces(&self, app_id: &str) -> Vec<String> {
        self.inner.router.catalog.namespaces_of_app(app_id)
    }

    /// Returns the policy of a reminder or job for missed firings. The rules of an app count only
    /// while it runs.
    pub fn missed_firings(&self, actor: &ActorKey, name: &str) -> MissedFirings {
        self.inner
            .router
            .catalog
            .missed_firings(&self.inner.missed_firings, actor, name)
    }

    /// Creates a timer on this node, or replaces the one of that name. It ends with the node.
    ///
    /// # Errors
    ///
    /// The timer table refuses the request: its times are not valid, or the node has as many timers
    /// as it may.
    pub(crate) fn put_timer(
        &self,
        actor: &ActorKey,
        name: &str,
        request: TimerRequest,
    ) -> Result<(), TimerError> {
        // The notice must be older than the new timer, but must not go out if that is refused.
        let replaced_at = clock::wall();
        self.inner.host.timers().put(actor, name, request)?;
        self.announce_ended_timer(actor, name, replaced_at);
        Ok(())
    }

    /// Deletes a timer, even if another node has it. A tick that already runs continues.
    pub(crate) fn delete_timer(&self, actor: &ActorKey, name: &str) {
        self.inner.host.timers().delete(actor, name);
        self.announce_ended_timer(actor, name, clock::wall());
    }

    /// Returns the actor's timer of this name, or all its timers, from all hosts of its type.
    ///
    /// # Errors
    ///
    /// A host has not responded.
    pub(crate) async fn read_timers(
        &self,
        actor: &ActorKey,
        name: Option<&str>,
        queries: &NodeQueryClient,
    ) -> Result<BTreeMap<String, RegisteredTimer>, String> {
        let others = self.inner.router.catalog.other_hosts(actor);
        let query = TimerQuery::new(actor, name);
        query
            .gather(self.inner.host.timers(), others, queries)
            .await
    }

    fn announce_ended_timer(&self, actor: &ActorKey, name: &str, at: Timestamp) {
        if self.inner.router.catalog.was_hosted_elsewhere(actor) {
            self.inner.timer_notices.announce(actor, Some(name), at);
        }
    }

    /// Starts the task that tells other nodes which timers have ended.
    pub(crate) fn send_timer_notices(&self, queries: NodeQueryClient) {
        let inner = self.inner.clone();
        self.inner
            .router
            .tasks
            .spawn(TaskKind::Service, "timer-notices", async move {
                let stopping = inner.router.tasks.stop_token();
                stopping
                    .run_until_cancelled(inner.timer_notices.send(&queries))
                    .await;
            });
    }

    /// How many timers the actors of each type have on this node.
    pub fn timer_counts(&self) -> BTreeMap<Arc<str>, usize> {
        self.inner.host.timers().count_by_type()
    }
}

/// Lists. None of them activates an actor.
impl Actors {
    /// Reads one page of the state of an actor, or of a bucket of the state API: the rows after the
    /// key `after`, in order. The second value says whether there may be more.
    ///
    /// # Errors
    ///
    /// [`Error::Owner`] if the owner does not respond in time, or cannot read its store.
    pub fn state_page(
        &self,
        bucket: &ActorKey,
        after: Option<&str>,
    ) -> impl Future<Output = Result<(Vec<StateRow>, bool), Error>> {
        self.inner.gatherer.state_page(bucket, after)
    }

    /// Lists the state rows of all partitions, ordered by actor and key: at most `limit` rows that
    /// follow `after`.
    ///
    /// # Errors
    ///
    /// [`Error::Owner`] if the owner of any partition does not respond in time, or cannot read its
    /// store.
    pub async fn scan_state(
        &self,
        after: Option<ScanPosition>,
        limit: usize,
    ) -> Result<GatheredRows<StateRow>, Error> {
        let by_key = |a: &StateRow, b: &StateRow| (&a.actor, &a.key).cmp(&(&b.actor, &b.key));
        let scan = PartitionScan {
            list: RowList::State {
                only_actor: None,
                after,
            },
            limit,
        };
        self.inner
            .gatherer
            .gather(scan, limit, by_key, |_| true)
            .await
    }

    /// Lists the actors of all partitions that have state or reminders, in order: at most `limit`
    /// actors that follow `after`.
    ///
    /// # Errors
    ///
    /// [`Error::Owner`] if the owner of any partition does not respond in time, or cannot read its
    /// store.
    pub(crate) async fn scan_actors(
        &self,
        filter: ActorFilter,
        after: Option<ActorKey>,
        limit: usize,
    ) -> Result<GatheredRows<ActorRow>, Error> {
        let by_actor = |a: &ActorRow, b: &ActorRow| a.actor.cmp(&b.actor);
        let scan = PartitionScan {
            list: RowList::Actors { filter, after },
            limit,
        };
        self.inner
            .gatherer
            .gather(scan, limit, by_actor, |_| true)
            .await
    }

    /// Lists the reminders of all partitions, ordered by actor and name: at most `limit` reminders
    /// that follow `after`.
    ///
    /// # Errors
    ///
    /// [`Error::Owner`] if the owner of any partition does not respond in time, or cannot read its
    /// store.
    pub async fn scan_reminders(
        &self,
        after: Option<ScanPosition>,
        limit: usize,
    ) -> Result<GatheredRows<ReminderRow>, Error> {
        let by_name = |(actor_a, name_a, _): &ReminderRow, (actor_b, name_b, _): &ReminderRow| {
            (actor_a, name_a).cmp(&(actor_b, name_b))
        };
        let scan = PartitionScan {
            list: RowList::Reminders { after },
            limit,
        };
        self.inner
            .gatherer
            .gather(scan, limit, by_name, |_| true)
            .await
    }

    /// Lists the reminders of all partitions without their data, the next firing first: at most
    /// `limit` that follow `after`.
    ///
    /// # Errors
    ///
    /// [`Error::Owner`] if the owner of any partition does not respond in time, or cannot read its
    /// store.
    pub(crate) async fn scan_due(
        &self,
        after: Option<DueCursor>,
        limit: usize,
    ) -> Result<GatheredRows<ReminderRow>, Error> {
        let by_due = |(actor_a, name_a, a): &ReminderRow, (actor_b, name_b, b): &ReminderRow| {
            (a.due, actor_a, name_a).cmp(&(b.due, actor_b, name_b))
        };
        let scan = PartitionScan {
            list: RowList::Due { after },
            limit,
        };
        self.inner
            .gatherer
            .gather(scan, limit, by_due, |_| true)
            .await
    }

    /// Lists the latest `limit` dropped firings of all partitions that match `filter`, the latest
    /// first.
    ///
    /// # Errors
    ///
    /// [`Error::Owner`] if the owner of any partition does not respond in time, or cannot read its
    /// store.
    pub(crate) async fn scan_dropped(
        &self,
        filter: impl Fn(&DroppedFiring) -> bool,
        limit: usize,
    ) -> Result<Vec<DroppedFiring>, Error> {
        // Read all that each partition keeps: a wanted firing may be older than many unwanted ones.
        let all = PartitionScan {
            list: RowList::Dropped,
            limit: MAX_DROPPED_FIRINGS,
        };
        Ok(self
            .inner
            .gatherer
            .gather(all, limit, latest_first, filter)
            .await?
            .rows)
    }
}

/// Requests of other nodes.
impl Actors {
    /// Registers the handlers for other nodes' requests to this node's owners: forwarded requests,
    /// rows, proofs of ownership, and the queries of [`live_calls`](crate::live_calls).
    pub(crate) fn serve_owner_requests(&self, handlers: PeerHandlers) -> PeerHandlers {
        let reporter = LiveCallReporter {
            owners: self.inner.router.owners.clone(),
            host: self.inner.host.clone(),
            partitions: self.inner.router.partitions.clone(),
        };
        let timers = self.inner.host.timers().clone();
        let read = timers.clone();
        reporter
            .serve(handlers)
            .serve_query(move |ended: EndedTimers| ended.apply(&timers))
            .serve_query(move |query: TimerQuery| query.respond(&read))
            .serve_from(&self.inner.router, ActorRouter::handle_forwarded)
            .serve_from(&self.inner.gatherer, RowGatherer::handle_scan)
            .serve(&self.loader(), BatchLoader::handle_load)
            .serve(&self.inner.prover, OwnershipProver::handle_prove)
    }
}
