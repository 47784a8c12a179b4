//! Fires one due occurrence of a reminder: runs a turn of the actor, and commits the outcome to the
//! log.
//!
//! An *occurrence* is one due time of a schedule, and a *firing* is its delivery. An *attempt* is a
//! try that counts against the failure policy.
//!
//! The owner fires the occurrence until the log says that the app has handled it or that it was
//! dropped. So it fires at least once, never early, and is never skipped silently. An attempt of
//! the failure policy is used up only if the app was called and responded with an error or not at
//! all. A missing host, a quarantine (the app may still run an abandoned handler of the actor), a
//! full mailbox or a change of owner uses up no attempt.
//!
//! Without a failure policy, the last occurrence of a schedule is not lost when it is dropped: the
//! reminder stays, [parked](StoredReminder::is_parked).
//!
//! A reminder may choose to leave out missed firings. One [`FiringStep`] then covers several
//! firings, and one commit ends them.
//!
//! An app's jobs are reminders, too. They have no turn: any instance of the app runs them. The
//! reminders of workflows go to the workflow engine, through [`EpochServices`].
//!
//! The callback is "Invoke reminder" in Dapr's "Actors API reference".

mod callback;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use callboard_actors_core::activation::REPLACEMENT_DELAY;
use callboard_actors_core::due::{ReminderFiring, ReminderId};
use callboard_actors_core::mailbox::RequestKind;
use callboard_actors_core::missed::{FiringStep, MissedFirings, OverdueFiring};
use callboard_app::jobs;
use callboard_base::clock;
use callboard_base::held::BackgroundMemory;
use callboard_dapr::reminder::{
    AfterFailure, StoredSchedule, after_failure, is_parked_on_failure, job,
};
use callboard_machine::partition::{ActorOp, HoldScope, StoredReminder};
use callboard_raft::{OwnerLease, PartitionReplica};
use callboard_telemetry::stats::{response_body, response_status};
use callboard_telemetry::traces::span::Span;
use callboard_types::{ActorKey, Timestamp};
use callboard_util::Instant;
use http::HeaderMap;
use tokio::sync::OwnedSemaphorePermit;

use self::callback::{FiringResult, classify_response};
pub(crate) use self::callback::{job_error, job_headers, reminder_callback};
use super::context::OwnerContext;
use super::drain::{OwnerDrain, RunningJob};
use super::intents::reminders_dropped;
use super::scheduler::TurnScheduler;
use super::services::{EpochServices, FiringOutcome, ServiceFiring};
use super::turn::TurnRunner;
use super::writes::{OwnerWrites, StateWrite};
use crate::protocol::owner_error::Error;
use crate::protocol::{ActorTurn, BoxedResponse};

/// The delay before a retry that uses up no attempt.
const POSTPONE_DELAY: Duration = Duration::from_millis(500);
/// How long a firing counts against `reminder_turns`. If its actor is busy or its handler slow, it
/// then counts against `late_reminder_turns`, as soon as that has capacity. So slow firings do not
/// delay the others.
pub(super) const LATE_FIRING_THRESHOLD: Duration = Duration::from_secs(5);

/// Fires the reminders and jobs of one epoch.
pub(super) struct ReminderRunner {
    pub partition: PartitionReplica,
    pub lease: OwnerLease,
    pub scheduler: Arc<TurnScheduler>,
    pub turns: Arc<TurnRunner>,
    pub writes: Arc<OwnerWrites>,
    pub drain: Arc<OwnerDrain>,
    pub services: Arc<EpochServices>,
    /// Has the node's permits for reminder turns.
    pub context: OwnerContext,
}

