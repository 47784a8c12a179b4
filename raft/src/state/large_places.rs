//! Finds the actors that take much of the disk, without reading their rows. The buckets of state
//! stores and the shards of topics are stored like actors, and are found too.
//!
//! The store knows the size of any range of keys. A range that is too large is halved between two
//! actors, again and again, until it is small or has only one actor. So the work grows with the
//! size of the store divided by the limit.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use callboard_storage::{Error, StateTable, StateView, keyspace};
use callboard_types::{ActorKey, GroupId};

use super::shared_rows;

/// Returns the actors, buckets and shards whose values take more than `limit` bytes, each with its
/// size.
pub fn find(view: &dyn StateView, limit: u64) -> Result<Vec<(ActorKey, u64)>, Error> {
    let holds_actors =
        |(group, _): &(GroupId, _)| matches!(group, GroupId::Partition(id) if id.holds_actors());
    let replicas = shared_rows::users(view)?.into_iter().filter(holds_actors);
    let prefixes: BTreeSet<u64> = replicas.map(|(_, record)| record.prefixes.data).collect();
    search(
        view,
        prefixes.into_iter().map(keyspace::prefix_range).collect(),
        limit,
    )
}

/// Bisects the `pending` key ranges, and returns the actors that exceed `limit`.
fn search(
    view: &dyn StateView,
    mut pending: Vec<Range<Bytes>>,
    limit: u64,
) -> Result<Vec<(ActorKey, u64)>, Error> {
    let first_key_in = |rows| Ok::<_, Error>(view.keys(StateTable::State, rows, 1)?.pop());
    let mut found = Vec::new();

    while let Some(rows) = pending.pop() {
        if view.stored_bytes(StateTable::State, rows.clone())? <= limit {
            continue;
        }

        let last = view.scan_back(StateTable::State, rows.clone(), 1)?.pop();
        let first = first_key_in(rows.clone())?;
        let (Some(first), Some((last, _))) = (first, last) else {
            continue;
        };
        let (actor, actor_rows) = keyspace::parse_actor_rows(StateTable::State, &first)?;
        if last < actor_rows.end {
            // The range has only this actor.
            let bytes = view.stored_bytes(StateTable::State, actor_rows)?;
            found.extend((bytes > limit).then_some((actor, bytes)));
            continue;
        }

        let middle = first_key_in(middle_key(&first, &last)..rows.end.clone())?.unwrap_or(last);
        // Divide where the middle actor begins, but keep at least the first actor in the lower
        // half.
        let (_, middle_actor_rows) = keyspace::parse_actor_rows(StateTable::State, &middle)?;
        let boundary = middle_actor_rows.start.max(actor_rows.end);
        pending.extend([actor_rows.start..boundary.clone(), boundary..rows.end]);
    }
    Ok(found)
}

/// Returns a key midway between `first` and `last`, and not greater than `last`.
fn middle_key(first: &[u8], last: &[u8]) -> Bytes {
    let common = first
        .iter()
        .zip(last)
        .take_while(|(left, right)| left == right)
        .count();
    let middle = first
        .get(common)
        .zip(last.get(common))
        .map(|(low, high)| high - (high - low) / 2);
    last[..common].iter().copied().chain(middle).collect()
}

#[cfg(test)]
mod tests {
    use callboard_storage::{MemoryDisk, StateBatch};
    use proptest::collection::btree_map;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn exactly_the_places_above_the_limit_are_found(rows_by_id in btree_map("[a-c\0é]{0,4}", 1..20_u64, 0..40)) {
            let (db, mut batch) = (MemoryDisk::new().open().state, StateBatch::default());
            let place = |id: &String| ActorKey::new("default", "Cat", id.as_str());
            for (id, row) in rows_by_id.iter().flat_map(|(id, rows)| (0..*rows).map(move |row| (id, row))) {
                let key = keyspace::actor_state(7, &place(id), &row.to_string());
                batch.put(StateTable::State, key, vec![0; 1_000].into());
            }
            db.write(batch).unwrap();
            let found = search(&*db, vec![keyspace::prefix_range(7)], 15_000).unwrap();
            let found: BTreeSet<_> = found.into_iter().map(|(place, _)| place).collect();
            prop_assert_eq!(found, rows_by_id.iter().filter(|(_, rows)| **rows >= 15).map(|(id, _)| place(id)).collect());
        }
    }
}
