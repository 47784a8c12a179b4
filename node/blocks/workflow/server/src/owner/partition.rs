//! Serves the workflow instances of one partition in one epoch: it passes requests and reminders to
//! the task of their instance, and starts that task if needed.
//!
//! An instance has two kinds of reminders: the *alarm* for its next timer, retry or purge, and a
//! *wake-up* for each app that it has work for. A wake-up stays due for as long as its work is
//! open. While the instance is in memory, the wake-up is *held*: it does not fire until this
//! service asks.
//!
//! An instance leaves memory with open work for three reasons. If the work must wait for capacity,
//! for a worker or for memory, it gets an entry in a queue, and the `backlog` loads the instance
//! again. If the workers cannot do the work, or after an error, the wake-ups fire again when the
//! reason may be gone. The reminders of a corrupt instance are held until an import writes it.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::{Arc, Weak};
use std::time::Duration;

use callboard_actors::owner::{
    EpochCalls, EpochService, Error, FiringOutcome, OwnedEpoch, OwnerService, ServiceFiring,
};
use callboard_base::clock;
use callboard_base::tasks::TaskKind;
use callboard_machine::partition::{ActorOp, PartitionEffect};
use callboard_proto::taskhub::WorkflowState;
use callboard_telemetry::traces::repeated::RepeatedLine;
use callboard_types::{ActorKey, Timestamp};
use callboard_workflow_core::corruption::CorruptionMark;
use callboard_workflow_core::events::is_terminal;
use callboard_workflow_core::keys::{InstanceKey, WorkflowApp};
use callboard_workflow_core::limits::{MAX_INBOX_EVENTS, MAX_OPEN_TASKS};
use callboard_workflow_core::refusal::{InstanceRefusal, InstanceRefusalKind};
use callboard_workflow_core::requests::{
    AwaitedStatus, Insistence, InstanceChange, InstanceOperation, Payloads,
};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;

use super::backlog::QueuedInstances;
use super::context::WorkflowContext;
use super::memory::{InstanceCharge, MemoryPurpose};
use super::runner::{
    EpochInstances, InstanceMail, InstanceRunner, ReplySender, clone_error, unknown_outcome,
};
use super::stalls::KnownStalls;
use super::store::{InstanceFailure, InstanceStore};
use super::waiters::{StatusWaiters, drop_payloads};
use crate::lines::Place;
use crate::load::InstanceLoad;
use crate::protocol::{InstanceCall, InstanceReply, WorkflowOwnerRequest, WorkflowStateRead, busy};
use crate::scan::PartitionScanner;
use crate::workers::WorkerDirectory;

/// How many requests may wait for the task of one instance.
const MAILBOX_CAPACITY: usize = MAX_OPEN_TASKS + MAX_INBOX_EVENTS;
/// After this time a waiter gets the state as it is, and polls again.
const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(20);
/// The size of a state above which its waiters do not get its payloads. Each of their nodes fetches
/// one copy.
const MAX_AWAITED_STATE_BYTES: usize = 64 << 10;
/// How long postponed work waits at least.
const POSTPONE_DELAY: Duration = Duration::from_secs(1);

/// The workflow service of one partition in one epoch.
struct PartitionWorkflows {
    /// The node's shared state. It is weak because it holds the actor runtime, which holds this
    /// service.
    context: Weak<WorkflowContext>,
    shared: EpochInstances,
    residents: Mutex<BTreeMap<InstanceKey, ResidentInstance>>,
    stalls: Mutex<KnownStalls>,
    ended: CancellationToken,
    failure_log: RepeatedLine,
    shortage_log: RepeatedLine,
}

/// An instance that has a task.
struct ResidentInstance {
    mailbox: mpsc::Sender<InstanceMail>,
    evicted: CancellationToken,
}

impl OwnerService for WorkflowContext {
    fn begin(self: Arc<Self>, epoch: OwnedEpoch) -> Arc<dyn EpochService> {
        let suspects = self.suspects.get(&epoch);
        let store = InstanceStore::new(epoch, suspects);
        Arc::new(PartitionWorkflows {
            context: Arc::downgrade(&self),
            shared: EpochInstances {
                store,
                waiters: StatusWaiters::new(),
                postponed: watch::Sender::default(),
                has_queue_entries: Notify::new(),
                stall_log: RepeatedLine::new(),
            },
            residents: Mutex::default(),
            stalls: Mutex::default(),
            ended: self.tasks.stop_token(),
            failure_log: RepeatedLine::new(),
            shortage_log: RepeatedLine::new(),
        })
    }
}

