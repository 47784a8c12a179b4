//! Notifies the clients that wait for a status of a workflow instance. They are kept apart from the
//! instance's task, so that a long wait keeps no history in memory.

use std::collections::BTreeMap;
use std::sync::Arc;

use callboard_base::shares::{FairPermit, FairShares};
use callboard_proto::taskhub::WorkflowState;
use callboard_workflow_core::events::is_terminal;
use callboard_workflow_core::keys::InstanceKey;
use parking_lot::Mutex;
use tokio::sync::watch;

/// The maximum number of waiters in one partition. Further ones retry after a delay.
const MAX_WAITERS: usize = 16_384;

pub(super) struct StatusWaiters {
    by_instance: Mutex<BTreeMap<InstanceKey, watch::Sender<Option<Arc<WorkflowState>>>>>,
    permits: Arc<FairShares>,
}

pub(super) struct StatusWaiter<'a> {
    all: &'a StatusWaiters,
    key: &'a InstanceKey,
    /// The receiver of state changes. It is `None` only during the drop.
    states: Option<watch::Receiver<Option<Arc<WorkflowState>>>>,
    _permit: FairPermit,
}

impl StatusWaiters {
    pub fn new() -> Self {
        Self {
            by_instance: Mutex::default(),
            permits: FairShares::new(MAX_WAITERS),
        }
    }

    /// Registers a waiter, or returns `None` if the app or its namespace has too many. Call it
    /// before the first read, so that no change is missed.
    pub fn join<'a>(&'a self, key: &'a InstanceKey) -> Option<StatusWaiter<'a>> {
        let _permit = self
            .permits
            .try_acquire_in_group(&key.namespace, &key.app)?;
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
    ///
    /// All waiters share one copy of the state. It has payloads only if the instance has ended,
    /// because it is kept for as long as anyone waits.
    pub fn announce(&self, key: &InstanceKey, state: impl FnOnce() -> Option<WorkflowState>) {
        if let Some(waiters) = self.by_instance.lock().get(key) {
            let mut state = state();
            if let Some(state) = &mut state
                && !is_terminal(state.workflow_status())
            {
                drop_payloads(state);
            }
            waiters.send_replace(state.map(Arc::new));
        }
    }
}

impl StatusWaiter<'_> {
    pub async fn next(&mut self) -> Option<Arc<WorkflowState>> {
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

pub(super) fn drop_payloads(state: &mut WorkflowState) {
    state.input = None;
    state.output = None;
    state.custom_status = None;
}

#[cfg(test)]
mod tests {
    use callboard_proto::taskhub::OrchestrationStatus;

    use super::*;

    #[tokio::test]
    async fn waiters_share_one_state_which_has_payloads_only_at_the_end() {
        let waiters = StatusWaiters::new();
        let key = InstanceKey::new("default", "shop", "order");
        let [mut first, mut second] = [(); 2].map(|()| waiters.join(&key).unwrap());

        for status in [OrchestrationStatus::Running, OrchestrationStatus::Completed] {
            waiters.announce(&key, || {
                Some(WorkflowState {
                    workflow_status: status.into(),
                    input: Some("large".into()),
                    ..WorkflowState::default()
                })
            });

            let state = first.next().await.unwrap();
            assert!(Arc::ptr_eq(&state, &second.next().await.unwrap()));
            assert_eq!(state.input.is_some(), is_terminal(status));
        }
    }
}
