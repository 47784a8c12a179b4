//! The types that openraft works with, and its settings for each kind of group.
//!
//! One type configuration serves the meta group and the partitions: the log, the network and the
//! state store are the same code, and only the content of an entry differs ([`LogProposal`]).
//! Leader ids are of openraft's standard kind, with one leader per term, so that a term identifies
//! its leader. Other crates do not see openraft's types, and what is stored is converted to
//! `callboard_proto::disk` records.
//!
//! Pre-vote is on (Ongaro's thesis, section 9.6): a replica that was cut off does not raise the
//! term when it comes back.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use callboard_machine::meta::{MetaCommand, MetaResponse};
use callboard_machine::partition::{PartitionCommand, PartitionResponse};
use callboard_machine::registry::{RegistryCommand, RegistryResponse};
use callboard_types::{GroupId, NodeId};
use openraft::alias::{LogIdOf, SnapshotMetaOf, StoredMembershipOf};
use openraft::impls::leader_id_std;
use openraft::raft::responder::Responder;
use openraft::{OptionalSend, SnapshotPolicy, StepDownPolicy};
use openraft_rt_tokio::TokioRuntime;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use crate::error::StartError;

/// The term and the index of an entry.
pub type LogId = LogIdOf<TypeConfig>;
pub type LeaderId = leader_id_std::LeaderId<u64, u64>;
/// A term, the replica that got the vote in it, and whether a quorum has granted it.
pub type Vote = openraft::impls::Vote<LeaderId>;
/// The content of an entry: a proposal, a membership, or a leader's blank first entry.
pub type EntryPayload = openraft::impls::EntryPayload<LogProposal, GroupMembership>;
/// A log id with its payload.
pub type RaftEntry = openraft::alias::EntryOf<TypeConfig>;
pub type GroupMembership = openraft::impls::Membership<u64, ReplicaMember>;
pub type MembershipChange = openraft::impls::ChangeMembers<u64, ReplicaMember>;
/// A membership with the log id of its entry.
pub type StoredMembership = StoredMembershipOf<TypeConfig>;
pub type SnapshotMeta = SnapshotMetaOf<TypeConfig>;

/// The type configuration of every group. openraft's node ids are our replica ids.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TypeConfig;

impl openraft::RaftTypeConfig for TypeConfig {
    type D = LogProposal;
    type R = ProposalResponse;
    type NodeId = u64;
    type Node = ReplicaMember;
    type Term = u64;
    type LeaderId = LeaderId;
    type Vote = Vote;
    type Membership = GroupMembership;
    type MembershipEdit = MembershipChange;
    type Payload = EntryPayload;
    type Entry = openraft::alias::DefaultEntryOf<Self>;
    type AsyncRuntime = TokioRuntime;
    type Responder<T>
        = ProposalReply<T>
    where
        T: OptionalSend + 'static;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: OptionalSend + 'static;
    type ErrorSource = openraft::impls::BoxedErrorSource;
}

/// The location of a replica. A group's membership contains it, so that a replica finds the others
/// without another table.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ReplicaMember {
    pub node: NodeId,
    /// Peer address at the time when it became a member; a hint, and empty for the replica that
    /// formed the group.
    pub address: String,
}

/// The content of a log entry. Cheap to clone, because the tail cache and the apply path hold an
/// entry at the same time.
#[derive(Debug, Clone, PartialEq)]
pub enum LogProposal {
    /// A command for a partition of actors.
    Partition(Arc<PartitionCommand>),
    /// A command for the meta group.
    Meta(Arc<MetaCommand>),
    /// A command for the registry's group.
    Registry(Arc<RegistryCommand>),
}

impl fmt::Display for LogProposal {
    /// Writes only the kind: payloads must not appear in traces.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LogProposal::Partition(command) => match &**command {
                PartitionCommand::Claim(_) => f.write_str("claim"),
                PartitionCommand::Actor(actor) => write!(f, "actor({} ops)", actor.ops.len()),
                PartitionCommand::Batch(batch) => {
                    write!(f, "batch({} actors)", batch.commands.len())
                }
                PartitionCommand::Split(_) => f.write_str("split"),
                PartitionCommand::Noop { .. } => f.write_str("noop"),
            },
            LogProposal::Meta(_) => f.write_str("meta"),
            LogProposal::Registry(command) => {
                write!(f, "registry({} writes)", command.writes.len())
            }
        }
    }
}

/// The response of an applied entry to its proposer.
#[derive(Debug, Clone, PartialEq)]
pub enum ProposalResponse {
    /// The entry was one of Raft's own.
    Blank,
    Partition(PartitionResponse),
    Meta(MetaResponse),
    Registry(RegistryResponse),
}

