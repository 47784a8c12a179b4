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
use callboard_types::{ActorKey, Timestamp};
use callboard_workflow_core::execution::Execution;
use callboard_workflow_core::instance::WorkflowInstance;
use callboard_workflow_core::keys::{InstanceKey, WorkflowApp};
use callboard_workflow_core::requests::{ChangeResponse, InstanceChange};
use callboard_workflow_core::stored::{InstanceCommit, Uncommitted};
use callboard_workflow_core::workers::{WorkerDirectory, WorkersVersion};
use futures_util::future::OptionFuture;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

use super::context::WorkflowContext;
use super::flights::{FlightEnd, InstanceFlights};
use super::memory::{InstanceCharge, MemoryPurpose};
use super::store::{InstanceFailure, InstanceStore};
use super::waiters::StatusWaiters;
use crate::load::InstanceLoad;
use crate::protocol::InstanceReply;

/// How long a change waits for a turn with which it can share its commit.
const COMMIT_LINGER: Duration = Duration::from_millis(50);

/// The state that the instances of one epoch share.
pub(super) struct EpochInstances {
    pub store: InstanceStore,
    pub waiters: StatusWaiters,
    /// Apps with instances that have left their work undone. Their wake-ups fire again when the app
    /// has memory.
    pub postponed: watch::Sender<BTreeSet<WorkflowApp>>,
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
    Alarm(Timestamp, ReplySender),
    /// A wake-up for the workers of this app.
    WakeUp(Arc<str>, oneshot::Sender<FiringOutcome>),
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
    /// The version of its app's workers when it last sent work.
    tried_workers: WorkersVersion,
    /// The revision of the committed meta row.
    revision: Option<u64>,
    committed_status: Option<OrchestrationStatus>,
    /// The responses that wait for the next commit.
    replies: Vec<(ReplySender, InstanceReply)>,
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

        Ok(Self {
            workers: context.workers.directory(),
            flights: InstanceFlights::new(context.clone(), key.clone(), instance.execution()),
            committed_status: instance.execution().map(Execution::status),
            context,
            shared,
            key,
            actor,
            instance,
            charge,
            is_admitted: false,
            tried_workers: WorkersVersion::default(),
            revision,
            replies: Vec::new(),
            commit_by: None,
        })
    }

    /// Works until all is committed and nothing is in flight. After an error, the runner must be
    /// dropped.
    pub async fn work(&mut self, mailbox: &mut mpsc::Receiver<InstanceMail>) -> Result<(), Error> {
        loop {
            // Take only the mail that is already there, so that a flood cannot delay the commit.
            for _ in 0..mailbox.len() {
                let Ok(mail) = mailbox.try_recv() else { break };
                self.on_mail(mail);
            }

            self.end_stall();
            self.act()?;
            if self.is_commit_due() {
                self.commit().await?;
                self.act()?;
            }
            if self.commit_by.is_none() && self.flights.is_empty() {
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

    /// Returns the version of the workers that a stalled instance has tried in vain. Call it after
    /// [`Self::work`].
    pub fn stalled_with(&self) -> Option<WorkersVersion> {
        (self.is_admitted && self.committed_status == Some(OrchestrationStatus::Stalled))
            .then_some(self.tried_workers)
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
            InstanceMail::Alarm(due, sender) => {
                let trusted_time = self.shared.store.epoch.trusted_time();
                self.instance
                    .on_alarm(trusted_time.map_or(due, |now| now.max(due)));
                self.replies.push((sender, InstanceReply::default()));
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
        let namespace = &self.key.namespace;
        self.instance.end_stall(|app, bytes| {
            workers
                .workers(namespace, app)
                .any(|(_, offer)| bytes <= offer.max_bytes)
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
        self.update_admission();

        let workers = self.workers.borrow().clone();
        if self.is_admitted {
            self.tried_workers = workers.version(&self.key.namespace, &self.key.app);
            self.flights.send_turn(&mut self.instance, &workers);
        }
        if self.instance.uncommitted() == Uncommitted::Step {
            return Ok(());
        }

        if self.is_admitted
            && let Some(execution) = self.instance.execution()
        {
            self.flights.send_activities(execution, &workers);
            self.update_admission();
        }
        self.flights.send_messages(&mut self.instance);

        for (sender, reply) in self.replies.drain(..) {
            let _ = sender.send(Ok(reply));
        }
        Ok(())
    }

    /// Updates the instance's memory charge, and postpones its work if its app is over its limit.
    fn update_admission(&mut self) {
        let may_begin = self.is_admitted
            || self
                .context
                .memory
                .allows(&self.key.workflow_app(), MemoryPurpose::BeginWork);
        let bytes = self.instance.memory_bytes() + self.flights.memory_bytes();
        let may_continue = self.charge.resize(bytes);
        self.is_admitted = may_continue && may_begin;

        if !self.is_admitted {
            self.flights.drop_work();
            self.shared.postpone(self.key.workflow_app());
        }
    }

    /// Whether to commit now. Changes that may wait get a deadline at the first call.
    fn is_commit_due(&mut self) -> bool {
        let may_wait = match self.instance.uncommitted() {
            Uncommitted::Nothing => return false,
            Uncommitted::Deliveries => true,
            Uncommitted::Step => self.flights.has_turn(),
        };
        if !may_wait {
            return true;
        }

        let now = clock::runtime();
        let deadline = *self.commit_by.get_or_insert(now + COMMIT_LINGER);
        deadline <= now
    }

    async fn commit(&mut self) -> Result<(), Error> {
        let EpochInstances { store, waiters, .. } = self.shared;
        let InstanceCommit {
            ops,
            companions,
            notes,
        } = self.instance.commit(clock::wall());
        self.commit_by = None;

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
        }

        self.revision = store.revision(&self.actor).await?;
        Ok(())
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
