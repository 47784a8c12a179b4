//! Notifies the clients that wait for a status of a workflow instance. They are kept apart from the
//! instance's task, so that a long wait keeps no history in memory.

use std::collections::BTreeMap;
use std::sync::Arc;

use callboard_base::shares::{FairPermit, FairShares};
use callboard_proto::taskhub::WorkflowState;
use callboard_workflow_core::keys::InstanceKey;
use parking_lot::Mutex;
use tokio::sync::watch;

/// The maximum number of waiters in one partition. Further ones retry after a delay.
const MAX_WAITERS: usize = 16_384;

pub(super) struct StatusWaiters {
    by_instance: Mutex<BTreeMap<InstanceKey, watch::Sender<Option<Box<WorkflowState>>>>>,
    permits: Arc<FairShares>,
}

pub(super) struct StatusWaiter<'a> {
    all: &'a StatusWaiters,
    key: &'a InstanceKey,
    /// The receiver of state changes. It is `None` only during the drop.
    states: Option<watch::Receiver<Option<Box<WorkflowState>>>>,
    _permit: FairPermit,
}

impl StatusWaiters {
    pub fn new() -> Self {
        Self {
            by_instance: Mutex::default(),
            permits: FairShares::new(MAX_WAITERS),
        }
    }

    /// Registers a waiter, or returns `None` if the app has too many. Call it before the first
    /// read, so that no change is missed.
    pub fn join<'a>(&'a self, key: &'a InstanceKey) -> Option<StatusWaiter<'a>> {
        let _permit = self.permits.try_acquire(key.workflow_app())?;
        let states = Some(
            self.by_instance
                .lock()
                .entry(key.clone())
                .or_default()
                .subscribe(),
        );

        Some(StatusWaiter {
            all: self,
            key,
            states,
            _permit,
        })
    }

    /// Announces a committed change of the status. `None`: the instance is purged.
    pub fn announce(&self, key: &InstanceKey, state: impl FnOnce() -> Option<WorkflowState>) {
        if let Some(waiters) = self.by_instance.lock().get(key) {
            waiters.send_replace(state().map(Box::new));
        }
    }
}

impl StatusWaiter<'_> {
    pub async fn next(&mut self) -> Option<Box<WorkflowState>> {
        let states = self.states.as_mut()?;
        states.changed().await.ok()?;
        states.borrow_and_update().clone()
    }
}

impl Drop for StatusWaiter<'_> {
    fn drop(&mut self) {
        let mut by_instance = self.all.by_instance.lock();
        // Drop the receiver under the lock, so that the last waiter removes the entry.
        self.states = None;
        if by_instance
            .get(self.key)
            .is_some_and(watch::Sender::is_closed)
        {
            by_instance.remove(self.key);
        }
    }
}
