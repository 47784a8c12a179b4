//! Lets the running turns and jobs of an epoch end before the partition moves, or cuts them off.
//!
//! If the node goes on, each turn has the drain time of its type (`drainOngoingCallTimeout` in Dapr's "Actor runtime
//! configuration parameters"). If the node stops, turns have most of its grace time ([`OwnerDrain::at_rest`]).
//!
//! The work of services ends first, while turns go on. It may take long, and it may call the actors of the partition.

use std::sync::Arc;
use std::time::Duration;

use callboard_base::clock;
use callboard_base::tasks::{TaskKind, Tasks};
use callboard_engine::Instant;
use callboard_engine::actor::activation::EndReason;
use callboard_engine::actor::drain::{CallPauses, DEFAULT_DRAIN, DrainCause, DrainPlan};
use callboard_engine::actor::mailbox::DrainProgress;
use callboard_types::ActorKey;
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::sync::Mutex as AsyncMutex;
use tokio_util::sync::CancellationToken;

use super::context::OwnerContext;
use super::host_catalog::HostCatalog;
use super::scheduler::TurnScheduler;
use super::table::OwnerTable;
use crate::protocol::handover::DrainOutcome;
use crate::protocol::owner_error::Error;

/// How often partitions that serve calls between two pauses check whether a turn still runs.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The longest wait for the work of services before the drain of turns begins. No call waits meanwhile.
const SERVICE_DRAIN: Duration = Duration::from_secs(20);
/// While a partition looks for a lull, it holds calls back for this long, and then serves them for as long.
const LULL_PAUSE: Duration = Duration::from_millis(100);
/// It tries that so often.
const LULL_TRIES: usize = 25;

/// The drain of one epoch.
pub(crate) struct OwnerDrain {
    scheduler: Arc<TurnScheduler>,
    /// Cancelled when running turns have not ended within their drain time and the partition moves without them, and
    /// when the node's tasks stop. Each hand-over has its own token.
    overdue: Mutex<CancellationToken>,
    catalog: Arc<HostCatalog>,
    tasks: Tasks,
}

impl OwnerDrain {
    pub(super) fn new(context: &OwnerContext, scheduler: Arc<TurnScheduler>) -> Self {
        let overdue = Mutex::new(context.tasks.stop_token());
        Self { scheduler, overdue, catalog: context.hosts.catalog().clone(), tasks: context.tasks.clone() }
    }

    /// Starts no more turns and jobs, and waits for the running ones: for the drain time of their types at most, or, if
    /// the node stops, until its time is over.
    pub async fn quiesce(&self, cause: DrainCause) -> DrainOutcome {
        let _pause = ServicePause::begin(&self.scheduler);
        self.wait_for_services(cause).await;
        let began = clock::monotonic();
        let is_drained = match cause {
            DrainCause::Shutdown { by } => Self::at_rest(&[self], by).await,
            DrainCause::HostMove | DrainCause::OwnerMove => {
                self.is_drained_by(|table| self.cuts_at(table, began, cause)).await
            }
        };
        if is_drained {
            return DrainOutcome::Drained;
        }
        tracing::info!(
            partition = %self.scheduler.partition(),
            "turns did not end within their drain time; the next owner runs their calls again"
        );
        self.cut_running();
        DrainOutcome::Overdue
    }

    /// Looks for a moment without a running turn, before a hand-over that is not urgent. From that moment on none begins, so
    /// the hand-over cuts off nothing. One long pause would block a turn that calls another actor of the partition.
    ///
    /// Each try holds `hand_overs`, so that it resumes no calls that another hand-over holds back. No work of a service
    /// begins until the result is dropped.
    pub async fn find_lull(&self, hand_overs: &AsyncMutex<()>) -> impl Send + use<> {
        let pause = ServicePause::begin(&self.scheduler);
        self.wait_for_services(DrainCause::OwnerMove).await;
        for _ in 0..LULL_TRIES {
            let alone = hand_overs.lock().await;
            let until = clock::monotonic().saturating_add(LULL_PAUSE);
            if self.is_drained_by(|_table| until).await || self.scheduler.table().closing {
                break;
            }
            self.scheduler.begin_waiting();
            drop(alone);
            tokio::time::sleep(LULL_PAUSE).await;
        }
        pause
    }

