//! What callers can read from the table of mailboxes: counts, running turns, activations.
//!
//! The metadata endpoint, the metrics and the hand-over to the next owner use it.

use std::collections::BTreeMap;
use std::sync::Arc;

use callboard_types::{Activation, ActorKey, NodeId, ReentrancyId};

use super::{CallId, EpochPhase, MailboxSlot, Mailboxes, TurnId, TurnKind};
#[cfg(test)]
use super::{DeactivationTurn, EndReason};
use callboard_util::Instant;

/// Totals of one table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MailboxCounts {
    /// Active actors, at rest or in a turn.
    pub activations: usize,
    /// Entries of turns, deactivations included.
    pub running: usize,
    /// Calls in all queues together.
    pub waiting: usize,
    /// Writes in flight.
    pub unresolved: usize,
}

impl MailboxCounts {
    /// Whether no turn runs and no write is in flight.
    pub(super) const fn is_drained(&self) -> bool {
        self.running == 0 && self.unresolved == 0
    }
}

/// A call that has not started.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WaitingCall {
    /// The id that the caller of `admit` gave to the request.
    pub call: CallId,
    /// The actor in whose queue it waited.
    pub actor: ActorKey,
    /// The kind of the call. Never [`TurnKind::Deactivate`]: a deactivation does not wait in a
    /// queue.
    pub kind: TurnKind,
}

/// One entry of a running turn: the call that began the turn, or a reentrant call within it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunningEntry {
    /// The actor whose lock the turn holds.
    pub actor: ActorKey,
    /// Names the entry in [`Mailboxes::finish`].
    pub turn: TurnId,
    /// The call, or `None` for a deactivation.
    pub call: Option<CallId>,
    /// The kind of the turn, which all its entries share.
    pub kind: TurnKind,
    /// The turn's call chain. Without one, no other call can join the turn.
    pub chain: Option<ReentrancyId>,
    /// The activation in which the turn runs.
    pub activation: Activation,
    /// The host, or `None` until [`Mailboxes::assign_host`].
    pub host: Option<NodeId>,
    /// Whether [`Mailboxes::dispatch`] has given it a token.
    pub is_dispatched: bool,
    /// What the next owner must know of the activation.
    pub status: ActivationStatus,
}

/// Where an activation is in its life cycle.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ActivationStatus {
    /// Whether the request of an entry that has ended may have reached the app.
    pub is_opened: bool,
    /// Whether it ends after its running turn.
    pub is_ending: bool,
    /// Whether its writes are refused.
    pub is_closed: bool,
}

/// A snapshot of one activation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ActivationSummary {
    /// The actor that is active.
    pub actor: ActorKey,
    /// Its number within the partition and epoch.
    pub activation: Activation,
    /// The host, or `None` until [`Mailboxes::assign_host`].
    pub host: Option<NodeId>,
    /// The start of its last turn plus the idle timeout of its type.
    pub idle_deadline: Instant,
    /// Whether a turn holds the actor's lock.
    pub state: ActiveState,
    /// When its last turn, or the last nested call, started.
    pub last_start: Instant,
    /// How many calls wait for it.
    pub waiting: usize,
}

/// What an activation does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ActiveState {
    /// No turn runs. Calls may still wait, for example for a write.
    AtRest,
    /// A turn of this kind runs.
    InTurn(TurnKind),
}

impl Mailboxes {
    /// Whether new turns may start: the partition is not being handed over, and the epoch is not
    /// over.
    pub fn is_open(&self) -> bool {
        self.phase == EpochPhase::Open
    }

    /// Whether the epoch is over, so that no turn starts any more.
    pub fn is_ended(&self) -> bool {
        self.phase == EpochPhase::Ended
    }

    /// Returns the table's totals, in constant time.
    pub const fn counts(&self) -> MailboxCounts {
        self.counts
    }

