//! Protobuf conversions for the meta group's commands and rows.

mod row;

use bytes::Bytes;
use callboard_machine::meta::{
    ClusterSecret, ClusterSettings, EnrolmentToken, MetaCommand, NodeRecord, OperatorSecret,
    PartitionRecord, ReplicaPlacement, StoredRole,
};
use callboard_proto::disk;
use callboard_types::{
    ClusterId, GatewayIdentity, GatewayRole, GroupId, NodeId, PartitionId, ProofId, ReplicaId,
    Timestamp,
};

pub use self::row::{decode_row, encode_key, encode_row};
use super::{FromDisk, Invalid, ReadAs, ToDisk, required, stores};

stores! {
    MetaCommand => MetaCommand,
}

fn secret_to_disk(secret: &ClusterSecret) -> Bytes {
    Bytes::copy_from_slice(&secret.0)
}

fn secret_from_disk(bytes: &Bytes) -> Result<ClusterSecret, Invalid> {
    let wrong_length = Invalid::OutOfRange {
        what: "a secret's length",
        value: i64::try_from(bytes.len()).unwrap_or(i64::MAX),
    };
    <[u8; 32]>::try_from(&**bytes)
        .map(ClusterSecret)
        .map_err(|_| wrong_length)
}

impl ToDisk<disk::OperatorSecret> for OperatorSecret {
    fn to_disk(&self) -> disk::OperatorSecret {
        disk::OperatorSecret {
            version: self.version,
            secret: secret_to_disk(&self.secret),
        }
    }
}

impl FromDisk<disk::OperatorSecret> for OperatorSecret {
    fn from_disk(stored: disk::OperatorSecret) -> Result<Self, Invalid> {
        Ok(Self {
            version: stored.version,
            secret: secret_from_disk(&stored.secret)?,
        })
    }
}

impl ToDisk<disk::ClusterId> for ClusterId {
    fn to_disk(&self) -> disk::ClusterId {
        disk::ClusterId {
            high: (self.0 >> 64) as u64,
            low: self.0 as u64,
        }
    }
}

impl FromDisk<disk::ClusterId> for ClusterId {
    fn from_disk(cluster: disk::ClusterId) -> Result<Self, Invalid> {
        Ok(Self(
            u128::from(cluster.high) << 64 | u128::from(cluster.low),
        ))
    }
}

impl ToDisk<disk::Settings> for ClusterSettings {
    fn to_disk(&self) -> disk::Settings {
        disk::Settings {
            name: self.name.clone(),
            partitions: self.partitions,
            target_partitions: self.target_partitions,
            splits_only_on_request: !self.auto_split,
            replicas: self.replicas,
            hash_version: self.hash_version,
            ring_version: self.ring_version,
            host_lease_ms: self.host_lease_ms,
            max_clock_offset_ms: self.max_clock_offset_ms,
            ephemeral: self.ephemeral,
        }
    }
}

impl FromDisk<disk::Settings> for ClusterSettings {
    fn from_disk(settings: disk::Settings) -> Result<Self, Invalid> {
        Ok(Self {
            name: settings.name,
            partitions: settings.partitions,
            target_partitions: settings.target_partitions,
            auto_split: !settings.splits_only_on_request,
            replicas: settings.replicas,
            hash_version: settings.hash_version,
            ring_version: settings.ring_version,
            host_lease_ms: settings.host_lease_ms,
            max_clock_offset_ms: settings.max_clock_offset_ms,
            ephemeral: settings.ephemeral,
        })
    }
}

impl ToDisk<disk::GatewayIdentity> for GatewayIdentity {
    fn to_disk(&self) -> disk::GatewayIdentity {
        disk::GatewayIdentity {
            is_ingress: self.is_ingress(),
            namespace: self.namespace.clone(),
            app_id: self.app_id.clone(),
            proof: self.proof.0,
        }
    }
}

