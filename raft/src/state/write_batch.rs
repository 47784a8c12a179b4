//! The writes of one apply batch, on top of the stored state that they will change.
//!
//! Reads see the batch's earlier writes; nothing reaches the store before [`WriteBatch::take`].
//! Deleting a range hides the stored rows in it, but rows that the batch writes there afterwards
//! are visible.
//!
//! Invariant: the batch keeps only the last write of a key, so the order of deletes and puts in it
//! does not matter.

use std::collections::BTreeMap;
use std::ops::{Bound, Range};
use std::sync::Arc;

use bytes::Bytes;
use callboard_proto::calls::{CapturedKind, CapturedWrite};
use callboard_storage::{Error, KeyValue, StateBatch, StateDb, StateTable, keyspace};

/// Up to this many keys are deleted one by one, more keys as a range. Each deleted range slows down
/// later reads near it a little.
const MAX_SINGLE_DELETES: usize = 64;
/// The limit on single deletes for the rows of a topic's shard. It is lower because a row may have
/// 16 events, and because the store reclaims the disk space of a shard's deleted ranges early.
const MAX_SINGLE_SHARD_DELETES: usize = 4;

/// Writes that are not stored yet, and reads that see them.
pub struct WriteBatch {
    db: Arc<dyn StateDb>,
    /// The last write of each key. `None` is a delete.
    writes: BTreeMap<(StateTable, Bytes), Option<Bytes>>,
    /// Deleted ranges, from start to end. They are few, and may overlap.
    cleared: BTreeMap<(StateTable, Bytes), Bytes>,
    bytes: usize,
    /// The writes of one command, in their order, while a backup captures them.
    captured: Option<Vec<CapturedWrite>>,
}

impl WriteBatch {
    /// Creates an empty batch on top of `db`.
    pub fn new(db: Arc<dyn StateDb>) -> Self {
        Self {
            db,
            writes: BTreeMap::new(),
            cleared: BTreeMap::new(),
            bytes: 0,
            captured: None,
        }
    }

    /// Starts recording the writes of values and reminders.
    pub fn begin_capture(&mut self) {
        self.captured = Some(Vec::new());
    }

    /// Stops recording and returns the writes since [`WriteBatch::begin_capture`], or `None` if no
    /// capture was started.
    pub fn end_capture(&mut self) -> Option<Vec<CapturedWrite>> {
        self.captured.take()
    }

    fn capture(&mut self, table: StateTable, key: &Bytes, value: Option<&Bytes>) {
        let Some(captured) = &mut self.captured else {
            return;
        };
        let kind = match table {
            StateTable::State => CapturedKind::Value,
            StateTable::Reminder if keyspace::is_reminder(key) => CapturedKind::Reminder,
            StateTable::Reminder | StateTable::System => return,
        };

        captured.push(CapturedWrite {
            kind: kind.into(),
            key: key.clone(),
            value: value.cloned(),
        });
    }

    /// Key and value bytes written so far.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the batch's last write of the key, or else the stored value.
    ///
    /// # Errors
    ///
    /// The store cannot be read.
    pub fn get(&self, table: StateTable, key: Bytes) -> Result<Option<Bytes>, Error> {
        let table_key = (table, key);
        if let Some(write) = self.writes.get(&table_key) {
            return Ok(write.clone());
        }

        let (table, key) = table_key;
        if self.is_cleared(table, &key) {
            Ok(None)
        } else {
            self.db.get(table, &key)
        }
    }

    fn is_cleared(&self, table: StateTable, key: &Bytes) -> bool {
        let mut earlier_ranges = self.cleared.range(..=(table, key.clone()));
        earlier_ranges.any(|((cleared, _), end)| *cleared == table && key < end)
    }

    /// Writes a value, replacing any earlier write of the key in this batch.
    pub fn put(&mut self, table: StateTable, key: Bytes, value: Bytes) {
        self.capture(table, &key, Some(&value));
        self.bytes += key.len() + value.len();
        self.writes.insert((table, key), Some(value));
    }

    /// Hides the key, whether it is stored or was written in this batch.
    pub fn delete(&mut self, table: StateTable, key: Bytes) {
        self.capture(table, &key, None);
        self.bytes += key.len();
        self.writes.insert((table, key), None);
    }

    /// Deletes every row of `range`. In the state table, a backup records this as the deletion of
    /// all values of one actor.
    ///
    /// # Errors
    ///
    /// The store cannot be read.
    pub fn delete_range(&mut self, table: StateTable, range: Range<Bytes>) -> Result<(), Error> {
        if table == StateTable::State
            && let Some(captured) = &mut self.captured
        {
            let kind = CapturedKind::AllValues.into();
            captured.push(CapturedWrite {
                kind,
                key: range.start.clone(),
                value: None,
            });
        }

        self.clear(table, range, MAX_SINGLE_DELETES).map(drop)
    }