impl EpochService for PartitionWorkflows {
    fn run(self: Arc<Self>) -> BoxFuture<'static, ()> {
        let end_guard = self.ended.clone().drop_guard();
        let parts = self
            .context
            .upgrade()
            .map(|context| (context.workers.directory(), context.backlog.clone()));

        Box::pin(async move {
            let _end_guard = end_guard;
            let Some((workers, backlog)) = parts else {
                return;
            };
            let scanner = PartitionScanner {
                epoch: self.epoch().clone(),
                suspects: self.shared.store.suspects.clone(),
            };

            tokio::join!(
                backlog.watch(
                    Arc::<Self>::downgrade(&self),
                    &scanner,
                    &self.shared.has_queue_entries
                ),
                self.refire_wake_ups(workers),
            );
        })
    }

    fn on_applied(&self, _: &[PartitionEffect]) {}

    fn serve(self: Arc<Self>, calls: &mut EpochCalls) {
        calls.serve(&self, Self::handle_call);
    }

    fn fire(self: Arc<Self>, firing: &ServiceFiring) -> Option<BoxFuture<'static, FiringOutcome>> {
        let key = InstanceKey::from_actor(&firing.actor)?;
        Some(
            match WorkflowApp::from_wake_type(&firing.actor.actor_type) {
                Some(worker_app) => Box::pin(self.fire_wake_up(key, worker_app)),
                None => Box::pin(self.fire_alarm(key, firing.due)),
            },
        )
    }

    fn on_imported(&self, actor: &ActorKey) {
        if actor.is_companion() {
            return self.shared.has_queue_entries.notify_one();
        }
        let Some(key) = InstanceKey::from_actor(actor) else {
            return;
        };
        let residents = self.residents.lock();
        self.stalls.lock().forget(&key);
        if let Some(resident) = residents.get(&key) {
            resident.evicted.cancel();
        }

        // An import does not touch an unchanged wake-up, which may still be held because of the
        // former rows. Postponing makes it fire again.
        self.shared.postpone(key.workflow_app());
    }
}

impl QueuedInstances for PartitionWorkflows {
    fn epoch(&self) -> &OwnedEpoch {
        &self.shared.store.epoch
    }

    fn dequeue(self: Arc<Self>, entry: ActorKey, place: Place) -> BoxFuture<'static, bool> {
        let (sender, is_used) = oneshot::channel();
        match InstanceKey::from_actor(&entry) {
            Some(key) if self.epoch().range().contains(&key.actor()) => {
                self.try_post(key, InstanceMail::Dequeue(Box::new((entry, place)), sender));
            }
            Some(_) | None => drop(sender.send(true)),
        }
        Box::pin(async { is_used.await.unwrap_or(false) })
    }
}

impl PartitionWorkflows {
    /// Lets the wake-ups fire again whenever the workers change, or postponed work may go on.
    async fn refire_wake_ups(&self, mut workers: watch::Receiver<Arc<WorkerDirectory>>) {
        loop {
            let directory = workers.borrow_and_update().clone();
            let has_workers = |app: WorkflowApp| directory.has_workers(&app.namespace, &app.app);
            self.epoch().refire(|actor_type| {
                WorkflowApp::from_wake_type(actor_type).is_some_and(has_workers)
            });

            tokio::select! {
                biased;
                Ok(()) = workers.changed() => {}
                () = self.wait_for_postponed() => {}
            }
        }
    }

    async fn handle_call(self: Arc<Self>, call: InstanceCall) -> Result<InstanceReply, Error> {
        let InstanceCall {
            namespace,
            app,
            id,
            request,
        } = call;
        let key = InstanceKey::new(namespace, app, id);

        // A request for a key outside this partition is refused like one of an unknown kind.
        let outcome =
            match request.filter(|_| self.shared.store.epoch.range().contains(&key.actor())) {
                Some(WorkflowOwnerRequest::Change(change)) => {
                    self.change(key.clone(), change).await.map_err(Into::into)
                }
                Some(WorkflowOwnerRequest::State(read)) => self.state(&key, read).await,
                Some(WorkflowOwnerRequest::Rows(())) => self.rows(&key).await,
                Some(WorkflowOwnerRequest::Decline(declined)) => {
                    let mail = |sender| InstanceMail::Decline(declined, sender);
                    self.post(key.clone(), mail).await.map_err(Into::into)
                }
                None => Ok(InstanceRefusalKind::Invalid
                    .because("the owner cannot read the request")
                    .into()),
            };

        match outcome {
            Ok(reply) => Ok(reply),
            Err(InstanceFailure::Corrupt(_)) => Ok(InstanceRefusal::corrupt(&key).into()),
            Err(InstanceFailure::Owner(error)) => Err(error),
        }
    }

