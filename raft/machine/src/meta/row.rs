//! The meta state as rows, so that the Raft layer stores only what a command has changed.
//!
//! For each key that a command returns, that layer writes the row that [`MetaState::row`] gives, or
//! deletes the row if there is none. [`MetaState::load`] builds the state from all rows, at start
//! and after a snapshot; [`MetaState::rows`] gives the rows of a snapshot.
//!
//! # Invariants
//!
//! - `MetaState::load(state.rows()) == state` for every state that `apply` can produce.
//! - After each command, the written rows give exactly the state in memory.

use callboard_types::{ClusterId, NodeId, PartitionId, ProofId, Timestamp};

use super::state::{
    ClusterSecrets, ClusterSettings, EnrolmentToken, MetaState, NodeRecord, OperatorSecret,
    PartitionRecord,
};

/// The key of a row.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum MetaKey {
    /// The values that a cluster has only once. Absent until bootstrap.
    Cluster,
    /// The record of a registered node.
    Node(NodeId),
    /// A partition's row of the placement table.
    Partition(PartitionId),
    /// The registration of an actor type.
    Type {
        /// The namespace of the type.
        namespace: String,
        /// The type's name within the namespace.
        actor_type: String,
    },
    /// The meta group's own row of the placement table: absent until it is placed.
    Meta,
    /// The cluster's secrets. Absent in a cluster without encryption.
    Keys,
    /// The protocol that the cluster uses.
    Protocol,
    /// An enrolment token.
    EnrolmentToken(ProofId),
    /// A revoked proof.
    Revoked(ProofId),
}

/// A row: its key and its value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MetaRow {
    /// The values that a cluster has only once.
    Cluster {
        /// The id from `Bootstrap`.
        cluster: ClusterId,
        /// The settings from `Bootstrap`.
        settings: ClusterSettings,
        /// The value of [`MetaState::next_replica`].
        next_replica: u64,
        /// The value of [`MetaState::recovery_generation`].
        generation: u64,
        /// The value of [`MetaState::operator_secret`].
        operator_secret: Option<OperatorSecret>,
    },
    /// A registered node.
    Node(NodeId, NodeRecord),
    /// A partition's row of the placement table.
    Partition(PartitionId, PartitionRecord),
    /// The registration of an actor type.
    Type {
        /// The namespace of the type.
        namespace: String,
        /// The type's name within the namespace.
        actor_type: String,
        /// The app that registered it first.
        app_id: String,
    },
    /// The meta group's own row of the placement table.
    Meta(PartitionRecord),
    /// The secrets of a cluster with encryption.
    Keys(ClusterSecrets),
    /// The value of [`MetaState::protocol`].
    Protocol(u32),
    /// An enrolment token.
    EnrolmentToken(ProofId, EnrolmentToken),
    /// A revoked proof, and the time of its revocation.
    Revoked(ProofId, Timestamp),
}

impl MetaRow {
    /// The key under which [`MetaState::row`] returns this row.
    pub fn key(&self) -> MetaKey {
        match self {
            MetaRow::Cluster { .. } => MetaKey::Cluster,
            MetaRow::Node(node, _) => MetaKey::Node(*node),
            MetaRow::Partition(partition, _) => MetaKey::Partition(*partition),
            MetaRow::Type {
                namespace,
                actor_type,
                app_id: _,
            } => MetaKey::Type {
                namespace: namespace.clone(),
                actor_type: actor_type.clone(),
            },
            MetaRow::Meta(_) => MetaKey::Meta,
            MetaRow::Keys(_) => MetaKey::Keys,
            MetaRow::Protocol(_) => MetaKey::Protocol,
            MetaRow::EnrolmentToken(proof, _) => MetaKey::EnrolmentToken(*proof),
            MetaRow::Revoked(proof, _) => MetaKey::Revoked(*proof),
        }
    }
}

