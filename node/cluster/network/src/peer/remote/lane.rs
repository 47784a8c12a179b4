//! The state of one lane (Raft, calls or bulk data) to one node: its link, and the demand for it.
//! The lane's *keeper*, the task that dials and redials the link, runs while there is demand.

use std::sync::Arc;
use std::time::Duration;

use callboard_base::clock;
use callboard_util::Instant;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::peer::link::PeerLink;
use crate::peer::paths::LinkRoute;

/// One lane to one node.
pub(super) struct LaneSlot {
    pub current: watch::Sender<LaneState>,
    pub demand: Mutex<LaneDemand>,
    /// How the lane reaches the node, or `None` until the first attempt after a loss has ended.
    pub route: Mutex<Option<LinkRoute>>,
}

#[derive(Clone)]
pub(super) enum LaneState {
    /// There is no link, for this reason.
    Down(Arc<str>),
    Up(Arc<PeerLink>),
}

/// The demand for a lane's link, which decides how long its keeper runs.
#[derive(Debug, Default)]
pub(super) struct LaneDemand {
    /// Whether the lane's keeper task is running.
    pub has_keeper: bool,
    wanted_at: Instant,
    /// The number of calls that wait for a link.
    waiting: usize,
}

impl LaneSlot {
    pub(super) fn link(&self) -> Option<Arc<PeerLink>> {
        match &*self.current.borrow() {
            LaneState::Up(link) => Some(link.clone()),
            LaneState::Down(_) => None,
        }
    }

    pub(super) fn mark_down(&self, reason: &str) {
        self.current
            .send_replace(LaneState::Down(Arc::from(reason)));
    }

    /// Records that the link is wanted. Returns `true` if the caller must start the keeper.
    pub(super) fn mark_wanted(&self) -> bool {
        let mut demand = self.demand.lock();
        demand.wanted_at = clock::monotonic();
        let had_keeper = std::mem::replace(&mut demand.has_keeper, true);
        !had_keeper
    }

    /// Returns whether the link is still wanted. If not, the keeper counts as ended from now on,
    /// and the next call starts a new one.
    pub(super) fn keep_or_release_keeper(&self, redial_for: Duration) -> bool {
        let mut demand = self.demand.lock();
        demand.has_keeper =
            demand.waiting > 0 || demand.wanted_at.saturating_add(redial_for) > clock::monotonic();
        demand.has_keeper
    }
}

/// Cleans up when the task that keeps a lane's link ends for any reason, so that a later call can
/// start a new one.
pub(super) struct LaneKeeperGuard<'a>(pub Option<&'a LaneSlot>);

impl LaneKeeperGuard<'_> {
    /// Skips the cleanup when the link is no longer wanted, because a new keeper may already run.
    pub(super) fn disarm(mut self) {
        self.0 = None;
    }
}

impl Drop for LaneKeeperGuard<'_> {
    fn drop(&mut self) {
        if let Some(slot) = self.0 {
            if let Some(link) = slot.link() {
                link.retire();
            }
            slot.mark_down("the link is no longer kept");
            *slot.route.lock() = None;
            slot.demand.lock().has_keeper = false;
        }
    }
}

/// One of the calls that wait for a link. Counted until dropped.
pub(super) struct LinkWaiter<'a>(&'a LaneSlot);

impl<'a> LinkWaiter<'a> {
    pub(super) fn try_new(slot: &'a LaneSlot, max_waiting: usize) -> Option<Self> {
        let mut demand = slot.demand.lock();
        if demand.waiting >= max_waiting {
            return None;
        }
        demand.waiting += 1;
        Some(Self(slot))
    }
}

impl Drop for LinkWaiter<'_> {
    fn drop(&mut self) {
        self.0.demand.lock().waiting -= 1;
    }
}
