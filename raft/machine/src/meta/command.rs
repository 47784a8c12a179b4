//! The commands in the meta log, and the responses to them.

use std::borrow::Cow;

use callboard_types::{ClusterId, GroupId, NodeId, PartitionId, ProofId, ReplicaId, Timestamp};

use super::state::{ClusterSecret, ClusterSettings, EnrolmentToken, NodeRecord, ReplicaPlacement};

/// One entry of the meta log. All but `Bootstrap` are rejected before the cluster exists.
#[derive(Debug, Clone, PartialEq)]
pub enum MetaCommand {
    /// Forms the cluster; its partitions have no replicas yet. Rejected when the cluster exists.
    Bootstrap {
        /// The id that the cluster has from here on.
        cluster: ClusterId,
        /// The initial settings. Only the numbers of replicas and partitions can be changed later.
        settings: ClusterSettings,
        /// Wall clock of the proposer.
        now: Timestamp,
    },
    /// Adds or updates a node. If the record is from before the node's last start, only the role,
    /// `leaving` and the identity of a gateway are taken from it.
    PutNode {
        /// The node that the record is about.
        node: NodeId,
        /// The record that replaces the stored one.
        record: NodeRecord,
    },
    /// Adds or updates a node that has just started without an explicit role. Unlike with
    /// `PutNode`, the stored role stays, because the node's own copy of it may be older.
    StartNode {
        /// The node that the record is about.
        node: NodeId,
        /// The record that replaces the stored one.
        record: NodeRecord,
    },
    /// Removes a node. Rejected while the node holds a replica. Removing a node that does not exist
    /// is not an error.
    RemoveNode {
        /// The node to forget.
        node: NodeId,
    },
    /// Commits which nodes hold a partition; `version` must be the stored one plus one (0 = none
    /// stored).
    ///
    /// A placement that the stored record does not have is a new replica: its id must be
    /// [`MetaState::next_replica`](super::MetaState::next_replica) or above, and its node a storage
    /// node.
    Place {
        /// A partition of actors, or the registry's.
        partition: PartitionId,
        /// The version that the row gets.
        version: u64,
        /// The whole row. The first voter is the preferred leader.
        replicas: Vec<ReplicaPlacement>,
    },
    /// Registers actor types. The first registration of a type sets the app id that state keys
    /// show. Repeats are not errors.
    RegisterTypes {
        /// The namespace of the app and of its types.
        namespace: String,
        /// The app that hosts the types.
        app_id: String,
        /// The names of the types. If one is not valid, none is registered.
        types: Vec<String>,
    },
    /// Records that the partition's group has been initialised. No node initialises it again after
    /// that, since a second initialisation could elect a leader that lacks the log of the first.
    /// Repeats are not errors.
    GroupInitialized {
        /// The partition whose group has its first membership.
        partition: PartitionId,
    },
    /// [`MetaCommand::Place`] for the meta group itself. Its first row may name
    /// [`FIRST_META_REPLICA`], which formed the group before any id could be given out.
    PlaceMeta {
        /// The stored version plus one.
        version: u64,
        /// The whole row. The first voter is the preferred leader.
        replicas: Vec<ReplicaPlacement>,
    },
    /// Records that the group has the members that `version` of its row names. Repeats and older
    /// versions are not errors.
    Settled {
        /// The group whose leader reports this.
        group: GroupId,
        /// The settled version, at most the present version of the row.
        version: u64,
    },
    /// Changes how many replicas each partition should have. The planner then changes the rows. A
    /// repeat is not an error.
    SetReplicas {
        /// The number of replicas: odd, and at most [`MAX_REPLICAS`](crate::limits::MAX_REPLICAS).
        replicas: u32,
    },
    /// Raises the number of partitions that the cluster should have. The planner then splits them.
    /// A repeat or a lower number changes nothing.
    SetPartitions {
        /// The target: the initial number of partitions, doubled any number of times.
        partitions: u32,
    },
    /// Asks the owner of a partition to split it. Rejected unless the partition is the next to
    /// split, and is settled.
    BeginSplit {
        /// The parent.
        partition: PartitionId,
        /// The version of its row plus one. Raising the version rejects any move that was planned
        /// from the older row.
        version: u64,
    },
    /// Completes a split. It is sent once the child of the running split has an owner. The child
    /// gets a row like its parent's. Repeats are not errors.
    FinishSplit {
        /// The new partition.
        child: PartitionId,
    },
    /// Raises the recovery generation, after the cluster has continued without its majority.
    /// Repeats are not errors; a lower one is rejected.
    RaiseGeneration {
        /// The generation that the cluster continues with.
        generation: u64,
    },
    /// Replaces the current keys, which become the previous ones; `version` must be the stored one
    /// plus one (0 = none stored). A repeat is not an error.
    SetKeys {
        /// The version that the keys get.
        version: u64,
        /// The secret for certificates and gossip from here on.
        current: ClusterSecret,
        /// The join token: see [`ClusterSecrets::token`](super::ClusterSecrets::token).
        token: Option<ClusterSecret>,
    },
    /// Switches the cluster to this protocol. Rejected while a registered node lacks it.
    /// Repeats and older protocols are not errors.
    FinishUpgrade {
        /// The new protocol, for example [`LATEST_PROTOCOL`](super::LATEST_PROTOCOL).
        protocol: u32,
    },
    /// Adds an enrolment token, and removes those that have expired. A repeat is not an error.
    AddEnrolmentToken {
        /// The id of the token.
        proof: ProofId,
        /// What the token proves.
        token: EnrolmentToken,
        /// Wall clock of the proposer.
        now: Timestamp,
    },
    /// Revokes proofs: their gateways get no link and no certificate any more. Repeats are not
    /// errors.
    ///
    /// The gateways stay registered, so that a new owner still waits for their leases.
    Revoke {
        /// The ids of pods and tokens.
        proofs: Vec<ProofId>,
        /// Wall clock of the proposer.
        now: Timestamp,
    },
}

