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
    /// The heartbeat interval of data partitions.
    pub heartbeat: Duration,
    /// The shortest time without a leader's message after which a voter campaigns.
    pub election_min: Duration,
    /// The longest election timeout, which is also how long a voter respects its leader's lease.
    pub election_max: Duration,
    /// The total bytes that all logs keep after a purge, for replicas that are behind.
    pub kept_log_bytes: u64,
    /// The rate limit, in bytes per second, for all snapshots and backlogs that this node sends to
    /// replicas that are behind.
    pub transfer_rate: u64,
    /// The bytes of log after which the state store is flushed and the logs are purged.
    pub flush_bytes: u64,
    /// The longest time between two flushes.
    pub flush_interval: Duration,
    /// The maximum number of proposals in flight per group. Further ones fail as `Busy`.
    pub max_proposals: usize,
}

/// Options that only tests and a recovery change.
pub(crate) struct GroupsTuning {
    pub flush: FlushPolicy,
    pub start_writer: fn(Arc<dyn LogDb>, WriterConfig) -> Result<LogWriter, Error>,
    /// Groups in which the local replica becomes the only voter.
    pub sole_voter_groups: BTreeSet<GroupId>,
}
