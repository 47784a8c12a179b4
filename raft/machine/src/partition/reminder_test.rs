//! Reminders: creation, occurrences, drops, and their effects.

use callboard_types::Timestamp;

use super::samples::*;
use super::{
    ActorOp, CommandRejection, DroppedFiring, PartitionEffect, PartitionResponse, StoredReminder,
};
use crate::limits::{MAX_DROP_DATA_BYTES, MAX_DROP_REASON_BYTES, MAX_DROPPED_FIRINGS};

fn set(name: &str, reminder: StoredReminder) -> PartitionEffect {
    PartitionEffect::ReminderSet {
        actor: cat(),
        name: name.to_owned(),
        reminder,
    }
}

fn gone(name: &str, reminder_version: u64) -> PartitionEffect {
    PartitionEffect::ReminderGone {
        actor: cat(),
        name: name.to_owned(),
        reminder_version,
    }
}

/// A partition with reminder `nap`, due at 5, and the reminder's version.
fn with_nap() -> (SamplePartition, u64) {
    let mut partition = SamplePartition::claimed(1);
    partition.apply(&with_time(
        3,
        owner_command(1, vec![put_reminder("nap", 5, false)]),
    ));
    let reminder_version = partition.index;
    (partition, reminder_version)
}

#[test]
fn a_created_reminder_waits_for_its_first_occurrence() {
    let mut partition = SamplePartition::claimed(1);
    let outcome = partition.apply(&with_time(
        3,
        owner_command(1, vec![put_reminder("nap", 5, false)]),
    ));
    let expected = StoredReminder {
        spec: spec("1s"),
        reminder_version: partition.index,
        occurrence: 1,
        due: Timestamp(5),
        registered: Timestamp(3),
        dropped: 0,
        skipped: 0,
    };
    assert_eq!(outcome.effects, [set("nap", expected.clone())]);
    assert_eq!(partition.reminder("nap"), Some(expected));
}

#[test]
fn a_reminder_is_replaced_only_with_overwrite() {
    let (mut partition, reminder_version) = with_nap();
    partition.run(vec![dropped("nap", reminder_version, 1, Some(7))]);
    let outcome =
        partition.apply_expecting_no_change(&owner_command(1, vec![put_reminder("nap", 9, false)]));
    assert_eq!(
        outcome.response,
        PartitionResponse::Rejected(CommandRejection::ReminderExists {
            name: "nap".to_owned()
        })
    );
    let outcome = partition.run(vec![put_reminder("nap", 9, true)]);
    let Some(replaced) = partition.reminder("nap") else {
        panic!("lost")
    };
    assert_eq!(
        (
            replaced.reminder_version,
            replaced.occurrence,
            replaced.dropped
        ),
        (partition.index, 1, 0)
    );
    assert_eq!(outcome.effects, [set("nap", replaced)]);
}

#[test]
fn a_reminder_is_created_without_overwrite_after_its_deletion_in_the_same_command() {
    let (mut partition, _) = with_nap();
    let outcome = partition.run(vec![delete_reminder("nap"), put_reminder("nap", 9, false)]);
    assert_eq!(outcome.response, PartitionResponse::Done);
    let Some(replaced) = partition.reminder("nap") else {
        panic!("lost")
    };
    assert_eq!(
        (replaced.reminder_version, replaced.due),
        (partition.index, Timestamp(9))
    );
    assert_eq!(outcome.effects, [set("nap", replaced)]);
}

#[test]
fn of_two_creations_in_one_command_only_the_last_has_an_effect() {
    let mut partition = SamplePartition::claimed(1);
    let outcome = partition.run(vec![
        put_reminder("nap", 1, true),
        put_reminder("nap", 2, true),
    ]);
    let Some(last) = partition.reminder("nap") else {
        panic!("lost")
    };
    assert_eq!(last.due, Timestamp(2));
    assert_eq!(outcome.effects, [set("nap", last)]);
}

#[test]
fn deleting_an_absent_reminder_is_no_error_and_has_no_effect() {
    let mut partition = SamplePartition::claimed(1);
    assert_eq!(
        partition
            .apply_expecting_no_change(&owner_command(1, vec![delete_reminder("nap")]))
            .response,
        PartitionResponse::Done
    );
    let both = owner_command(
        1,
        vec![put_reminder("nap", 1, false), delete_reminder("nap")],
    );
    assert_eq!(
        partition.apply_expecting_no_change(&both).response,
        PartitionResponse::Done
    );
}