/// The replica that forms the meta group.
pub const FIRST_META_REPLICA: ReplicaId = ReplicaId(1);

/// The response to a proposal after its entry has been applied.
#[derive(Debug, Clone, PartialEq)]
pub enum MetaResponse {
    /// The command took effect, or was a repeat that changes nothing.
    Done,
    /// The content is not valid. Nothing was written.
    Rejected(MetaRejection),
}

/// Why a command of the meta log changed nothing. Every replica gives the same response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MetaRejection {
    /// A second `Bootstrap`.
    #[error("the cluster exists already")]
    AlreadyBootstrapped,
    /// Any other command before `Bootstrap`.
    #[error("the cluster is not formed yet")]
    NotBootstrapped,
    /// A setting is out of its range. The text says which one.
    #[error("invalid setting: {0}")]
    InvalidSetting(String),
    /// The placement table has no row for this partition.
    #[error("unknown partition {0}")]
    UnknownPartition(PartitionId),
    /// A placement names a node that is not registered.
    #[error("unknown node {0}")]
    UnknownNode(NodeId),
    /// A placement was proposed from an older table.
    #[error("table version {given} does not follow {stored}")]
    StaleTable {
        /// The version in the command.
        given: u64,
        /// The version of the row.
        stored: u64,
    },
    /// A placement has no replicas, or too many.
    #[error("a group is placed on 1 to {max} replicas, not on {given}")]
    ReplicaCount {
        /// The number of replicas in the placement.
        given: usize,
        /// The maximum number of replicas, including those that move.
        max: usize,
    },
    /// A placement has only learners.
    #[error("a group needs a voter")]
    NoVoter,
    /// A placement names this node twice.
    #[error("node {0} would get two replicas of one group")]
    NodeTwice(NodeId),
    /// A placement gives a further replica to a gateway.
    #[error("node {0} is a gateway: it holds no replicas")]
    NotStorage(NodeId),
    /// The command was proposed from an older state: the id may have been given out since.
    #[error("replica id {given} was used already: the next one is {next}")]
    ReplicaNotFresh {
        /// The id of the added replica.
        given: ReplicaId,
        /// The lowest id that was never used.
        next: u64,
    },
    /// A node cannot be removed while the table gives it a replica.
    #[error("node {node} still holds a replica of {group}")]
    NodeInUse {
        /// The node to remove.
        node: NodeId,
        /// One of the groups that it holds.
        group: GroupId,
    },
    /// The node cannot leave: it holds replicas that no other node could take.
    #[error("node {0} is the last storage node, so no other node can take its data")]
    LastStorage(NodeId),
    /// `Settled` names a version that the row has not reached.
    #[error("{group} cannot have settled at version {given}: its row has version {stored}")]
    NotPlaced {
        /// The group that reported it.
        group: GroupId,
        /// The version in the command.
        given: u64,
        /// The version of the row.
        stored: u64,
    },
    /// `RaiseGeneration` would lower the generation.
    #[error("the recovery generation is {stored} and cannot fall to {given}")]
    GenerationFalls {
        /// The generation in the command.
        given: u64,
        /// The generation of the cluster.
        stored: u64,
    },
    /// The keys were changed meanwhile.
    #[error("keys of version {given} do not follow those of version {stored}")]
    StaleKeys {
        /// The version in the command.
        given: u64,
        /// The version of the stored keys; 0: there are none.
        stored: u64,
    },
    /// The node lacks the protocol that the cluster uses, or is to use.
    #[error("node {0} runs a version of Callboard that is too old: see `callboard help upgrades`")]
    OlderNode(NodeId),
    /// The cluster has as many records of a kind as it may have.
    #[error("too many {what}: the limit is {limit}")]
    TooMany {
        /// The kind, such as "nodes".
        what: Cow<'static, str>,
        /// The limit, from [`limits`](crate::limits).
        limit: usize,
    },
    /// A name is too short or too long.
    #[error("{what} is empty or longer than {limit} bytes")]
    InvalidName {
        /// What it names, in words for the user.
        what: Cow<'static, str>,
        /// The maximum length of the name, in bytes.
        limit: usize,
    },
}
