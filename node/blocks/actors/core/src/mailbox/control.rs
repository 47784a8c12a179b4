//! Operations on the table of mailboxes that end or suspend more than one turn: deactivation,
//! quiescence, the end of the epoch, and hand-over.
//!
//! A deactivation is a turn. It begins at once when the actor is *at rest*: it has no turn, waiting
//! call or unresolved write. Otherwise the activation is marked, and the deactivation begins when
//! the running turn has ended, before all waiting calls. The caller gets it as a
//! [`DeactivationTurn`] from the function that asked for it, or later from `finish`.
//!
//! A quiesced table starts no turns. Running turns continue to their end, with their *entries*, the
//! reentrant calls within them, and activations that are marked to end are deactivated. Calls that
//! arrive wait in their actors' mailboxes under the usual limits, so they keep their order whether
//! the table resumes or hands them over.

use std::sync::Arc;

use callboard_types::{Activation, ActorKey, NodeId, ReentrancyId};
use callboard_util::Instant;

use super::slot::{MailboxSlot, SupersededTurn};
use super::{
    CallGroup, CallId, DeactivationTurn, EpochPhase, MailboxCounts, MailboxEffect, MailboxEffects,
    MailboxTypeConfig, Mailboxes, RunningEntry, TurnRefusal, WaitingCall,
};
use crate::activation::{ActivationLife, EndReason};

/// How many slots [`Mailboxes::evict_one`] checks at a time.
const EVICTION_SAMPLE: usize = 64;
/// How many activations one call of [`Mailboxes::expire_permitted`] passes over.
const MAX_PASSED_OVER: usize = 4_096;

/// How much a quiesced table still has to wait for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DrainProgress {
    /// Nothing runs and no write is in flight.
    Drained,
    /// [`MailboxEffect::Drained`] follows when these have ended.
    Running {
        /// Entries of running turns, deactivations included.
        turns: usize,
        /// Writes that have no outcome yet.
        writes: usize,
    },
}

/// What was waiting and running when the epoch ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EpochEnd {
    /// Calls that never started, in order of arrival: refuse them with [`TurnRefusal::EpochOver`],
    /// or route them again.
    pub waiting: Vec<WaitingCall>,
    /// Entries that were running. `finish` does nothing for them: only an owner that inherits them
    /// can end them.
    pub running: Vec<RunningEntry>,
}

impl Mailboxes {
    /// Returns when to call `expire` next: never later than the earliest idle deadline, sometimes
    /// earlier. `None`: nothing becomes idle.
    pub fn next_idle_deadline(&self) -> Option<Instant> {
        match self.phase {
            EpochPhase::Open => self.idle.next(),
            EpochPhase::Quiesced { .. } | EpochPhase::Ended => None,
        }
    }

    /// Begins the deactivation of at most `max` activations whose idle deadline has passed. When it
    /// returns `max`, more may be due.
    pub fn expire(&mut self, now: Instant, max: usize) -> Vec<DeactivationTurn> {
        self.expire_permitted(now, max, |_| Some(()))
            .into_iter()
            .map(|(turn, ())| turn)
            .collect()
    }

    /// Deactivates idle activations like [`expire`](Self::expire), each with a permit for its actor
    /// type. Without one, the activation is passed over, so that it does not hold up other types.
    /// It still takes calls, and a later call of this function tries it again.
    pub fn expire_permitted<P>(
        &mut self,
        now: Instant,
        max: usize,
        mut permit_for: impl FnMut(&str) -> Option<P>,
    ) -> Vec<(DeactivationTurn, P)> {
        if self.phase != EpochPhase::Open {
            return Vec::new();
        }

        let mut deactivations = self.expire_passed_over(now, max, &mut permit_for);
        let mut passed_over_count = 0;
        while deactivations.len() < max
            && passed_over_count < MAX_PASSED_OVER
            && let Some(slot) = self.idle.pop(now)
        {
            let state = &self.slots[slot];
            if !state.is_at_rest() {
                // `settle` puts the slot back into the idle queue when its turn or write has ended.
                continue;
            }

            let deadline = state.idle_deadline();
            if deadline > now {
                self.idle.schedule(slot, deadline);
            } else if let Some(permit) = permit_for(&state.actor.actor_type) {
                deactivations.push((self.begin_deactivation(now, slot, EndReason::Idle), permit));
            } else {
                self.passed_over
                    .entry(state.actor.actor_type.clone())
                    .or_default()
                    .insert(slot);
                passed_over_count += 1;
            }
        }
        deactivations
    }