    async fn change(
        self: Arc<Self>,
        key: InstanceKey,
        change: Box<InstanceChange>,
    ) -> Result<InstanceReply, Error> {
        // A nearly full disk takes no new work, but lets instances end.
        if let Some(
            InstanceOperation::Start(_) | InstanceOperation::Rerun(_) | InstanceOperation::Raise(_),
        ) = change.operation
            && !change.terminates_tree()
        {
            self.shared.store.epoch.check_disk_space()?;
        }

        let is_purge = matches!(change.operation, Some(InstanceOperation::Purge(_)));
        if is_purge
            && change.insistence() == Insistence::Forced
            && Box::pin(self.delete_if_corrupt(&key)).await?
        {
            return Ok(InstanceReply::default());
        }

        self.post(key, |sender| InstanceMail::Change(change, sender))
            .await
    }

    /// Gives a request to the task of an instance, and waits for the response.
    async fn post(
        self: Arc<Self>,
        key: InstanceKey,
        mail: impl FnOnce(ReplySender) -> InstanceMail,
    ) -> Result<InstanceReply, Error> {
        let (sender, reply) = oneshot::channel();
        if !self.try_post(key, mail(sender)) {
            return Ok(busy());
        }
        reply.await.map_err(|_| unknown_outcome())?
    }

    /// Deletes an instance that cannot be loaded, and returns whether it did. Its index entry and
    /// wake-ups are deleted later, by the searches and firings that find them.
    async fn delete_if_corrupt(&self, key: &InstanceKey) -> Result<bool, Error> {
        let InstanceLoad {
            instance, revision, ..
        } = self.shared.store.load(key).await?;
        let is_corrupt = instance.is_err();
        if is_corrupt {
            let mark = CorruptionMark::delete(key);
            self.shared
                .store
                .commit(
                    &key.actor(),
                    revision,
                    vec![ActorOp::DeleteActor],
                    vec![mark],
                )
                .await?;
            self.shared.waiters.announce(key, || None);
        }
        Ok(is_corrupt)
    }

    async fn rows(&self, key: &InstanceKey) -> Result<InstanceReply, InstanceFailure> {
        let InstanceLoad { rows, instance, .. } = self.shared.store.load(key).await?;
        instance?;
        Ok(InstanceReply {
            rows,
            ..InstanceReply::default()
        })
    }

    /// Reads the state of an instance, and long-polls if the request awaits a status.
    async fn state(
        &self,
        key: &InstanceKey,
        mut read: WorkflowStateRead,
    ) -> Result<InstanceReply, InstanceFailure> {
        let waiter = read.awaited.map(|_| self.shared.waiters.join(key));
        let mut state = self.shared.store.state(key).await?.map(Arc::new);

        if let Some(mut waiter) = waiter {
            let deadline = clock::runtime() + LONG_POLL_TIMEOUT;
            while !state
                .as_ref()
                .is_some_and(|state| read.awaited().is_reached(state.workflow_status()))
            {
                if state.is_none() && read.has_existed {
                    return Ok(InstanceRefusal::not_found().into());
                }
                read.has_existed = true;
                // The caller needs only the status of a state that does not end its wait.
                state = state.map(|state| {
                    Arc::new(WorkflowState {
                        workflow_status: state.workflow_status,
                        ..WorkflowState::default()
                    })
                });
                let Some(waiter) = &mut waiter else {
                    return Ok(busy());
                };

                tokio::select! {
                    biased;
                    () = self.ended.cancelled() => {
                        return Err(self.shared.store.retry_error().into());
                    }
                    next = waiter.next() => state = next,
                    () = tokio::time::sleep_until(deadline) => break,
                }

                let needs_payloads = |state: &Arc<WorkflowState>| {
                    let status = state.workflow_status();
                    read.awaited().is_reached(status) && !is_terminal(status)
                };
                if read.payloads() == Payloads::With && state.as_ref().is_some_and(needs_payloads) {
                    state = self.shared.store.state(key).await?.map(Arc::new);
                }
            }

            if read.awaited() == AwaitedStatus::Started {
                let _ = tokio::time::timeout_at(deadline, self.wait_for_children(key)).await;
            }
        }

        let mut state = state.map(|state| Box::new(Arc::unwrap_or_clone(state)));
        let is_large = |state: &WorkflowState| state.encoded_len() > MAX_AWAITED_STATE_BYTES;
        let lacks_payloads = read.payloads() == Payloads::With
            && read.awaited.is_some()
            && state.as_deref().is_some_and(is_large);

        if (lacks_payloads || read.payloads() == Payloads::Without)
            && let Some(state) = &mut state
        {
            drop_payloads(state);
        }
        Ok(InstanceReply {
            state,
            lacks_payloads,
            ..InstanceReply::default()
        })
    }

