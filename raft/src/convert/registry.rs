//! Protobuf conversions for the service registry's commands, and for the updates that its followers
//! get. A follower keeps a copy of the registry's rows outside Raft.

use std::sync::Arc;

use bytes::Bytes;
use callboard_machine::registry::{RegistryCommand, RowCheck, RowWrite};
use callboard_proto::{disk, raft};
use callboard_storage::Error;

use super::{FromDisk, Invalid, ReadAs, Storable, Stored, ToDisk, corrupt, required};

/// A registry row as a replica stores it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegistryRow {
    /// The key that the registry built, without the store's row prefix.
    pub key: Bytes,
    /// The log index of the entry that wrote it.
    pub revision: u64,
    /// The value, which is opaque to the group.
    pub value: Bytes,
}

/// An update that is sent to a follower of the registry.
#[derive(Debug, Clone, PartialEq)]
pub enum RegistryUpdate {
    /// The commands after the follower's position that changed rows, up to this log index. Only
    /// their writes are sent to other nodes.
    Entries {
        /// Each command with its log index, in ascending order.
        entries: Vec<(u64, Arc<RegistryCommand>)>,
        /// The log index that the follower reaches with them, inclusive.
        upto: u64,
    },
    /// The rows from the requested key on, up to `next`, as they are at this log index or a little
    /// later. `next` is `None` after the last row.
    ///
    /// Newer rows are safe: the follower then applies the commands after `index`, and those never
    /// replace a newer row.
    Copy {
        /// The log index after which the follower requests commands once it has all rows.
        index: u64,
        /// The rows, in key order.
        rows: Vec<RegistryRow>,
        /// The key from which to request the next page.
        next: Option<Bytes>,
    },
}

impl Storable for RegistryUpdate {
    fn encode(&self) -> Bytes {
        use raft::registry_update::Update;

        let update = match self {
            RegistryUpdate::Entries { entries, upto } => {
                let entry = |(index, command): &(u64, Arc<RegistryCommand>)| raft::RegistryEntry {
                    index: *index,
                    writes: command.writes.iter().map(RowWrite::to_disk).collect(),
                };
                Update::Entries(raft::RegistryEntries {
                    upto: *upto,
                    entries: entries.iter().map(entry).collect(),
                })
            }
            RegistryUpdate::Copy { index, rows, next } => {
                let row = |row: &RegistryRow| {
                    let RegistryRow {
                        key,
                        revision,
                        value,
                    } = row.clone();
                    raft::CopiedRow {
                        key,
                        revision,
                        value,
                    }
                };
                Update::Copy(raft::RegistryCopy {
                    index: *index,
                    rows: rows.iter().map(row).collect(),
                    next: next.clone(),
                })
            }
        };

        raft::RegistryUpdate {
            update: Some(update),
        }
        .into_record()
    }

    fn decode(record: &[u8]) -> Result<Self, Error> {
        use raft::registry_update::Update;
        const RECORD_NAME: &str = "registry update";

        let invalid = |reason: Invalid| corrupt(RECORD_NAME, reason);
        match required("update", raft::RegistryUpdate::from_record(record)?.update)
            .map_err(invalid)?
        {
            Update::Entries(raft::RegistryEntries { upto, entries }) => {
                let entries = entries
                    .into_iter()
                    .map(entry_from_proto)
                    .collect::<Result<_, _>>()
                    .map_err(invalid)?;
                Ok(RegistryUpdate::Entries { entries, upto })
            }
            Update::Copy(raft::RegistryCopy { index, rows, next }) => {
                let row = |row: raft::CopiedRow| RegistryRow {
                    key: row.key,
                    revision: row.revision,
                    value: row.value,
                };
                Ok(RegistryUpdate::Copy {
                    index,
                    rows: rows.into_iter().map(row).collect(),
                    next,
                })
            }
        }
    }
}

/// Converts an entry of an update to its log index and a command that contains only its writes.
fn entry_from_proto(entry: raft::RegistryEntry) -> Result<(u64, Arc<RegistryCommand>), Invalid> {
    let writes = entry
        .writes
        .into_iter()
        .map(disk::RowWrite::read)
        .collect::<Result<_, _>>()?;

    let command = RegistryCommand {
        id: 0,
        checks: Vec::new(),
        writes,
        response: Bytes::new(),
    };
    Ok((entry.index, Arc::new(command)))
}

impl ToDisk<disk::RegistryCommand> for RegistryCommand {
    fn to_disk(&self) -> disk::RegistryCommand {
        disk::RegistryCommand {
            id: Bytes::copy_from_slice(&self.id.to_be_bytes()),
            checks: self.checks.iter().map(RowCheck::to_disk).collect(),
            writes: self.writes.iter().map(RowWrite::to_disk).collect(),
            answer: self.response.clone(),
        }
    }
}

impl FromDisk<disk::RegistryCommand> for RegistryCommand {
    fn from_disk(command: disk::RegistryCommand) -> Result<Self, Invalid> {
        let disk::RegistryCommand {
            id,
            checks,
            writes,
            answer: response,
        } = command;

        let id = <[u8; 16]>::try_from(&*id)
            .map_err(|_| Invalid::Inconsistent("an id has 16 bytes".to_owned()))?;
        let checks = checks
            .into_iter()
            .map(disk::RowCheck::read)
            .collect::<Result<_, _>>()?;
        let writes = writes
            .into_iter()
            .map(disk::RowWrite::read)
            .collect::<Result<_, _>>()?;

        Ok(Self {
            id: u128::from_be_bytes(id),
            checks,
            writes,
            response,
        })
    }
}

impl ToDisk<disk::RowCheck> for RowCheck {
    fn to_disk(&self) -> disk::RowCheck {
        use disk::row_check::Check;

        let check = match self {
            RowCheck::Revision { key, revision } => Check::Revision(disk::RowRevision {
                key: key.clone(),
                revision: *revision,
            }),
            RowCheck::Present { key } => Check::Present(key.clone()),
            RowCheck::NoneBelow { prefix } => Check::NoneBelow(prefix.clone()),
        };
        disk::RowCheck { check: Some(check) }
    }
}

impl FromDisk<disk::RowCheck> for RowCheck {
    fn from_disk(check: disk::RowCheck) -> Result<Self, Invalid> {
        use disk::row_check::Check;

        Ok(match required("check", check.check)? {
            Check::Revision(disk::RowRevision { key, revision }) => {
                RowCheck::Revision { key, revision }
            }
            Check::Present(key) => RowCheck::Present { key },
            Check::NoneBelow(prefix) => RowCheck::NoneBelow { prefix },
        })
    }
}

impl ToDisk<disk::RowWrite> for RowWrite {
    fn to_disk(&self) -> disk::RowWrite {
        use disk::row_write::Write;

        let write = match self {
            RowWrite::Put { key, value } => Write::Put(disk::RowValue {
                key: key.clone(),
                value: value.clone(),
            }),
            RowWrite::Delete { key } => Write::Delete(key.clone()),
            RowWrite::DeleteBelow { prefix } => Write::DeleteBelow(prefix.clone()),
        };
        disk::RowWrite { write: Some(write) }
    }
}

impl FromDisk<disk::RowWrite> for RowWrite {
    fn from_disk(write: disk::RowWrite) -> Result<Self, Invalid> {
        use disk::row_write::Write;

        Ok(match required("write", write.write)? {
            Write::Put(disk::RowValue { key, value }) => RowWrite::Put { key, value },
            Write::Delete(key) => RowWrite::Delete { key },
            Write::DeleteBelow(prefix) => RowWrite::DeleteBelow { prefix },
        })
    }
}