/// Sends a response back and releases the permit that counts the proposal as in flight. The permit
/// is held until the entry has an outcome, even if the caller has stopped waiting.
pub struct ProposalReply<T> {
    response: oneshot::Sender<T>,
    permit: OwnedSemaphorePermit,
}

impl<T> ProposalReply<T> {
    pub fn new(permit: OwnedSemaphorePermit) -> (Self, oneshot::Receiver<T>) {
        let (response, receiver) = oneshot::channel();
        (Self { response, permit }, receiver)
    }
}

impl<T: OptionalSend + 'static> Responder<TypeConfig, T> for ProposalReply<T> {
    fn on_complete(self, result: T) {
        // Releases the permit first: a caller that has its response may propose again at once. It
        // is not an error if the caller has stopped waiting.
        drop(self.permit);
        let _ = self.response.send(result);
    }
}

/// How quickly the replicas of a group notice that their leader is gone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ElectionTiming {
    /// How often a leader sends a heartbeat.
    pub heartbeat: Duration,
    pub election_min: Duration,
    /// The maximum election timeout, which is also the length of the leader's lease.
    pub election_max: Duration,
}

impl ElectionTiming {
    /// The timing of the meta group. It may be slower: actor calls never wait for it.
    pub const META: ElectionTiming = ElectionTiming {
        heartbeat: Duration::from_millis(200),
        election_min: Duration::from_millis(1_000),
        election_max: Duration::from_millis(1_500),
    };
}

/// The maximum number of entries in one replication message.
const MAX_PAYLOAD_ENTRIES: u64 = 512;
/// The maximum number of entries in one append to the log.
const MAX_APPEND_ENTRIES: u64 = 1_024;
const REPLICATION_LAG_THRESHOLD: u64 = 20_000;
const API_CHANNEL_SIZE: u64 = 1_024;
const NOTIFICATION_CHANNEL_SIZE: u64 = 1_024;
/// The capacity of the state machine's queue. When it is full, openraft stops all work of the
/// group, heartbeats included. During a write stall of the store, it gets at most one message for
/// each proposal in flight at a leader, and 20 a second at a follower.
const STATE_MACHINE_CHANNEL_SIZE: u64 = 8_192;

/// Builds openraft's settings for one group.
///
/// openraft itself never starts a snapshot or a purge: only the flusher of the node knows which
/// applied entries are on disk. It also sends no heartbeat and starts no election until
/// [`GroupReplica::supervise`](crate::group::replica::GroupReplica::supervise) asks for it.
pub fn raft_config(
    group: GroupId,
    timing: ElectionTiming,
) -> Result<Arc<openraft::Config>, StartError> {
    let millis = |span: Duration| u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
    let config = openraft::Config {
        cluster_name: group.to_string(),
        // This is only the timeout of a heartbeat. Heartbeats are sent more often; otherwise a
        // response that takes longer than one interval would never count.
        heartbeat_interval: millis(timing.election_min * 3 / 4),
        election_timeout_min: millis(timing.election_min),
        election_timeout_max: millis(timing.election_max),
        heartbeat_min_interval: Some(0),
        enable_tick: false,
        enable_elect: false,
        enable_pre_vote: Some(true),
        enable_leader_restore: Some(false),
        // A node may start with an older copy of its data. The leader must not fail because of
        // that.
        allow_log_reversion: Some(true),
        max_payload_entries: MAX_PAYLOAD_ENTRIES,
        max_append_entries: Some(MAX_APPEND_ENTRIES),
        snapshot_policy: SnapshotPolicy::Never,
        // A leader hands over only by `Groups::transfer_leader`, which first ends the owner leases
        // of its term.
        removed_leader_step_down: StepDownPolicy::Never,
        replication_lag_threshold: REPLICATION_LAG_THRESHOLD,
        max_in_snapshot_log_to_keep: u64::MAX,
        api_channel_size: Some(API_CHANNEL_SIZE),
        notification_channel_size: Some(NOTIFICATION_CHANNEL_SIZE),
        state_machine_channel_size: Some(STATE_MACHINE_CHANNEL_SIZE),
        ..openraft::Config::default()
    };

    let config = config.validate().map_err(|error| StartError::Raft {
        group,
        why: error.to_string(),
    })?;
    Ok(Arc::new(config))
}

/// Builds a log id of a leader's term.
pub fn log_id(term: u64, index: u64) -> LogId {
    LogId::new_term_index(term, index)
}

/// Returns the term under which an entry was proposed.
pub fn log_term(id: &LogId) -> u64 {
    id.committed_leader_id().term
}

/// Returns the index that follows `id`, or 0 for `None`.
pub fn next_index(id: Option<LogId>) -> u64 {
    id.map_or(0, |id| id.index + 1)
}
