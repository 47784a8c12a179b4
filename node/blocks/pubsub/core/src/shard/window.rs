//! The open events of one consumer group in one shard: which may go out next, and what the log must
//! record for each.
//!
//! An event is open from when the owner has read it until the group is done with it. The window has
//! only its position, size and lanes; the caller, which does the I/O, reads the content for each
//! delivery. A lane is a key, or the actor that gets the event. An event goes out only if it is the
//! first open one in each of its lanes.
//!
//! ```text
//!   read -> blocked -> (delayed) -> ready -> in flight
//!
//!   in flight -+- Done -> closed; its acknowledgement is buffered
//!              +- GivenBack -> ready
//!              +- Retry, Interrupted -> recorded -> (delayed) -> ready
//!              +- Failed, Dropped -> recorded -> closed
//! ```
//!
//! # Invariants
//!
//! - An event is acknowledged only after its outcome, or if it is not meant for the group.
//! - Events are read without a gap, so no event overtakes an earlier one of its lane, not even
//!   after a crash.
//! - A failed event holds its lanes until the log has the failure. Otherwise a later event could
//!   raise its actor's *mark*, the position up to which that actor has handled events, and after a
//!   crash the failed one would count as seen.
//! - An event whose actor id takes more than its work budget to compute is parked (kept for an
//!   operator) without an attempt. Its actor is not known, so it holds all lanes until the log has
//!   the parking: the next owner may have the memory to find its actor.
//! - An event that a crash of the app has interrupted keeps its attempts, and has a delivery of its
//!   own from then on.
//! - At most [`MAX_OPEN`] events are open. If failing keys hold that many, the other keys of the
//!   shard wait, too.
//!
//! Deliberately absent: a time limit for an event in flight. Only its outcome ends an attempt.

mod outcomes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use callboard_dapr::pubsub::component::BrokerSettings;
use callboard_machine::partition::topic::FailedAttempts;
use callboard_policy::resiliency::ejection::OutlierDetector;
use callboard_types::{NodeId, Timestamp};
use callboard_util::Instant;

use super::classifier::{ClassifiedEvents, EventClass, EventClassifier};
use super::directory::{GroupOffers, SubscriberOffer, retain_active};
use super::instances::{GroupInstances, NextAttempt};
use super::outcome::DeliveryOutcome;
use super::publish::backlog_limit;
pub use outcomes::{EventFailure, EventFate, GroupOutcomes};

/// The maximum number of open events of one group in one shard. The same number limits the outcomes
/// that wait for the log.
pub const MAX_OPEN: usize = 4_096;
/// The maximum number of events in one read.
pub const MAX_READ_EVENTS: usize = 256;
/// The maximum number of events in one request, whatever the subscriber offers.
pub const MAX_BATCH: usize = 1_024;
/// No further event goes out while this many bytes are in flight.
const MAX_BYTES_IN_FLIGHT: usize = 4 << 20;
/// How often to choose again for events that wait for an instance. Other shards may eject instances
/// meanwhile, and waits time out.
const CHOOSE_INTERVAL: Duration = Duration::from_millis(500);

/// Both clocks at one moment. Delays use the monotonic one, and the log has the wall clock.
pub type BothClocks = (Instant, Timestamp);

/// The open events of one group in one shard.
#[derive(Debug)]
pub struct GroupWindow {
    classifier: Arc<EventClassifier>,
    /// Whether a seek, by which an operator moves the group's cursor, has ended this window. See
    /// [`Self::retire`].
    is_retired: bool,
    /// The first position that has not been read.
    read_to: u64,
    open: BTreeMap<u64, OpenEvent>,
    /// Lane and position of every open event.
    lanes: BTreeSet<(u64, u64)>,
    ready: BTreeSet<u64>,
    /// How many of the ready events are retries that wait for another instance. Later events pass
    /// them.
    passed_over: usize,
    /// The due time and position of each event that waits for its retry.
    delayed: BTreeSet<(Instant, u64)>,
    instances: GroupInstances,
    /// The size of the events in flight. A failed event counts until the log has the failure,
    /// because a command may have to copy it.
    bytes_in_flight: usize,
    /// Until when a request that is not full waits for more events.
    lingers_until: Option<Instant>,
    buffered: GroupOutcomes,
    /// The number of outcomes that are buffered or being committed.
    unrecorded: usize,
    /// The positions of the unrecorded events that are over their budget.
    over_budget: BTreeSet<u64>,
}

