//! A shard against a model that keeps every event and every acknowledgement, and examples of the
//! rules.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use callboard_types::{ActorKey, Epoch, ShardKey, Timestamp, TopicKey, marks_storage_key};
use proptest::prelude::*;

use super::super::samples::{SamplePartition, cat, owner_command, upsert, with_time};
use super::super::{
    ActorCommand, ActorOp, CommandRejection, PartitionCommand, PartitionEffect, PartitionResponse,
    PartitionRows, check_op,
};
use super::*;
use crate::limits::{MAX_EVENT_BYTES, MAX_GROUP_BYTES, MAX_GROUPS};

pub(super) const ROOMY: BacklogLimit = BacklogLimit {
    events: 100,
    bytes: 1 << 20,
    overflow: BacklogOverflow::Refuse,
};

pub(super) fn shard() -> ShardKey {
    TopicKey::new("default", "pubsub", "orders").shard(3)
}

pub(super) fn on(shard: &ShardKey, ops: Vec<TopicOp>) -> Vec<ActorOp> {
    ops.into_iter()
        .map(|op| ActorOp::Topic {
            shard: shard.clone(),
            op,
        })
        .collect()
}

pub(super) fn event(bytes: usize) -> EventRecord {
    EventRecord {
        data: Bytes::from(vec![7; bytes]),
        ..EventRecord::default()
    }
}

fn publish(count: usize, limit: BacklogLimit) -> TopicOp {
    TopicOp::Publish {
        events: vec![event(1); count],
        limit,
    }
}

fn join(group: &str) -> TopicOp {
    TopicOp::join_at_oldest(group.to_owned())
}

fn acknowledge(group: &str, positions: &[u64]) -> TopicOp {
    TopicOp::Acknowledge {
        group: group.to_owned(),
        positions: positions.to_vec(),
    }
}

pub(super) fn row<R: TopicRow>(
    partition: &SamplePartition,
    place: &ActorKey,
    key: &str,
) -> Option<R> {
    let Ok(row) = partition.tables.state(place, key);
    row.map(|row| R::from_row(&row.value).expect("the row can be read"))
}

pub(super) fn head(partition: &SamplePartition) -> ShardHead {
    row::<ShardHead>(partition, &shard().storage_key(), HEAD_KEY).unwrap_or_default()
}

fn rejected(rejection: TopicRejection) -> PartitionResponse {
    PartitionResponse::Rejected(CommandRejection::Topic(rejection))
}

/// Writes a row as a restore does.
pub(super) fn restore(
    partition: &mut SamplePartition,
    actor: ActorKey,
    key: &str,
    value: Bytes,
) -> Vec<PartitionEffect> {
    let ops = vec![ActorOp::Upsert {
        key: key.to_owned(),
        value,
        expires_at: None,
    }];
    let command = ActorCommand {
        epoch: Epoch(1),
        actor,
        write: None,
        now: Timestamp(0),
        ops,
    };
    partition.apply(&PartitionCommand::Actor(command)).effects
}

#[derive(Clone, Default)]
struct NaiveGroup {
    done: BTreeSet<u64>,
    attempts: BTreeMap<u64, FailedAttempts>,
    parked: BTreeSet<u64>,
}

#[derive(Clone, Default)]
struct NaiveShard {
    /// Also those that are removed, each with its only group.
    events: Vec<(EventRecord, Option<String>)>,
    first: u64,
    /// The kept events before this position are retained.
    retained_before: u64,
    retention: Option<Duration>,
    dropped: u64,
    groups: BTreeMap<String, NaiveGroup>,
}

impl NaiveShard {
    fn next(&self) -> u64 {
        self.events.len() as u64
    }

    fn size(&self, positions: impl Iterator<Item = u64>) -> u64 {
        positions
            .map(|position| self.events[position as usize].0.size() as u64)
            .sum()
    }

    fn parked(&self) -> impl Iterator<Item = u64> {
        self.groups
            .values()
            .flat_map(|group| group.parked.iter().copied())
    }

    /// The events that a group still needs.
    fn open(&self, group: &NaiveGroup) -> Vec<u64> {
        (self.first..self.next())
            .filter(|position| !group.done.contains(position))
            .collect()
    }

