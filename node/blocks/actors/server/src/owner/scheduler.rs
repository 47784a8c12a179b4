//! Decides which call of an actor runs next, and ends activations.
//!
//! A call asks the actor's mailbox for a turn. It gets the turn at once, waits in the queue, or is
//! refused. A caller that leaves while it waits is removed from the queue, and the order of the
//! other calls stays the same. A deactivation is a turn, too, so no call overlaps it. This is the
//! "turn-based access" of Dapr's "Actor runtime features".
//!
//! The scheduler drives the [`Owner`](callboard_actors_core::owner::Owner): it reports events under
//! the table's lock, and carries the effects out after it has released the lock. It knows neither
//! the lease nor the log.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use callboard_actors_core::activation::EndReason;
use callboard_actors_core::deadlock::LiveCallId;
use callboard_actors_core::lease_wait::OwnershipChange;
use callboard_actors_core::mailbox::{
    CallId, DeactivationTurn, MailboxEffect, TurnAdmission, TurnEnd, TurnId, TurnKind, TurnRefusal,
    TurnStart,
};
use callboard_actors_core::owner::{TurnEnding, WriteRefusal};
use callboard_base::clock;
use callboard_base::shares::PermitShares;
use callboard_base::tasks::{TaskKind, Tasks};
use callboard_dapr::actor_config::ActorTypeConfig;
use callboard_http::trace_context::SpanContext;
use callboard_types::{Activation, ActorKey, FencingToken, NodeId, PartitionId};
use callboard_util::Instant;
use futures_util::future::join_all;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, OwnedSemaphorePermit, oneshot};

use super::call_tracker::CallTracker;
use super::context::OwnerContext;
use super::gates::ActivationGates;
use super::handed_turns::HandedRequest;
use super::host_client::{CloseOutcome, HostClient};
use super::table::{EpochOwner, OwnerTable, TurnGrant};
use crate::cancel_set::CancelSet;
use crate::host::OngoingTurns;
use crate::protocol::host_error::Error as HostError;
use crate::protocol::owner_error::Error;
use crate::protocol::{ActorTurn, BoxedResponse, CrowdedHost};

/// How many slots of the mailbox table are checked under one lock.
pub(super) const SLOTS_PER_LOCK: usize = 512;
/// The delay before a deactivation is sent again to a host that did not respond.
const DEACTIVATE_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Schedules the turns of one epoch, and holds the lock of its table.
pub(crate) struct TurnScheduler {
    partition: PartitionId,
    table: Mutex<OwnerTable>,
    /// Which calls run and wait, and since when.
    pub(crate) calls: Arc<CallTracker>,
    /// Wakes the maintenance task, because something is due earlier than it expects.
    pub(super) maintenance_wake: Notify,
    /// Notified after each event while a stop or a hand-over is under way.
    pub(super) progress: Notify,
    /// The activations whose turns are *cut off*: the owner stops waiting for their responses.
    pub(super) cut_activations: Arc<CancelSet<Activation>>,
    /// The *output gates*, which buffer the writes of turns that commit at their end. An activation
    /// ends only after their commits.
    pub(super) gates: ActivationGates,
    /// How many turns of the partition may run at a time.
    max_turns: usize,
    deactivations: Arc<PermitShares>,
    hosts: HostClient,
    tasks: Tasks,
}

impl TurnScheduler {
    pub(super) fn new(context: &OwnerContext, partition: PartitionId, table: OwnerTable) -> Self {
        // All tokens of the table have its epoch, so any activation number will do.
        let epoch = table.owner.mailboxes.token(Activation(0)).epoch.0;
        let ids = LiveCallId {
            owner: context.node.0,
            partition: partition.0,
            epoch,
            ..LiveCallId::default()
        };

        Self {
            partition,
            calls: Arc::new(CallTracker::new(ids, context.hosts.catalog().clone())),
            table: Mutex::new(table),
            maintenance_wake: Notify::new(),
            progress: Notify::new(),
            cut_activations: Arc::default(),
            gates: ActivationGates::new(context.tasks.problems().clone()),
            max_turns: context.limits.turns,
            deactivations: context.deactivations.clone(),
            hosts: context.hosts.clone(),
            tasks: context.tasks.clone(),
        }
    }

    pub(super) fn partition(&self) -> PartitionId {
        self.partition
    }

