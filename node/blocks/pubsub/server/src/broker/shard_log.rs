//! The I/O for one shard of a topic at its owner: reads events, sends them, and commits their
//! outcomes. `runner` decides when.
//!
//! Outcomes are committed behind a *guard*: an operation that makes the log ignore them if an
//! operator has moved the consumer group meanwhile.

use std::sync::Arc;
use std::time::Duration;

use callboard_actors::owner::{Error, OwnedEpoch};
use callboard_base::clock;
use callboard_base::held::BackgroundMemory;
use callboard_dapr::pubsub::expression::{EVENT_STEPS, EventExpression};
use callboard_machine::partition::ActorOp;
use callboard_machine::partition::topic::{
    BacklogLimit, CursorTerms, DeadLetterRecord, EventBatch, EventRecord, GroupRecord, ShardHead,
    ShardProgress, StoredEvent, TopicOp,
};
use callboard_pubsub_core::dead_letter;
use callboard_pubsub_core::registration::CursorStart;
use callboard_pubsub_core::shard::classifier::{ClassifiedEvents, EventClassifier};
use callboard_pubsub_core::shard::directory::SubscriberOffer;
use callboard_pubsub_core::shard::outcome::{DeliveredEvent, DeliveryOutcome, DeliveryRequest};
use callboard_pubsub_core::shard::publish::to_outgoing;
use callboard_pubsub_core::shard::retention::outlives_marks;
use callboard_pubsub_core::shard::window::{
    EventFailure, EventFate, GroupOutcomes, GroupWindow, MAX_READ_EVENTS, PlannedDelivery,
};
use callboard_storage::CacheLookup;
use callboard_types::{ErrorClass, ShardKey, TopicKey};
use callboard_util::work::REQUEST_STEPS;
use futures_util::future::join_all;

use super::context::BrokerContext;

/// The delay after a read or a commit has failed.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(100);
/// This many events at the end of a shard are looked up in the store's memory. That saves a change
/// of thread.
const FRESH_EVENTS: u64 = 8;
/// The maximum number of operations in one command. With the largest acknowledgements they stay
/// below its limit.
pub(super) const MAX_OPS_PER_COMMAND: usize = 200;
/// How many dead letters of one shard are committed at a time.
const MAX_CONCURRENT_DEAD_LETTERS: usize = 16;
const TOO_OLD_REASON: &str =
    "the event is older than 29 days, so its actor may have forgotten that it has handled it";

/// One shard in one epoch.
pub(super) struct ShardLog {
    pub shard: ShardKey,
    pub epoch: OwnedEpoch,
    pub context: Arc<BrokerContext>,
}

impl ShardLog {
    pub async fn progress(&self) -> Result<ShardProgress, Error> {
        let shard = self.shard.clone();
        self.epoch.read(move |reader| reader.shard(&shard)).await
    }

    /// Commits these operations as one command.
    pub async fn commit(&self, ops: Vec<TopicOp>) -> Result<(), Error> {
        let ops: Vec<ActorOp> = ops
            .into_iter()
            .map(|op| ActorOp::Topic {
                shard: self.shard.clone(),
                op,
            })
            .collect();
        self.epoch.commit(self.shard.storage_key(), ops).await
    }

