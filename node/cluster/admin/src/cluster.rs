//! The cluster itself, its console, its services and its proxies.

use std::fmt;

use callboard_util::human;
use serde::{Deserialize, Serialize};

use crate::body::LongOperation;

/// Where the console of the asked node is, and how the caller logs in there.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct ConsoleEntry {
    /// `None`: the node has no console.
    pub port: Option<u16>,
    /// Only the node's own machine can reach the port.
    pub local_only: bool,
    /// The port speaks TLS. It takes clear text only from the node's own machine.
    pub tls: bool,
    /// The name of the node.
    pub node: String,
    /// The name of its cluster.
    pub cluster: String,
    /// What the caller's token allows. `None`: the cluster asks for no tokens.
    pub role: Option<ConsoleRole>,
    /// Logs in once with that role, within five minutes.
    pub ticket: Option<String>,
}

impl ConsoleEntry {
    /// The address for a browser. An IPv6 `host` needs its brackets. Browsers send nothing behind
    /// `#` to a server.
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
    /// Sees everything, and changes nothing.
    Reader,
    /// May do everything.
    Operator,
}

/// A node that a response refers to.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct NodeMention {
    /// Unique in the cluster.
    pub id: String,
    /// `name@address` if several nodes were given the same name.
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

/// The cluster in a few numbers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct StatusAnswer {
    /// The id of the cluster. `None`: it has not formed yet.
    pub cluster: Option<String>,
    /// Its name.
    pub name: Option<String>,
    /// Rises with each recovery.
    pub generation: u64,
    /// The links between nodes are encrypted.
    pub mtls: bool,
    /// The protocol that the cluster uses.
    pub protocol: u32,
    /// The asked node.
    pub node: NodeMention,
    /// The version of the asked node's program.
    pub version: String,
    /// How many nodes there are.
    pub nodes: NodeTally,
    /// Which partitions are in trouble.
    pub partitions: PartitionTally,
    /// How many copies of each partition the cluster wants.
    pub replicas: Option<u32>,
    /// The cluster keeps no data after it stops.
    pub ephemeral: bool,
    /// Groups that are moving.
    pub moves: usize,
    /// The copies that get a snapshot or a long backlog from their leaders.
    pub transfers: Vec<ListedTransfer>,
    /// How many storage nodes may fail without loss of service.
    pub may_fail: usize,
    /// Whether any one zone may fail without loss of service. `None`: the storage nodes have no
    /// zones.
    pub zone_may_fail: Option<bool>,
    /// The zones that must not fail. `None`: the storage nodes have no zones.
    pub needed_zones: Option<Vec<String>>,
    /// A rolling restart may stop its next node.
    pub may_stop: bool,
    /// The only storage node is the store that the nodes of one machine share.
    pub shared_store: bool,
    /// One for each URL that a running node has as `--backup-to`.
    pub backups: Vec<BackupAge>,
    /// All that is wrong in the cluster, the worst first. All is well if this is empty.
    pub problems: Vec<ListedProblem>,
}

/// Something that an operator must know. The texts begin in lower case, and have no final full
/// stop.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct ListedProblem {
    /// A fixed name, such as `node-down`. Later versions add kinds.
    pub kind: String,
    /// `critical` or `warning`.
    pub severity: String,
    /// `None`: it concerns the whole cluster.
    pub node: Option<NodeMention>,
    /// Tells problems of one kind and node apart, such as a topic. It may be empty.
    pub subject: String,
    /// What is wrong. It names the node and the subject.
    pub what: String,
    /// What to do.
    pub advice: String,
    /// When a node first noticed it, in RFC 3339.
    pub since: String,
    /// For a past event, how many items it has affected. 0 for a condition that lasts.
    pub count: u64,
}

/// The continuous backups to one URL.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct BackupAge {
    /// The URL, without secrets.
    pub to: String,
    /// Only encrypted backups have the secrets of the cluster.
    pub encrypted: bool,
    /// The last good backup has all writes that are older. `None`: there is none yet.
    pub age_seconds: Option<u64>,
    /// How much of a new full backup is done. `None`: none is being made.
    pub full_percent: Option<u8>,
}

/// How many copies each partition is to have, and how far the cluster has come.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct ReplicasAnswer {
    /// The setting of the cluster.
    pub replicas: u32,
    /// The copies that each partition gets. Fewer than `replicas` if there are fewer storage nodes.
    pub possible: usize,
    /// Partitions with actors.
    pub partitions: usize,
    /// Those of them that have another number of copies, or are moving.
    pub changing: usize,
}

