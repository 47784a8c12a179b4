//! Which protocol a cluster uses, and which one each of its nodes has.
//!
//! A protocol is the set of messages, log commands and rows that a node can read. A node of a later
//! version writes only what the cluster's protocol has, so its operator can go back to the earlier
//! version. The cluster's protocol rises by
//! [`MetaCommand::FinishUpgrade`](super::MetaCommand::FinishUpgrade), and never falls.
//!
//! Source: the cluster version of CockroachDB and of etcd, and `metadata.version` of Kafka
//! (KIP-584).

use callboard_types::NodeId;

use super::state::MetaState;

/// The oldest protocol that this program speaks: that of version 0.4. Builds before the first
/// release had 1 to 3.
pub const OLDEST_PROTOCOL: u32 = 4;
/// The latest protocol that this program speaks.
pub const LATEST_PROTOCOL: u32 = 4;

impl MetaState {
    /// Whether nodes may send and store what `protocol` has added. Once true, it stays true.
    pub fn uses_protocol(&self, protocol: u32) -> bool {
        self.protocol >= protocol
    }

    /// The registered nodes that do not speak `protocol`, whether or not they are up.
    pub fn nodes_without_protocol(&self, protocol: u32) -> impl Iterator<Item = NodeId> {
        self.nodes
            .iter()
            .filter(move |(_, record)| record.protocol < protocol)
            .map(|(node, _)| *node)
    }
}
