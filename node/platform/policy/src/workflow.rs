//! What an app decides about its workflows: how many run at a time, how long they are kept, what
//! other apps may do.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Dapr's text for a call that a WorkflowAccessPolicy does not allow. Clients look for it.
pub const ACCESS_DENIED: &str = "access denied by workflow access policy";

/// `spec.workflow` of a Configuration. The default has no limits, and keeps instances for ever.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkflowSettings {
    /// For the turns of instances.
    pub workflows: InvocationLimits,
    /// For activities.
    pub activities: InvocationLimits,
    /// When finished instances are purged.
    pub retention: WorkflowRetention,
}

/// How many work items of one kind the workers of an app may have at a time. No limit is 0.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct InvocationLimits {
    /// At one node.
    pub per_node: Option<u32>,
    /// At all nodes of the app.
    pub global: Option<u32>,
    /// At all nodes of the app, by the name of the workflow or activity.
    pub by_name: BTreeMap<String, u32>,
}

/// How long an instance is kept after its end. `None`: for ever.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkflowRetention {
    /// With the status COMPLETED.
    pub completed: Option<Duration>,
    /// With the status FAILED.
    pub failed: Option<Duration>,
    /// With the status TERMINATED.
    pub terminated: Option<Duration>,
}

/// What a WorkflowAccessPolicy can allow another app.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum WorkflowOperation {
    /// Start an instance, also as a child.
    Schedule,
    /// Terminate an instance.
    Terminate,
    /// Send it an event.
    Raise,
    /// Suspend it.
    Pause,
    /// Resume it.
    Resume,
    /// Delete it.
    Purge,
    /// Read its state, or wait for it.
    Get,
    /// Start a copy of it from one of its events.
    Rerun,
    /// Run an activity.
    Activity,
}
