//! Delayed events against a model that keeps them in a sorted list, and examples of the rules.

use callboard_types::Timestamp;
use proptest::prelude::*;

use super::super::samples::{SamplePartition, owner_command, with_time};
use super::super::{HoldScope, PartitionResponse, RestoreHold};
use super::model_test::{ROOMY, event, head, on, restore, row, shard};
use super::*;

const SMALL: BacklogLimit = BacklogLimit {
    events: 40,
    bytes: 6_000,
    ..ROOMY
};
const LARGE: BacklogLimit = BacklogLimit {
    events: 1_000,
    bytes: 1 << 30,
    ..ROOMY
};
const RELEASE: TopicOp = TopicOp::Release {
    until: Timestamp::MAX,
};

/// The tests tell events apart by their size.
fn due(at: i64, bytes: usize) -> EventRecord {
    EventRecord {
        due_at: Some(Timestamp(at)),
        ..event(bytes)
    }
}

fn publish(events: Vec<EventRecord>, limit: BacklogLimit) -> TopicOp {
    TopicOp::Publish { events, limit }
}

/// Whether the command is accepted.
fn run(partition: &mut SamplePartition, now: i64, ops: Vec<TopicOp>) -> bool {
    partition
        .apply(&with_time(now, owner_command(1, on(&shard(), ops))))
        .response
        == PartitionResponse::Done
}

/// The events that have a position, each with the time at which it got it.
fn appended(partition: &SamplePartition) -> Vec<(Timestamp, EventRecord)> {
    let stored = |position| {
        let batch = candidate_event_keys(position)
            .find_map(|key| row::<EventBatch>(partition, &shard().storage_key(), &key));
        let stored = batch
            .and_then(|mut batch| batch.take(position))
            .expect("the event is kept");
        (stored.published_at, stored.event)
    };
    (head(partition).first..head(partition).next)
        .map(stored)
        .collect()
}

fn bytes_of(events: &[(Timestamp, EventRecord)]) -> u64 {
    events.iter().map(|(_, event)| event.size() as u64).sum()
}

#[derive(Clone, Default)]
struct NaiveDelays {
    /// By due time, and then in the order of their publishes.
    waiting: Vec<(Timestamp, EventRecord)>,
    appended: Vec<(Timestamp, EventRecord)>,
    dropped: u64,
}

impl NaiveDelays {
    /// Whether the operation is accepted.
    fn take(&mut self, op: &TopicOp, now: Timestamp) -> bool {
        if let TopicOp::Publish { events, .. } = op {
            events
                .iter()
                .for_each(|event| self.publish(event.clone(), now));
        } else if let TopicOp::Release { until } = op {
            let count = self.due_by(now.min(*until));
            self.appended
                .extend(self.waiting.drain(..count).map(|(_, event)| (now, event)));
        } else {
            self.dropped += self.waiting.len() as u64;
            self.waiting.clear();
        }
        let events = (self.waiting.len() + self.appended.len()) as u64;
        events <= SMALL.events && bytes_of(&self.waiting) + bytes_of(&self.appended) <= SMALL.bytes
    }

    fn publish(&mut self, mut event: EventRecord, now: Timestamp) {
        match event
            .due_at
            .take()
            .map(|due_at| (due_at, self.due_by(due_at)))
        {
            Some((due_at, earlier)) if due_at > now || earlier > 0 => {
                self.waiting.insert(earlier, (due_at, event))
            }
            Some(_) | None => self.appended.push((now, event)),
        }
    }

    fn due_by(&self, time: Timestamp) -> usize {
        self.waiting.partition_point(|(due_at, _)| *due_at <= time)
    }

    fn compare(&self, partition: &SamplePartition) {
        assert_eq!(appended(partition), self.appended);
        let ids: Vec<_> = partition
            .tables
            .state_rows()
            .filter_map(|(_, key, _)| DelayedId::from_key(key))
            .collect();
        let stored = |id: &DelayedId| {
            row::<DelayedRecord>(partition, &shard().storage_key(), &id.key()).expect("a row")
        };
        assert_eq!(
            ids.iter()
                .map(|id| (id.due_at, stored(id).event))
                .collect::<Vec<_>>(),
            self.waiting
        );
        let ShardHead {
            delayed, dropped, ..
        } = head(partition);
        assert_eq!(delayed.first, ids.first().copied());
        assert_eq!(
            [delayed.events, delayed.bytes, dropped],
            [ids.len() as u64, bytes_of(&self.waiting), self.dropped]
        );
    }
}

