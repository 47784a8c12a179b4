//! The task of one workflow instance, for as long as it has work in flight.
//!
//! To save a commit, a start, a result or an event is not stored first. A worker replays the
//! history with it at once (a *turn*), and one commit has the event and all that follows from it.
//! If the replay is slow, the event is stored alone: a worker that waits for the response to its
//! result may have no slot for the replay.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use callboard_actors::owner::{Error, FiringOutcome};
use callboard_base::clock;
use callboard_proto::taskhub::OrchestrationStatus;
use callboard_telemetry::traces::repeated::RepeatedLine;
use callboard_types::{ActorKey, Timestamp};
use callboard_workflow_core::execution::Execution;
use callboard_workflow_core::instance::WorkflowInstance;
use callboard_workflow_core::keys::{InstanceKey, WorkflowApp};
use callboard_workflow_core::requests::{ChangeResponse, InstanceChange};
use callboard_workflow_core::rows::InstanceAddress;
use callboard_workflow_core::stored::{InstanceCommit, Uncommitted};
use callboard_workflow_core::workers::WorkerDirectory;
use futures_util::future::OptionFuture;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::Instant;

use super::context::WorkflowContext;
use super::flights::{FlightEnd, InstanceFlights};
use super::memory::InstanceCharge;
use super::stalls::TriedWorkers;
use super::store::{InstanceFailure, InstanceStore};
use super::waiters::StatusWaiters;
use crate::lines::Place;
use crate::load::InstanceLoad;
use crate::protocol::{DeclinedActivity, InstanceReply};

/// How long a change waits for a turn with which it can share its commit.
const COMMIT_LINGER: Duration = Duration::from_millis(50);

/// The state that the instances of one epoch share.
pub(super) struct EpochInstances {
    pub store: InstanceStore,
    pub waiters: StatusWaiters,
    /// Apps with instances that have left their work undone. Their wake-ups fire again when the app
    /// has memory.
    pub postponed: watch::Sender<BTreeSet<WorkflowApp>>,
    /// Notified when the partition may have got an entry in a queue.
    pub has_queue_entries: Notify,
    pub stall_log: RepeatedLine,
}

impl EpochInstances {
    pub fn postpone(&self, app: WorkflowApp) {
        self.postponed.send_if_modified(|apps| apps.insert(app));
    }
}

/// Takes the response to a change or an alarm. If it is dropped, the outcome is not known.
pub(super) type ReplySender = oneshot::Sender<Result<InstanceReply, Error>>;

/// A message to the task of an instance.
pub(super) enum InstanceMail {
    Change(Box<InstanceChange>, ReplySender),
    Decline(Box<DeclinedActivity>, ReplySender),
    Alarm(Timestamp, ReplySender),
    /// The key of a queue entry of the instance, with a place in that queue's line. The response
    /// says whether the place was used, or is not needed.
    Dequeue(Box<(ActorKey, Place)>, oneshot::Sender<bool>),
    /// A wake-up for the workers of this app.
    WakeUp(Arc<str>, oneshot::Sender<FiringOutcome>),
    /// The sender is dropped when each child that is being started has had one attempt.
    AwaitChildren(oneshot::Sender<()>),
}

pub(super) struct InstanceRunner<'a> {
    context: Arc<WorkflowContext>,
    shared: &'a EpochInstances,
    workers: watch::Receiver<Arc<WorkerDirectory>>,
    key: InstanceKey,
    actor: ActorKey,
    instance: WorkflowInstance,
    flights: InstanceFlights,
    charge: InstanceCharge,
    /// Whether the instance has the memory to send work to workers.
    is_admitted: bool,
    /// Whether a response has found no memory. The instance then waits in its queue, so that it is
    /// not replayed again and again.
    must_queue: bool,
    /// The workers of the time when it last sent work.
    tried_workers: Arc<WorkerDirectory>,
    /// The revision of the committed meta row.
    revision: Option<u64>,
    committed_status: Option<OrchestrationStatus>,
    /// The responses that wait for the next commit.
    replies: Vec<(ReplySender, InstanceReply)>,
    /// The responses for the places that the backlog has granted since the instance last acted.
    dequeues: Vec<oneshot::Sender<bool>>,
    /// Those who wait for `awaited_children`.
    child_waiters: Vec<oneshot::Sender<()>>,
    awaited_children: BTreeSet<InstanceAddress>,
    /// Whether the backlog may not know the instance's stored queue entries.
    must_report_entries: bool,
    /// The latest time for the next commit, while changes linger.
    commit_by: Option<Instant>,
}

