//! Each row is in exactly one batch, and a reminder fires when it would have fired without the
//! import.

use std::time::Duration;

use callboard_dapr::reminder::schedule::Schedule;
use callboard_machine::limits::MAX_COMMAND_BYTES;
use callboard_machine::partition::{ReminderSpec, StateValue, StoredReminder};
use callboard_types::FailurePolicy;
use callboard_types::bucket::StateBucket;

use super::*;

const REGISTERED: Timestamp = Timestamp::from_secs(1_700_000_000);

fn actor(id: &str) -> ActorKey {
    ActorKey::new("default", "cat", id)
}

fn state(actor: &ActorKey, key: &str, size: usize) -> StateRow {
    let value = StateValue {
        value: vec![b'1'; size].into(),
        expires_at: None,
        revision: 7,
    };
    StateRow {
        actor: actor.clone(),
        key: key.to_owned(),
        value,
    }
}

/// A reminder as it is stored after `fired` firings.
fn reminder(due_time: &str, period: &str, ttl: &str, fired: u64) -> (Schedule, StoredReminder) {
    let schedule = Schedule::reminder(due_time, period, ttl, REGISTERED).unwrap();
    let due = (1..=fired).fold(schedule.first_due(), |due, occurrence| {
        schedule.next(due, occurrence).unwrap()
    });
    let spec = ReminderSpec {
        data: Some("1".into()),
        due_time: due_time.to_owned(),
        period: period.to_owned(),
        ttl: ttl.to_owned(),
        repeats: schedule.repeats(),
        expires_at: schedule.expires_at(),
        policy: FailurePolicy::Drop,
    };
    let (occurrence, registered) = (fired + 1, REGISTERED);
    (
        schedule,
        StoredReminder {
            spec,
            reminder_version: 3,
            occurrence,
            due,
            registered,
            dropped: 0,
            skipped: 0,
        },
    )
}

fn joined(state: Vec<StateRow>, reminders: Vec<ReminderRow>) -> Vec<(String, bool, usize)> {
    let rows = |last: Option<usize>| last.map_or(0, |last| last + 1);
    let (all_state, all_reminders) = (state.clone(), reminders.clone());
    let state = paged(move |last: Option<&StateRow>| {
        let from = rows(last.map(|last| all_state.iter().position(|row| row == last).unwrap()));
        Ok::<_, ()>(all_state[from..].iter().take(2).cloned().collect())
    });
    let reminders = paged(move |last: Option<&ReminderRow>| {
        let from = rows(last.map(|last| all_reminders.iter().position(|row| row == last).unwrap()));
        Ok::<_, ()>(all_reminders[from..].iter().take(2).cloned().collect())
    });
    let batches = ImportBatches {
        state: state.peekable(),
        reminders: reminders.peekable(),
        last_actor: None,
    };
    batches
        .map(|batch| batch.unwrap())
        .map(|one| (one.actor.actor_id.to_string(), one.is_first, one.ops.len()))
        .collect()
}

#[test]
fn state_and_reminders_of_an_actor_are_in_one_batch() {
    let (a, b, c) = (actor("a"), actor("b"), actor("c"));
    let keys = [
        state(&a, "1", 1),
        state(&a, "2", 1),
        state(&a, "3", 1),
        state(&c, "1", 1),
    ];
    let nap = |actor: &ActorKey, name: &str| {
        (actor.clone(), name.to_owned(), reminder("1h", "", "", 0).1)
    };
    let reminders = [nap(&a, "x"), nap(&b, "x"), nap(&b, "y")];
    let expected = [("a", 4), ("b", 2), ("c", 1)].map(|(id, ops)| (id.to_owned(), true, ops));
    assert_eq!(joined(keys.to_vec(), reminders.to_vec()), expected);
    assert_eq!(joined(vec![], vec![]), []);
}

#[test]
fn too_many_rows_for_one_command_are_split() {
    let a = actor("a");
    let half = MAX_COMMAND_BYTES / 2;
    let keys = vec![
        state(&a, "1", half),
        state(&a, "2", half),
        state(&a, "3", 1),
    ];
    assert_eq!(
        joined(keys, vec![]),
        [("a".to_owned(), true, 1), ("a".to_owned(), false, 2)]
    );
    let [store, prefix] = ["statestore", "shop"].map(str::to_owned);
    let bucket = StateBucket {
        namespace: "default".into(),
        store,
        prefix,
        partition_key: String::new(),
    }
    .storage_key();
    let keys = vec![state(&bucket, "1", 1 << 20), state(&bucket, "2", 1)];
    assert_eq!(joined(keys, vec![]).len(), 2);
}

#[test]
fn an_error_ends_the_rows() {
    let mut reads = 0;
    let mut rows = paged(|_last: Option<&u8>| {
        reads += 1;
        if reads == 1 {
            Ok(vec![1, 2])
        } else {
            Err("disk")
        }
    });
    assert_eq!(
        [rows.next(), rows.next(), rows.next()],
        [Some(Ok(1)), Some(Err("disk")), None]
    );
}

#[test]
fn a_reminder_keeps_its_schedule() {
    for (due_time, period, ttl) in [
        ("10s", "", ""),
        ("", "1m", ""),
        ("10s", "R5/PT1M", ""),
        ("2023-11-14T22:20:00Z", "PT1H", "5h"),
        ("1s", "R4", ""),
        ("", "R5/P1M", "P1Y"),
    ] {
        for fired in 0..3 {
            let total = Schedule::reminder(due_time, period, ttl, REGISTERED)
                .unwrap()
                .repeats();
            if total.is_some_and(|total| fired >= total) {
                continue;
            }
            let (before, stored) = reminder(due_time, period, ttl, fired);
            let (mut due, expires_at) = (stored.due, stored.spec.expires_at);
            // The import is right before the reminder is due.
            let now = Timestamp::from_micros(due.as_micros() - 1);
            let ActorOp::PutReminder {
                spec, due: first, ..
            } = remaining_reminder(&ActorKey::new("default", "Cat", "a"), "r".into(), stored)
            else {
                panic!()
            };
            let after = Schedule::reminder(&spec.due_time, &spec.period, &spec.ttl, now).unwrap();
            assert_eq!(
                (first, after.first_due(), after.expires_at()),
                (due, due, expires_at),
                "{due_time} {period} {ttl}"
            );
            assert_eq!(after.repeats(), spec.repeats);
            for occurrence in 1..8 {
                let next = before.next(due, fired + occurrence);
                assert_eq!(
                    after.next(due, occurrence),
                    next,
                    "{due_time} {period} {ttl}: {fired} + {occurrence}"
                );
                let Some(next) = next else { break };
                due = next;
            }
        }
    }
}

#[test]
fn occurrences_before_the_import_do_not_fire_later() {
    let (_, stored) = reminder("", "1m", "", 2);
    let due = stored.due;
    let ActorOp::PutReminder { spec, .. } =
        remaining_reminder(&ActorKey::new("default", "Cat", "a"), "r".into(), stored)
    else {
        panic!()
    };
    let now = due.saturating_add(Duration::from_secs(3_630));
    let after = Schedule::reminder(&spec.due_time, &spec.period, &spec.ttl, now).unwrap();
    assert_eq!(
        after.next(due, 1),
        Some(due.saturating_add(Duration::from_secs(3_660)))
    );
}
