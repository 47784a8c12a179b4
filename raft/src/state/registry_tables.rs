//! The service registry's rows in the state store. A row has the format of an actor's value.
//!
//! The *outcome* of each recent command is stored too, so that a repeat gets the same response. A
//! second key orders the outcomes by revision (the log index), so that the oldest can be deleted.

use bytes::Bytes;
use callboard_machine::registry::RegistryRows;
use callboard_storage::codec::StoredValue;
use callboard_storage::{Error, StateDb, StateTable, keyspace};

use super::write_batch::WriteBatch;
use crate::convert::corrupt;
use crate::convert::registry::{RegistryRow, RegistryUpdate};

/// The maximum number of old outcomes that one command removes: more than it adds, so that their
/// number falls back to its limit.
const MAX_FORGOTTEN_PER_COMMAND: usize = 2;

/// The registry's tables during one apply batch.
pub struct RegistryTables<'a> {
    pub rows: &'a mut WriteBatch,
    pub row_prefix: u64,
    /// All outcomes whose order keys are below this one are forgotten. The next search begins here.
    /// Otherwise, until a compaction, the store would read the deleted keys again with each
    /// command.
    pub forgotten_before: &'a mut Bytes,
}

impl RegistryRows for RegistryTables<'_> {
    type Error = Error;

    fn revision(&self, key: &Bytes) -> Result<Option<u64>, Error> {
        let row = self.rows.get(
            StateTable::State,
            keyspace::registry_row(self.row_prefix, key),
        )?;
        row.map(|row| Ok(StoredValue::decode(&row)?.revision))
            .transpose()
    }

    fn contains_prefix(&self, prefix: &Bytes) -> Result<bool, Error> {
        let range = keyspace::registry_range(self.row_prefix, prefix);
        Ok(!self.rows.scan(StateTable::State, range, 1)?.is_empty())
    }

    fn put(&mut self, key: &Bytes, revision: u64, value: &Bytes) -> Result<(), Error> {
        let row = StoredValue {
            expires_at: None,
            revision,
            value: value.clone(),
        }
        .encode();
        self.rows.put(
            StateTable::State,
            keyspace::registry_row(self.row_prefix, key),
            row,
        );
        Ok(())
    }

    fn delete(&mut self, key: &Bytes) -> Result<(), Error> {
        self.rows.delete(
            StateTable::State,
            keyspace::registry_row(self.row_prefix, key),
        );
        Ok(())
    }

    fn delete_prefix(&mut self, prefix: &Bytes) -> Result<(), Error> {
        // Deletes each row by its key: deleted ranges of a batch must not overlap, and prefixes of
        // requests may.
        let mut range = keyspace::registry_range(self.row_prefix, prefix);
        loop {
            let rows = self
                .rows
                .scan(StateTable::State, range.clone(), super::SCAN_STEP)?;
            let Some((last, _)) = rows.last() else {
                return Ok(());
            };
            range.start = keyspace::after(last);
            rows.into_iter()
                .for_each(|(key, _)| self.rows.delete(StateTable::State, key));
        }
    }

    fn outcome(&self, id: u128) -> Result<Option<(u64, Bytes)>, Error> {
        let row = self
            .rows
            .get(StateTable::System, keyspace::outcome(self.row_prefix, id))?;
        row.map(|row| StoredValue::decode(&row).map(|outcome| (outcome.revision, outcome.value)))
            .transpose()
    }

    fn record_outcome(&mut self, id: u128, revision: u64, response: &Bytes) -> Result<(), Error> {
        let outcome = StoredValue {
            expires_at: None,
            revision,
            value: response.clone(),
        }
        .encode();
        self.rows.put(
            StateTable::System,
            keyspace::outcome(self.row_prefix, id),
            outcome,
        );

        let id = Bytes::copy_from_slice(&id.to_be_bytes());
        self.rows.put(
            StateTable::System,
            keyspace::outcome_order(self.row_prefix, revision),
            id,
        );
        Ok(())
    }

    fn forget_outcomes(&mut self, before: u64) -> Result<(), Error> {
        let mut range = keyspace::outcomes_before(self.row_prefix, before);
        if *self.forgotten_before > range.start {
            range.start = self.forgotten_before.clone();
        }

        for (key, id) in self
            .rows
            .scan(StateTable::System, range, MAX_FORGOTTEN_PER_COMMAND)?
        {
            let id = <[u8; 16]>::try_from(&*id)
                .map_err(|_| corrupt("outcome", "its id has another length"))?;
            self.rows.delete(
                StateTable::System,
                keyspace::outcome(self.row_prefix, u128::from_be_bytes(id)),
            );
            *self.forgotten_before = keyspace::after(&key);
            self.rows.delete(StateTable::System, key);
        }
        Ok(())
    }
}