impl<'a> InstanceRunner<'a> {
    pub async fn load(
        context: Arc<WorkflowContext>,
        shared: &'a EpochInstances,
        key: InstanceKey,
        charge: InstanceCharge,
    ) -> Result<Self, InstanceFailure> {
        let InstanceLoad {
            instance, revision, ..
        } = shared.store.load(&key).await?;
        let instance = instance?;
        let actor = key.actor();

        let workers = context.workers.directory();
        let tried_workers = workers.borrow().clone();

        Ok(Self {
            workers,
            flights: InstanceFlights::new(context.clone(), key.clone(), instance.execution()),
            committed_status: instance.execution().map(Execution::status),
            context,
            shared,
            key,
            actor,
            instance,
            charge,
            is_admitted: false,
            must_queue: false,
            tried_workers,
            revision,
            replies: Vec::new(),
            dequeues: Vec::new(),
            child_waiters: Vec::new(),
            awaited_children: BTreeSet::new(),
            must_report_entries: false,
            commit_by: None,
        })
    }

    /// Works until all is committed and nothing is in flight. After an error, the runner must be
    /// dropped.
    pub async fn work(&mut self, mailbox: &mut mpsc::Receiver<InstanceMail>) -> Result<(), Error> {
        loop {
            // Take only the mail that is already there, so that a flood cannot delay the commit.
            for _ in 0..mailbox.len() {
                if self.instance.must_commit() {
                    break;
                }
                let Ok(mail) = mailbox.try_recv() else { break };
                self.on_mail(mail);
            }

            self.end_stall();
            self.act()?;
            while self.is_commit_due() {
                self.commit().await?;
                self.act()?;
            }
            if self.commit_by.is_none() && self.flights.is_empty() {
                debug_assert!(
                    self.instance.uncommitted() == Uncommitted::Nothing,
                    "an instance leaves memory only after its last commit"
                );
                return Ok(());
            }

            tokio::select! {
                biased;
                end = self.flights.next() => self.on_flight_end(end).await?,
                Some(()) = OptionFuture::from(self.commit_by.map(tokio::time::sleep_until)) => {}
                Some(mail) = mailbox.recv() => self.on_mail(mail),
            }
        }
    }

    /// Returns for each app the version of its workers that a stalled instance has tried in vain.
    /// Call it after [`Self::work`].
    pub fn stalled_with(&self) -> Option<TriedWorkers> {
        let is_stalled = self.committed_status == Some(OrchestrationStatus::Stalled);
        (self.is_admitted && is_stalled).then(|| {
            let version = |app: &str| self.tried_workers.version(&self.key.namespace, app);
            let apps = self.instance.wake_ups().into_iter();
            apps.map(|app| (version(&app), app)).collect()
        })
    }

    fn on_mail(&mut self, mail: InstanceMail) {
        match mail {
            InstanceMail::Change(change, sender) => {
                self.refresh_retention();
                let terminates_tree = change.terminates_tree();
                let reply = match self.instance.change(*change, clock::wall()) {
                    Ok(response) => InstanceReply {
                        check_children: response == ChangeResponse::CheckChildren,
                        ..Default::default()
                    },
                    Err(refusal) => refusal.into(),
                };

                if terminates_tree && self.instance.uncommitted() == Uncommitted::Step {
                    self.flights.restart_messages(&mut self.instance);
                }
                self.replies.push((sender, reply));
            }
            InstanceMail::Decline(declined, sender) => {
                let workers = self.workers.borrow().clone();
                self.flights
                    .on_decline(*declined, &workers, &mut self.instance);
                self.replies.push((sender, InstanceReply::default()));
            }
            InstanceMail::Dequeue(dequeued, sender) => {
                let (entry, place) = *dequeued;
                self.instance.on_dequeue(&entry);
                self.flights.grant(&entry, place);
                self.dequeues.push(sender);
                self.must_queue = false;
                self.must_report_entries = true;
            }
            InstanceMail::Alarm(due, sender) => {
                // The alarm may be the time to try stalled work again.
                self.flights.forget_refusals();
                let trusted_time = self.shared.store.epoch.trusted_time();
                self.instance
                    .on_alarm(trusted_time.map_or(due, |now| now.max(due)));
                self.replies.push((sender, InstanceReply::default()));
            }
            InstanceMail::AwaitChildren(sender) => {
                let children = self.instance.starting_children().cloned();
                self.awaited_children.extend(children);
                self.child_waiters.retain(|waiter| !waiter.is_closed());
                if !self.awaited_children.is_empty() {
                    self.child_waiters.push(sender);
                }
            }
            InstanceMail::WakeUp(app, sender) => {
                let has_work = self.instance.on_wake_up(&app);
                let _ = sender.send(if has_work {
                    FiringOutcome::Held
                } else {
                    FiringOutcome::Done
                });
            }
        }
    }