    /// Locks the table. The guard must be dropped before an `await`, and before
    /// [`Self::run_effects`].
    pub(super) fn table(&self) -> MutexGuard<'_, OwnerTable> {
        self.table.lock()
    }

    /// Reports an event to the owner, and wakes a stop or a hand-over that may be waiting for it.
    pub(super) fn report<R>(&self, event: impl FnOnce(&mut EpochOwner) -> R) -> R {
        self.update(|table| event(&mut table.owner))
    }

    fn update<R>(&self, event: impl FnOnce(&mut OwnerTable) -> R) -> R {
        let mut table = self.table.lock();
        let result = event(&mut table);
        let is_draining = table.owner.is_draining();
        drop(table);

        if is_draining {
            self.progress.notify_waiters();
        }
        result
    }

    /// Waits while the epoch lasts and `condition` holds, until `deadline` at most. The owner must be
    /// draining.
    pub(super) async fn wait_while(&self, deadline: Instant, condition: fn(&EpochOwner) -> bool) {
        let must_wait = || {
            let owner = &self.table.lock().owner;
            !owner.is_over() && condition(owner)
        };
        loop {
            let progress = self.progress.notified();
            let remaining = deadline.saturating_since(clock::monotonic());
            if remaining.is_zero() || !must_wait() {
                return;
            }
            let _ = tokio::time::timeout(remaining, progress).await;
        }
    }

    /// Requests a turn from the actor's mailbox, and waits until it begins.
    pub(super) async fn wait_for_turn(
        self: &Arc<Self>,
        turn: &Arc<ActorTurn>,
        config: ActorTypeConfig,
    ) -> Result<(CallId, TurnStart), Error> {
        let (admission, call, granted) =
            self.update(|table| table.admit(turn, config, self.max_turns));
        match admission {
            TurnAdmission::Start(start) => Ok((call, start)),
            TurnAdmission::Refused(TurnRefusal::EpochOver) => {
                Err(Error::NotServing(self.partition))
            }
            TurnAdmission::Refused(refusal) => Err(refusal.into()),
            TurnAdmission::Queued { .. } => {
                let granted = granted.ok_or(Error::NotServing(self.partition))?;
                let mut queued = QueuedTurn {
                    scheduler: self,
                    actor: &turn.actor,
                    call,
                    has_left_queue: false,
                };

                let timeout = turn.begins_by.saturating_since(clock::monotonic());
                match tokio::time::timeout(timeout, granted).await {
                    Ok(Ok(start)) => {
                        queued.has_left_queue = true;
                        Ok((call, start))
                    }
                    // The epoch has ended, and its queue with it.
                    Ok(Err(_dropped)) => {
                        queued.has_left_queue = true;
                        Err(Error::NotServing(self.partition))
                    }
                    Err(_elapsed) => Err(Error::NoTurn(timeout, String::new())),
                }
            }
        }
    }

    /// Wraps a started turn in a guard, which ends the turn even after a panic.
    pub(super) fn guard_turn(self: &Arc<Self>, turn: TurnId) -> StartedTurn {
        StartedTurn {
            scheduler: self.clone(),
            turn: Some(turn),
        }
    }

    /// Requests another turn for the same call, under a new activation and ahead of all waiting
    /// calls.
    pub(super) async fn reopen(
        self: &Arc<Self>,
        turn: &Arc<ActorTurn>,
        call: CallId,
        mut started: StartedTurn,
    ) -> Result<TurnStart, Error> {
        let Some(previous_turn) = started.turn.take() else {
            return Err(Error::NotServing(self.partition));
        };

        let (sender, granted) = oneshot::channel();
        let (admission, effects) = self.update(|table| {
            let (admission, effects) = table.owner.reopen(clock::monotonic(), previous_turn);
            if matches!(admission, TurnAdmission::Queued { .. }) {
                table.grants.insert(
                    call,
                    TurnGrant {
                        turn: turn.clone(),
                        sender,
                    },
                );
            }
            (admission, effects)
        });
        self.run_effects(effects);

        match admission {
            TurnAdmission::Start(start) => Ok(start),
            TurnAdmission::Queued { .. } => granted
                .await
                .map_err(|_dropped| Error::NotServing(self.partition)),
            TurnAdmission::Refused(TurnRefusal::EpochOver) => {
                Err(Error::NotServing(self.partition))
            }
            TurnAdmission::Refused(refusal) => Err(refusal.into()),
        }
    }

    /// Begins a write to an output gate.
    ///
    /// # Errors
    ///
    /// [`Error::NotServing`] if the partition is being handed over.
    pub(super) fn begin_commit(self: &Arc<Self>) -> Result<PendingCommit, Error> {
        self.begin_write(EpochOwner::begin_commit)?;
        Ok(PendingCommit(self.clone()))
    }

    /// Begins a commit that belongs to another [`PendingCommit`], and may outlast it.
    pub(super) fn continue_commit(self: &Arc<Self>) -> PendingCommit {
        self.table.lock().owner.continue_commit();
        PendingCommit(self.clone())
    }

    /// Asks the owner whether a write may begin.
    pub(super) fn begin_write(
        &self,
        begin: impl FnOnce(&mut EpochOwner) -> Result<(), WriteRefusal>,
    ) -> Result<(), Error> {
        begin(&mut self.table.lock().owner).map_err(|refusal| match refusal {
            WriteRefusal::Moving => Error::NotServing(self.partition),
            WriteRefusal::Fenced => Error::Fenced,
            WriteRefusal::Mailbox(refusal) => refusal.into(),
        })
    }

    /// Starts the waiting calls that `selects` accepts, in their order, if their actors are free.
    pub(super) fn start_selected_calls(
        self: &Arc<Self>,
        selects: impl Fn(CallId, &ActorTurn) -> bool,
    ) {
        let now = clock::monotonic();
        let mut table = self.table.lock();
        let OwnerTable { grants, owner, .. } = &mut *table;
        let mailboxes = &mut owner.mailboxes;

        let mut selected: Vec<_> = grants
            .iter()
            .filter(|(call, grant)| selects(**call, &grant.turn))
            .collect();
        selected.sort_by_key(|(call, _)| call.0);
        let effects: Vec<_> = selected
            .into_iter()
            .flat_map(|(call, grant)| mailboxes.start_waiting(now, &grant.turn.actor, *call))
            .collect();
        drop(table);

        self.run_effects(effects);
    }

    /// Runs the effects that the mailboxes returned. The caller must not hold the table's
    /// lock.
    pub(super) fn run_effects(self: &Arc<Self>, effects: impl IntoIterator<Item = MailboxEffect>) {
        for effect in effects {
            match effect {
                MailboxEffect::Start { call, start } => self.grant(call, start),
                MailboxEffect::Deactivate(deactivation) => {
                    self.spawn_deactivation(deactivation, None)
                }
                MailboxEffect::Drained => self.progress.notify_waiters(),
            }
        }
    }

    /// Starts the turn of a waiting call. If the call has left in the meantime, the next call in
    /// the queue gets its turn.
    fn grant(self: &Arc<Self>, call: CallId, start: TurnStart) {
        let turn = start.turn;
        let grant = self.table.lock().grants.remove(&call);
        let is_received = grant.is_some_and(|grant| grant.sender.send(start).is_ok());
        if !is_received {
            self.finish(turn, TurnEnd::NotDispatched);
        }
    }

    /// Ends a turn in the mailbox, and runs the effects: the next call may start.
    fn finish(self: &Arc<Self>, turn: TurnId, end: TurnEnd) {
        let effects = self.update(|table| {
            let effects = table.owner.finish(clock::monotonic(), turn, end);
            let idle_deadline = table.owner.mailboxes.next_idle_deadline();
            if idle_deadline.is_some_and(|deadline| deadline < table.next_wakes.idle) {
                self.maintenance_wake.notify_one();
            }
            effects
        });

        if !effects.is_empty() {
            self.run_effects(effects);
        }
    }

    /// Ends an activation: first its instance in the app, then its entry in the mailbox. `permit`
    /// is one of the node's permits for deactivations, and is released at the end.
    pub(super) fn spawn_deactivation(
        self: &Arc<Self>,
        deactivation: DeactivationTurn,
        permit: Option<OwnedSemaphorePermit>,
    ) {
        let scheduler = self.clone();
        self.tasks.spawn(TaskKind::Work, "deactivate", async move {
            let DeactivationTurn {
                actor,
                turn,
                activation,
                host,
                reason,
            } = deactivation;
            let started = scheduler.guard_turn(turn);
            let tracked = scheduler.calls.track(
                &actor,
                TurnKind::Deactivate,
                None,
                clock::monotonic_and_wall(),
            );
            let span = tracked.mark_running(host);

            let token = scheduler.table.lock().owner.mailboxes.token(activation);
            tracing::debug!(%actor, ?reason, "deactivate");
            if let Some(host) = host {
                let ongoing = if reason.is_move() {
                    OngoingTurns::Cut
                } else {
                    OngoingTurns::Finish
                };
                scheduler
                    .deactivate_at_host(host, &actor, token, ongoing, span)
                    .await;
            }

            started.finish(TurnEnd::Done);
            scheduler.cut_activations.forget(activation);
            drop(permit);
        });
    }

    /// Ends an activation at its host. If the host does not respond, this waits until the host's
    /// lease has expired. The host then runs no more turns of this owner, and removes the instance
    /// before it uses the actor again. The activation is remembered as left behind, so that the
    /// next owner does not take it over.
    pub(super) async fn deactivate_at_host(
        &self,
        host: NodeId,
        actor: &ActorKey,
        token: FencingToken,
        ongoing: OngoingTurns,
        span: SpanContext,
    ) {
        self.gates.retire(actor).await;

        while self
            .hosts
            .deactivate(host, actor, token, ongoing, span)
            .await
            == CloseOutcome::Unresponsive
        {
            let expires_at = self.table.lock().owner.host_leases.lease_expires_at(host);
            let wait = expires_at.saturating_since(clock::monotonic());
            if wait.is_zero() || self.is_over() {
                self.report(|owner| owner.host_leases.leave_behind(host, token.activation));
                return;
            }
            tokio::time::sleep(wait.min(DEACTIVATE_RETRY_DELAY)).await;
        }
    }

    /// Ends the activations that `selects` returns true for, within the node's limit for
    /// deactivations. An activation with a running turn ends after the turn. Each actor type
    /// proceeds at its own pace.
    pub async fn end_activations(
        self: &Arc<Self>,
        reason: EndReason,
        selects: impl Fn(&ActorKey, Option<NodeId>) -> bool,
    ) {
        let mut by_type: BTreeMap<Arc<str>, Vec<usize>> = BTreeMap::new();
        let mut next_slot = Some(0);
        while let Some(from) = next_slot {
            let (selected, continue_at) = self
                .table
                .lock()
                .owner
                .mailboxes
                .find_matching((from, SLOTS_PER_LOCK), &selects);
            next_slot = continue_at;

            for (actor_type, slot) in selected {
                by_type.entry(actor_type).or_default().push(slot);
            }
            if next_slot.is_some() {
                tokio::task::yield_now().await;
            }
        }

        let mut per_type_work = Vec::new();
        for (actor_type, slots) in by_type {
            per_type_work.push(self.end_activations_in_slots(reason, actor_type, slots, &selects));
        }
        join_all(per_type_work).await;
    }

    /// Ends the activations in these slots, if `selects` still accepts them.
    async fn end_activations_in_slots(
        self: &Arc<Self>,
        reason: EndReason,
        actor_type: Arc<str>,
        slots: Vec<usize>,
        selects: &impl Fn(&ActorKey, Option<NodeId>) -> bool,
    ) {
        for slot in slots {
            // Wait before the deactivation begins, because the actor gets no turn until it has
            // ended.
            let permit = tokio::select! {
                biased;
                () = self.tasks.stopping() => return,
                permit = self.deactivations.permit(&actor_type) => permit,
            };

            let (deactivation, _next_slot) = self.table.lock().owner.mailboxes.end_next(
                clock::monotonic(),
                reason,
                (slot, 1),
                selects,
            );
            match deactivation {
                Some(deactivation) => self.spawn_deactivation(deactivation, permit),
                None => tokio::task::coop::consume_budget().await,
            }
        }
    }

    /// Whether an idle activation must be evicted to free capacity for the one that has just begun.
    pub(super) fn needs_eviction(&self, response: &Result<BoxedResponse, HostError>) -> bool {
        match response {
            Ok(response) if response.extensions().get::<CrowdedHost>().is_some() => true,
            Ok(_) => self.table.lock().owner.mailboxes.is_crowded(),
            Err(error) => matches!(error, HostError::Full),
        }
    }

    /// Ends idle activations on a crowded host: two for each new one, until the host is no longer
    /// crowded.
    pub(super) fn evict_idle_activations(self: &Arc<Self>, host: NodeId) {
        for _ in 0..2 {
            let evicted = self
                .table
                .lock()
                .owner
                .mailboxes
                .evict_one(clock::monotonic(), host);
            if let Some(deactivation) = evicted {
                self.spawn_deactivation(deactivation, None);
            }
        }
    }

    /// Returns an actor whose call, reminder or timer has a turn. Deactivations do not count.
    pub fn running_actor(&self) -> Option<ActorKey> {
        self.table
            .lock()
            .owner
            .mailboxes
            .running()
            .find_map(|entry| entry.call.map(|_| entry.actor))
    }

    /// Whether the actor has an activation on any host. One that is being deleted counts, too.
    pub(super) fn has_activation(&self, actor: &ActorKey) -> bool {
        self.table
            .lock()
            .owner
            .mailboxes
            .activation_number(actor)
            .is_some()
    }

    /// Whether this epoch has ended.
    pub(super) fn is_over(&self) -> bool {
        self.table.lock().owner.is_over()
    }

    /// Ends the epoch. Waiting calls return to the router, which looks for the next owner. What
    /// running turns still do has no effect, unless they were handed over.
    pub(super) fn end(&self) -> OwnershipChange {
        let change = self.update(|table| {
            table.grants.clear();
            table.owner.end()
        });
        self.gates.end();
        change
    }
}

