//! Flow hooks: shared flows that the operator attaches to all proxies of an environment.
//! `flow/hooks.rs` runs them.

use serde::{Deserialize, Serialize};

/// Where a hook runs.
#[derive(Debug, Clone, Copy, Serialize, Deserialize, PartialEq, Eq, PartialOrd, Ord)]
pub enum HookPoint {
    /// Before the request flows of the proxy endpoint.
    #[serde(rename = "PreProxyFlowHook")]
    PreProxy,
    /// Before the request flows of the target.
    #[serde(rename = "PreTargetFlowHook")]
    PreTarget,
    /// After the response flows of the target.
    #[serde(rename = "PostTargetFlowHook")]
    PostTarget,
    /// Just before the client gets its response, also after a fault.
    #[serde(rename = "PostProxyFlowHook")]
    PostProxy,
}

impl HookPoint {
    pub(crate) const ALL: [Self; 4] = [
        Self::PreProxy,
        Self::PreTarget,
        Self::PostTarget,
        Self::PostProxy,
    ];

    /// Its name in the environment file, the management API and traces.
    pub const fn name(self) -> &'static str {
        match self {
            Self::PreProxy => "PreProxyFlowHook",
            Self::PreTarget => "PreTargetFlowHook",
            Self::PostTarget => "PostTargetFlowHook",
            Self::PostProxy => "PostProxyFlowHook",
        }
    }
}

/// What runs at a [`HookPoint`].
#[derive(Debug, Clone, Serialize, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct FlowHook {
    /// The name under which the shared flow is deployed.
    pub shared_flow: String,
    /// Whether the request continues after a fault of the shared flow. The default is `false`,
    /// because hooks often check clients.
    #[serde(default)]
    pub continue_on_error: bool,
    /// A human-readable description.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub description: String,
}

/// A hook that comes from the management API.
#[derive(Debug, Clone, Serialize, Deserialize, PartialEq, Eq)]
pub struct AttachedHook {
    /// The environment for whose proxies the hook runs.
    pub environment: String,
    /// Where the hook runs. An environment has at most one attached hook at each point.
    pub point: HookPoint,
    /// The shared flow to run, and its options.
    pub hook: FlowHook,
}
