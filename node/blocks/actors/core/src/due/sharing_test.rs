//! How much one actor, or one type without a host, may take from the others.

use std::ops::Bound::{Excluded, Unbounded};
use std::time::Duration;

use super::*;

fn id(actor_type: &str, actor: &str, n: u32) -> ReminderId {
    ReminderId {
        actor: ActorKey::new("ns", actor_type, actor),
        name: format!("{n:06}").into(),
    }
}

fn entry(id: ReminderId, due: i64) -> DueEntry {
    DueEntry {
        key: DueKey {
            due: Timestamp(due),
            id,
        },
        reminder_version: 1,
        occurrence: 1,
    }
}

fn limits(window: usize, running_per_actor: usize) -> DueLimits {
    DueLimits {
        window,
        running_per_actor,
        ..DueLimits::default()
    }
}

/// A table that has the whole of an index with these rows.
fn complete(limits: DueLimits, rows: Vec<DueEntry>) -> DueTable {
    let mut table = DueTable::new(limits);
    table.begin_refill().unwrap();
    table.refill(rows, true);
    table
}

fn ids(firings: &[ReminderFiring]) -> Vec<ReminderId> {
    firings.iter().map(|firing| firing.id.clone()).collect()
}

fn take(table: &mut DueTable, now: i64) -> Vec<ReminderFiring> {
    table.take_due(Timestamp(now), 1_000)
}

/// Serves scans from `index` until the table wants no more. Returns how many it wanted.
fn refill(table: &mut DueTable, index: &BTreeMap<DueKey, DueEntry>) -> usize {
    let mut scans = 0;
    while let Some(scan) = table.begin_refill() {
        let from = scan.after.map_or(Unbounded, Excluded);
        let rows: Vec<_> = index
            .range((from, Unbounded))
            .take(scan.limit)
            .map(|(_, row)| row.clone())
            .collect();
        let exhausted = rows.len() < scan.limit;
        table.refill(rows, exhausted);
        scans += 1;
        assert!(
            scans <= 2 * index.len() + 2,
            "the table never stops scanning"
        );
    }
    scans
}

fn index(rows: impl IntoIterator<Item = DueEntry>) -> BTreeMap<DueKey, DueEntry> {
    rows.into_iter().map(|row| (row.key.clone(), row)).collect()
}

#[test]
fn an_actor_at_its_limit_gets_its_next_firing_when_one_is_resolved() {
    let rows = (0..5)
        .map(|n| entry(id("T", "a", n), i64::from(n)))
        .collect();
    let mut table = complete(limits(100, 2), rows);
    let first = take(&mut table, 99);
    assert_eq!(ids(&first), [id("T", "a", 0), id("T", "a", 1)]);
    assert_eq!(
        (table.next_due(), table.pending(), table.loaded()),
        (None, 2, 3)
    );
    table.resolve(&first[1]);
    assert_eq!(table.next_due(), Some(Timestamp(2)));
    assert_eq!(ids(&take(&mut table, 99)), [id("T", "a", 2)]);
    assert_eq!(table.next_due(), None);
}

#[test]
fn reminders_that_wait_for_their_next_attempt_delay_no_other_of_their_actor() {
    let rows = (0..5)
        .map(|n| entry(id("T", "a", n), i64::from(n)))
        .collect();
    let mut table = complete(limits(100, 2), rows);
    for firing in take(&mut table, 99) {
        table.retry_at(&firing, Timestamp(200));
    }
    let others = take(&mut table, 99);
    assert_eq!(ids(&others), [id("T", "a", 2), id("T", "a", 3)]);
    assert_eq!(table.next_due(), Some(Timestamp(200)));
    assert_eq!(
        ids(&take(&mut table, 200)),
        [id("T", "a", 0), id("T", "a", 1)],
        "and those do not delay them"
    );
    table.resolve(&others[0]);
    assert_eq!(table.next_due(), None, "three are under way");
}

