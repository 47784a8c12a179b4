//! The conformance cases, which every storage engine must pass, for the log store and for its
//! *marks*: small records outside that store that say how far each log has come.

use std::ops::Range;

use bytes::Bytes;
use callboard_types::{GroupId, PartitionId};

use super::{ConformanceEngine, P0, P1, bytes};
use crate::{LogDb, LogEntry, LogSlot, LogWrite, StorePair};

pub(super) fn synced_marks_survive_a_crash(engine: &mut dyn ConformanceEngine) {
    let stores = engine.open();
    stores
        .marks
        .write_marks(&[(P0, Some([1; 7])), (P1, Some([2; 7]))])
        .unwrap();
    stores
        .marks
        .write_marks(&[(P0, None), (P1, Some([3; 7])), (GroupId::Meta, None)])
        .unwrap();
    stores.marks.sync_marks().unwrap();

    engine.crash(stores);
    let marks = engine.open().marks.read_marks().unwrap();
    assert_eq!(marks.into_iter().collect::<Vec<_>>(), [(P1, [3; 7])]);
}

pub(super) fn append(indexes: Range<u64>, text: &str) -> LogWrite {
    LogWrite::Append {
        entries: indexes.map(|index| entry(index, text)).collect(),
    }
}

fn entry(index: u64, text: &str) -> LogEntry {
    LogEntry {
        index,
        bytes: bytes(&format!("{text}{index}")),
    }
}

pub(super) fn entries(indexes: Range<u64>, text: &str) -> Vec<LogEntry> {
    indexes.map(|index| entry(index, text)).collect()
}

pub(super) fn all_entries(log: &dyn LogDb, group: GroupId) -> Vec<LogEntry> {
    log.entries(group, 0..u64::MAX, usize::MAX)
        .expect("entries")
}

pub(super) fn commit(log: &dyn LogDb, group: GroupId, writes: impl IntoIterator<Item = LogWrite>) {
    let writes: Vec<_> = writes.into_iter().map(|write| (group, write)).collect();
    log.commit(&writes).expect("commit");
}

/// Runs the check before and after a crash.
fn check_across_crash(
    engine: &mut dyn ConformanceEngine,
    stores: StorePair,
    check: impl Fn(&dyn LogDb),
) {
    check(&*stores.log);
    engine.crash(stores);
    check(&*engine.open().log);
}

pub(super) fn writes_of_one_commit_take_effect_in_their_order(engine: &mut dyn ConformanceEngine) {
    let stores = engine.open();
    commit(
        &*stores.log,
        P0,
        [
            append(1..6, "a"),
            LogWrite::SetSlot {
                slot: LogSlot::Vote,
                bytes: bytes("v1"),
            },
            LogWrite::Truncate { from: 3 },
            append(3..5, "b"),
            LogWrite::SetSlot {
                slot: LogSlot::Vote,
                bytes: bytes("v2"),
            },
            append(4..5, "c"),
        ],
    );

    check_across_crash(engine, stores, |log| {
        assert_eq!(
            all_entries(log, P0),
            [entry(1, "a"), entry(2, "a"), entry(3, "b"), entry(4, "c")]
        );
        assert_eq!(log.last(P0).unwrap(), Some(entry(4, "c")));
        assert_eq!(log.slot(P0, LogSlot::Vote).unwrap(), Some(bytes("v2")));
    });
}

pub(super) fn a_truncation_takes_the_tail_and_nothing_else(engine: &mut dyn ConformanceEngine) {
    let stores = engine.open();
    commit(
        &*stores.log,
        P0,
        [
            append(1..11, "a"),
            LogWrite::SetSlot {
                slot: LogSlot::Vote,
                bytes: bytes("v"),
            },
        ],
    );

    commit(&*stores.log, P0, [LogWrite::Truncate { from: 11 }]);
    assert_eq!(all_entries(&*stores.log, P0), entries(1..11, "a"));

    commit(&*stores.log, P0, [LogWrite::Truncate { from: 8 }]);
    commit(&*stores.log, P0, [append(8..9, "b")]);
    check_across_crash(engine, stores, |log| {
        assert_eq!(
            all_entries(log, P0),
            [entries(1..8, "a"), entries(8..9, "b")].concat()
        );
        assert_eq!(log.last(P0).unwrap(), Some(entry(8, "b")));
    });

    let stores = engine.open();
    commit(&*stores.log, P0, [LogWrite::Truncate { from: 0 }]);
    check_across_crash(engine, stores, |log| {
        assert_eq!(all_entries(log, P0), []);
        assert_eq!(log.last(P0).unwrap(), None);
        assert_eq!(log.slot(P0, LogSlot::Vote).unwrap(), Some(bytes("v")));
    });
}

