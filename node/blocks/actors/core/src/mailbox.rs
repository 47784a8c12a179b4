//! The mailboxes of one partition under one epoch: which calls run, which wait, and which are
//! refused.
//!
//! An actor runs one turn at a time. If it is free, a call starts at once. Otherwise the call waits
//! in the actor's queue, or is refused if the queue is full. When the turn ends, the next call
//! starts. A nested call, made by the running turn itself, joins that turn without waiting: the
//! turn cannot end without its response. The calls within one turn are its *entries*, and share a
//! reentrancy id, the *chain*.
//!
//! The table is plain data behind a mutex that the *shell*, the server code that has the clocks and
//! tasks, holds only briefly. The caller's own task runs its turn: [`Mailboxes::admit`] says
//! whether it may, [`Mailboxes::finish`] says which calls start next. There is no task per actor,
//! no channel and no clock. An actor *at rest*, which has no turn, waiting call or unresolved
//! write, costs only its slot; a turn without waiting costs one hash look-up and one allocation.
//!
//! Invariants:
//!
//! - Turns of one actor never overlap, except the entries of one call chain, which are one turn.
//! - Calls, reminders and timers of an actor start in the order in which they came. The exceptions:
//!   a nested entry joins the running turn; a call of a chain that already waits joins its group;
//!   [`Mailboxes::reopen`] puts a call that had started back to the front; a deactivation goes
//!   before all waiting calls, which then open the next activation.
//! - Every queued call is started, cancelled, or handed back by `take_parked` or `end_all`, exactly
//!   once.
//! - An activation that may have reached an app ends only through a turn of kind `Deactivate` or
//!   `Exclusive`, and the next one has a higher number.
//! - No turn and no activation starts while a write of the actor is unresolved.
//! - After [`Mailboxes::end_all`] nothing starts: a node that owns the partition again has another
//!   epoch and another table.
//!
//! Absent on purpose: the choice of the host (the shell assigns it), deadlines of callers (the
//! shell cancels), fairness between actors (they are independent), and storage: queues end with the
//! epoch. Only running turns outlive it, if the next owner inherits them ([`Mailboxes::inherit`]).
//!
//! `turn` has the types of the interface. `slot`, `queue` and `reentrancy` hold the state of one
//! actor. `control` ends activations and epochs, `writes` tracks unresolved writes, `inherit` takes
//! over from the previous owner, and `inspect` reports.

mod control;
mod inherit;
mod inspect;
mod queue;
mod reentrancy;
mod slot;
mod turn;
mod writes;

#[cfg(test)]
mod eviction_test;
#[cfg(test)]
mod model_test;
#[cfg(test)]
mod turns_test;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use callboard_types::{Activation, ActorKey, FencingToken, NodeId, ReentrancyId};
use callboard_util::Instant;

pub use self::control::{DrainProgress, EpochEnd};
pub use self::inherit::InheritedEntry;
pub use self::inspect::{
    ActivationStatus, ActivationSummary, ActiveState, MailboxCounts, RunningEntry, WaitingCall,
};
use self::queue::{CallGroup, QueuedCall};
pub use self::reentrancy::ReentrancyPolicy;
use self::reentrancy::{LockHolder, TurnEntry};
use self::slot::{MailboxSlot, SlotWorkBox};
pub use self::turn::{
    CallId, DeactivationTurn, EpochToken, MailboxEffect, MailboxEffects, MailboxLimits,
    MailboxTypeConfig, RequestKind, TurnAdmission, TurnEnd, TurnId, TurnKind, TurnRefusal,
    TurnRequest, TurnStart, WriteOutcome,
};
use crate::activation::{ActivationLife, EndReason};
use crate::carried_state::CarryPlan;
use crate::idle::IdleQueue;
use crate::table::ActorTable;

