//! A batch reads as the store would after the batch was written.

use callboard_storage::MemoryDisk;
use proptest::prelude::*;

use super::*;

#[derive(Debug, Clone)]
enum Op {
    Put(u8, u8, u8),
    Delete(u8, u8),
    /// All rows of one group of keys.
    Clear(u8),
    /// Stores the pending writes and continues.
    Store,
}

fn key(group: u8, row: u8) -> Bytes {
    Bytes::copy_from_slice(&[group, row])
}

fn group_range(group: u8) -> Range<Bytes> {
    Bytes::copy_from_slice(&[group])..Bytes::copy_from_slice(&[group + 1])
}

fn ops() -> impl Strategy<Value = Vec<Op>> {
    let op = prop_oneof![
        6 => (0..3u8, any::<u8>(), any::<u8>()).prop_map(|(group, row, value)| Op::Put(group, row, value)),
        2 => (0..3u8, any::<u8>()).prop_map(|(group, row)| Op::Delete(group, row)),
        1 => (0..3u8).prop_map(Op::Clear),
        1 => Just(Op::Store),
    ];
    prop::collection::vec(op, 0..400)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn reads_see_the_batch_and_the_stored_batch_gives_the_same(ops in ops()) {
        let stores = MemoryDisk::new().open();
        let db = stores.state;
        let mut batch = WriteBatch::new(db.clone());
        let mut model = BTreeMap::new();
        for op in ops {
            match op {
                Op::Put(group, row, value) => {
                    batch.put(StateTable::State, key(group, row), Bytes::copy_from_slice(&[value]));
                    model.insert(key(group, row), Bytes::copy_from_slice(&[value]));
                }
                Op::Delete(group, row) => {
                    batch.delete(StateTable::State, key(group, row));
                    model.remove(&key(group, row));
                }
                Op::Clear(group) => {
                    batch.delete_range(StateTable::State, group_range(group)).unwrap();
                    model.retain(|key, _| key[0] != group);
                }
                Op::Store => db.write(batch.take()).unwrap(),
            }
        }
        let expected: Vec<KeyValue> = model.into_iter().collect();
        let all = key(0, 0)..key(9, 0);
        prop_assert_eq!(&batch.scan(StateTable::State, all.clone(), usize::MAX).unwrap(), &expected);
        let few = batch.scan(StateTable::State, all.clone(), 3).unwrap();
        prop_assert_eq!(&few[..], &expected[..expected.len().min(3)]);
        for group in 0..3 {
            let first = expected.iter().map(|(key, _)| key.clone()).find(|key| key[0] == group);
            prop_assert_eq!(batch.first_key(StateTable::State, group_range(group)).unwrap(), first);
        }
        for (key, value) in &expected {
            prop_assert_eq!(batch.get(StateTable::State, key.clone()).unwrap(), Some(value.clone()));
        }
        db.write(batch.take()).unwrap();
        prop_assert_eq!(db.scan(StateTable::State, all, usize::MAX).unwrap(), expected);
    }
}

#[test]
fn a_deleted_range_hides_stored_rows_and_shows_later_writes() {
    let db = MemoryDisk::new().open().state;
    let mut stored = StateBatch::default();
    (0..=u8::MAX)
        .for_each(|row| stored.put(StateTable::State, key(1, row), Bytes::from_static(b"old")));
    db.write(stored).unwrap();
    let mut batch = WriteBatch::new(db.clone());
    batch
        .delete_range(StateTable::State, group_range(1))
        .unwrap();
    batch.put(StateTable::State, key(1, 7), Bytes::from_static(b"after"));
    assert_eq!(batch.get(StateTable::State, key(1, 6)).unwrap(), None);
    let expected = vec![(key(1, 7), Bytes::from_static(b"after"))];
    assert_eq!(
        batch.scan(StateTable::State, group_range(1), 9).unwrap(),
        expected
    );
    db.write(batch.take()).unwrap();
    assert_eq!(
        db.scan(StateTable::State, group_range(1), 9).unwrap(),
        expected
    );
}

#[test]
fn a_deleted_range_inside_another_one_shows_no_row_again() {
    let db = MemoryDisk::new().open().state;
    let mut stored = StateBatch::default();
    (0..=u8::MAX)
        .for_each(|row| stored.put(StateTable::State, key(1, row), Bytes::from_static(b"old")));
    db.write(stored).unwrap();
    let mut batch = WriteBatch::new(db.clone());
    for range in [
        group_range(1),
        group_range(1).start..key(1, 100),
        key(1, 10)..key(1, 150),
    ] {
        batch.delete_shard_range(range).unwrap();
    }
    assert_eq!(batch.get(StateTable::State, key(1, 200)).unwrap(), None);
    db.write(batch.take()).unwrap();
    assert_eq!(db.scan(StateTable::State, group_range(1), 9).unwrap(), []);
}

#[test]
fn rows_of_a_deleted_range_do_not_count_for_the_limit_of_a_scan() {
    let db = MemoryDisk::new().open().state;
    let mut stored = StateBatch::default();
    (0..=u8::MAX)
        .for_each(|row| stored.put(StateTable::State, key(1, row), Bytes::from_static(b"old")));
    stored.put(StateTable::State, key(2, 0), Bytes::from_static(b"next"));
    db.write(stored).unwrap();
    let mut batch = WriteBatch::new(db);
    batch
        .delete_range(StateTable::State, group_range(1))
        .unwrap();
    let expected = vec![(key(2, 0), Bytes::from_static(b"next"))];
    assert_eq!(
        batch
            .scan(StateTable::State, key(1, 0)..key(3, 0), 1)
            .unwrap(),
        expected
    );
}
