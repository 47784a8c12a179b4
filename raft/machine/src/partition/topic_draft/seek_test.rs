//! Seeks, renamed groups of actors, and dead letters that go back.

use std::collections::BTreeSet;
use std::time::Duration;

use callboard_types::{ShardKey, TopicKey};
use proptest::prelude::*;

use crate::partition::samples::SamplePartition;
use crate::partition::topic::*;
use crate::partition::{ActorOp, PartitionResponse, PartitionRows};

const EVENTS: u64 = 6;

/// The topic `orders` with [`EVENTS`] events and the group `a`.
struct SeekRig(SamplePartition);

fn shard(topic: &str) -> ShardKey {
    TopicKey::new("default", "pubsub", topic).shard(0)
}

fn publish(count: u64) -> TopicOp {
    let limit = BacklogLimit {
        events: 100,
        bytes: 1 << 20,
        overflow: BacklogOverflow::Refuse,
    };
    TopicOp::Publish {
        events: vec![EventRecord::default(); count as usize],
        limit,
    }
}

fn acknowledge(group: &str, positions: &[u64]) -> TopicOp {
    TopicOp::Acknowledge {
        group: group.into(),
        positions: positions.to_vec(),
    }
}

fn seek(position: u64, applies_again: bool) -> TopicOp {
    TopicOp::Seek {
        group: "a".into(),
        position,
        applies_again,
    }
}

fn bind(group: &str, target: u64) -> [TopicOp; 2] {
    [
        TopicOp::join_at_oldest(group.into()),
        TopicOp::Bind {
            group: group.into(),
            target: Some(target),
        },
    ]
}

impl SeekRig {
    fn new() -> Self {
        let mut rig = Self(SamplePartition::claimed(1));
        rig.run([publish(EVENTS), TopicOp::join_at_oldest("a".into())]);
        rig
    }

    fn run(&mut self, ops: impl IntoIterator<Item = TopicOp>) {
        self.run_in("orders", ops);
    }

    fn run_in(&mut self, topic: &str, ops: impl IntoIterator<Item = TopicOp>) {
        let ops = ops.into_iter().map(|op| ActorOp::Topic {
            shard: shard(topic),
            op,
        });
        assert_eq!(self.0.run(ops.collect()).response, PartitionResponse::Done);
    }

    fn row<R: TopicRow>(&self, key: &str) -> R {
        let Ok(row) = self.0.tables.state(&shard("orders").storage_key(), key);
        R::from_row(&row.expect("the row exists").value).expect("the row can be read")
    }

    fn head(&self) -> ShardHead {
        self.row(HEAD_KEY)
    }

    fn history(&self, group: &str) -> GroupHistory {
        self.row::<GroupProgress>(&progress_key(group)).history
    }

    fn waiting(&self, group: &str) -> Vec<u64> {
        let progress: GroupProgress = self.row(&progress_key(group));
        (0..self.head().next)
            .filter(|position| !progress.is_acknowledged(*position))
            .collect()
    }
}

proptest! {
    #[test]
    fn outcomes_from_before_a_seek_do_not_undo_it(steps in prop::collection::vec((0..4_u8, 0..=EVENTS), 1..20)) {
        let mut rig = SeekRig::new();
        let mut waiting: BTreeSet<u64> = (0..EVENTS).collect();
        let mut dropped = 0;
        let mut generation = 0;
        let mut is_current = true;
        for (step, position) in steps {
            match step {
                0 => {
                    rig.run([seek(position, false)]);
                    dropped += waiting.range(..position).count() as u64;
                    waiting = (position..EVENTS).collect();
                    is_current = false;
                }
                1 => {
                    generation = rig.history("a").generation;
                    is_current = true;
                }
                _ => {
                    let guard = TopicOp::Guard { group: "a".into(), generation, position: None };
                    rig.run([guard, acknowledge("a", &[position])]);
                    waiting.retain(|one| !is_current || *one != position);
                }
            }
            rig.run([TopicOp::Retain { before: EVENTS, time: Duration::from_secs(1) }]);
            prop_assert_eq!(rig.waiting("a"), waiting.iter().copied().collect::<Vec<_>>());
            prop_assert_eq!(rig.head().dropped, dropped);
            prop_assert_eq!(rig.head().first_waiting(), waiting.first().copied().unwrap_or(EVENTS));
        }
    }
}

#[test]
fn actors_get_events_again_only_on_request_and_then_under_new_marks() {
    let mut rig = SeekRig::new();
    rig.run(bind("a", 1));
    rig.run([acknowledge("a", &[0, 1, 2, 4]), seek(0, false)]);
    assert_eq!(rig.waiting("a"), [3, 5]);
    let mut marks = BTreeSet::from([rig.history("a").marks_name_at(2)]);
    for _ in 0..2 {
        rig.run([seek(2, true)]);
        assert_eq!(rig.waiting("a"), [2, 3, 4, 5]);
        assert!(marks.insert(rig.history("a").marks_name_at(2)));
        assert_eq!(
            rig.history("a").marks_name_at(EVENTS).as_deref(),
            Some("a"),
            "the name that early backups have"
        );
    }
}