/// The mailboxes and activations of one partition under one epoch.
#[derive(Debug, Clone)]
pub struct Mailboxes {
    epoch_token: EpochToken,
    limits: MailboxLimits,
    slots: ActorTable<MailboxSlot>,
    idle: IdleQueue,
    /// By actor type, the idle slots that were skipped because the type could not start another
    /// deactivation. They may have had turns since.
    passed_over: BTreeMap<Arc<str>, BTreeSet<usize>>,
    counts: MailboxCounts,
    /// The number of the last activation.
    last_activation: u64,
    /// The last serial number of an entry or a waiter.
    serial: u64,
    phase: EpochPhase,
    /// The slot at which the next search for an activation to evict starts.
    clock_hand: usize,
}

/// Whether turns start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum EpochPhase {
    Open,
    /// Only entries of running turns and deactivations start. `reported`: whether `Drained` was
    /// sent.
    Quiesced {
        reported: bool,
    },
    /// The epoch is over.
    Ended,
}

/// What happens to a request that is not refused.
enum AdmissionPath {
    /// The request begins its own turn.
    Start,
    /// The request becomes an entry of the running turn.
    Enter,
    /// The request waits at this index of the queue, with the other calls of its chain.
    Join(usize),
    /// The request waits at the end of the queue.
    Wait,
}

impl Mailboxes {
    /// Creates an empty table that starts turns. Its activations are numbered from 1, under the
    /// epoch of `epoch_token`.
    pub fn new(epoch_token: EpochToken, limits: MailboxLimits) -> Self {
        Self {
            epoch_token,
            limits,
            slots: ActorTable::default(),
            idle: IdleQueue::default(),
            passed_over: BTreeMap::new(),
            counts: MailboxCounts::default(),
            last_activation: 0,
            serial: 0,
            phase: EpochPhase::Open,
            clock_hand: 0,
        }
    }

    /// The fencing token of an activation of this table.
    pub const fn token(&self, activation: Activation) -> FencingToken {
        self.epoch_token.token(activation)
    }

    /// Starts, queues or refuses a request for a turn.
    ///
    /// `new_chain` creates a reentrancy id. It is called only if the call has no id, its type has
    /// reentrancy on, and the call is not refused.
    pub fn admit(
        &mut self,
        now: Instant,
        request: TurnRequest<'_>,
        new_chain: impl FnOnce() -> ReentrancyId,
    ) -> TurnAdmission {
        let reentrancy = request.config.reentrancy;
        let kind = TurnKind::from(request.kind);
        let request_chain = reentrancy.effective_chain(kind, request.chain);

        let found = self.slots.find(request.actor);
        let path = match found {
            Some(slot) => self.admission_path(slot, &request, request_chain),
            None => self.admission_path_for_new_actor(),
        };
        let path = match path {
            Ok(path) => path,
            Err(refusal) => return TurnAdmission::Refused(refusal),
        };

        let slot = found.unwrap_or_else(|| self.insert(request.actor, request.config));
        self.slots[slot].config = request.config;
        let chain = || {
            request_chain
                .cloned()
                .or_else(|| reentrancy.applies_to(kind).then(new_chain))
        };

        match path {
            AdmissionPath::Start => {
                self.begin_turn(now, slot, kind, chain());
                TurnAdmission::Start(self.enter(now, slot, Some(request.call)))
            }
            AdmissionPath::Enter => TurnAdmission::Start(self.enter(now, slot, Some(request.call))),
            AdmissionPath::Join(index) => {
                let member = self.register_waiter(request.call);
                TurnAdmission::Queued {
                    position: self.slots[slot].work.queue.join(index, member),
                }
            }
            AdmissionPath::Wait => {
                let member = self.register_waiter(request.call);
                let group = CallGroup::new(kind, chain(), member);
                TurnAdmission::Queued {
                    position: self.slots[slot].work.queue.push_back(group),
                }
            }
        }
    }

