//! The tables of the in-memory state store, and a point-in-time view of them.

use std::collections::BTreeMap;
use std::ops::{Bound, Range};
use std::sync::Arc;

use bytes::Bytes;

use super::faults::DiskHealth;
use crate::{Error, KeyValue, StateBatch, StateTable, StateView, keyspace};

/// The simulated compression. With [`super::MemoryDisk::randomize`], flushed rows take this many
/// times less space than their keys and values.
const COMPRESSION_RATIO: u64 = 3;

/// The tables of the state store. Cheap to clone: a table is copied only when it is written next.
#[derive(Clone, Default)]
pub(super) struct TableCopies {
    state: Arc<BTreeMap<Bytes, Bytes>>,
    reminder: Arc<BTreeMap<Bytes, Bytes>>,
    system: Arc<BTreeMap<Bytes, Bytes>>,
}

impl TableCopies {
    fn table(&self, table: StateTable) -> &BTreeMap<Bytes, Bytes> {
        match table {
            StateTable::State => &self.state,
            StateTable::Reminder => &self.reminder,
            StateTable::System => &self.system,
        }
    }

    pub(super) fn table_mut(&mut self, table: StateTable) -> &mut BTreeMap<Bytes, Bytes> {
        Arc::make_mut(match table {
            StateTable::State => &mut self.state,
            StateTable::Reminder => &mut self.reminder,
            StateTable::System => &mut self.system,
        })
    }

    pub(super) fn write(&mut self, batch: StateBatch) {
        for (table, range) in batch.delete_ranges {
            let deleted_keys: Vec<Bytes> = self
                .range(table, range)
                .map(|(key, _)| key.clone())
                .collect();
            let rows = self.table_mut(table);
            deleted_keys.iter().for_each(|key| drop(rows.remove(key)));
        }

        for (table, key) in batch.deletes {
            self.table_mut(table).remove(&key);
        }
        for (table, key, value) in batch.puts {
            self.table_mut(table).insert(key, value);
        }
    }

    /// The rows of a range. An empty or inverted range has none.
    pub(super) fn range(
        &self,
        table: StateTable,
        range: Range<Bytes>,
    ) -> impl DoubleEndedIterator<Item = (&Bytes, &Bytes)> {
        let end = range.end.max(range.start.clone());
        self.table(table)
            .range((Bound::Included(range.start), Bound::Excluded(end)))
    }

    pub(super) fn get(
        &self,
        health: &DiskHealth,
        table: StateTable,
        key: &[u8],
    ) -> Result<Option<Bytes>, Error> {
        let single_key = Bytes::copy_from_slice(key)..keyspace::after(key);
        if health.unreadable_range(table, &single_key).is_some() {
            return Err(health.read_error());
        }
        Ok(self.table(table).get(key).cloned())
    }

    pub(super) fn visit(
        &self,
        health: &DiskHealth,
        table: StateTable,
        range: Range<Bytes>,
        visitor: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), Error> {
        let unreadable = health.unreadable_range(table, &range);
        let end = unreadable
            .as_ref()
            .map_or(range.end, |keys| keys.start.clone());

        let wants_more = self
            .range(table, range.start..end)
            .all(|(key, value)| visitor(key, value));
        if wants_more && unreadable.is_some() {
            Err(health.read_error())
        } else {
            Ok(())
        }
    }

    pub(super) fn scan_back(
        &self,
        health: &DiskHealth,
        table: StateTable,
        range: Range<Bytes>,
        limit: usize,
    ) -> Result<Vec<KeyValue>, Error> {
        let unreadable = health.unreadable_range(table, &range);
        let start = unreadable
            .as_ref()
            .map_or(range.start, |keys| keys.end.clone());

        let rows = self.range(table, start..range.end).rev().take(limit);
        let rows: Vec<_> = rows
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect();
        if rows.len() < limit && unreadable.is_some() {
            Err(health.read_error())
        } else {
            Ok(rows)
        }
    }

    /// The bytes of the keys and values in a range.
    pub(super) fn bytes(&self, table: StateTable, range: Range<Bytes>) -> u64 {
        self.range(table, range)
            .map(|(key, value)| (key.len() + value.len()) as u64)
            .sum()
    }
}

/// A point-in-time copy of the state. Unlike the stores, it stays readable after a crash: it only
/// has data that the process could already read before.
pub(super) struct MemoryView {
    pub(super) rows: TableCopies,
    /// The flushed rows, if the store is randomized. Only they count for a size then.
    pub(super) flushed: Option<TableCopies>,
    pub(super) health: DiskHealth,
}

impl StateView for MemoryView {
    fn get(&self, table: StateTable, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.rows.get(&self.health, table, key)
    }

    fn visit(
        &self,
        table: StateTable,
        range: Range<Bytes>,
        visitor: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), Error> {
        self.rows.visit(&self.health, table, range, visitor)
    }

    fn scan_back(
        &self,
        table: StateTable,
        range: Range<Bytes>,
        limit: usize,
    ) -> Result<Vec<KeyValue>, Error> {
        self.rows.scan_back(&self.health, table, range, limit)
    }

    fn stored_bytes(&self, table: StateTable, range: Range<Bytes>) -> Result<u64, Error> {
        Ok(match &self.flushed {
            Some(flushed) => flushed.bytes(table, range) / COMPRESSION_RATIO,
            None => self.rows.bytes(table, range),
        })
    }
}