    /// If the node stops, half of its time remains for turns.
    async fn wait_for_services(&self, cause: DrainCause) {
        let limit = match cause {
            DrainCause::Shutdown { by } => SERVICE_DRAIN.min(by.saturating_since(clock::monotonic()) / 2),
            DrainCause::HostMove | DrainCause::OwnerMove => SERVICE_DRAIN,
        };
        let until = clock::monotonic().saturating_add(limit);
        let works = || {
            let table = self.scheduler.table();
            table.service_jobs > 0 && !table.mailboxes.is_ended()
        };
        while works() && clock::monotonic() < until {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// When a hand-over that began at `began` cuts off what still runs.
    fn cuts_at(&self, table: &OwnerTable, began: Instant, cause: DrainCause) -> Instant {
        let hosts = &self.catalog;
        let timeout = |actor: &ActorKey| DrainPlan::new(began, hosts.drain_config(actor), cause).until();
        // If no turn runs, the drain waits for jobs, or for writes whose outcome is not known yet.
        let of_writes = began.saturating_add(DEFAULT_DRAIN);
        table.mailboxes.running().map(|turn| timeout(&turn.actor)).max().unwrap_or(of_writes)
    }

    /// Starts no more turns and jobs, and waits until none runs. Returns false if some still run at `limit`.
    async fn is_drained_by(&self, limit: impl Fn(&OwnerTable) -> Instant) -> bool {
        loop {
            let drained = self.scheduler.drained.notified();
            tokio::pin!(drained);
            drained.as_mut().enable();
            let until = {
                let mut table = self.scheduler.table();
                let progress = table.mailboxes.quiesce();
                // After the end of the epoch, jobs do not count any more either.
                if progress == DrainProgress::Drained && (table.running_jobs == 0 || table.mailboxes.is_ended()) {
                    return true;
                }
                limit(&table)
            };
            let left = until.saturating_since(clock::monotonic());
            if tokio::time::timeout(left, drained).await.is_err() {
                return false;
            }
        }
    }

    /// Waits for a moment in which none of these partitions has a running turn or job, because their node stops. From
    /// that moment on, none begins. Returns false if there is no such moment until `by`.
    ///
    /// Calls that come meanwhile wait, but not all the time: a running turn may need one of them ([`CallPauses`]).
    pub async fn at_rest(partitions: &[&Self], by: Instant) -> bool {
        let longest = partitions.iter().map(|drain| drain.longest_drain()).max().unwrap_or(DEFAULT_DRAIN);
        let mut pauses = CallPauses::new(clock::monotonic(), longest, by);
        loop {
            let until = pauses.pause(clock::monotonic());
            let drained = join_all(partitions.iter().map(|drain| drain.is_drained_by(move |_table| until))).await;
            if !drained.contains(&false) {
                return true;
            }
            let Some(until) = pauses.serve(clock::monotonic()) else { return false };
            for drain in partitions {
                drain.scheduler.begin_waiting();
            }
            while clock::monotonic() < until && partitions.iter().any(|drain| drain.is_busy()) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    }

    /// The longest drain time of the running turns.
    fn longest_drain(&self) -> Duration {
        let (table, hosts) = (self.scheduler.table(), &self.catalog);
        let drains = table.mailboxes.running().map(|turn| hosts.drain_config(&turn.actor).timeout);
        drains.max().unwrap_or(DEFAULT_DRAIN)
    }

    /// Whether a turn or a job runs that the end of the epoch would cut off.
    pub fn is_busy(&self) -> bool {
        let table = self.scheduler.table();
        !table.mailboxes.is_ended() && (table.mailboxes.counts().running > 0 || table.running_jobs > 0)
    }

    /// Waits until no [`RunningJob`] exists, or the epoch has ended.
    pub async fn work_ended(&self) {
        let runs = || {
            let table = self.scheduler.table();
            table.running_jobs > 0 && !table.mailboxes.is_ended()
        };
        while runs() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Cuts off the turns and jobs that still run. Their callers get [`Error::Cut`].
    pub(super) fn cut_running(&self) {
        self.overdue.lock().cancel();
    }

    /// Whether the current hand-over has cut off the running turns.
    pub fn is_overdue(&self) -> bool {
        self.overdue.lock().is_cancelled()
    }

    /// Resolves when running turns and jobs do not count any more: the partition moves without them, or this node
    /// closes its store. Their callers must leave then, because the store stays open while they use the epoch.
    pub fn cut_off(&self) -> impl Future<Output = ()> + use<> {
        self.overdue.lock().clone().cancelled_owned()
    }

    /// Ends a hand-over. Calls that were held back start if this node still owns the partition; else they return to the
    /// router.
    pub fn resume(&self) {
        *self.overdue.lock() = self.tasks.stop_token();
        self.scheduler.begin_waiting();
    }

    /// Stops firing reminders because the node is about to stop. Calls are still served.
    pub fn stop_firing(&self) {
        self.scheduler.table().closing = true;
    }

    /// Ends all activations because the node stops. No turn starts any more, waiting calls return to the router, and
    /// activations with a running turn end after it.
    pub fn close(&self) {
        {
            let mut table = self.scheduler.table();
            table.closing = true;
            table.mailboxes.quiesce();
            for parked in table.mailboxes.take_parked(clock::monotonic()) {
                table.grants.remove(&parked.call);
            }
        }
        let scheduler = self.scheduler.clone();
        self.tasks.spawn(TaskKind::Work, "close", async move {
            scheduler.end_activations(EndReason::Shutdown, |_actor, _host| true).await;
        });
    }
}

/// No work of a service begins until this is dropped.
struct ServicePause(Arc<TurnScheduler>);

impl ServicePause {
    fn begin(scheduler: &Arc<TurnScheduler>) -> Self {
        scheduler.table().service_pauses += 1;
        Self(scheduler.clone())
    }
}

impl Drop for ServicePause {
    fn drop(&mut self) {
        self.0.table().service_pauses -= 1;
    }
}

/// Work without a turn, which counts as running until this is dropped: a job, the commit of a gate, or the work of a
/// service. A hand-over waits for it.
pub struct RunningJob {
    scheduler: Arc<TurnScheduler>,
    is_of_service: bool,
}

impl RunningJob {
    /// # Errors
    ///
    /// The node stops, or hands the partition over.
    pub(super) fn begin(scheduler: &Arc<TurnScheduler>) -> Result<Self, Error> {
        let mut table = scheduler.table();
        if table.closing || !table.mailboxes.is_open() {
            return Err(Error::NotServing(scheduler.partition()));
        }
        table.running_jobs += 1;
        Ok(Self { scheduler: scheduler.clone(), is_of_service: false })
    }

    /// As [`Self::begin`]. A hand-over refuses this earlier, and waits for it longer.
    pub(super) fn of_service(scheduler: &Arc<TurnScheduler>) -> Result<Self, Error> {
        let mut table = scheduler.table();
        if table.closing || !table.mailboxes.is_open() || table.service_pauses > 0 {
            return Err(Error::NotServing(scheduler.partition()));
        }
        table.running_jobs += 1;
        table.service_jobs += 1;
        Ok(Self { scheduler: scheduler.clone(), is_of_service: true })
    }

    /// Begins the rest of work that has begun before: a commit, or an answer that waits for one. That is also allowed
    /// during a hand-over.
    pub(super) fn continued(scheduler: &Arc<TurnScheduler>) -> Self {
        scheduler.table().running_jobs += 1;
        Self { scheduler: scheduler.clone(), is_of_service: false }
    }
}

impl Drop for RunningJob {
    fn drop(&mut self) {
        let mut table = self.scheduler.table();
        table.running_jobs -= 1;
        table.service_jobs -= usize::from(self.is_of_service);
        drop(table);
        self.scheduler.drained.notify_waiters();
    }
}
