//! The handle of the host: it runs jobs in the app, and reports on the actor instances there.
//!
//! Most methods lock and consult the *fence* (`ActivationFence`), which keeps the app from having
//! two instances of an actor, and refuses the turns and writes of stale ones. Running a turn is in
//! `dispatch`.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::fmt::{Debug, Display};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use callboard_actors_core::fence::{
    ADOPTION_TIMEOUT, CarriedRead, SealReport, SessionId, TokenRenewal, WriteResponse, WriteToken,
};
use callboard_actors_core::lease_wait::OwnershipChange;
use callboard_app::{AppChannel, AppView, Error as AppError};
use callboard_base::clock;
use callboard_base::tasks::{TaskKind, Tasks};
use callboard_dapr::actor_config::{ActorTypeConfig, HostedTypes};
use callboard_os::memory_pressure::MemoryMonitor;
use callboard_proto::Any;
use callboard_telemetry::stats::CallStats;
use callboard_telemetry::traces::repeated::RepeatedLine;
use callboard_types::{ActorKey, FencingToken, NodeId, PartitionId, WriteNumber};
use http::{HeaderMap, Response};
use tokio::sync::watch;

use super::handlers::AppHandlers;
use super::instances::{EXIT_DETECTION_TIMEOUT, HostedInstances, LockedHostTable};
use super::left_actors::LeftoverActors;
use super::removal::InstanceRemover;
use super::timers::HostTimers;
use crate::counters::HostCounters;
use crate::protocol::handover::EpochSeal;

static CALLBACK_FAILURE_LOG: RepeatedLine = RepeatedLine::new();

/// Bounds of a host.
#[derive(Debug, Clone)]
pub struct HostLimits {
    /// How many timers the node keeps, of all actors together.
    pub timers: usize,
    /// How many bytes of data and names they have.
    pub timer_bytes: usize,
    /// How long the host waits for the app's response to a request of a turn.
    pub turn: Duration,
    /// How long a handler may still run after the host has lost its request.
    pub orphan_timeout: Duration,
}

/// Handle of this node's host; clones share it.
#[derive(Clone)]
pub struct ActorHost {
    pub(super) inner: Arc<ActorHostInner>,
}

pub(super) struct ActorHostInner {
    pub instances: Arc<HostedInstances>,
    pub remover: Arc<InstanceRemover>,
    pub memory: MemoryMonitor,
    pub counters: HostCounters,
    pub node: NodeId,
    pub timers: HostTimers,
    pub tasks: Tasks,
}

impl ActorHost {
    /// Starts the host. `leftovers` lists actors whose instances the app may still hold from before
    /// a restart. These instances are removed before they are used.
    pub fn start(
        app: AppChannel,
        leftovers: LeftoverActors,
        node: NodeId,
        limits: HostLimits,
        tasks: Tasks,
    ) -> Self {
        let instances = Arc::new(HostedInstances::new(
            app,
            leftovers,
            limits.turn,
            limits.orphan_timeout,
        ));
        let counters = HostCounters::default();
        let remover = Arc::new(InstanceRemover::new(
            instances.clone(),
            counters.clone(),
            tasks.clone(),
        ));
        let memory = MemoryMonitor::watch(&tasks);
        let timers = HostTimers::new(limits.timers, limits.timer_bytes);

        tasks.spawn(
            TaskKind::Service,
            "host-removals",
            remover.clone().remove_doubtful(),
        );
        tasks.spawn(TaskKind::Service, "handler-file", {
            let (instances, tasks) = (instances.clone(), tasks.clone());
            async move { instances.handlers.clear_stale_slots(&tasks).await }
        });

        Self {
            inner: Arc::new(ActorHostInner {
                instances,
                remover,
                memory,
                counters,
                node,
                timers,
                tasks,
            }),
        }
    }

    pub(crate) fn remover(&self) -> &Arc<InstanceRemover> {
        &self.inner.remover
    }

    /// How long the host waits for the app's response to a request of a turn.
    pub(crate) fn turn_limit(&self) -> Duration {
        self.inner.instances.turn_limit
    }

    pub(crate) fn counters(&self) -> &HostCounters {
        &self.inner.counters
    }

    /// The statistics of this node's recent calls.
    pub(crate) fn stats(&self) -> &CallStats {
        self.inner.instances.app.stats()
    }

    /// Whether no turn runs in the app.
    pub(crate) fn is_quiet(&self) -> bool {
        self.table().fence.is_quiet()
    }

    /// The timers that were created on this node.
    pub(crate) fn timers(&self) -> &HostTimers {
        &self.inner.timers
    }

    /// Subscribes to the state of the app: whether it runs, and which types it hosts.
    pub fn app(&self) -> watch::Receiver<AppView> {
        self.inner.instances.view.clone()
    }