impl FromDisk<disk::GatewayIdentity> for GatewayIdentity {
    fn from_disk(stored: disk::GatewayIdentity) -> Result<Self, Invalid> {
        let role = if stored.is_ingress {
            GatewayRole::Ingress
        } else {
            GatewayRole::Sidecar
        };

        Ok(Self {
            role,
            namespace: stored.namespace,
            app_id: stored.app_id,
            proof: ProofId(stored.proof),
        })
    }
}

fn token_to_disk(proof: ProofId, token: &EnrolmentToken) -> disk::EnrolmentTokenRow {
    let identity = GatewayIdentity {
        role: token.role,
        namespace: token.namespace.clone(),
        app_id: token.app_id.clone(),
        proof,
    };

    disk::EnrolmentTokenRow {
        identity: Some(identity.to_disk()),
        hash: Bytes::copy_from_slice(&token.hash),
        expires_at: token.expires_at.as_micros(),
    }
}

fn token_from_disk(row: disk::EnrolmentTokenRow) -> Result<(ProofId, EnrolmentToken), Invalid> {
    let identity: GatewayIdentity = required("identity", row.identity)?.read()?;
    let ClusterSecret(hash) = secret_from_disk(&row.hash)?;

    let token = EnrolmentToken {
        role: identity.role,
        namespace: identity.namespace,
        app_id: identity.app_id,
        hash,
        expires_at: Timestamp::from_micros(row.expires_at),
    };
    Ok((identity.proof, token))
}

impl ToDisk<disk::NodeRecord> for NodeRecord {
    fn to_disk(&self) -> disk::NodeRecord {
        let role = match self.role {
            StoredRole::Storage => disk::Role::Storage,
            StoredRole::Gateway => disk::Role::Gateway,
        };

        disk::NodeRecord {
            name: self.name.clone(),
            role: role.into(),
            zone: self.zone.clone(),
            incarnation: self.node_start,
            address: self.address.clone(),
            leaving: self.leaving,
            // The default weight is stored as 0, which protobuf omits.
            weight: if self.weight == 1 { 0 } else { self.weight },
            protocol: self.protocol,
            wants_name_owners: self.wants_name_owners,
            is_storage_by_choice: self.is_storage_by_choice,
            operator_secret: self.operator_secret.as_ref().map(ToDisk::to_disk),
            gateway: self.gateway.as_ref().map(ToDisk::to_disk),
        }
    }
}

impl FromDisk<disk::NodeRecord> for NodeRecord {
    fn from_disk(record: disk::NodeRecord) -> Result<Self, Invalid> {
        let role = match disk::Role::try_from(record.role) {
            Ok(disk::Role::Storage) => StoredRole::Storage,
            Ok(disk::Role::Gateway) => StoredRole::Gateway,
            Ok(disk::Role::Unspecified) | Err(_) => {
                return Err(Invalid::OutOfRange {
                    what: "role",
                    value: record.role.into(),
                });
            }
        };

        let disk::NodeRecord {
            name,
            role: _,
            zone,
            incarnation,
            address,
            leaving,
            weight,
            protocol,
            operator_secret,
            wants_name_owners,
            is_storage_by_choice,
            gateway,
        } = record;
        let operator_secret = operator_secret.map(OperatorSecret::from_disk).transpose()?;

        Ok(Self {
            name,
            role,
            zone,
            node_start: incarnation,
            address,
            leaving,
            weight: weight.max(1),
            protocol,
            operator_secret,
            wants_name_owners,
            is_storage_by_choice,
            gateway: gateway.map(GatewayIdentity::from_disk).transpose()?,
        })
    }
}

impl ToDisk<disk::Placement> for ReplicaPlacement {
    fn to_disk(&self) -> disk::Placement {
        disk::Placement {
            node: self.node.0,
            replica: self.replica.0,
            learner: self.learner,
        }
    }
}

impl FromDisk<disk::Placement> for ReplicaPlacement {
    fn from_disk(placement: disk::Placement) -> Result<Self, Invalid> {
        let disk::Placement {
            node,
            replica,
            learner,
        } = placement;
        Ok(Self {
            node: NodeId(node),
            replica: ReplicaId(replica),
            learner,
        })
    }
}

