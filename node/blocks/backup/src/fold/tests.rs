//! The fold against a map in memory.

use std::collections::BTreeMap;

use bytes::Bytes;
use callboard_machine::partition::StateValue;
use proptest::prelude::*;

use super::*;
use crate::record::CommandChanges;

fn actor() -> impl Strategy<Value = ActorKey> {
    ("[a\\x00]?", "[a\\x00\\x01]?")
        .prop_map(|(actor_type, id)| ActorKey::new("default", actor_type, id))
}

fn row() -> impl Strategy<Value = BackupRecord> {
    prop_oneof![
        (actor(), "[ab]{0,2}", any::<u64>()).prop_map(|(actor, key, revision)| {
            BackupRecord::State {
                actor,
                key,
                value: StateValue {
                    value: Bytes::new(),
                    expires_at: None,
                    revision,
                },
            }
        }),
        ("[ab]{0,3}", any::<u64>()).prop_map(|(key, revision)| {
            BackupRecord::Registry {
                key: Bytes::from(key),
                value: Bytes::new(),
                revision,
            }
        }),
    ]
}

fn change() -> impl Strategy<Value = RecordChange> {
    prop_oneof![
        6 => row().prop_map(RecordChange::Put),
        2 => row().prop_map(|row| RecordChange::Delete(row.name())),
        1 => actor().prop_map(RecordChange::DeleteAllState),
        2 => (actor(), "[ab]{0,2}", "[abc]{0,2}")
            .prop_map(|(actor, start, end)| RecordChange::DeleteStateRange(actor, start..end)),
        1 => "[ab]{0,3}".prop_map(|prefix| RecordChange::DeleteRegistryBelow(Bytes::from(prefix))),
    ]
}

fn apply(rows: &mut BTreeMap<RecordName, BackupRecord>, change: &RecordChange) {
    match change {
        RecordChange::Put(row) => {
            rows.insert(row.name(), row.clone());
        }
        RecordChange::Delete(name) => {
            rows.remove(name);
        }
        RecordChange::DeleteAllState(of) => {
            rows.retain(|name, _| !matches!(name, RecordName::State { actor, .. } if actor == of));
        }
        RecordChange::DeleteStateRange(of, keys) => {
            rows.retain(
                |name, _| !matches!(name, RecordName::State { actor, key } if actor == of && keys.contains(key)),
            );
        }
        RecordChange::DeleteRegistryBelow(prefix) => {
            rows.retain(
                |name, _| !matches!(name, RecordName::Registry { key } if key.starts_with(prefix)),
            );
        }
    }
}

fn folded(
    base: &[BackupRecord],
    commands: &[CommandChanges],
    until: Timestamp,
    memory: usize,
) -> Vec<BackupRecord> {
    let mut directory = RowFolder::new(
        EntrySorter::new(std::env::temp_dir(), memory),
        |_: &RecordName| true,
    );
    for row in base {
        let mut line = Vec::new();
        row.write_line(&mut line);
        directory.add(ObjectLine::Row(row, &line), until).unwrap();
    }
    for command in commands {
        directory.add(ObjectLine::Command(command), until).unwrap();
    }
    directory.finish().unwrap().map(Result::unwrap).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// The scan sees each row at a moment of its own. With little memory, the sort needs several
    /// levels of files.
    #[test]
    fn a_base_without_a_snapshot_and_its_changes_give_the_rows_of_the_cut(
        before in prop::collection::vec(row(), 0..20),
        changes in prop::collection::vec(change(), 0..60),
        moments in prop::collection::vec(any::<usize>(), 1..20),
        memory in prop_oneof![Just(1_usize), Just(1_000_usize), Just(SORT_BYTES)],
    ) {
        let mut rows: BTreeMap<_, _> = before.into_iter().map(|row| (row.name(), row)).collect();
        let mut history = vec![rows.clone()];
        for change in &changes {
            apply(&mut rows, change);
            history.push(rows.clone());
        }
        let names: BTreeSet<&RecordName> = history.iter().flat_map(BTreeMap::keys).collect();
        let seen = names.into_iter().rev().zip(moments.iter().cycle());
        let base: Vec<_> = seen.filter_map(|(name, at)| history[at % history.len()].get(name).cloned()).collect();
        let commands = [CommandChanges { log: 0, clock: Timestamp(0), changes }];
        prop_assert_eq!(folded(&base, &commands, Timestamp::MAX, memory), rows.into_values().collect::<Vec<_>>());
    }
}

#[test]
fn a_trim_deletes_the_events_of_its_range_and_no_others() {
    let place = callboard_types::TopicKey::new("default", "pubsub", "orders")
        .shard(3)
        .storage_key();
    let value = StateValue {
        value: Bytes::from_static(&[1, 0]),
        expires_at: None,
        revision: 1,
    };
    let row = |key: &str| BackupRecord::State {
        actor: place.clone(),
        key: key.to_owned(),
        value: value.clone(),
    };
    let changes = vec![RecordChange::DeleteStateRange(
        place.clone(),
        "e1".to_owned().."e3".to_owned(),
    )];
    let base = ["c", "e1", "e2", "e3"].map(row);
    let commands = [CommandChanges {
        log: 0,
        clock: Timestamp(0),
        changes,
    }];
    assert_eq!(
        folded(&base, &commands, Timestamp::MAX, SORT_BYTES),
        ["c", "e3"].map(row)
    );
}

#[test]
fn a_log_has_no_gap_even_if_its_clock_went_back() {
    let row = |key: &'static str| BackupRecord::Registry {
        key: Bytes::from(key),
        value: Bytes::new(),
        revision: 1,
    };
    let commands = [(0, 5, "a"), (0, 7, "b"), (0, 4, "c"), (1, 5, "d")].map(|(log, clock, key)| {
        CommandChanges {
            log,
            clock: Timestamp(clock),
            changes: vec![RecordChange::Put(row(key))],
        }
    });
    assert_eq!(
        folded(&[], &commands, Timestamp(5), SORT_BYTES),
        [row("a"), row("d")]
    );
}