#[derive(Debug)]
struct OpenEvent {
    lanes: [Option<u64>; 2],
    size: usize,
    failed_attempts: u32,
    /// When the next attempt is due, if it has to wait.
    due: Option<Instant>,
    /// The instance at which its last attempt has failed.
    failed_on: Option<NodeId>,
    /// Whether it was in flight when an app crashed.
    is_isolated: bool,
}

impl OpenEvent {
    fn next_attempt(&self) -> NextAttempt {
        match self.due {
            Some(due) if self.failed_attempts > 0 => NextAttempt::Retry {
                due,
                failed_on: self.failed_on,
            },
            Some(_) | None => NextAttempt::First,
        }
    }
}

/// Events that are in flight until [`GroupWindow::settle`] gets this value back.
#[derive(Debug, PartialEq, Eq)]
pub struct PlannedDelivery {
    /// The node of the instance.
    pub node: NodeId,
    /// The position of each event, and the number of its attempt.
    pub events: Vec<(u64, u32)>,
    /// The size of the events together.
    pub bytes: usize,
    /// Whether this is a single event that was in flight when an app crashed, and is tried alone.
    pub is_isolated: bool,
    /// The expression for the id of the actor, if the events become turns.
    pub actor_id: Option<String>,
}

impl GroupWindow {
    /// Creates the window of a group at its owner `local_node`. It has no instance until
    /// [`Self::set_offers`].
    pub fn new(local_node: NodeId, classifier: EventClassifier) -> Self {
        Self {
            read_to: classifier.stored.cursor,
            classifier: Arc::new(classifier),
            open: BTreeMap::new(),
            lanes: BTreeSet::new(),
            ready: BTreeSet::new(),
            passed_over: 0,
            delayed: BTreeSet::new(),
            is_retired: false,
            instances: GroupInstances::new(local_node),
            bytes_in_flight: 0,
            lingers_until: None,
            buffered: GroupOutcomes::default(),
            unrecorded: 0,
            over_budget: BTreeSet::new(),
        }
    }

    /// The classifier that prepares events for [`Self::admit`].
    pub fn classifier(&self) -> &Arc<EventClassifier> {
        &self.classifier
    }

    /// Replaces the instances. Deliveries to a removed instance stay in flight.
    pub fn set_offers(&mut self, mut offers: GroupOffers) {
        if self.is_retired {
            offers.clear();
        }
        retain_active(&mut offers, &self.classifier.terms);
        self.instances.set_offers(offers);
    }

    /// Sets the outlier detector of each instance. Call it after [`Self::set_offers`].
    ///
    /// Events for actors need none, because an instance only passes them on.
    pub fn set_outliers(&mut self, detector_for: impl Fn(NodeId) -> Arc<OutlierDetector>) {
        if self.classifier.terms.actor_id.is_none() {
            self.instances.set_outliers(detector_for);
        }
    }

    /// Stops further deliveries, because a seek has moved the group. The window is finished when
    /// those in flight have ended.
    pub fn retire(&mut self) {
        self.is_retired = true;
        self.set_offers(GroupOffers::new());
    }

    /// Whether the window can be dropped: it has no instance, nothing is in flight, and the log has
    /// all outcomes.
    pub fn is_finished(&self) -> bool {
        self.instances.offers().is_empty() && self.instances.is_idle() && self.unrecorded == 0
    }

    /// Returns the position from which to read for [`Self::admit`], if the window needs events.
    pub fn next_read_position(&self, shard_end: u64) -> Option<u64> {
        let batch = self
            .instances
            .offers()
            .values()
            .map(batch_size)
            .max()
            .unwrap_or(0);
        let has_capacity =
            self.open.len() + MAX_READ_EVENTS <= MAX_OPEN && self.unrecorded < MAX_OPEN;
        let needs_events = self.ready.len() < batch + self.passed_over;

        (self.read_to < shard_end && needs_events && has_capacity).then_some(self.read_to)
    }