    /// Deletes a range of one shard's rows, like [`WriteBatch::delete_range`].
    ///
    /// # Errors
    ///
    /// The store cannot be read.
    pub fn delete_shard_range(&mut self, range: Range<Bytes>) -> Result<(), Error> {
        let has_rows = self.clear(StateTable::State, range.clone(), MAX_SINGLE_SHARD_DELETES)?;

        if has_rows && let Some(captured) = &mut self.captured {
            let kind = CapturedKind::ValueRange.into();
            captured.push(CapturedWrite {
                kind,
                key: range.start,
                value: Some(range.end),
            });
        }
        Ok(())
    }

    /// Deletes up to `max_single_deletes` rows one by one, and more as a range. Returns whether the
    /// range had any rows.
    fn clear(
        &mut self,
        table: StateTable,
        range: Range<Bytes>,
        max_single_deletes: usize,
    ) -> Result<bool, Error> {
        let written: Vec<_> = self
            .writes_in(table, &range)
            .map(|(key, _)| key.clone())
            .collect();
        let stored = self
            .db
            .keys_if_few(table, range.clone(), max_single_deletes)?;
        let has_rows =
            !written.is_empty() || stored.as_ref().is_none_or(|stored| !stored.is_empty());

        self.bytes += range.start.len() + range.end.len();
        if let Some(stored) =
            stored.filter(|stored| stored.len() + written.len() <= max_single_deletes)
        {
            let keys = stored.into_iter().chain(written);
            self.writes.extend(keys.map(|key| ((table, key), None)));
        } else {
            written
                .into_iter()
                .for_each(|key| drop(self.writes.remove(&(table, key))));
            let end = self.cleared.entry((table, range.start)).or_default();
            *end = range.end.max(end.clone());
        }
        Ok(has_rows)
    }

    fn writes_in(
        &self,
        table: StateTable,
        range: &Range<Bytes>,
    ) -> impl Iterator<Item = (&Bytes, &Option<Bytes>)> + use<'_> {
        let bounds = (
            Bound::Included((table, range.start.clone())),
            Bound::Excluded((table, range.end.clone())),
        );
        self.writes
            .range(bounds)
            .map(|((_, key), write)| (key, write))
    }

    /// Returns the lowest key of `range`. Unlike [`Self::scan`], it copies no value, and later
    /// writes cost nothing.
    ///
    /// # Errors
    ///
    /// The store cannot be read.
    pub fn first_key(
        &self,
        table: StateTable,
        range: Range<Bytes>,
    ) -> Result<Option<Bytes>, Error> {
        let mut first = self
            .writes_in(table, &range)
            .find(|(_, write)| write.is_some())
            .map(|(key, _)| key.clone());

        // A stored key may precede the first written one.
        let before = range.start..first.clone().unwrap_or(range.end);
        if !before.is_empty() {
            self.db.visit(table, before, &mut |key, _| {
                let key = Bytes::copy_from_slice(key);
                let is_deleted =
                    self.is_cleared(table, &key) || self.writes.contains_key(&(table, key.clone()));
                if !is_deleted {
                    first = Some(key);
                }
                // Continue only past deleted keys.
                is_deleted
            })?;
        }
        Ok(first)
    }

    /// Returns up to `limit` rows of `range`, in key order.
    ///
    /// # Errors
    ///
    /// The store cannot be read.
    pub fn scan(
        &self,
        table: StateTable,
        range: Range<Bytes>,
        limit: usize,
    ) -> Result<Vec<KeyValue>, Error> {
        let written: BTreeMap<Bytes, Option<Bytes>> = self
            .writes_in(table, &range)
            .map(|(key, write)| (key.clone(), write.clone()))
            .collect();

        let mut merged = BTreeMap::new();
        self.db.visit(table, range, &mut |key, value| {
            let key = Bytes::copy_from_slice(key);
            if !self.is_cleared(table, &key) && !written.contains_key(&key) {
                merged.insert(key, Some(Bytes::copy_from_slice(value)));
            }
            merged.len() < limit
        })?;

        merged.extend(written);
        Ok(merged
            .into_iter()
            .filter_map(|(key, value)| value.map(|value| (key, value)))
            .take(limit)
            .collect())
    }

    /// Returns everything written, to be stored atomically, and empties the batch.
    pub fn take(&mut self) -> StateBatch {
        let mut batch = StateBatch::default();
        for ((table, start), end) in std::mem::take(&mut self.cleared) {
            batch.delete_range(table, start..end);
        }
        for ((table, key), write) in std::mem::take(&mut self.writes) {
            match write {
                Some(value) => batch.put(table, key, value),
                None => batch.delete(table, key),
            }
        }

        self.bytes = 0;
        batch
    }
}

#[cfg(test)]
mod tests;
