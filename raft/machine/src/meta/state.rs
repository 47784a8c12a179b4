//! The meta state, which every node holds in memory.

use std::collections::BTreeMap;

use callboard_types::{ClusterId, GroupId, NodeId, PartitionId, ReplicaId};

/// Cluster-wide settings. All but `target_partitions` and `replicas` are fixed at bootstrap.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterSettings {
    /// The name from `--cluster`.
    pub name: String,
    /// The partitions that the cluster began with: 1 to 128.
    pub partitions: u32,
    /// The partitions split until there are so many. It only rises. 0 until it does.
    pub target_partitions: u32,
    /// Whether the cluster raises `target_partitions` by itself, when it gets more nodes or data.
    pub auto_split: bool,
    /// RF: replicas wanted per partition; odd.
    pub replicas: u32,
    /// Version of the key-to-partition hash and of the ring algorithm.
    pub hash_version: u32,
    /// Version of the positions on the ring. All nodes must place partitions by the same ones.
    pub ring_version: u32,
    /// A host session lapses after this long without a response from the owner, in milliseconds.
    pub host_lease_ms: u64,
    /// How far a node's wall clock may be from the voters' median, in milliseconds.
    pub max_clock_offset_ms: u64,
    /// A node removes its data directory when it stops, with all acknowledged writes in it.
    pub ephemeral: bool,
}

/// What the cluster knows of a registered node, whether or not it is up.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeRecord {
    /// For operators. Decisions use the id.
    pub name: String,
    /// Whether it may get replicas.
    pub role: StoredRole,
    /// Nodes of one zone may fail together. Empty: not known.
    pub zone: String,
    /// Rises with every start of the node.
    pub node_start: u64,
    /// The address of its peer port that it reported last. Only a hint; empty if it has reported
    /// none.
    pub address: String,
    /// The node gives all its replicas to other nodes. A restart of the node ends this.
    pub leaving: bool,
    /// Its share of the replicas, compared with other nodes; at least 1.
    pub weight: u32,
    /// The latest protocol that the node spoke at its last start.
    pub protocol: u32,
    /// Set if the node wants operators to show a token: the cluster's secret as the node knew it,
    /// or a newer one.
    pub operator_secret: Option<OperatorSecret>,
    /// The node has `--name-owners`.
    pub wants_name_owners: bool,
}

/// Whether a node may hold replicas, as the meta group has committed it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoredRole {
    /// It may get replicas.
    Storage,
    /// It gets no further replica. It keeps those that it has until they have moved.
    Gateway,
}

/// One replica of a group: the node that holds it, and an id that is never used again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicaPlacement {
    /// A registered node.
    pub node: NodeId,
    /// The id under which the replica votes.
    pub replica: ReplicaId,
    /// It follows the log and has no vote.
    pub learner: bool,
}

impl ReplicaPlacement {
    /// Whether it is the same replica, with or without a vote.
    pub(crate) fn is_same_replica(&self, other: &ReplicaPlacement) -> bool {
        (self.node, self.replica) == (other.node, other.replica)
    }
}

/// A group's row of the placement table: where its replicas should be, and which version its
/// membership has reached.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PartitionRecord {
    /// The version of this row; 0: never placed.
    pub version: u64,
    /// At most one per node. The first voter is the preferred leader.
    pub replicas: Vec<ReplicaPlacement>,
    /// The group has its first membership, and must never be initialised again.
    pub initialized: bool,
    /// The last version that the group's own membership has reached. Below `version`: the group is
    /// still changing.
    pub settled: u64,
    /// Replicas that were removed from the row since the group last matched it. The group may still
    /// need them, so if one of their nodes is placed again, it is placed with the replica that it
    /// has.
    pub former: Vec<ReplicaPlacement>,
    /// The partition is to split, or has split and its child has no row yet. It does not move
    /// meanwhile.
    pub is_splitting: bool,
}

impl PartitionRecord {
    /// Whether the group's membership is that of the row.
    pub fn is_settled(&self) -> bool {
        self.settled >= self.version
    }

    /// Whether the group neither forms, moves nor splits. Only then may a split begin.
    pub fn is_stable(&self) -> bool {
        self.initialized && self.is_settled() && !self.is_splitting
    }

    /// The replicas that should vote, the preferred leader first.
    pub fn voters(&self) -> impl Iterator<Item = &ReplicaPlacement> {
        self.replicas.iter().filter(|placement| !placement.learner)
    }

