//! An app's workflow settings: how many run at a time, how long they are kept, what
//! other apps may do.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Dapr's text for a call that a WorkflowAccessPolicy does not allow. Clients look for it.
pub const ACCESS_DENIED: &str = "access denied by workflow access policy";

/// `spec.workflow` of a Configuration. The default has no limits, and keeps instances for ever.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkflowSettings {
    /// The limits for the turns of workflow instances.
    pub workflows: InvocationLimits,
    /// The limits for activities.
    pub activities: InvocationLimits,
    /// When finished instances are purged.
    pub retention: WorkflowRetention,
}

/// How many work items of one kind the workers of an app may have at a time. A limit is never 0.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct InvocationLimits {
    /// The limit on one node.
    pub per_node: Option<u32>,
    /// The limit across all nodes of the app.
    pub global: Option<u32>,
    /// The limits across all nodes of the app, by the name of the workflow or activity.
    pub by_name: BTreeMap<String, u32>,
}

/// How long an instance is kept after its end. `None`: for ever.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkflowRetention {
    /// The retention of instances with the status COMPLETED.
    pub completed: Option<Duration>,
    /// The retention of instances with the status FAILED.
    pub failed: Option<Duration>,
    /// The retention of instances with the status TERMINATED.
    pub terminated: Option<Duration>,
}

/// An operation that a WorkflowAccessPolicy can allow another app to perform.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum WorkflowOperation {
    /// Start an instance, also as a child.
    Schedule,
    /// Terminate an instance.
    Terminate,
    /// Send an event to an instance.
    Raise,
    /// Suspend an instance.
    Pause,
    /// Resume an instance.
    Resume,
    /// Delete an instance.
    Purge,
    /// Read an instance's state, or wait for it.
    Get,
    /// Start a copy of an instance from one of its events.
    Rerun,
    /// Run an activity.
    Activity,
}
