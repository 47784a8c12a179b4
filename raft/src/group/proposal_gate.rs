//! Holds back the proposals of all partitions of a node while a backup takes a *cut*: a consistent
//! set of positions in all logs. The rule is in `raft/machine/src/cut.rs`.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use callboard_machine::cut::ProposalHolds;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

/// The longest hold, whatever a coordinator requests.
const MAX_HOLD: Duration = Duration::from_secs(1);

/// Delays the proposals of a node while a cut holds them back.
#[derive(Default)]
pub struct ProposalGate {
    /// Whether `holds` may contain an active hold. Changes only under that lock. Without a cut, a
    /// proposal reads only this flag.
    is_closed: AtomicBool,
    holds: Mutex<ProposalHolds<Instant>>,
    released: Notify,
}

impl ProposalGate {
    /// Whether a proposal must call [`ProposalGate::pass`].
    pub fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::SeqCst)
    }

    /// Waits until no hold is active.
    pub async fn pass(&self) {
        loop {
            let released = self.released.notified();
            let Some(until) = self.held_until() else {
                return;
            };
            // After either a release or a timeout, check the holds again.
            let _ = tokio::time::timeout_at(until, released).await;
        }
    }

    /// Holds back proposals for `cut`, for at most `limit`. See [`ProposalHolds::begin`].
    pub fn hold(&self, cut: u64, limit: Duration) -> bool {
        let mut holds = self.holds.lock();
        let now = Instant::now();
        self.is_closed.store(true, Ordering::SeqCst);
        holds.begin(cut, now, now + limit.min(MAX_HOLD))
    }

    /// Ends the hold of `cut`, and returns whether it was still active. See [`ProposalHolds::end`].
    pub fn release(&self, cut: u64) -> bool {
        let has_lasted = self.holds.lock().end(cut);
        self.released.notify_waiters();
        has_lasted
    }

    /// Returns when the active holds end, and opens the gate if there are none.
    fn held_until(&self) -> Option<Instant> {
        let mut holds = self.holds.lock();
        let until = holds.held_until(Instant::now());
        self.is_closed.store(until.is_some(), Ordering::SeqCst);
        until
    }
}
