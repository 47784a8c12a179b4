//! Responses of the cluster API that describe the cluster and its console.
//!
//! A *group* is a Raft group. Its *plan* names the nodes that should hold it according to the
//! placement table, and a *seat* is a node's membership in it, as a voter or a learner. A
//! *recovery* gives up nodes that are lost for good.
//!
//! `proxies` has the responses about API proxies, and `services` those about the service registry.

mod proxies;
mod services;

use std::fmt;

use callboard_util::human;
use serde::{Deserialize, Serialize};

pub use self::proxies::{
    DeployedProxyRow, ProxiesAnswer, ProxyTraceAnswer, ProxyTraceStep, ProxyTraceVariable,
};
pub use self::services::{
    CatalogueMethodRow, InstancesAnswer, MethodsAnswer, RegisteredService, SchemasAnswer,
    ServiceInstanceRow, ServiceLabel, ServiceSchemaRow, ServicesAnswer,
};
use crate::body::LongOperation;
use crate::enrolment::ListedIdentity;

/// The address of the queried node's console, and a ticket to log in to it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct ConsoleEntry {
    /// The console's port, or `None` if the node has no console.
    pub port: Option<u16>,
    /// Whether only the node's own machine can reach the port.
    pub local_only: bool,
    /// Whether the port uses TLS. If so, it accepts clear text only from the node's own machine.
    pub tls: bool,
    /// The name of the node.
    pub node: String,
    /// The name of its cluster.
    pub cluster: String,
    /// The role of the caller's token, or `None` if the cluster requires no tokens.
    pub role: Option<ConsoleRole>,
    /// A single-use login ticket for that role, valid for five minutes.
    pub ticket: Option<String>,
}

impl ConsoleEntry {
    /// Returns the console's URL, or `None` if there is no console.
    ///
    /// An IPv6 `host` needs its brackets. The ticket is in the fragment, which browsers do not send
    /// to the server.
    pub fn link(&self, host: &str) -> Option<String> {
        let login = self
            .ticket
            .as_ref()
            .map(|ticket| format!("login#{ticket}"))
            .unwrap_or_default();
        let scheme = if self.tls { "https" } else { "http" };
        Some(format!("{scheme}://{host}:{}/{login}", self.port?))
    }
}

/// What a user of the console may do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub enum ConsoleRole {
    /// May read everything, but change nothing.
    Reader,
    /// May do everything.
    Operator,
}

/// A node that a response refers to.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct NodeMention {
    /// The node id, which is unique in the cluster.
    pub id: String,
    /// The node name, or `name@address` if several nodes were given the same name.
    pub name: String,
}

/// The name of a Raft group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(untagged)]
pub enum GroupLabel {
    /// A partition with actors.
    Number(u32),
    /// `meta` or `registry`.
    Name(String),
}

impl fmt::Display for GroupLabel {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Number(number) => write!(out, "{number}"),
            Self::Name(name) => out.write_str(name),
        }
    }
}

/// A summary of the cluster's status.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct StatusAnswer {
    /// The id of the cluster, or `None` if it has not formed yet.
    pub cluster: Option<String>,
    /// The name of the cluster.
    pub name: Option<String>,
    /// The recovery generation, which increases with each recovery.
    pub generation: u64,
    /// Whether the links between nodes are encrypted.
    pub mtls: bool,
    /// The protocol that the cluster uses.
    pub protocol: u32,
    /// The queried node.
    pub node: NodeMention,
    /// The version of the queried node's program.
    pub version: String,
    /// How many nodes there are.
    pub nodes: NodeTally,
    /// The number of partitions, and those that are unhealthy.
    pub partitions: PartitionTally,
    /// The configured number of replicas per partition.
    pub replicas: Option<u32>,
    /// Whether the cluster keeps no data after it stops.
    pub ephemeral: bool,
    /// The number of groups that are moving.
    pub moves: usize,
    /// The replicas that are receiving a snapshot or a long backlog from their leaders.
    pub transfers: Vec<ListedTransfer>,
    /// How many storage nodes may fail without loss of service.
    pub may_fail: usize,
    /// Whether any one zone may fail without loss of service. `None` if the storage nodes have no
    /// zones.
    pub zone_may_fail: Option<bool>,
    /// The zones that must not fail. `None` if the storage nodes have no zones.
    pub needed_zones: Option<Vec<String>>,
    /// Whether a rolling restart may stop its next node.
    pub may_stop: bool,
    /// Whether the only storage node is the store that the nodes of one machine share.
    pub shared_store: bool,
    /// The backup status for each URL that a running node has as `--backup-to`.
    pub backups: Vec<BackupAge>,
    /// The cluster's problems, most severe first. Empty if the cluster is healthy.
    pub problems: Vec<ListedProblem>,
}