    /// Adds the stored events from [`Self::next_read_position`] on, in order, and at most
    /// [`MAX_READ_EVENTS`].
    pub fn admit(&mut self, events: ClassifiedEvents, clocks: BothClocks) {
        for (position, class) in events {
            if position < self.read_to {
                continue;
            }
            self.read_to = position.saturating_add(1);

            match class {
                EventClass::Acknowledged => {}
                EventClass::Unwanted => self.acknowledge(position),
                EventClass::Wanted { lanes, size } => {
                    self.open_event(position, lanes, size, clocks)
                }
                EventClass::OverBudget(over) => {
                    let reason = format!("the expression of actorId is over its budget: {over}");
                    self.unrecorded += 1;
                    self.over_budget.insert(position);
                    self.buffered.failures.push(EventFailure {
                        position,
                        attempts: 1,
                        reason,
                        fate: EventFate::Park,
                    });
                }
            }
        }
        self.assert_counts();
    }

    /// Skips the events before `first`, which have been deleted.
    ///
    /// Open ones among them stop waiting for their retry: the caller does not find them, and
    /// settles them as done.
    pub fn skip_to(&mut self, first: u64) {
        self.read_to = self.read_to.max(first);
        for (_, event) in self.open.range_mut(..first) {
            event.due = None;
        }

        self.ready.extend(
            self.delayed
                .iter()
                .map(|(_, position)| *position)
                .filter(|position| *position < first),
        );
        self.delayed.retain(|(_, position)| *position >= first);
        self.assert_counts();
    }

    /// Returns the node that should get a delivery now. [`Self::begin`] starts that delivery.
    pub fn choose(&mut self, now: Instant, shard_end: u64) -> Option<NodeId> {
        while let Some(&(due, position)) = self.delayed.first()
            && due <= now
        {
            self.delayed.pop_first();
            self.ready.insert(position);
        }

        self.passed_over = 0;
        let waits_for_log = self.unrecorded >= MAX_OPEN || !self.over_budget.is_empty();
        if self.ready.is_empty() || self.bytes_in_flight >= MAX_BYTES_IN_FLIGHT || waits_for_log {
            return None;
        }

        let (position, node) = self.first_deliverable(now)?;
        let offer = self.instances.offers().get(&node)?;
        if self.ready.len() >= batch_size(offer) + self.passed_over
            || self.open.get(&position)?.is_isolated
        {
            return Some(node);
        }

        // The batch is not full: linger while more events may become ready.
        let until = *self
            .lingers_until
            .get_or_insert(now.saturating_add(offer.linger));
        let may_fill = self.next_read_position(shard_end).is_some() || !self.instances.is_idle();
        (!may_fill || until <= now).then_some(node)
    }

    /// Starts a delivery of the oldest ready events to the node that [`Self::choose`] has just
    /// returned.
    pub fn begin(&mut self, node: NodeId, now: Instant) -> PlannedDelivery {
        let batch = self.instances.offers().get(&node).map_or(1, batch_size);
        let mut events = Vec::new();
        let mut is_isolated = false;
        let bytes_before = self.bytes_in_flight;

        for position in self.ready.iter().skip(self.passed_over) {
            let Some(event) = self.open.get(position) else {
                continue;
            };
            // The node was chosen for the first event. That holds even if another shard has just
            // ejected the node.
            if events.is_empty()
                || (!event.is_isolated
                    && self.instances.is_eligible(node, event.next_attempt(), now))
            {
                self.bytes_in_flight += event.size;
                events.push((*position, event.failed_attempts.saturating_add(1)));
                is_isolated = event.is_isolated;
            }
            if is_isolated || events.len() >= batch || self.bytes_in_flight >= MAX_BYTES_IN_FLIGHT {
                break;
            }
        }
        debug_assert!(!events.is_empty(), "the chosen instance may get an event");

        for (position, _) in &events {
            self.ready.remove(position);
        }
        self.lingers_until = None;
        self.instances.begin_delivery(node);

        debug_assert!(
            !events
                .iter()
                .any(|(position, _)| self.has_earlier_in_lane(*position)),
            "no event overtakes an earlier one of its key or its actor"
        );
        PlannedDelivery {
            node,
            events,
            bytes: self.bytes_in_flight - bytes_before,
            is_isolated,
            actor_id: self.classifier.terms.actor_id.clone(),
        }
    }

