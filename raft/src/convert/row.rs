//! Protobuf conversions for the rows of a partition and of a node, and for snapshot chunks.

use bytes::Bytes;
use callboard_machine::partition::{DroppedFiring, LastWrite, PartitionOwnership, StoredReminder};
use callboard_proto::disk;
use callboard_storage::{KeyValue, StateTable};
use callboard_types::{Activation, Epoch, NodeId, ReplicaId, Timestamp, WriteNumber};
use xxhash_rust::xxh3::Xxh3;

use super::command::{actor_from_disk, actor_to_disk};
use super::{FromDisk, Invalid, ReadAs, ToDisk, required, stores};

stores! {
    ReplicaRecord => Replica,
    CopyRecord => MetaCopy,
    StoredReminder => Reminder,
    DroppedFiring => DroppedFiring,
    PartitionOwnership => Ownership,
    ClockRecord => Clock,
    DroppedCount => DroppedCount,
    LastWrite => LastWrite,
    SnapshotChunk => SnapshotChunk,
}

/// Where the rows of a replica are in the state store. A row prefix is a number at the start of
/// each key, which keeps the rows of different replicas apart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicaPrefixes {
    /// The row prefix of its values and reminders. The halves of a split share it.
    pub data: u64,
    /// The row prefix of its system rows. No other replica has system rows there.
    pub system: u64,
}

impl ReplicaPrefixes {
    /// Uses one prefix for all rows, as a replica does that started empty or from a snapshot.
    pub const fn single(row_prefix: u64) -> Self {
        Self {
            data: row_prefix,
            system: row_prefix,
        }
    }

    /// Returns the row prefix in `table`.
    pub const fn for_table(self, table: StateTable) -> u64 {
        match table {
            StateTable::State | StateTable::Reminder => self.data,
            StateTable::System => self.system,
        }
    }
}

/// A replica of this node and the prefixes of its rows, or the last dropped replica of its group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicaRecord {
    /// The id under which it votes.
    pub replica: u64,
    /// The prefixes of the replica's rows. Installing a snapshot changes them.
    pub prefixes: ReplicaPrefixes,
    /// Whether the replica's log and rows are deleted or about to be. The record stays, so that the
    /// id is never used again.
    pub dropped: bool,
}

impl ToDisk<disk::Replica> for ReplicaRecord {
    fn to_disk(&self) -> disk::Replica {
        let ReplicaPrefixes { data, system } = self.prefixes;
        let system_prefix = (system != data).then_some(system);
        disk::Replica {
            replica: self.replica,
            incarnation: data,
            system_prefix,
            dropped: self.dropped,
        }
    }
}

impl FromDisk<disk::Replica> for ReplicaRecord {
    fn from_disk(record: disk::Replica) -> Result<Self, Invalid> {
        let prefixes = ReplicaPrefixes {
            data: record.incarnation,
            system: record.system_prefix.unwrap_or(record.incarnation),
        };
        Ok(Self {
            replica: record.replica,
            prefixes,
            dropped: record.dropped,
        })
    }
}

/// The row prefix of the copy of a group that this node keeps while it has no replica of the group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CopyRecord {
    /// The prefix of the copy's rows in the state store.
    pub row_prefix: u64,
}

impl ToDisk<disk::MetaCopy> for CopyRecord {
    fn to_disk(&self) -> disk::MetaCopy {
        disk::MetaCopy {
            incarnation: self.row_prefix,
        }
    }
}

impl FromDisk<disk::MetaCopy> for CopyRecord {
    fn from_disk(record: disk::MetaCopy) -> Result<Self, Invalid> {
        Ok(Self {
            row_prefix: record.incarnation,
        })
    }
}

/// The highest proposer clock seen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClockRecord(pub Timestamp);

impl ToDisk<disk::Clock> for ClockRecord {
    fn to_disk(&self) -> disk::Clock {
        disk::Clock {
            at: self.0.as_micros(),
        }
    }
}

impl FromDisk<disk::Clock> for ClockRecord {
    fn from_disk(clock: disk::Clock) -> Result<Self, Invalid> {
        Ok(Self(Timestamp::from_micros(clock.at)))
    }
}

/// The number of stored records of dropped firings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DroppedCount(pub u64);

impl ToDisk<disk::DroppedCount> for DroppedCount {
    fn to_disk(&self) -> disk::DroppedCount {
        disk::DroppedCount { kept: self.0 }
    }
}

impl FromDisk<disk::DroppedCount> for DroppedCount {
    fn from_disk(count: disk::DroppedCount) -> Result<Self, Invalid> {
        Ok(Self(count.kept))
    }
}

impl ToDisk<disk::Reminder> for StoredReminder {
    fn to_disk(&self) -> disk::Reminder {
        disk::Reminder {
            spec: Some(self.spec.to_disk()),
            generation: self.reminder_version,
            occurrence: self.occurrence,
            due: self.due.as_micros(),
            registered: self.registered.as_micros(),
            dropped: self.dropped,
            skipped: self.skipped,
        }
    }
}

impl FromDisk<disk::Reminder> for StoredReminder {
    fn from_disk(reminder: disk::Reminder) -> Result<Self, Invalid> {
        Ok(Self {
            spec: required("spec", reminder.spec)?.read()?,
            reminder_version: reminder.generation,
            occurrence: reminder.occurrence,
            due: Timestamp::from_micros(reminder.due),
            registered: Timestamp::from_micros(reminder.registered),
            dropped: reminder.dropped,
            skipped: reminder.skipped,
        })
    }
}