/// Registered nodes, by role and by state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct NodeTally {
    /// Storage nodes that do not leave, up or down.
    pub storage: usize,
    /// Nodes that hold no copies.
    pub gateways: usize,
    /// Nodes that run.
    pub up: usize,
    /// Nodes that run, and are drained or about to stop.
    pub leaving: usize,
    /// Nodes without a recent sign of life.
    pub down: usize,
}

/// The partitions with actors.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct PartitionTally {
    /// All of them.
    pub total: usize,
    /// They split until there are so many. Absent while no split is wanted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub splitting_to: Option<usize>,
    /// Those without a known owner.
    pub unowned: Vec<GroupLabel>,
    /// Groups that have lost their majority.
    pub without_quorum: Vec<GroupLabel>,
}

/// All registered nodes.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct NodesAnswer {
    /// By name.
    pub nodes: Vec<ListedNode>,
    /// Storage nodes that do not leave, up or down.
    pub storage_nodes: usize,
    /// How many of them may fail without loss of service.
    pub may_fail: usize,
    /// All that is wrong in the cluster, the worst first.
    pub problems: Vec<ListedProblem>,
}

/// A registered node.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct ListedNode {
    /// Unique in the cluster.
    pub id: String,
    /// `name@address` if several nodes were given the same name.
    pub name: String,
    /// Its failure domain, or empty.
    pub zone: String,
    /// `host:port` for other nodes.
    pub address: String,
    /// Whether it holds copies.
    pub role: ListedNodeRole,
    /// Whether it runs.
    pub state: ListedNodeState,
    /// It is the asked node.
    pub this: bool,
    /// Its process holds the store that the nodes of its machine share.
    pub shared_store: bool,
    /// `None`: it has no app, or is down.
    pub app: Option<ListedNodeApp>,
    /// The actor types that its app hosts.
    pub types: Vec<String>,
    /// How many partitions it leads.
    pub leads: usize,
    /// Of how many partitions it has a copy.
    pub holds: usize,
    /// `None`: the node has not answered.
    pub version: Option<String>,
    /// `None`: it has not answered, or holds no copies.
    pub disk: Option<ListedNodeDisk>,
}

/// Whether a node holds copies.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub enum ListedNodeRole {
    /// It does.
    #[default]
    Storage,
    /// It only routes requests, and hosts actors.
    Gateway,
}

/// Whether a node runs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub enum ListedNodeState {
    /// It runs.
    #[default]
    Up,
    /// It runs, and is drained or about to stop.
    Leaving,
    /// There is no recent sign of it.
    Down,
}

/// The app beside a node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct ListedNodeApp {
    /// The app id.
    pub id: String,
    /// It answers its node.
    pub healthy: bool,
}

/// The disk of a storage node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct ListedNodeDisk {
    /// It has so little room that the node hands its partitions over.
    pub nearly_full: bool,
    /// A sync takes so long that its copies do not count.
    pub slow: bool,
    /// The slowest recent sync of the log, in milliseconds.
    pub sync_ms: f64,
    /// The size of the node's data. `None`: the request has not asked for sizes, or the node has
    /// not told them.
    pub data_bytes: Option<u64>,
    /// The free space of the disk. `None`: as for `data_bytes`.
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
    /// The nodes that are up, and have not answered.
    pub silent: Vec<NodeMention>,
}

/// A Raft group.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct ListedGroup {
    /// Its name.
    pub partition: GroupLabel,
    /// `None`: none is known, or the group has no actors.
    pub owner: Option<NodeMention>,
    /// The number of the owner's claim.
    pub epoch: Option<u64>,
    /// `None`: no leader has answered.
    pub leader: Option<NodeMention>,
    /// Those that it has, and those that it is to get.
    pub replicas: Vec<ListedCopy>,
    /// The version of its plan.
    pub version: u64,
    /// The last version that it has reached. It moves while this is below `version`.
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
    /// Its name.
    pub name: String,
    /// The id of the replica. A replica that is dropped and made again has another one.
    pub replica: u64,
    /// `voter` or `learner`, by the plan. `None`: the replica is to be dropped.
    pub wanted: Option<String>,
    /// `voter` or `learner`, by the leader. `None`: it is no member yet, or no leader has answered.
    pub seat: Option<String>,
    /// `leader`, `candidate`, `follower` or `learner`, by its own node.
    pub role: Option<String>,
    /// The index of the last entry that it has applied. `None`: its node has not reported it.
    pub applied: Option<u64>,
}