/// A call in the mailbox's queue. Dropping it removes the call from the queue, unless the call has
/// left it already.
struct QueuedTurn<'a> {
    scheduler: &'a Arc<TurnScheduler>,
    actor: &'a ActorKey,
    call: CallId,
    has_left_queue: bool,
}

impl Drop for QueuedTurn<'_> {
    fn drop(&mut self) {
        if !self.has_left_queue {
            let effects = self.scheduler.update(|table| {
                table.grants.remove(&self.call);
                table
                    .owner
                    .mailboxes
                    .cancel(clock::monotonic(), self.actor, self.call)
            });
            self.scheduler.run_effects(effects);
        }
    }
}

/// A turn that has started. If a panic drops it before [`StartedTurn::finish`], the turn ends as
/// lost, so that the actor's next call does not wait for ever.
pub(super) struct StartedTurn {
    scheduler: Arc<TurnScheduler>,
    turn: Option<TurnId>,
}

/// A guard for a commit in flight: a write to an output gate, or the end of a turn. A hand-over
/// waits until it is dropped.
pub(super) struct PendingCommit(Arc<TurnScheduler>);

impl Drop for PendingCommit {
    fn drop(&mut self) {
        self.0.report(EpochOwner::end_commit);
    }
}

impl StartedTurn {
    /// Asks who ends this turn, which this epoch has dispatched.
    pub fn begin_end(&self) -> TurnEnding<PendingCommit, HandedRequest> {
        self.ask(EpochOwner::begin_end)
    }

