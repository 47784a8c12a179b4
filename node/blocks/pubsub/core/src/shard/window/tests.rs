//! A window with a log in memory: tables of single rules, and random runs with crashes.

use std::task::Poll;
use std::time::Duration;

use callboard_dapr::pubsub::expression::EventExpression;
use callboard_machine::partition::topic::{
    EventRecord, FailedAttempts, GroupProgress, StoredEvent, TopicOp,
};
use callboard_types::TopicKey;
use callboard_util::work::{OverBudget, WorkBudget, WorkHost};
use proptest::prelude::*;

use super::*;

const SECOND: Duration = Duration::from_secs(1);

/// The owner of a shard with one group, and the log that it commits to.
struct WindowRig {
    events: Vec<StoredEvent>,
    offer: SubscriberOffer,
    progress: GroupProgress,
    window: GroupWindow,
    now: Instant,
    at_work: Vec<PlannedDelivery>,
}

fn event(key: Option<u8>, actor: u8) -> StoredEvent {
    let (data, key) = (
        format!(r#"{{"subject":"{actor}"}}"#).into(),
        key.map(|key| key.to_string()),
    );
    StoredEvent {
        event: EventRecord {
            data,
            key,
            ..EventRecord::default()
        },
        ..StoredEvent::default()
    }
}

fn offer() -> SubscriberOffer {
    SubscriberOffer {
        topic: "t".into(),
        group: "g".into(),
        window: 10,
        batch: 1,
        ..SubscriberOffer::default()
    }
}

fn to_actors() -> SubscriberOffer {
    SubscriberOffer {
        actor_id: Some("event.subject".into()),
        ..offer()
    }
}

fn retry() -> DeliveryOutcome {
    DeliveryOutcome::Retry {
        after: SECOND,
        reason: String::new(),
    }
}

fn failed(dead_letter: Option<&str>) -> DeliveryOutcome {
    DeliveryOutcome::Failed {
        reason: String::new(),
        dead_letter: dead_letter.map(str::to_owned),
    }
}

fn opened(offer: &SubscriberOffer, progress: &GroupProgress) -> GroupWindow {
    let actor_id = offer
        .actor_id
        .as_ref()
        .and_then(|text| EventExpression::compile(text, &WorkBudget::default()).ok());
    let topic = TopicKey::new("n", "p", "t");
    let classifier = EventClassifier {
        topic,
        terms: offer.clone(),
        actor_id,
        stored: progress.clone(),
    };
    let mut window = GroupWindow::new(NodeId(1), classifier);
    window.set_offers([(NodeId(1), offer.clone())].into());
    window
}

impl WindowRig {
    fn new(offer: SubscriberOffer, events: impl IntoIterator<Item = StoredEvent>) -> Self {
        let events = (0..)
            .zip(events)
            .map(|(position, event)| StoredEvent { position, ..event })
            .collect();
        let progress = GroupProgress::default();
        let window = opened(&offer, &progress);
        Self {
            events,
            offer,
            progress,
            window,
            now: Instant::ZERO,
            at_work: Vec::new(),
        }
    }

    fn clocks(&self) -> BothClocks {
        (self.now, Timestamp(self.now.0 as i64))
    }

    /// Reads and sends all that the window allows. Returns position and attempt of each event that
    /// went out.
    fn send(&mut self) -> Vec<(u64, u32)> {
        let (next, clocks, mut sent) = (self.events.len(), self.clocks(), Vec::new());
        loop {
            if let Some(node) = self.window.choose(self.now, next as u64) {
                let delivery = self.window.begin(node, self.now);
                sent.extend(delivery.events.iter().copied());
                self.at_work.push(delivery);
            } else if let Some(from) = self.window.next_read_position(next as u64) {
                let from = from as usize;
                let events = &self.events[from..next.min(from + MAX_READ_EVENTS)];
                self.window.admit(
                    self.window
                        .classifier()
                        .classify(events, &WorkBudget::default()),
                    clocks,
                );
            } else {
                return sent;
            }
        }
    }

    /// Gives all events of the delivery that has this position the same outcome.
    fn answer(&mut self, position: u64, outcome: DeliveryOutcome) {
        let at = self
            .at_work
            .iter()
            .position(|delivery| delivery.events[0].0 == position)
            .expect("at work");
        let (delivery, clocks) = (self.at_work.remove(at), self.clocks());
        let outcomes = vec![outcome; delivery.events.len()];
        self.window.settle(delivery, outcomes, clocks);
    }

    fn commit(&mut self) {
        let outcomes = self.window.take_outcomes();
        outcomes
            .acknowledged
            .iter()
            .chain(&outcomes.dropped)
            .for_each(|position| self.progress.acknowledge(*position));
        for EventFailure {
            position,
            attempts,
            fate,
            ..
        } in &outcomes.failures
        {
            match fate {
                EventFate::Retry(next_at) => {
                    self.progress.attempts.insert(
                        *position,
                        FailedAttempts {
                            attempts: *attempts,
                            next_at: *next_at,
                        },
                    );
                }
                EventFate::Park | EventFate::DeadLetter(..) => self.progress.acknowledge(*position),
            }
        }
        self.window.mark_recorded(outcomes);
    }

    fn crash(&mut self) {
        self.at_work.clear();
        self.window = opened(&self.offer, &self.progress);
    }

    fn wait(&mut self) {
        self.now = self.now.saturating_add(SECOND);
    }
}

#[test]
fn an_event_is_acknowledged_only_after_its_outcome() {
    let mut rig = WindowRig::new(offer(), [event(None, 0)]);
    assert_eq!(rig.send(), [(0, 1)]);
    rig.now = Instant::MAX;
    rig.commit();
    assert_eq!((rig.send(), rig.progress.cursor), (vec![], 0));
    rig.crash();
    assert_eq!(rig.send(), [(0, 1)]);
    rig.answer(0, DeliveryOutcome::Done);
    rig.commit();
    assert_eq!(rig.progress.cursor, 1);
}

#[test]
fn the_next_owner_sends_exactly_the_events_that_are_not_acknowledged() {
    let mut rig = WindowRig::new(offer(), vec![event(None, 0); 5]);
    rig.send();
    rig.answer(0, DeliveryOutcome::Done);
    rig.answer(3, DeliveryOutcome::Done);
    rig.commit();
    rig.crash();
    assert_eq!(rig.send(), [(1, 1), (2, 1), (4, 1)]);
}

#[test]
fn a_failing_event_holds_back_only_its_key_and_its_attempts_survive_a_crash() {
    let mut rig = WindowRig::new(offer(), [1, 1, 2, 2].map(|key| event(Some(key), 0)));
    assert_eq!(rig.send(), [(0, 1), (2, 1)]);
    rig.answer(0, retry());
    rig.answer(2, DeliveryOutcome::Done);
    rig.commit();
    assert_eq!(rig.send(), [(3, 1)]);
    rig.crash();
    assert_eq!(rig.send(), [(3, 1)]);
    assert_eq!(rig.window.wakes_at(rig.now), Some(Instant(1_000_000)));
    rig.wait();
    assert_eq!(rig.send(), [(0, 2)]);
}

#[test]
fn an_event_waits_until_the_log_has_the_end_of_the_failed_one_of_its_actor() {
    let mut rig = WindowRig::new(
        to_actors(),
        [event(Some(1), 7), event(None, 7), event(None, 8)],
    );
    assert_eq!(rig.send(), [(0, 1), (2, 1)]);
    rig.answer(0, failed(None));
    assert!(rig.send().is_empty());
    rig.commit();
    assert_eq!(rig.send(), [(1, 1)]);
}

#[test]
fn all_events_wait_for_each_other_with_concurrency_one_or_an_unknown_expression() {
    let unknown = SubscriberOffer {
        actor_id: Some("later(event)".into()),
        ..offer()
    };
    for offer in [
        SubscriberOffer {
            is_ordered: true,
            ..offer()
        },
        unknown,
    ] {
        let mut rig = WindowRig::new(offer, [event(None, 1), event(None, 2)]);
        assert_eq!(rig.send(), [(0, 1)]);
        rig.answer(0, DeliveryOutcome::Done);
        assert_eq!(rig.send(), [(1, 1)]);
    }
}

#[test]
fn an_instance_with_another_order_gets_nothing_until_the_window_is_over() {
    let mut rig = WindowRig::new(offer(), [event(Some(1), 0), event(Some(1), 0)]);
    rig.send();
    rig.window.set_offers([(NodeId(1), to_actors())].into());
    rig.answer(0, DeliveryOutcome::Done);
    assert!(rig.send().is_empty() && !rig.window.is_finished());
    rig.commit();
    assert!(rig.window.is_finished());
}

#[test]
fn an_event_that_is_given_back_uses_no_attempt() {
    let mut rig = WindowRig::new(offer(), [event(None, 0)]);
    rig.send();
    rig.answer(0, DeliveryOutcome::GivenBack);
    assert_eq!((rig.send(), rig.window.buffered_count()), (vec![], 0));
    rig.now = rig.window.wakes_at(rig.now).unwrap();
    assert_eq!(rig.send(), [(0, 1)]);
}

#[test]
fn interrupted_events_keep_their_attempts_and_go_out_alone_also_from_the_next_owner() {
    for owner_crashes in [false, true] {
        let mut rig = WindowRig::new(
            SubscriberOffer {
                batch: 3,
                ..offer()
            },
            vec![event(None, 0); 3],
        );
        rig.send();
        rig.answer(0, DeliveryOutcome::Interrupted);
        rig.commit();
        if owner_crashes {
            rig.crash();
        }
        assert_eq!(rig.send(), [(0, 1), (1, 1), (2, 1)]);
        assert!(
            rig.at_work
                .iter()
                .all(|delivery| delivery.is_isolated && delivery.events.len() == 1)
        );
    }
}

#[test]
fn a_retry_waits_for_another_instance_for_a_time_and_later_events_pass_it() {
    for other_responses in [true, false] {
        let narrow = SubscriberOffer {
            window: 1,
            ..offer()
        };
        let mut rig = WindowRig::new(narrow.clone(), vec![event(None, 0); 2]);
        rig.window
            .set_offers([1, 2].map(|node| (NodeId(node), narrow.clone())).into());
        rig.send();
        rig.answer(0, retry());
        rig.commit();
        rig.wait();
        rig.events.push(StoredEvent {
            position: 2,
            ..event(None, 0)
        });
        assert_eq!(rig.send(), [(2, 1)]);
        rig.answer(2, DeliveryOutcome::Done);
        assert_eq!(rig.send(), []);
        assert!(rig.window.wakes_at(rig.now).is_some());
        if other_responses {
            rig.answer(1, DeliveryOutcome::Done);
        } else {
            rig.now = rig.now.saturating_add(60 * SECOND);
        }
        assert_eq!(rig.send(), [(0, 2)]);
        assert_eq!(
            rig.at_work.last().unwrap().node,
            NodeId(if other_responses { 2 } else { 1 })
        );
    }
}

#[test]
fn a_dropped_event_is_recorded_as_dropped() {
    let mut rig = WindowRig::new(offer(), [event(None, 0)]);
    rig.send();
    rig.answer(
        0,
        DeliveryOutcome::Dropped {
            reason: String::new(),
            dead_letter: None,
        },
    );
    assert_eq!(
        rig.window.take_outcomes().ops("g"),
        [TopicOp::Drop {
            group: "g".into(),
            positions: vec![0]
        }]
    );
}

#[test]
fn a_dead_letter_for_the_same_subscription_is_parked() {
    let mut rig = WindowRig::new(offer(), vec![event(None, 0); 2]);
    rig.send();
    rig.answer(0, failed(Some("t")));
    rig.answer(1, failed(Some("dead")));
    let outcomes = rig.window.take_outcomes();
    assert_eq!(outcomes.ops("g"), [outcomes.failures[0].park("g")]);
    assert!(
        matches!(&outcomes.failures[1].fate, EventFate::DeadLetter(topic, _) if topic == "dead")
    );
}

#[test]
fn events_for_another_group_or_expired_before_its_start_are_acknowledged_without_a_delivery() {
    let made = |expires_at: i64, only_group: Option<&str>| {
        let mut stored = StoredEvent {
            only_group: only_group.map(str::to_owned),
            ..event(None, 0)
        };
        stored.event.expires_at = Some(Timestamp(expires_at));
        stored
    };
    let mut rig = WindowRig::new(
        offer(),
        [
            made(4, None),
            made(5, None),
            made(6, Some("h")),
            made(1, Some("g")),
        ],
    );
    rig.progress.terms.skips_expired_by = Some(Timestamp(4));
    rig.window = opened(&rig.offer, &rig.progress);
    assert_eq!(rig.send(), [(1, 1), (3, 1)]);
    assert_eq!(rig.window.take_outcomes().acknowledged, [0, 2]);
}

#[test]
fn a_batch_that_is_not_full_waits_only_while_another_is_at_work() {
    let bulk = SubscriberOffer {
        batch: 3,
        linger: SECOND,
        ..offer()
    };
    assert_eq!(
        WindowRig::new(bulk.clone(), vec![event(None, 0); 2])
            .send()
            .len(),
        2
    );
    let mut rig = WindowRig::new(bulk, vec![event(None, 0); 4]);
    assert_eq!((rig.send().len(), rig.at_work.len()), (3, 1));
    assert_eq!(rig.window.wakes_at(rig.now), Some(Instant(1_000_000)));
    rig.wait();
    assert_eq!(rig.send(), [(3, 1)]);
}

#[test]
fn a_purged_event_does_not_rest() {
    let mut rig = WindowRig::new(offer(), [event(Some(1), 0)]);
    rig.send();
    rig.answer(0, retry());
    rig.commit();
    rig.window.skip_to(1);
    assert_eq!(rig.send(), [(0, 2)]);
}

#[test]
fn open_events_bytes_at_work_and_outcomes_have_limits() {
    let mut rig = WindowRig::new(offer(), vec![event(Some(1), 0); 3 * MAX_OPEN]);
    let mut done = 0;
    while let [(position, _)] = rig.send()[..] {
        assert!(rig.window.open.len() <= MAX_OPEN);
        rig.answer(position, DeliveryOutcome::Done);
        done += 1;
    }
    assert_eq!(done, MAX_OPEN, "the window waits for the log");

    let record = EventRecord {
        data: vec![0_u8; 3 << 20].into(),
        ..EventRecord::default()
    };
    let large = StoredEvent {
        event: record,
        ..StoredEvent::default()
    };
    assert_eq!(WindowRig::new(offer(), vec![large; 5]).send().len(), 2);
}

proptest! {
    /// `ended` has the events that the app has handled, or whose last failure is in the log.
    #[test]
    fn no_event_is_lost_and_none_overtakes_an_earlier_one_of_its_key_or_actor(
        events in prop::collection::vec((prop::option::of(0..3_u8), 0..4_u8), 1..40),
        steps in prop::collection::vec((0..10_u8, 0..100_usize), 0..200),
        batch in 1..4_u32,
        has_actors in any::<bool>(),
    ) {
        let offer = SubscriberOffer { batch, ..if has_actors { to_actors() } else { offer() } };
        let mut rig = WindowRig::new(offer, events.iter().map(|(key, actor)| event(*key, *actor)));
        let (mut handled, mut given_up) = (BTreeSet::<u64>::new(), BTreeSet::<u64>::new());
        // In the end each round waits, handles one delivery, and commits.
        let healing = [7, 0, 8].into_iter().cycle().take(3 * (events.len() + 2)).map(|step| (step, 0));
        for (step, which) in steps.into_iter().chain(healing) {
            for (position, attempt) in rig.send() {
                let (key, actor) = events[position as usize];
                let ended = |at: u64| handled.contains(&at) || rig.progress.is_acknowledged(at);
                for (at, earlier) in (0..position).zip(&events) {
                    let waits = (key.is_some() && key == earlier.0) || (has_actors && actor == earlier.1);
                    prop_assert!(!waits || ended(at), "{} overtakes {}", position, at);
                }
                let before = rig.progress.attempts.get(&position);
                prop_assert_eq!(attempt, before.map_or(0, |before| before.attempts) + 1);
                prop_assert!(before.is_none_or(|before| before.next_at <= rig.clocks().1));
                prop_assert!(!rig.progress.is_acknowledged(position));
                let copies = rig.at_work.iter().flat_map(|one| &one.events).filter(|(at, _)| *at == position);
                prop_assert_eq!(copies.count(), 1);
            }
            let chosen = rig.at_work.get(which % rig.at_work.len().max(1));
            let positions: Vec<u64> = chosen.iter().flat_map(|one| &one.events).map(|(at, _)| *at).collect();
            match (step, positions.first().copied()) {
                (0..=3, Some(first)) => {
                    handled.extend(positions);
                    rig.answer(first, DeliveryOutcome::Done);
                }
                (4, Some(first)) => rig.answer(first, retry()),
                (5, Some(first)) if which < 50 => rig.answer(first, DeliveryOutcome::Interrupted),
                (5, Some(first)) => rig.answer(first, DeliveryOutcome::GivenBack),
                (6, Some(first)) => {
                    given_up.extend(positions);
                    rig.answer(first, failed(None));
                }
                (7, _) => rig.wait(),
                (9, _) => rig.crash(),
                _ => rig.commit(),
            }
            for at in (0..events.len() as u64).filter(|at| rig.progress.is_acknowledged(*at)) {
                prop_assert!(handled.contains(&at) || given_up.contains(&at), "{} is lost", at);
            }
        }
        prop_assert_eq!(rig.progress.cursor, events.len() as u64);
    }
}

#[test]
fn an_event_over_its_budget_is_parked_before_later_ones_go_out() {
    let pairs = "event.data.all(a, event.data.all(b, a == b)) ? 'same' : 'other'";
    let with_items = |count: usize| {
        let data = serde_json::json!({"data": vec![1; count]})
            .to_string()
            .into();
        StoredEvent {
            event: EventRecord {
                data,
                ..EventRecord::default()
            },
            ..StoredEvent::default()
        }
    };
    let mut rig = WindowRig::new(
        SubscriberOffer {
            actor_id: Some(pairs.into()),
            ..offer()
        },
        [2_000, 100, 1].map(with_items),
    );
    assert_eq!(
        rig.window.classifier().classify_inline(&rig.events[1..]),
        None
    );
    assert!(
        rig.window
            .classifier()
            .classify_inline(&rig.events[2..])
            .is_some()
    );
    assert_eq!(rig.send(), []);
    assert!(matches!(
        rig.window.buffered.failures[..],
        [EventFailure {
            position: 0,
            fate: EventFate::Park,
            ..
        }]
    ));
    rig.commit();
    assert_eq!(
        rig.send(),
        [(1, 1)],
        "the last event waits for this one of its actor"
    );
}

#[test]
fn an_event_for_which_the_node_has_no_memory_at_the_moment_stays_unread() {
    #[derive(Debug)]
    struct FullHost;

    impl WorkHost for FullHost {
        fn is_cancelled(&self) -> bool {
            false
        }

        fn reserve(&self, _bytes: u64) -> Result<(), OverBudget> {
            Err(OverBudget::NoMemory)
        }

        fn release(&self, _bytes: u64) {}

        fn isolate(
            &self,
            _request: &[&str],
            _budget: &WorkBudget,
        ) -> Result<Vec<String>, OverBudget> {
            Err(OverBudget::Busy)
        }

        fn poll_offload(&self) -> Poll<Result<(), OverBudget>> {
            Poll::Ready(Ok(()))
        }
    }

    let rig = WindowRig::new(to_actors(), [event(None, 1)]);
    assert_eq!(
        rig.window.classifier().classify(
            &rig.events,
            &WorkBudget::new(u64::MAX, Some(Arc::new(FullHost)))
        ),
        []
    );
}