    /// Whether idle activations wait for a permit. [`next_idle_deadline`](Self::next_idle_deadline)
    /// does not show them.
    pub fn has_passed_over(&self) -> bool {
        self.phase == EpochPhase::Open && !self.passed_over.is_empty()
    }

    /// Retries the idle activations that were passed over for lack of a permit.
    fn expire_passed_over<P>(
        &mut self,
        now: Instant,
        max: usize,
        permit_for: &mut impl FnMut(&str) -> Option<P>,
    ) -> Vec<(DeactivationTurn, P)> {
        let mut deactivations = Vec::new();
        let mut passed_over = std::mem::take(&mut self.passed_over);
        for (actor_type, slots) in &mut passed_over {
            while deactivations.len() < max
                && let Some(&slot) = slots.first()
            {
                // If the slot has changed, `settle` enters it into the idle queue again.
                let is_idle = self.slots.get(slot).is_some_and(|state| {
                    state.actor.actor_type == *actor_type
                        && state.is_at_rest()
                        && state.idle_deadline() <= now
                });
                if is_idle {
                    let Some(permit) = permit_for(actor_type) else {
                        break;
                    };
                    deactivations
                        .push((self.begin_deactivation(now, slot, EndReason::Idle), permit));
                }
                slots.remove(&slot);
            }
        }

        passed_over.retain(|_, slots| !slots.is_empty());
        self.passed_over = passed_over;
        deactivations
    }

    /// Returns the actor type and slot of the activations that `selects` accepts by actor and host.
    /// Checks `max` slots, starting at `from`. The second value says where to continue, `None` at
    /// the end of the table.
    pub fn find_matching(
        &self,
        (from, max): (usize, usize),
        selects: impl Fn(&ActorKey, Option<NodeId>) -> bool,
    ) -> (Vec<(Arc<str>, usize)>, Option<usize>) {
        let until = from.saturating_add(max).min(self.slots.slot_bound());
        let found = (from..until).filter_map(|index| {
            let slot = self.slots.get(index)?;
            selects(&slot.actor, slot.life?.host).then(|| (slot.actor.actor_type.clone(), index))
        });
        (
            found.collect(),
            (until < self.slots.slot_bound()).then_some(until),
        )
    }

    /// Ends the activation of one actor: at once, or after its running turn. Does nothing if the
    /// actor is not active or its activation ends already.
    pub fn deactivate(
        &mut self,
        now: Instant,
        actor: &ActorKey,
        reason: EndReason,
    ) -> MailboxEffects {
        let mut effects = MailboxEffects::new();
        if let Some(slot) = self.slots.find(actor) {
            self.end_activation(now, slot, reason, &mut effects);
        }
        effects
    }

    /// Ends activations that `selects` accepts by actor and host, until the first deactivation
    /// begins. An actor with a running turn is deactivated when that turn ends.
    ///
    /// Checks `max` slots, starting at `from`. The second value says where to continue, `None` at
    /// the end of the table.
    pub fn end_next(
        &mut self,
        now: Instant,
        reason: EndReason,
        (from, max): (usize, usize),
        selects: impl Fn(&ActorKey, Option<NodeId>) -> bool,
    ) -> (Option<DeactivationTurn>, Option<usize>) {
        let end = self.slots.slot_bound();
        for index in from..from.saturating_add(max).min(end) {
            let state = self.slots.get(index);
            let is_selected = state.is_some_and(|slot| {
                slot.life
                    .is_some_and(|life| selects(&slot.actor, life.host))
            });
            if !is_selected {
                continue;
            }

            let mut effects = MailboxEffects::new();
            self.end_activation(now, index, reason, &mut effects);
            for effect in effects {
                if let MailboxEffect::Deactivate(deactivation) = effect {
                    return (Some(deactivation), (index + 1 < end).then_some(index + 1));
                }
            }
        }

        let next = from.saturating_add(max);
        (None, (next < end).then_some(next))
    }

    /// Whether the table is nearly full.
    pub fn is_crowded(&self) -> bool {
        self.slots.is_crowded(self.limits.activations)
    }

