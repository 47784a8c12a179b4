//! Call chains: which calls share a turn, and how deep they may nest.
//!
//! A call chain is named by the id in `Dapr-Reentrancy-Id`. The app sends the id with the calls
//! that it makes while it handles one. So a call that arrives with the id of the running turn is
//! part of that turn: if it waited, the turn would never end. All other calls wait.
//!
//! No call joins a turn without a chain (reentrancy off, exclusive, deactivation).
//! The id is not a secret and not checked: as in Dapr, a caller that sends the id of a running turn
//! gets into it.
//!
//! Depth is the number of *entries*, the calls of one chain that are in one actor's turn at once.
//! It is the length of the list of entries and not a separate counter: a refused entry was never in
//! the list, so nothing has to be counted down.

use callboard_types::ReentrancyId;
use smallvec::SmallVec;

use super::turn::{CallId, TurnKind};

/// Reentrancy of one actor type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReentrancyPolicy {
    /// Whether reentrancy is on. By default it is off: calls have no chain, and each waits for its
    /// own turn.
    pub enabled: bool,
    /// The maximum number of entries of one chain in one actor at once; 0 counts as 1, since a turn
    /// is an entry.
    pub max_depth: u32,
}

impl Default for ReentrancyPolicy {
    fn default() -> Self {
        Self {
            enabled: false,
            max_depth: 32,
        }
    }
}

impl ReentrancyPolicy {
    /// Whether a chain that has `entries` in the actor may have one more.
    pub(crate) fn allows_another(&self, entries: usize) -> bool {
        u32::try_from(entries).is_ok_and(|entries| entries < self.max_depth.max(1))
    }

    /// The chain that a call belongs to under this setting. An empty id counts as none.
    pub(super) fn effective_chain<'a>(
        &self,
        kind: TurnKind,
        chain: Option<&'a ReentrancyId>,
    ) -> Option<&'a ReentrancyId> {
        chain.filter(|id| self.applies_to(kind) && !id.as_str().is_empty())
    }

    /// Whether turns of this kind belong to a call chain at all.
    pub(super) fn applies_to(&self, kind: TurnKind) -> bool {
        match kind {
            TurnKind::Call | TurnKind::Reminder | TurnKind::Timer => self.enabled,
            TurnKind::Exclusive | TurnKind::Deactivate => false,
        }
    }
}

/// The turn that holds an actor's lock. It ends when its last entry has ended.
#[derive(Debug, Clone)]
pub(super) struct LockHolder {
    pub(super) kind: TurnKind,
    pub(super) chain: Option<ReentrancyId>,
    pub(super) entries: SmallVec<TurnEntry, 1>,
}

/// One call inside a turn.
#[derive(Debug, Clone, Copy)]
pub(super) struct TurnEntry {
    pub(super) serial: u64,
    /// The call, or `None` for a deactivation, which the table starts by itself.
    pub(super) call: Option<CallId>,
    /// Whether its request may be on the way to the host, or in the app.
    pub(super) is_dispatched: bool,
}

impl LockHolder {
    pub(super) fn new(kind: TurnKind, chain: Option<ReentrancyId>) -> Self {
        Self {
            kind,
            chain,
            entries: SmallVec::new(),
        }
    }

    /// Whether a call of `chain` belongs to this turn.
    pub(super) fn has_chain(&self, chain: &ReentrancyId) -> bool {
        self.chain.as_ref() == Some(chain)
    }
}
