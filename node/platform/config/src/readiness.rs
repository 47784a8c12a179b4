//! How a node learns whether its app is ready for invocations.
//!
//! Source: `Probe` in the API reference of Kubernetes (`core/v1`), for the JSON form and the
//! defaults.

use std::num::NonZeroU32;

use serde::Deserialize;

/// The source of the app's readiness.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AppReadiness {
    /// `--app-readiness-probes`: the node runs these probes, and all of them must pass.
    Probes(Vec<ReadinessProbe>),
    /// `--app-readiness-of-pod`: the condition `Ready` of the pod with this name, in the node's
    /// namespace.
    Pod(String),
}

/// A `readinessProbe` that works over the network. Its port is a number.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ReadinessProbe {
    /// The request to send.
    #[serde(flatten)]
    pub action: ProbeAction,
    /// The time from the start of the app to the first probe. Default 0.
    #[serde(default)]
    pub initial_delay_seconds: u32,
    /// The time between two probes. Default 10.
    #[serde(default = "non_zero::<10>")]
    pub period_seconds: NonZeroU32,
    /// The time after which a probe fails. Default 1.
    #[serde(default = "non_zero::<1>")]
    pub timeout_seconds: NonZeroU32,
    /// Successes in a row that make the app ready. Default 1.
    #[serde(default = "non_zero::<1>")]
    pub success_threshold: NonZeroU32,
    /// Failures in a row that make the app not ready. Default 3.
    #[serde(default = "non_zero::<3>")]
    pub failure_threshold: NonZeroU32,
}

/// The request of a probe.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ProbeAction {
    /// Passes with a status from 200 to 399.
    HttpGet(HttpGetAction),
    /// Passes if the port accepts a connection.
    TcpSocket {
        /// The host. Defaults to the address of the pod.
        host: Option<String>,
        /// The TCP port.
        port: u16,
    },
    /// Passes if `grpc.health.v1.Health/Check` returns `SERVING`.
    Grpc {
        /// The TCP port, without TLS.
        port: u16,
        /// The service to check, or `None` for the server as a whole.
        service: Option<String>,
    },
}

/// The request of an HTTP probe.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HttpGetAction {
    /// The host. Defaults to the address of the pod.
    pub host: Option<String>,
    /// The TCP port.
    pub port: u16,
    /// Path and query. The first slash is optional.
    #[serde(default)]
    pub path: String,
    /// The scheme. Default `HTTP`.
    #[serde(default)]
    pub scheme: ProbeScheme,
    /// Request headers, which replace default headers of the same name.
    #[serde(default)]
    pub http_headers: Vec<ProbeHeader>,
}

/// Whether an HTTP probe uses TLS.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum ProbeScheme {
    /// Clear text.
    #[default]
    Http,
    /// TLS. The certificate is not verified.
    Https,
}

/// A header of an HTTP probe.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct ProbeHeader {
    /// The header name, in any case.
    pub name: String,
    /// The header value.
    pub value: String,
}

fn non_zero<const N: u32>() -> NonZeroU32 {
    const { NonZeroU32::new(N).expect("a default is not zero") }
}