    /// Begins the deactivation of an activation at rest on `host`, to free its slot.
    ///
    /// Among the next 64 slots it takes the one whose last turn is the oldest: an exact order of a
    /// million activations would cost too much. This is LRU by sampling, with a hand that goes
    /// round the table as in the CLOCK algorithm.
    pub fn evict_one(&mut self, now: Instant, host: NodeId) -> Option<DeactivationTurn> {
        let end = self.slots.slot_bound();
        let sample = (0..end.min(EVICTION_SAMPLE)).map(|step| (self.clock_hand + step) % end);
        let at_rest = sample.filter_map(|index| {
            let slot = self.slots.get(index).filter(|slot| slot.is_at_rest())?;
            let life = slot.life.filter(|life| life.host == Some(host))?;
            Some((life.last_start, index))
        });
        let least_recent = at_rest.min();

        self.clock_hand = (self.clock_hand + EVICTION_SAMPLE) % end.max(1);
        if self.phase != EpochPhase::Open {
            return None;
        }

        let (_, slot) = least_recent?;
        Some(self.begin_deactivation(now, slot, EndReason::Crowded))
    }

    /// Returns the unpinned activations at rest and their hosts. Checks `max` slots of the table,
    /// from `from`. The second value says where to continue, `None` at the end of the table.
    pub fn find_at_rest(
        &self,
        from: usize,
        max: usize,
    ) -> (Vec<(ActorKey, NodeId)>, Option<usize>) {
        let until = from.saturating_add(max).min(self.slots.slot_bound());
        let actor_and_host = |slot: &MailboxSlot| {
            let life = slot
                .life
                .filter(|life| slot.is_at_rest() && !life.is_pinned)?;
            Some((slot.actor.clone(), life.host?))
        };
        let found = (from..until)
            .filter_map(|index| self.slots.get(index).and_then(actor_and_host))
            .collect();
        (found, (until < self.slots.slot_bound()).then_some(until))
    }

    /// Ends the activation of an actor at rest. Returns `None` if it is not at rest, or not active.
    pub fn deactivate_at_rest(
        &mut self,
        now: Instant,
        actor: &ActorKey,
        reason: EndReason,
    ) -> Option<DeactivationTurn> {
        let slot = self.slots.find(actor)?;
        let state = &self.slots[slot];
        let may_end = self.phase == EpochPhase::Open && state.is_at_rest() && state.life.is_some();
        may_end.then(|| self.begin_deactivation(now, slot, reason))
    }

    fn end_activation(
        &mut self,
        now: Instant,
        slot: usize,
        reason: EndReason,
        effects: &mut MailboxEffects,
    ) {
        if let Some(life) = &mut self.slots[slot].life {
            life.mark_ending(reason);
            self.settle(now, slot, effects);
        }
    }

    /// Stops starting turns: every request waits in its actor's mailbox, except entries of
    /// running turns.
    pub fn quiesce(&mut self) -> DrainProgress {
        let drained = self.counts.is_drained();
        match self.phase {
            EpochPhase::Open | EpochPhase::Quiesced { .. } => {
                self.phase = EpochPhase::Quiesced { reported: drained };
            }
            EpochPhase::Ended => {}
        }

        if drained {
            DrainProgress::Drained
        } else {
            DrainProgress::Running {
                turns: self.counts.running,
                writes: self.counts.unresolved,
            }
        }
    }

    /// Starts one waiting call of a quiesced table, ahead of the calls that stay held back.
    ///
    /// Does nothing while the actor is busy, or if the call does not wait.
    pub fn start_waiting(
        &mut self,
        now: Instant,
        actor: &ActorKey,
        call: CallId,
    ) -> MailboxEffects {
        let mut effects = MailboxEffects::new();
        if matches!(self.phase, EpochPhase::Quiesced { .. })
            && let Some(slot) = self
                .slots
                .find(actor)
                .filter(|slot| self.slots[*slot].may_begin_turn())
            && let Some(group) = self.slots[slot]
                .work
                .allocated()
                .and_then(|work| work.queue.take_group(call))
        {
            self.phase = EpochPhase::Quiesced { reported: false };
            self.start_group(now, slot, group, &mut effects);
        }
        effects
    }

