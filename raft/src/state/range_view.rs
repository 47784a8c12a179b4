//! Restricts scans over several actors to those that belong to the partition.
//!
//! After a split, the rows of both halves are mixed under one row prefix. Lists, the index of due
//! times, snapshots and backups all read through a [`RangeView`]. A read of one actor needs none:
//! the owner has checked that actor.

use std::ops::{Deref, Range};

use bytes::Bytes;
use callboard_storage::{Error, KeyValue, StateTable, StateView, keyspace};
use callboard_types::{ActorKey, HashRange};

/// The number of unwanted rows to skip before seeking past their actor. A seek costs about as much
/// as reading this many rows.
const MAX_SKIPPED_BEFORE_SEEK: usize = 32;

/// A view whose [`StateView::visit`] leaves out the values and reminders of actors outside a range.
pub struct RangeView<V> {
    view: V,
    /// The range of visible actors, or `None` if all are visible.
    range: Option<HashRange>,
}

impl<V> RangeView<V> {
    pub fn new(view: V, range: Option<HashRange>) -> Self {
        Self { view, range }
    }
}

impl<V: Deref<Target: StateView> + Send + Sync> StateView for RangeView<V> {
    fn get(&self, table: StateTable, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.view.get(table, key)
    }

    fn visit(
        &self,
        table: StateTable,
        rows: Range<Bytes>,
        visitor: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), Error> {
        // System rows belong to no actor, so they are not filtered.
        match self.range.filter(|_| table != StateTable::System) {
            Some(range) => visit_actors(
                &*self.view,
                table,
                rows,
                |actor| range.contains(actor),
                visitor,
            ),
            None => self.view.visit(table, rows, visitor),
        }
    }

    /// Scans backwards without filtering, because only system rows are read this way.
    fn scan_back(
        &self,
        table: StateTable,
        rows: Range<Bytes>,
        limit: usize,
    ) -> Result<Vec<KeyValue>, Error> {
        self.view.scan_back(table, rows, limit)
    }

    /// Returns the size of the rows, including those of actors outside the range.
    fn stored_bytes(&self, table: StateTable, rows: Range<Bytes>) -> Result<u64, Error> {
        self.view.stored_bytes(table, rows)
    }
}

/// Visits the rows of the actors for which `is_wanted` holds. Skipping an unwanted actor costs only
/// a few rows, however many it has.
pub fn visit_actors(
    view: &(impl StateView + ?Sized),
    table: StateTable,
    mut rows: Range<Bytes>,
    is_wanted: impl Fn(&ActorKey) -> bool,
    visitor: &mut dyn FnMut(&[u8], &[u8]) -> bool,
) -> Result<(), Error> {
    loop {
        // The current actor: where its rows end, whether it is wanted, and how many of its rows
        // were skipped if not.
        let mut actor_end = Bytes::new();
        let mut is_included = false;
        let mut skipped = 0;
        let mut parse_error = None;

        view.visit(table, rows.clone(), &mut |key, value| {
            if *key >= *actor_end {
                match keyspace::parse_actor_rows(table, key) {
                    Ok((actor, actor_rows)) => {
                        actor_end = actor_rows.end;
                        is_included = is_wanted(&actor);
                        skipped = 0;
                    }
                    Err(error) => {
                        parse_error = Some(error);
                        return false;
                    }
                }
            }

            if is_included {
                visitor(key, value)
            } else {
                skipped += 1;
                skipped < MAX_SKIPPED_BEFORE_SEEK
            }
        })?;

        if skipped < MAX_SKIPPED_BEFORE_SEEK {
            return parse_error.map_or(Ok(()), Err);
        }
        // The visit has stopped in an unwanted actor with many rows. Seek past it.
        rows.start = actor_end;
    }
}

#[cfg(test)]
mod tests {
    use callboard_storage::{MemoryDisk, StateBatch};
    use callboard_types::{PartitionId, Timestamp};

    use super::*;

    #[test]
    fn the_halves_of_a_range_show_each_row_once_whatever_the_size_of_its_actor() {
        let (db, mut batch) = (MemoryDisk::new().open().state, StateBatch::default());
        for number in 0..3 * MAX_SKIPPED_BEFORE_SEEK {
            let cat = ActorKey::new("default", "Cat", number.to_string());
            for name in (0..number).map(|name| name.to_string()) {
                batch.put(
                    StateTable::State,
                    keyspace::actor_state(1, &cat, &name),
                    Bytes::new(),
                );
                batch.put(
                    StateTable::Reminder,
                    keyspace::reminder(1, &cat, &name),
                    Bytes::new(),
                );
                batch.put(
                    StateTable::Reminder,
                    keyspace::due(1, Timestamp(name.len() as i64), &cat, &name),
                    Bytes::new(),
                );
            }
        }
        db.write(batch).unwrap();
        for table in [StateTable::State, StateTable::Reminder] {
            let all = db
                .keys(table, keyspace::prefix_range(1), usize::MAX)
                .unwrap();
            for half in (HashRange {
                partition: PartitionId(0),
                modulus: 1,
            })
            .halves()
            {
                let is_own = |key: &&Bytes| {
                    half.contains(&keyspace::parse_actor_rows(table, key).unwrap().0)
                };
                let own: Vec<_> = all.iter().filter(is_own).cloned().collect();
                assert!(!own.is_empty() && own.len() < all.len());
                let view = RangeView::new(&*db, Some(half));
                assert_eq!(
                    view.keys(table, keyspace::prefix_range(1), usize::MAX)
                        .unwrap(),
                    own
                );
                assert_eq!(
                    view.keys(table, keyspace::prefix_range(1), 3).unwrap(),
                    own[..3]
                );
            }
        }
    }
}