impl ReminderRunner {
    /// Tries once to fire the occurrence. Afterwards the log has its outcome, or the *due table*,
    /// the owner's queue of due reminders, has it again.
    pub async fn fire(self: Arc<Self>, firing: ReminderFiring) {
        if firing.id.actor.is_service_key() {
            return self.fire_at_service(&firing).await;
        }
        if !self.context.hosts.catalog().has_any_host() {
            return self.park(&firing);
        }

        // Take the permit before the turn. A firing that held the actor's turn while it waits for a
        // permit could wait for another firing that waits for that turn.
        let share = self
            .context
            .reminder_shares
            .for_type(&firing.id.actor.actor_type);
        let shared_permits = &self.context.reminder_turns;
        let Some(permit) = share
            .permit(shared_permits, &firing.id.actor.actor_type)
            .await
        else {
            return;
        };

        let Some((reminder, _memory)) = self.load_within_memory(&firing).await else {
            return;
        };
        let step = self.plan_step(&firing, &reminder);
        if !step.should_deliver {
            let reason = format!(
                "missed firings: {}. The choice for them is `none`",
                step.missed
            );
            let op = outcome_op(
                &firing,
                step,
                next_due(&firing, &reminder, step),
                Some(reason),
            );
            return self.commit(&firing, op).await;
        }

        match self.call_app(&firing, &reminder, step, permit).await {
            FiringResult::Handled(_response) => {
                self.commit(&firing, fired_op(&firing, &reminder, step))
                    .await
            }
            FiringResult::Postponed => self.postpone(&firing),
            FiringResult::Unwanted => self.resolve(&firing),
            FiringResult::NoHost => self.park(&firing),
            FiringResult::Failed(reason) => {
                self.handle_failure(&firing, &reminder, step, reason).await
            }
            FiringResult::Permanent(reason) => self.give_up(&firing, &reminder, step, reason).await,
        }
    }

    /// Hands the firing to the service that owns the reminder, and acts on the outcome.
    async fn fire_at_service(&self, firing: &ReminderFiring) {
        if self.load_or_settle(firing).await.is_none() {
            return;
        }

        let service_firing = ServiceFiring {
            actor: firing.id.actor.clone(),
            due: firing.due,
        };
        match self.services.fire(&service_firing).await {
            FiringOutcome::Done => {
                if self.load_or_settle(firing).await.is_none() {
                    return;
                }

                let ReminderFiring {
                    reminder_version,
                    occurrence,
                    ..
                } = *firing;
                let name = firing.id.name.to_string();
                self.commit(
                    firing,
                    ActorOp::ReminderFired {
                        name,
                        reminder_version,
                        occurrence,
                        next: None,
                        skipped: 0,
                    },
                )
                .await;
            }
            FiringOutcome::Held => {
                // The service has the work, so the reminder stays due without firing again.
                let is_held = self.scheduler.table().due.hold(firing);
                if is_held {
                    self.scheduler.maintenance_wake.notify_one();
                } else {
                    self.postpone(firing);
                }
            }
            FiringOutcome::Again => self.postpone(firing),
            FiringOutcome::NoHost => self.park(firing),
        }
    }

    /// Loads the reminder like [`Self::load_or_settle`], once there is memory for its data and for
    /// the copy in the request.
    async fn load_within_memory(
        &self,
        firing: &ReminderFiring,
    ) -> Option<(StoredReminder, BackgroundMemory)> {
        let reminder = self.load_or_settle(firing).await?;
        let bytes = 2 * reminder.spec.data.as_deref().map_or(0, <[u8]>::len);
        let user = &firing.id.actor.actor_type;
        if let Some(memory) = BackgroundMemory::try_reserve(user, bytes) {
            return Some((reminder, memory));
        }

        drop(reminder);
        let memory = Box::pin(BackgroundMemory::wait_for(user, bytes)).await;
        Some((self.load_or_settle(firing).await?, memory))
    }

