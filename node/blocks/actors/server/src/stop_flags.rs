//! Tracks the progress of the node's shutdown. The drain sets these flags; the router, writes and
//! timers read them.

use std::sync::atomic::{AtomicBool, Ordering};

use callboard_actors_core::final_drain::NeededCalls;
use parking_lot::Mutex;

use crate::protocol::ActorTurn;

/// The stages of the shutdown. All flags are off until it begins.
#[derive(Default)]
pub(crate) struct StopFlags {
    draining: AtomicBool,
    /// The calls that running turns may need. `None` until the drain holds the others back.
    needed_calls: Mutex<Option<NeededCalls>>,
    has_held_call: AtomicBool,
    closed: AtomicBool,
}

impl StopFlags {
    /// Whether the node is about to stop: timers do not fire, calls are still served.
    pub fn is_draining(&self) -> bool {
        self.draining.load(Ordering::Acquire)
    }

    pub fn begin_drain(&self) {
        self.draining.store(true, Ordering::Release);
    }

    /// Whether this node's app still gets a call that has come in here, and that no other app could
    /// take. If not, this records that a call is held back.
    pub fn serves_as_last_host(&self, turn: &ActorTurn) -> bool {
        let is_served = self
            .needed_calls
            .lock()
            .as_ref()
            .is_none_or(|needed| turn.is_needed(needed));
        if !is_served {
            self.has_held_call.store(true, Ordering::Release);
        }
        is_served
    }

    /// Restricts [`Self::serves_as_last_host`] to these calls from now on.
    pub fn serve_only(&self, needed: NeededCalls) {
        *self.needed_calls.lock() = Some(needed);
    }

    /// Whether [`Self::serves_as_last_host`] has refused a call.
    pub fn has_held_call(&self) -> bool {
        self.has_held_call.load(Ordering::Acquire)
    }

    /// Whether new turns are refused in this node's app and at its owners.
    pub fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    pub fn close(&self) {
        self.closed.store(true, Ordering::Release);
    }
}
