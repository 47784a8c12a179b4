//! Tracks this node's activities from the owner's call until their results are stored, so that none
//! starts twice.

use std::collections::BTreeMap;
use std::sync::Arc;

use callboard_workflow_core::workers::WorkId;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// Asks a node whether it has an activity.
#[derive(Serialize, Deserialize)]
pub struct FindActivity(pub WorkId);

callboard_network::declare_calls! {
    "workflow-activity" from Members: FindActivity => ActivityPresence;
}

/// The state of an activity on one node.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub enum ActivityPresence {
    Absent,
    /// The call of an owner waits for capacity. The activity may still begin.
    Waiting,
    Running,
}

/// The table of activities on this node. Clones share it.
#[derive(Clone, Default)]
pub struct ActivityClaims(Arc<Mutex<BTreeMap<WorkId, ActivityPresence>>>);

/// An entry in the activity table. Dropping it removes the activity.
pub struct ActivityClaim {
    claims: ActivityClaims,
    id: WorkId,
}

impl ActivityClaims {
    /// Claims an activity as waiting. Returns `None` if the node already has it.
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