    /// Gives the group of `terms` a cursor if it has none, and opens its window there.
    pub async fn open_window(
        &self,
        terms: SubscriberOffer,
    ) -> Result<Option<GroupWindow>, callboard_actors::Error> {
        let topic = &self.shard.topic;
        let group = terms.group.clone();

        let mut actor_id = None;
        if let Some(text) = terms.actor_id.clone() {
            let user = terms.compute_user();
            let pool = self.context.tasks.compute();
            let compiled = pool.run(&user, REQUEST_STEPS, move |budget| {
                EventExpression::compile(&text, budget)
            });
            let Ok(compiled) = compiled.await else {
                return Ok(None);
            };
            actor_id = compiled.ok();
        }

        let mut progress = self.progress().await?;
        if !progress.groups.contains_key(&group) {
            let registry = self.context.registry(topic).await?;
            let join = self
                .join_op(&registry, group.clone(), progress.head)
                .await?;
            self.commit(vec![join]).await?;
            progress = self.progress().await?;
        }

        if progress
            .groups
            .get(&group)
            .is_some_and(|stored| stored.history.target() != terms.actor_target())
        {
            self.commit(vec![TopicOp::Bind {
                group: group.clone(),
                target: terms.actor_target(),
            }])
            .await?;
            progress = self.progress().await?;
        }

        let Some(stored) = progress.groups.remove(&group) else {
            return Ok(None);
        };
        let classifier = EventClassifier {
            topic: topic.clone(),
            terms,
            actor_id,
            stored,
        };
        Ok(Some(GroupWindow::new(self.context.node, classifier)))
    }

    /// Returns the operation that gives a group its cursor, at the position where the group begins.
    pub async fn join_op(
        &self,
        registry: &[GroupRecord],
        group: String,
        head: ShardHead,
    ) -> Result<TopicOp, Error> {
        let shard = self.shard.clone();
        let Some(CursorStart { since, terms }) =
            CursorStart::for_group(registry, &shard.topic.name, &group, head)
        else {
            // The group runs, but a restore or a long outage of its node has removed its record. It
            // gets the events that are waiting.
            let offers = self
                .context
                .directory
                .borrow()
                .groups_for(&shard.topic)
                .remove(&group)
                .unwrap_or_default();
            let is_ephemeral = offers
                .values()
                .all(|offer| offer.group_settings.is_ephemeral);
            let terms = CursorTerms {
                is_ephemeral,
                skips_expired_by: None,
            };
            return Ok(TopicOp::Join {
                group,
                position: head.first_waiting(),
                terms,
            });
        };

        let position = match since {
            Some(time) => {
                self.epoch
                    .read(move |reader| reader.position_at(&shard, head, time))
                    .await?
            }
            None => head.first,
        };
        Ok(TopicOp::Join {
            group,
            position,
            terms,
        })
    }

    /// Reads and classifies the first of [`Self::events`]. Returns `None` if the disk or the
    /// compute pool is unavailable at the moment.
    pub async fn read_classified(
        self: &Arc<Self>,
        classifier: Arc<EventClassifier>,
        from: u64,
        shard_end: u64,
    ) -> Option<ClassifiedEvents> {
        let events = self.events(from, shard_end).await.ok()?;
        if let Some(classes) = classifier.classify_inline(&events) {
            return Some(classes);
        }

        // Many groups may wait for the pool, so drop the events now and read them again there.
        let count = events.len();
        drop(events);
        let log = self.clone();
        let user = classifier.terms.compute_user();

        let classes = self
            .context
            .tasks
            .compute()
            .run(&user, EVENT_STEPS, move |budget| {
                let events = log.epoch.reader().events(&log.shard, from, count).ok()?;
                Some(classifier.classify(&events, budget))
            });
        classes.await.ok()?
    }

    /// Reads the first stored events of `from..shard_end`, and perhaps later ones. There is no gap
    /// between them.
    pub async fn events(&self, from: u64, shard_end: u64) -> Result<Vec<StoredEvent>, Error> {
        if shard_end.saturating_sub(from) <= FRESH_EVENTS {
            let mut batch = EventBatch::default();
            let cached: Vec<StoredEvent> = (from..shard_end)
                .map_while(|position| self.cached_event(position, &mut batch))
                .collect();
            if !cached.is_empty() {
                return Ok(cached);
            }
        }

        let shard = self.shard.clone();
        self.epoch
            .read(move |reader| reader.events(&shard, from, MAX_READ_EVENTS))
            .await
    }

