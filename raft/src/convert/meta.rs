//! Protobuf conversions for the meta group's commands and rows.
//!
//!  A row's key is a table and a name in it, which are built
//! here. The value repeats the name, so that a value alone says which row it is.

use bytes::{BufMut, Bytes};
use callboard_machine::meta::{
    ClusterSecret, ClusterSecrets, ClusterSettings, MetaCommand, MetaKey, MetaRow, NodeRecord,
    OperatorSecret, PartitionRecord, ReplicaPlacement, StoredRole,
};
use callboard_proto::disk;
use callboard_storage::Error;
use callboard_types::{ClusterId, GroupId, NodeId, PartitionId, ReplicaId, Timestamp};

use super::{FromDisk, Invalid, ReadAs, Stored, ToDisk, corrupt, required, stores};

stores! {
    MetaCommand => MetaCommand,
}

const CLUSTER: u8 = 1;
const NODE: u8 = 2;
const PARTITION: u8 = 3;
const TYPE: u8 = 4;
const META_GROUP: u8 = 5;
const KEYS: u8 = 6;
const PROTOCOL: u8 = 7;

/// Returns the table of a row and its name in that table.
pub fn encode_key(key: &MetaKey) -> (u8, Bytes) {
    match key {
        MetaKey::Cluster => (CLUSTER, Bytes::new()),
        MetaKey::Node(node) => (NODE, Bytes::copy_from_slice(&node.0.to_be_bytes())),
        MetaKey::Partition(partition) => (
            PARTITION,
            Bytes::copy_from_slice(&partition.0.to_be_bytes()),
        ),
        MetaKey::Type {
            namespace,
            actor_type,
        } => {
            // The length prefix keeps different pairs of strings from getting the same name.
            let mut name = Vec::with_capacity(4 + namespace.len() + actor_type.len());
            name.put_u32(u32::try_from(namespace.len()).unwrap_or(u32::MAX));
            name.put_slice(namespace.as_bytes());
            name.put_slice(actor_type.as_bytes());
            (TYPE, name.into())
        }
        MetaKey::Meta => (META_GROUP, Bytes::new()),
        MetaKey::Keys => (KEYS, Bytes::new()),
        MetaKey::Protocol => (PROTOCOL, Bytes::new()),
    }
}

/// Encodes a row as its table, name and value.
pub fn encode_row(row: &MetaRow) -> (u8, Bytes, Bytes) {
    let (table, name) = encode_key(&row.key());
    let value = match row {
        MetaRow::Cluster {
            cluster,
            settings,
            next_replica,
            generation,
            operator_secret,
        } => disk::ClusterRow {
            cluster: Some(cluster.to_disk()),
            settings: Some(settings.to_disk()),
            next_replica: *next_replica,
            generation: *generation,
            operator_secret: operator_secret.as_ref().map(ToDisk::to_disk),
        }
        .into_record(),
        MetaRow::Node(node, record) => disk::NodeRow {
            node: node.0,
            record: Some(record.to_disk()),
        }
        .into_record(),
        MetaRow::Partition(partition, record) => disk::PartitionRow {
            partition: partition.0,
            record: Some(record.to_disk()),
        }
        .into_record(),
        MetaRow::Type {
            namespace,
            actor_type,
            app_id,
        } => disk::TypeRow {
            namespace: namespace.clone(),
            actor_type: actor_type.clone(),
            app_id: app_id.clone(),
        }
        .into_record(),
        MetaRow::Meta(record) => disk::MetaGroupRow {
            record: Some(record.to_disk()),
        }
        .into_record(),
        MetaRow::Protocol(protocol) => disk::ProtocolRow {
            protocol: *protocol,
        }
        .into_record(),
        MetaRow::Keys(keys) => disk::KeysRow {
            version: keys.version,
            current: secret_to_disk(&keys.current),
            previous: keys.previous.as_ref().map(secret_to_disk),
            token: keys.token.as_ref().map(secret_to_disk),
        }
        .into_record(),
    };

    (table, name, value)
}

/// Reads the value of a row of `table`.
///
/// # Errors
///
/// [`Error::Newer`]: the table is unknown. [`Error::Corrupt`]: the value is not a valid row of it.
pub fn decode_row(table: u8, value: &[u8]) -> Result<MetaRow, Error> {
    match table {
        CLUSTER => disk::ClusterRow::from_record(value)
            .and_then(|row| or_corrupt("cluster row", cluster_row(row))),
        NODE => {
            disk::NodeRow::from_record(value).and_then(|row| or_corrupt("node row", node_row(row)))
        }
        PARTITION => disk::PartitionRow::from_record(value)
            .and_then(|row| or_corrupt("partition row", partition_row(row))),
        TYPE => disk::TypeRow::from_record(value).map(|row| MetaRow::Type {
            namespace: row.namespace,
            actor_type: row.actor_type,
            app_id: row.app_id,
        }),
        META_GROUP => disk::MetaGroupRow::from_record(value)
            .and_then(|row| or_corrupt("meta group row", meta_group_row(row))),
        KEYS => {
            disk::KeysRow::from_record(value).and_then(|row| or_corrupt("keys row", keys_row(row)))
        }
        PROTOCOL => {
            disk::ProtocolRow::from_record(value).map(|row| MetaRow::Protocol(row.protocol))
        }
        table => Err(Error::Newer {
            what: "meta row",
            why: format!("table {table}"),
        }),
    }
}

fn or_corrupt<T>(record_name: &'static str, row: Result<T, Invalid>) -> Result<T, Error> {
    row.map_err(|reason| corrupt(record_name, reason))
}

fn cluster_row(row: disk::ClusterRow) -> Result<MetaRow, Invalid> {
    Ok(MetaRow::Cluster {
        cluster: required("cluster", row.cluster)?.read()?,
        settings: required("settings", row.settings)?.read()?,
        next_replica: row.next_replica,
        generation: row.generation,
        operator_secret: row
            .operator_secret
            .map(OperatorSecret::from_disk)
            .transpose()?,
    })
}

fn node_row(row: disk::NodeRow) -> Result<MetaRow, Invalid> {
    Ok(MetaRow::Node(
        NodeId(row.node),
        required("record", row.record)?.read()?,
    ))
}

fn partition_row(row: disk::PartitionRow) -> Result<MetaRow, Invalid> {
    Ok(MetaRow::Partition(
        PartitionId(row.partition),
        required("record", row.record)?.read()?,
    ))
}

fn meta_group_row(row: disk::MetaGroupRow) -> Result<MetaRow, Invalid> {
    Ok(MetaRow::Meta(required("record", row.record)?.read()?))
}

fn keys_row(row: disk::KeysRow) -> Result<MetaRow, Invalid> {
    Ok(MetaRow::Keys(ClusterSecrets {
        version: row.version,
        current: secret_from_disk(&row.current)?,
        previous: row.previous.as_ref().map(secret_from_disk).transpose()?,
        token: row.token.as_ref().map(secret_from_disk).transpose()?,
    }))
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
            weight: if self.weight == 1 { 0 } else { self.weight },
            protocol: self.protocol,
            wants_name_owners: self.wants_name_owners,
            operator_secret: self.operator_secret.as_ref().map(ToDisk::to_disk),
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
        })
    }
}