pub(super) fn a_long_truncation_takes_the_tail_and_nothing_else(
    engine: &mut dyn ConformanceEngine,
) {
    let stores = engine.open();
    commit(&*stores.log, P0, [append(1..5_001, "a")]);
    commit(&*stores.log, P1, [append(1..3, "other")]);
    commit(
        &*stores.log,
        P0,
        [LogWrite::Truncate { from: 101 }, append(101..104, "b")],
    );

    check_across_crash(engine, stores, |log| {
        assert_eq!(
            all_entries(log, P0),
            [entries(1..101, "a"), entries(101..104, "b")].concat()
        );
        assert_eq!(log.last(P0).unwrap(), Some(entry(103, "b")));
        assert_eq!(all_entries(log, P1), entries(1..3, "other"));
    });
}

pub(super) fn a_purge_hides_everything_up_to_its_index(engine: &mut dyn ConformanceEngine) {
    let stores = engine.open();
    commit(&*stores.log, P0, [append(1..5_001, "a")]);

    for up_to in [0, 1, 10, 1_500, 4_000, 4_010] {
        let marker = bytes(&up_to.to_string());
        commit(
            &*stores.log,
            P0,
            [LogWrite::Purge {
                up_to,
                marker: marker.clone(),
            }],
        );

        assert_eq!(
            all_entries(&*stores.log, P0),
            entries(up_to + 1..5_001, "a")
        );
        assert_eq!(
            stores.log.entries(P0, 0..up_to + 1, usize::MAX).unwrap(),
            []
        );
        assert_eq!(stores.log.last(P0).unwrap(), Some(entry(5_000, "a")));
        assert_eq!(stores.log.slot(P0, LogSlot::Purged).unwrap(), Some(marker));
    }

    check_across_crash(engine, stores, |log| {
        assert_eq!(all_entries(log, P0), entries(4_011..5_001, "a"));
        assert_eq!(log.slot(P0, LogSlot::Purged).unwrap(), Some(bytes("4010")));
    });

    let stores = engine.open();
    commit(&*stores.log, P0, [append(5_001..5_003, "a")]);
    commit(
        &*stores.log,
        P0,
        [LogWrite::Purge {
            up_to: 5_000,
            marker: bytes("m"),
        }],
    );
    check_across_crash(engine, stores, |log| {
        assert_eq!(all_entries(log, P0), entries(5_001..5_003, "a"))
    });
}

pub(super) fn a_purge_above_the_last_entry_empties_the_log(engine: &mut dyn ConformanceEngine) {
    let stores = engine.open();
    commit(
        &*stores.log,
        P0,
        [
            append(1..4, "a"),
            LogWrite::Purge {
                up_to: 100,
                marker: bytes("m"),
            },
        ],
    );

    check_across_crash(engine, stores, |log| {
        assert_eq!(all_entries(log, P0), []);
        assert_eq!(log.last(P0).unwrap(), None);
        assert_eq!(log.groups().unwrap(), [P0]);
    });

    let stores = engine.open();
    commit(&*stores.log, P0, [append(101..103, "b")]);
    check_across_crash(engine, stores, |log| {
        assert_eq!(all_entries(log, P0), entries(101..103, "b"))
    });
}

pub(super) fn reading_stops_at_the_byte_limit_but_returns_one_entry(
    engine: &mut dyn ConformanceEngine,
) {
    let log = engine.open().log;
    let entries = (1..11)
        .map(|index| LogEntry {
            index,
            bytes: Bytes::from(vec![7; 100]),
        })
        .collect();
    commit(&*log, P0, [LogWrite::Append { entries }]);

    let count = |max_bytes| log.entries(P0, 1..11, max_bytes).unwrap().len();
    assert_eq!(
        (count(0), count(1), count(100), count(101), count(1_000)),
        (1, 1, 1, 2, 10)
    );
}