#[test]
fn an_occurrence_that_fired_moves_the_reminder_to_the_next() {
    let (mut partition, reminder_version) = with_nap();
    for occurrence in 1..=3 {
        let due = 5 + i64::try_from(occurrence).unwrap();
        let outcome = partition.run(vec![fired("nap", reminder_version, occurrence, Some(due))]);
        let Some(moved) = partition.reminder("nap") else {
            panic!("lost")
        };
        assert_eq!(
            (moved.occurrence, moved.due, moved.registered),
            (occurrence + 1, Timestamp(due), Timestamp(3))
        );
        assert_eq!(outcome.effects, [set("nap", moved)]);
    }
    assert_eq!(partition.tables.due_rows().count(), 1);
    let outcome = partition.run(vec![fired("nap", reminder_version, 4, None)]);
    assert_eq!(outcome.effects, [gone("nap", reminder_version)]);
    assert_eq!(partition.reminder("nap"), None);
    assert_eq!(partition.tables.due_rows().count(), 0);
}

#[test]
fn an_outcome_of_another_version_or_occurrence_has_no_effect() {
    let (mut partition, reminder_version) = with_nap();
    partition.run(vec![fired("nap", reminder_version, 1, Some(6))]);
    for (name, reminder_version, occurrence) in [
        ("nap", reminder_version, 1),
        ("nap", reminder_version, 3),
        ("nap", reminder_version - 1, 2),
        ("nap", reminder_version + 1, 2),
        ("nap", 0, 0),
        ("nap", u64::MAX, u64::MAX),
        ("eat", reminder_version, 2),
    ] {
        for op in [
            fired(name, reminder_version, occurrence, None),
            fired(name, reminder_version, occurrence, Some(8)),
            dropped(name, reminder_version, occurrence, None),
            dropped(name, reminder_version, occurrence, Some(8)),
        ] {
            assert_eq!(
                partition
                    .apply_expecting_no_change(&owner_command(1, vec![op]))
                    .response,
                PartitionResponse::Done
            );
        }
    }
}

#[test]
fn a_reminder_registered_again_by_its_own_callback_is_not_ended_by_the_old_version() {
    let (mut partition, old) = with_nap();
    // The callback of the last occurrence registers the name again, then its outcome is committed.
    partition.apply(&write(1, 1, 1, vec![put_reminder("nap", 50, true)]));
    let again = partition.reminder("nap");
    assert!(again.is_some());
    partition.apply_expecting_no_change(&owner_command(1, vec![fired("nap", old, 1, None)]));
    partition.apply_expecting_no_change(&owner_command(1, vec![dropped("nap", old, 1, None)]));
    assert_eq!(partition.reminder("nap"), again);
}

#[test]
fn a_reminder_deleted_by_its_own_callback_stays_deleted() {
    let (mut partition, reminder_version) = with_nap();
    partition.apply(&write(1, 1, 1, vec![delete_reminder("nap")]));
    partition.apply_expecting_no_change(&owner_command(
        1,
        vec![fired("nap", reminder_version, 1, Some(50))],
    ));
    assert_eq!(partition.reminder("nap"), None);
}

#[test]
fn a_dropped_occurrence_is_counted_and_kept() {
    let (mut partition, reminder_version) = with_nap();
    let outcome = partition.apply(&with_time(
        8,
        owner_command(1, vec![dropped("nap", reminder_version, 1, Some(6))]),
    ));
    let Some(moved) = partition.reminder("nap") else {
        panic!("lost")
    };
    assert_eq!(
        (moved.occurrence, moved.due, moved.dropped),
        (2, Timestamp(6), 1)
    );
    assert_eq!(outcome.effects, [set("nap", moved)]);
    let outcome = partition.apply(&with_time(
        9,
        owner_command(1, vec![dropped("nap", reminder_version, 2, None)]),
    ));
    assert_eq!(outcome.effects, [gone("nap", reminder_version)]);
    let firing = |occurrence, due, dropped_at| DroppedFiring {
        actor: cat(),
        name: "nap".to_owned(),
        reminder_version,
        occurrence,
        due: Timestamp(due),
        dropped_at: Timestamp(dropped_at),
        reason: "the app answered 500".to_owned(),
        data: Some(bytes::Bytes::new()),
    };
    let rows: Vec<_> = partition.tables.dropped_rows().cloned().collect();
    assert_eq!(rows, [firing(1, 5, 8), firing(2, 6, 9)]);
}

#[test]
fn firings_that_were_left_out_count_in_the_number_and_not_in_the_occurrence() {
    let (mut partition, reminder_version) = with_nap();
    let (name, next) = ("nap".to_owned(), Some(Timestamp(35)));
    partition.run(vec![ActorOp::ReminderFired {
        name,
        reminder_version,
        occurrence: 1,
        next,
        skipped: 29,
    }]);
    let numbers = |reminder: StoredReminder| (reminder.occurrence, reminder.number());
    assert_eq!(partition.reminder("nap").map(numbers), Some((2, 31)));
    // A lower count changes nothing.
    partition.run(vec![dropped("nap", reminder_version, 2, Some(36))]);
    assert_eq!(partition.reminder("nap").map(numbers), Some((3, 32)));
    assert_eq!(
        partition
            .tables
            .dropped_rows()
            .map(|row| row.occurrence)
            .collect::<Vec<_>>(),
        [31]
    );
}

