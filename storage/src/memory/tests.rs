//! Simulated crashes, random outcomes and faults, and the tests that all engines share.

use std::collections::BTreeSet;

use callboard_types::{ActorKey, Timestamp};

use super::*;
use crate::codec::StoredValue;
use crate::conformance::{self, ConformanceEngine};
use crate::{CacheLookup, Error, LogEntry, ReplicaClock, ScanReach, StateBatch, StateDb, keyspace};

#[derive(Default)]
struct InMemory(MemoryDisk);

impl ConformanceEngine for InMemory {
    fn open(&mut self) -> StorePair {
        self.0.open()
    }

    fn crash(&mut self, _stores: StorePair) {
        self.0.crash();
    }
}

#[test]
fn the_memory_engine_passes_the_conformance_tests() {
    for case in conformance::CASES {
        println!("{}", case.name);
        (case.run)(&mut InMemory::default());
    }
}

fn append(index: u64) -> (GroupId, LogWrite) {
    (
        GroupId::Meta,
        LogWrite::Append {
            entries: vec![LogEntry {
                index,
                bytes: Bytes::from_static(b"entry"),
            }],
        },
    )
}

fn last(stores: &StorePair) -> Option<u64> {
    stores
        .log
        .last(GroupId::Meta)
        .unwrap()
        .map(|entry| entry.index)
}

#[test]
fn stores_opened_before_a_crash_return_errors() {
    let memory = MemoryDisk::new();
    let before = memory.open();
    before.log.commit(&[append(1)]).unwrap();
    memory.crash();
    assert!(before.log.commit(&[append(2)]).is_err());
    assert!(before.log.last(GroupId::Meta).is_err());
    assert!(before.state.write(StateBatch::default()).is_err());
    assert!(
        before
            .state
            .get(StateTable::System, &keyspace::clock(1))
            .is_err()
    );
    assert!(before.state.flush().is_err());
    assert_eq!(last(&memory.open()), Some(1));
}

#[test]
fn each_commit_fault_leaves_the_right_data_on_disk() {
    let cases = [
        (CommitFault::SyncFailsLost, Some(1)),
        (CommitFault::SyncFailsKept, Some(2)),
        (CommitFault::CrashBefore, Some(1)),
        (CommitFault::CrashAfter, Some(2)),
    ];
    for (fault, expected) in cases {
        let memory = MemoryDisk::new();
        memory.plan_faults(FaultPlan::from([(2, fault)]));
        let stores = memory.open();
        stores.log.commit(&[append(1)]).unwrap();
        assert!(stores.log.commit(&[append(2)]).is_err(), "{fault:?}");
        assert_eq!(last(&memory.open()), expected, "{fault:?}");
        let cut_off = stores.log.last(GroupId::Meta).is_err();
        assert_eq!(
            cut_off,
            matches!(fault, CommitFault::CrashBefore | CommitFault::CrashAfter),
            "{fault:?}"
        );
    }
}

#[test]
fn a_held_commit_is_lost_in_a_crash() {
    let memory = MemoryDisk::new();
    memory.hold_commits();
    let stores = memory.open();
    let committing = std::thread::spawn(move || stores.log.commit(&[append(1)]));
    memory.await_commit(1);
    memory.crash();
    assert!(committing.join().unwrap().is_err());
    assert_eq!(last(&memory.open()), None);
}

fn randomized(miss: f64, background_flush: f64) -> MemoryDisk {
    let memory = MemoryDisk::new();
    memory.randomize(StoreChances {
        seed: 1,
        miss,
        background_flush,
    });
    memory
}

fn key(name: &str) -> Bytes {
    keyspace::actor_state(1, &ActorKey::new("default", "Cat", "felix"), name)
}

fn put_rows(state: &dyn StateDb, names: &[&str]) -> Result<(), Error> {
    let mut batch = StateBatch::default();
    names
        .iter()
        .for_each(|name| batch.put(StateTable::State, key(name), Bytes::from_static(b"fish")));
    state.write(batch)
}

fn all_keys(state: &dyn StateDb) -> Result<Vec<Bytes>, Error> {
    state.keys(StateTable::State, keyspace::prefix_range(1), usize::MAX)
}

#[test]
fn a_short_scan_gives_up_before_any_row_and_behind_the_last_with_any_reach() {
    let state = randomized(0.5, 0.0).open().state;
    put_rows(&*state, &["a", "b"]).unwrap();

    for reach in [ScanReach::Memory, ScanReach::Disk] {
        let scan = |_| {
            let mut rows = 0;
            let ended = state.visit_short(
                StateTable::State,
                keyspace::prefix_range(1),
                reach,
                &mut |_, _| {
                    rows += 1;
                    true
                },
            );
            (ended.unwrap() == CacheLookup::Hit(()), rows)
        };
        let outcomes: BTreeSet<_> = (0..200).map(scan).collect();
        assert_eq!(
            outcomes,
            [(false, 0), (false, 1), (false, 2), (true, 2)].into()
        );
    }
}