    /// Waits until the children that an instance is starting exist, or their first attempt has
    /// failed. Whoever has waited for the instance's start can then read them.
    async fn wait_for_children(&self, key: &InstanceKey) {
        let (sender, started) = oneshot::channel();
        // An instance that is not in memory has no message in flight.
        let resident = self
            .residents
            .lock()
            .get(key)
            .map(|task| task.mailbox.clone());
        if let Some(mailbox) = resident
            && mailbox
                .send(InstanceMail::AwaitChildren(sender))
                .await
                .is_ok()
        {
            let _ = started.await;
        }
    }

    async fn fire_alarm(self: Arc<Self>, key: InstanceKey, due: Timestamp) -> FiringOutcome {
        let (sender, reply) = oneshot::channel();
        if !self.try_post(key, InstanceMail::Alarm(due, sender)) {
            return FiringOutcome::Again;
        }

        match reply.await {
            Ok(Ok(InstanceReply { refusal: None, .. })) => FiringOutcome::Done,
            // Only a corrupt instance refuses its alarm.
            Ok(Ok(InstanceReply {
                refusal: Some(_), ..
            })) => FiringOutcome::Held,
            Ok(Err(_)) | Err(_) => FiringOutcome::Again,
        }
    }

    /// Passes a wake-up to its instance, unless there is no suitable worker or no memory.
    async fn fire_wake_up(
        self: Arc<Self>,
        key: InstanceKey,
        worker_app: WorkflowApp,
    ) -> FiringOutcome {
        let context = self.context.upgrade();
        let Some(context) = context.filter(|node| {
            node.workers
                .has_workers(&worker_app.namespace, &worker_app.app)
        }) else {
            return FiringOutcome::NoHost;
        };

        let app = key.workflow_app();
        let workers_version = context
            .workers
            .directory()
            .borrow()
            .version(&worker_app.namespace, &worker_app.app);
        if self
            .stalls
            .lock()
            .has_tried(&key, &worker_app.app, workers_version)
        {
            return FiringOutcome::Held;
        }

        let has_memory = self.residents.lock().contains_key(&key)
            || context.memory.allows(&app, MemoryPurpose::BeginWork);
        if !has_memory && let Some(left_out) = self.shortage_log.record() {
            tracing::warn!(
                app = &*app.app,
                left_out,
                "workflows wait until others of their app have left memory"
            );
        }

        // `NoHost` parks all wake-ups for the workers' app. An app without memory must not do that
        // to a different app.
        let should_park = !has_memory && app == worker_app;
        let (sender, outcome) = oneshot::channel();
        if has_memory
            && self.try_post(key, InstanceMail::WakeUp(worker_app.app, sender))
            && let Ok(outcome) = outcome.await
        {
            return outcome;
        }

        self.shared.postpone(app);
        if should_park {
            FiringOutcome::NoHost
        } else {
            FiringOutcome::Held
        }
    }

    /// Waits until an app with postponed work has memory again.
    async fn wait_for_postponed(&self) {
        let has_memory = |app: &WorkflowApp| {
            self.context
                .upgrade()
                .is_some_and(|context| context.memory.allows(app, MemoryPurpose::BeginWork))
        };

        let mut postponed = self.shared.postponed.subscribe();
        while postponed.wait_for(|apps| !apps.is_empty()).await.is_ok() {
            tokio::time::sleep(POSTPONE_DELAY).await;
            let has_resumed_app = self
                .shared
                .postponed
                .send_if_modified(|apps| apps.extract_if(.., has_memory).count() > 0);
            if has_resumed_app {
                return;
            }
        }
    }