    /// Ends a delivery. `outcomes` are in the order of its events; an event without one is given
    /// back.
    pub fn settle(
        &mut self,
        delivery: PlannedDelivery,
        outcomes: Vec<DeliveryOutcome>,
        (now, wall): BothClocks,
    ) {
        self.instances.end_delivery(delivery.node);
        self.instances.observe(delivery.node, &outcomes, now);

        let mut outcomes = outcomes.into_iter();
        for (position, mut attempts) in delivery.events {
            debug_assert!(
                self.open.contains_key(&position),
                "an event stays open until it has an outcome"
            );
            debug_assert!(
                !self.ready.contains(&position),
                "an event at work cannot go out a second time"
            );
            let Some(event) = self.open.get_mut(&position) else {
                continue;
            };

            let (reason, fate) = match outcomes.next().unwrap_or(DeliveryOutcome::GivenBack) {
                DeliveryOutcome::Done => {
                    self.bytes_in_flight -= event.size;
                    self.acknowledge(position);
                    self.close(position);
                    continue;
                }
                DeliveryOutcome::Dropped {
                    dead_letter: None, ..
                } => {
                    self.bytes_in_flight -= event.size;
                    self.unrecorded += 1;
                    self.buffered.dropped.push(position);
                    self.close(position);
                    continue;
                }
                DeliveryOutcome::Interrupted => {
                    attempts = event.failed_attempts;
                    event.is_isolated = true;
                    (String::new(), EventFate::Retry(FailedAttempts::INTERRUPTED))
                }
                DeliveryOutcome::GivenBack => {
                    self.bytes_in_flight -= event.size;
                    self.instances.pause(delivery.node, now);
                    self.ready.insert(position);
                    continue;
                }
                DeliveryOutcome::Retry { after, reason } => {
                    event.failed_attempts = attempts;
                    event.failed_on = delivery.actor_id.is_none().then_some(delivery.node);
                    event.due = Some(now.saturating_add(after));
                    (reason, EventFate::Retry(wall.saturating_add(after)))
                }
                DeliveryOutcome::Failed {
                    reason,
                    dead_letter: None,
                } => (reason, EventFate::Park),
                DeliveryOutcome::Failed {
                    reason,
                    dead_letter: Some(topic),
                }
                | DeliveryOutcome::Dropped {
                    reason,
                    dead_letter: Some(topic),
                } => (reason, self.dead_letter_fate(topic)),
            };

            self.unrecorded += 1;
            self.buffered.failures.push(EventFailure {
                position,
                attempts,
                reason,
                fate,
            });
        }
        self.assert_counts();
    }

    /// How many outcomes [`Self::take_outcomes`] would return.
    pub fn buffered_count(&self) -> usize {
        self.buffered.count()
    }

    /// Takes the outcomes buffered since the last call. The caller commits them in the order of
    /// these calls.
    pub fn take_outcomes(&mut self) -> GroupOutcomes {
        GroupOutcomes {
            generation: self.classifier.stored.history.generation,
            ..std::mem::take(&mut self.buffered)
        }
    }

    /// Marks these outcomes as committed, so that the failed events are retried or closed.
    pub fn mark_recorded(&mut self, outcomes: GroupOutcomes) {
        self.unrecorded -= outcomes.count();
        for EventFailure { position, fate, .. } in outcomes.failures {
            self.over_budget.remove(&position);
            self.bytes_in_flight -= self.open.get(&position).map_or(0, |event| event.size);
            match fate {
                EventFate::Retry(_) => self.schedule_if_unblocked(position),
                EventFate::Park | EventFate::DeadLetter(..) => self.close(position),
            }
        }
        self.assert_counts();
    }

    /// Returns the next time after `now` at which [`Self::choose`] may have a different result,
    /// even if nothing else happens.
    pub fn wakes_at(&self, now: Instant) -> Option<Instant> {
        let times = [
            self.delayed.first().map(|(due, _)| *due),
            self.lingers_until,
            self.instances.resumes_at(now),
        ];
        let has_choice = !self.ready.is_empty() && self.instances.offers().len() > 1;

        times
            .into_iter()
            .flatten()
            .chain(has_choice.then(|| now.saturating_add(CHOOSE_INTERVAL)))
            .filter(|time| now < *time)
            .min()
    }

    /// Finds the oldest ready event that an instance can take at the moment, and that instance.
    fn first_deliverable(&mut self, now: Instant) -> Option<(u64, NodeId)> {
        if !self.instances.has_capacity(now) {
            return None;
        }

        for position in &self.ready {
            let attempt = self.open.get(position)?.next_attempt();
            match self.instances.choose(attempt, now) {
                Some((node, _)) => return Some((*position, node)),
                None if attempt == NextAttempt::First => return None,
                None => self.passed_over += 1,
            }
        }
        None
    }