    async fn on_flight_end(&mut self, end: FlightEnd) -> Result<(), Error> {
        // A replay can be repeated, so its response is dropped if there is no memory for it.
        if let FlightEnd::Turn(Ok(turn), _) = &end {
            self.update_admission(self.instance.response_bytes(&turn.response));
            if !self.is_admitted {
                self.must_queue = true;
                return Ok(());
            }
        }

        if let FlightEnd::Message(message, _) = &end {
            self.awaited_children.remove(&message.target);
        }
        let is_turn = matches!(end, FlightEnd::Turn(..));
        self.refresh_retention();
        self.flights.apply(end, &mut self.instance);
        // Workers keep the past events of a turn, so these must be durable. After a continue-as-new
        // there are none.
        if is_turn
            && self.instance.uncommitted() == Uncommitted::Step
            && self
                .instance
                .execution()
                .is_some_and(Execution::has_history)
        {
            self.commit().await?;
            self.act()?;
        }
        Ok(())
    }

    fn end_stall(&mut self) {
        let workers = self.workers.borrow().clone();
        self.instance.end_stall(clock::wall(), |work, bytes| {
            let mut offers = workers.workers(&self.key.namespace, work.app);
            offers.any(|(_, offer)| bytes <= offer.max_bytes)
                && !self.flights.is_refused(work, &workers)
        });
    }

    fn refresh_retention(&mut self) {
        if let Some(retention) = self
            .workers
            .borrow()
            .retention(&self.key.namespace, &self.key.app)
        {
            self.instance.set_retention(retention.into());
        }
    }

    /// Sends the instance's turn, activities, messages and responses.
    ///
    /// While a step is uncommitted, only a replay may begin. Everything else waits for the commit.
    fn act(&mut self) -> Result<(), Error> {
        self.shared.store.epoch.check()?;
        self.flights.drop_stale_work(self.instance.execution());
        self.update_admission(0);

        let workers = self.workers.borrow().clone();
        if self.is_admitted {
            self.tried_workers = workers.clone();
            self.flights.send_turn(&mut self.instance, &workers);
        }
        if self.instance.uncommitted() == Uncommitted::Step {
            return Ok(());
        }

        if self.is_admitted {
            self.flights.send_activities(&self.instance, &workers);
            self.update_admission(0);
        }
        self.defer_unsent_work(&workers);
        self.flights.send_messages(&mut self.instance);
        if self.awaited_children.is_empty() || !self.flights.has_messages() {
            self.awaited_children.clear();
            self.child_waiters.clear();
        }

        for (sender, reply) in self.replies.drain(..) {
            let _ = sender.send(Ok(reply));
        }
        Ok(())
    }

    /// Puts the work that could not be sent into its queues, and tells the backlog the outcome.
    fn defer_unsent_work(&mut self, workers: &WorkerDirectory) {
        self.instance.defer_work(self.flights.unsent_work(workers));

        let entries = self.instance.queue_entries();
        self.flights.revoke_grants();
        for sender in self.dequeues.drain(..) {
            let _ = sender.send(self.is_admitted || entries.is_empty());
        }

        if self.must_report_entries && self.instance.uncommitted() == Uncommitted::Nothing {
            self.must_report_entries = false;
            for entry in entries {
                let epoch = &self.shared.store.epoch;
                self.context
                    .backlog
                    .report_entry(epoch, entry.companion_key(&self.key));
                self.shared.has_queue_entries.notify_one();
            }
        }
    }

