//! Waits for the work of an epoch that no other owner can take over.
//!
//! That work is the *jobs*: those of apps, and the work of *services*, such as the broker and
//! workflows, that run at an owner. They end first, while turns continue, because they may take
//! long and may call the actors of the partition. Running turns are handed over
//! ([`EpochHandover`](super::handover)), unless there is no next owner yet
//! ([`OwnerDrain::quiesce_all`]).

use std::sync::Arc;
use std::time::Duration;

use callboard_actors_core::activation::EndReason;
use callboard_actors_core::final_drain::FinalDrain;
use callboard_actors_core::mailbox::{CallId, DrainProgress};
use callboard_base::clock;
use callboard_base::tasks::{TaskKind, Tasks};
use callboard_cluster_core::placement::DrainCause;
use callboard_util::Instant;
use futures_util::future::select_all;
use tokio_util::sync::CancellationToken;

use super::context::OwnerContext;
use super::scheduler::TurnScheduler;
use super::table::EpochOwner;
use crate::protocol::owner_error::Error;

/// The longest wait for jobs while turns continue.
const JOB_DRAIN_TIMEOUT: Duration = Duration::from_secs(20);
/// How often a node without a successor looks for held calls that its turns need.
const NESTED_CALL_DELAY: Duration = Duration::from_millis(5);

/// When the partitions of a node that stops are served again, if no running node can inherit their
/// turns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NextOwner {
    /// Another process takes the store that the nodes of this machine share, and serves the waiting
    /// calls. Jobs must end before that.
    StartsAtOnce,
    /// Waiting calls may fail, so those that came before the stop are still served, for half of the
    /// time. Jobs end later.
    AfterRestart,
}

/// The drain of one epoch.
pub(crate) struct OwnerDrain {
    scheduler: Arc<TurnScheduler>,
    /// Cancelled with the node's tasks. Every turn waits for it, so each epoch has its own token,
    /// to avoid contention on a common one.
    stopped: CancellationToken,
    tasks: Tasks,
}

impl OwnerDrain {
    pub(super) fn new(context: &OwnerContext, scheduler: Arc<TurnScheduler>) -> Self {
        Self {
            scheduler,
            stopped: context.tasks.stop_token(),
            tasks: context.tasks.clone(),
        }
    }

    /// Waits for the running jobs, and lets no other begin until the result is dropped. The next
    /// owner repeats a job that takes too long.
    ///
    /// On a node that stops, turns continue for half of its time at most, because those that begin
    /// need the other half. Jobs may use that half, too, as long as no call has to wait for it.
    pub async fn finish_jobs(&self, cause: DrainCause) -> JobPause {
        let pause = JobPause::begin(&self.scheduler);
        let now = clock::monotonic();
        let scheduler = &self.scheduler;
        let is_busy = |owner: &EpochOwner| owner.has_jobs() || owner.is_renewing_tokens();
        let DrainCause::Shutdown { by } = cause else {
            let deadline = now.saturating_add(JOB_DRAIN_TIMEOUT);
            scheduler.wait_while(deadline, is_busy).await;
            return pause;
        };

        let half = JOB_DRAIN_TIMEOUT.min(by.saturating_since(now) / 2);
        scheduler
            .wait_while(now.saturating_add(half), is_busy)
            .await;
        scheduler.report(|owner| owner.mailboxes.quiesce());
        let delays_no_call =
            |owner: &EpochOwner| owner.has_jobs() && owner.mailboxes.counts().waiting == 0;
        scheduler.wait_while(by, delays_no_call).await;
        pause
    }