impl ToDisk<disk::PartitionRecord> for PartitionRecord {
    fn to_disk(&self) -> disk::PartitionRecord {
        disk::PartitionRecord {
            version: self.version,
            replicas: self
                .replicas
                .iter()
                .map(ReplicaPlacement::to_disk)
                .collect(),
            initialized: self.initialized,
            settled: self.settled,
            former: self.former.iter().map(ReplicaPlacement::to_disk).collect(),
            is_splitting: self.is_splitting,
        }
    }
}

impl FromDisk<disk::PartitionRecord> for PartitionRecord {
    fn from_disk(record: disk::PartitionRecord) -> Result<Self, Invalid> {
        Ok(Self {
            version: record.version,
            replicas: placements_from_disk(record.replicas)?,
            initialized: record.initialized,
            settled: record.settled,
            former: placements_from_disk(record.former)?,
            is_splitting: record.is_splitting,
        })
    }
}

fn placements_from_disk(replicas: Vec<disk::Placement>) -> Result<Vec<ReplicaPlacement>, Invalid> {
    replicas
        .into_iter()
        .map(ReplicaPlacement::from_disk)
        .collect()
}

impl ToDisk<disk::MetaCommand> for MetaCommand {
    fn to_disk(&self) -> disk::MetaCommand {
        use disk::meta_command::Command as Out;

        let command = match self {
            MetaCommand::Bootstrap {
                cluster,
                settings,
                now,
            } => Out::Bootstrap(disk::Bootstrap {
                cluster: Some(cluster.to_disk()),
                settings: Some(settings.to_disk()),
                now: now.as_micros(),
            }),
            MetaCommand::PutNode { node, record } => Out::PutNode(disk::PutNode {
                node: node.0,
                record: Some(record.to_disk()),
            }),
            MetaCommand::StartNode { node, record } => Out::StartNode(disk::PutNode {
                node: node.0,
                record: Some(record.to_disk()),
            }),
            MetaCommand::RemoveNode { node } => Out::RemoveNode(disk::RemoveNode { node: node.0 }),
            MetaCommand::Place {
                partition,
                version,
                replicas,
            } => Out::Place(disk::Place {
                partition: partition.0,
                version: *version,
                replicas: replicas.iter().map(ReplicaPlacement::to_disk).collect(),
            }),
            MetaCommand::RegisterTypes {
                namespace,
                app_id,
                types,
            } => Out::RegisterTypes(disk::RegisterTypes {
                namespace: namespace.clone(),
                app_id: app_id.clone(),
                types: types.clone(),
            }),
            MetaCommand::GroupInitialized { partition } => {
                Out::GroupInitialized(disk::GroupInitialized {
                    partition: partition.0,
                })
            }
            MetaCommand::PlaceMeta { version, replicas } => Out::PlaceMeta(disk::PlaceMeta {
                version: *version,
                replicas: replicas.iter().map(ReplicaPlacement::to_disk).collect(),
            }),
            MetaCommand::Settled { group, version } => Out::Settled(disk::Settled {
                group: group.to_u32(),
                version: *version,
            }),
            MetaCommand::SetReplicas { replicas } => Out::SetReplicas(disk::SetReplicas {
                replicas: *replicas,
            }),
            MetaCommand::SetPartitions { partitions } => Out::SetPartitions(disk::SetPartitions {
                partitions: *partitions,
            }),
            MetaCommand::BeginSplit { partition, version } => Out::BeginSplit(disk::BeginSplit {
                partition: partition.0,
                version: *version,
            }),
            MetaCommand::FinishSplit { child } => {
                Out::FinishSplit(disk::FinishSplit { child: child.0 })
            }
            MetaCommand::RaiseGeneration { generation } => {
                Out::RaiseGeneration(disk::RaiseGeneration {
                    generation: *generation,
                })
            }
            MetaCommand::FinishUpgrade { protocol } => Out::FinishUpgrade(disk::FinishUpgrade {
                protocol: *protocol,
            }),
            MetaCommand::SetKeys {
                version,
                current,
                token,
            } => Out::SetKeys(disk::SetKeys {
                version: *version,
                current: secret_to_disk(current),
                token: token.as_ref().map(secret_to_disk),
            }),
            MetaCommand::AddEnrolmentToken { proof, token, now } => {
                Out::AddEnrolmentToken(disk::AddEnrolmentToken {
                    token: Some(token_to_disk(*proof, token)),
                    now: now.as_micros(),
                })
            }
            MetaCommand::Revoke { proofs, now } => Out::Revoke(disk::Revoke {
                proofs: proofs.iter().map(|proof| proof.0).collect(),
                now: now.as_micros(),
            }),
        };

        disk::MetaCommand {
            command: Some(command),
        }
    }
}