    /// Sends a delivery, and returns its outcomes. An event that has been deleted meanwhile is
    /// done.
    pub async fn deliver(
        &self,
        group: String,
        marks: Option<String>,
        planned: &PlannedDelivery,
    ) -> Vec<DeliveryOutcome> {
        let _memory = BackgroundMemory::wait_for(&group, planned.bytes).await;
        let mut events = Vec::new();
        let mut is_stored = Vec::new();
        let mut batch = EventBatch::default();
        for &(position, attempt) in &planned.events {
            let Ok(record) = self.event(position, &mut batch).await else {
                return Vec::new();
            };

            // Only the first event is checked, because a delivery to an actor has just one.
            let is_for_actor = planned.actor_id.is_some() && is_stored.is_empty();
            if is_for_actor
                && record
                    .as_ref()
                    .is_some_and(|stored| outlives_marks(stored, clock::wall()))
            {
                return vec![DeliveryOutcome::Failed {
                    reason: TOO_OLD_REASON.to_owned(),
                    dead_letter: None,
                }];
            }

            is_stored.push(record.is_some());
            events.extend(record.map(|stored| to_delivered(stored, position, attempt)));
        }
        drop(batch);

        let mut responses = Vec::new();
        if !events.is_empty() {
            let request = DeliveryRequest {
                shard: self.shard.clone(),
                group,
                marks,
                actor_id: planned.actor_id.clone(),
                is_isolated: planned.is_isolated,
                events,
            };
            responses = self
                .context
                .deliveries
                .send(planned.node, request, || self.epoch.check().is_ok())
                .await;
        }

        let mut responses = responses.into_iter();
        let outcome = |is_stored: bool| {
            if is_stored {
                responses.next()
            } else {
                Some(DeliveryOutcome::Done)
            }
        };
        is_stored.into_iter().map_while(outcome).collect()
    }

    /// Commits these outcomes, and retries until the log has all of them.
    pub async fn record(&self, outcomes: &[(String, GroupOutcomes)]) {
        let mut ops = Vec::new();
        let mut dead_letters = Vec::new();
        for (group, outcomes) in outcomes {
            let generation = outcomes.generation;
            ops.push(TopicOp::Guard {
                group: group.clone(),
                generation,
                position: None,
            });
            ops.extend(outcomes.ops(group));
            for failure in &outcomes.failures {
                if let EventFate::DeadLetter(topic, limit) = &failure.fate {
                    dead_letters.push(self.dead_letter(group, generation, failure, topic, *limit));
                }
            }
        }
        self.commit_with_retry(ops).await;

        let mut refused: Vec<TopicOp> = Vec::new();
        while !dead_letters.is_empty() {
            let later = dead_letters.split_off(dead_letters.len().min(MAX_CONCURRENT_DEAD_LETTERS));
            let parks = join_all(std::mem::replace(&mut dead_letters, later)).await;
            refused.extend(parks.into_iter().flatten());
        }
        self.commit_with_retry(refused).await;
    }

