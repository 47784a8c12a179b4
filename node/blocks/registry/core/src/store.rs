//! The rows of the registry in memory, as every node has them.
//!
//! A row is a JSON text, in the form in which the API shows it: lists of rows become responses
//! without being parsed. Large rows, such as the texts of contracts, stay on the disks of the
//! replicas ([`keys::is_large`]).
//!
//! A change may arrive twice, or after a full copy has brought a newer row. So a change never
//! replaces a newer row.

mod row;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Bound;

use callboard_machine::registry::RowWrite;

use self::row::RowByKey;
pub use self::row::StoredRow;
use crate::keys::{self, RegistryTable};

/// An upper bound on the bytes by which a new status or timestamp enlarges a row.
const SMALL_CHANGE: usize = 64;

/// All rows but the large ones, in the order of their keys.
#[derive(Debug, Clone, Default)]
pub struct RowStore {
    rows: BTreeSet<RowByKey>,
    /// The number of rows under each [`keys::count_prefix`].
    counts: HashMap<Box<[u8]>, usize>,
    /// The total size of all keys and values.
    bytes: usize,
    /// Every entry up to this log index has been applied.
    index: u64,
}

/// The insertion, update or deletion of a row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RowChange {
    /// The row's key, as encoded by [`RowKey`](crate::keys::RowKey).
    pub key: Box<[u8]>,
    /// The row before the change, or `None` if it is new.
    pub before: Option<StoredRow>,
    /// The row after the change, or `None` if it was deleted.
    pub after: Option<StoredRow>,
}

impl RowStore {
    /// The log index up to which this store is complete.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// Records that the store is complete up to this log index. Entries that change no row move the
    /// index, too.
    pub fn set_index(&mut self, index: u64) {
        self.index = index;
    }

    /// The size of all keys and values, without the overhead of the tables.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether a write adds a row, or enlarges one by more than a new status does.
    pub fn is_enlarged_by(&self, write: &RowWrite) -> bool {
        match write {
            RowWrite::Put { key, value } if !keys::is_large(key) => self
                .get(key)
                .is_none_or(|stored| value.len() > stored.value().len() + SMALL_CHANGE),
            RowWrite::Put { .. } | RowWrite::Delete { .. } | RowWrite::DeleteBelow { .. } => false,
        }
    }

    /// The number of rows in all tables.
    pub fn len(&self) -> usize {
        self.rows.len()
    }

    /// Whether no table has a row.
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Returns the row with this key.
    ///
    /// Returns `None` if there is no such row, or if it is a [large row](keys::is_large), which is
    /// not kept in memory.
    pub fn get(&self, key: &[u8]) -> Option<&StoredRow> {
        self.rows.get(key).map(|RowByKey(row)| row)
    }

    /// Iterates over the rows whose key begins with `prefix`, in key order.
    pub(crate) fn scan<'a>(&'a self, prefix: &'a [u8]) -> impl Iterator<Item = &'a StoredRow> {
        self.scan_from(prefix, prefix)
    }