/// The groups that are moving.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct MovesAnswer {
    /// By group.
    pub moves: Vec<ListedMove>,
    /// The copies that get a snapshot or a long backlog from their leaders. Their groups need not
    /// be moving.
    pub transfers: Vec<ListedTransfer>,
}

/// A copy that its leader brings up to date.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct ListedTransfer {
    /// The name of its group.
    pub partition: GroupLabel,
    /// The node of the leader.
    pub from: NodeMention,
    /// The node of the copy.
    pub to: NodeMention,
    /// What the copy gets now.
    pub stage: ListedTransferStage,
    /// What has arrived in this stage: bytes of the snapshot, or entries of the log.
    pub done: u64,
    /// What the stage has in all. The size of a snapshot is an estimate, and the log grows with
    /// each write.
    pub total: u64,
    /// Until the end of this stage, at the speed so far. `None`: the copy has not come closer yet.
    pub seconds_left: Option<u64>,
    /// How many snapshots have begun after the first one.
    pub restarts: u32,
}

/// A copy first gets a snapshot, if it needs one, and then the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub enum ListedTransferStage {
    /// All rows of the group.
    Snapshot,
    /// The writes that the copy lacks.
    Log,
}

impl ListedTransfer {
    /// The progress for a person: `3.0 MiB of about 12 MiB (25 %)`.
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

/// A group whose replicas are not yet where its plan wants them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct ListedMove {
    /// Its name.
    pub partition: GroupLabel,
    /// The version of its plan.
    pub version: u64,
    /// The last version that it has reached.
    pub settled: u64,
    /// The nodes that lose a seat. `None`: no leader has answered.
    pub from: Option<Vec<MovedSeat>>,
    /// The nodes that get one.
    pub to: Option<Vec<MovedSeat>>,
    /// When the asked node first saw the move, in RFC 3339.
    pub since: Option<String>,
}

/// A node that gets or loses a seat in a group.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct MovedSeat {
    /// The id of the node.
    pub id: String,
    /// Its name.
    pub name: String,
    /// `voter` or `learner`.
    pub seat: String,
}

/// What a node still has while it is drained, leaves, or is removed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct DepartureAnswer {
    /// The work has ended. Otherwise it goes on, and the status is 202.
    pub done: bool,
    /// Of how many groups the node has a replica.
    pub held: usize,
    /// How many of them it leads.
    pub led: usize,
    /// How many plans of groups still name it.
    pub placed: usize,
    /// The cluster does not know the node any more.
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
    /// The recovery has begun, and the status is 202. Otherwise nothing has changed.
    pub begun: bool,
    /// The recovery generation.
    pub generation: u64,
    /// The nodes that are given up.
    pub lost: Vec<RecoveryNode>,
    /// The nodes that remain.
    pub left: Vec<RecoveryNode>,
    /// The groups that go on from one copy, which may lack the latest writes.
    pub alone: Vec<SurvivingCopy>,
    /// The partitions of which no copy remains.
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
    /// Unique in the cluster.
    pub id: String,
    /// `None`: the asked node has no record of it.
    pub name: Option<String>,
    /// `host:port` for other nodes.
    pub address: Option<String>,
}

/// The copy from which a group goes on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct SurvivingCopy {
    /// The group.
    pub partition: GroupLabel,
    /// The node that has the copy.
    pub node: RecoveryNode,
}

/// Names the new keys of the links between nodes. It does not contain them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct KeysAnswer {
    /// Rises with each change.
    pub version: u64,
}

/// One page of the names that apps own.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct NamesAnswer {
    /// By namespace, kind and name.
    pub names: Vec<NameOwnership>,
    /// The `after` of the next page. `None`: this is the last one.
    pub next: Option<String>,
    /// The cluster has `--name-owners`.
    pub enforced: bool,
}

/// A name with its owners.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct NameOwnership {
    /// Of the name and of its apps.
    pub namespace: String,
    /// `actor-type`, `consumer-group` or `service`.
    pub kind: String,
    /// As apps write it.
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
    /// In clear text.
    pub password: String,
}

/// One page of the registry's services.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct ServicesAnswer {
    /// One row for each version.
    pub services: Vec<RegisteredService>,
    /// The `after` of the next page.
    pub next: Option<String>,
}

/// Names one version of a service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct ServiceLabel {
    /// With `project`, the tenant.
    pub domain: String,
    /// A part of the domain.
    pub project: String,
    /// Empty: the service has none.
    pub environment: String,
    /// `appId` in the API of ServiceComb.
    pub application: String,
    /// Never the alias.
    pub name: String,
    /// Numbers with dots between them.
    pub version: String,
    /// Unique within the tenant.
    pub service_id: String,
}