    /// The replicas that should follow the log without a vote.
    pub fn learners(&self) -> impl Iterator<Item = &ReplicaPlacement> {
        self.replicas.iter().filter(|placement| placement.learner)
    }

    /// The replica that `node` holds.
    pub fn replica_on(&self, node: NodeId) -> Option<&ReplicaPlacement> {
        self.replicas
            .iter()
            .find(|placement| placement.node == node)
    }

    /// The replicas that the group may have, whether or not the row still names them. A settled
    /// group has only those of the row, even if `former` names a node that was to form it and has
    /// not.
    pub fn possible_replicas(&self) -> impl Iterator<Item = &ReplicaPlacement> {
        self.replicas
            .iter()
            .chain(self.former.iter().filter(|_| !self.is_settled()))
    }

    /// The replica that the group may have on `node`.
    pub fn possible_replica_on(&self, node: NodeId) -> Option<&ReplicaPlacement> {
        self.possible_replicas()
            .find(|placement| placement.node == node)
    }
}

/// The secrets by which the nodes of a cluster recognise each other. A cluster without encryption
/// has none.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterSecrets {
    /// Rises by one with each change; the first is 1.
    pub version: u64,
    /// Nodes issue their certificates and encrypt their gossip with it.
    pub current: ClusterSecret,
    /// The secret before the current one. Nodes still accept certificates and gossip that were made
    /// with it.
    pub previous: Option<ClusterSecret>,
    /// Lets a node join that has neither secret. Absent if the certificates come from outside the
    /// cluster.
    pub token: Option<ClusterSecret>,
}

/// The secret from which nodes derive the tokens of operators. Only a secret of a higher version
/// replaces it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OperatorSecret {
    /// 0 for the secret that a node offers because it knows none: it may only not know the
    /// cluster's yet. After a rotation: the time in microseconds since 1970, but more than the
    /// version before.
    pub version: u64,
    /// It is never sent to a client.
    pub secret: ClusterSecret,
}

/// Random bytes that only the nodes of the cluster know. Never shown.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct ClusterSecret(pub [u8; 32]);

impl std::fmt::Debug for ClusterSecret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Secret(..)")
    }
}

/// The whole meta state: small, held in memory on every node, and persisted row by row by the
/// shell.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct MetaState {
    /// Set at bootstrap, together with `settings` and a record of every partition.
    pub cluster: Option<ClusterId>,
    /// `None` until bootstrap.
    pub settings: Option<ClusterSettings>,
    /// All registered nodes, whether or not they are up.
    pub nodes: BTreeMap<NodeId, NodeRecord>,
    /// The placement table, without the row of the meta group.
    pub partitions: BTreeMap<PartitionId, PartitionRecord>,
    /// The row of the meta group itself.
    pub meta: PartitionRecord,
    /// (namespace, actor type) -> app id that registered it first.
    pub types: BTreeMap<(String, String), String>,
    /// Higher than every replica id given out so far; the first one is 1. Ids from here on were
    /// never used.
    pub next_replica: u64,
    /// The recovery generation. It is raised when a cluster continues without the quorum that it
    /// lost. A node that has seen a higher one refuses messages with a lower one.
    pub recovery_generation: u64,
    /// The protocol that the cluster uses. No registered node has an older one. 0: the cluster is
    /// being made.
    pub protocol: u32,
    /// `None` in a cluster without encryption.
    pub keys: Option<ClusterSecrets>,
    /// The first [`NodeRecord::operator_secret`] of the highest version. So an old secret does not
    /// come back when the node that has replaced it leaves.
    pub operator_secret: Option<OperatorSecret>,
}

impl MetaState {
    /// Whether operators need a token. They do on all nodes as long as one registered node wants
    /// that.
    pub fn wants_operator_token(&self) -> bool {
        self.nodes
            .values()
            .any(|record| record.operator_secret.is_some())
    }

    /// Whether names have owners. They do on all nodes as long as one registered node wants that.
    pub fn has_name_owners(&self) -> bool {
        self.nodes.values().any(|record| record.wants_name_owners)
    }

    /// Every row of the placement table, beginning with that of the meta group.
    pub fn placement_rows(&self) -> impl Iterator<Item = (GroupId, &PartitionRecord)> {
        let partitions = self
            .partitions
            .iter()
            .map(|(partition, record)| (GroupId::Partition(*partition), record));
        std::iter::once((GroupId::Meta, &self.meta)).chain(partitions)
    }
}