    /// Iterates over the rows whose key begins with `prefix`, in key order, starting at the key
    /// `first`.
    pub fn scan_from<'a>(
        &'a self,
        prefix: &'a [u8],
        first: &[u8],
    ) -> impl Iterator<Item = &'a StoredRow> + use<'a> {
        self.range(prefix.max(first), None)
            .take_while(move |row| row.key().starts_with(prefix))
    }

    fn range<'a>(
        &'a self,
        from: &[u8],
        to: Option<&[u8]>,
    ) -> impl Iterator<Item = &'a StoredRow> + use<'a> {
        let end = to.map_or(Bound::Unbounded, Bound::Excluded);
        self.rows
            .range::<[u8], _>((Bound::Included(from), end))
            .map(|RowByKey(row)| row)
    }

    /// Returns a copy that has only the rows of `tables`.
    pub fn clone_tables(&self, tables: &[RegistryTable]) -> Self {
        let mut copy = Self {
            index: self.index,
            ..Self::default()
        };
        for table in tables {
            for row in self.scan(&[*table as u8]) {
                copy.put(row.clone());
            }
        }
        copy
    }

    /// How many rows the tenant of `key` has in its table.
    pub fn count(&self, key: &[u8]) -> usize {
        self.counts
            .get(keys::count_prefix(key))
            .copied()
            .unwrap_or(0)
    }

    /// How many rows each domain has in a table whose keys begin with a domain.
    pub fn count_by_domain(&self, table: RegistryTable) -> BTreeMap<String, usize> {
        let mut counts = BTreeMap::new();
        for (prefix, count) in self
            .counts
            .iter()
            .filter(|(prefix, _)| table.contains(prefix))
        {
            let domain = keys::decode_parts(prefix).into_iter().next();
            *counts.entry(domain.unwrap_or_default()).or_default() += count;
        }
        counts
    }

    /// Applies the writes of the entry at log `index`, and returns what has changed.
    pub fn apply<'a>(
        &mut self,
        index: u64,
        writes: impl IntoIterator<Item = &'a RowWrite>,
    ) -> Vec<RowChange> {
        let mut changes = Vec::new();
        for write in writes {
            match write {
                RowWrite::Put { key, value } if !keys::is_large(key) => {
                    changes.extend(self.put(StoredRow::new(key, index, value)));
                }
                RowWrite::Put { .. } => {}
                RowWrite::Delete { key } => changes.extend(self.delete(index, key)),
                RowWrite::DeleteBelow { prefix } => {
                    let deleted_keys: Vec<Box<[u8]>> =
                        self.scan(prefix).map(|row| row.key().into()).collect();
                    for key in &deleted_keys {
                        changes.extend(self.delete(index, key));
                    }
                }
            }
        }

        self.index = self.index.max(index);
        changes
    }

    /// Inserts or replaces a row, unless the stored one is newer.
    pub fn put(&mut self, row: StoredRow) -> Option<RowChange> {
        if self
            .get(row.key())
            .is_some_and(|stored| stored.revision() > row.revision())
        {
            return None;
        }

        let before = self
            .rows
            .replace(RowByKey(row.clone()))
            .map(|RowByKey(before)| before);
        self.bytes += row.size();
        match &before {
            Some(before) => self.bytes -= before.size(),
            None => {
                *self
                    .counts
                    .entry(keys::count_prefix(row.key()).into())
                    .or_default() += 1
            }
        }

        Some(RowChange {
            key: row.key().into(),
            before,
            after: Some(row),
        })
    }

    fn delete(&mut self, index: u64, key: &[u8]) -> Option<RowChange> {
        if self.get(key)?.revision() > index {
            return None;
        }

        let RowByKey(row) = self.rows.take(key)?;
        self.bytes -= row.size();
        if let Some(count) = self.counts.get_mut(keys::count_prefix(key)) {
            *count -= 1;
            if *count == 0 {
                self.counts.remove(keys::count_prefix(key));
            }
        }

        debug_assert!(
            !self.rows.is_empty() || (self.bytes == 0 && self.counts.is_empty()),
            "an empty store has no bytes and no counts"
        );
        Some(RowChange {
            key: key.into(),
            before: Some(row),
            after: None,
        })
    }

    /// Replaces the key range `from..to` with `rows`, which are sorted and as of log `index`.
    ///
    /// A full copy of the store arrives in several such pieces. If `to` is `None`, the range has no
    /// end.
    pub fn replace_range(
        &mut self,
        index: u64,
        (from, to): (&[u8], Option<&[u8]>),
        rows: Vec<StoredRow>,
    ) -> Vec<RowChange> {
        let is_stale = |key: &&[u8]| {
            rows.binary_search_by(|copied| copied.key().cmp(key))
                .is_err()
        };
        let stale_keys: Vec<Box<[u8]>> = self
            .range(from, to)
            .map(StoredRow::key)
            .filter(is_stale)
            .map(Box::from)
            .collect();

        let mut changes = Vec::new();
        for key in &stale_keys {
            changes.extend(self.delete(index, key));
        }

        for row in rows {
            if self.get(row.key()) != Some(&row) {
                changes.extend(self.put(row));
            }
        }
        changes
    }
}

#[cfg(test)]
mod tests;
