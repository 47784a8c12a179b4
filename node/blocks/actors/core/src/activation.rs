//! One activation: what the owner knows about an actor's instance in an app.
//!
//! An activation gets its number before any request reaches the app. The number is unique within
//! the partition and epoch. The activation is *opened* once a request may have reached the app.
//! From then on only a `DELETE`, which tells the app to deactivate the actor, or proof that the app
//! is gone, ends it. An activation that was never opened has no instance in an app, so it needs no
//! `DELETE`.
//!
//! The idle deadline is the start of the last turn plus the type's idle timeout. It applies only to
//! an actor without a running turn: if a turn takes longer than the timeout, the activation is idle
//! when the turn ends. Timers and reminders are turns, so they keep an activation alive.
//!
//! This module does not know whether a turn runs. The mailbox does, and checks the deadline only
//! between turns.

use std::time::Duration;

use callboard_types::{Activation, NodeId};
use callboard_util::Instant;

use crate::carried_state::CarryPlan;

/// How long a reminder or timer waits that was set again during its own failed turn. The failure
/// ends the activation, and the next one may set it once more, so it could fire in a tight loop.
pub const REPLACEMENT_DELAY: Duration = Duration::from_secs(1);

/// Why an activation ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum EndReason {
    /// Its idle deadline passed.
    Idle,
    /// A client, an operator or the app asked for it.
    Requested,
    /// The host's app does not host the type any more.
    Withdrawn,
    /// The app's process is gone, or its health checks fail.
    AppGone,
    /// The node stops.
    Shutdown,
    /// The activation moves to another host.
    Moved,
    /// A turn has failed: the app's instance may keep changes that it has not saved.
    TurnFailed,
    /// The host or its app was lost while a turn ran.
    HostLost,
    /// The outcome of a write is unknown, or writes that were buffered for the end of a turn are
    /// lost: the app's cached state may differ from the store.
    WriteUnknown,
    /// A write was refused because the activation is superseded.
    WriteFenced,
    /// The host does not have the activation, so there is nothing to delete.
    Superseded,
    /// It has had no turn for a long time, and is evicted to free its slot for another actor.
    Crowded,
}

impl EndReason {
    /// Whether the actor moves to another host. Turns that still run at the old one have had their
    /// drain time.
    pub const fn is_move(self) -> bool {
        match self {
            EndReason::Withdrawn | EndReason::Moved => true,
            EndReason::Idle
            | EndReason::Requested
            | EndReason::AppGone
            | EndReason::Shutdown
            | EndReason::TurnFailed
            | EndReason::HostLost
            | EndReason::WriteUnknown
            | EndReason::WriteFenced
            | EndReason::Superseded
            | EndReason::Crowded => false,
        }
    }

    /// Whether the instance is already superseded: even nested calls of its running turn are
    /// refused.
    pub(crate) const fn is_fenced(self) -> bool {
        match self {
            EndReason::WriteFenced | EndReason::Superseded => true,
            EndReason::Idle
            | EndReason::Requested
            | EndReason::Withdrawn
            | EndReason::AppGone
            | EndReason::Shutdown
            | EndReason::Moved
            | EndReason::TurnFailed
            | EndReason::HostLost
            | EndReason::WriteUnknown
            | EndReason::Crowded => false,
        }
    }
}

/// One activation, seen from its owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ActivationLife {
    /// Unique within the partition and epoch. It is part of the fencing token.
    pub number: Activation,
    /// The node that hosts it. `None` until the server has chosen one for the first turn.
    pub host: Option<NodeId>,
    /// Whether it stays at its host when activations are rebalanced.
    pub is_pinned: bool,
    /// Whether a request for this activation may have reached the app.
    pub opened: bool,
    /// Whether further writes are refused, because the instance is gone, has lost buffered writes,
    /// or was cut off.
    pub closed: bool,
    /// When its last turn, or the last nested call, started.
    pub last_start: Instant,
    /// Why it ends, after the running turn if there is one. The first reason stays, unless a later
    /// one says that the instance is superseded.
    pub ending: Option<EndReason>,
    /// Which of its turns get the state with their dispatch.
    pub carry: CarryPlan,
}

impl ActivationLife {
    /// Creates an activation whose first turn starts at `now`. It has no host yet, and is not
    /// opened.
    pub const fn begin(number: Activation, now: Instant) -> Self {
        Self {
            number,
            host: None,
            is_pinned: false,
            opened: false,
            closed: false,
            last_start: now,
            ending: None,
            carry: CarryPlan::FIRST,
        }
    }

    /// Returns when the activation becomes idle if no other turn starts.
    pub fn idle_deadline(&self, idle_timeout: Duration) -> Instant {
        self.last_start.saturating_add(idle_timeout)
    }

    /// Marks the activation to end: after its running turn, or at once if none runs.
    pub(crate) fn mark_ending(&mut self, reason: EndReason) {
        match self.ending {
            None => self.ending = Some(reason),
            Some(first) if reason.is_fenced() && !first.is_fenced() => self.ending = Some(reason),
            Some(_) => {}
        }
    }

    /// Closes the activation because its turn has outlived the drain time.
    ///
    /// The host must not wait for that turn, whatever other reason there was to end.
    pub(crate) fn cut_off(&mut self) {
        self.opened = true;
        self.closed = true;
        if !self.is_fenced() {
            self.ending = Some(EndReason::Moved);
        }
    }

    /// Whether calls that the app makes within its turn are refused.
    pub(crate) fn is_fenced(&self) -> bool {
        self.ending.is_some_and(EndReason::is_fenced)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_idle_deadline_counts_from_the_start_of_the_last_turn() {
        let mut life = ActivationLife::begin(Activation(1), Instant(10));
        assert_eq!(life.idle_deadline(Duration::from_micros(5)), Instant(15));
        life.last_start = Instant(30);
        assert_eq!(life.idle_deadline(Duration::from_micros(5)), Instant(35));
        assert_eq!(life.idle_deadline(Duration::MAX), Instant::MAX);
    }

    #[test]
    fn the_first_reason_to_end_stays_unless_a_later_one_fences() {
        let mut life = ActivationLife::begin(Activation(1), Instant(0));
        life.mark_ending(EndReason::Withdrawn);
        life.mark_ending(EndReason::WriteUnknown);
        assert_eq!(life.ending, Some(EndReason::Withdrawn));
        assert!(!life.is_fenced());
        life.mark_ending(EndReason::WriteFenced);
        assert_eq!(life.ending, Some(EndReason::WriteFenced));
        assert!(life.is_fenced());
        life.mark_ending(EndReason::Superseded);
        assert_eq!(life.ending, Some(EndReason::WriteFenced));
    }
}