/// A problem that needs an operator's attention. The texts begin in lower case, and have no final
/// full stop.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct ListedProblem {
    /// A fixed name, such as `node-down`. Later versions add kinds.
    pub kind: String,
    /// `critical` or `warning`.
    pub severity: String,
    /// The affected node, or `None` if the problem concerns the whole cluster.
    pub node: Option<NodeMention>,
    /// The subject, such as a topic, that distinguishes problems of one kind and node. It may be
    /// empty.
    pub subject: String,
    /// A description of the problem, which names the node and the subject.
    pub what: String,
    /// The recommended action.
    pub advice: String,
    /// When a node first noticed it, in RFC 3339.
    pub since: String,
    /// The number of items that a past event affected, or 0 for an ongoing condition.
    pub count: u64,
}

/// The continuous backups to one URL.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct BackupAge {
    /// The URL, without secrets.
    pub to: String,
    /// Whether the backups are encrypted. Only then do they include the cluster's secrets.
    pub encrypted: bool,
    /// The age of the last good backup, which contains all older writes. `None` if there is none
    /// yet.
    pub age_seconds: Option<u64>,
    /// The progress of a new full backup, or `None` if none is running.
    pub full_percent: Option<u8>,
}

/// The configured replica count, and the cluster's progress towards it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct ReplicasAnswer {
    /// The configured number of replicas per partition.
    pub replicas: u32,
    /// The number of replicas that each partition gets. Fewer than `replicas` if there are fewer
    /// storage nodes.
    pub possible: usize,
    /// The number of actor partitions.
    pub partitions: usize,
    /// The number of partitions that have a different replica count, or are moving.
    pub changing: usize,
}

/// Counts of registered nodes, by role and by state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct NodeTally {
    /// Storage nodes that are not leaving, up or down.
    pub storage: usize,
    /// Nodes that hold no replicas.
    pub gateways: usize,
    /// Gateways that have enrolled, and so have none of the cluster's keys.
    #[serde(default)]
    pub enrolled: usize,
    /// Enrolled gateways whose proofs are revoked.
    #[serde(default)]
    pub revoked: usize,
    /// Nodes that run.
    pub up: usize,
    /// Nodes that run, and are drained or about to stop.
    pub leaving: usize,
    /// Nodes without a recent sign of life.
    pub down: usize,
}

/// A summary of the actor partitions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct PartitionTally {
    /// The total number of partitions.
    pub total: usize,
    /// The target number of partitions. Absent unless a split is requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub splitting_to: Option<usize>,
    /// Partitions without a known owner.
    pub unowned: Vec<GroupLabel>,
    /// Groups that have lost their majority.
    pub without_quorum: Vec<GroupLabel>,
}

/// All registered nodes.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct NodesAnswer {
    /// The nodes, sorted by name.
    pub nodes: Vec<ListedNode>,
    /// The number of storage nodes that are not leaving, up or down.
    pub storage_nodes: usize,
    /// How many storage nodes may fail without loss of service.
    pub may_fail: usize,
    /// The cluster's problems, most severe first.
    pub problems: Vec<ListedProblem>,
}

/// A registered node.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct ListedNode {
    /// The node id, which is unique in the cluster.
    pub id: String,
    /// The node name, or `name@address` if several nodes were given the same name.
    pub name: String,
    /// The node's failure domain, or empty.
    pub zone: String,
    /// The `host:port` at which other nodes reach it.
    pub address: String,
    /// Whether the node holds replicas.
    pub role: ListedNodeRole,
    /// The proven identity of an enrolled gateway. Absent for a full member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub enrolled: Option<ListedIdentity>,
    /// Whether the node is up, leaving or down.
    pub state: ListedNodeState,
    /// Whether this is the queried node.
    pub this: bool,
    /// Whether its process holds the store that the nodes of its machine share.
    pub shared_store: bool,
    /// The node's app, or `None` if it has none or is down.
    pub app: Option<ListedNodeApp>,
    /// The actor types that its app hosts.
    pub types: Vec<String>,
    /// How many partitions it leads.
    pub leads: usize,
    /// The number of partitions of which it holds a replica.
    pub holds: usize,
    /// The program version, or `None` if the node did not respond.
    pub version: Option<String>,
    /// The disk status, or `None` if the node did not respond or holds no replicas.
    pub disk: Option<ListedNodeDisk>,
}

