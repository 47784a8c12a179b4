//! The copy of the service registry's rows on a node without a replica of the registry's group, so
//! that the node can serve requests after a restart even if it reaches no other node.
//!
//! As for [`super::meta_copy`], changes are not synced, and the rows are under a prefix of their
//! own.
//!
//! After a recovery from a lost majority, the log may have different entries under the same
//! indexes. So a copy is used only in the recovery generation in which it was written.

use std::sync::Arc;

use bytes::Bytes;
use callboard_storage::codec::StoredValue;
use callboard_storage::{Error, KeyValue, StateBatch, StateDb, StateTable, StateView, keyspace};

use super::group_state::AppliedState;
use super::registry_tables::copy_rows;
use super::row_prefixes::RowPrefixes;
use super::snapshot::delete_rows;
use crate::convert::registry::{RegistryRow, RegistryUpdate};
use crate::convert::{CopyRecord, Storable};
use crate::type_config::{log_id, log_term};

/// A change to one row of the copy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CopiedChange {
    /// The row was created or replaced.
    Put(RegistryRow),
    /// The row with this key was deleted.
    Delete(Bytes),
}

/// The registry's rows on the disk of a node that has no replica of them.
#[derive(Clone)]
pub struct RegistryCopy {
    db: Arc<dyn StateDb>,
    row_prefixes: Arc<RowPrefixes>,
    /// The prefix of the rows, or `None` if there is no copy.
    row_prefix: Option<u64>,
    /// The current recovery generation. The copy's index is stored as a log id with this in place
    /// of the term, which a node without a replica does not know.
    recovery_generation: u64,
}

impl RegistryCopy {
    pub(crate) fn open(
        db: Arc<dyn StateDb>,
        row_prefixes: Arc<RowPrefixes>,
        recovery_generation: u64,
    ) -> Result<Self, Error> {
        let row_prefix = row_prefix(&*db)?;
        Ok(Self {
            db,
            row_prefixes,
            row_prefix,
            recovery_generation,
        })
    }

    /// Reads about `limit` bytes of rows, starting at key `from`. Returns `None` if there is no
    /// complete copy of this recovery generation.
    ///
    /// # Errors
    ///
    /// The store cannot be read, or a row is corrupt.
    pub fn rows(&self, from: &[u8], limit: usize) -> Result<Option<RegistryUpdate>, Error> {
        let Some(row_prefix) = self.row_prefix else {
            return Ok(None);
        };
        match AppliedState::read(&*self.db, row_prefix)?.last {
            Some(last) if log_term(&last) == self.recovery_generation => {
                copy_rows(&*self.db, row_prefix, last.index, (from, None), limit).map(Some)
            }
            Some(_) | None => Ok(None),
        }
    }

    /// Writes rows that have changed. With them the copy is complete up to log `index`.
    ///
    /// # Errors
    ///
    /// [`Error::Stopped`]: there is no copy yet, so [`replace`](Self::replace) must come first. Or
    /// the store cannot be written.
    pub fn write_changes(&self, changes: Vec<CopiedChange>, index: u64) -> Result<(), Error> {
        let Some(row_prefix) = self.row_prefix else {
            return Err(Error::Stopped);
        };

        let mut batch = StateBatch::default();
        for change in changes {
            match change {
                CopiedChange::Put(row) => {
                    let (key, value) = encode_row(row_prefix, row);
                    batch.put(StateTable::State, key, value);
                }
                CopiedChange::Delete(key) => {
                    batch.delete(StateTable::State, keyspace::registry_row(row_prefix, &key));
                }
            }
        }

        self.put_index(&mut batch, row_prefix, index);
        self.db.write(batch)
    }

    /// Writes a copy that is complete up to log `index`, and deletes this one. `rows` are in key
    /// order. Blocks.
    ///
    /// The rows go straight into files, so they are not in memory a second time. After a crash, the
    /// node has either copy, and its start deletes the rows of the other one.
    ///
    /// # Errors
    ///
    /// The keys are not in ascending order, or the store cannot be written.
    pub fn replace(
        self,
        rows: impl Iterator<Item = RegistryRow>,
        index: u64,
    ) -> Result<Self, Error> {
        let row_prefix = self.row_prefixes.allocate()?;
        self.db.ingest(
            StateTable::State,
            &mut rows.map(|row| Ok(encode_row(row_prefix, row))),
        )?;
        self.db.flush()?;

        let mut batch = StateBatch::default();
        // Read the old copy's prefix from the store, not from `self`: an earlier call may have
        // failed after it changed the stored one.
        if let Some(former) = self::row_prefix(&*self.db)? {
            delete_rows(&mut batch, former);
        }
        batch.put(
            StateTable::System,
            keyspace::registry_copy(),
            CopyRecord { row_prefix }.encode(),
        );
        self.put_index(&mut batch, row_prefix, index);
        self.db.write(batch)?;
        self.db.flush()?;

        Ok(Self {
            row_prefix: Some(row_prefix),
            ..self
        })
    }

