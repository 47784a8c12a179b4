//! The activities that this node has: from the owner's call until their results are stored. None of
//! them begins twice.

use std::collections::BTreeMap;
use std::sync::Arc;

use callboard_network::queries::NodeQuery;
use callboard_workflow_core::workers::WorkId;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// Asks a node whether it has an activity.
#[derive(Serialize, Deserialize)]
pub struct FindActivity(pub WorkId);

impl NodeQuery for FindActivity {
    const NAME: &'static str = "workflow-activity";
    type Response = ActivityPresence;
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub enum ActivityPresence {
    Absent,
    /// The call of an owner waits for room. The activity may still begin.
    Waiting,
    Running,
}

/// Clones share the table.
#[derive(Clone, Default)]
pub struct ActivityClaims(Arc<Mutex<BTreeMap<WorkId, ActivityPresence>>>);

/// The activity is absent again when this is dropped.
pub struct ActivityClaim {
    claims: ActivityClaims,
    id: WorkId,
}

impl ActivityClaims {
    /// `None`: the node already has the activity.
    pub fn claim(&self, id: &WorkId) -> Option<ActivityClaim> {
        let mut claims = self.0.lock();
        if claims.contains_key(id) {
            return None;
        }
        claims.insert(id.clone(), ActivityPresence::Waiting);
        Some(ActivityClaim {
            claims: self.clone(),
            id: id.clone(),
        })
    }

    pub fn find(&self, id: &WorkId) -> ActivityPresence {
        self.0
            .lock()
            .get(id)
            .copied()
            .unwrap_or(ActivityPresence::Absent)
    }
}

impl ActivityClaim {
    pub fn mark_running(&self) {
        self.claims
            .0
            .lock()
            .insert(self.id.clone(), ActivityPresence::Running);
    }
}

impl Drop for ActivityClaim {
    fn drop(&mut self) {
        self.claims.0.lock().remove(&self.id);
    }
}
