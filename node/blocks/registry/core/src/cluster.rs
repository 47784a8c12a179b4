//! The view of the cluster that the engine API (that of Huawei's CSE, see `engines`) reports. The
//! node keeps it up to date in the registry's settings.

/// The cluster as this node sees it. The default is that of a registry in memory, without nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EngineCluster {
    /// The name of the cluster, as in the node's settings.
    pub name: String,
    /// Where clients reach the registry, for example `http://10.0.0.1:30100`.
    pub registry_url: String,
    /// Where clients reach the configuration API.
    pub kie_url: String,
    /// Every node that gossip knows, including those that are not alive.
    pub nodes: Vec<EngineNode>,
    /// Whether the registry's group has a leader, so that clients can register.
    pub writable: bool,
}

/// A node of the cluster, in the details of an engine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EngineNode {
    /// The name that the node's user has given it.
    pub name: String,
    /// A host name or an IP address, as in a URL.
    pub host: String,
    /// The node's zone, or empty if it has none.
    pub zone: String,
    /// Whether gossip considers the node alive. This may be briefly wrong.
    pub alive: bool,
}

impl Default for EngineCluster {
    fn default() -> Self {
        Self {
            name: "default".to_owned(),
            registry_url: "http://127.0.0.1:30100".to_owned(),
            kie_url: "http://127.0.0.1:30110".to_owned(),
            nodes: Vec::new(),
            writable: true,
        }
    }
}