    fn cursor(&self, group: &NaiveGroup) -> u64 {
        self.open(group).first().copied().unwrap_or(self.next())
    }

    fn slowest(&self) -> u64 {
        self.groups
            .values()
            .map(|group| self.cursor(group))
            .min()
            .unwrap_or(self.first_waiting())
    }

    fn first_waiting(&self) -> u64 {
        self.retained_before.max(self.first)
    }

    fn join(&mut self, group: String, position: u64) {
        let done = (0..position.min(self.next())).collect();
        self.groups.entry(group).or_insert(NaiveGroup {
            done,
            ..NaiveGroup::default()
        });
    }

    /// The group, if it still needs the event.
    fn needing(&mut self, group: &str, position: u64) -> Option<&mut NaiveGroup> {
        let is_kept = (self.first..self.next()).contains(&position);
        self.groups
            .get_mut(group)
            .filter(|group| is_kept && !group.done.contains(&position))
    }

    fn purge(&mut self, before: u64) {
        let before = before.min(self.next());
        self.dropped += before.saturating_sub(self.slowest());
        self.first = self.first.max(before);
    }

    /// The first position from which the kept events, the parked ones and `new` are within these
    /// limits.
    fn first_within(&self, new: &[EventRecord], events: u64, bytes: u64) -> Option<u64> {
        let size: u64 = new.iter().map(|one| one.size() as u64).sum();
        (self.first..=self.next()).find(|first| {
            let kept = || (*first..self.next()).chain(self.parked());
            (kept().count() + new.len()) as u64 <= events && self.size(kept()) + size <= bytes
        })
    }

    fn publish(
        &mut self,
        new: Vec<EventRecord>,
        BacklogLimit {
            events,
            bytes,
            overflow,
        }: BacklogLimit,
    ) -> bool {
        let first = self.first_within(&new, events, bytes);
        if first.is_none_or(|first| first > self.first_waiting()) {
            self.retained_before = self.slowest();
        }
        match (first, overflow) {
            (_, BacklogOverflow::Admit) => {}
            (Some(first), _) if first <= self.first_waiting() => {}
            (Some(first), BacklogOverflow::DropOldest) => self.purge(first),
            (_, BacklogOverflow::Refuse | BacklogOverflow::DropOldest) => return false,
        }
        let wanted = self.first_within(&new, events - events / 8, bytes - bytes / 8);
        let evicted = wanted.unwrap_or(u64::MAX).min(self.first_waiting());
        if evicted > self.first {
            self.first = evicted + (self.first_waiting() - evicted) / 16;
        }
        self.events
            .extend(new.into_iter().map(|event| (event, None)));
        true
    }

