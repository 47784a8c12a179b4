//! In-flight writes, and how they delay an actor's next turn.
//!
//! A command that was proposed may take effect at any moment until it is applied, refused, or the
//! epoch is over. A turn that starts meanwhile could read the state without it and see it appear
//! later. So the next turn waits. The running turn, to which the command belongs, continues, and so
//! do its nested, reentrant calls.
//!
//! If the outcome of a write stays unknown, the activation ends, because the app's cached state may
//! differ from what is stored. No turn starts until each write has its
//! [`Mailboxes::resolve_write`]. If the log never responds, this node does not lead any more, and
//! `end_all` follows.

use callboard_types::{Activation, ActorKey};
use callboard_util::Instant;

use super::{EpochPhase, MailboxEffects, MailboxTypeConfig, Mailboxes, TurnRefusal, WriteOutcome};
use crate::activation::{ActivationLife, EndReason};

impl Mailboxes {
    /// Records that a command of the actor is about to be proposed. One `resolve_write` must
    /// follow.
    ///
    /// # Errors
    ///
    /// The epoch is over, or the actor is not in the table and the table is full: the command must
    /// not be proposed.
    pub fn begin_write(&mut self, actor: &ActorKey) -> Result<(), TurnRefusal> {
        let slot = self.slot_for(actor)?;
        self.slots[slot].work.unresolved += 1;
        self.counts.unresolved += 1;
        Ok(())
    }

    /// Whether the actor's activation of this number has not ended. A write of an earlier
    /// activation does not count: the actor may have another one by now.
    pub fn is_current(&self, actor: &ActorKey, activation: Activation) -> bool {
        self.find_activation(actor, activation).is_some()
    }

    /// Whether a write under this activation may begin: it is current, and its instance still
    /// exists.
    pub fn may_write(&self, actor: &ActorKey, activation: Activation) -> bool {
        self.find_activation(actor, activation)
            .is_some_and(|life| !life.closed)
    }

    /// Refuses further writes of the activation. An exclusive turn (an actor delete or an import)
    /// calls this once the app's instance is gone, before it makes its own write.
    pub fn close_writes(&mut self, actor: &ActorKey, activation: Activation) {
        if let Some(slot) = self.slots.find(actor)
            && let Some(life) = self.slots[slot]
                .life
                .as_mut()
                .filter(|life| life.number == activation)
        {
            life.closed = true;
        }
    }

    fn find_activation(&self, actor: &ActorKey, activation: Activation) -> Option<ActivationLife> {
        let slot = self.slots.find(actor)?;
        self.slots[slot]
            .life
            .filter(|life| life.number == activation)
    }

    /// Whether a command of the actor may still take effect.
    pub fn has_unresolved_write(&self, actor: &ActorKey) -> bool {
        self.slots
            .find(actor)
            .is_some_and(|slot| self.slots[slot].work.unresolved > 0)
    }

    /// Records that a command cannot take effect any more: it was applied, refused, or dropped from
    /// the log.
    pub fn resolve_write(
        &mut self,
        now: Instant,
        actor: &ActorKey,
        outcome: WriteOutcome,
    ) -> MailboxEffects {
        let mut effects = MailboxEffects::new();
        let Some(slot) = self.slots.find(actor) else {
            return effects;
        };
        if self.slots[slot].work.unresolved == 0 {
            return effects;
        }

        self.slots[slot].work.unresolved -= 1;
        self.counts.unresolved -= 1;
        match outcome {
            WriteOutcome::Definite => {}
            WriteOutcome::Unknown => self.mark_ending(actor, EndReason::WriteUnknown),
            WriteOutcome::Fenced => self.mark_ending(actor, EndReason::WriteFenced),
        }

        self.settle(now, slot, &mut effects);
        self.report_drained(&mut effects);
        effects
    }

    /// Returns the actor's slot, inserting one if there is none.
    pub(super) fn slot_for(&mut self, actor: &ActorKey) -> Result<usize, TurnRefusal> {
        if self.slots.len() >= self.limits.activations && self.slots.find(actor).is_none() {
            return Err(TurnRefusal::TooManyActivations);
        }
        self.slot_beyond_limit(actor)
    }

    /// Returns a slot even if the table is full. That is for turns that run already: without a slot,
    /// the actor's next turn would overlap them.
    pub(super) fn slot_beyond_limit(&mut self, actor: &ActorKey) -> Result<usize, TurnRefusal> {
        if self.phase == EpochPhase::Ended {
            return Err(TurnRefusal::EpochOver);
        }
        let found = self.slots.find(actor);
        Ok(found.unwrap_or_else(|| self.insert(actor, MailboxTypeConfig::default())))
    }

    fn mark_ending(&mut self, actor: &ActorKey, reason: EndReason) {
        if let Some(slot) = self.slots.find(actor)
            && let Some(life) = &mut self.slots[slot].life
        {
            life.mark_ending(reason);
        }
    }
}
