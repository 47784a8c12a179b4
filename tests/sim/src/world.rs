//! The state that the apps, the clients and the scenario of a simulated run share. They record what
//! they see in its histories, which detect violations of the cluster's guarantees.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use callboard_tests::workflow_load::WorkflowLoad;
use parking_lot::Mutex;

use crate::Verdict;
use crate::event_history::EventHistory;
use crate::history::History;
use crate::machine::Host;
use crate::plan::Plan;
use crate::random::Random;

/// The plan, random generator and histories of one run.
pub struct World {
    pub plan: Plan,
    /// The machines whose nodes clients call.
    pub client_hosts: Mutex<BTreeSet<Host>>,
    /// The times at which the node of each machine was started.
    pub starts: Mutex<BTreeMap<Host, Vec<Duration>>>,
    /// Whether apps are sometimes very slow, and clients give up early. The storm scenario sets it.
    pub is_rough: AtomicBool,
    /// The number of long turns whose handlers have finished.
    pub long_turns: AtomicU64,
    pub events: Mutex<EventHistory>,
    pub workflows: Option<Arc<WorkflowLoad>>,
    history: Mutex<History>,
    rng: Mutex<Random>,
    violation: Mutex<Option<String>>,
}

impl World {
    pub fn new(seed: u64) -> Self {
        let mut rng = Random::new(seed);
        let plan = Plan::from_seed(seed, &mut rng);
        Self {
            history: Mutex::new(History::new(plan.clock_error())),
            workflows: plan
                .has_workflows
                .then(|| WorkflowLoad::new("app", plan.clock_error())),
            plan,
            client_hosts: Mutex::default(),
            starts: Mutex::default(),
            is_rough: AtomicBool::new(false),
            long_turns: AtomicU64::new(0),
            events: Mutex::default(),
            rng: Mutex::new(rng),
            violation: Mutex::default(),
        }
    }

    pub fn with_rng<T>(&self, draw: impl FnOnce(&mut Random) -> T) -> T {
        draw(&mut self.rng.lock())
    }

    pub fn is_rough(&self) -> bool {
        self.is_rough.load(Ordering::Relaxed)
    }

    pub fn history<T>(&self, work: impl FnOnce(&mut History) -> T) -> T {
        work(&mut self.history.lock())
    }

    /// Runs `check` on the history, and records its violation. The first violation ends the run.
    pub fn check(&self, check: impl FnOnce(&mut History) -> Verdict) {
        if let Err(violation) = self.history(check) {
            self.fail(violation);
        }
    }

    /// Records a violation, unless an earlier one is recorded.
    pub fn fail(&self, violation: String) {
        self.violation.lock().get_or_insert(violation);
    }

    /// Fails if a violation has been recorded.
    pub fn verdict(&self) -> Verdict {
        let recorded = self.violation.lock().clone();
        match recorded.or_else(|| self.workflows.as_ref()?.violation()) {
            Some(violation) => Err(violation),
            None => Ok(()),
        }
    }
}
