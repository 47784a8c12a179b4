//! The conformance cases for the state store, which every storage engine must pass.
//!
//! A *crash* loses what was not flushed. A *row prefix* is the number that begins all keys of one
//! replica, and to *ingest* is to load sorted pairs in bulk.

use std::ops::Range;

use bytes::Bytes;
use callboard_types::{ActorKey, Timestamp};

use super::log::{all_entries, append, commit, entries};
use super::{ConformanceEngine, P0, bytes};
use crate::{Error, KeyValue, StateBatch, StateDb, StateTable, StateView, keyspace};

fn put(batch: &mut StateBatch, table: StateTable, key: &str, value: &str) {
    batch.put(table, bytes(key), bytes(value));
}

fn rows(view: &dyn StateView, table: StateTable) -> Vec<(String, String)> {
    let text = |part: Bytes| String::from_utf8_lossy(&part).into_owned();
    let all = view
        .scan(table, bytes("a")..bytes("zzz"), usize::MAX)
        .expect("scan");
    all.into_iter()
        .map(|(key, value)| (text(key), text(value)))
        .collect()
}

fn pair(key: &str, value: &str) -> (String, String) {
    (key.to_owned(), value.to_owned())
}

pub(super) fn a_batch_takes_effect_in_all_tables_ranges_first_puts_last(
    engine: &mut dyn ConformanceEngine,
) {
    let state = engine.open().state;
    let mut batch = StateBatch::default();
    for table in StateTable::ALL {
        put(&mut batch, table, "b", "old");
        put(&mut batch, table, "c", "old");
        put(&mut batch, table, "d", "old");
    }
    state.write(batch).unwrap();

    let mut batch = StateBatch::default();
    put(&mut batch, StateTable::State, "c", "new");
    batch.delete(StateTable::State, bytes("c"));
    batch.delete(StateTable::State, bytes("absent"));
    batch.delete_range(StateTable::State, bytes("b")..bytes("d"));
    batch.delete(StateTable::Reminder, bytes("d"));
    put(&mut batch, StateTable::System, "b", "new");
    assert!(!batch.is_empty());
    state.write(batch).unwrap();

    assert_eq!(
        rows(&*state, StateTable::State),
        [pair("c", "new"), pair("d", "old")]
    );
    assert_eq!(
        rows(&*state, StateTable::Reminder),
        [pair("b", "old"), pair("c", "old")]
    );
    assert_eq!(
        rows(&*state, StateTable::System),
        [pair("b", "new"), pair("c", "old"), pair("d", "old")]
    );
    assert_eq!(
        state.get(StateTable::State, b"c").unwrap(),
        Some(bytes("new"))
    );
    assert_eq!(state.get(StateTable::State, b"b").unwrap(), None);
}

pub(super) fn emptying_a_range_takes_its_keys_and_nothing_else(engine: &mut dyn ConformanceEngine) {
    let stores = engine.open();
    let key = |n: u32| bytes(&format!("k{n:05}"));
    let mut batch = StateBatch::default();
    for n in 0..3_000 {
        batch.put(StateTable::State, key(n), bytes("v"));
    }
    put(&mut batch, StateTable::Reminder, "k00100", "other table");
    stores.state.write(batch).unwrap();

    // Ranges with few keys, with many keys and without any.
    for (from, to) in [
        (10, 20),
        (100, 2_500),
        (2_600, 2_600),
        (2_601, 2_600),
        (5_000, 6_000),
    ] {
        let mut batch = StateBatch::default();
        batch.delete_range(StateTable::State, key(from)..key(to));
        stores.state.write(batch).unwrap();
    }

    let check = |state: &dyn StateDb| {
        let remaining: Vec<Bytes> = rows(state, StateTable::State)
            .into_iter()
            .map(|(key, _)| bytes(&key))
            .collect();
        let expected: Vec<Bytes> = (0..10)
            .chain(20..100)
            .chain(2_500..3_000)
            .map(key)
            .collect();
        assert_eq!(remaining, expected);
        assert_eq!(
            rows(state, StateTable::Reminder),
            [pair("k00100", "other table")]
        );
    };

    check(&*stores.state);
    stores.state.flush().unwrap();
    engine.crash(stores);
    check(&*engine.open().state);
}

pub(super) fn a_crash_takes_what_no_flush_reached_and_nothing_else(
    engine: &mut dyn ConformanceEngine,
) {
    let write = |state: &dyn StateDb, value: &str| {
        let mut batch = StateBatch::default();
        for table in StateTable::ALL {
            put(&mut batch, table, "key", value);
        }
        state.write(batch).expect("write");
    };
    let check = |state: &dyn StateDb, value: &str| {
        for table in StateTable::ALL {
            assert_eq!(rows(state, table), [pair("key", value)], "{table:?}");
        }
    };

    let stores = engine.open();
    commit(&*stores.log, P0, [append(1..3, "kept")]);
    write(&*stores.state, "flushed");
    stores.state.flush().unwrap();
    write(&*stores.state, "not flushed");
    check(&*stores.state, "not flushed");

    engine.crash(stores);
    let stores = engine.open();
    check(&*stores.state, "flushed");
    assert_eq!(all_entries(&*stores.log, P0), entries(1..3, "kept"));
    assert!(stores.paired);

    write(&*stores.state, "flushed again");
    stores.state.flush().unwrap();
    engine.crash(stores);
    check(&*engine.open().state, "flushed again");
}