#[test]
fn the_failing_reminders_of_one_actor_use_only_its_share_of_the_pending_limit() {
    let mut rows: Vec<_> = (0..9)
        .map(|n| entry(id("T", "a", n), i64::from(n)))
        .collect();
    rows.push(entry(id("T", "b", 0), 10));
    let mut table = complete(
        DueLimits {
            pending_per_actor: 5,
            ..limits(100, 2)
        },
        rows,
    );
    let mut fired = Vec::new();
    while let Some(firing) = table.take_due(Timestamp(99), 1).pop() {
        table.retry_at(&firing, Timestamp(200));
        fired.push(firing);
    }
    let of_a = (0..5).map(|n| id("T", "a", n));
    assert_eq!(
        ids(&fired),
        of_a.chain([id("T", "b", 0)]).collect::<Vec<_>>()
    );
    assert_eq!(table.next_due(), Some(Timestamp(200)));
    table.remove(&fired[3].id, 1);
    assert_eq!(ids(&take(&mut table, 99)), [id("T", "a", 5)]);
}

#[test]
fn an_actor_at_its_limit_does_not_delay_the_others() {
    let mut rows: Vec<_> = (0..4)
        .map(|n| entry(id("T", "a", n), i64::from(n)))
        .collect();
    rows.push(entry(id("T", "b", 0), 10));
    let mut table = complete(limits(100, 1), rows);
    assert_eq!(ids(&table.take_due(Timestamp(99), 1)), [id("T", "a", 0)]);
    assert_eq!(table.next_due(), Some(Timestamp(10)));
    assert_eq!(ids(&take(&mut table, 99)), [id("T", "b", 0)]);
}

#[test]
fn a_reminder_that_is_set_aside_can_be_changed() {
    let rows = (0..4)
        .map(|n| entry(id("T", "a", n), i64::from(n)))
        .collect();
    let mut table = complete(limits(100, 1), rows);
    let first = take(&mut table, 99).remove(0);
    table.remove(&id("T", "a", 1), 1);
    table.put(DueEntry {
        reminder_version: 2,
        ..entry(id("T", "a", 2), 50)
    });
    table.put(entry(id("T", "a", 9), 1));
    table.resolve(&first);
    let mut order = Vec::new();
    while let Some(firing) = take(&mut table, 99).pop() {
        table.resolve(&firing);
        order.push((firing.id, firing.due.0));
    }
    assert_eq!(
        order,
        [
            (id("T", "a", 9), 1),
            (id("T", "a", 3), 3),
            (id("T", "a", 2), 50)
        ]
    );
}

#[test]
fn the_next_firing_of_a_reminder_keeps_its_order_when_its_actor_is_at_its_limit() {
    let mut table = complete(
        limits(100, 1),
        vec![entry(id("T", "a", 0), 1), entry(id("T", "a", 1), 5)],
    );
    let first = take(&mut table, 99).remove(0);
    table.put(DueEntry {
        occurrence: 2,
        ..entry(id("T", "a", 0), 3)
    });
    table.resolve(&first);
    let second = take(&mut table, 99);
    assert_eq!(
        (ids(&second), second[0].occurrence),
        (vec![id("T", "a", 0)], 2)
    );
}

#[test]
fn an_eviction_also_removes_later_reminders_that_are_set_aside() {
    let mut index = index([entry(id("T", "a", 0), 100), entry(id("T", "a", 1), 110)]);
    let mut table = DueTable::new(limits(4, 1));
    refill(&mut table, &index);
    let first = take(&mut table, 100).remove(0);
    for n in 0..8 {
        let early = entry(id("T", &format!("b{n}"), 0), 50 + n);
        index.insert(early.key.clone(), early.clone());
        table.put(early);
    }
    assert_eq!(table.loaded(), 3);
    index.remove(&DueKey {
        due: first.due,
        id: first.id.clone(),
    });
    table.resolve(&first);
    let mut due = Vec::new();
    loop {
        refill(&mut table, &index);
        let Some(firing) = table.take_due(Timestamp(200), 1).pop() else {
            break;
        };
        index.remove(&DueKey {
            due: firing.due,
            id: firing.id.clone(),
        });
        table.resolve(&firing);
        due.push(firing.due.0);
    }
    assert_eq!(due, [50, 51, 52, 53, 54, 55, 56, 57, 110]);
}