    /// Gives mail to the task of an instance, and starts that if needed. Returns whether there is
    /// capacity for both.
    fn try_post(self: &Arc<Self>, key: InstanceKey, mail: InstanceMail) -> bool {
        match self.residents.lock().entry(key) {
            Entry::Occupied(resident) if !resident.get().mailbox.is_closed() => {
                resident.get().mailbox.try_send(mail).is_ok()
            }
            entry @ (Entry::Occupied(_) | Entry::Vacant(_)) => {
                let Some(context) = self.context.upgrade() else {
                    return false;
                };
                let Some(charge) = context.memory.try_admit(entry.key().workflow_app()) else {
                    return false;
                };

                let (mailbox, mails) = mpsc::channel(MAILBOX_CAPACITY);
                let is_sent = mailbox.try_send(mail).is_ok();
                let evicted = self.ended.child_token();
                let task =
                    self.clone()
                        .run_instance(entry.key().clone(), mails, charge, evicted.clone());
                context.tasks.spawn(TaskKind::Work, "workflow", task);
                entry.insert_entry(ResidentInstance { mailbox, evicted });
                is_sent
            }
        }
    }

    /// Runs the task of an instance. After a failure, it fails the requests that are still queued.
    async fn run_instance(
        self: Arc<Self>,
        key: InstanceKey,
        mut mails: mpsc::Receiver<InstanceMail>,
        charge: InstanceCharge,
        evicted: CancellationToken,
    ) {
        let store = &self.shared.store;
        let failure = match evicted
            .run_until_cancelled(Box::pin(self.run_until_idle(&key, &mut mails, charge)))
            .await
        {
            Some(Ok(())) => return,
            None | Some(Err(InstanceFailure::Owner(Error::Unknown(_)))) => {
                // A commit may still be on its way. The next task must not load the rows before it.
                self.ended
                    .run_until_cancelled(Box::pin(store.settle(&key.actor())))
                    .await;
                store.retry_error().into()
            }
            Some(Err(failure)) => failure,
        };

        if !matches!(failure, InstanceFailure::Owner(Error::NotServing(_)))
            && let Some(left_out) = self.failure_log.record()
        {
            tracing::warn!(
                app = &*key.app,
                id = &*key.id,
                error = %failure,
                left_out,
                "a workflow cannot take its next step"
            );
        }

        self.residents.lock().remove(&key);
        match failure {
            InstanceFailure::Corrupt(_) => refuse_as_corrupt(&key, &mut mails),
            InstanceFailure::Owner(error) => {
                // The last commit may have stored a wake-up or a queue entry.
                self.shared.postpone(key.workflow_app());
                self.shared.has_queue_entries.notify_one();
                while let Ok(mail) = mails.try_recv() {
                    if let InstanceMail::Change(_, sender) | InstanceMail::Decline(_, sender) = mail
                    {
                        let _ = sender.send(Err(clone_error(&error)));
                    }
                }
            }
        }
    }

    async fn run_until_idle(
        &self,
        key: &InstanceKey,
        mails: &mut mpsc::Receiver<InstanceMail>,
        charge: InstanceCharge,
    ) -> Result<(), InstanceFailure> {
        let context = self
            .context
            .upgrade()
            .ok_or_else(|| self.shared.store.retry_error())?;
        self.stalls.lock().forget(key);
        let mut runner = InstanceRunner::load(context, &self.shared, key.clone(), charge).await?;

        loop {
            runner.work(mails).await?;
            // Mail is posted under this lock, so none is lost.
            let mut residents = self.residents.lock();
            if mails.is_empty() {
                let is_current = residents
                    .remove(key)
                    .is_some_and(|resident| !resident.evicted.is_cancelled());
                if is_current && let Some(tried) = runner.stalled_with() {
                    self.stalls.lock().remember(key, tried);
                }
                return Ok(());
            }
        }
    }
}

/// Empties the mailbox of an instance that cannot be loaded. Nothing is tried again, because it
/// would fail again.
fn refuse_as_corrupt(key: &InstanceKey, mails: &mut mpsc::Receiver<InstanceMail>) {
    while let Ok(mail) = mails.try_recv() {
        match mail {
            InstanceMail::Change(_, sender)
            | InstanceMail::Decline(_, sender)
            | InstanceMail::Alarm(_, sender) => {
                let _ = sender.send(Ok(InstanceRefusal::corrupt(key).into()));
            }
            InstanceMail::WakeUp(_, sender) => {
                let _ = sender.send(FiringOutcome::Held);
            }
            InstanceMail::Dequeue(_, sender) => {
                let _ = sender.send(true);
            }
            InstanceMail::AwaitChildren(_) => {}
        }
    }
}