    /// Ends an entry of a turn. If it was the last one, the turn has ended, and the next call
    /// in the queue starts.
    ///
    /// Does nothing if the entry is not running: it has ended already, or its epoch has.
    pub fn finish(&mut self, now: Instant, turn: TurnId, end: TurnEnd) -> MailboxEffects {
        let mut effects = MailboxEffects::new();
        let Some(entry) = self.find_entry(turn) else {
            return effects;
        };

        self.leave(turn.slot, entry);
        let slot = &mut self.slots[turn.slot];
        let holder = slot.work.holder.as_ref().expect("an entry has a turn");
        let kind = holder.kind;
        let is_turn_over = holder.entries.is_empty();
        if let Some(life) = &mut slot.life {
            apply_entry_end(life, kind, end);
        }

        if is_turn_over {
            slot.work.holder = None;
            // No app has the instance: no request reached one, or its `DELETE` got a response.
            if kind == TurnKind::Deactivate || slot.life.is_some_and(|life| !life.opened) {
                self.remove_activation(turn.slot);
            }
            self.settle(now, turn.slot, &mut effects);
        }

        self.report_drained(&mut effects);
        effects
    }

    /// Removes a waiting call; the others keep their order. A call that has its turn but has not
    /// been dispatched gives the turn back. After the dispatch, callers do not cancel a call but
    /// finish it when the app's response is complete.
    pub fn cancel(&mut self, now: Instant, actor: &ActorKey, call: CallId) -> MailboxEffects {
        let mut effects = MailboxEffects::new();
        let Some(slot) = self.slots.find(actor) else {
            return effects;
        };

        let was_waiting = self.slots[slot]
            .work
            .allocated()
            .is_some_and(|work| work.queue.remove(call));
        if was_waiting {
            self.counts.waiting -= 1;
            self.settle(now, slot, &mut effects);
            return effects;
        }

        let holder = self.slots[slot].work.holder.as_ref();
        match holder.and_then(|holder| holder.entries.iter().find(|entry| entry.call == Some(call)))
        {
            Some(entry) => self.finish(
                now,
                TurnId {
                    slot,
                    serial: entry.serial,
                },
                TurnEnd::NotDispatched,
            ),
            None => effects,
        }
    }

    /// Marks an entry as sent to its host. Returns the fencing token for it, or `None` if the
    /// epoch is over.
    pub fn dispatch(&mut self, turn: TurnId) -> Option<FencingToken> {
        self.find_entry(turn)?;
        let slot = &mut self.slots[turn.slot];
        let entries = &mut slot.work.holder.as_mut()?.entries;
        entries
            .iter_mut()
            .find(|entry| entry.serial == turn.serial)?
            .is_dispatched = true;
        slot.life.map(|life| self.epoch_token.token(life.number))
    }

    /// Starts a call again whose activation the host has refused: before all others, under another
    /// activation. Nothing has reached the app.
    ///
    /// It may start at once, or wait for an unresolved write. It had its turn before, so it is
    /// queued even in a full mailbox. If other entries of its turn still run, it is refused
    /// instead: that turn is not valid any more.
    pub fn reopen(&mut self, now: Instant, turn: TurnId) -> (TurnAdmission, MailboxEffects) {
        let mut effects = MailboxEffects::new();
        let Some(entry) = self.find_entry(turn) else {
            let refusal = if self.phase == EpochPhase::Ended {
                TurnRefusal::EpochOver
            } else {
                TurnRefusal::Superseded
            };
            return (TurnAdmission::Refused(refusal), effects);
        };

        let slot = &mut self.slots[turn.slot];
        let holder = slot.work.holder.as_ref().expect("an entry has a turn");
        let kind = holder.kind;
        let chain = holder.chain.clone();
        let is_only_entry = holder.entries.len() == 1;
        let Some(call) = entry.call else {
            // The host does not have the activation, so its deactivation is done.
            return (
                TurnAdmission::Refused(TurnRefusal::Superseded),
                self.finish(now, turn, TurnEnd::Done),
            );
        };

        let life = slot.life.as_mut().expect("a turn has an activation");
        // The host has no instance to delete, unless another entry has reached the app.
        life.opened &= !is_only_entry;
        life.mark_ending(EndReason::Superseded);
        if is_only_entry {
            // Queue the call before the entry leaves its turn, so that `settle` finds the call at
            // the front of the queue.
            let member = self.register_waiter(call);
            self.slots[turn.slot]
                .work
                .queue
                .push_front(CallGroup::new(kind, chain, member));
        }

        self.leave(turn.slot, entry);
        if is_only_entry {
            self.slots[turn.slot].work.holder = None;
            self.settle(now, turn.slot, &mut effects);
        }
        self.report_drained(&mut effects);

        if !is_only_entry {
            return (TurnAdmission::Refused(TurnRefusal::Superseded), effects);
        }
        match take_start(&mut effects, call) {
            Some(start) => (TurnAdmission::Start(start), effects),
            None => (TurnAdmission::Queued { position: 0 }, effects),
        }
    }