/// One actor has 20,000 due reminders before those of 100 others, in a window of 1,000. The others
/// fire at once, the actor's fire in order, and the number of scans stays in proportion to the size
/// of the index.
#[test]
fn many_due_reminders_of_one_actor_stay_bounded_and_in_order() {
    const HOT: u32 = 20_000;
    let hot = (0..HOT).map(|n| entry(id("T", "hot", n), i64::from(n)));
    let others = (0..100).map(|n| entry(id("T", &format!("b{n}"), 0), i64::from(HOT)));
    let mut index = index(hot.chain(others));
    let limits = limits(1_000, 8);
    let mut table = DueTable::new(limits);
    let (mut fired, mut starts) = (Vec::new(), 0);
    loop {
        let mut out = Vec::new();
        loop {
            starts += usize::from(table.queue.is_starved());
            refill(&mut table, &index);
            assert!(table.loaded() <= 2 * limits.window);
            match take(&mut table, 99_999) {
                none if none.is_empty() => break,
                some => out.extend(some),
            }
        }
        if fired.is_empty() {
            assert_eq!(out.len(), 108, "the first round serves all others");
        }
        if out.is_empty() {
            break;
        }
        for firing in out {
            index.remove(&DueKey {
                due: firing.due,
                id: firing.id.clone(),
            });
            table.resolve(&firing);
            fired.push(firing.id);
        }
    }
    assert_eq!(
        (fired.len(), table.pending(), table.loaded()),
        (HOT as usize + 100, 0, 0)
    );
    assert!(
        fired
            .iter()
            .filter(|id| &*id.actor.actor_id == "hot")
            .is_sorted()
    );
    assert!(
        starts <= 9 * HOT as usize / limits.window,
        "{starts} scans from the start"
    );
}

#[test]
fn no_reminder_of_a_parked_type_is_in_memory() {
    let rows = vec![
        entry(id("Gone", "a", 0), 1),
        entry(id("Gone", "b", 0), 2),
        entry(id("Gone", "c", 0), 3),
        entry(id("Here", "a", 0), 4),
    ];
    let mut table = complete(DueLimits::default(), rows);
    let first = table.take_due(Timestamp(99), 2);
    table.postpone(&first[1], Timestamp(50));
    assert!(table.park(&first[0]));
    assert_eq!(
        (table.pending(), table.loaded(), table.next_due()),
        (0, 1, Some(Timestamp(4)))
    );
    table.put(entry(id("Gone", "d", 0), 1));
    assert_eq!(table.loaded(), 1);
    assert_eq!(ids(&take(&mut table, 99)), [id("Here", "a", 0)]);
    assert_eq!((table.next_due(), table.begin_refill()), (None, None));
}

#[test]
fn the_rows_of_a_parked_type_are_skipped_once() {
    let gone = (0..1_000).map(|n| entry(id("Gone", "a", n), i64::from(n)));
    let index = index(gone.chain([entry(id("Here", "a", 0), 5_000)]));
    let mut table = DueTable::new(limits(10, 8));
    refill(&mut table, &index);
    let firing = table.take_due(Timestamp(9_999), 1).remove(0);
    assert!(table.park(&firing));
    assert!(refill(&mut table, &index) <= 101);
    assert_eq!(table.loaded(), 1);
    assert_eq!(ids(&take(&mut table, 9_999)), [id("Here", "a", 0)]);
    assert_eq!((refill(&mut table, &index), table.next_due()), (0, None));
}

