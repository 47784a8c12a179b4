//! Lets the work of an epoch end that no other owner can take over.
//!
//! That is the *jobs*: those of apps, and the work of services. They end first, while turns go on, because they may take long
//! and may call the actors of the partition. Running turns are handed over ([`EpochHandover`](super::handover)), unless there
//! is no next owner yet ([`OwnerDrain::at_rest`]).

use std::sync::Arc;
use std::time::Duration;

use callboard_base::clock;
use callboard_base::tasks::{TaskKind, Tasks};
use callboard_engine::Instant;
use callboard_engine::actor::activation::EndReason;
use callboard_engine::actor::drain::{CallPauses, DrainCause};
use callboard_engine::actor::mailbox::DrainProgress;
use futures_util::future::join_all;
use tokio_util::sync::CancellationToken;

use super::context::OwnerContext;
use super::host_catalog::HostCatalog;
use super::scheduler::TurnScheduler;
use super::table::OwnerTable;
use crate::protocol::owner_error::Error;

/// How often a drain checks what still runs.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The longest wait for jobs while turns go on.
const JOB_DRAIN: Duration = Duration::from_secs(20);

/// The drain of one epoch.
pub(crate) struct OwnerDrain {
    scheduler: Arc<TurnScheduler>,
    /// Cancelled with the node's tasks. Each turn waits for it, so each epoch has a token of its own.
    stopped: CancellationToken,
    catalog: Arc<HostCatalog>,
    tasks: Tasks,
}

impl OwnerDrain {
    pub(super) fn new(context: &OwnerContext, scheduler: Arc<TurnScheduler>) -> Self {
        let catalog = context.hosts.catalog().clone();
        Self { scheduler, stopped: context.tasks.stop_token(), catalog, tasks: context.tasks.clone() }
    }

    /// Waits for the running jobs, and lets no other begin until the result is dropped. The next owner repeats a job that
    /// takes too long.
    ///
    /// On a node that stops, turns go on for half of its time at most, because those that begin need the other half. Jobs may
    /// use that half, too, as long as no call has to wait for it.
    pub async fn finish_jobs(&self, cause: DrainCause) -> JobPause {
        let pause = JobPause::begin(&self.scheduler);
        let now = clock::monotonic();
        // The notice must name the token that the host has. So a renewal that is under way is waited for like a job.
        let is_busy = |table: &OwnerTable| table.running_jobs > 0 || !table.unrenewed.is_empty();
        let DrainCause::Shutdown { by } = cause else {
            self.wait_while(now.saturating_add(JOB_DRAIN), is_busy).await;
            return pause;
        };

        let half = JOB_DRAIN.min(by.saturating_since(now) / 2);
        self.wait_while(now.saturating_add(half), is_busy).await;
        self.scheduler.table().mailboxes.quiesce();
        self.wait_while(by, |table| table.running_jobs > 0 && table.mailboxes.counts().waiting == 0).await;
        pause
    }

    /// Waits while the epoch lasts and `holds` is true, until `limit` at most.
    async fn wait_while(&self, limit: Instant, holds: impl Fn(&OwnerTable) -> bool) {
        let waits = || {
            let table = self.scheduler.table();
            !table.mailboxes.is_ended() && holds(&table)
        };
        while waits() && clock::monotonic() < limit {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits for a moment in which none of these partitions has a running turn or job, because their node stops before the
    /// next owner starts. From that moment on, none begins. Returns false if there is no such moment until `by`.
    ///
    /// Calls that come meanwhile wait, but not all the time: a running turn may need one of them ([`CallPauses`]).
    pub async fn at_rest(partitions: &[&Self], by: Instant) -> bool {
        let longest = partitions.iter().filter_map(|drain| drain.longest_drain()).max();
        let mut pauses = CallPauses::new(clock::monotonic(), longest, by);
        loop {
            let until = pauses.pause(clock::monotonic());
            let drained = join_all(partitions.iter().map(|drain| drain.is_drained_by(until))).await;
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

    /// Starts no more turns and jobs, and waits until none runs. Returns false if some still run at `limit`.
    async fn is_drained_by(&self, limit: Instant) -> bool {
        loop {
            let drained = self.scheduler.drained.notified();
            tokio::pin!(drained);
            drained.as_mut().enable();
            let progress = self.scheduler.table().mailboxes.quiesce();
            if progress == DrainProgress::Drained && !self.is_busy() {
                return true;
            }
            if tokio::time::timeout(limit.saturating_since(clock::monotonic()), drained).await.is_err() {
                return false;
            }
        }
    }

    /// The longest drain time that the app of a running turn has sent.
    fn longest_drain(&self) -> Option<Duration> {
        let table = self.scheduler.table();
        table.mailboxes.running().filter_map(|turn| self.catalog.last_config(&turn.actor)?.drain_timeout).max()
    }

    /// Whether a turn, a commit or a job runs.
    pub fn is_busy(&self) -> bool {
        let table = self.scheduler.table();
        let running = table.mailboxes.counts().running + table.pending_commits + table.running_jobs;
        !table.mailboxes.is_ended() && running > 0
    }

    /// Waits until no job or commit runs, or the epoch has ended.
    pub async fn work_ended(&self) {
        self.wait_while(Instant::MAX, |table| table.running_jobs + table.pending_commits > 0).await;
    }

    /// Resolves when this node closes its store. Callers of turns and jobs must leave then, because the store stays open
    /// while they use the epoch.
    pub async fn stopped(&self) {
        self.stopped.cancelled().await;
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

/// No job begins until this is dropped.
pub(crate) struct JobPause(Arc<TurnScheduler>);

impl JobPause {
    fn begin(scheduler: &Arc<TurnScheduler>) -> Self {
        scheduler.table().job_pauses += 1;
        Self(scheduler.clone())
    }
}

impl Drop for JobPause {
    fn drop(&mut self) {
        self.0.table().job_pauses -= 1;
    }
}

/// Work without a turn, which counts as running until this is dropped: a job of an app, or the work of a service. A
/// hand-over waits for it.
pub struct RunningJob(Arc<TurnScheduler>);

impl RunningJob {
    /// # Errors
    ///
    /// The node stops, or hands the partition over.
    pub(super) fn begin(scheduler: &Arc<TurnScheduler>) -> Result<Self, Error> {
        let mut table = scheduler.table();
        if table.closing || !table.mailboxes.is_open() || table.job_pauses > 0 {
            return Err(Error::NotServing(scheduler.partition()));
        }
        table.running_jobs += 1;
        Ok(Self(scheduler.clone()))
    }
}

impl Drop for RunningJob {
    fn drop(&mut self) {
        self.0.table().running_jobs -= 1;
        self.0.drained.notify_waiters();
    }
}
