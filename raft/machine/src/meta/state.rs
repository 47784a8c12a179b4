//! What the whole cluster agrees on: settings, nodes, placement table, actor types and secrets. The
//! meta group replicates it, and every node holds it in memory.

use std::collections::BTreeMap;

use callboard_types::{
    ClusterId, GatewayIdentity, GatewayRole, GroupId, NodeId, PartitionId, ProofId, ReplicaId,
    Timestamp,
};

/// Cluster-wide settings. All but `target_partitions` and `replicas` are fixed at bootstrap.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterSettings {
    /// The name from `--cluster`.
    pub name: String,
    /// The number of partitions at bootstrap: 1 to 128.
    pub partitions: u32,
    /// The number of partitions to reach by splitting. It only rises, and is 0 until it is first
    /// raised.
    pub target_partitions: u32,
    /// Whether the cluster raises `target_partitions` by itself, when it gets more nodes or data.
    pub auto_split: bool,
    /// The replication factor: the desired number of replicas per partition. Always odd.
    pub replicas: u32,
    /// Version of the key-to-partition hash and of the ring algorithm.
    pub hash_version: u32,
    /// Version of the ring positions. All nodes must use the same version to place partitions.
    pub ring_version: u32,
    /// A host session lapses after this long without a response from the owner, in milliseconds.
    pub host_lease_ms: u64,
    /// How far a node's wall clock may be from the voters' median, in milliseconds.
    pub max_clock_offset_ms: u64,
    /// Whether a node removes its data directory when it stops, including all acknowledged writes.
    pub ephemeral: bool,
}

/// The record of a registered node, whether or not it is up.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeRecord {
    /// The name shown to operators. Decisions use the node id.
    pub name: String,
    /// Whether it may get replicas.
    pub role: StoredRole,
    /// The failure zone, or empty if unknown. Nodes in the same zone may fail together.
    pub zone: String,
    /// A number that rises with every start of the node.
    pub node_start: u64,
    /// The address of its peer port that it reported last. Only a hint; empty if it has reported
    /// none.
    pub address: String,
    /// Whether the node is moving all its replicas to other nodes. Cleared when the node restarts.
    pub leaving: bool,
    /// The node's share of the replicas, compared with other nodes; at least 1.
    pub weight: u32,
    /// The latest protocol that the node spoke at its last start.
    pub protocol: u32,
    /// The cluster's operator secret as the node knew it, or a newer one. Set if the node requires
    /// a token from operators.
    pub operator_secret: Option<OperatorSecret>,
    /// Whether the node runs with `--name-owners`.
    pub wants_name_owners: bool,
    /// Whether the user has given the node the role of a storage node.
    pub is_storage_by_choice: bool,
    /// The identity of an enrolled gateway, from its certificate. `None` for a full member.
    pub gateway: Option<GatewayIdentity>,
}

/// A token with which the gateways of one app enrol.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EnrolmentToken {
    /// The role that the gateways get.
    pub role: GatewayRole,
    /// The namespace of the app.
    pub namespace: String,
    /// The app for which the gateways speak.
    pub app_id: String,
    /// The SHA-256 of the token's secret, which the cluster does not store.
    pub hash: [u8; 32],
    /// From this time on, no gateway gets a certificate with it.
    pub expires_at: Timestamp,
}

/// Whether a node may hold replicas, as the meta group has committed it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoredRole {
    /// The node may get replicas.
    Storage,
    /// The node gets no further replicas. It keeps its existing ones until they have moved.
    Gateway,
}

/// One replica of a group: the node that holds it, and an id that is never used again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicaPlacement {
    /// A registered node.
    pub node: NodeId,
    /// The id under which the replica votes.
    pub replica: ReplicaId,
    /// Whether the replica follows the log without a vote.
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
    /// The version of this row, or 0 if the group was never placed.
    pub version: u64,
    /// The desired replicas, at most one per node. The first voter is the preferred leader.
    pub replicas: Vec<ReplicaPlacement>,
    /// Whether the group has its first membership, and must never be initialised again.
    pub initialized: bool,
    /// The last version that the group's own membership has reached. It is below `version` while
    /// the group is still changing.
    pub settled: u64,
    /// Replicas that were removed from the row since the group last matched it. The group may still
    /// need them, so if one of their nodes is placed again, it is placed with the replica that it
    /// has.
    pub former: Vec<ReplicaPlacement>,
    /// Whether the partition is about to split, or has split and its child has no row yet. It does
    /// not move meanwhile.
    pub is_splitting: bool,
}

