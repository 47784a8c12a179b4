//! The daprd that runs beside a node, and the calls that the node forwards to it.

use std::net::SocketAddr;

/// The advice at the end of each error about a missing API or type of Component.
pub const FORWARDING_HINT: &str =
    "a daprd can serve it with --forward-components: see `callboard help forwarding`";

/// The `--forward-*` flags. All names are printable ASCII.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForwardingConfig {
    /// `--forward-to`: the loopback address of daprd's HTTP API.
    pub http: SocketAddr,
    /// `--forward-grpc-port`, on the same host.
    pub grpc: SocketAddr,
    /// daprd's API token: `CALLBOARD_FORWARD_API_TOKEN`, or else `DAPR_API_TOKEN`.
    pub api_token: Option<String>,
    /// `--forward-components`: the names of the Components that daprd serves.
    pub components: Vec<String>,
    /// `--forward-apps`: the apps that daprd invokes, each as `id.namespace`.
    pub apps: Vec<String>,
}

/// Returns the target of an invocation as `id.namespace`, with `namespace` as the default.
pub fn qualified_app_id(target: &str, namespace: &str) -> String {
    if target.contains('.') {
        target.to_owned()
    } else {
        format!("{target}.{namespace}")
    }
}