    /// Starts turns again, beginning with the calls that waited.
    pub fn resume(&mut self, now: Instant) -> Vec<MailboxEffect> {
        match self.phase {
            EpochPhase::Quiesced { .. } => self.phase = EpochPhase::Open,
            EpochPhase::Open | EpochPhase::Ended => return Vec::new(),
        }

        let slots: Vec<usize> = self.slots.iter().map(|(slot, _)| slot).collect();
        let mut effects = MailboxEffects::new();
        for slot in slots {
            self.settle(now, slot, &mut effects);
        }
        effects.into_vec()
    }

    /// Removes all waiting calls, in order of arrival, so that they can be forwarded to the next
    /// owner.
    pub fn take_parked(&mut self, now: Instant) -> Vec<WaitingCall> {
        let waiting = self.take_waiting();

        let slots: Vec<usize> = self.slots.iter().map(|(slot, _)| slot).collect();
        let mut effects = MailboxEffects::new();
        for slot in slots {
            self.settle(now, slot, &mut effects);
        }
        assert!(
            effects.is_empty(),
            "an empty queue starts nothing, and an ending activation at rest has begun its \
             deactivation"
        );
        waiting
    }

    fn take_waiting(&mut self) -> Vec<WaitingCall> {
        let mut taken = Vec::with_capacity(self.counts.waiting);
        for (_, slot) in self.slots.iter_mut() {
            let groups = slot
                .work
                .allocated()
                .into_iter()
                .flat_map(|work| work.queue.drain());
            for CallGroup { kind, members, .. } in groups {
                let actor = &slot.actor;
                taken.extend(members.into_iter().map(|member| {
                    (
                        member.serial,
                        WaitingCall {
                            call: member.call,
                            actor: actor.clone(),
                            kind,
                        },
                    )
                }));
            }
        }

        self.counts.waiting = 0;
        taken.sort_unstable_by_key(|&(serial, _)| serial);
        taken.into_iter().map(|(_, waiting)| waiting).collect()
    }

    /// Ends the epoch: no turn starts any more, and the results of running turns are not valid.
    pub fn end_all(&mut self) -> EpochEnd {
        let waiting = self.take_waiting();
        let running = self.running().collect();

        self.phase = EpochPhase::Ended;
        self.slots.clear();
        self.idle.clear();
        self.passed_over.clear();
        self.counts = MailboxCounts::default();
        EpochEnd { waiting, running }
    }

    /// Blocks the actor's turns until `unblock`, because a turn of an older epoch may still run on
    /// a host. A call of `chain` comes from inside that turn and is refused.
    pub fn block(&mut self, actor: &ActorKey, chain: Option<ReentrancyId>) {
        if let Ok(slot) = self.slot_beyond_limit(actor) {
            self.slots[slot].work.blocked_by = Some(SupersededTurn { chain });
        }
    }

    /// Lifts a [`block`](Self::block), because the older turn or its drain time has ended.
    pub fn unblock(&mut self, now: Instant, actor: &ActorKey) -> MailboxEffects {
        let mut effects = MailboxEffects::new();
        if let Some(slot) = self.slots.find(actor)
            && self.slots[slot].work.blocked_by.take().is_some()
        {
            self.settle(now, slot, &mut effects);
        }
        effects
    }

    /// Takes over an activation at rest that an earlier epoch opened on `host`, and gives it a
    /// number of this epoch. Returns the number: the caller must send it to the host before the
    /// next dispatch.
    ///
    /// # Errors
    ///
    /// The actor is active here or calls wait for it, the epoch is over, or the table is full.
    pub fn adopt(
        &mut self,
        actor: &ActorKey,
        host: NodeId,
        config: MailboxTypeConfig,
        idle_deadline: Instant,
    ) -> Result<Activation, TurnRefusal> {
        let slot = self.slot_for(actor)?;
        let state = &mut self.slots[slot];
        if !state.is_at_rest() || state.life.is_some() {
            return Err(TurnRefusal::TurnRunning);
        }

        self.last_activation += 1;
        let number = Activation(self.last_activation);
        let last_start = idle_deadline.saturating_sub(config.idle_timeout);
        state.config = config;
        state.life = Some(ActivationLife {
            host: Some(host),
            opened: true,
            ..ActivationLife::begin(number, last_start)
        });

        self.idle.schedule(slot, state.idle_deadline());
        self.counts.activations += 1;
        Ok(number)
    }
}
