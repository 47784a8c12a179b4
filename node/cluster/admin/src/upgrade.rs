//! The response to `GET /cluster/v1/upgrade`, and to `POST` there, which finishes an upgrade.

use serde::{Deserialize, Serialize};

/// The progress of a cluster upgrade.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct UpgradeProgress {
    /// The protocol that the cluster uses.
    pub protocol: u32,
    /// All registered nodes, whether or not they are up.
    pub nodes: Vec<NodeVersion>,
}

/// The program version of one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct NodeVersion {
    /// The node's id, in hexadecimal digits.
    pub id: String,
    /// `--node-name`, or its default.
    pub name: String,
    /// The `host:port` at which other nodes reach it.
    pub address: String,
    /// The version, such as `0.2.0`, or `None` if the node did not respond.
    pub version: Option<String>,
    /// The latest protocol that it spoke at its last start.
    pub protocol: u32,
}