    /// Whether this node is the sidecar of an app.
    pub fn has_app(&self) -> bool {
        self.inner.instances.app.may_host()
    }

    /// The reason why the app cannot be queried for its types, if this node has an app.
    pub(crate) fn unavailable_reason(&self) -> Option<String> {
        self.inner.instances.app.unavailable_reason()
    }

    /// The types that the app hosts. `None` while it hosts nothing: it has not been reached, or is
    /// unhealthy.
    pub fn hosted(&self) -> Option<Arc<HostedTypes>> {
        self.inner.instances.view.borrow().hosted.clone()
    }

    /// Queries the app for its types again, because a type was called that no app hosts. The app
    /// may have begun to host it a moment ago.
    pub(crate) fn report_missing_type(&self) {
        if self.inner.instances.view.borrow().hosted.is_some() {
            self.inner.instances.app.report_missing_type();
        }
    }

    /// Whether the node stops, so that the app gets no more new work.
    pub(crate) fn is_draining(&self) -> bool {
        self.inner.instances.app.is_draining()
    }

    /// The configuration of a type, if the app hosts it at the moment.
    pub(crate) fn type_config(&self, actor_type: &str) -> Option<ActorTypeConfig> {
        self.inner
            .instances
            .view
            .borrow()
            .hosted
            .as_ref()
            .and_then(|hosted| hosted.types.get(actor_type).copied())
    }

    /// Runs a job in the app. Fails if the node now serves an app other than `app_id`.
    pub(crate) async fn run_job(
        &self,
        app_id: &str,
        name: &str,
        data: Any,
        headers: HeaderMap,
    ) -> Result<Response<Bytes>, AppError> {
        let app = &self.inner.instances.app;
        if !app.is_for_app(app_id) {
            return Err(AppError::NotInitialized);
        }

        let limit = self.inner.instances.turn_limit;
        let before = self.app().borrow().clone();
        let app = app.clone();
        let job = name.to_owned();
        let work =
            async move { tokio::time::timeout(limit, app.run_job(&job, data, headers)).await };

        // Like a turn, the job continues if its caller leaves.
        match self
            .inner
            .tasks
            .run_to_completion("job", Box::pin(work))
            .until_stop()
            .await
        {
            Ok(Err(AppError::Lost(reason))) => {
                Err(classify_lost_connection(reason, &before, self.app()).await)
            }
            Ok(response) => {
                report_failure("job", &name, &response);
                response
            }
            Err(_elapsed) => Err(AppError::TimedOut(format!(
                "no answer within {} s",
                limit.as_secs()
            ))),
        }
    }

    /// How many actors of each type are active in the app.
    pub(crate) fn active_counts(&self) -> BTreeMap<Arc<str>, usize> {
        self.table().fence.live_counts()
    }

    /// Whether the actor has a valid activation in the app.
    pub(crate) fn is_active(&self, actor: &ActorKey) -> bool {
        self.table().fence.current_token(actor).is_some()
    }

    /// Whether the app runs a turn of the actor, even one that was cut off, or its deactivation.
    pub(crate) fn is_in_turn_or_removal(&self, actor: &ActorKey) -> bool {
        self.table().fence.is_in_turn_or_removal(actor)
    }

    /// Whether the app runs a turn of the actor, even one that was cut off. A deactivation does not
    /// count.
    pub(crate) fn is_in_turn(&self, actor: &ActorKey) -> bool {
        self.table().fence.is_in_turn(actor)
    }

    /// The handlers that run in the app, or may still run there.
    pub(crate) fn handlers(&self) -> &AppHandlers {
        &self.inner.instances.handlers
    }

    /// The number of the actor's instance in the app. Each new instance of the actor gets a
    /// different one.
    pub(crate) fn instance_number(&self, actor: &ActorKey) -> Option<u64> {
        self.table().fence.instance_number(actor)
    }

    /// Whether the actor's instance is from before the start of this process. Such an instance has
    /// the number 0.
    pub(crate) fn is_leftover(&self, actor: &ActorKey) -> bool {
        self.instance_number(actor) == Some(0)
    }

    /// Returns the token and number for the next write of the actor's instance, and the number of
    /// the instance. The caller must hold the actor's [`WriteLock`](super::write_lock::WriteLock).
    pub(crate) fn write_token(&self, actor: &ActorKey) -> (WriteToken, Option<u64>) {
        let mut table = self.table();
        (
            table.fence.token_for_write(actor),
            table.fence.instance_number(actor),
        )
    }

