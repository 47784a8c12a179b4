//! Classifies stored events for one consumer group: whether the group wants an event, and which
//! other events it must wait for. Events that share a *lane*, because they have the same key or
//! actor, are delivered one at a time and in order.
//!
//! This runs the group's expression for the id of the actor, which can take long. So it is separate
//! from the group's delivery state (`window`), has no mutable state, and may run on any thread.

use callboard_dapr::pubsub::expression::{EVENT_STEPS, EventExpression, EventScope};
use callboard_dapr::pubsub::received::ReceivedEvent;
use callboard_machine::partition::topic::{GroupProgress, StoredEvent};
use callboard_types::TopicKey;
use callboard_util::work::{OverBudget, WorkBudget};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::directory::SubscriberOffer;

/// The lane of events that all wait for each other.
const COMMON_LANE: u64 = 0;

/// Classifies the events of one shard for one group.
#[derive(Debug)]
pub struct EventClassifier {
    /// The topic, under its stored name.
    pub topic: TopicKey,
    /// The subscription settings that decide which events wait for each other. Instances that offer
    /// different ones get no events.
    pub terms: SubscriberOffer,
    /// The compiled `terms.actor_id`. It is `None` if there is none, or if this node cannot compile
    /// it.
    pub actor_id: Option<EventExpression>,
    /// The group's progress in the log when its window was opened.
    pub stored: GroupProgress,
}

/// Whether and how an event is delivered to a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventClass {
    /// The log has its acknowledgement.
    Acknowledged,
    /// It is not meant for the group.
    Unwanted,
    /// The group must get it.
    Wanted {
        /// Hashes of its key and of its actor. A collision only makes two events wait for each
        /// other.
        lanes: [Option<u64>; 2],
        /// The size of the event in bytes.
        size: usize,
    },
    /// Computing its actor id exceeds the work budget of an event.
    OverBudget(OverBudget),
}

/// The positions and classes of consecutive events.
pub type ClassifiedEvents = Vec<(u64, EventClass)>;

impl EventClassifier {
    /// Classifies all events, or returns `None` if that is too much work to do inline.
    pub fn classify_inline(&self, events: &[StoredEvent]) -> Option<ClassifiedEvents> {
        WorkBudget::try_inline(|budget| {
            events
                .iter()
                .map(|event| (event.position, self.classify_event(event, budget)))
                .collect()
        })
    }

    /// Classifies the first events, each with a work budget of [`EVENT_STEPS`].
    ///
    /// It stops when together they have used up `batch_budget`, and before an event for which the
    /// node has no memory at the moment.
    pub fn classify(&self, events: &[StoredEvent], batch_budget: &WorkBudget) -> ClassifiedEvents {
        let mut classes = Vec::new();
        for stored in events {
            let budget = batch_budget.renewed(EVENT_STEPS);
            let class = self.classify_event(stored, &budget);
            if matches!(class, EventClass::OverBudget(over) if over.is_transient()) {
                break;
            }

            classes.push((stored.position, class));
            if batch_budget
                .spend(EVENT_STEPS - budget.steps_left())
                .is_err()
            {
                break;
            }
        }
        classes
    }

    fn classify_event(&self, stored: &StoredEvent, budget: &WorkBudget) -> EventClass {
        if self.stored.is_acknowledged(stored.position) {
            return EventClass::Acknowledged;
        }
        if !self.is_for_group(stored) {
            return EventClass::Unwanted;
        }

        // The routing key of a dead letter was meant for its first topic.
        let is_dead_letter = stored
            .origin
            .as_ref()
            .is_some_and(|origin| origin.letter.is_some());
        if stored.only_group.is_none()
            && !is_dead_letter
            && !self.terms.is_bound_to(&stored.event.metadata)
        {
            return EventClass::Unwanted;
        }

        // Keys and actor ids have different seeds, so that equal texts do not share a lane.
        let key_lane = stored
            .event
            .key
            .as_ref()
            .map(|key| xxh3_64_with_seed(key.as_bytes(), 1));
        let actor_lane = match &self.actor_id {
            Some(expression) => self
                .evaluate_actor_id(expression, stored, budget)
                .map(|id| xxh3_64_with_seed(id.as_bytes(), 2)),
            // If this node cannot compile the expression, any two events may be for the same actor.
            None => self.terms.actor_id.as_ref().map(|_| COMMON_LANE),
        };
        let lanes = [
            key_lane.or(self.terms.is_ordered.then_some(COMMON_LANE)),
            actor_lane,
        ];

        match budget.check() {
            Ok(()) => EventClass::Wanted {
                lanes,
                size: stored.event.size(),
            },
            Err(over) => EventClass::OverBudget(over),
        }
    }

    /// Whether the event is meant for this group. A redelivered copy is for one group only, and is
    /// skipped if a replay also brings its original.
    fn is_for_group(&self, stored: &StoredEvent) -> bool {
        let history = &self.stored.history;
        match &stored.only_group {
            Some(_) if history.replays_original(stored.position, stored.origin.as_deref()) => false,
            Some(group) => *group == self.terms.group || history.had_name(group, stored.position),
            None => match (stored.event.expires_at, self.stored.terms.skips_expired_by) {
                (Some(expires_at), Some(cutoff)) => expires_at > cutoff,
                (None, _) | (_, None) => true,
            },
        }
    }

    /// Computes the id of the actor that receives the event.
    ///
    /// Returns `None` if the budget is exhausted, or if the subscriber's node would find no actor
    /// either.
    fn evaluate_actor_id(
        &self,
        expression: &EventExpression,
        stored: &StoredEvent,
        budget: &WorkBudget,
    ) -> Option<String> {
        let record = &stored.event;
        budget
            .spend(ReceivedEvent::steps(
                &record.data,
                record.metadata.iter().map(|(name, value)| (name, value)),
            ))
            .ok()?;

        let event = if self.terms.is_raw {
            let TopicKey { pubsub, name, .. } = &self.topic;
            let metadata = record.metadata.iter().cloned().collect();
            ReceivedEvent::wrap_raw(
                &record.data,
                &stored.position.to_string(),
                pubsub,
                name,
                &metadata,
            )
        } else {
            ReceivedEvent::read(record.data.clone()).ok()?
        };
        expression
            .evaluate_to_string(&mut EventScope::new(&event, budget))
            .ok()
    }
}
