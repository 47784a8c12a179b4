//! The memory budget of all workflow instances of a node. An app may use at most a multiple of what
//! is still free, so it always leaves memory for others. The instances of one workflow may use
//! less than their app, so they leave memory for its other workflows.
//!
//! Both are throttled in stages. First their instances begin no work, and wait on disk. Then those
//! that grow are dropped from memory. Only a flood of requests is refused.
//!
//! Many apps together can use up the budget of their namespace. That of the node is larger, so they
//! leave memory for other namespaces.

use std::collections::BTreeMap;
use std::sync::Arc;

use callboard_workflow_core::keys::WorkflowApp;
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64;

/// The memory for the instances of one namespace.
const BUDGET_BYTES: usize = 256 << 20;
/// The memory for the instances of all namespaces.
const NODE_BUDGET_BYTES: usize = 320 << 20;
/// The memory of the task and the mailbox of an instance. This limits their number, too.
const INSTANCE_BYTES: usize = 16 << 10;

/// What an instance needs memory for. The number is how many times the free memory its app may
/// have.
#[derive(Debug, Clone, Copy)]
pub(super) enum MemoryPurpose {
    BeginWork = 2,
    Grow = 3,
    TakeRequest = 4,
}

/// Accounts for the memory of the node's instances, by app and by workflow.
#[derive(Default)]
pub(crate) struct InstanceMemory(Mutex<InstanceMemoryUsage>);

#[derive(Default)]
struct InstanceMemoryUsage {
    total: usize,
    by_namespace: BTreeMap<Arc<str>, usize>,
    by_app: BTreeMap<WorkflowApp, AppMemoryUsage>,
}

#[derive(Default)]
struct AppMemoryUsage {
    total: usize,
    /// By a digest of the workflow's name.
    by_workflow: BTreeMap<u64, usize>,
}

/// The memory of one instance. It counts until this is dropped.
pub(super) struct InstanceCharge {
    memory: Arc<InstanceMemory>,
    app: WorkflowApp,
    workflow: u64,
    bytes: usize,
}

impl InstanceMemoryUsage {
    /// The memory that is free both in the app's namespace and on the node.
    fn free_bytes(&self, app: &WorkflowApp) -> usize {
        let namespace_bytes = self.by_namespace.get(&app.namespace).copied().unwrap_or(0);
        let free_on_node = NODE_BUDGET_BYTES.saturating_sub(self.total);
        BUDGET_BYTES
            .saturating_sub(namespace_bytes)
            .min(free_on_node)
    }

    fn workflow_limit(&self, app: &WorkflowApp, purpose: MemoryPurpose) -> usize {
        match purpose {
            MemoryPurpose::BeginWork => self.free_bytes(app) / 2,
            MemoryPurpose::Grow | MemoryPurpose::TakeRequest => self.free_bytes(app),
        }
    }

    fn allows(&self, app: &WorkflowApp, purpose: MemoryPurpose) -> bool {
        let app_bytes = self.by_app.get(app).map_or(0, |used| used.total);
        app_bytes < purpose as usize * self.free_bytes(app)
    }
}

impl InstanceMemory {
    pub(super) fn allows(&self, app: &WorkflowApp, purpose: MemoryPurpose) -> bool {
        self.0.lock().allows(app, purpose)
    }

    /// The apps of which a workflow can begin no work, or hardly any: one with a backlog is often
    /// just below its limit.
    pub fn full_apps(&self) -> Vec<WorkflowApp> {
        let used = self.0.lock();
        used.by_app
            .iter()
            .filter(|(app, usage)| {
                let near_limit = used.workflow_limit(app, MemoryPurpose::BeginWork) / 4 * 3;
                usage.by_workflow.values().any(|bytes| *bytes >= near_limit)
            })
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
            workflow: 0,
            bytes: 0,
        };
        charge.set(0, INSTANCE_BYTES);
        Some(charge)
    }
}