#[test]
fn a_dropped_firing_keeps_data_that_is_small() {
    for (size, is_kept) in [
        (MAX_DROP_DATA_BYTES, true),
        (MAX_DROP_DATA_BYTES + 1, false),
    ] {
        let mut partition = SamplePartition::claimed(1);
        let data = Some(bytes::Bytes::from(vec![b'1'; size]));
        let spec = super::ReminderSpec {
            data: data.clone(),
            ..spec("")
        };
        partition.run(vec![ActorOp::PutReminder {
            name: "nap".into(),
            spec,
            due: Timestamp(5),
            overwrite: true,
        }]);
        let reminder_version = partition.index;
        partition.run(vec![dropped("nap", reminder_version, 1, None)]);
        let kept: Vec<_> = partition
            .tables
            .dropped_rows()
            .map(|row| row.data.clone())
            .collect();
        assert_eq!(kept, [data.filter(|_| is_kept)]);
    }
}

#[test]
fn dropped_firings_outlive_their_actor() {
    let (mut partition, reminder_version) = with_nap();
    partition.run(vec![dropped("nap", reminder_version, 1, Some(6))]);
    partition.run(vec![ActorOp::DeleteActor]);
    assert_eq!(partition.tables.dropped_rows().count(), 1);
}

#[test]
fn the_newest_dropped_firings_are_kept() {
    let (mut partition, reminder_version) = with_nap();
    let drops = |from: u64, to: u64| {
        (from..to)
            .map(|n| dropped("nap", reminder_version, n, Some(6)))
            .collect()
    };
    partition.run(drops(1, MAX_DROPPED_FIRINGS));
    partition.run(drops(MAX_DROPPED_FIRINGS, MAX_DROPPED_FIRINGS + 3));
    let kept: Vec<_> = partition
        .tables
        .dropped_rows()
        .map(|row| row.occurrence)
        .collect();
    assert_eq!(kept, Vec::from_iter(3..MAX_DROPPED_FIRINGS + 3));
    // One command drops more firings than the partition keeps.
    partition.run(drops(MAX_DROPPED_FIRINGS + 3, 3 * MAX_DROPPED_FIRINGS + 1));
    let kept: Vec<_> = partition
        .tables
        .dropped_rows()
        .map(|row| row.occurrence)
        .collect();
    assert_eq!(
        kept,
        Vec::from_iter(2 * MAX_DROPPED_FIRINGS + 1..3 * MAX_DROPPED_FIRINGS + 1)
    );
}

#[test]
fn a_long_reason_is_cut_between_characters() {
    let (mut partition, reminder_version) = with_nap();
    let reason = format!("a{}", "é".repeat(MAX_DROP_REASON_BYTES));
    partition.run(vec![ActorOp::ReminderDropped {
        name: "nap".into(),
        reminder_version,
        occurrence: 1,
        next: None,
        skipped: 0,
        reason,
    }]);
    let kept: Vec<_> = partition
        .tables
        .dropped_rows()
        .map(|row| row.reason.len())
        .collect();
    assert_eq!(kept, [MAX_DROP_REASON_BYTES - 1]);
}

#[test]
fn effects_are_in_the_order_of_their_operations() {
    let (mut partition, reminder_version) = with_nap();
    let outcome = partition.run(vec![
        put_reminder("zoom", 1, false),
        fired("nap", reminder_version, 1, None),
        put_reminder("eat", 2, false),
        put_reminder("zoom", 3, true),
    ]);
    let stored = |name| partition.reminder(name).expect("stored");
    assert_eq!(
        outcome.effects,
        [
            gone("nap", reminder_version),
            set("eat", stored("eat")),
            set("zoom", stored("zoom"))
        ]
    );
}

#[test]
fn the_effects_of_deleting_an_actor_are_at_the_position_of_that_operation() {
    let (mut partition, nap) = with_nap();
    partition.run(vec![
        put_reminder("eat", 2, false),
        put_reminder("play", 2, false),
        put_reminder("zoom", 2, false),
    ]);
    let others = partition.index;
    let outcome = partition.run(vec![
        fired("nap", nap, 1, Some(9)),
        delete_reminder("zoom"),
        ActorOp::DeleteActor,
    ]);
    assert_eq!(
        outcome.effects,
        [
            gone("zoom", others),
            gone("eat", others),
            gone("nap", nap),
            gone("play", others)
        ]
    );
}
