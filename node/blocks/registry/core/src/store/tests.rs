//! A node that copies the rows piece by piece, while they change, ends with the same rows.

use bytes::Bytes;
use callboard_machine::registry::RowWrite;
use proptest::prelude::*;

use super::*;

fn write() -> impl Strategy<Value = RowWrite> {
    let key = "[ab]{1,2}".prop_map(|text| Bytes::from([&[4], text.as_bytes()].concat()));
    prop_oneof![
        4 => (key.clone(), "[xy]").prop_map(|(key, value)| RowWrite::Put { key, value: Bytes::from(value) }),
        2 => key.clone().prop_map(|key| RowWrite::Delete { key }),
        1 => key.prop_map(|prefix| RowWrite::DeleteBelow { prefix }),
    ]
}

fn all_rows(store: &RowStore) -> Vec<StoredRow> {
    store.scan(b"").cloned().collect()
}

#[test]
fn a_row_of_an_older_copy_or_change_does_not_replace_a_newer_one() {
    let key = Bytes::from_static(b"\x04a");
    let put = |value| RowWrite::Put {
        key: key.clone(),
        value: Bytes::from_static(value),
    };
    let mut store = RowStore::default();
    store.apply(7, [&put(b"new")]);
    let before = all_rows(&store);
    let copied = || StoredRow::new(&key, 6, b"old");
    assert_eq!(store.put(copied()), None);
    assert_eq!(store.replace_range(6, (b"", None), vec![copied()]), []);
    assert_eq!(store.replace_range(6, (b"", None), Vec::new()), []);
    assert_eq!(
        store.apply(6, [&put(b"old"), &RowWrite::Delete { key: key.clone() }]),
        []
    );
    assert_eq!((all_rows(&store), store.index), (before, 7));
}

#[test]
fn a_row_grows_by_more_than_a_status() {
    let put = |key: &'static [u8], size| RowWrite::Put {
        key: Bytes::from_static(key),
        value: vec![b'x'; size].into(),
    };
    let mut store = RowStore::default();
    store.apply(1, [&put(b"\x04a", 100)]);
    for (write, grows) in [
        (put(b"\x04a", 50), false),
        (put(b"\x04a", 110), false),
        (put(b"\x04a", 200), true),
        (put(b"\x04b", 1), true),
        (
            RowWrite::Delete {
                key: Bytes::from_static(b"\x04a"),
            },
            false,
        ),
    ] {
        assert_eq!(store.is_enlarged_by(&write), grows, "{write:?}");
    }
}

proptest! {
    #[test]
    fn a_row_returns_what_it_was_made_of(key: Vec<u8>, revision: u64, value: Vec<u8>) {
        let row = StoredRow::new(&key, revision, &value);
        prop_assert_eq!((row.key(), row.revision(), row.value()), (&*key, revision, &*value));
        prop_assert_eq!(row.size(), key.len() + value.len());
    }

    #[test]
    fn a_copy_made_while_rows_change_is_equal_in_the_end(
        before in proptest::collection::vec(write(), 0..20),
        during in proptest::collection::vec(write(), 3..4),
        old in proptest::collection::vec(write(), 0..6),
    ) {
        let mut source = RowStore::default();
        let mut index = 10;
        for write in &before {
            index += 1;
            source.apply(index, [write]);
        }
        // The copy begins with an older state, of which some rows are still right.
        let mut copy = RowStore::default();
        copy.apply(5, &old);
        let (begun, mut log) = (source.index(), Vec::new());
        let bounds: [&[u8]; 4] = [b"", b"\x04a", b"\x04b", b"\x05"];
        for (piece, write) in during.iter().enumerate() {
            let (from, to) = (bounds[piece], bounds[piece + 1]);
            let rows = source.range(from, Some(to)).cloned().collect();
            copy.replace_range(source.index(), (from, Some(to)), rows);
            index += 1;
            source.apply(index, [write]);
            log.push((index, write));
        }
        copy.set_index(begun);
        for (index, write) in log {
            copy.apply(index, [write]);
        }
        prop_assert_eq!(all_rows(&copy), all_rows(&source));
        prop_assert_eq!(copy.bytes(), all_rows(&source).iter().map(StoredRow::size).sum::<usize>());
        prop_assert_eq!(&copy.counts, &source.counts);
        prop_assert_eq!(copy.index(), source.index());
    }
}
