//! Applies one entry of the meta log.
//!
//! Each command is checked completely before anything changes. An accepted one returns the keys of
//! the rows that it changed, once each; a command that changes nothing (a repeat) returns none.
//!
//! # Invariants
//!
//! - A replica id is given out once: each accepted placement raises `next_replica` above its ids,
//!   and a new replica must have an id from there on. Only the child of a split has the ids of its
//!   parent, in a group of its own.
//! - Every node that holds a replica is registered.
//! - The record of a partition with actors exists from bootstrap or from its split on. Its version
//!   rises by one with each placement and each split.
//! - The `settled` version of a placement row (the latest whose replicas are the group's actual
//!   members) never falls, and never exceeds its `version`.
//! - The recovery generation (raised when the cluster continues without its majority) never falls,
//!   and neither does a node's `node_start` or the version of the keys.
//! - The protocol never falls, and every registered node has it.

use std::collections::BTreeSet;

use callboard_types::{
    ClusterId, GroupId, MAX_PARTITIONS, NodeId, PartitionId, ProofId, Timestamp,
};

use super::command::{FIRST_META_REPLICA, MetaCommand, MetaRejection, MetaResponse};
use super::row::MetaKey;
use super::state::{
    ClusterSecret, ClusterSecrets, ClusterSettings, EnrolmentToken, MetaState, NodeRecord,
    PartitionRecord, ReplicaPlacement, StoredRole,
};
use crate::limits;

/// The keys of the rows that changed, or why the command was rejected.
pub(super) type AppliedRows = Result<Vec<MetaKey>, MetaRejection>;

impl MetaState {
    /// Applies one command and returns the keys of the rows that changed. Never panics; a rejected
    /// command changes nothing.
    pub fn apply(&mut self, command: &MetaCommand) -> (MetaResponse, Vec<MetaKey>) {
        let old_next_replica = self.next_replica;
        let old_recovery_generation = self.recovery_generation;
        let old_protocol = self.protocol;
        let old_keys_version = self.keys_version();

        let applied = match command {
            MetaCommand::Bootstrap {
                cluster,
                settings,
                now: _,
            } => self.bootstrap(*cluster, settings),
            MetaCommand::PutNode { node, record } => self.put_node(*node, record.clone()),
            MetaCommand::StartNode { node, record } => {
                let role = self
                    .nodes
                    .get(node)
                    .map_or(record.role, |stored| stored.role);
                self.put_node(
                    *node,
                    NodeRecord {
                        role,
                        ..record.clone()
                    },
                )
            }
            MetaCommand::RemoveNode { node } => self.remove_node(*node),
            MetaCommand::Place {
                partition,
                version,
                replicas,
            } => self.place(GroupId::Partition(*partition), *version, replicas),
            MetaCommand::RegisterTypes {
                namespace,
                app_id,
                types,
            } => self.register_types(namespace, app_id, types),
            MetaCommand::GroupInitialized { partition } => self.mark_initialized(*partition),
            MetaCommand::PlaceMeta { version, replicas } => {
                self.place(GroupId::Meta, *version, replicas)
            }
            MetaCommand::Settled { group, version } => self.mark_settled(*group, *version),
            MetaCommand::SetReplicas { replicas } => self.set_replicas(*replicas),
            MetaCommand::SetPartitions { partitions } => self.set_partitions(*partitions),
            MetaCommand::BeginSplit { partition, version } => {
                self.begin_split(*partition, *version)
            }
            MetaCommand::FinishSplit { child } => self.finish_split(*child),
            MetaCommand::RaiseGeneration { generation } => {
                self.raise_recovery_generation(*generation)
            }
            MetaCommand::SetKeys {
                version,
                current,
                token,
            } => self.set_keys(*version, *current, *token),
            MetaCommand::FinishUpgrade {
                protocol: old_protocol,
            } => self.finish_upgrade(*old_protocol),
            MetaCommand::AddEnrolmentToken { proof, token, now } => {
                self.add_enrolment_token(*proof, token, *now)
            }
            MetaCommand::Revoke { proofs, now } => self.revoke(proofs, *now),
        };

        debug_assert!(
            self.next_replica >= old_next_replica,
            "a replica id never becomes free again"
        );
        debug_assert!(
            self.recovery_generation >= old_recovery_generation,
            "the recovery generation never falls"
        );
        debug_assert!(self.protocol >= old_protocol, "the protocol never falls");
        debug_assert!(
            self.keys_version() >= old_keys_version,
            "older keys never come back"
        );

        match applied {
            Ok(changed) => (MetaResponse::Done, changed),
            Err(rejection) => (MetaResponse::Rejected(rejection), Vec::new()),
        }
    }