    /// Sets the host of a running turn's activation. Later turns of the activation go to the same
    /// host.
    pub fn assign_host(&mut self, turn: TurnId, host: NodeId) {
        if let Some(life) = self.life_of(turn) {
            life.host = Some(host);
        }
    }

    /// Keeps a running turn's activation from being rebalanced, because its usual host refuses it.
    pub fn pin_to_host(&mut self, turn: TurnId) {
        if let Some(life) = self.life_of(turn) {
            life.is_pinned = true;
        }
    }

    /// Returns the plan that decides which turns of this turn's activation carry the actor's state
    /// to the host. `None` if the turn has ended.
    pub fn carry_plan(&mut self, turn: TurnId) -> Option<&mut CarryPlan> {
        self.life_of(turn).map(|life| &mut life.carry)
    }

    /// Returns the activation of a turn, unless the turn has ended.
    fn life_of(&mut self, turn: TurnId) -> Option<&mut ActivationLife> {
        self.find_entry(turn)?;
        self.slots[turn.slot].life.as_mut()
    }

    /// Decides what happens to a request to a known actor.
    fn admission_path(
        &self,
        slot: usize,
        request: &TurnRequest<'_>,
        chain: Option<&ReentrancyId>,
    ) -> Result<AdmissionPath, TurnRefusal> {
        let slot = &self.slots[slot];
        let reentrancy = request.config.reentrancy;
        if let Some(chain) = chain {
            // The call comes from a turn of an older epoch, which blocks the actor.
            if slot
                .work
                .blocked_by
                .as_ref()
                .is_some_and(|old| old.chain.as_ref() == Some(chain))
            {
                return Err(TurnRefusal::Superseded);
            }

            if let Some(holder) = slot
                .work
                .holder
                .as_ref()
                .filter(|holder| holder.has_chain(chain))
            {
                return match slot.life {
                    Some(life) if life.is_fenced() => Err(TurnRefusal::Superseded),
                    Some(_) | None if !reentrancy.allows_another(holder.entries.len()) => {
                        Err(TurnRefusal::StackDepth)
                    }
                    Some(_) | None => Ok(AdmissionPath::Enter),
                };
            }

            if let Some((index, members)) = slot.work.queue.find_chain(chain) {
                if !reentrancy.allows_another(members) {
                    return Err(TurnRefusal::StackDepth);
                }
                return self
                    .check_queue_capacity(slot)
                    .map(|()| AdmissionPath::Join(index));
            }
        }

        if slot.is_at_rest() && self.phase == EpochPhase::Open {
            return Ok(AdmissionPath::Start);
        }
        match request.kind {
            RequestKind::Exclusive if !slot.is_settling() => Err(TurnRefusal::TurnRunning),
            RequestKind::Call
            | RequestKind::Reminder
            | RequestKind::Timer
            | RequestKind::Exclusive
            | RequestKind::Restore => self
                .check_queue_capacity(slot)
                .map(|()| AdmissionPath::Wait),
        }
    }

    /// Decides what happens to a request to an actor without a slot.
    fn admission_path_for_new_actor(&self) -> Result<AdmissionPath, TurnRefusal> {
        match self.phase {
            EpochPhase::Ended => Err(TurnRefusal::EpochOver),
            EpochPhase::Open | EpochPhase::Quiesced { .. }
                if self.slots.len() >= self.limits.activations =>
            {
                Err(TurnRefusal::TooManyActivations)
            }
            EpochPhase::Open => Ok(AdmissionPath::Start),
            EpochPhase::Quiesced { .. } if self.counts.waiting >= self.limits.waiting => {
                Err(TurnRefusal::TooManyWaiting)
            }
            EpochPhase::Quiesced { .. } if self.limits.mailbox == 0 => {
                Err(TurnRefusal::MailboxFull)
            }
            EpochPhase::Quiesced { .. } => Ok(AdmissionPath::Wait),
        }
    }

