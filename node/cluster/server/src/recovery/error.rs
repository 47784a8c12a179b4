//! The errors of `callboard recover`, which continues a cluster without its permanently lost nodes.

/// Why a recovery does not begin. The text is for the operator who has requested it.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    /// Every group has a majority among the nodes that have responded.
    #[error(
        "every group has its majority: there is nothing to recover. Nodes that are down for good \
         leave by themselves. If the status says that a node has lost writes, see `callboard \
         help data`"
    )]
    Unharmed,
    /// All replicas of the meta group are lost. Has the names of their nodes.
    #[error(
        "no node that is left has a copy of the cluster's registry: start one of {0}, or restore \
         its data directory"
    )]
    NoRegistry(String),
    /// A recovery restarts the nodes, and ephemeral nodes would lose their data.
    #[error("the cluster keeps nothing on disk (--ephemeral): start a new one")]
    Ephemeral,
    /// Gossip or a leader hears the nodes with these names, but they send no report.
    #[error(
        "{0} is up and does not answer: a recovery would give up all its data. Wait for it, or \
         stop it first"
    )]
    Unresponsive(String),
    /// This node has accepted the proposal of another recovery, or is about to start again.
    #[error("a recovery is under way: look at `callboard status` in a moment")]
    InProgress,
    /// Another node has not accepted the proposal.
    #[error("{node} does not take part ({why}). Nothing has changed: ask again in 15 seconds")]
    Refused {
        /// The name of that node.
        node: String,
        /// Its refusal, or the failure of the link.
        why: String,
    },
    /// The data directory of this node cannot be written.
    #[error("the recovery cannot be written down: {0}")]
    Disk(String),
}