impl MetaState {
    /// Builds the state from these rows. Their order does not matter.
    pub fn load(rows: impl IntoIterator<Item = MetaRow>) -> Self {
        let mut state = Self::default();
        for row in rows {
            match row {
                MetaRow::Cluster {
                    cluster,
                    settings,
                    next_replica,
                    generation,
                    operator_secret,
                } => {
                    state.operator_secret = operator_secret;
                    state.cluster = Some(cluster);
                    state.settings = Some(settings);
                    state.next_replica = next_replica;
                    state.recovery_generation = generation;
                }
                MetaRow::Node(node, record) => {
                    state.nodes.insert(node, record);
                }
                MetaRow::Partition(partition, record) => {
                    state.partitions.insert(partition, record);
                }
                MetaRow::Type {
                    namespace,
                    actor_type,
                    app_id,
                } => {
                    state.types.insert((namespace, actor_type), app_id);
                }
                MetaRow::Meta(record) => state.meta = record,
                MetaRow::Keys(keys) => state.keys = Some(keys),
                MetaRow::Protocol(protocol) => state.protocol = protocol,
                MetaRow::EnrolmentToken(proof, token) => {
                    state.enrolment_tokens.insert(proof, token);
                }
                MetaRow::Revoked(proof, at) => {
                    state.revoked.insert(proof, at);
                }
            }
        }

        state
    }

    /// Returns the row under `key`, if there is one.
    pub fn row(&self, key: &MetaKey) -> Option<MetaRow> {
        match key {
            MetaKey::Cluster => {
                let cluster = self.cluster?;
                let settings = self.settings.clone()?;
                Some(MetaRow::Cluster {
                    cluster,
                    settings,
                    next_replica: self.next_replica,
                    generation: self.recovery_generation,
                    operator_secret: self.operator_secret,
                })
            }
            MetaKey::Node(node) => self
                .nodes
                .get(node)
                .map(|record| MetaRow::Node(*node, record.clone())),
            MetaKey::Partition(partition) => self
                .partitions
                .get(partition)
                .map(|record| MetaRow::Partition(*partition, record.clone())),
            MetaKey::Type {
                namespace,
                actor_type,
            } => {
                let key = (namespace.clone(), actor_type.clone());
                self.types.get(&key).map(|app_id| MetaRow::Type {
                    namespace: namespace.clone(),
                    actor_type: actor_type.clone(),
                    app_id: app_id.clone(),
                })
            }
            MetaKey::Meta => (self.meta.version > 0).then(|| MetaRow::Meta(self.meta.clone())),
            MetaKey::Keys => self.keys.clone().map(MetaRow::Keys),
            MetaKey::Protocol => (self.protocol > 0).then_some(MetaRow::Protocol(self.protocol)),
            MetaKey::EnrolmentToken(proof) => self
                .enrolment_tokens
                .get(proof)
                .map(|token| MetaRow::EnrolmentToken(*proof, token.clone())),
            MetaKey::Revoked(proof) => self
                .revoked
                .get(proof)
                .map(|at| MetaRow::Revoked(*proof, *at)),
        }
    }

    /// Every row, in key order.
    pub fn rows(&self) -> impl Iterator<Item = MetaRow> {
        std::iter::once(MetaKey::Cluster)
            .chain(self.nodes.keys().copied().map(MetaKey::Node))
            .chain(self.partitions.keys().copied().map(MetaKey::Partition))
            .chain(
                self.types
                    .keys()
                    .cloned()
                    .map(|(namespace, actor_type)| MetaKey::Type {
                        namespace,
                        actor_type,
                    }),
            )
            .chain([MetaKey::Meta, MetaKey::Keys, MetaKey::Protocol])
            .chain(
                self.enrolment_tokens
                    .keys()
                    .copied()
                    .map(MetaKey::EnrolmentToken),
            )
            .chain(self.revoked.keys().copied().map(MetaKey::Revoked))
            .filter_map(|key| self.row(&key))
    }
}