    fn bootstrap(&mut self, cluster: ClusterId, settings: &ClusterSettings) -> AppliedRows {
        if self.cluster.is_some() {
            return Err(MetaRejection::AlreadyBootstrapped);
        }
        check_settings(settings)?;

        self.cluster = Some(cluster);
        self.settings = Some(settings.clone());
        self.next_replica = 1;
        self.partitions = (0..settings.partitions)
            .map(|p| (PartitionId(p), PartitionRecord::default()))
            .collect();

        let partitions = self.partitions.keys().copied().map(MetaKey::Partition);
        Ok(std::iter::once(MetaKey::Cluster)
            .chain(partitions)
            .collect())
    }

    fn put_node(&mut self, node: NodeId, mut record: NodeRecord) -> AppliedRows {
        self.check_bootstrapped()?;
        check_name("node name", &record.name)?;
        check_optional_name("zone", &record.zone)?;
        check_optional_name("address", &record.address)?;

        // A record from before the node's last start may change only the role, `leaving`, and the
        // identity, which is that of the latest certificate.
        if let Some(stored) = self
            .nodes
            .get(&node)
            .filter(|stored| stored.node_start > record.node_start)
        {
            record = NodeRecord {
                role: record.role,
                leaving: record.leaving,
                gateway: record.gateway,
                ..stored.clone()
            };
        }

        if record.protocol < self.protocol {
            return Err(MetaRejection::OlderNode(node));
        }
        if self.nodes.get(&node) == Some(&record) {
            return Ok(Vec::new());
        }
        if !self.nodes.contains_key(&node) && self.nodes.len() >= limits::MAX_NODES {
            return Err(MetaRejection::TooMany {
                what: "nodes".into(),
                limit: limits::MAX_NODES,
            });
        }
        if let Some(gateway) = &record.gateway {
            self.check_gateway_share(node, &gateway.namespace)?;
        }
        if record.leaving && self.is_last_storage(node) {
            return Err(MetaRejection::LastStorage(node));
        }

        let mut changed = vec![MetaKey::Node(node)];
        let proposed_version = record.operator_secret.map(|secret| secret.version);
        let stored_version = self.operator_secret.map(|secret| secret.version);
        if proposed_version > stored_version {
            self.operator_secret = record.operator_secret;
            changed.push(MetaKey::Cluster);
        }

        debug_assert!(
            self.nodes
                .get(&node)
                .is_none_or(|stored| stored.node_start <= record.node_start),
            "an earlier start of a node never replaces a later one"
        );
        self.nodes.insert(node, record);
        Ok(changed)
    }

    /// Keeps enrolled gateways, and those of one namespace, from filling the list of nodes.
    fn check_gateway_share(&self, node: NodeId, namespace: &str) -> Result<(), MetaRejection> {
        let others = || {
            let others = self.nodes.iter().filter(|(other, _)| **other != node);
            others.filter_map(|(_, record)| record.gateway.as_ref())
        };

        let in_namespace = others().filter(|gateway| gateway.is_in(namespace)).count();
        check_count(
            "gateways in one namespace",
            in_namespace + 1,
            limits::MAX_NAMESPACE_GATEWAYS,
        )?;
        check_count(
            "enrolled gateways",
            others().count() + 1,
            limits::MAX_ENROLLED_GATEWAYS,
        )
    }