pub(super) fn reading_outside_the_log_returns_what_is_there(engine: &mut dyn ConformanceEngine) {
    let log = engine.open().log;
    assert_eq!(all_entries(&*log, P0), []);
    assert_eq!(log.last(P0).unwrap(), None);
    assert_eq!(log.slot(P0, LogSlot::Committed).unwrap(), None);

    commit(&*log, P0, [append(5..8, "a")]);
    let read = |range: Range<u64>| log.entries(P0, range, usize::MAX).unwrap();
    assert_eq!(read(0..6), entries(5..6, "a"));
    assert_eq!(read(7..99), entries(7..8, "a"));
    assert_eq!(read(6..6), []);
    assert_eq!(read(Range { start: 7, end: 5 }), []);
    assert_eq!(read(8..9), []);
}

pub(super) fn groups_do_not_touch_each_other(engine: &mut dyn ConformanceEngine) {
    // In keys, partitions 254 and 255 are the groups 255 and 256, on both sides of a byte boundary.
    let groups = [
        GroupId::Meta,
        P0,
        P1,
        GroupId::Partition(PartitionId(254)),
        GroupId::Partition(PartitionId(255)),
    ];
    let stores = engine.open();
    for group in groups {
        commit(&*stores.log, group, [append(0..3, &group.to_string())]);
        let vote = LogWrite::SetSlot {
            slot: LogSlot::Vote,
            bytes: bytes(&group.to_string()),
        };
        commit(&*stores.log, group, [vote]);
    }

    commit(&*stores.log, P0, [LogWrite::Truncate { from: 0 }]);
    let [.., removed, after_removed] = groups;
    commit(&*stores.log, removed, [LogWrite::RemoveGroup]);
    commit(
        &*stores.log,
        P1,
        [LogWrite::Purge {
            up_to: 1,
            marker: bytes("m"),
        }],
    );

    check_across_crash(engine, stores, |log| {
        assert_eq!(all_entries(log, GroupId::Meta), entries(0..3, "meta"));
        assert_eq!(all_entries(log, P0), []);
        assert_eq!(log.slot(P0, LogSlot::Vote).unwrap(), Some(bytes("p0")));
        assert_eq!(all_entries(log, P1), entries(2..3, "p1"));
        assert_eq!(all_entries(log, removed), []);
        assert_eq!(log.slot(removed, LogSlot::Vote).unwrap(), None);
        assert_eq!(all_entries(log, after_removed), entries(0..3, "p255"));
        assert_eq!(
            log.groups().unwrap(),
            [GroupId::Meta, P0, P1, after_removed]
        );
    });
}

pub(super) fn a_removed_group_starts_afresh(engine: &mut dyn ConformanceEngine) {
    let stores = engine.open();
    commit(&*stores.log, P0, [append(1..3_001, "a")]);
    commit(
        &*stores.log,
        P0,
        [LogWrite::Purge {
            up_to: 2_000,
            marker: bytes("m"),
        }],
    );

    commit(&*stores.log, P0, [LogWrite::RemoveGroup]);
    assert_eq!(stores.log.groups().unwrap(), []);
    assert_eq!(stores.log.slot(P0, LogSlot::Purged).unwrap(), None);

    commit(&*stores.log, P0, [append(1..3, "b")]);
    check_across_crash(engine, stores, |log| {
        assert_eq!(all_entries(log, P0), entries(1..3, "b"))
    });

    let stores = engine.open();
    commit(
        &*stores.log,
        P0,
        [append(3..5, "b"), LogWrite::RemoveGroup, append(9..10, "c")],
    );
    check_across_crash(engine, stores, |log| {
        assert_eq!(all_entries(log, P0), entries(9..10, "c"));
        assert_eq!(log.groups().unwrap(), [P0]);
    });
}

pub(super) fn committed_writes_survive_a_crash(engine: &mut dyn ConformanceEngine) {
    for round in 0..5 {
        let stores = engine.open();
        assert!(stores.paired);
        let expected: Vec<LogEntry> = (0..round).map(|index| entry(index, "round")).collect();
        assert_eq!(all_entries(&*stores.log, P0), expected);

        let committed = LogWrite::SetSlot {
            slot: LogSlot::Committed,
            bytes: bytes(&round.to_string()),
        };
        commit(
            &*stores.log,
            P0,
            [append(round..round + 1, "round"), committed],
        );

        engine.crash(stores);
        let slot = engine.open().log.slot(P0, LogSlot::Committed).unwrap();
        assert_eq!(slot, Some(bytes(&round.to_string())));
    }
}