    /// How many calls wait for the actors of each type. If any call waits, this scans every
    /// actor.
    pub fn waiting_by_type(&self) -> BTreeMap<Arc<str>, usize> {
        let mut counts = BTreeMap::new();
        let mut remaining = self.counts.waiting;
        let mut slots = self.slots.iter();
        while remaining > 0
            && let Some((_, slot)) = slots.next()
        {
            let waiting = slot.work.queue.waiting();
            if waiting > 0 {
                *counts.entry(slot.actor.actor_type.clone()).or_default() += waiting;
                remaining = remaining.saturating_sub(waiting);
            }
        }
        counts
    }

    /// How many calls wait for one actor.
    #[cfg(test)]
    pub fn queue_depth(&self, actor: &ActorKey) -> usize {
        self.slots
            .find(actor)
            .map_or(0, |slot| self.slots[slot].work.queue.waiting())
    }

    /// Ends all activations, a few slots at a time.
    #[cfg(test)]
    pub(crate) fn end_each(&mut self, now: Instant, reason: EndReason) -> Vec<DeactivationTurn> {
        let (mut deactivations, mut from) = (Vec::new(), Some(0));
        while let Some(index) = from {
            let (deactivation, next) = self.end_next(now, reason, (index, 3), |_, _| true);
            deactivations.extend(deactivation);
            from = next;
        }
        deactivations
    }

    /// The actor's current activation.
    pub fn activation_number(&self, actor: &ActorKey) -> Option<Activation> {
        let slot = self.slots.find(actor)?;
        self.slots[slot].life.map(|life| life.number)
    }

    /// The host of the actor's current activation, if one has been chosen.
    pub fn host(&self, actor: &ActorKey) -> Option<NodeId> {
        self.slots[self.slots.find(actor)?].life?.host
    }

    /// Every entry of every running turn.
    pub fn running(&self) -> impl Iterator<Item = RunningEntry> + '_ {
        self.slots.iter().flat_map(|(index, slot)| {
            let turn = slot.work.holder.as_ref().zip(slot.life);
            turn.into_iter().flat_map(move |(holder, life)| {
                holder.entries.iter().map(move |entry| RunningEntry {
                    actor: slot.actor.clone(),
                    turn: TurnId {
                        slot: index,
                        serial: entry.serial,
                    },
                    call: entry.call,
                    kind: holder.kind,
                    chain: holder.chain.clone(),
                    activation: life.number,
                    host: life.host,
                    is_dispatched: entry.is_dispatched,
                    status: ActivationStatus {
                        is_opened: life.opened,
                        is_ending: life.ending.is_some(),
                        is_closed: life.closed || life.is_fenced(),
                    },
                })
            })
        })
    }

    /// Every activation.
    pub fn activations(&self) -> impl Iterator<Item = ActivationSummary> + '_ {
        self.slots.iter().filter_map(|(_, slot)| summary(slot))
    }

    /// The activation of one actor.
    pub fn activation(&self, actor: &ActorKey) -> Option<ActivationSummary> {
        summary(&self.slots[self.slots.find(actor)?])
    }

    /// Returns the activations that `filter` accepts, with their slots. Checks `max` slots,
    /// starting at `from`. The second value says where to continue, `None` at the end of the table.
    pub fn activations_from(
        &self,
        (from, max): (usize, usize),
        filter: impl Fn(&ActorKey) -> bool,
    ) -> (Vec<(usize, ActivationSummary)>, Option<usize>) {
        let until = from.saturating_add(max).min(self.slots.slot_bound());
        let found = (from..until).filter_map(|index| {
            let slot = self.slots.get(index).filter(|slot| filter(&slot.actor))?;
            Some((index, summary(slot)?))
        });
        (
            found.collect(),
            (until < self.slots.slot_bound()).then_some(until),
        )
    }
}

fn summary(slot: &MailboxSlot) -> Option<ActivationSummary> {
    let life = slot.life?;
    Some(ActivationSummary {
        actor: slot.actor.clone(),
        activation: life.number,
        host: life.host,
        idle_deadline: slot.idle_deadline(),
        state: slot
            .work
            .holder
            .as_ref()
            .map_or(ActiveState::AtRest, |holder| {
                ActiveState::InTurn(holder.kind)
            }),
        last_start: life.last_start,
        waiting: slot.work.queue.waiting(),
    })
}