    /// Whether the node holds replicas that no other node could take.
    fn is_last_storage(&self, node: NodeId) -> bool {
        let can_take_over = |(other, record): (&NodeId, &NodeRecord)| {
            *other != node && record.role == StoredRole::Storage && !record.leaving
        };
        self.placement_rows()
            .any(|(_, row)| row.replica_on(node).is_some())
            && !self.nodes.iter().any(can_take_over)
    }

    fn remove_node(&mut self, node: NodeId) -> AppliedRows {
        self.check_bootstrapped()?;
        if let Some((group, _)) = self
            .placement_rows()
            .find(|(_, record)| record.replica_on(node).is_some())
        {
            return Err(MetaRejection::NodeInUse { node, group });
        }

        let removed_key = self.nodes.remove(&node).map(|_| MetaKey::Node(node));
        Ok(removed_key.into_iter().collect())
    }

    /// Replaces the replicas in a group's row of the placement table.
    fn place(
        &mut self,
        group: GroupId,
        version: u64,
        replicas: &[ReplicaPlacement],
    ) -> AppliedRows {
        self.check_bootstrapped()?;

        let unplaced = PartitionRecord::default();
        let stored = match group {
            // The group of the service registry has no row from bootstrap. It gets one with its
            // first placement, when all nodes know the registry.
            GroupId::Partition(PartitionId::REGISTRY) => self
                .partitions
                .get(&PartitionId::REGISTRY)
                .unwrap_or(&unplaced),
            GroupId::Meta | GroupId::Partition(_) => self.row_mut(group)?,
        };
        if stored.version.checked_add(1) != Some(version) {
            return Err(MetaRejection::StaleTable {
                given: version,
                stored: stored.version,
            });
        }

        // Until the row has settled, the replicas of its earlier versions may still be members.
        let mut existing = stored.replicas.clone();
        if !stored.is_settled() {
            existing.extend(&stored.former);
        }
        self.check_placement(replicas)?;

        let is_existing = |placed: &ReplicaPlacement| {
            existing
                .iter()
                .any(|existing| existing.is_same_replica(placed))
        };
        // The replica that formed the meta group has a fixed id, which `next_replica` does not
        // count.
        let is_bootstrap_replica = |placed: &ReplicaPlacement| {
            group == GroupId::Meta && version == 1 && placed.replica == FIRST_META_REPLICA
        };
        let new_replicas: Vec<_> = replicas
            .iter()
            .copied()
            .filter(|placed| !is_existing(placed) && !is_bootstrap_replica(placed))
            .collect();
        let next_replica = self.check_new_replicas(&new_replicas)?;
        debug_assert!(
            new_replicas
                .iter()
                .all(|placed| (self.next_replica..next_replica).contains(&placed.replica.0)),
            "a new replica takes an id that was free, and that is then used up"
        );

        if group == GroupId::Partition(PartitionId::REGISTRY) {
            self.partitions.entry(PartitionId::REGISTRY).or_default();
        }
        let row = self.row_mut(group)?;
        row.version = version;
        row.replicas = replicas.to_vec();
        existing.retain(|existing| {
            !replicas
                .iter()
                .any(|placed| placed.is_same_replica(existing))
        });
        row.former = existing;

        let mut changed = vec![row_key(group)];
        if next_replica != self.next_replica {
            self.next_replica = next_replica;
            changed.push(MetaKey::Cluster);
        }
        Ok(changed)
    }

    fn mark_settled(&mut self, group: GroupId, version: u64) -> AppliedRows {
        self.check_bootstrapped()?;
        let row = self.row_mut(group)?;
        if version > row.version {
            return Err(MetaRejection::NotPlaced {
                group,
                given: version,
                stored: row.version,
            });
        }
        if version <= row.settled {
            return Ok(Vec::new());
        }

        row.settled = version;
        if row.is_settled() {
            row.former.clear();
        }
        Ok(vec![row_key(group)])
    }

    fn set_replicas(&mut self, replicas: u32) -> AppliedRows {
        let stored = self
            .settings
            .as_mut()
            .ok_or(MetaRejection::NotBootstrapped)?;
        if stored.replicas == replicas {
            return Ok(Vec::new());
        }

        let changed = ClusterSettings {
            replicas,
            ..stored.clone()
        };
        check_settings(&changed)?;
        *stored = changed;
        Ok(vec![MetaKey::Cluster])
    }