/// The clock of the commands also goes back.
fn any_command() -> impl Strategy<Value = (i64, Vec<TopicOp>)> {
    let time = || -3..9_i64;
    let one = prop_oneof![
        1 => (0..200_usize).prop_map(event),
        4 => (time(), 0..200_usize).prop_map(|(at, bytes)| due(at, bytes)),
    ];
    let op = prop_oneof![
        8 => prop::collection::vec(one, 1..5).prop_map(|events| publish(events, SMALL)),
        6 => time().prop_map(|until| TopicOp::Release { until: Timestamp(until) }),
        1 => Just(TopicOp::PurgeDelayed),
    ];
    (time(), prop::collection::vec(op, 1..4))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn delayed_events_behave_as_their_model(commands in prop::collection::vec(any_command(), 1..25)) {
        let mut partition = SamplePartition::claimed(1);
        let mut model = NaiveDelays::default();
        for (now, ops) in commands {
            let mut changed = model.clone();
            let is_accepted = ops.iter().all(|op| changed.take(op, Timestamp(now)));
            prop_assert_eq!(run(&mut partition, now, ops), is_accepted);
            if is_accepted {
                model = changed;
            }
            model.compare(&partition);
        }
    }
}

#[test]
fn a_release_is_never_early_and_is_bounded_by_events_and_bytes() {
    for (bytes, batch) in [(1, RELEASE_EVENTS), (RELEASE_BYTES as usize / 2, 2)] {
        let mut partition = SamplePartition::claimed(1);
        assert!(run(
            &mut partition,
            0,
            vec![publish(vec![due(5, bytes); batch + 1], LARGE)]
        ));
        for (now, released) in [(4, 0), (5, batch), (5, batch + 1), (6, batch + 1)] {
            assert!(run(&mut partition, now, vec![RELEASE]));
            assert_eq!(head(&partition).next, released as u64);
        }
    }
}

#[test]
fn delayed_events_fill_the_limit_and_are_not_dropped_for_room() {
    let mut partition = SamplePartition::claimed(1);
    let limit = BacklogLimit {
        events: 2,
        overflow: BacklogOverflow::DropOldest,
        ..ROOMY
    };
    assert!(run(
        &mut partition,
        0,
        vec![publish(vec![due(5, 1), due(5, 2)], limit)]
    ));
    assert_eq!(head(&partition).all_bytes(), 2 * 64 + 3);
    assert!(!run(
        &mut partition,
        0,
        vec![publish(vec![event(3)], limit)]
    ));
    assert!(run(&mut partition, 7, vec![RELEASE]));
    assert_eq!(
        appended(&partition),
        [1, 2].map(|bytes| (Timestamp(7), event(bytes)))
    );
}

#[test]
fn restored_events_are_released_only_with_their_head_and_after_the_hold() {
    let mut old = SamplePartition::claimed(1);
    assert!(run(
        &mut old,
        0,
        vec![publish(vec![due(5, 1), due(5, 2)], ROOMY)]
    ));
    let rows: Vec<_> = old.tables.state_rows().collect();
    for (count, expected) in [(rows.len(), vec![3, 1, 2, 4]), (rows.len() - 1, vec![3, 4])] {
        let mut new = SamplePartition::claimed(1);
        for &(place, key, row) in &rows[..count] {
            restore(&mut new, place.clone(), key, row.value.clone());
        }
        assert!(run(
            &mut new,
            0,
            vec![publish(vec![due(4, 3), due(5, 4)], ROOMY)]
        ));
        assert!(run(&mut new, 5, vec![RELEASE]));
        assert_eq!(
            appended(&new)
                .iter()
                .map(|(_, event)| event.data.len())
                .collect::<Vec<_>>(),
            expected
        );
    }
    let hold = RestoreHold {
        run: 1,
        scope: HoldScope::Whole,
    };
    assert!(hold.refuses(&shard().storage_key(), &on(&shard(), vec![RELEASE])));
}