#[test]
fn a_store_that_always_misses_still_answers_complete_reads() {
    let state = randomized(1.0, 0.0).open().state;
    put_rows(&*state, &["a"]).unwrap();

    assert_eq!(
        state.get_cached(StateTable::State, &key("a")).unwrap(),
        CacheLookup::Miss
    );
    assert_eq!(
        state.get(StateTable::State, &key("a")).unwrap().unwrap(),
        "fish"
    );
    assert_eq!(all_keys(&*state).unwrap(), [key("a")]);
}

#[test]
fn a_background_flush_keeps_writes_over_a_crash_and_removes_rows_that_expired_long_ago() {
    let memory = randomized(0.0, 1.0);
    let state = memory.open().state;
    let expiring = StoredValue {
        expires_at: Some(Timestamp::from_secs(1)),
        revision: 1,
        value: Bytes::new(),
    };
    let mut batch = StateBatch::default();
    batch.put(StateTable::State, key("expired"), expiring.encode());
    state.write(batch).unwrap();
    assert_eq!(all_keys(&*state).unwrap(), [key("expired")]);

    state.set_clocks(vec![ReplicaClock {
        row_prefix: 1,
        range: None,
        at: Timestamp::from_secs(7_200),
    }]);
    put_rows(&*state, &["kept"]).unwrap();
    memory.crash();

    assert_eq!(all_keys(&*memory.open().state).unwrap(), [key("kept")]);
}

#[test]
fn a_size_counts_only_flushed_rows() {
    let state = randomized(0.0, 0.0).open().state;
    let size = || {
        state
            .view()
            .unwrap()
            .stored_bytes(StateTable::State, keyspace::prefix_range(1))
            .unwrap()
    };
    put_rows(&*state, &["a"]).unwrap();
    assert_eq!(size(), 0);

    state.flush().unwrap();
    assert!((1..key("a").len() as u64).contains(&size()));
}

#[test]
fn corrupt_rows_fail_their_reads_and_a_compaction_stops_all_writes_unless_the_store_is_marked() {
    let memory = randomized(0.0, 1.0);
    let state = memory.open().state;
    put_rows(&*state, &["a", "b", "c"]).unwrap();
    memory.set_fault(Some(DiskFault::CorruptRows(
        StateTable::State,
        key("b")..key("c"),
    )));

    assert!(state.get(StateTable::State, &key("c")).unwrap().is_some());
    assert!(!state.is_corrupt());
    assert!(all_keys(&*state).unwrap_err().is_corruption());
    assert!(state.is_corrupt());

    put_rows(&*state, &["d"]).unwrap();
    assert!(put_rows(&*state, &["e"]).unwrap_err().is_corruption());
    assert!(state.flush().unwrap_err().is_corruption());

    state.mark_corrupt(true);
    memory.kill();
    let state = memory.open().state;
    assert!(state.is_corrupt());
    put_rows(&*state, &["e"]).unwrap();
    put_rows(&*state, &["f"]).unwrap();
    assert!(state.verify(&mut |_| true).unwrap_err().is_corruption());
}

#[test]
fn after_a_failed_flush_writes_fail_until_the_store_is_opened_again() {
    let memory = MemoryDisk::new();
    let state = memory.open().state;
    memory.set_fault(Some(DiskFault::FlushesFail));
    put_rows(&*state, &["a"]).unwrap();
    assert!(!state.flush().unwrap_err().is_corruption());

    memory.set_fault(None);
    assert!(put_rows(&*state, &["b"]).is_err());

    memory.kill();
    let state = memory.open().state;
    put_rows(&*state, &["c"]).unwrap();
    assert_eq!(all_keys(&*state).unwrap(), [key("c")]);
}

#[test]
fn an_io_error_is_no_damage_and_a_corrupt_log_is() {
    for (fault, is_damage) in [(DiskFault::ReadsFail, false), (DiskFault::CorruptLog, true)] {
        let memory = MemoryDisk::new();
        let stores = memory.open();
        stores.log.commit(&[append(1)]).unwrap();
        memory.set_fault(Some(fault));

        assert_eq!(
            stores
                .log
                .entries(GroupId::Meta, 1..2, usize::MAX)
                .unwrap_err()
                .is_corruption(),
            is_damage
        );
        assert_eq!(stores.state.is_corrupt(), is_damage);
    }
}