    /// Loads the stored reminder if it may fire. Otherwise resolves or postpones the firing, and
    /// returns `None`.
    async fn load_or_settle(&self, firing: &ReminderFiring) -> Option<StoredReminder> {
        let restore_hold = self.partition.hold();
        if restore_hold.covers(&firing.id.actor) {
            if restore_hold.scope == HoldScope::Whole {
                // A restore is in progress. Sleeping while `fire` holds its permit throttles the
                // other firings, so that they do not slow the restore down.
                tokio::time::sleep(POSTPONE_DELAY).await;
            }
            self.postpone(firing);
            return None;
        }

        match self
            .partition
            .reader()
            .reminder(&firing.id.actor, &firing.id.name)
        {
            Ok(Some(reminder))
                if reminder.reminder_version == firing.reminder_version
                    && reminder.occurrence == firing.occurrence =>
            {
                return Some(reminder);
            }
            Ok(_replaced_or_gone) => self.resolve(firing),
            Err(error) => {
                tracing::error!(
                    actor = %firing.id.actor,
                    %error,
                    "cannot read a due reminder; trying again"
                );
                self.postpone(firing);
            }
        }
        None
    }

    /// Decides which firing of the schedule this try is for. Each try decides again, because more
    /// firings may be due by then.
    fn plan_step(&self, firing: &ReminderFiring, reminder: &StoredReminder) -> FiringStep {
        let ReminderId { actor, name } = &firing.id;
        let due = firing.due;
        let number = reminder.number();

        let choice =
            self.context
                .hosts
                .catalog()
                .missed_firings(&self.context.missed_firings, actor, name);
        // With `All`, each step is one firing, which needs no schedule.
        let schedule = if choice == MissedFirings::All {
            None
        } else {
            parse_schedule(actor, reminder)
        };

        let overdue = OverdueFiring {
            due,
            number,
            registered: reminder.registered,
            attempt: firing.attempt,
        };
        match schedule {
            Some(schedule) => choice.step(&schedule, overdue, clock::wall()),
            None => FiringStep {
                due,
                number,
                missed: 0,
                should_deliver: true,
            },
        }
    }

    /// Applies the failure policy: schedules another attempt, or drops the firing.
    async fn handle_failure(
        &self,
        firing: &ReminderFiring,
        reminder: &StoredReminder,
        step: FiringStep,
        reason: String,
    ) {
        // The successor of a replaced reminder is held back as long as this firing is pending.
        if !self.scheduler.table().due.is_current(firing) {
            tokio::time::sleep(REPLACEMENT_DELAY).await;
        }

        let is_last = next_due(firing, reminder, step).is_none();
        match after_failure(reminder.spec.policy, firing.attempt, is_last) {
            AfterFailure::Retry { after } => {
                tracing::debug!(
                    actor = %firing.id.actor, attempt = firing.attempt, why = reason,
                    "the app failed a reminder; trying again"
                );
                self.scheduler
                    .table()
                    .due
                    .retry_at(firing, clock::wall().saturating_add(after));
                self.scheduler.maintenance_wake.notify_one();
            }
            AfterFailure::GiveUp => self.give_up(firing, reminder, step, reason).await,
        }
    }

    /// Runs the firing as a turn or a job. If that takes long, trades `permit` for one of the late
    /// turns.
    async fn call_app(
        &self,
        firing: &ReminderFiring,
        reminder: &StoredReminder,
        step: FiringStep,
        permit: OwnedSemaphorePermit,
    ) -> FiringResult {
        let mut trace = HeaderMap::new();
        let mut span = Span::root(&mut trace, || {
            format!("Reminder/{}", firing.id.actor.actor_type)
        });
        let stats = self.context.hosts.local().stats();
        let actor = &firing.id.actor;
        let is_job = job::parse_app_id(&actor.actor_type).is_some();
        // A reminder has no calling app, and continues no call chain.
        let (caller, chain) = ("", None);
        let watch = (!is_job).then(|| stats.actor_call(caller, actor, "remind", chain, &mut trace));

        let mut turn = pin!(async {
            match job::parse_app_id(&firing.id.actor.actor_type) {
                Some(app_id) => self.run_job(firing, reminder, step, app_id).await,
                None => {
                    self.turns
                        .run(Arc::new(self.build_turn(firing, reminder, step, trace)))
                        .await
                }
            }
        });
        let late = async {
            tokio::time::sleep(LATE_FIRING_THRESHOLD).await;
            self.context.late_reminder_turns.acquire().await
        };

        let response = tokio::select! {
            biased;
            response = &mut turn => response,
            _late = late => {
                drop(permit);
                turn.await
            }
        };

        span.set_outcome(&response);
        match (watch, &response) {
            (Some(watch), Ok(_) | Err(Error::App(_))) => {
                watch.end_with_body(response_status(&response), response_body(&response))
            }
            // The app was not called, and the firing is tried again.
            (Some(watch), Err(_)) => watch.discard(),
            (None, _) => {}
        }
        classify_response(response)
    }