impl ListedNode {
    /// Describes the role for people: `storage`, `gateway`, `enrolled sidecar`, `revoked ingress`.
    pub fn role_text(&self) -> String {
        match (&self.enrolled, self.role) {
            (Some(identity), _) if identity.revoked => format!("revoked {}", identity.role),
            (Some(identity), _) => format!("enrolled {}", identity.role),
            (None, ListedNodeRole::Storage) => "storage".to_owned(),
            (None, ListedNodeRole::Gateway) => "gateway".to_owned(),
        }
    }
}

/// Whether a node holds replicas.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub enum ListedNodeRole {
    /// The node holds replicas.
    #[default]
    Storage,
    /// The node only routes requests, and hosts actors.
    Gateway,
}

/// Whether a node runs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub enum ListedNodeState {
    /// The node is running.
    #[default]
    Up,
    /// The node is running, and is drained or about to stop.
    Leaving,
    /// The node has not been seen recently.
    Down,
}

/// The app beside a node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct ListedNodeApp {
    /// The app id.
    pub id: String,
    /// Whether the app responds to its node.
    pub healthy: bool,
}

/// The disk of a storage node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct ListedNodeDisk {
    /// Whether free space is so low that the node hands its partitions over.
    pub nearly_full: bool,
    /// Whether syncs are so slow that the node's replicas do not count.
    pub slow: bool,
    /// The slowest recent sync of the log, in milliseconds.
    pub sync_ms: f64,
    /// The size of the node's data. `None` if sizes were not requested, or the node did not report
    /// them.
    pub data_bytes: Option<u64>,
    /// The free space of the disk. `None` in the same cases as `data_bytes`.
    pub free_bytes: Option<u64>,
}

/// All Raft groups.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct PartitionsAnswer {
    /// The partitions with actors, by number.
    pub partitions: Vec<ListedGroup>,
    /// The group that agrees on nodes and placement.
    pub meta: ListedGroup,
    /// The group of the service registry.
    pub registry: Option<ListedGroup>,
    /// The nodes that are up, but did not respond.
    pub silent: Vec<NodeMention>,
}

/// A Raft group.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct ListedGroup {
    /// The name of the group.
    pub partition: GroupLabel,
    /// The owner, or `None` if none is known or the group has no actors.
    pub owner: Option<NodeMention>,
    /// The number of the owner's claim.
    pub epoch: Option<u64>,
    /// The leader, or `None` if no leader responded.
    pub leader: Option<NodeMention>,
    /// The current and the planned replicas.
    pub replicas: Vec<ListedCopy>,
    /// The version of its plan.
    pub version: u64,
    /// The last plan version that the group has reached. It is moving while this is below
    /// `version`.
    pub settled: u64,
    /// The index of the last entry in the leader's log.
    pub last_log: Option<u64>,
    /// The index of the last entry that the leader has applied.
    pub applied: Option<u64>,
    /// Milliseconds since a majority has confirmed the leader.
    pub lease_age_ms: Option<f64>,
}

/// One node's replica of a group.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct ListedCopy {
    /// The id of the node.
    pub id: String,
    /// The name of the node.
    pub name: String,
    /// The id of the replica. A replica that is dropped and recreated gets a new one.
    pub replica: u64,
    /// The planned membership: `voter` or `learner`. `None` if the replica is to be dropped.
    pub wanted: Option<String>,
    /// The membership according to the leader: `voter` or `learner`. `None` if it is not a member
    /// yet, or no leader responded.
    pub seat: Option<String>,
    /// The Raft role according to its own node: `leader`, `candidate`, `follower` or `learner`.
    pub role: Option<String>,
    /// The index of the last entry that it has applied. `None` if its node has not reported it.
    pub applied: Option<u64>,
}

/// The groups that are moving.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct MovesAnswer {
    /// The moves, sorted by group.
    pub moves: Vec<ListedMove>,
    /// The replicas that are receiving a snapshot or a long backlog from their leaders. Their
    /// groups need not be moving.
    pub transfers: Vec<ListedTransfer>,
}

/// A replica that its leader is bringing up to date.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct ListedTransfer {
    /// The name of its group.
    pub partition: GroupLabel,
    /// The node of the leader.
    pub from: NodeMention,
    /// The node of the replica.
    pub to: NodeMention,
    /// The current stage of the transfer.
    pub stage: ListedTransferStage,
    /// The amount received in this stage: bytes of the snapshot, or entries of the log.
    pub done: u64,
    /// The total amount in this stage. The size of a snapshot is an estimate, and the log grows
    /// with each write.
    pub total: u64,
    /// The estimated time left in this stage, at the speed so far. `None` if the replica has not
    /// gained ground yet.
    pub seconds_left: Option<u64>,
    /// How many snapshots have begun after the first one.
    pub restarts: u32,
}