#[test]
fn a_type_that_is_hosted_again_fires_from_the_start_of_the_index() {
    let index = index([
        entry(id("Gone", "a", 0), 1),
        entry(id("Gone", "b", 0), 2),
        entry(id("Here", "a", 0), 3),
    ]);
    let mut table = DueTable::new(DueLimits::default());
    refill(&mut table, &index);
    let first = table.take_due(Timestamp(99), 2);
    assert!(table.park(&first[0]));
    table.unpark(|namespace, actor_type| (namespace, actor_type) == ("ns", "Here"));
    assert_eq!((table.loaded(), table.begin_refill()), (1, None));
    table.unpark(|namespace, actor_type| (namespace, actor_type) == ("ns", "Gone"));
    assert_eq!((table.loaded(), table.pending()), (0, 1));
    refill(&mut table, &index);
    assert_eq!(
        ids(&take(&mut table, 99)),
        [id("Gone", "a", 0), id("Here", "a", 0)]
    );
}

#[test]
fn a_type_that_has_a_host_again_voids_the_running_scan() {
    let mut table = DueTable::new(limits(2, 8));
    let rows = vec![entry(id("Gone", "a", 0), 1), entry(id("Gone", "b", 0), 2)];
    table.begin_refill().unwrap();
    table.refill(rows, false);
    let firing = table.take_due(Timestamp(99), 1).remove(0);
    assert!(table.park(&firing));
    assert!(table.begin_refill().unwrap().after.is_some());
    table.unpark(|_, _| true);
    assert_eq!(table.begin_refill(), None);
    table.refill(vec![entry(id("Gone", "c", 0), 3)], true);
    assert_eq!(table.loaded(), 0);
    assert_eq!(
        table.begin_refill(),
        Some(IndexScan {
            after: None,
            limit: 2
        })
    );
}

#[test]
fn a_firing_of_a_parked_type_can_still_be_resolved() {
    let mut table = complete(
        DueLimits::default(),
        vec![entry(id("Gone", "a", 0), 1), entry(id("Gone", "b", 0), 1)],
    );
    let firings = take(&mut table, 1);
    assert!(table.park(&firings[0]));
    assert!(table.is_current(&firings[1]));
    table.retry_at(&firings[1], Timestamp(5));
    assert_eq!((table.pending(), table.next_due()), (0, None));
    assert!(table.park(&firings[1]), "the firing is resolved already");
}

#[test]
fn a_firing_taken_before_the_hosts_changed_cannot_park_its_type() {
    let mut table = complete(DueLimits::default(), vec![entry(id("T", "a", 0), 1)]);
    let firing = take(&mut table, 1).remove(0);
    table.unpark(|_, _| true);
    assert!(!table.park(&firing));
    table.postpone(&firing, Timestamp(5));
    let again = take(&mut table, 5).remove(0);
    assert!(table.park(&again));
}

#[test]
fn beyond_the_limit_of_parked_types_a_firing_stays_pending() {
    let limits = DueLimits {
        parked_types: 1,
        ..DueLimits::default()
    };
    let mut table = complete(
        limits,
        vec![entry(id("A", "a", 0), 1), entry(id("B", "a", 0), 1)],
    );
    let firings = take(&mut table, 1);
    assert!(table.park(&firings[0]));
    assert!(!table.park(&firings[1]));
    table.postpone(&firings[1], Timestamp(5));
    assert_eq!((table.pending(), table.next_due()), (1, Some(Timestamp(5))));
}