    fn raise_recovery_generation(&mut self, generation: u64) -> AppliedRows {
        self.check_bootstrapped()?;
        let stored = self.recovery_generation;
        if generation < stored {
            return Err(MetaRejection::GenerationFalls {
                given: generation,
                stored,
            });
        }
        if generation == stored {
            return Ok(Vec::new());
        }

        self.recovery_generation = generation;
        // The lost majority may have committed entries that this log lacks, and may have given out
        // replica ids in them.
        self.next_replica = self
            .next_replica
            .saturating_add(limits::REPLICA_IDS_SKIPPED_BY_RECOVERY);
        Ok(vec![MetaKey::Cluster])
    }

    /// The version of the cluster's keys, or 0 if it has none.
    fn keys_version(&self) -> u64 {
        self.keys.as_ref().map_or(0, |keys| keys.version)
    }

    fn set_keys(
        &mut self,
        version: u64,
        current: ClusterSecret,
        token: Option<ClusterSecret>,
    ) -> AppliedRows {
        self.check_bootstrapped()?;
        let stored = self.keys_version();
        if stored.checked_add(1) != Some(version) {
            let same = |keys: &ClusterSecrets| {
                (keys.version, keys.current, keys.token) == (version, current, token)
            };
            let is_repeat = self.keys.as_ref().is_some_and(same);
            return if is_repeat {
                Ok(Vec::new())
            } else {
                Err(MetaRejection::StaleKeys {
                    given: version,
                    stored,
                })
            };
        }

        let previous = self.keys.take().map(|keys| keys.current);
        self.keys = Some(ClusterSecrets {
            version,
            current,
            previous,
            token,
        });
        Ok(vec![MetaKey::Keys])
    }

    fn finish_upgrade(&mut self, protocol: u32) -> AppliedRows {
        self.check_bootstrapped()?;
        if self.uses_protocol(protocol) {
            return Ok(Vec::new());
        }
        if let Some(node) = self.nodes_without_protocol(protocol).next() {
            return Err(MetaRejection::OlderNode(node));
        }

        self.protocol = protocol;
        Ok(vec![MetaKey::Protocol])
    }

    fn add_enrolment_token(
        &mut self,
        proof: ProofId,
        token: &EnrolmentToken,
        now: Timestamp,
    ) -> AppliedRows {
        self.check_bootstrapped()?;
        check_name("app id", &token.app_id)?;
        check_name_within(
            "namespace",
            &token.namespace,
            1..=limits::MAX_NAMESPACE_BYTES,
        )?;
        // A repeat of the command must not undo a revocation.
        if self.enrolment_tokens.contains_key(&proof) || self.revoked.contains_key(&proof) {
            return Ok(Vec::new());
        }

        let expired: Vec<ProofId> = self
            .enrolment_tokens
            .iter()
            .filter(|(_, stored)| stored.expires_at <= now)
            .map(|(proof, _)| *proof)
            .collect();
        let remaining = self.enrolment_tokens.len() - expired.len();
        check_count(
            "enrolment tokens",
            remaining + 1,
            limits::MAX_ENROLMENT_TOKENS,
        )?;

        for proof in &expired {
            self.enrolment_tokens.remove(proof);
        }
        self.enrolment_tokens.insert(proof, token.clone());
        Ok(expired
            .into_iter()
            .chain([proof])
            .map(MetaKey::EnrolmentToken)
            .collect())
    }

    fn revoke(&mut self, proofs: &[ProofId], now: Timestamp) -> AppliedRows {
        self.check_bootstrapped()?;
        let added: BTreeSet<ProofId> = proofs
            .iter()
            .copied()
            .filter(|proof| !self.revoked.contains_key(proof))
            .collect();
        check_count("proofs", added.len(), limits::MAX_REVOKED_PROOFS)?;

        let excess = (self.revoked.len() + added.len()).saturating_sub(limits::MAX_REVOKED_PROOFS);
        let mut oldest: Vec<_> = self
            .revoked
            .iter()
            .map(|(proof, at)| (*at, *proof))
            .collect();
        oldest.sort_unstable();

        let mut changed = Vec::new();
        for (_, proof) in oldest.into_iter().take(excess) {
            self.revoked.remove(&proof);
            changed.push(MetaKey::Revoked(proof));
        }
        for proof in added {
            self.revoked.insert(proof, now);
            changed.push(MetaKey::Revoked(proof));
            if self.enrolment_tokens.remove(&proof).is_some() {
                changed.push(MetaKey::EnrolmentToken(proof));
            }
        }
        Ok(changed)
    }