    /// Waits for a moment in which none of these partitions has a running turn, because their node
    /// stops before the next owner starts. From that moment on, none begins. Returns false if there
    /// is no such moment until `deadline`.
    ///
    /// Calls that come meanwhile wait, unless a running turn may need them ([`FinalDrain`]).
    pub async fn quiesce_all(
        partitions: &[&Self],
        next_owner: NextOwner,
        deadline: Instant,
    ) -> bool {
        let began = clock::monotonic();
        let backlog_until = match next_owner {
            NextOwner::StartsAtOnce => began,
            NextOwner::AfterRestart => began.saturating_add(deadline.saturating_since(began) / 2),
        };
        let first_new_calls: Vec<_> = partitions.iter().map(|drain| drain.pause_calls()).collect();
        let mut final_drain = FinalDrain::new(began, deadline);

        loop {
            let now = clock::monotonic();
            let mut running = Vec::new();
            for drain in partitions {
                drain
                    .scheduler
                    .calls
                    .report(|waits, _since| !waits, &mut running);
            }
            let needed = final_drain.observe(now, &running);

            let mut is_quiescent = true;
            for (drain, first_new) in partitions.iter().zip(&first_new_calls) {
                // Start the backlog: the calls that arrived before the stop. Check before and after
                // that, because a turn that ends in between may free an actor with a backlog.
                is_quiescent &= drain.is_quiescent(next_owner);
                drain.scheduler.start_selected_calls(|call, _turn| {
                    call.0 < first_new.0 && now < backlog_until
                });
                is_quiescent &= drain.is_quiescent(next_owner);
            }
            if is_quiescent || now >= deadline {
                return is_quiescent;
            }

            for drain in partitions {
                drain
                    .scheduler
                    .start_selected_calls(|_call, turn| turn.is_needed(&needed));
            }
            let progress = partitions
                .iter()
                .map(|drain| Box::pin(drain.scheduler.progress.notified()));
            let _ = tokio::time::timeout(NESTED_CALL_DELAY, select_all(progress)).await;
        }
    }

    /// Starts no more turns and jobs. Returns an id above those of all calls that have arrived.
    fn pause_calls(&self) -> CallId {
        self.scheduler.report(|owner| {
            owner.mailboxes.quiesce();
            owner.next_call()
        })
    }

    fn is_quiescent(&self, next_owner: NextOwner) -> bool {
        let has_no_turn =
            self.scheduler.table().owner.mailboxes.quiesce() == DrainProgress::Drained;
        match next_owner {
            NextOwner::StartsAtOnce => has_no_turn && !self.is_busy(),
            NextOwner::AfterRestart => has_no_turn,
        }
    }

    /// Whether a turn, a commit or a job runs.
    pub fn is_busy(&self) -> bool {
        let owner = &self.scheduler.table().owner;
        let has_turns = owner.mailboxes.counts().running > 0;
        !owner.is_over() && (has_turns || owner.has_commits() || owner.has_jobs())
    }

    /// Waits until no job or commit runs, or the epoch has ended. No job begins meanwhile.
    pub async fn wait_for_work(&self) {
        let _pause = JobPause::begin(&self.scheduler);
        let has_work = |owner: &EpochOwner| owner.has_jobs() || owner.has_commits();
        self.scheduler.wait_while(Instant::MAX, has_work).await;
    }

    /// Resolves when this node closes its store. Callers of turns and jobs must leave then, because
    /// the store stays open while they use the epoch.
    pub async fn stopped(&self) {
        self.stopped.cancelled().await;
    }

    /// Stops firing reminders because the node is about to stop. Calls are still served.
    pub fn stop_firing(&self) {
        self.scheduler.report(EpochOwner::begin_stop);
    }

    /// Ends all activations because the node stops. No turn starts any more, waiting calls return
    /// to the router, and activations with a running turn end after it.
    pub fn close(&self) {
        {
            let mut table = self.scheduler.table();
            table.owner.begin_stop();
            table.owner.mailboxes.quiesce();
            for parked in table.owner.mailboxes.take_parked(clock::monotonic()) {
                table.grants.remove(&parked.call);
            }
        }

        let scheduler = self.scheduler.clone();
        self.tasks.spawn(TaskKind::Work, "close", async move {
            scheduler
                .end_activations(EndReason::Shutdown, |_actor, _host| true)
                .await;
        });
    }
}

/// A guard that keeps jobs from beginning until it is dropped.
pub(crate) struct JobPause(Arc<TurnScheduler>);

impl JobPause {
    fn begin(scheduler: &Arc<TurnScheduler>) -> Self {
        scheduler.report(EpochOwner::pause_jobs);
        Self(scheduler.clone())
    }
}

impl Drop for JobPause {
    fn drop(&mut self) {
        self.0.report(EpochOwner::resume_jobs);
    }
}

/// Work without a turn, which counts as running until this is dropped: a job of an app, or the work
/// of a service. A hand-over waits for it.
pub struct RunningJob(Arc<TurnScheduler>);

impl RunningJob {
    /// Registers a running job.
    ///
    /// # Errors
    ///
    /// The node stops, or hands the partition over.
    pub(super) fn begin(scheduler: &Arc<TurnScheduler>) -> Result<Self, Error> {
        if !scheduler.table().owner.begin_job() {
            return Err(Error::NotServing(scheduler.partition()));
        }
        Ok(Self(scheduler.clone()))
    }
}

impl Drop for RunningJob {
    fn drop(&mut self) {
        self.0.report(EpochOwner::end_job);
    }
}