    fn check_queue_capacity(&self, slot: &MailboxSlot) -> Result<(), TurnRefusal> {
        if slot.work.queue.waiting() >= self.limits.mailbox {
            Err(TurnRefusal::MailboxFull)
        } else if self.counts.waiting >= self.limits.waiting {
            Err(TurnRefusal::TooManyWaiting)
        } else {
            Ok(())
        }
    }

    fn insert(&mut self, actor: &ActorKey, config: MailboxTypeConfig) -> usize {
        self.slots.insert(MailboxSlot::new(actor.clone(), config))
    }

    fn next_serial(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    /// Counts a call as waiting and gives it its serial number.
    fn register_waiter(&mut self, call: CallId) -> QueuedCall {
        self.counts.waiting += 1;
        QueuedCall {
            call,
            serial: self.next_serial(),
        }
    }

    /// Takes the actor's lock for a turn, and opens an activation if there is none.
    fn begin_turn(
        &mut self,
        now: Instant,
        slot: usize,
        kind: TurnKind,
        chain: Option<ReentrancyId>,
    ) {
        let state = &mut self.slots[slot];
        assert!(
            state.may_begin_turn(),
            "a turn begins only when none runs and no write is unresolved"
        );

        state.work.holder = Some(LockHolder::new(kind, chain));
        if state.life.is_none() {
            self.last_activation += 1;
            state.life = Some(ActivationLife::begin(Activation(self.last_activation), now));
            self.counts.activations += 1;
        }
    }

    /// Adds a call as an entry of the turn that holds the lock.
    fn enter(&mut self, now: Instant, slot: usize, call: Option<CallId>) -> TurnStart {
        let serial = self.next_serial();
        self.counts.running += 1;
        let state = &mut self.slots[slot];
        let holder = state.work.holder.as_mut().expect("an entry needs a turn");
        let life = state.life.as_mut().expect("a turn has an activation");
        holder.entries.push(TurnEntry {
            serial,
            call,
            is_dispatched: false,
        });
        life.last_start = now;

        TurnStart {
            turn: TurnId { slot, serial },
            activation: life.number,
            opens: !life.opened,
            host: life.host,
            kind: holder.kind,
            chain: holder.chain.clone(),
            idle_deadline: life.idle_deadline(state.config.idle_timeout),
        }
    }

    /// The running entry that a turn id names.
    fn find_entry(&self, turn: TurnId) -> Option<TurnEntry> {
        let holder = self.slots.get(turn.slot)?.work.holder.as_ref()?;
        holder
            .entries
            .iter()
            .find(|entry| entry.serial == turn.serial)
            .copied()
    }

    /// Removes an entry from its turn. The turn keeps the lock, even if it is empty.
    fn leave(&mut self, slot: usize, entry: TurnEntry) {
        let holder = self.slots[slot]
            .work
            .holder
            .as_mut()
            .expect("an entry has a turn");
        holder.entries.retain(|other| other.serial != entry.serial);
        self.counts.running -= 1;
    }

    /// Decides what follows after a turn, a write or a block has ended: the activation's
    /// deactivation, or the next waiting call. If there is neither, the actor is at rest, or its
    /// slot is freed.
    fn settle(&mut self, now: Instant, slot: usize, effects: &mut MailboxEffects) {
        if !self.slots[slot].may_begin_turn() {
            return;
        }

        if let Some(life) = self.slots[slot].life
            && let Some(reason) = life.ending
        {
            if life.opened {
                effects.push(MailboxEffect::Deactivate(
                    self.begin_deactivation(now, slot, reason),
                ));
                return;
            }
            self.remove_activation(slot);
        }

        let state = &mut self.slots[slot];
        if self.phase == EpochPhase::Open
            && let Some(group) = state
                .work
                .allocated()
                .and_then(|work| work.queue.pop_front())
        {
            self.start_group(now, slot, group, effects);
        } else if state.life.is_some() {
            if state.is_at_rest() {
                state.work = SlotWorkBox::default();
            }
            self.idle.schedule(slot, state.idle_deadline());
        } else if state.work.queue.is_empty() {
            self.slots.remove(slot);
        }
    }

    /// Starts the turn of a group of calls that has left the queue.
    fn start_group(
        &mut self,
        now: Instant,
        slot: usize,
        group: CallGroup,
        effects: &mut MailboxEffects,
    ) {
        self.counts.waiting -= group.members.len();
        self.begin_turn(now, slot, group.kind, group.chain);
        for member in group.members {
            let start = self.enter(now, slot, Some(member.call));
            effects.push(MailboxEffect::Start {
                call: member.call,
                start,
            });
        }
    }

    fn begin_deactivation(
        &mut self,
        now: Instant,
        slot: usize,
        reason: EndReason,
    ) -> DeactivationTurn {
        self.begin_turn(now, slot, TurnKind::Deactivate, None);
        let start = self.enter(now, slot, None);
        let actor = self.slots[slot].actor.clone();
        DeactivationTurn {
            actor,
            turn: start.turn,
            activation: start.activation,
            host: start.host,
            reason,
        }
    }

    /// Removes an activation whose instance no app has.
    fn remove_activation(&mut self, slot: usize) {
        let state = &mut self.slots[slot];
        assert!(state.life.take().is_some(), "an activation ends once");
        self.idle.remove(slot);
        self.counts.activations -= 1;
    }

    /// Reports once per `quiesce` that nothing runs and no write is in flight.
    fn report_drained(&mut self, effects: &mut MailboxEffects) {
        if self.phase == (EpochPhase::Quiesced { reported: false }) && self.counts.is_drained() {
            self.phase = EpochPhase::Quiesced { reported: true };
            effects.push(MailboxEffect::Drained);
        }
    }
}

/// Updates the activation for the end of one entry.
fn apply_entry_end(life: &mut ActivationLife, kind: TurnKind, end: TurnEnd) {
    match (kind, end) {
        // A deactivation ends the activation whatever the response. An entry that was not
        // dispatched changes nothing.
        (
            TurnKind::Deactivate,
            TurnEnd::Done | TurnEnd::Failed | TurnEnd::NotDispatched | TurnEnd::Lost | TurnEnd::Cut,
        )
        | (
            TurnKind::Call | TurnKind::Reminder | TurnKind::Timer | TurnKind::Exclusive,
            TurnEnd::NotDispatched,
        ) => {}
        (TurnKind::Call | TurnKind::Reminder | TurnKind::Timer, TurnEnd::Done) => {
            life.opened = true
        }
        (TurnKind::Call | TurnKind::Reminder | TurnKind::Timer, TurnEnd::Failed) => {
            life.opened = true;
            life.mark_ending(EndReason::TurnFailed);
        }
        (TurnKind::Call | TurnKind::Reminder | TurnKind::Timer, TurnEnd::Lost) => {
            life.opened = true;
            life.mark_ending(EndReason::HostLost);
        }
        (TurnKind::Call | TurnKind::Reminder | TurnKind::Timer, TurnEnd::Cut) => life.cut_off(),
        // Its `DELETE` got a response, or none was needed.
        (TurnKind::Exclusive, TurnEnd::Done) => life.opened = false,
        (TurnKind::Exclusive, TurnEnd::Failed | TurnEnd::Lost | TurnEnd::Cut) => {
            life.mark_ending(EndReason::HostLost)
        }
    }
}

/// Takes the start of one call out of the effects.
fn take_start(effects: &mut MailboxEffects, call: CallId) -> Option<TurnStart> {
    let index = effects.iter().position(|effect| match effect {
        MailboxEffect::Start { call: started, .. } => *started == call,
        MailboxEffect::Deactivate(_) | MailboxEffect::Drained => false,
    })?;
    match effects.remove(index) {
        MailboxEffect::Start { start, .. } => Some(start),
        MailboxEffect::Deactivate(_) | MailboxEffect::Drained => None,
    }
}