impl PartitionRecord {
    /// Whether the group's membership matches the row.
    pub fn is_settled(&self) -> bool {
        self.settled >= self.version
    }

    /// Whether the group is not forming, moving or splitting. Only then may a split begin.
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
    /// group has only those of the row, even if `former` names a node that was meant to form the
    /// group but did not.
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
    /// The version of these secrets. It starts at 1 and rises by one with each change.
    pub version: u64,
    /// The secret with which nodes issue their certificates and encrypt their gossip.
    pub current: ClusterSecret,
    /// The secret before the current one. Nodes still accept certificates and gossip that were made
    /// with it.
    pub previous: Option<ClusterSecret>,
    /// The join token for a node that has neither secret. Absent if the certificates come from
    /// outside the cluster.
    pub token: Option<ClusterSecret>,
}

/// The secret from which nodes derive the tokens of operators. Only a secret of a higher version
/// replaces it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OperatorSecret {
    /// The version of the secret.
    ///
    /// A node that knows no secret offers one with version 0, because the cluster may already have
    /// a secret that the node has not received yet. After a rotation, the version is the time in
    /// microseconds since 1970, and always above the previous version.
    pub version: u64,
    /// The secret itself. It is never sent to a client.
    pub secret: ClusterSecret,
}

/// Random bytes that only the nodes of the cluster know. `Debug` does not print them.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct ClusterSecret(pub [u8; 32]);

impl std::fmt::Debug for ClusterSecret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Secret(..)")
    }
}

/// The whole meta state: small, held in memory on every node, and persisted row by row.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct MetaState {
    /// The cluster's id. Set at bootstrap, together with `settings` and a record of every
    /// partition.
    pub cluster: Option<ClusterId>,
    /// The cluster-wide settings, or `None` until bootstrap.
    pub settings: Option<ClusterSettings>,
    /// All registered nodes, whether or not they are up.
    pub nodes: BTreeMap<NodeId, NodeRecord>,
    /// The placement table, without the row of the meta group.
    pub partitions: BTreeMap<PartitionId, PartitionRecord>,
    /// The row of the meta group itself.
    pub meta: PartitionRecord,
    /// The id of the app that first registered each actor type, by namespace and type.
    pub types: BTreeMap<(String, String), String>,
    /// The next replica id to allocate. Neither it nor any higher id has been used. Ids start at 1.
    pub next_replica: u64,
    /// The recovery generation. It is raised when a cluster continues without the quorum that it
    /// lost. A node that has seen a higher one refuses messages with a lower one.
    pub recovery_generation: u64,
    /// The protocol that the cluster uses. No registered node has an older one. It is 0 during
    /// bootstrap.
    pub protocol: u32,
    /// The cluster's secrets, or `None` in a cluster without encryption.
    pub keys: Option<ClusterSecrets>,
    /// The first [`NodeRecord::operator_secret`] of the highest version. Storing it here keeps an
    /// old secret from coming back when the node that replaced it leaves.
    pub operator_secret: Option<OperatorSecret>,
    /// The enrolment tokens that are not revoked. Some may have expired.
    pub enrolment_tokens: BTreeMap<ProofId, EnrolmentToken>,
    /// The revoked proofs, each with the time of its revocation.
    pub revoked: BTreeMap<ProofId, Timestamp>,
}

impl MetaState {
    /// Whether operators need a token. If any registered node requires one, all nodes do.
    pub fn wants_operator_token(&self) -> bool {
        self.nodes
            .values()
            .any(|record| record.operator_secret.is_some())
    }

    /// Whether `--name-owners` is in force (see `deploy/docs/operate/owners.md`). If any registered node
    /// enables this, it applies on all nodes.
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