    pub(super) fn row_mut(
        &mut self,
        group: GroupId,
    ) -> Result<&mut PartitionRecord, MetaRejection> {
        match group {
            GroupId::Meta => Ok(&mut self.meta),
            GroupId::Partition(partition) => self
                .partitions
                .get_mut(&partition)
                .ok_or(MetaRejection::UnknownPartition(partition)),
        }
    }

    fn register_types(&mut self, namespace: &str, app_id: &str, types: &[String]) -> AppliedRows {
        self.check_bootstrapped()?;
        check_name("app id", app_id)?;
        check_name_within("namespace", namespace, 0..=limits::MAX_NAMESPACE_BYTES)?;
        for actor_type in types {
            check_name_within("actor type", actor_type, 1..=limits::MAX_ACTOR_TYPE_BYTES)?;
        }

        let keys: BTreeSet<_> = types
            .iter()
            .map(|actor_type| (namespace.to_owned(), actor_type.clone()))
            .collect();
        let new_types: Vec<_> = keys
            .into_iter()
            .filter(|key| !self.types.contains_key(key))
            .collect();
        if !new_types.is_empty() {
            self.check_capacity_for_types(namespace, app_id, &new_types)?;
        }

        self.types
            .extend(new_types.iter().map(|key| (key.clone(), app_id.to_owned())));
        Ok(new_types
            .into_iter()
            .map(|(namespace, actor_type)| MetaKey::Type {
                namespace,
                actor_type,
            })
            .collect())
    }

    /// Checks the limits of the cluster and of the namespace. A type is never removed, so no
    /// namespace may use up the cluster's.
    fn check_capacity_for_types(
        &self,
        namespace: &str,
        app_id: &str,
        added: &[(String, String)],
    ) -> Result<(), MetaRejection> {
        let first = (namespace.to_owned(), String::new());
        let registered = self
            .types
            .range(first..)
            .take_while(|((other, _), _)| other == namespace);
        let sizes: Vec<usize> = registered
            .map(|((_, name), app_id)| name.len() + app_id.len())
            .chain(added.iter().map(|(_, name)| name.len() + app_id.len()))
            .collect();

        check_count(
            "actor types",
            self.types.len() + added.len(),
            limits::MAX_TYPES,
        )?;
        check_count(
            "actor types in one namespace",
            sizes.len(),
            limits::MAX_NAMESPACE_TYPES,
        )?;
        check_count(
            "bytes in the actor types of one namespace",
            sizes.iter().sum(),
            limits::MAX_NAMESPACE_TYPE_BYTES,
        )
    }

    /// Marks a partition's group as initialised and settled. A group is initialised by the only
    /// replica of its row, so its membership is that of the row.
    fn mark_initialized(&mut self, partition: PartitionId) -> AppliedRows {
        self.check_bootstrapped()?;
        let record = self.row_mut(GroupId::Partition(partition))?;
        if record.initialized {
            return Ok(Vec::new());
        }

        record.initialized = true;
        record.settled = record.version;
        Ok(vec![MetaKey::Partition(partition)])
    }

    fn check_bootstrapped(&self) -> Result<(), MetaRejection> {
        self.cluster
            .map(|_| ())
            .ok_or(MetaRejection::NotBootstrapped)
    }