    /// Whether the operation is accepted.
    fn take(&mut self, op: &TopicOp) -> bool {
        match op.clone() {
            TopicOp::Publish { events, limit } => return self.publish(events, limit),
            TopicOp::Release { .. } | TopicOp::PurgeDelayed => {
                unreachable!("delayed events have a model of their own")
            }
            TopicOp::Join {
                group, position, ..
            } => self.join(group, position),
            TopicOp::Leave { group } => {
                if let Some(left) = self.groups.remove(&group) {
                    self.dropped += (self.open(&left).len() + left.parked.len()) as u64;
                }
            }
            TopicOp::Acknowledge { group, positions } => {
                for position in positions {
                    if let Some(group) = self.needing(&group, position) {
                        group.done.insert(position);
                    }
                }
            }
            TopicOp::Drop { group, positions } => {
                for position in positions {
                    if let Some(group) = self.needing(&group, position) {
                        group.done.insert(position);
                        self.dropped += 1;
                    }
                }
            }
            TopicOp::Attempt {
                group,
                position,
                attempts,
                next_at,
            } => {
                if let Some(group) = self.needing(&group, position)
                    && group
                        .attempts
                        .get(&position)
                        .is_none_or(|known| known.attempts <= attempts)
                {
                    group
                        .attempts
                        .insert(position, FailedAttempts { attempts, next_at });
                }
            }
            TopicOp::Park {
                group, position, ..
            } => {
                if let Some(group) = self.needing(&group, position) {
                    group.done.insert(position);
                    group.parked.insert(position);
                }
            }
            TopicOp::Redeliver { group, position } => {
                if self
                    .groups
                    .get_mut(&group)
                    .is_some_and(|group| group.parked.remove(&position))
                {
                    let event = self.events[position as usize].0.clone();
                    self.events.push((event, Some(group)));
                }
            }
            TopicOp::Label(_)
            | TopicOp::SendBack { .. }
            | TopicOp::Seek { .. }
            | TopicOp::Guard { .. }
            | TopicOp::Bind { .. }
            | TopicOp::ShareStart { .. } => unreachable!("{op:?}"),
            TopicOp::Discard { group, position } => {
                if let Some(group) = self.groups.get_mut(&group) {
                    let before = group.parked.len();
                    group
                        .parked
                        .retain(|parked| position.is_some_and(|only| only != *parked));
                    self.dropped += (before - group.parked.len()) as u64;
                }
            }
            TopicOp::Retain { before, time } => {
                self.retained_before = self.retained_before.max(before.min(self.slowest()));
                self.retention = Some(time);
            }
            TopicOp::Trim { before } => self.first = self.first.max(before.min(self.slowest())),
            TopicOp::Purge { before } => self.purge(before),
            TopicOp::Seen { .. } | TopicOp::Register { .. } | TopicOp::Unregister { .. } => {
                unreachable!("{op:?}")
            }
        }
        self.retained_before = self.retained_before.min(self.slowest());
        true
    }

    fn head(&self) -> ShardHead {
        ShardHead {
            first: self.first,
            next: self.next(),
            first_offset: self.size(0..self.first),
            next_offset: self.size(0..self.next()),
            retained: RetainedEvents {
                events: self.first_waiting() - self.first,
                bytes: self.size(self.first..self.first_waiting()),
                time: self.retention,
            },
            delayed: DelayedSummary::default(),
            parked: self.parked().count() as u64,
            parked_bytes: self.size(self.parked()),
            dropped: self.dropped,
        }
    }

    /// The partition has the rows of the model, and no others.
    fn compare(&self, partition: &SamplePartition) {
        let (place, mut keys) = (shard().storage_key(), BTreeSet::new());
        assert_eq!(head(partition), self.head());
        for position in self.first..self.next() {
            let found = candidate_event_keys(position)
                .find_map(|key| Some((row::<EventBatch>(partition, &place, &key)?, key)));
            let (mut batch, key) = found.expect("the event is kept");
            assert!(
                batch.0.iter().all(|stored| stored.position >= self.first),
                "a removed event is in {key}"
            );
            assert_eq!(
                batch.0.last().map(|last| event_key(last.position)),
                Some(key.clone())
            );
            let stored = batch.take(position).expect("the first row has it");
            assert_eq!(
                (stored.position, stored.offset),
                (position, self.size(0..position))
            );
            assert_eq!(
                (stored.event, stored.only_group),
                self.events[position as usize]
            );
            keys.insert(key);
        }
        let joined = row::<Vec<String>>(partition, &place, JOINED_KEY).unwrap_or_default();
        assert_eq!(joined, self.groups.keys().cloned().collect::<Vec<_>>());
        for (name, group) in &self.groups {
            let mut progress: GroupProgress =
                row(partition, &place, &progress_key(name)).expect("it has a cursor");
            progress.skip_to(self.first);
            let open: Vec<u64> = (0..self.next())
                .filter(|position| !progress.is_acknowledged(*position))
                .collect();
            assert_eq!(open, self.open(group));
            assert_eq!(
                (progress.cursor, progress.lag(self.next())),
                (self.cursor(group), open.len() as u64)
            );
            assert!(
                progress
                    .acknowledged
                    .values()
                    .all(|end| !progress.acknowledged.contains_key(end))
            );
            let mut attempts = group.attempts.clone();
            attempts.retain(|position, _| open.contains(position));
            assert_eq!(progress.attempts, attempts);
            let parked = (
                group.parked.len() as u64,
                self.size(group.parked.iter().copied()),
            );
            assert_eq!((progress.parked, progress.parked_bytes), parked);
            keys.insert(progress_key(name));
            for position in &group.parked {
                let parked: ParkedRecord =
                    row(partition, &place, &parked_key(name, *position)).expect("it is parked");
                assert_eq!(parked.stored.event, self.events[*position as usize].0);
                keys.insert(parked_key(name, *position));
            }
        }
        let found = partition
            .tables
            .state_rows()
            .map(|(_, key, _)| key.to_owned());
        assert_eq!(
            found
                .filter(|key| key != HEAD_KEY && key != JOINED_KEY)
                .collect::<BTreeSet<_>>(),
            keys
        );
    }
}

