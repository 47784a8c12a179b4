//! Responses of the cluster API that list the deployed API proxies and trace their requests.
//!
//! The terms are Apigee's: a proxy is deployed as a *bundle* of files, and a *flow* is a sequence
//! of policies that a request passes through.

use serde::{Deserialize, Serialize};

/// The proxies that the queried node serves or, if it has no ingress port, an enrolled ingress.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct ProxiesAnswer {
    /// The name of the enrolled ingress whose port and proxies these are, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ingress: Option<String>,
    /// The ingress port, or `None` if the node has none.
    pub port: Option<u16>,
    /// The environment of the queried node.
    pub environment: String,
    /// The deployed bundles, and then the routes.
    pub proxies: Vec<DeployedProxyRow>,
}

/// A deployed bundle, or a route.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct DeployedProxyRow {
    /// The name of the bundle, or the path of the route.
    pub name: String,
    /// `proxy`, `sharedflow` or `route`.
    pub kind: String,
    /// The revision that is deployed. 0 for a route.
    pub revision: u32,
    /// The environment to which it is deployed.
    pub environment: String,
    /// The base paths of its endpoints.
    pub paths: Vec<String>,
    /// The target of a route. Of a URL, only the origin is shown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
    /// The reason why the bundle is not served, if any.
    pub error: Option<String>,
}

/// One request to a proxy, step by step.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct ProxyTraceAnswer {
    /// The name of the proxy that handled the request.
    pub proxy: String,
    /// The proxy's revision at that time.
    pub revision: u32,
    /// The verb and the path.
    pub request: String,
    /// The status of the response to the client.
    pub status: u16,
    /// The duration of the request, in milliseconds.
    pub took: u64,
    /// The steps, in the order in which they ended.
    pub steps: Vec<ProxyTraceStep>,
}

/// The record of one step of a flow.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct ProxyTraceStep {
    /// The name of the flow.
    pub flow: String,
    /// The name of the policy.
    pub step: String,
    /// Whether the step was skipped, because its condition is false or it is disabled.
    pub skipped: bool,
    /// The start of the step, in milliseconds since the request arrived.
    pub begun: i64,
    /// The duration of the step, in milliseconds.
    pub took: i64,
    /// The fault, if the step failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fault: Option<String>,
    /// The variables that it has read.
    pub read: Vec<ProxyTraceVariable>,
    /// The variables that it has set or removed.
    pub written: Vec<ProxyTraceVariable>,
}

/// A variable of a flow. The values of secrets are hidden.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct ProxyTraceVariable {
    /// The name, such as `request.header.accept`.
    pub name: String,
    /// The value, or `None` if the variable has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
}