    /// Builds the turn in which the actor handles the reminder.
    fn build_turn(
        &self,
        firing: &ReminderFiring,
        reminder: &StoredReminder,
        step: FiringStep,
        trace: HeaderMap,
    ) -> ActorTurn {
        let mut call = reminder_callback(
            &firing.id.actor,
            &firing.id.name,
            reminder.spec.data.as_deref(),
            Some(step),
        );
        call.headers.extend(trace);

        let scheduler = self.scheduler.clone();
        let current = firing.clone();
        ActorTurn {
            cause: None,
            is_still_needed: Some(Arc::new(move || scheduler.table().due.is_current(&current))),
            fired_op: Some(Box::new(fired_op(firing, reminder, step))),
            // The firing waits without a deadline, and so keeps its position in the mailbox.
            // Otherwise a busy actor might never handle it.
            ..ActorTurn::new(
                RequestKind::Reminder,
                firing.id.actor.clone(),
                call,
                Instant::MAX,
            )
        }
    }

    /// Runs a job in an instance of its app.
    async fn run_job(
        &self,
        firing: &ReminderFiring,
        job: &StoredReminder,
        step: FiringStep,
        app_id: &str,
    ) -> Result<BoxedResponse, Error> {
        let hosts = &self.context.hosts;
        let host = hosts
            .catalog()
            .choose_instance(&firing.id.actor.namespace, app_id)
            .ok_or(Error::NoHost)?;
        self.lease.check()?;
        if !self.scheduler.table().due.is_current(firing) {
            return Err(Error::Unwanted);
        }

        let running = RunningJob::begin(&self.scheduler)?;
        let data = jobs::decode_data(job.spec.data.as_deref());
        let result = tokio::select! {
            biased;
            result = hosts.run_job(host, app_id, &firing.id.name, data, job_headers(step)) => {
                result
            }
            // The drain is over, which cuts the job off. The next owner runs it again.
            () = self.drain.stopped() => return Err(Error::Cut),
        };

        let mut response = result.map_err(job_error)?;
        // The job counts as running until the response is dropped, so that a hand-over also waits
        // for the commit of its outcome.
        response.extensions_mut().insert(Arc::new(running));
        Ok(response)
    }

    /// Drops an occurrence that has failed for `reason`, or parks its reminder.
    async fn give_up(
        &self,
        firing: &ReminderFiring,
        reminder: &StoredReminder,
        step: FiringStep,
        reason: String,
    ) {
        let subject = job::describe(&firing.id.actor, &firing.id.name);
        let attempts = firing.attempt;
        let mut next = next_due(firing, reminder, step);

        if is_parked_on_failure(reminder.spec.policy, next.is_none()) {
            tracing::warn!(attempts, why = reason, "{subject} is parked");
            next = Some(StoredReminder::PARKED);
        } else {
            tracing::warn!(attempts, why = reason, "a firing of {subject} is dropped");
            let problems = self.context.tasks.problems();
            problems.record(reminders_dropped(&firing.id.actor), 1);
        }
        self.commit(firing, outcome_op(firing, step, next, Some(reason)))
            .await;
    }