impl ToDisk<disk::DroppedFiring> for DroppedFiring {
    fn to_disk(&self) -> disk::DroppedFiring {
        disk::DroppedFiring {
            actor: Some(actor_to_disk(&self.actor)),
            name: self.name.clone(),
            generation: self.reminder_version,
            occurrence: self.occurrence,
            due: self.due.as_micros(),
            dropped_at: self.dropped_at.as_micros(),
            reason: self.reason.clone(),
            data: self.data.clone(),
        }
    }
}

impl FromDisk<disk::DroppedFiring> for DroppedFiring {
    fn from_disk(firing: disk::DroppedFiring) -> Result<Self, Invalid> {
        Ok(Self {
            actor: actor_from_disk(required("actor", firing.actor)?),
            name: firing.name,
            reminder_version: firing.generation,
            occurrence: firing.occurrence,
            due: Timestamp::from_micros(firing.due),
            dropped_at: Timestamp::from_micros(firing.dropped_at),
            reason: firing.reason,
            data: firing.data,
        })
    }
}

impl ToDisk<disk::Ownership> for PartitionOwnership {
    fn to_disk(&self) -> disk::Ownership {
        disk::Ownership {
            epoch: self.epoch.0,
            node: self.node.0,
            replica: self.replica.0,
            nonce: self.nonce,
        }
    }
}

impl FromDisk<disk::Ownership> for PartitionOwnership {
    fn from_disk(owner: disk::Ownership) -> Result<Self, Invalid> {
        Ok(Self {
            epoch: Epoch(owner.epoch),
            node: NodeId(owner.node),
            replica: ReplicaId(owner.replica),
            nonce: owner.nonce,
        })
    }
}

impl ToDisk<disk::LastWrite> for LastWrite {
    fn to_disk(&self) -> disk::LastWrite {
        disk::LastWrite {
            epoch: self.epoch.0,
            activation: self.activation.0,
            number: self.number.0,
            response: Some(self.response.to_disk()),
        }
    }
}

impl FromDisk<disk::LastWrite> for LastWrite {
    fn from_disk(write: disk::LastWrite) -> Result<Self, Invalid> {
        Ok(Self {
            epoch: Epoch(write.epoch),
            activation: Activation(write.activation),
            number: WriteNumber(write.number),
            response: required("response", write.response)?.read()?,
        })
    }
}

/// One piece of a snapshot.
#[derive(Debug, Clone, PartialEq)]
pub enum SnapshotChunk {
    /// Rows of one table, in key order; the keys are without their prefix.
    Rows {
        /// The table of all these rows. The tables come in the order of [`StateTable::ALL`].
        table: StateTable,
        /// The rows: about 128 KiB at most, unless one row is larger.
        rows: Vec<KeyValue>,
    },
    /// The end of the snapshot, with the number of all rows before it.
    End {
        /// The total number of rows sent. The receiver compares it with its own count, to notice a
        /// lost chunk.
        rows: u64,
    },
}

const fn table_number(table: StateTable) -> u32 {
    match table {
        StateTable::State => 1,
        StateTable::Reminder => 2,
        StateTable::System => 3,
    }
}

fn table_from_number(number: u32) -> Result<StateTable, Invalid> {
    let table = StateTable::ALL
        .into_iter()
        .find(|table| table_number(*table) == number);
    table.ok_or(Invalid::OutOfRange {
        what: "table",
        value: number.into(),
    })
}

/// Computes the checksum of a chunk. The lengths are hashed too, so that the checksum changes when
/// a byte moves from a key to its value.
fn checksum(table: u32, rows: &[disk::SnapshotRow], total_rows: Option<u64>) -> u64 {
    let mut hash = Xxh3::new();
    hash.update(&table.to_le_bytes());
    for part in rows.iter().flat_map(|row| [&row.key, &row.value]) {
        hash.update(&(part.len() as u64).to_le_bytes());
        hash.update(part);
    }
    hash.update(&total_rows.unwrap_or(u64::MAX).to_le_bytes());
    hash.digest()
}

impl ToDisk<disk::SnapshotChunk> for SnapshotChunk {
    fn to_disk(&self) -> disk::SnapshotChunk {
        let row = |(key, value): &(Bytes, Bytes)| disk::SnapshotRow {
            key: key.clone(),
            value: value.clone(),
        };
        let (table, rows, total_rows) = match self {
            SnapshotChunk::Rows { table, rows } => {
                (table_number(*table), rows.iter().map(row).collect(), None)
            }
            SnapshotChunk::End { rows } => (0, Vec::new(), Some(*rows)),
        };

        let checksum = checksum(table, &rows, total_rows);
        disk::SnapshotChunk {
            table,
            rows,
            checksum,
            total_rows,
        }
    }
}

impl FromDisk<disk::SnapshotChunk> for SnapshotChunk {
    fn from_disk(chunk: disk::SnapshotChunk) -> Result<Self, Invalid> {
        if checksum(chunk.table, &chunk.rows, chunk.total_rows) != chunk.checksum {
            return Err(Invalid::Inconsistent("the checksum does not match".into()));
        }

        match chunk.total_rows {
            Some(rows) if chunk.table == 0 && chunk.rows.is_empty() => {
                Ok(SnapshotChunk::End { rows })
            }
            Some(_) => Err(Invalid::Inconsistent(
                "the end of a snapshot holds rows".into(),
            )),
            None => {
                let rows = chunk
                    .rows
                    .into_iter()
                    .map(|row| (row.key, row.value))
                    .collect();
                Ok(SnapshotChunk::Rows {
                    table: table_from_number(chunk.table)?,
                    rows,
                })
            }
        }
    }
}
