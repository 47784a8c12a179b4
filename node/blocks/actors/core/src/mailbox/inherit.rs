//! Turns that began under the previous epoch and continue under this one.
//!
//! An owner that hands its partition over lists its running *entries*, the calls within its turns
//! ([`Mailboxes::end_all`]). The next owner puts them into its empty table before it serves. From
//! then on they are ordinary entries: they hold the actor's lock, calls of their reentrancy chain
//! join them, and [`Mailboxes::finish`] ends them.

use callboard_types::{ActorKey, NodeId, ReentrancyId};
use callboard_util::Instant;

use super::{
    ActivationStatus, CallId, MailboxTypeConfig, Mailboxes, TurnKind, TurnRefusal, TurnStart,
};
use crate::activation::EndReason;

/// One running entry of the former owner.
#[derive(Debug, Clone, Copy)]
pub struct InheritedEntry<'a> {
    /// The actor whose lock it holds.
    pub actor: &'a ActorKey,
    /// Its id in this table. `None` for a deactivation.
    pub call: Option<CallId>,
    /// The kind of its turn. Never [`TurnKind::Exclusive`]: an owner ends those itself.
    pub kind: TurnKind,
    /// The chain of its turn.
    pub chain: Option<&'a ReentrancyId>,
    /// The node whose app has the request.
    pub host: NodeId,
    /// The status of the activation, as the former owner reported it.
    pub status: ActivationStatus,
    /// The present settings of the actor's type.
    pub config: MailboxTypeConfig,
}

impl Mailboxes {
    /// Continues an entry of the previous epoch. Its activation gets a number of this epoch, which
    /// the caller must send to the host. Entries of one chain share their turn, as they did before.
    ///
    /// # Errors
    ///
    /// The actor has another turn, or the epoch is over.
    pub fn inherit(
        &mut self,
        now: Instant,
        entry: InheritedEntry<'_>,
    ) -> Result<TurnStart, TurnRefusal> {
        let slot = self.slot_beyond_limit(entry.actor)?;
        let state = &mut self.slots[slot];
        let joins_turn = matches!((&state.work.holder, entry.chain), (Some(turn), Some(chain)) if turn.has_chain(chain));
        if !joins_turn {
            if !state.is_at_rest() || state.life.is_some() {
                return Err(TurnRefusal::TurnRunning);
            }
            state.config = entry.config;
            self.begin_turn(now, slot, entry.kind, entry.chain.cloned());
        }

        let life = self.slots[slot]
            .life
            .as_mut()
            .expect("a turn has an activation");
        life.host = Some(entry.host);
        life.opened = entry.status.is_opened;
        life.closed = entry.status.is_closed;
        if entry.status.is_ending {
            life.mark_ending(entry.status.end_reason());
        }

        let start = self.enter(now, slot, entry.call);
        self.dispatch(start.turn);
        Ok(start)
    }
}

impl ActivationStatus {
    /// Returns why an inherited activation ends. One that may not write counts as moved, so that
    /// its host does not wait for a turn that still runs.
    pub const fn end_reason(self) -> EndReason {
        if self.is_closed {
            EndReason::Moved
        } else {
            EndReason::Requested
        }
    }
}
