//! What one Resiliency resource defines. `node/platform/resources` reads it from its file.

use std::collections::BTreeMap;
use std::time::Duration;

use super::breaker::BreakerSettings;
use super::retry::RetryPolicy;

/// The definitions of one resource, with their texts parsed.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ResiliencyResource {
    /// The name of the resource.
    pub name: String,
    /// The timeouts by policy name. Zero means no limit.
    pub timeouts: BTreeMap<String, Duration>,
    /// The retry policies by name.
    pub retries: BTreeMap<String, RetryPolicy>,
    /// The circuit breaker policies by name.
    pub breakers: BTreeMap<String, BreakerSettings>,
    /// The policies of apps, by app id.
    pub apps: BTreeMap<String, TargetPolicies>,
    /// The policies of actors, by actor type.
    pub actors: BTreeMap<String, TargetPolicies>,
    /// The policies for calls from a component to the app, by component name.
    pub inbound: BTreeMap<String, TargetPolicies>,
    /// The policies for calls from the app to a component, by component name.
    pub outbound: BTreeMap<String, TargetPolicies>,
}

/// The names of the policies of one target.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TargetPolicies {
    /// The name of the resource that names the target.
    pub resource: String,
    /// A key of [`ResiliencyResource::timeouts`], of any resource.
    pub timeout: Option<String>,
    /// A key of [`ResiliencyResource::retries`], of any resource.
    pub retry: Option<String>,
    /// A key of [`ResiliencyResource::breakers`], of any resource.
    pub breaker: Option<String>,
    /// Which actors share a breaker, from `circuitBreakerScope`.
    pub scope: BreakerScope,
    /// How many breakers are kept for it; `None`: the default.
    pub max_breakers: Option<usize>,
}

/// Which actors share a breaker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum BreakerScope {
    /// All actors of the type.
    #[default]
    Type,
    /// Each actor has its own. `both` is read as this, too.
    Id,
}