    /// Asks who ends this turn, which this epoch has inherited.
    pub fn begin_end_of_inherited(&self) -> TurnEnding<PendingCommit, ()> {
        self.ask(EpochOwner::begin_end_of_inherited)
    }

    fn ask<R>(
        &self,
        event: impl FnOnce(&mut EpochOwner, TurnId) -> TurnEnding<(), R>,
    ) -> TurnEnding<PendingCommit, R> {
        let Some(turn) = self.turn else {
            return TurnEnding::EpochOver;
        };
        let ending = event(&mut self.scheduler.table.lock().owner, turn);
        match ending {
            TurnEnding::Here(()) => TurnEnding::Here(PendingCommit(self.scheduler.clone())),
            TurnEnding::HandedOver(request) => TurnEnding::HandedOver(request),
            TurnEnding::EpochOver => TurnEnding::EpochOver,
        }
    }

    /// Ends the turn, so that the actor's next call may start.
    pub fn finish(mut self, end: TurnEnd) {
        if let Some(turn) = self.turn.take() {
            self.scheduler.finish(turn, end);
        }
    }
}

impl Drop for StartedTurn {
    fn drop(&mut self) {
        if let Some(turn) = self.turn.take() {
            self.scheduler.finish(turn, TurnEnd::Lost);
        }
    }
}