    fn put_index(&self, batch: &mut StateBatch, row_prefix: u64, index: u64) {
        batch.put(
            StateTable::System,
            keyspace::applied(row_prefix),
            log_id(self.recovery_generation, index).encode(),
        );
    }
}

fn encode_row(row_prefix: u64, row: RegistryRow) -> KeyValue {
    let key = keyspace::registry_row(row_prefix, &row.key);
    let stored = StoredValue {
        expires_at: None,
        revision: row.revision,
        value: row.value,
    };
    (key, stored.encode())
}

/// Reads the prefix of the copy's rows, if there is a copy.
pub fn row_prefix(view: &(impl StateView + ?Sized)) -> Result<Option<u64>, Error> {
    let record = view.get(StateTable::System, &keyspace::registry_copy())?;
    record
        .map(|record| Ok(CopyRecord::decode(&record)?.row_prefix))
        .transpose()
}

#[cfg(test)]
mod tests {
    use callboard_storage::MemoryDisk;

    use super::*;

    fn open(disk: &MemoryDisk) -> RegistryCopy {
        open_in(0, disk)
    }

    fn open_in(recovery_generation: u64, disk: &MemoryDisk) -> RegistryCopy {
        let db = disk.open().state;
        RegistryCopy::open(
            db.clone(),
            Arc::new(RowPrefixes::open(db).unwrap()),
            recovery_generation,
        )
        .unwrap()
    }

    fn row(key: &'static str, revision: u64) -> RegistryRow {
        RegistryRow {
            key: key.into(),
            revision,
            value: "{}".into(),
        }
    }

    fn copy(index: u64, rows: Vec<RegistryRow>) -> Option<RegistryUpdate> {
        Some(RegistryUpdate::Copy {
            index,
            rows,
            next: None,
        })
    }

    #[test]
    fn a_restarted_node_finds_the_rows_of_a_complete_copy() {
        let disk = MemoryDisk::new();
        assert_eq!(open(&disk).rows(b"", 9).unwrap(), None);
        let kept = open(&disk)
            .replace([row("a", 1), row("b", 2)].into_iter(), 2)
            .unwrap();
        kept.write_changes(
            vec![
                CopiedChange::Delete("a".into()),
                CopiedChange::Put(row("c", 5)),
            ],
            7,
        )
        .unwrap();
        kept.db.flush().unwrap();
        disk.crash();
        let kept = open(&disk);
        assert_eq!(
            kept.rows(b"", 999).unwrap(),
            copy(7, vec![row("b", 2), row("c", 5)])
        );
        assert_eq!(kept.rows(b"c", 999).unwrap(), copy(7, vec![row("c", 5)]));
    }

    #[test]
    fn a_copy_is_used_until_the_next_one_is_complete_and_then_is_deleted() {
        let disk = MemoryDisk::new();
        let former = open(&disk).replace([row("a", 1)].into_iter(), 1).unwrap();
        let db = former.db.clone();
        // The store refuses rows that are out of order.
        assert!(
            former
                .clone()
                .replace([row("c", 2), row("b", 2)].into_iter(), 2)
                .is_err()
        );
        assert_eq!(
            open(&disk).rows(b"", 999).unwrap(),
            copy(1, vec![row("a", 1)])
        );
        let former_prefix = former.row_prefix.unwrap();
        former.replace([row("b", 3)].into_iter(), 3).unwrap();
        assert!(
            !keyspace::row_prefixes(&*db)
                .unwrap()
                .contains(&former_prefix)
        );
        disk.crash();
        assert_eq!(
            open(&disk).rows(b"", 999).unwrap(),
            copy(3, vec![row("b", 3)])
        );
    }

    #[test]
    fn a_copy_from_before_a_recovery_is_not_used() {
        let disk = MemoryDisk::new();
        open(&disk)
            .replace([row("lost", 8)].into_iter(), 8)
            .unwrap();
        let kept = open_in(5, &disk);
        assert_eq!(kept.rows(b"", 999).unwrap(), None);
        kept.replace([row("new", 7)].into_iter(), 7).unwrap();
        assert_eq!(
            open_in(5, &disk).rows(b"", 999).unwrap(),
            copy(7, vec![row("new", 7)])
        );
    }
}
