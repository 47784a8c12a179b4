//! The settings of the Raft groups of a node.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use callboard_storage::{Error, LogDb, LogWriter, WriterConfig};
use callboard_types::{GroupId, NodeId};

use super::flusher::FlushPolicy;

/// The settings of the groups, fixed at start.
#[derive(Debug, Clone)]
pub struct GroupsConfig {
    /// This node. It is written into the memberships and claims of its replicas.
    pub node: NodeId,
    /// Data partitions' heartbeat and election timeouts; the leader lease equals `election_max`.
    pub heartbeat: Duration,
    /// The shortest time without a leader's message after which a voter campaigns.
    pub election_min: Duration,
    /// The longest such time. A voter respects its leader's lease for this long.
    pub election_max: Duration,
    /// What all logs keep together after a purge, for replicas that are behind.
    pub kept_log_bytes: u64,
    /// Bytes a second, of all snapshots and backlogs that this node sends to replicas that are
    /// behind.
    pub transfer_rate: u64,
    /// The state store is flushed and logs are purged after this many bytes of log, or after this
    /// time.
    pub flush_bytes: u64,
    /// The longest time between two flushes.
    pub flush_interval: Duration,
    /// Proposals in flight per group; one more is answered `Busy`.
    pub max_proposals: usize,
}

/// Options that only tests and a recovery change.
pub(crate) struct GroupsTuning {
    pub flush: FlushPolicy,
    pub start_writer: fn(Arc<dyn LogDb>, WriterConfig) -> Result<LogWriter, Error>,
    /// Groups in which the replica here becomes the only voter.
    pub sole_voter_groups: BTreeSet<GroupId>,
}