pub(super) fn flushing_counts_down_what_is_unflushed(engine: &mut dyn ConformanceEngine) {
    let state = engine.open().state;
    state.flush().unwrap();
    assert_eq!(state.unflushed_bytes(), 0);

    let mut batch = StateBatch::default();
    put(&mut batch, StateTable::State, "key", "value");
    batch.delete(StateTable::System, bytes("ab"));
    assert_eq!(batch.bytes(), 10);
    state.write(batch).unwrap();
    assert_eq!(state.unflushed_bytes(), 10);

    state.flush().unwrap();
    assert_eq!(state.unflushed_bytes(), 0);
}

pub(super) fn a_view_does_not_change(engine: &mut dyn ConformanceEngine) {
    let state = engine.open().state;
    let mut batch = StateBatch::default();
    put(&mut batch, StateTable::State, "a", "1");
    put(&mut batch, StateTable::State, "b", "1");
    state.write(batch).unwrap();
    let view = state.view().unwrap();

    let mut batch = StateBatch::default();
    put(&mut batch, StateTable::State, "a", "2");
    batch.delete(StateTable::State, bytes("b"));
    put(&mut batch, StateTable::State, "c", "2");
    state.write(batch).unwrap();
    state.flush().unwrap();

    assert_eq!(
        rows(&*view, StateTable::State),
        [pair("a", "1"), pair("b", "1")]
    );
    assert_eq!(view.get(StateTable::State, b"b").unwrap(), Some(bytes("1")));
    assert_eq!(view.get(StateTable::State, b"c").unwrap(), None);
    let back = view
        .scan_back(StateTable::State, bytes("a")..bytes("z"), 1)
        .unwrap();
    assert_eq!(back, [(bytes("b"), bytes("1"))]);
    assert_eq!(
        rows(&*state, StateTable::State),
        [pair("a", "2"), pair("c", "2")]
    );

    drop(state);
    assert_eq!(
        rows(&*view, StateTable::State),
        [pair("a", "1"), pair("b", "1")]
    );
}

pub(super) fn a_scan_keeps_to_its_range_and_limit(engine: &mut dyn ConformanceEngine) {
    let state = engine.open().state;
    let mut batch = StateBatch::default();
    for key in ["a", "b", "ba", "c", "d"] {
        put(&mut batch, StateTable::State, key, key);
    }
    put(&mut batch, StateTable::Reminder, "b", "other table");
    state.write(batch).unwrap();

    let keys = |pairs: Vec<KeyValue>| pairs.into_iter().map(|(key, _)| key).collect::<Vec<_>>();
    let scan = |from: &str, to: &str, limit| {
        let range = bytes(from)..bytes(to);
        let forward = keys(
            state
                .scan(StateTable::State, range.clone(), limit)
                .expect("scan"),
        );
        assert_eq!(
            state
                .keys(StateTable::State, range.clone(), limit)
                .expect("keys"),
            forward
        );
        let mut backward = keys(
            state
                .scan_back(StateTable::State, range, limit)
                .expect("scan back"),
        );
        backward.reverse();
        (forward, backward)
    };
    let both_directions = |keys: &[&str]| {
        (
            keys.iter().map(|key| bytes(key)).collect(),
            keys.iter().map(|key| bytes(key)).collect(),
        )
    };

    assert_eq!(
        scan("a", "z", usize::MAX),
        both_directions(&["a", "b", "ba", "c", "d"])
    );
    assert_eq!(scan("b", "c", usize::MAX), both_directions(&["b", "ba"]));
    assert_eq!(scan("", "b", usize::MAX), both_directions(&["a"]));
    assert_eq!(
        scan("a", "z", 2),
        (vec![bytes("a"), bytes("b")], vec![bytes("c"), bytes("d")])
    );
    assert_eq!(scan("a", "z", 0), both_directions(&[]));
    assert_eq!(scan("b", "b", 9), both_directions(&[]));
    assert_eq!(scan("c", "b", 9), both_directions(&[]));
    assert_eq!(scan("e", "z", 9), both_directions(&[]));
}

