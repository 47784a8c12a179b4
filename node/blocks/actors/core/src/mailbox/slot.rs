//! What the table of mailboxes knows about one actor.
//!
//! A slot exists as long as there is an activation, a turn, a waiting call, an unresolved write or
//! a *block*, which lasts while a turn of an older epoch may still run. When none of them
//! is left, it is freed. Most slots have only the activation, so the memory for the rest
//! ([`SlotWork`]) is allocated only while it is needed.

use std::ops::{Deref, DerefMut};

use callboard_types::{ActorKey, ReentrancyId};
use callboard_util::Instant;

use super::queue::CallQueue;
use super::reentrancy::LockHolder;
use super::turn::{MailboxTypeConfig, TurnKind};
use crate::activation::ActivationLife;
use crate::table::HasActorKey;

/// The mailbox and the activation of one actor.
#[derive(Debug, Clone)]
pub(super) struct MailboxSlot {
    pub(super) actor: ActorKey,
    pub(super) config: MailboxTypeConfig,
    /// The current activation, if the actor is active.
    pub(super) life: Option<ActivationLife>,
    pub(super) work: SlotWorkBox,
}

/// The running turn, the waiting calls and the in-flight writes of one actor.
#[derive(Debug, Clone, Default)]
pub(super) struct SlotWork {
    /// The turn that holds the lock.
    pub(super) holder: Option<LockHolder>,
    pub(super) queue: CallQueue,
    /// Writes that may still take effect: no turn starts while there is one.
    pub(super) unresolved: usize,
    /// A turn of an older epoch may still run on a host: no turn starts.
    pub(super) blocked_by: Option<SupersededTurn>,
}

/// The [`SlotWork`] of an actor. Reading it costs no memory; the first change allocates it.
#[derive(Debug, Clone, Default)]
pub(super) struct SlotWorkBox(Option<Box<SlotWork>>);

impl SlotWorkBox {
    /// Returns the work if it is allocated, without allocating it.
    pub(super) fn allocated(&mut self) -> Option<&mut SlotWork> {
        self.0.as_deref_mut()
    }
}

impl Deref for SlotWorkBox {
    type Target = SlotWork;

    fn deref(&self) -> &SlotWork {
        static NONE: SlotWork = SlotWork {
            holder: None,
            queue: CallQueue::new(),
            unresolved: 0,
            blocked_by: None,
        };
        self.0.as_deref().unwrap_or(&NONE)
    }
}

impl DerefMut for SlotWorkBox {
    fn deref_mut(&mut self) -> &mut SlotWork {
        self.0.get_or_insert_default()
    }
}

/// A turn under an older epoch, as its host reported it.
#[derive(Debug, Clone)]
pub(super) struct SupersededTurn {
    /// Calls of this chain come from inside that turn. They are refused: that turn would wait for
    /// them, and they would wait for that turn.
    pub(super) chain: Option<ReentrancyId>,
}

impl HasActorKey for MailboxSlot {
    fn actor(&self) -> &ActorKey {
        &self.actor
    }
}

impl MailboxSlot {
    pub(super) fn new(actor: ActorKey, config: MailboxTypeConfig) -> Self {
        Self {
            actor,
            config,
            life: None,
            work: SlotWorkBox::default(),
        }
    }

    /// Whether no turn runs, and nothing forbids the next one.
    pub(super) fn may_begin_turn(&self) -> bool {
        self.work.holder.is_none() && self.work.unresolved == 0 && self.work.blocked_by.is_none()
    }

    /// Whether the actor has no turn, waiting call, unresolved write or block.
    pub(super) fn is_at_rest(&self) -> bool {
        self.may_begin_turn() && self.work.queue.is_empty()
    }

    /// Whether at most a deactivation runs and nothing waits, so the next turn opens another
    /// activation.
    pub(super) fn is_settling(&self) -> bool {
        let SlotWork {
            holder,
            queue,
            unresolved,
            blocked_by,
        } = &*self.work;
        let is_free_or_deactivating = holder
            .as_ref()
            .is_none_or(|holder| holder.kind == TurnKind::Deactivate);
        is_free_or_deactivating && *unresolved == 0 && blocked_by.is_none() && queue.is_empty()
    }

    /// When the activation becomes idle if no other turn starts.
    pub(super) fn idle_deadline(&self) -> Instant {
        self.life.map_or(Instant::MAX, |life| {
            life.idle_deadline(self.config.idle_timeout)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_million_actors_at_rest_need_little_memory() {
        assert!(
            size_of::<MailboxSlot>() <= 120,
            "{}",
            size_of::<MailboxSlot>()
        );
    }
}
