//! The rows that a backup contains: values, reminders and the rows of the registry. They travel
//! between nodes in their stored encoding, and the node that serves the backup decodes them.
//!
//! Deliberately absent: the index of due times, which follows from the reminders, and all rows of
//! [`StateTable::System`], which belong to one log.

use std::ops::Range;

use bytes::Bytes;
use callboard_machine::partition::{StateValue, StoredReminder};
use callboard_proto::calls::{BackupRows, CapturedKind, CapturedWrite};
use callboard_storage::{Error, StateTable, StateView, keyspace};
use callboard_types::{ActorKey, PartitionId};

use super::change_ring::{CAPTURE_PAGE_BYTES, ROW_OVERHEAD};
use super::partition_tables::decode_state_value;
use super::registry_tables::decode_row;
use crate::convert::registry::RegistryRow;
use crate::convert::{Storable, corrupt};

/// One row of a scan, or one change of a command.
#[derive(Debug, Clone, PartialEq)]
pub enum CapturedRow {
    /// A value of an actor under its key, even if it has expired. `None` marks a deletion.
    Value(ActorKey, String, Option<StateValue>),
    /// All values of an actor are deleted.
    NoValues(ActorKey),
    /// The values of a shard with these keys are deleted.
    NoValuesIn(ActorKey, Range<String>),
    /// A reminder of an actor under its name. `None` marks a deletion.
    Reminder(ActorKey, String, Option<StoredReminder>),
    /// A row of the registry, large or not.
    Registry(RegistryRow),
    /// The row of the registry with this key is deleted.
    NoRegistryRow(Bytes),
}

impl CapturedRow {
    /// Decodes what a replica of `log` has sent.
    ///
    /// # Errors
    ///
    /// [`Error::Corrupt`]: the key or the value is corrupt, or the kind is unknown.
    pub fn decode(log: PartitionId, write: &CapturedWrite) -> Result<Self, Error> {
        let value = write.value.as_ref();
        match write.kind() {
            CapturedKind::Value if !log.holds_actors() => {
                let (_, key) = keyspace::split_prefix(&write.key)?;
                let key = Bytes::copy_from_slice(key);
                match value {
                    Some(row) => decode_row(key, row).map(Self::Registry),
                    None => Ok(Self::NoRegistryRow(key)),
                }
            }
            CapturedKind::Value => {
                let (_, actor, key) = keyspace::parse_actor_state(&write.key)?;
                Ok(Self::Value(
                    actor,
                    key,
                    value.map(decode_state_value).transpose()?,
                ))
            }
            CapturedKind::AllValues => {
                let (_, actor, _) = keyspace::parse_actor_state(&write.key)?;
                Ok(Self::NoValues(actor))
            }
            CapturedKind::ValueRange => {
                let (_, actor, start) = keyspace::parse_actor_state(&write.key)?;
                let end = value.ok_or_else(|| corrupt("captured row", "its range has no end"))?;
                let (_, _, end) = keyspace::parse_actor_state(end)?;
                Ok(Self::NoValuesIn(actor, start..end))
            }
            CapturedKind::Reminder => {
                let (_, actor, name) = keyspace::parse_reminder(&write.key)?;
                Ok(Self::Reminder(
                    actor,
                    name,
                    value.map(|row| StoredReminder::decode(row)).transpose()?,
                ))
            }
            CapturedKind::Unspecified => Err(corrupt("captured row", "its kind is unknown")),
        }
    }
}

/// The tables of a scan, in its order. A cursor is a position in this list, and then a key without
/// its row prefix.
const SCANNED_TABLES: [(StateTable, CapturedKind); 2] = [
    (StateTable::State, CapturedKind::Value),
    (StateTable::Reminder, CapturedKind::Reminder),
];

/// Reads one page of the rows under `row_prefix`, from `cursor` on. The first cursor is empty. A
/// cursor is valid at each replica of the group.
pub fn scan_page(
    view: &dyn StateView,
    row_prefix: u64,
    cursor: &[u8],
) -> Result<BackupRows, Error> {
    let (first_table, start_key) = cursor.split_first().unwrap_or((&0, cursor));
    let mut rows = Vec::<CapturedWrite>::new();
    let mut bytes = 0;

    for (position, (table, kind)) in (0_u8..).zip(SCANNED_TABLES).skip(usize::from(*first_table)) {
        let mut range = match table {
            StateTable::Reminder => keyspace::reminders_range(row_prefix),
            StateTable::State | StateTable::System => keyspace::prefix_range(row_prefix),
        };
        if position == *first_table {
            range.start = keyspace::join_prefix(row_prefix, start_key)
                .clamp(range.start.clone(), range.end.clone());
        }

        view.visit(table, range, &mut |key, value| {
            bytes += key.len() + value.len() + ROW_OVERHEAD;
            rows.push(CapturedWrite {
                kind: kind.into(),
                key: Bytes::copy_from_slice(key),
                value: Some(Bytes::copy_from_slice(value)),
            });
            bytes < CAPTURE_PAGE_BYTES
        })?;

        if let Some(last) = rows.last().filter(|_| bytes >= CAPTURE_PAGE_BYTES) {
            let next_key = keyspace::after(&last.key);
            let (_, without_prefix) = keyspace::split_prefix(&next_key)?;
            let next = [[position].as_slice(), without_prefix].concat();
            return Ok(BackupRows {
                rows,
                next: next.into(),
            });
        }
    }

    Ok(BackupRows {
        rows,
        next: Bytes::new(),
    })
}