#[test]
fn a_renamed_group_of_actors_continues_and_another_target_gets_everything() {
    let mut rig = SeekRig::new();
    rig.run(bind("a", 1));
    rig.run([acknowledge("a", &[0, 1, 3])]);
    rig.run(bind("b", 1));
    rig.run([acknowledge("b", &[4])]);
    assert_eq!(["a", "b"].map(|group| rig.waiting(group)), [[2, 5]; 2]);
    for (group, dropped) in [("a", 0), ("b", 2)] {
        rig.run([TopicOp::Leave {
            group: group.into(),
        }]);
        assert_eq!(rig.head().dropped, dropped);
    }
    rig.run(bind("c", 1));
    assert_eq!(rig.waiting("c"), [2, 5]);
    assert_eq!(rig.history("c").marks_name_at(2).as_deref(), Some("a"));
    assert_eq!(
        [5, EVENTS].map(|position| rig.history("c").had_name("a", position)),
        [true, false]
    );
    rig.run(bind("a", 2));
    assert_eq!(rig.waiting("a"), [0, 1, 2, 3, 4, 5]);
    assert_ne!(
        rig.history("a").marks_name_at(2),
        rig.history("c").marks_name_at(2)
    );
}

#[test]
fn a_replay_has_each_parked_or_copied_event_once() {
    let park = |position| TopicOp::Park {
        group: "a".into(),
        position,
        attempts: 1,
        reason: String::new(),
    };
    let redeliver = |position| TopicOp::Redeliver {
        group: "a".into(),
        position,
    };
    let mut rig = SeekRig::new();
    rig.run([
        park(0),
        park(1),
        park(2),
        park(3),
        redeliver(0),
        seek(0, false),
    ]);
    rig.run([acknowledge("a", &[1]), park(2), redeliver(3)]);
    assert_eq!((rig.head().parked, rig.head().next), (1, EVENTS + 1));
    let copy: StoredEvent = rig.row(&event_key(EVENTS));
    assert!(
        rig.history("a")
            .replays_original(EVENTS, copy.origin.as_deref())
    );
    rig.run([seek(1, false)]);
    assert!(
        !rig.history("a")
            .replays_original(EVENTS, copy.origin.as_deref())
    );
}

#[test]
fn only_a_dead_letter_goes_back_and_only_once() {
    let mut rig = SeekRig::new();
    let letter = DeadLetterRecord {
        topic: "orders".into(),
        group: "a".into(),
        ..DeadLetterRecord::default()
    };
    rig.run([acknowledge("a", &[0])]);
    rig.run_in("dead", [publish(2), TopicOp::Label(Box::new(letter))]);
    rig.run_in(
        "dead",
        [0, 1, 1, 2].map(|position| TopicOp::SendBack { position }),
    );
    assert_eq!(rig.head().next, EVENTS + 1);
    assert_eq!(
        rig.row::<StoredEvent>(&event_key(EVENTS))
            .only_group
            .as_deref(),
        Some("a")
    );
}

#[test]
fn a_dead_letter_from_before_a_replay_makes_no_copy_unless_a_seek_has_skipped_its_event() {
    let fail = |rig: &mut SeekRig| {
        let letter = DeadLetterRecord {
            topic: "orders".into(),
            group: "a".into(),
            ..DeadLetterRecord::default()
        };
        rig.run([acknowledge("a", &[0])]);
        rig.run_in("dead", [publish(1), TopicOp::Label(Box::new(letter))]);
    };
    let mut rig = SeekRig::new();
    rig.run(bind("a", 1));
    fail(&mut rig);
    rig.run([seek(0, true)]);
    fail(&mut rig);
    for (position, copies) in [(0, 0), (1, 1)] {
        rig.run_in("dead", [TopicOp::SendBack { position }]);
        assert_eq!(rig.head().next, EVENTS + copies);
    }
    fail(&mut rig);
    rig.run([seek(0, true)]);
    rig.run([seek(1, false)]);
    rig.run_in("dead", [TopicOp::SendBack { position: 2 }]);
    assert_eq!(rig.head().next, EVENTS + 2);
}

#[test]
fn a_group_keeps_its_marks_and_acknowledgements_under_another_method_and_after_the_rollback() {
    let mut rig = SeekRig::new();
    for (target, position) in [(1, 0), (2, 2), (1, 4)] {
        rig.run(bind("a", target));
        rig.run([acknowledge("a", &[position])]);
        assert_eq!(rig.history("a").marks_name_at(1).as_deref(), Some("a"));
    }
    assert_eq!(rig.waiting("a"), [1, 3, 5]);
    rig.run(bind("b", 2));
    assert_eq!(rig.waiting("b"), [1, 3, 4, 5]);
    assert_ne!(
        rig.history("b").marks_name_at(1),
        rig.history("a").marks_name_at(1)
    );
}