    /// Commits the operation, with retries. Returns when the log has the outcome, or when the epoch
    /// is over; the next owner then fires the occurrence again.
    ///
    /// An operation that is rejected or too large is not retried. The stored reminder is then
    /// unchanged, and fires again when a scan finds it.
    async fn commit(&self, firing: &ReminderFiring, op: ActorOp) {
        loop {
            let write = StateWrite {
                author: None,
                ops: vec![op.clone()],
                now: clock::wall(),
            };
            match self.writes.commit(&firing.id.actor, write).await {
                Ok(()) | Err(Error::Rejected(_) | Error::TooLarge(_)) => {
                    return self.resolve(firing);
                }
                Err(_) if self.scheduler.is_over() || self.context.tasks.is_stopping() => return,
                // The command affects only this occurrence, so it may be proposed again.
                Err(error) => {
                    tracing::debug!(
                        actor = %firing.id.actor, %error,
                        "cannot commit the outcome of a reminder's firing yet; trying again"
                    );
                    tokio::time::sleep(POSTPONE_DELAY).await;
                }
            }
        }
    }

    /// Removes the firing from the due table, so that it is not retried.
    fn resolve(&self, firing: &ReminderFiring) {
        self.scheduler.table().due.resolve(firing);
        self.scheduler.maintenance_wake.notify_one();
    }

    /// Sets the firing aside until its type has a host, or postpones it if that is not possible.
    fn park(&self, firing: &ReminderFiring) {
        let parked = self.scheduler.table().park(firing);
        if parked {
            self.scheduler.maintenance_wake.notify_one();
        } else {
            self.postpone(firing);
        }
    }

    /// Retries the firing after [`POSTPONE_DELAY`], without using up an attempt.
    fn postpone(&self, firing: &ReminderFiring) {
        self.scheduler
            .table()
            .due
            .postpone(firing, clock::wall().saturating_add(POSTPONE_DELAY));
        self.scheduler.maintenance_wake.notify_one();
    }
}

/// When the occurrence after this step is due, if the schedule has one.
fn next_due(
    firing: &ReminderFiring,
    reminder: &StoredReminder,
    step: FiringStep,
) -> Option<Timestamp> {
    parse_schedule(&firing.id.actor, reminder)?.next(step.due, step.number)
}

/// Builds the operation that ends an occurrence that the app has handled.
fn fired_op(firing: &ReminderFiring, reminder: &StoredReminder, step: FiringStep) -> ActorOp {
    outcome_op(firing, step, next_due(firing, reminder, step), None)
}

/// Builds the operation that ends the occurrence. `dropped` says why it was dropped, if it was.
fn outcome_op(
    firing: &ReminderFiring,
    step: FiringStep,
    next: Option<Timestamp>,
    dropped: Option<String>,
) -> ActorOp {
    let skipped = step.number.saturating_sub(firing.occurrence);
    let name = firing.id.name.to_string();
    let ReminderFiring {
        reminder_version,
        occurrence,
        ..
    } = *firing;

    match dropped {
        None => ActorOp::ReminderFired {
            name,
            reminder_version,
            occurrence,
            next,
            skipped,
        },
        Some(reason) => ActorOp::ReminderDropped {
            name,
            reminder_version,
            occurrence,
            next,
            skipped,
            reason,
        },
    }
}

/// Parses the schedule as the app registered it. Logs an error if it is invalid.
fn parse_schedule(actor: &ActorKey, reminder: &StoredReminder) -> Option<StoredSchedule> {
    let spec = &reminder.spec;
    let texts = (&*spec.due_time, &*spec.period, &*spec.ttl);
    match StoredSchedule::read(&actor.actor_type, texts, spec.repeats, reminder.registered) {
        Ok(schedule) => Some(schedule),
        Err(error) => {
            tracing::error!(
                %actor,
                error = error.to_string(),
                "cannot read a stored reminder's schedule; the reminder ends"
            );
            None
        }
    }
}