/// One version of a service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct RegisteredService {
    /// Names the service.
    #[serde(flatten)]
    pub service: ServiceLabel,
    /// Instances with any status.
    pub instances: usize,
    /// Instances with status `UP`.
    pub up: usize,
    /// `SDK`, `SIDECAR`, `PLATFORM`, `UNKNOWN`, or empty.
    pub registered_by: String,
    /// The UUID by which the catalogue knows the application.
    pub catalogue_app_id: String,
}

/// One page of instances.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct InstancesAnswer {
    /// By service and id.
    pub instances: Vec<ServiceInstanceRow>,
    /// The `after` of the next page.
    pub next: Option<String>,
}

/// An instance of a service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct ServiceInstanceRow {
    /// Names the service.
    #[serde(flatten)]
    pub service: ServiceLabel,
    /// Unique within the service.
    pub instance_id: String,
    /// The host name that the instance has given.
    pub host: String,
    /// `UP`, `DOWN`, `STARTING`, `TESTING` or `OUTOFSERVICE`.
    pub status: String,
    /// Where clients reach it.
    pub endpoints: Vec<String>,
}

/// One page of contracts, without their texts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct SchemasAnswer {
    /// By service and id.
    pub schemas: Vec<ServiceSchemaRow>,
    /// The `after` of the next page. `None`: this is the last one.
    pub next: Option<String>,
}

/// A contract of a service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct ServiceSchemaRow {
    /// Names the service.
    #[serde(flatten)]
    pub service: ServiceLabel,
    /// Its id, which is unique within the service.
    pub schema: String,
    /// Bytes of its text. `None`: the service has announced the contract, and has not sent it.
    pub size: Option<usize>,
    /// The checksum that the client has sent, or empty.
    pub summary: String,
}

/// The methods that the catalogue derives from one page of contracts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct MethodsAnswer {
    /// By service and contract.
    pub methods: Vec<CatalogueMethodRow>,
    /// The `after` of the next page.
    pub next: Option<String>,
}

/// A method of a service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct CatalogueMethodRow {
    /// The id of the service.
    pub service_id: String,
    /// The id of the contract.
    pub schema: String,
    /// The name of the method.
    pub name: String,
    /// Its description, or empty.
    pub detail: String,
    /// HTTP methods. Empty for Dubbo.
    pub verbs: Vec<String>,
    /// HTTP paths. Empty for Dubbo.
    pub paths: Vec<String>,
    /// Each as `name: type`.
    pub parameters: Vec<String>,
    /// The type of the result.
    pub returns: String,
}

/// What the ingress of the asked node serves.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct ProxiesAnswer {
    /// `None`: the node has no port for the ingress.
    pub port: Option<u16>,
    /// The environment that the node serves.
    pub environment: String,
    /// The deployed bundles.
    pub proxies: Vec<DeployedProxyRow>,
}

/// A deployed bundle.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct DeployedProxyRow {
    /// The name of the bundle.
    pub name: String,
    /// `proxy` or `sharedflow`.
    pub kind: String,
    /// The revision that is deployed.
    pub revision: u32,
    /// The environment to which it is deployed.
    pub environment: String,
    /// The base paths of its endpoints.
    pub paths: Vec<String>,
    /// Why it is not served.
    pub error: Option<String>,
}

/// One request to a proxy, step by step.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct ProxyTraceAnswer {
    /// The name of the proxy that has answered.
    pub proxy: String,
    /// Its revision at that time.
    pub revision: u32,
    /// The verb and the path.
    pub request: String,
    /// That of the response to the client.
    pub status: u16,
    /// Milliseconds.
    pub took: u64,
    /// In the order in which they ended.
    pub steps: Vec<ProxyTraceStep>,
}

/// What one step of a flow has done.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct ProxyTraceStep {
    /// The name of the flow.
    pub flow: String,
    /// The name of the policy.
    pub step: String,
    /// Its condition is false, or it is disabled.
    pub skipped: bool,
    /// Milliseconds since the request came.
    pub begun: i64,
    /// Milliseconds.
    pub took: i64,
    /// Why it has failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fault: Option<String>,
    /// The variables that it has read.
    pub read: Vec<ProxyTraceVariable>,
    /// The variables that it has set or removed.
    pub written: Vec<ProxyTraceVariable>,
}

/// A variable of a flow. The values of secrets are hidden.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct ProxyTraceVariable {
    /// Such as `request.header.accept`.
    pub name: String,
    /// `None`: it has no value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
}