    /// Commits the operations in chunks, and retries each chunk until it succeeds.
    async fn commit_with_retry(&self, ops: Vec<TopicOp>) {
        let mut guard: Option<&TopicOp> = None;
        for chunk in ops.chunks(MAX_OPS_PER_COMMAND) {
            // A guard applies only within its command, so the next command repeats it.
            let command: Vec<TopicOp> = guard.into_iter().chain(chunk).cloned().collect();
            guard = chunk
                .iter()
                .rfind(|op| matches!(op, TopicOp::Guard { .. }))
                .or(guard);

            while let Err(error) = self.commit(command.clone()).await {
                tracing::debug!(
                    shard = %self.shard,
                    %error,
                    "cannot commit the outcomes of events yet; trying again"
                );
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }

        let parked = ops
            .iter()
            .filter(|op| matches!(op, TopicOp::Park { .. }))
            .count();
        if parked > 0 {
            self.context.counts.lock().parked += parked as u64;
            tracing::warn!(
                shard = %self.shard,
                parked,
                "events are parked: see `callboard topics`"
            );
        }
    }

    /// Moves an event to the dead letter topic, in one command. If that topic refuses it, this
    /// returns the operations that park it.
    async fn dead_letter(
        &self,
        group: &str,
        generation: u64,
        failure: &EventFailure,
        dead_letter_topic: &str,
        limit: BacklogLimit,
    ) -> Vec<TopicOp> {
        let guard = TopicOp::Guard {
            group: group.to_owned(),
            generation,
            position: Some(failure.position),
        };
        // The shard with the same number is in the same partition, so one command can change both.
        let target = TopicKey {
            name: dead_letter_topic.into(),
            ..self.shard.topic.clone()
        }
        .shard(self.shard.number);

        loop {
            let Err(error) = self
                .move_event(group, &guard, failure, &target, limit)
                .await
            else {
                return Vec::new();
            };
            if error.class() == ErrorClass::Rejected {
                tracing::warn!(
                    shard = %self.shard,
                    group,
                    %error,
                    "a dead letter is refused; the event is parked"
                );
                return vec![guard, failure.park(group)];
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    async fn move_event(
        &self,
        group: &str,
        guard: &TopicOp,
        failure: &EventFailure,
        to: &ShardKey,
        limit: BacklogLimit,
    ) -> Result<(), Error> {
        let position = failure.position;
        let Some(record) = self.event(position, &mut EventBatch::default()).await? else {
            return Ok(());
        };

        let acknowledge = TopicOp::Acknowledge {
            group: group.to_owned(),
            positions: vec![position],
        };
        let publish = TopicOp::Publish {
            events: vec![EventRecord {
                expires_at: None,
                ..record.event
            }],
            limit,
        };
        let letter = DeadLetterRecord {
            topic: self.shard.topic.name.to_string(),
            group: group.to_owned(),
            position,
            attempts: failure.attempts,
            reason: failure.reason.clone(),
        };

        let ops = vec![
            ActorOp::Topic {
                shard: self.shard.clone(),
                op: guard.clone(),
            },
            ActorOp::Topic {
                shard: self.shard.clone(),
                op: acknowledge,
            },
            ActorOp::Topic {
                shard: to.clone(),
                op: publish,
            },
            ActorOp::Topic {
                shard: to.clone(),
                op: TopicOp::Label(Box::new(letter)),
            },
        ];
        self.epoch.commit(self.shard.storage_key(), ops).await?;
        self.context.counts.lock().dead_letters += 1;
        Ok(())
    }

    /// Reads one event, or returns `None` if it has been deleted.
    async fn event(
        &self,
        position: u64,
        batch: &mut EventBatch,
    ) -> Result<Option<StoredEvent>, Error> {
        if let Some(stored) = self.cached_event(position, batch) {
            return Ok(Some(stored));
        }

        let shard = self.shard.clone();
        let found = self
            .epoch
            .read(move |reader| reader.events(&shard, position, 1))
            .await?;
        Ok(EventBatch(found).take(position))
    }

    /// Looks up an event in `batch` or in the store's cache. `batch` keeps the rest of its row.
    ///
    /// The content of an event never changes, so this needs no lease.
    fn cached_event(&self, position: u64, batch: &mut EventBatch) -> Option<StoredEvent> {
        batch.take(position).or_else(|| {
            let Ok(CacheLookup::Hit(found)) =
                self.epoch.reader().cached_batch(&self.shard, position)
            else {
                return None;
            };
            *batch = found;
            batch.take(position)
        })
    }
}

/// Prepares a stored event for one attempt, with the metadata of a dead letter if it is one.
fn to_delivered(stored: StoredEvent, position: u64, attempt: u32) -> DeliveredEvent {
    let StoredEvent {
        revision,
        event,
        origin,
        ..
    } = stored;

    let mut event = to_outgoing(event);
    dead_letter::label(
        &mut event.metadata,
        origin.and_then(|origin| origin.letter).as_ref(),
    );
    DeliveredEvent {
        position,
        revision,
        attempt,
        event,
    }
}