impl InstanceCharge {
    /// Counts the size of the instance, which runs this workflow. Returns whether it may continue
    /// its work.
    pub fn resize(&mut self, workflow: &str, bytes: usize) -> bool {
        let previous = self.bytes;
        self.set(xxh3_64(workflow.as_bytes()), INSTANCE_BYTES + bytes);
        self.bytes <= previous || self.allows(MemoryPurpose::Grow)
    }

    /// Whether the instance may begin work.
    pub fn may_begin(&self) -> bool {
        self.allows(MemoryPurpose::BeginWork)
    }

    /// Whether its app, and the other instances of its workflow, are within their limits.
    fn allows(&self, purpose: MemoryPurpose) -> bool {
        let used = self.memory.0.lock();
        let app = used.by_app.get(&self.app);
        let workflow_bytes = app.and_then(|app| app.by_workflow.get(&self.workflow));
        let others = workflow_bytes.map_or(0, |bytes| bytes - self.bytes);
        used.allows(&self.app, purpose) && others < used.workflow_limit(&self.app, purpose)
    }

    fn set(&mut self, workflow: u64, bytes: usize) {
        if (workflow, bytes) == (self.workflow, self.bytes) {
            return;
        }

        let mut used = self.memory.0.lock();
        used.total = used.total - self.bytes + bytes;

        let namespace = &self.app.namespace;
        let namespace_bytes = used.by_namespace.entry(namespace.clone()).or_default();
        *namespace_bytes = *namespace_bytes - self.bytes + bytes;
        if *namespace_bytes == 0 {
            used.by_namespace.remove(namespace);
        }

        let app = used.by_app.entry(self.app.clone()).or_default();
        app.total = app.total - self.bytes + bytes;

        *app.by_workflow.entry(workflow).or_default() += bytes;
        let former = app.by_workflow.entry(self.workflow).or_default();
        *former -= self.bytes;
        if *former == 0 {
            app.by_workflow.remove(&self.workflow);
        }
        if app.total == 0 {
            used.by_app.remove(&self.app);
        }

        self.workflow = workflow;
        self.bytes = bytes;
    }
}

impl Drop for InstanceCharge {
    fn drop(&mut self) {
        self.set(self.workflow, 0);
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

        assert!(large.resize("order", BUDGET_BYTES / 10 * 7));
        assert_eq!(room.full_apps(), std::slice::from_ref(&busy));
        assert!(!room.allows(&busy, MemoryPurpose::BeginWork));
        assert!(!large.resize("order", BUDGET_BYTES / 4 * 3));

        let flood: Vec<_> = std::iter::from_fn(|| room.try_admit(busy.clone())).collect();
        assert_eq!(flood.len(), BUDGET_BYTES / 20 / INSTANCE_BYTES);
        assert!(room.allows(&other, MemoryPurpose::BeginWork));

        drop((large, flood));
        assert!(room.0.lock().by_app.is_empty());
        assert_eq!(room.0.lock().total, 0);
    }

    #[test]
    fn a_workflow_leaves_room_for_the_other_workflows_of_its_app() {
        let room = Arc::new(InstanceMemory::default());
        let begin = |workflow| {
            let mut charge = room.try_admit(WorkflowApp::new("default", "shop"))?;
            (charge.resize(workflow, 1 << 20) && charge.may_begin()).then_some(charge)
        };

        let imports: Vec<_> = std::iter::from_fn(|| begin("import")).collect();
        assert!((80..90).contains(&imports.len()), "{}", imports.len());
        assert!(begin("order").is_some());
    }

    #[test]
    fn the_apps_of_one_namespace_leave_memory_for_other_namespaces() {
        let memory = Arc::new(InstanceMemory::default());
        let flood: Vec<_> = (0..)
            .map_while(|app: u32| memory.try_admit(WorkflowApp::new("dev", app.to_string())))
            .collect();
        assert_eq!(flood.len(), BUDGET_BYTES / INSTANCE_BYTES);

        let mut other = memory.try_admit(WorkflowApp::new("prod", "bank")).unwrap();
        assert!(other.resize("pay", 16 << 20) && other.may_begin());

        drop((flood, other));
        assert!(memory.0.lock().by_namespace.is_empty());
    }
}