    /// Returns a token and number like [`Self::write_token`], if the actor still has this instance
    /// and its token differs from `former`.
    pub(crate) fn renewed_token(
        &self,
        actor: &ActorKey,
        instance: Option<u64>,
        former: FencingToken,
    ) -> Option<(FencingToken, WriteNumber)> {
        let mut table = self.table();
        if table.fence.instance_number(actor) != instance {
            return None;
        }

        match table.fence.token_for_write(actor) {
            WriteToken::Token(token, number) if token != former => Some((token, number)),
            WriteToken::Token(..) | WriteToken::Missing | WriteToken::Sealed => None,
        }
    }

    /// Records the end of the write that got this token. The caller still holds the actor's write
    /// lock.
    pub(crate) fn finish_write(
        &self,
        actor: &ActorKey,
        token: FencingToken,
        response: WriteResponse,
    ) {
        self.table().fence.finish_write(actor, token, response);
    }

    /// Serves a read of the app from the state that has come with the running turn, if that is
    /// still current.
    pub(crate) fn read_carried(&self, actor: &ActorKey, key: &str) -> CarriedRead {
        let read = self
            .table()
            .fence
            .read_carried(clock::monotonic(), actor, key);
        if read != CarriedRead::AskOwner {
            self.inner.counters.record_carried_read();
        }
        read
    }

    /// Refuses tokens of older epochs from here on, because the partition has a new owner. After an
    /// unplanned change, older instances are removed. After a planned one, the new owner says which
    /// of them continue.
    pub(crate) fn seal(&self, seal: &EpochSeal) -> SealReport {
        let mut table = self.table();
        if seal.change == OwnershipChange::Planned {
            table.adoption_deadlines.insert(
                seal.partition,
                clock::monotonic().saturating_add(ADOPTION_TIMEOUT),
            );
        }

        let mut report = table.fence.seal_for_new_owner(
            seal.partition,
            seal.recovery_generation,
            seal.epoch,
            seal.change,
        );
        let inherited = table.fence.succeed_ancestors(&seal.ancestors, seal.change);
        report.activations.extend(inherited.activations);
        report.running.extend(inherited.running);

        for turn in report
            .running
            .iter()
            .filter(|turn| table.fence.is_cut_off(&turn.actor))
        {
            self.handlers().cut_off(&turn.actor);
        }
        report
    }

    /// Gives an instance a token of the next owner. Returns false if the instance does not exist
    /// any more or cannot continue; the owner then opens another one.
    pub(crate) fn renew_token(
        &self,
        actor: &ActorKey,
        renewal: TokenRenewal,
        session: Option<SessionId>,
    ) -> bool {
        self.table().fence.renew_token(actor, renewal, session)
    }

    /// Marks the instances of an expired session or lease as doubtful, because the owner may have
    /// run their actors on another host since. They are removed before they are used again. Returns
    /// how many there are.
    pub(crate) fn mark_lapsed(&self, session: SessionId, partition: Option<PartitionId>) -> usize {
        self.table().fence.mark_lapsed(session, partition)
    }

    /// Whether the host still needs the leases of this session. See
    /// [`ActivationFence::needs_leases`](callboard_actors_core::fence::ActivationFence::needs_leases).
    pub(crate) fn needs_leases(&self, session: SessionId) -> bool {
        self.table().fence.needs_leases(session)
    }

    /// Brings the table up to date if the app's process has ended. Locking the table does that.
    pub(crate) fn refresh(&self) {
        drop(self.table());
    }

    pub(super) fn table(&self) -> LockedHostTable<'_> {
        self.inner.instances.table()
    }
}

/// Returns the error for a broken connection: `Lost` if the app has ended, `Unresponsive` if it
/// still runs. `before` is the app's state when it was called.
pub(super) async fn classify_lost_connection(
    reason: String,
    before: &AppView,
    mut app: watch::Receiver<AppView>,
) -> AppError {
    let ended = app.wait_for(|now| !now.is_same_process(before));
    let is_alive = tokio::time::timeout(EXIT_DETECTION_TIMEOUT, ended)
        .await
        .is_err();
    if is_alive {
        AppError::Unresponsive(reason)
    } else {
        AppError::Lost(reason)
    }
}

/// Logs a failed callback on the app's own node, for its developer. The owner, which tries again,
/// may be on another node.
pub(super) fn report_failure<E>(
    callback: &str,
    of: &dyn Display,
    response: &Result<impl Borrow<Response<Bytes>>, E>,
) {
    let Ok(response) = response else { return };
    let response = response.borrow();
    if !response.status().is_success()
        && let Some(left_out) = CALLBACK_FAILURE_LOG.record()
    {
        let text: String = String::from_utf8_lossy(response.body())
            .chars()
            .take(256)
            .collect();
        tracing::warn!(
            %of,
            status = response.status().as_u16(),
            text,
            left_out,
            "the app has failed to handle a {callback}"
        );
    }
}