#[test]
fn a_type_whose_firings_fill_the_table_for_long_holds_up_no_other() {
    let hangs = (0..50).map(|n| entry(id("Hangs", &format!("a{n}"), 0), i64::from(n)));
    let index = index(hangs.chain((0..3).map(|n| entry(id("Works", "a", n), 90))));
    let limits = DueLimits {
        pending: 8,
        slow_after: Duration::from_secs(10),
        ..limits(20, 8)
    };
    let mut table = DueTable::new(limits);
    refill(&mut table, &index);
    let hanging = take(&mut table, 100);
    assert_eq!(hanging.len(), 8);
    let later = Timestamp(100).saturating_add(limits.slow_after);
    assert_eq!(take(&mut table, 200), []);
    take(&mut table, later.0);
    refill(&mut table, &index);
    assert_eq!(
        ids(&take(&mut table, later.0)),
        [0, 1, 2].map(|n| id("Works", "a", n))
    );
    // When a quarter has ended, the type goes on.
    hanging[..3].iter().for_each(|firing| table.resolve(firing));
    refill(&mut table, &index);
    assert!(
        take(&mut table, later.0)
            .iter()
            .all(|firing| &*firing.id.actor.actor_type == "Hangs")
    );
    assert_eq!(table.pending(), 8);
}

#[test]
fn a_type_whose_firings_end_is_not_passed_over() {
    let many = (0..90).map(|n| entry(id("Slow", &format!("a{n}"), 0), i64::from(n)));
    let index = index(many.chain([entry(id("Other", "a", 0), 95)]));
    let limits = DueLimits {
        pending: 8,
        slow_after: Duration::from_secs(10),
        ..limits(20, 8)
    };
    let seconds = |count| Timestamp::from_secs(count).0;
    let mut table = DueTable::new(limits);
    refill(&mut table, &index);
    let first = take(&mut table, seconds(1));
    first[..3].iter().for_each(|firing| table.resolve(firing));
    take(&mut table, seconds(5));
    take(&mut table, seconds(12));
    assert!(
        !table.slow.contains(&first[0].id.actor),
        "three of eight have ended"
    );
    take(&mut table, seconds(23));
    assert!(
        table.slow.contains(&first[0].id.actor),
        "none has ended since"
    );
    take(&mut table, seconds(1_000));
    assert!(
        table.slow.contains(&first[0].id.actor),
        "it would fill the table again"
    );
}

#[test]
fn a_type_that_was_passed_over_comes_back_when_there_is_room() {
    let name = |n| if n == 6 || n == 7 { "Other" } else { "Slow" };
    let index = index((0..90).map(|n| entry(id(name(n), &format!("a{n}"), 0), i64::from(n))));
    let limits = DueLimits {
        pending: 8,
        slow_after: Duration::from_secs(10),
        ..limits(20, 8)
    };
    let seconds = |count| Timestamp::from_secs(count).0;
    let mut table = DueTable::new(limits);
    refill(&mut table, &index);
    let first = take(&mut table, seconds(1));
    take(&mut table, seconds(12));
    let is_passed_over = |table: &DueTable| table.slow.contains(&first[0].id.actor);
    assert!(is_passed_over(&table));
    take(&mut table, seconds(80));
    assert!(is_passed_over(&table), "eight would be pending again");
    first[6..].iter().for_each(|firing| table.resolve(firing));
    take(&mut table, seconds(81));
    assert!(!is_passed_over(&table));
}

#[test]
fn a_backlog_that_is_refired_all_the_time_starves_no_later_reminder_and_is_read_with_rests() {
    let backlog = (0..1_000).map(|n| entry(id("Backlog", &n.to_string(), 0), 1));
    let index = index(backlog.chain([entry(id("Other", "a", 0), 2)]));
    let mut table = DueTable::new(limits(10, 8));
    let mut fired = Vec::new();
    for _ in 0..500 {
        table.refire(|_, _| true);
        for firing in take(&mut table, 5) {
            assert!(table.hold(&firing));
            fired.push(firing.id);
        }
        refill(&mut table, &index);
    }
    assert_eq!(
        fired,
        Vec::from_iter(index.keys().map(|key| key.id.clone()))
    );
    assert_eq!(table.next_due(), Some(Timestamp(100_105)));
    take(&mut table, 100_104);
    assert_eq!(table.begin_refill(), None);
    take(&mut table, 100_105);
    assert_eq!(
        table.begin_refill(),
        Some(IndexScan {
            after: None,
            limit: 10
        })
    );
}