fn any_op() -> impl Strategy<Value = TopicOp> {
    // One name begins with the other.
    let group = || prop_oneof![Just("a".to_owned()), Just("a0".to_owned())];
    // Many positions are in the first batch.
    let position = || prop_oneof![0..16_u64, 10..36_u64];
    let overflow = prop_oneof![
        Just(BacklogOverflow::Refuse),
        Just(BacklogOverflow::Admit),
        Just(BacklogOverflow::DropOldest)
    ];
    let limit = (1..30_u64, 100..4_000_u64, overflow);
    let limit = limit.prop_map(|(events, bytes, overflow)| BacklogLimit {
        events,
        bytes,
        overflow,
    });
    let events = prop::collection::vec((0..200_usize).prop_map(event), 0..4);
    prop_oneof![
        6 => (events, limit).prop_map(|(events, limit)| TopicOp::Publish { events, limit }),
        1 => (4..24_usize).prop_map(|count| publish(count, ROOMY)),
        4 => group().prop_map(TopicOp::join_at_oldest),
        1 => group().prop_map(|group| TopicOp::Leave { group }),
        8 => (group(), prop::collection::vec(position(), 0..6))
            .prop_map(|(group, positions)| TopicOp::Acknowledge { group, positions }),
        2 => (group(), prop::collection::vec(position(), 0..6))
            .prop_map(|(group, positions)| TopicOp::Drop { group, positions }),
        4 => (group(), position(), 1..4_u32, 0..9_i64).prop_map(|(group, position, attempts, next_at)| {
            TopicOp::Attempt { group, position, attempts, next_at: Timestamp(next_at) }
        }),
        6 => (group(), position())
            .prop_map(|(group, position)| TopicOp::Park { group, position, attempts: 1, reason: String::new() }),
        4 => (group(), position()).prop_map(|(group, position)| TopicOp::Redeliver { group, position }),
        2 => (group(), prop::option::of(position()))
            .prop_map(|(group, position)| TopicOp::Discard { group, position }),
        3 => (group(), position())
            .prop_map(|(group, position)| TopicOp::Join { group, position, terms: CursorTerms::default() }),
        6 => position().prop_map(|before| TopicOp::Retain { before, time: Duration::from_secs(1) }),
        4 => position().prop_map(|before| TopicOp::Trim { before }),
        1 => position().prop_map(|before| TopicOp::Purge { before }),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn a_shard_behaves_as_its_model(commands in prop::collection::vec(prop::collection::vec(any_op(), 1..5), 1..30)) {
        let (mut partition, mut model) = (SamplePartition::claimed(1), NaiveShard::default());
        for ops in commands {
            let mut changed = model.clone();
            let is_accepted = ops.iter().all(|op| changed.take(op));
            let outcome = partition.run(on(&shard(), ops));
            prop_assert_eq!(outcome.response == PartitionResponse::Done, is_accepted);
            if is_accepted {
                let effect = PartitionEffect::ShardChanged { shard: shard(), head: changed.head() };
                prop_assert!(changed.head() == model.head() || outcome.effects == [effect]);
                model = changed;
            }
            model.compare(&partition);
        }
    }
}

#[test]
fn small_events_of_one_publish_share_rows_and_large_ones_do_not() {
    for (bytes, rows) in [(100, 3 + 2 + 5), (2_000, 3 + 13 + 16 + 5)] {
        let mut partition = SamplePartition::claimed(1);
        let bulk = TopicOp::Publish {
            events: vec![event(bytes); 34],
            limit: ROOMY,
        };
        partition.run(on(&shard(), vec![publish(3, ROOMY), bulk]));
        assert_eq!(
            partition
                .tables
                .state_rows()
                .filter(|(_, key, _)| *key != HEAD_KEY)
                .count(),
            rows
        );
    }
}

#[test]
fn a_trim_stays_behind_the_slowest_group_and_waits_for_the_first() {
    let mut partition = SamplePartition::claimed(1);
    for (mut ops, first, dropped) in [
        (vec![publish(5, ROOMY)], 0, 0),
        (
            vec![
                join("fast"),
                join("slow"),
                acknowledge("fast", &[0, 1, 2, 3]),
            ],
            0,
            0,
        ),
        (vec![acknowledge("slow", &[0, 2])], 1, 0),
        (vec![acknowledge("slow", &[1])], 3, 0),
        (
            vec![TopicOp::Leave {
                group: "slow".to_owned(),
            }],
            4,
            2,
        ),
    ] {
        ops.push(TopicOp::Trim { before: u64::MAX });
        partition.run(on(&shard(), ops));
        assert_eq!(
            (head(&partition).first, head(&partition).dropped),
            (first, dropped)
        );
    }
}

#[test]
fn retained_events_make_room_without_a_drop_until_a_later_group_needs_them() {
    let mut partition = SamplePartition::claimed(1);
    let limit = BacklogLimit { events: 4, ..ROOMY };
    let retain = TopicOp::Retain {
        before: u64::MAX,
        time: Duration::from_secs(1),
    };
    partition.run(on(
        &shard(),
        vec![
            publish(4, limit),
            join("early"),
            acknowledge("early", &[0, 1, 2]),
            retain,
        ],
    ));
    assert_eq!(
        partition
            .run(on(&shard(), vec![publish(2, limit)]))
            .response,
        PartitionResponse::Done
    );
    let ShardHead {
        first,
        retained,
        dropped,
        ..
    } = head(&partition);
    assert_eq!((first, retained.events, dropped), (2, 1, 0));
    partition.run(on(&shard(), vec![join("late")]));
    let full = rejected(TopicRejection::BacklogFull {
        topic: "orders".to_owned(),
    });
    assert_eq!(
        partition
            .run(on(&shard(), vec![publish(1, limit)]))
            .response,
        full
    );
}

#[test]
fn events_make_room_as_soon_as_they_are_delivered_and_leave_some_for_a_later_group() {
    for overflow in [
        BacklogOverflow::Refuse,
        BacklogOverflow::Admit,
        BacklogOverflow::DropOldest,
    ] {
        let mut partition = SamplePartition::claimed(1);
        let limit = BacklogLimit {
            events: 16,
            overflow,
            ..ROOMY
        };
        partition.run(on(
            &shard(),
            vec![
                publish(16, limit),
                join("early"),
                acknowledge("early", &[0, 1, 2, 3]),
            ],
        ));
        for op in [publish(1, limit), join("late"), publish(2, limit)] {
            assert_eq!(
                partition.run(on(&shard(), vec![op])).response,
                PartitionResponse::Done
            );
            assert_eq!((head(&partition).first, head(&partition).dropped), (3, 0));
        }
    }
}

#[test]
fn a_full_backlog_rejects_the_state_of_its_command_too_or_drops_the_oldest() {
    let (mut partition, limit) = (
        SamplePartition::claimed(1),
        BacklogLimit { events: 2, ..ROOMY },
    );
    let outbox = |value, limit| {
        [
            vec![upsert("k", value)],
            on(&shard(), vec![publish(2, limit)]),
        ]
        .concat()
    };
    assert_eq!(
        partition.run(outbox("1", limit)).response,
        PartitionResponse::Done
    );
    let full = rejected(TopicRejection::BacklogFull {
        topic: "orders".to_owned(),
    });
    assert_eq!(
        partition
            .apply_expecting_no_change(&owner_command(1, outbox("2", limit)))
            .response,
        full
    );
    partition.run(outbox(
        "3",
        BacklogLimit {
            overflow: BacklogOverflow::DropOldest,
            ..limit
        },
    ));
    let ShardHead {
        first,
        next,
        dropped,
        ..
    } = head(&partition);
    assert_eq!(
        (first, next, dropped, partition.value("k")),
        (2, 4, 2, Some(Bytes::from_static(b"3")))
    );
}

#[test]
fn an_actor_takes_the_events_of_a_shard_whose_log_has_lost_its_end() {
    let publish_and_see = |log: &mut SamplePartition, position| {
        let limit = BacklogLimit {
            events: 9,
            bytes: 1 << 20,
            overflow: BacklogOverflow::Refuse,
        };
        log.run(on(
            &shard(),
            vec![TopicOp::Publish {
                events: vec![EventRecord::default()],
                limit,
            }],
        ));
        let revision = row::<EventBatch>(log, &shard().storage_key(), &event_key(position))
            .unwrap()
            .0[0]
            .revision;
        on(
            &shard(),
            vec![TopicOp::Seen {
                group: "g".to_owned(),
                position,
                revision,
            }],
        )
    };
    let mut of_actor = SamplePartition::claimed(1);
    let mut lost = SamplePartition::claimed(1);
    for position in 0..3 {
        assert_eq!(
            of_actor.run(publish_and_see(&mut lost, position)).response,
            PartitionResponse::Done
        );
    }
    let mut recovered = SamplePartition::claimed(0);
    recovered.apply(&crate::partition::samples::claim(1, 1_000));
    let seen = publish_and_see(&mut recovered, 0);
    assert_eq!(of_actor.run(seen.clone()).response, PartitionResponse::Done);
    assert_eq!(
        of_actor.run(seen).response,
        rejected(TopicRejection::AlreadySeen)
    );
}

#[test]
fn an_actor_commits_one_turn_for_an_event_even_if_it_is_deleted() {
    let turn = |group: &str, position, value| {
        let seen = on(
            &shard(),
            vec![TopicOp::Seen {
                group: group.to_owned(),
                position,
                revision: 0,
            }],
        );
        owner_command(1, [vec![upsert("count", value)], seen].concat())
    };
    let (mut partition, seen) = (
        SamplePartition::claimed(1),
        rejected(TopicRejection::AlreadySeen),
    );
    assert_eq!(
        partition.apply(&turn("g", 0, "1")).response,
        PartitionResponse::Done
    );
    assert_eq!(
        partition
            .apply_expecting_no_change(&turn("g", 0, "2"))
            .response,
        seen
    );
    assert_eq!(
        partition.apply(&turn("g", 5, "2")).response,
        PartitionResponse::Done
    );
    partition.run(vec![ActorOp::DeleteActor]);
    assert_eq!(
        partition
            .apply_expecting_no_change(&turn("g", 4, "3"))
            .response,
        seen
    );
    assert_eq!(
        row::<u64>(
            &partition,
            &marks_storage_key(&cat()),
            &mark_key(&shard(), "g")
        ),
        Some(5)
    );
    assert_eq!(
        partition.apply(&turn("other", 4, "3")).response,
        PartitionResponse::Done
    );
    let month = Timestamp::from_secs(30 * 24 * 3_600).as_micros();
    assert_eq!(
        partition
            .apply_expecting_no_change(&with_time(month - 1, turn("g", 5, "4")))
            .response,
        seen
    );
    assert_eq!(
        partition
            .apply(&with_time(month, turn("g", 5, "4")))
            .response,
        PartitionResponse::Done
    );
}

#[test]
fn a_group_keeps_the_start_of_its_first_registration_and_groups_are_limited() {
    let (mut partition, registry) = (
        SamplePartition::claimed(1),
        ShardKey::for_groups("default", "pubsub"),
    );
    let record = |group: usize, seen_at| {
        let (topic, group) = ("a*".to_owned(), format!("{group:04}"));
        GroupRecord {
            topic,
            group,
            since: Some(Timestamp(1)),
            seen_at: Timestamp(seen_at),
            order: 1,
            terms: GroupTerms::default(),
        }
    };
    let register = |group: usize, now| {
        let GroupRecord {
            topic,
            group,
            terms,
            ..
        } = record(group, 0);
        with_time(
            now,
            owner_command(
                1,
                on(
                    &registry,
                    vec![TopicOp::Register {
                        topic,
                        group,
                        since: Some(Timestamp(now)),
                        terms,
                    }],
                ),
            ),
        )
    };
    assert_eq!(
        [1, 2].map(|now| partition.apply(&register(0, now)).effects.len()),
        [1, 0]
    );
    assert_eq!(
        row::<Vec<GroupRecord>>(&partition, &registry.storage_key(), GROUPS_KEY),
        Some(vec![record(0, 2)])
    );
    assert_eq!(
        ["a", "ab", "ba"].map(|topic| record(0, 2).covers(topic)),
        [false, true, false]
    );
    partition.run(on(
        &registry,
        vec![TopicOp::Unregister {
            topic: "a*".to_owned(),
            group: "0000".to_owned(),
        }],
    ));
    assert_eq!(partition.tables.state_rows().count(), 0);

    let all: Vec<GroupRecord> = (0..MAX_GROUPS).map(|group| record(group, 2)).collect();
    restore(
        &mut partition,
        registry.storage_key(),
        GROUPS_KEY,
        all.to_row(),
    );
    assert_eq!(
        partition
            .apply_expecting_no_change(&register(MAX_GROUPS, 2))
            .response,
        rejected(TopicRejection::TooManyGroups)
    );
    assert_eq!(
        partition.apply(&register(7, 3)).response,
        PartitionResponse::Done
    );
}

#[test]
fn a_shard_continues_after_a_restore_and_its_cursors_count_only_with_its_head() {
    let mut old = SamplePartition::claimed(1);
    old.run(on(
        &shard(),
        vec![publish(3, ROOMY), join("g"), acknowledge("g", &[0, 1])],
    ));
    let rows: Vec<_> = old.tables.state_rows().collect();
    for (count, next, first) in [(rows.len(), 4, 2), (rows.len() - 1, 1, 0)] {
        let (mut new, mut effects) = (SamplePartition::claimed(1), Vec::new());
        for &(place, key, row) in &rows[..count] {
            effects.extend(restore(&mut new, place.clone(), key, row.value.clone()));
        }
        assert_eq!(
            effects
                == [PartitionEffect::ShardChanged {
                    shard: shard(),
                    head: head(&old)
                }],
            first > 0
        );
        new.run(on(&shard(), vec![publish(1, ROOMY)]));
        new.run(on(
            &shard(),
            vec![join("g"), TopicOp::Trim { before: u64::MAX }],
        ));
        assert_eq!((head(&new).next, head(&new).first), (next, first));
    }
}

#[test]
fn the_events_of_an_interrupted_restore_do_not_hide_those_of_a_batch() {
    let mut partition = SamplePartition::claimed(1);
    let left = EventBatch(vec![StoredEvent {
        position: 3,
        ..StoredEvent::default()
    }]);
    restore(
        &mut partition,
        shard().storage_key(),
        &event_key(3),
        left.to_row(),
    );
    let (mut model, op) = (NaiveShard::default(), publish(16, ROOMY));
    assert!(model.take(&op));
    partition.run(on(&shard(), vec![op]));
    model.compare(&partition);
}

#[test]
fn events_and_names_are_limited_before_they_are_proposed() {
    let exceeded = |op| {
        check_op(&ActorOp::Topic { shard: shard(), op })
            .err()
            .map(|exceeded| exceeded.what)
    };
    let sized = |size| TopicOp::Publish {
        events: vec![event(size - event(0).size())],
        limit: ROOMY,
    };
    assert_eq!(
        [MAX_EVENT_BYTES, MAX_EVENT_BYTES + 1].map(|size| exceeded(sized(size))),
        [None, Some("event")]
    );
    assert_eq!(
        exceeded(join(&"g".repeat(MAX_GROUP_BYTES + 1))),
        Some("name of the consumer group")
    );
}
