//! Tracks whether a turn runs behind an *output gate*, which buffers its writes until its end, and
//! whether a commit of its writes may be in flight.
//!
//! The turn and its caller share this. A caller that stops waiting must not report a failure while
//! a commit is possible.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// How the writes of one turn commit. Clones share the state.
#[derive(Clone)]
pub(super) enum TurnGate {
    /// Each write commits at once.
    Absent,
    /// The writes commit together, at the end of the turn.
    Present { is_committing: Arc<AtomicBool> },
}

impl TurnGate {
    /// Creates the gate of a call, a reminder or a timer.
    pub fn for_call() -> Self {
        Self::Present {
            is_committing: Arc::new(AtomicBool::new(false)),
        }
    }

    /// Creates the gate of a turn that handles an event.
    ///
    /// An earlier turn of the same event may still commit. So this gate counts as committing until
    /// the turn has found that the actor has not handled the event yet.
    pub fn for_event() -> Self {
        Self::Present {
            is_committing: Arc::new(AtomicBool::new(true)),
        }
    }

    pub const fn is_present(&self) -> bool {
        matches!(self, Self::Present { .. })
    }

    pub fn is_committing(&self) -> bool {
        matches!(self, Self::Present { is_committing } if is_committing.load(Ordering::SeqCst))
    }

    pub fn set_committing(&self, commits: bool) {
        debug_assert!(
            self.is_present(),
            "only a turn with a gate commits at its end"
        );
        if let Self::Present { is_committing } = self {
            is_committing.store(commits, Ordering::SeqCst);
        }
    }
}