    /// Puts the work of an uncommitted step into its queues if it will evidently have to wait
    /// there. That saves a second commit.
    fn defer_blocked_work(&mut self) {
        let workers = self.workers.borrow().clone();
        let namespace = &self.key.namespace;
        let is_unsent = self.flights.unsent_work(&workers);

        self.instance.defer_work(|execution, work| {
            is_unsent(execution, work)
                && (!self.is_admitted
                    || !workers.has_workers(namespace, work.app)
                    || self
                        .context
                        .backlog
                        .oldest_on_disk(&work.queue(namespace))
                        .is_some())
        });
    }

    /// Charges the memory of the instance and `extra_bytes`. If that is too much, the instance
    /// gives up its work in flight.
    fn update_admission(&mut self, extra_bytes: usize) {
        let workflow = self.instance.execution().map_or("", Execution::name);
        let bytes = self.instance.memory_bytes() + self.flights.memory_bytes() + extra_bytes;
        let may_continue = self.charge.resize(workflow, bytes);
        let may_begin = || !self.must_queue && self.charge.may_begin();
        self.is_admitted = may_continue && (self.is_admitted || may_begin());

        if !self.is_admitted {
            self.flights.drop_work();
        }
    }

    /// Whether to commit now. Changes that may wait get a deadline at the first call.
    fn is_commit_due(&mut self) -> bool {
        let may_wait = match self.instance.uncommitted() {
            Uncommitted::Nothing => return false,
            Uncommitted::Bookkeeping => true,
            Uncommitted::Step => self.flights.has_turn(),
        };
        if !may_wait || self.instance.must_commit() {
            return true;
        }

        let now = clock::runtime();
        let deadline = *self.commit_by.get_or_insert(now + COMMIT_LINGER);
        deadline <= now
    }

    async fn commit(&mut self) -> Result<(), Error> {
        if self.instance.uncommitted() == Uncommitted::Step {
            self.defer_blocked_work();
        }

        let EpochInstances { store, waiters, .. } = self.shared;
        let InstanceCommit {
            ops,
            companions,
            notes,
        } = self.instance.commit(clock::wall());
        self.commit_by = None;
        self.must_report_entries = true;

        if let Err(error) =
            Box::pin(store.commit(&self.actor, self.revision, ops, companions)).await
        {
            for (sender, _) in self.replies.drain(..) {
                let _ = sender.send(Err(clone_error(&error)));
            }
            return Err(error);
        }

        self.context.commits.fetch_add(1, Ordering::Relaxed);
        self.context.notes.report(self.key.workflow_app(), notes);
        let execution = self.instance.execution();
        let status = execution.map(Execution::status);
        if self.committed_status != status {
            self.committed_status = status;
            waiters.announce(&self.key, || execution.map(Execution::state));
            self.log_stall();
        }

        self.revision = store.revision(&self.actor).await?;
        Ok(())
    }

    fn log_stall(&self) {
        if let Some(reason) = self
            .instance
            .execution()
            .and_then(Execution::stall_description)
            && let Some(left_out) = self.shared.stall_log.record()
        {
            let InstanceKey { app, id, .. } = &self.key;
            tracing::warn!(
                app = &**app,
                id = &**id,
                reason,
                left_out,
                "a workflow has stalled"
            );
        }
    }
}

/// Clones the error of a read or a commit for each request that it has failed.
pub(super) fn clone_error(error: &Error) -> Error {
    if let Error::NotServing(partition) = error {
        Error::NotServing(*partition)
    } else if let Error::Rejected(rejection) = error {
        Error::Rejected(rejection.clone())
    } else if let Error::Storage(reason) = error {
        Error::Storage(reason.clone())
    } else if let Error::TooLarge(reason) = error {
        Error::TooLarge(reason.clone())
    } else if let Error::DiskFull = error {
        Error::DiskFull
    } else {
        unknown_outcome()
    }
}

pub(super) fn unknown_outcome() -> Error {
    Error::Unknown("the owner of the workflow has not seen the end of its commit".into())
}
