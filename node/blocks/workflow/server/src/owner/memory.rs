//! The memory budget of all workflow instances of a node. An app may use at most a multiple of what
//! is still free, so it always leaves memory for others.
//!
//! An app is throttled in stages. First its instances begin no work, and wait on disk. Then those
//! that grow are dropped from memory. Only a flood of requests is refused.

use std::collections::BTreeMap;
use std::sync::Arc;

use callboard_workflow_core::keys::WorkflowApp;
use parking_lot::Mutex;

const BUDGET_BYTES: usize = 256 << 20;
/// The memory of the task and the mailbox of an instance. This limits their number, too.
const INSTANCE_BYTES: usize = 16 << 10;

/// What an instance needs memory for. The number is how many times the free memory its app may
/// have.
#[derive(Debug, Clone, Copy)]
pub(super) enum MemoryPurpose {
    BeginWork = 1,
    Grow = 2,
    TakeRequest = 3,
}

/// Accounts for the memory of the node's instances, by app.
#[derive(Default)]
pub(crate) struct InstanceMemory(Mutex<InstanceMemoryUsage>);

#[derive(Default)]
struct InstanceMemoryUsage {
    total: usize,
    by_app: BTreeMap<WorkflowApp, usize>,
}

/// The memory of one instance. It counts until this is dropped.
pub(super) struct InstanceCharge {
    memory: Arc<InstanceMemory>,
    app: WorkflowApp,
    bytes: usize,
}

impl InstanceMemory {
    pub(super) fn allows(&self, app: &WorkflowApp, purpose: MemoryPurpose) -> bool {
        let used = self.0.lock();
        let app_bytes = used.by_app.get(app).copied().unwrap_or(0);
        let free_bytes = BUDGET_BYTES.saturating_sub(used.total);
        app_bytes < purpose as usize * free_bytes
    }

    /// The apps that can begin no work, or hardly any: an app with a backlog is often just below
    /// its limit.
    pub fn full_apps(&self) -> Vec<WorkflowApp> {
        let used = self.0.lock();
        let near_limit = BUDGET_BYTES.saturating_sub(used.total) / 4 * 3;
        used.by_app
            .iter()
            .filter(|(_, bytes)| **bytes >= near_limit)
            .map(|(app, _)| app.clone())
            .collect()
    }

    /// Charges the base size of one more instance, unless its app is over its limit.
    pub(super) fn try_admit(self: &Arc<Self>, app: WorkflowApp) -> Option<InstanceCharge> {
        if !self.allows(&app, MemoryPurpose::TakeRequest) {
            return None;
        }

        let mut charge = InstanceCharge {
            memory: self.clone(),
            app,
            bytes: 0,
        };
        charge.set(INSTANCE_BYTES);
        Some(charge)
    }
}

impl InstanceCharge {
    /// Counts the size of the instance. Returns whether it may continue its work.
    pub fn resize(&mut self, bytes: usize) -> bool {
        let previous = self.bytes;
        self.set(INSTANCE_BYTES + bytes);
        self.bytes <= previous || self.memory.allows(&self.app, MemoryPurpose::Grow)
    }

    fn set(&mut self, bytes: usize) {
        let mut used = self.memory.0.lock();
        used.total = used.total - self.bytes + bytes;
        let app_bytes = used.by_app.entry(self.app.clone()).or_default();
        *app_bytes = *app_bytes - self.bytes + bytes;
        if *app_bytes == 0 {
            used.by_app.remove(&self.app);
        }
        self.bytes = bytes;
    }
}

impl Drop for InstanceCharge {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_app_loses_its_rights_one_after_another_and_leaves_room_for_others() {
        let room = Arc::new(InstanceMemory::default());
        let [busy, other] = ["busy", "other"].map(|app| WorkflowApp::new("default", app));
        let mut large = room.try_admit(busy.clone()).unwrap();
        assert_eq!(room.full_apps(), []);
        assert!(large.resize(BUDGET_BYTES / 2));
        assert_eq!(room.full_apps(), std::slice::from_ref(&busy));
        assert!(!room.allows(&busy, MemoryPurpose::BeginWork));
        assert!(!large.resize(BUDGET_BYTES / 10 * 7));
        let flood: Vec<_> = std::iter::from_fn(|| room.try_admit(busy.clone())).collect();
        assert_eq!(flood.len(), BUDGET_BYTES / 20 / INSTANCE_BYTES);
        assert!(room.allows(&other, MemoryPurpose::BeginWork));
        drop((large, flood));
        assert!(room.0.lock().by_app.is_empty());
        assert_eq!(room.0.lock().total, 0);
    }
}