/// Reads about `limit` bytes of the rows with keys in `from..end`, as one page of a copy.
///
/// `index` only labels the page. It must have been applied before this call, so the rows are at
/// least that recent.
pub fn copy_rows(
    db: &dyn StateDb,
    row_prefix: u64,
    index: u64,
    (from, end): (&[u8], Option<&[u8]>),
    limit: usize,
) -> Result<RegistryUpdate, Error> {
    let mut range = keyspace::registry_range(row_prefix, b"");
    range.start = keyspace::registry_row(row_prefix, from);
    if let Some(end) = end {
        range.end = keyspace::registry_row(row_prefix, end);
    }

    let mut pairs = Vec::new();
    let mut bytes = 0;
    // Reading through a view does not pollute the store's cache. Each node has these rows in memory
    // already.
    db.view()?
        .visit(StateTable::State, range, &mut |key, row| {
            bytes += key.len() + row.len();
            pairs.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(row)));
            bytes < limit
        })?;

    let decode = |(key, row): &(Bytes, Bytes)| {
        let (_, row_key) = keyspace::split_prefix(key)?;
        decode_row(key.slice_ref(row_key), row)
    };
    let rows = pairs
        .iter()
        .map(decode)
        .collect::<Result<Vec<RegistryRow>, Error>>()?;

    // Only a full page may have a successor.
    let next = rows
        .last()
        .filter(|_| bytes >= limit)
        .map(|last| keyspace::after(&last.key));
    Ok(RegistryUpdate::Copy { index, rows, next })
}

pub fn decode_row(key: Bytes, row: &Bytes) -> Result<RegistryRow, Error> {
    let StoredValue {
        revision, value, ..
    } = StoredValue::decode(row)?;
    Ok(RegistryRow {
        key,
        revision,
        value,
    })
}

#[cfg(test)]
mod tests {
    use callboard_storage::MemoryDisk;

    use super::*;

    /// A node gets each piece in one message, whose size is limited.
    #[test]
    fn a_copy_comes_in_pieces_of_about_the_limit_however_large_the_rows_are() {
        let db = MemoryDisk::new().open().state;
        let (rows, forgotten) = (&mut WriteBatch::new(db.clone()), &mut Bytes::new());
        let mut tables = RegistryTables {
            rows,
            row_prefix: 1,
            forgotten_before: forgotten,
        };
        for key in 0..5_u8 {
            tables
                .put(
                    &Bytes::copy_from_slice(&[key]),
                    1,
                    &Bytes::from_static(&[0; 1_000]),
                )
                .expect("writes");
        }
        db.write(tables.rows.take()).expect("stores");
        let (mut from, mut pieces) = (Some(Bytes::new()), Vec::new());
        while let Some(first) = from {
            let piece = copy_rows(&*db, 1, 1, (&first, None), 1_500).expect("reads");
            let RegistryUpdate::Copy { rows, next, .. } = piece else {
                panic!("this is no copy")
            };
            pieces.push(rows.iter().map(|row| row.key[0]).collect::<Vec<u8>>());
            from = next;
        }
        assert_eq!(pieces, [vec![0, 1], vec![2, 3], vec![4]]);
    }

    #[test]
    fn the_oldest_outcomes_are_forgotten_first() {
        let db = MemoryDisk::new().open().state;
        let (rows, forgotten) = (&mut WriteBatch::new(db.clone()), &mut Bytes::new());
        let mut tables = RegistryTables {
            rows,
            row_prefix: 1,
            forgotten_before: forgotten,
        };
        for index in 1..=6_u64 {
            tables
                .record_outcome(index.into(), index, &Bytes::new())
                .expect("writes");
        }
        for (before, left) in [(1, 1..=6), (5, 3..=6), (5, 5..=6), (5, 5..=6), (6, 6..=6)] {
            tables.forget_outcomes(before).expect("deletes");
            let known = (1..=6).filter(|id| tables.outcome(*id).expect("reads").is_some());
            assert_eq!(
                known.collect::<Vec<_>>(),
                left.collect::<Vec<_>>(),
                "before {before}"
            );
            db.write(tables.rows.take()).expect("stores");
        }
    }
}