    /// Checks that a placement has a valid size and a voter, and names distinct, registered nodes.
    fn check_placement(&self, replicas: &[ReplicaPlacement]) -> Result<(), MetaRejection> {
        if replicas.is_empty() || replicas.len() > limits::MAX_PLACEMENTS {
            return Err(MetaRejection::ReplicaCount {
                given: replicas.len(),
                max: limits::MAX_PLACEMENTS,
            });
        }
        if replicas.iter().all(|placed| placed.learner) {
            return Err(MetaRejection::NoVoter);
        }

        let mut seen = BTreeSet::new();
        for placed in replicas {
            if !self.nodes.contains_key(&placed.node) {
                return Err(MetaRejection::UnknownNode(placed.node));
            }
            if !seen.insert(placed.node) {
                return Err(MetaRejection::NodeTwice(placed.node));
            }
        }
        Ok(())
    }

    /// Validates the ids of new replicas, and returns the new value of `next_replica`.
    ///
    /// A replica id is never used again: each new replica has its own id at or above
    /// `next_replica`, which then rises above all of them. A node that has become a gateway keeps
    /// its replicas but gets no others.
    fn check_new_replicas(&self, new_replicas: &[ReplicaPlacement]) -> Result<u64, MetaRejection> {
        let mut next = self.next_replica;
        let mut seen = BTreeSet::new();
        for placed in new_replicas {
            let record = self.nodes.get(&placed.node);
            if record.is_none_or(|record| record.role != StoredRole::Storage) {
                return Err(MetaRejection::NotStorage(placed.node));
            }

            let not_fresh = MetaRejection::ReplicaNotFresh {
                given: placed.replica,
                next: self.next_replica,
            };
            if placed.replica.0 < self.next_replica || !seen.insert(placed.replica) {
                return Err(not_fresh);
            }
            next = next.max(placed.replica.0.checked_add(1).ok_or(not_fresh)?);
        }

        Ok(next)
    }
}

fn check_settings(settings: &ClusterSettings) -> Result<(), MetaRejection> {
    let invalid = |reason: String| Err(MetaRejection::InvalidSetting(reason));
    check_name("cluster name", &settings.name)?;

    if !(1..=MAX_PARTITIONS).contains(&settings.partitions) {
        return invalid(format!(
            "partitions is {}, not 1 to {}",
            settings.partitions, MAX_PARTITIONS
        ));
    }
    if settings.replicas.is_multiple_of(2) || settings.replicas > limits::MAX_REPLICAS {
        return invalid(format!(
            "replicas is {}, not odd and 1 to {}",
            settings.replicas,
            limits::MAX_REPLICAS
        ));
    }
    if !(1..=limits::MAX_SETTING_MS).contains(&settings.host_lease_ms) {
        return invalid(format!(
            "host lease is {} ms, not 1 to {}",
            settings.host_lease_ms,
            limits::MAX_SETTING_MS
        ));
    }
    if !(1..=limits::MAX_SETTING_MS).contains(&settings.max_clock_offset_ms) {
        let offset_ms = settings.max_clock_offset_ms;
        return invalid(format!(
            "clock offset is {offset_ms} ms, not 1 to {}",
            limits::MAX_SETTING_MS
        ));
    }
    Ok(())
}

fn check_count(what: &'static str, count: usize, limit: usize) -> Result<(), MetaRejection> {
    if count > limit {
        return Err(MetaRejection::TooMany {
            what: what.into(),
            limit,
        });
    }
    Ok(())
}

fn check_name(what: &'static str, name: &str) -> Result<(), MetaRejection> {
    check_name_within(what, name, 1..=limits::MAX_META_NAME_BYTES)
}

fn check_optional_name(what: &'static str, name: &str) -> Result<(), MetaRejection> {
    check_name_within(what, name, 0..=limits::MAX_META_NAME_BYTES)
}

fn check_name_within(
    what: &'static str,
    name: &str,
    bytes: std::ops::RangeInclusive<usize>,
) -> Result<(), MetaRejection> {
    if !bytes.contains(&name.len()) {
        return Err(MetaRejection::InvalidName {
            what: what.into(),
            limit: *bytes.end(),
        });
    }
    Ok(())
}

fn row_key(group: GroupId) -> MetaKey {
    match group {
        GroupId::Meta => MetaKey::Meta,
        GroupId::Partition(partition) => MetaKey::Partition(partition),
    }
}