/// The stage of a transfer. A replica first gets a snapshot, if it needs one, and then the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub enum ListedTransferStage {
    /// All rows of the group.
    Snapshot,
    /// The writes that the replica is missing.
    Log,
}

impl ListedTransfer {
    /// Formats the progress for display: `3.0 MiB of about 12 MiB (25 %)`.
    pub fn progress(&self) -> String {
        let percent = self.done.saturating_mul(100) / self.total.max(1);
        match self.stage {
            ListedTransferStage::Snapshot => {
                format!(
                    "{} of about {} ({percent} %)",
                    human::size(self.done),
                    human::size(self.total)
                )
            }
            ListedTransferStage::Log => {
                format!(
                    "{} of {} log entries ({percent} %)",
                    human::count(self.done),
                    human::count(self.total)
                )
            }
        }
    }
}

/// A group whose replicas do not match its plan yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct ListedMove {
    /// The name of the group.
    pub partition: GroupLabel,
    /// The version of its plan.
    pub version: u64,
    /// The last version that it has reached.
    pub settled: u64,
    /// The nodes that lose a seat. `None` if no leader responded.
    pub from: Option<Vec<MovedSeat>>,
    /// The nodes that gain a seat.
    pub to: Option<Vec<MovedSeat>>,
    /// When the queried node first saw the move, in RFC 3339.
    pub since: Option<String>,
}

/// A node that gets or loses a seat in a group.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct MovedSeat {
    /// The id of the node.
    pub id: String,
    /// The name of the node.
    pub name: String,
    /// The kind of membership: `voter` or `learner`.
    pub seat: String,
}

/// The progress of a node's drain, leave or removal.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct DepartureAnswer {
    /// Whether the operation has finished. Otherwise it continues, and the status is 202.
    pub done: bool,
    /// The number of groups of which the node holds a replica.
    pub held: usize,
    /// The number of groups that it leads.
    pub led: usize,
    /// How many plans of groups still name it.
    pub placed: usize,
    /// Whether the node has left the cluster.
    pub left: bool,
}

impl LongOperation for DepartureAnswer {
    fn is_in_progress(&self) -> bool {
        !self.done
    }
}

/// What a recovery loses.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct RecoveryAnswer {
    /// Whether the recovery has begun, with the status 202. Otherwise nothing has changed.
    pub begun: bool,
    /// The recovery generation.
    pub generation: u64,
    /// The nodes that are given up.
    pub lost: Vec<RecoveryNode>,
    /// The nodes that remain.
    pub left: Vec<RecoveryNode>,
    /// The groups that continue from a single replica, which may lack the latest writes.
    pub alone: Vec<SurvivingCopy>,
    /// The partitions of which no replica remains.
    pub gone: Vec<u32>,
}

impl LongOperation for RecoveryAnswer {
    fn is_in_progress(&self) -> bool {
        self.begun
    }
}

/// A node in a recovery.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct RecoveryNode {
    /// The node id, which is unique in the cluster.
    pub id: String,
    /// The node name, or `None` if the queried node has no record of it.
    pub name: Option<String>,
    /// The `host:port` at which other nodes reach it.
    pub address: Option<String>,
}

/// The replica from which a group is recovered.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct SurvivingCopy {
    /// The group.
    pub partition: GroupLabel,
    /// The node that has the replica.
    pub node: RecoveryNode,
}

/// The version of the new keys for the links between nodes. The keys themselves are not included.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct KeysAnswer {
    /// The key version, which increases with each change.
    pub version: u64,
}

/// One page of the names that apps own.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct NamesAnswer {
    /// The names, sorted by namespace, kind and name.
    pub names: Vec<NameOwnership>,
    /// The cursor to send as `after` for the next page, or `None` on the last page.
    pub next: Option<String>,
    /// Whether the cluster runs with `--name-owners`.
    pub enforced: bool,
}

/// A name with its owners.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct NameOwnership {
    /// The namespace of the name and of its apps.
    pub namespace: String,
    /// `actor-type`, `consumer-group` or `service`.
    pub kind: String,
    /// The name as apps write it.
    pub name: String,
    /// The ids of the owners, in order.
    pub apps: Vec<String>,
    /// Why they own it: `operator`, `app-id`, `component` or `first-use`.
    pub reason: String,
}

/// The password for the account `root` of the registry.
#[derive(Clone, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct NewRootPassword {
    /// The password, in clear text.
    pub password: String,
}
