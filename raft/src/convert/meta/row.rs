//! Encodes and decodes the meta group's rows.
//!
//! A row's key is a table and a name in it. The value repeats the name, so that a value alone says
//! which row it is.

use bytes::{BufMut, Bytes};
use callboard_machine::meta::{ClusterSecrets, MetaKey, MetaRow, OperatorSecret};
use callboard_proto::disk;
use callboard_storage::Error;
use callboard_types::{NodeId, PartitionId, ProofId, Timestamp};

use super::{secret_from_disk, secret_to_disk, token_from_disk, token_to_disk};
use crate::convert::{FromDisk, Invalid, ReadAs, Stored, ToDisk, corrupt, required};

// The numbers of the tables. They are part of the disk format.
const CLUSTER: u8 = 1;
const NODE: u8 = 2;
const PARTITION: u8 = 3;
const TYPE: u8 = 4;
const META_GROUP: u8 = 5;
const KEYS: u8 = 6;
const PROTOCOL: u8 = 7;
const ENROLMENT_TOKEN: u8 = 8;
const REVOKED: u8 = 9;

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
        MetaKey::EnrolmentToken(proof) => (
            ENROLMENT_TOKEN,
            Bytes::copy_from_slice(&proof.0.to_be_bytes()),
        ),
        MetaKey::Revoked(proof) => (REVOKED, Bytes::copy_from_slice(&proof.0.to_be_bytes())),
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
        MetaRow::EnrolmentToken(proof, token) => token_to_disk(*proof, token).into_record(),
        MetaRow::Revoked(proof, at) => disk::RevokedRow {
            proof: proof.0,
            at: at.as_micros(),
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
        ENROLMENT_TOKEN => disk::EnrolmentTokenRow::from_record(value)
            .and_then(|row| or_corrupt("enrolment token row", token_from_disk(row)))
            .map(|(proof, token)| MetaRow::EnrolmentToken(proof, token)),
        REVOKED => disk::RevokedRow::from_record(value)
            .map(|row| MetaRow::Revoked(ProofId(row.proof), Timestamp::from_micros(row.at))),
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