    fn open_event(
        &mut self,
        position: u64,
        lanes: [Option<u64>; 2],
        size: usize,
        (now, wall): BothClocks,
    ) {
        debug_assert!(
            self.open.range(position..).next().is_none(),
            "events open in the order of their positions"
        );

        let previous = self.classifier.stored.attempts.get(&position);
        let failed = previous.map_or(0, |previous| previous.attempts);
        let due =
            previous.map(|previous| now.saturating_add(previous.next_at.saturating_since(wall)));
        self.lanes
            .extend(lanes.into_iter().flatten().map(|lane| (lane, position)));
        let is_isolated =
            previous.is_some_and(|previous| previous.next_at == FailedAttempts::INTERRUPTED);

        self.open.insert(
            position,
            OpenEvent {
                lanes,
                size,
                failed_attempts: failed,
                due,
                failed_on: None,
                is_isolated,
            },
        );
        self.schedule_if_unblocked(position);
    }

    /// Decides whether an event goes to the dead letter `topic`. It is parked if the same
    /// subscription would get it again, because it could loop forever.
    fn dead_letter_fate(&self, topic: String) -> EventFate {
        let offer = self
            .instances
            .offers()
            .values()
            .next()
            .unwrap_or(&self.classifier.terms);
        let SubscriberOffer {
            max_events,
            max_bytes,
            drops_oldest,
            ..
        } = *offer;
        let limit = backlog_limit(&BrokerSettings {
            max_events,
            max_bytes,
            drops_oldest,
            ..BrokerSettings::default()
        });

        if topic.is_empty() || offer.covers(&topic) {
            EventFate::Park
        } else {
            EventFate::DeadLetter(topic, limit)
        }
    }

    fn acknowledge(&mut self, position: u64) {
        self.unrecorded += 1;
        self.buffered.acknowledged.push(position);
    }

    /// Removes an open event, and unblocks the next one in each of its lanes.
    fn close(&mut self, position: u64) {
        let Some(event) = self.open.remove(&position) else {
            return;
        };
        for lane in event.lanes.into_iter().flatten() {
            if self.lanes.remove(&(lane, position))
                && let Some(following) = self.first_in_lane(lane)
            {
                self.schedule_if_unblocked(following);
            }
        }
    }

    /// Schedules the event, unless an earlier one with its key or its actor is still open.
    fn schedule_if_unblocked(&mut self, position: u64) {
        let Some(event) = self.open.get(&position) else {
            return;
        };

        if event
            .lanes
            .into_iter()
            .flatten()
            .all(|lane| self.first_in_lane(lane) == Some(position))
        {
            match event.due {
                Some(due) => self.delayed.insert((due, position)),
                None => self.ready.insert(position),
            };
        }
    }

    fn first_in_lane(&self, lane: u64) -> Option<u64> {
        self.lanes
            .range((lane, 0)..=(lane, u64::MAX))
            .next()
            .map(|(_, position)| *position)
    }

    fn has_earlier_in_lane(&self, position: u64) -> bool {
        let Some(event) = self.open.get(&position) else {
            return false;
        };
        event.lanes.into_iter().flatten().any(|lane| {
            self.first_in_lane(lane)
                .is_some_and(|first| first < position)
        })
    }

    /// In a debug build, checks that the counters and the sizes of the sets agree.
    fn assert_counts(&self) {
        let open = self.open.len();
        debug_assert!(
            open <= MAX_OPEN,
            "the window reads only events for which it has room"
        );
        debug_assert!(
            self.ready.len() + self.delayed.len() <= open,
            "only open events are ready or rest"
        );
        debug_assert!(self.lanes.len() <= 2 * open, "a closed event holds no lane");
        debug_assert!(
            self.buffered.count() <= self.unrecorded,
            "each gathered outcome counts as unrecorded"
        );
        debug_assert!(
            self.over_budget.len() <= self.unrecorded,
            "an event over its budget waits only for the log"
        );
        let is_busy = !self.instances.is_idle() || self.unrecorded > 0;
        debug_assert!(
            is_busy || self.bytes_in_flight == 0,
            "an idle window has no bytes at work"
        );
    }
}

fn batch_size(offer: &SubscriberOffer) -> usize {
    (offer.batch as usize).clamp(1, MAX_BATCH)
}

#[cfg(test)]
mod tests;