impl FromDisk<disk::MetaCommand> for MetaCommand {
    fn from_disk(command: disk::MetaCommand) -> Result<Self, Invalid> {
        use disk::meta_command::Command as In;

        Ok(match required("meta command", command.command)? {
            In::Bootstrap(bootstrap) => MetaCommand::Bootstrap {
                cluster: required("cluster", bootstrap.cluster)?.read()?,
                settings: required("settings", bootstrap.settings)?.read()?,
                now: Timestamp::from_micros(bootstrap.now),
            },
            In::PutNode(put) => MetaCommand::PutNode {
                node: NodeId(put.node),
                record: required("record", put.record)?.read()?,
            },
            In::StartNode(put) => MetaCommand::StartNode {
                node: NodeId(put.node),
                record: required("record", put.record)?.read()?,
            },
            In::RemoveNode(remove) => MetaCommand::RemoveNode {
                node: NodeId(remove.node),
            },
            In::Place(place) => MetaCommand::Place {
                partition: PartitionId(place.partition),
                version: place.version,
                replicas: placements_from_disk(place.replicas)?,
            },
            In::RegisterTypes(register) => MetaCommand::RegisterTypes {
                namespace: register.namespace,
                app_id: register.app_id,
                types: register.types,
            },
            In::GroupInitialized(group) => MetaCommand::GroupInitialized {
                partition: PartitionId(group.partition),
            },
            In::PlaceMeta(place) => MetaCommand::PlaceMeta {
                version: place.version,
                replicas: placements_from_disk(place.replicas)?,
            },
            In::Settled(settled) => MetaCommand::Settled {
                group: GroupId::from_u32(settled.group),
                version: settled.version,
            },
            In::SetReplicas(set) => MetaCommand::SetReplicas {
                replicas: set.replicas,
            },
            In::SetPartitions(set) => MetaCommand::SetPartitions {
                partitions: set.partitions,
            },
            In::BeginSplit(begin) => MetaCommand::BeginSplit {
                partition: PartitionId(begin.partition),
                version: begin.version,
            },
            In::FinishSplit(finish) => MetaCommand::FinishSplit {
                child: PartitionId(finish.child),
            },
            In::RaiseGeneration(raise) => MetaCommand::RaiseGeneration {
                generation: raise.generation,
            },
            In::FinishUpgrade(finish) => MetaCommand::FinishUpgrade {
                protocol: finish.protocol,
            },
            In::SetKeys(set) => MetaCommand::SetKeys {
                version: set.version,
                current: secret_from_disk(&set.current)?,
                token: set.token.as_ref().map(secret_from_disk).transpose()?,
            },
            In::AddEnrolmentToken(add) => {
                let (proof, token) = token_from_disk(required("token", add.token)?)?;
                let now = Timestamp::from_micros(add.now);
                MetaCommand::AddEnrolmentToken { proof, token, now }
            }
            In::Revoke(revoke) => MetaCommand::Revoke {
                proofs: revoke.proofs.into_iter().map(ProofId).collect(),
                now: Timestamp::from_micros(revoke.now),
            },
        })
    }
}