pub(super) fn row_prefixes_do_not_leak_into_each_other(engine: &mut dyn ConformanceEngine) {
    let state = engine.open().state;
    let actor = ActorKey::new("default", "cat", "hobbit");
    let due = Timestamp::from_secs(1);
    let row_prefixes = [1, 2, 254, 255, 256, u64::MAX - 1, u64::MAX];

    let mut batch = StateBatch::default();
    for row_prefix in row_prefixes {
        let value = bytes(&row_prefix.to_string());
        batch.put(
            StateTable::State,
            keyspace::actor_state(row_prefix, &actor, "food"),
            value.clone(),
        );
        batch.put(
            StateTable::Reminder,
            keyspace::reminder(row_prefix, &actor, "meow"),
            value.clone(),
        );
        batch.put(
            StateTable::Reminder,
            keyspace::due(row_prefix, due, &actor, "meow"),
            Bytes::new(),
        );
        batch.put(StateTable::System, keyspace::applied(row_prefix), value);
    }
    batch.put(StateTable::System, keyspace::pointer(P0), bytes("node"));
    state.write(batch).unwrap();

    assert_eq!(
        keyspace::row_prefixes(&*state).unwrap(),
        row_prefixes.into_iter().collect()
    );

    let mut batch = StateBatch::default();
    for table in StateTable::ALL {
        batch.delete_range(table, keyspace::prefix_range(255));
    }
    state.write(batch).unwrap();

    for row_prefix in row_prefixes {
        let range = keyspace::prefix_range(row_prefix);
        let count = |table| {
            let rows = state.scan(table, range.clone(), usize::MAX).expect("scan");
            for (key, _) in &rows {
                let (key_prefix, ..) = keyspace::split_prefix(key).expect("key");
                assert_eq!(key_prefix, row_prefix);
            }
            rows.len()
        };
        let expected = if row_prefix == 255 {
            (0, 0, 0)
        } else {
            (1, 2, 1)
        };
        assert_eq!(
            (
                count(StateTable::State),
                count(StateTable::Reminder),
                count(StateTable::System)
            ),
            expected,
            "{row_prefix}"
        );
    }
}

fn ok_pairs(keys: Range<u32>) -> impl Iterator<Item = Result<KeyValue, Error>> {
    keys.map(|n| Ok((bytes(&format!("k{n:05}")), bytes("ingested"))))
}

pub(super) fn ingested_pairs_are_there_and_survive_a_flush_and_a_crash(
    engine: &mut dyn ConformanceEngine,
) {
    let stores = engine.open();
    let mut batch = StateBatch::default();
    put(&mut batch, StateTable::State, "j", "written");
    put(&mut batch, StateTable::State, "k00001", "written");
    put(&mut batch, StateTable::State, "l", "written");
    stores.state.write(batch).unwrap();

    stores
        .state
        .ingest(StateTable::State, &mut ok_pairs(0..2_000))
        .unwrap();
    stores
        .state
        .ingest(StateTable::Reminder, &mut ok_pairs(0..0))
        .unwrap();

    let mut batch = StateBatch::default();
    put(&mut batch, StateTable::State, "k00002", "written");
    stores.state.write(batch).unwrap();
    stores.state.flush().unwrap();

    let check = |state: &dyn StateDb| {
        let rows = rows(state, StateTable::State);
        assert_eq!(rows.len(), 2_002);
        assert_eq!(
            rows[..3],
            [
                pair("j", "written"),
                pair("k00000", "ingested"),
                pair("k00001", "ingested")
            ]
        );
        assert_eq!(rows[3], pair("k00002", "written"));
        assert_eq!(rows[2_001], pair("l", "written"));
    };

    check(&*stores.state);
    engine.crash(stores);
    check(&*engine.open().state);
}

/// Checks that ingested pairs can outlive earlier writes. No caller may rely on this, but each must
/// expect it.
pub(super) fn ingested_pairs_survive_a_crash_that_takes_earlier_writes(
    engine: &mut dyn ConformanceEngine,
) {
    let stores = engine.open();
    let mut batch = StateBatch::default();
    put(&mut batch, StateTable::System, "a", "written");
    stores.state.write(batch).unwrap();
    stores
        .state
        .ingest(StateTable::State, &mut ok_pairs(0..1))
        .unwrap();
    engine.crash(stores);

    let state = engine.open().state;
    assert_eq!(
        rows(&*state, StateTable::State),
        [pair("k00000", "ingested")]
    );
    assert_eq!(rows(&*state, StateTable::System), []);
}

pub(super) fn ingesting_refuses_keys_that_do_not_rise_and_passes_errors_on(
    engine: &mut dyn ConformanceEngine,
) {
    let state = engine.open().state;
    let ingest_error = |mut pairs: Box<dyn Iterator<Item = Result<KeyValue, Error>>>| {
        state
            .ingest(StateTable::State, &mut pairs)
            .expect_err("refused")
            .to_string()
    };
    let unordered = "unreadable ingested pairs: keys that do not rise";

    assert_eq!(
        ingest_error(Box::new(ok_pairs(5..6).chain(ok_pairs(4..5)))),
        unordered
    );
    assert_eq!(
        ingest_error(Box::new(ok_pairs(5..6).chain(ok_pairs(5..6)))),
        unordered
    );
    assert_eq!(
        ingest_error(Box::new(
            ok_pairs(5..9).chain([Err(Error::corrupt("snapshot", "checksum"))])
        )),
        "unreadable snapshot: checksum"
    );

    assert_eq!(rows(&*state, StateTable::State), []);
}
