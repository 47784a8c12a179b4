//! Parses `spec.workflow` of a Configuration: the concurrency limits of workflows and activities,
//! and how long finished instances are kept.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::time::Duration;

use callboard_policy::workflow::{InvocationLimits, WorkflowRetention, WorkflowSettings};
use callboard_util::parse::duration::parse_go_duration;
use serde::Deserialize;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct WorkflowSpec {
    max_concurrent_workflow_invocations: i32,
    max_concurrent_activity_invocations: i32,
    global_max_concurrent_workflow_invocations: i32,
    global_max_concurrent_activity_invocations: i32,
    workflow_concurrency_limits: Vec<NamedLimitSpec>,
    activity_concurrency_limits: Vec<NamedLimitSpec>,
    state_retention_policy: StateRetentionSpec,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct NamedLimitSpec {
    name: String,
    max_concurrent: NonZeroU32,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct StateRetentionSpec {
    any_terminal: Option<String>,
    completed: Option<String>,
    failed: Option<String>,
    terminated: Option<String>,
}

impl WorkflowSpec {
    pub(crate) fn into_settings(self) -> Result<WorkflowSettings, String> {
        let retention = self.state_retention_policy;
        let any_terminal = parse_duration(retention.any_terminal)?;

        Ok(WorkflowSettings {
            workflows: InvocationLimits {
                per_node: limit(self.max_concurrent_workflow_invocations),
                global: limit(self.global_max_concurrent_workflow_invocations),
                by_name: limits_by_name(self.workflow_concurrency_limits)?,
            },
            activities: InvocationLimits {
                per_node: limit(self.max_concurrent_activity_invocations),
                global: limit(self.global_max_concurrent_activity_invocations),
                by_name: limits_by_name(self.activity_concurrency_limits)?,
            },
            retention: WorkflowRetention {
                completed: parse_duration(retention.completed)?.or(any_terminal),
                failed: parse_duration(retention.failed)?.or(any_terminal),
                terminated: parse_duration(retention.terminated)?.or(any_terminal),
            },
        })
    }
}

/// Converts a configured limit. As in Dapr, 0 and less mean no limit.
fn limit(value: i32) -> Option<u32> {
    (value > 0).then_some(value.unsigned_abs())
}

fn limits_by_name(specs: Vec<NamedLimitSpec>) -> Result<BTreeMap<String, u32>, String> {
    let mut limits = BTreeMap::new();
    for NamedLimitSpec {
        name,
        max_concurrent,
    } in specs
    {
        if limits.insert(name.clone(), max_concurrent.get()).is_some() {
            return Err(format!("{name:?} has two limits"));
        }
    }
    Ok(limits)
}

fn parse_duration(value: Option<String>) -> Result<Option<Duration>, String> {
    let Some(text) = value else { return Ok(None) };
    parse_go_duration(&text)
        .map(Some)
        .map_err(|_| format!("{text:?} is not a duration such as 0s, 30m or 168h"))
}
