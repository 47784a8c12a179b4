//! One subscription that the node serves, and one attempt to deliver its events.
//!
//! The handler never repeats an attempt. It says what must follow, and the owner of the topic's
//! shard stores that. So the user's retry policy and the broker's redelivery are one mechanism.
//!
//! Events that were in flight when the app crashed are tried *in isolation*, one at a time, to find
//! the one that causes the crash (see `isolation`).

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use callboard_base::clock;
use callboard_dapr::pubsub::broker_rules::SubscriptionTerms;
use callboard_dapr::pubsub::component::PubsubComponent;
use callboard_dapr::pubsub::expression::EVENT_STEPS;
use callboard_dapr::pubsub::received::ReceivedEvent;
use callboard_dapr::pubsub::subscription::TopicSubscription;
use callboard_http::server::OpenGuard;
use callboard_policy::resiliency::retry::RetryPolicy;
use callboard_pubsub_core::delivery::{AppVerdict, DropReason};
use callboard_pubsub_core::shard::directory::SubscriberOffer;
use callboard_pubsub_core::shard::outcome::{DeliveryOutcome, default_retry_delay, retry_delay};
use callboard_resources::executor::RepeatableCall;
use callboard_telemetry::traces::repeated::RepeatedLine;
use callboard_util::Instant;
use callboard_util::work::{INLINE_STEPS, OverBudget, WorkBudget};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;

use super::calls::{EventCall, PendingEvent, RoutedEvent};
use super::isolation::{CrashRole, IsolationGate};
use super::listing::MIN_REFRESH_DELAY;
use super::offer::build_offer;
use super::parts::SubscriberParts;
use super::streams::TopicStream;
use crate::dropped;
use crate::dropped::DropCause;

/// A process that crashes closes all its connections within this time. Until then it may still
/// accept a request.
const CRASH_SETTLE_TIME: Duration = Duration::from_millis(250);

/// Delivers the events of one subscription.
pub struct TopicHandler {
    pub subscription: Arc<TopicSubscription>,
    pub component: Arc<PubsubComponent>,
    pub offer: SubscriberOffer,
    /// Cancelled when the subscription has ended or the node stops. Events in flight are still
    /// finished.
    pub closed: CancellationToken,
    stream: Option<Arc<TopicStream>>,
    slots: Arc<Semaphore>,
    isolation: Arc<IsolationGate>,
    /// When the app was last queried for its subscriptions because it had no handler for an event
    /// of this one.
    list_checked_at: Mutex<Option<Instant>>,
    waiting_log: RepeatedLine,
    parts: Arc<SubscriberParts>,
}

/// A unit of a subscription's concurrency, held for one attempt.
pub struct DeliverySlot {
    _permit: OwnedSemaphorePermit,
    _in_flight: Option<OpenGuard>,
}

impl TopicHandler {
    pub fn new(
        parts: Arc<SubscriberParts>,
        subscription: Arc<TopicSubscription>,
        component: Arc<PubsubComponent>,
        terms: SubscriptionTerms,
        stream: Option<Arc<TopicStream>>,
    ) -> Self {
        let offer = build_offer(&parts, &subscription, &component, terms);
        let closed = parts.draining.child_token();
        let slots = Arc::new(Semaphore::new(offer.window as usize));
        // Actors may be in other apps, so the events of this app do not wait for them.
        let isolation = if subscription.actor.is_some() {
            Arc::default()
        } else {
            parts.isolation.clone()
        };

        Self {
            subscription,
            component,
            offer,
            closed,
            stream,
            slots,
            isolation,
            list_checked_at: Mutex::default(),
            waiting_log: RepeatedLine::new(),
            parts,
        }
    }

    /// Whether this handler serves exactly these, and so can be kept when the table is rebuilt.
    pub fn is_for(
        &self,
        subscription: &TopicSubscription,
        component: &PubsubComponent,
        stream: &Option<Arc<TopicStream>>,
    ) -> bool {
        self.stream.as_ref().map(Arc::as_ptr) == stream.as_ref().map(Arc::as_ptr)
            && *self.subscription == *subscription
            && *self.component == *component
    }

    /// Whether this is the changed form of a subscription that has ended.
    pub fn replaces(&self, ended: &Self) -> bool {
        self.stream.is_none()
            && ended.stream.is_none()
            && self.subscription.pubsub == ended.subscription.pubsub
            && self.subscription.topic == ended.subscription.topic
    }

    /// Counts dropped events of `pubsub.in-memory`. The owner of a shard counts all others.
    pub fn count_dropped(&self, events: usize) {
        self.parts
            .dropped_in_memory
            .fetch_add(events as u64, Ordering::Relaxed);
    }

    pub fn free_slots(&self) -> usize {
        self.slots.available_permits()
    }

    /// Waits for a slot, first in, first out. `None`: the handler is closed.
    pub async fn acquire_slot(&self) -> Option<DeliverySlot> {
        let permit = self
            .closed
            .run_until_cancelled(self.slots.clone().acquire_owned())
            .await?
            .ok()?;

        // Events for actors are not counted, because a stopping node already waits for the turns of
        // its actors.
        let in_flight = if self.subscription.actor.is_none() {
            self.parts.in_flight.try_acquire()
        } else {
            None
        };
        (!self.closed.is_cancelled()).then_some(DeliverySlot {
            _permit: permit,
            _in_flight: in_flight,
        })
    }

    /// Makes one attempt for each event, and returns the outcomes in the same order. The caller
    /// holds a slot.
    pub async fn attempt(&self, events: &[PendingEvent]) -> Vec<DeliveryOutcome> {
        if events.iter().any(|event| event.is_isolated) {
            // Boxed, because it is rare.
            return Box::pin(self.attempt_each_alone(events)).await;
        }
        self.attempt_among_others(events).await
    }

    async fn attempt_among_others(&self, events: &[PendingEvent]) -> Vec<DeliveryOutcome> {
        let entered = self
            .closed
            .run_until_cancelled(self.isolation.enter())
            .await;
        match entered {
            Some(_in_flight) => self.attempt_now(events).await,
            None => vec![DeliveryOutcome::GivenBack; events.len()],
        }
    }

    /// Tries each event in isolation, or among others once the isolation budget is spent.
    async fn attempt_each_alone(&self, events: &[PendingEvent]) -> Vec<DeliveryOutcome> {
        let mut outcomes = Vec::new();
        for event in events {
            let role = self.isolation.role(&event.shard, event.position);
            let attempt = Box::pin(self.attempt_after_crash(event));
            if let Some(isolated_outcomes) = self
                .isolation
                .run_isolated(&self.closed, role, attempt)
                .await
            {
                outcomes.extend(isolated_outcomes);
                continue;
            }

            let event = [PendingEvent {
                is_isolated: role == CrashRole::Cause,
                ..event.clone()
            }];
            outcomes.extend(Box::pin(self.attempt_among_others(&event)).await);
            if outcomes.last() == Some(&DeliveryOutcome::Interrupted) {
                self.isolation.lift_budget();
            }
        }

        debug_assert_eq!(outcomes.len(), events.len(), "each event has one outcome");
        outcomes
    }

    /// Tries one event, and records whether it has broken the connection. The caller keeps all
    /// other events away from the app.
    async fn attempt_after_crash(&self, event: &PendingEvent) -> Vec<DeliveryOutcome> {
        let broken_at = *self.parts.app.broken_at().borrow();
        if let Some(broken_at) = broken_at {
            tokio::time::sleep_until(broken_at + CRASH_SETTLE_TIME).await;
        }

        let outcomes = self.attempt_now(std::slice::from_ref(event)).await;
        let has_broken = *self.parts.app.broken_at().borrow() != broken_at;
        if has_broken && matches!(outcomes.as_slice(), [DeliveryOutcome::Retry { .. }]) {
            self.isolation.record_cause(&event.shard, event.position);
        }
        outcomes
    }

    async fn attempt_now(&self, events: &[PendingEvent]) -> Vec<DeliveryOutcome> {
        let resources = self.parts.resources.current();
        let executor = resources
            .executors
            .as_ref()
            .and_then(|all| all.inbound.for_pubsub(&self.component.name));

        let mut verdicts = vec![AppVerdict::Unavailable; events.len()];
        for batch in self.route_into_batches(events, &mut verdicts).await {
            if self.closed.is_cancelled() {
                break;
            }

            let mut call = EventCall {
                app: &self.parts.app,
                pool: self.parts.tasks.compute(),
                actors: &self.parts.actors,
                stream: self.stream.as_deref(),
                subscription: &self.subscription,
                component: &self.component,
                group: &self.offer.group,
                draining: &self.parts.draining,
                waiting_log: &self.waiting_log,
                executor,
                events: &batch,
            };

            let began = clock::monotonic();
            let responses = match executor {
                Some(executor) => executor.run(&self.component.name, &mut call).await,
                None => call.attempt().await,
            };
            self.record_metrics(&responses, clock::monotonic().saturating_since(began));
            for (event, verdict) in batch.iter().zip(responses) {
                verdicts[event.index] = verdict;
            }
        }

        // If the app has no handler because it no longer subscribes, give the events back.
        if verdicts.iter().any(is_handler_missing) && self.has_ended_after_refresh().await {
            for verdict in &mut verdicts {
                if is_handler_missing(verdict) {
                    *verdict = AppVerdict::Unavailable;
                }
            }
        }

        let retry = executor.and_then(|executor| executor.rule.retry.as_ref());
        events
            .iter()
            .zip(verdicts)
            .map(|(event, verdict)| self.outcome(event, verdict, retry))
            .collect()
    }

    /// Refreshes the app's list unless that was just done, and returns whether this subscription
    /// has ended.
    async fn has_ended_after_refresh(&self) -> bool {
        let is_recently_checked = self
            .list_checked_at
            .lock()
            .is_some_and(|at| clock::monotonic().saturating_since(at) < MIN_REFRESH_DELAY);
        if !is_recently_checked && let Some(requests) = &self.parts.list_requests {
            self.closed.run_until_cancelled(requests.refresh()).await;
            *self.list_checked_at.lock() = Some(clock::monotonic());
        }
        self.closed.is_cancelled()
    }

    /// Routes the events, and groups them into calls: one event each, or all of one route with bulk
    /// delivery. An event that cannot be sent gets its verdict here.
    async fn route_into_batches<'a>(
        &self,
        events: &'a [PendingEvent],
        verdicts: &mut [AppVerdict],
    ) -> Vec<Vec<RoutedEvent<'a>>> {
        let mut batches: Vec<Vec<RoutedEvent<'a>>> = Vec::new();
        let mut inline_steps = 0;
        for (index, pending) in events.iter().enumerate() {
            if inline_steps > INLINE_STEPS {
                inline_steps = 0;
                tokio::task::yield_now().await;
            }

            match self.route(index, pending, &mut inline_steps).await {
                Ok(event) => {
                    let can_share_call = |first: &RoutedEvent<'_>| {
                        self.subscription.bulk.is_some()
                            && first.target == event.target
                            && first.topic == event.topic
                    };
                    let existing = batches
                        .iter()
                        .position(|batch| batch.first().is_some_and(can_share_call));
                    match existing {
                        Some(batch_index) => batches[batch_index].push(event),
                        None => batches.push(vec![event]),
                    }
                }
                Err(verdict) => {
                    self.record_metrics(std::slice::from_ref(&verdict), Duration::ZERO);
                    verdicts[index] = verdict;
                }
            }
        }
        batches
    }

    /// Finds the target of an event. Adds the work done on this thread, in steps of a `WorkBudget`,
    /// to `inline_steps`.
    async fn route<'a>(
        &self,
        index: usize,
        pending: &'a PendingEvent,
        inline_steps: &mut u64,
    ) -> Result<RoutedEvent<'a>, AppVerdict> {
        let stored = &*pending.shard.topic.name;
        // The stored name of the empty topic is the prefix that the component adds.
        let topic = stored
            .strip_prefix(self.component.stored_topic("").as_str())
            .unwrap_or(stored);
        if pending
            .event
            .expires_at
            .is_some_and(|end| end <= clock::wall())
        {
            return Err(AppVerdict::Drop(DropReason::Expired));
        }

        let inline = WorkBudget::try_inline(|budget| {
            let found = find_target(&self.subscription, pending, topic, budget);
            *inline_steps += INLINE_STEPS - budget.steps_left();
            found
        });
        let (envelope, target) = match inline {
            Some(found) => found?,
            // Boxed, because it is rare.
            None => Box::pin(self.find_target_in_pool(pending.clone(), topic.to_owned())).await?,
        };

        Ok(RoutedEvent {
            index,
            pending,
            topic,
            envelope,
            target,
        })
    }

    /// Finds the target in the compute pool. If the node has no thread or memory at the moment, the
    /// event is given back, and no attempt is counted.
    async fn find_target_in_pool(
        &self,
        pending: PendingEvent,
        topic: String,
    ) -> Result<(ReceivedEvent, String), AppVerdict> {
        let subscription = self.subscription.clone();
        let pool_user = self.offer.compute_user();
        let found = self
            .parts
            .tasks
            .compute()
            .run(&pool_user, EVENT_STEPS, move |budget| {
                let found = find_target(&subscription, &pending, &topic, budget);
                if budget.check().is_err_and(OverBudget::is_transient) {
                    Err(AppVerdict::Unavailable)
                } else {
                    found
                }
            });

        self.closed
            .run_until_cancelled(found)
            .await
            .and_then(Result::ok)
            .unwrap_or(Err(AppVerdict::Unavailable))
    }

    fn record_metrics(&self, verdicts: &[AppVerdict], elapsed: Duration) {
        let names = (
            self.subscription.pubsub.as_str(),
            self.subscription.topic.as_str(),
        );
        let labels = verdicts.iter().filter_map(AppVerdict::metric_labels);
        if self.subscription.bulk.is_some() {
            let statuses: Vec<&str> = labels.map(|(process_status, _)| process_status).collect();
            self.parts.counts.record_batch(names, &statuses, elapsed);
        } else {
            for event_labels in labels {
                self.parts.counts.record_event(names, event_labels, elapsed);
            }
        }
    }

    /// Decides what follows from the verdict, and logs each event that is abandoned.
    fn outcome(
        &self,
        pending: &PendingEvent,
        verdict: AppVerdict,
        retry: Option<&RetryPolicy>,
    ) -> DeliveryOutcome {
        let (shard, position, attempt) = (&pending.shard, pending.position, pending.attempt);
        let reason = match verdict {
            AppVerdict::Success => return DeliveryOutcome::Done,
            AppVerdict::Unavailable => return DeliveryOutcome::GivenBack,
            AppVerdict::Interrupted => return DeliveryOutcome::Interrupted,
            AppVerdict::Drop(cause) => return self.drop_outcome(pending, cause),
            AppVerdict::Unusable(reason) => reason,
            AppVerdict::Failure(kind, reason) => {
                let settings = &self.component.settings;
                // `pubsub.in-memory` does not retry by default.
                let max_attempts = settings
                    .max_attempts
                    .or(self.component.is_local.then_some(1));
                let delay = match retry {
                    Some(policy) => retry_delay(policy, attempt, kind, rand::random()),
                    None => default_retry_delay(settings.first_retry, max_attempts, attempt).map(
                        |default_delay| {
                            self.component
                                .configured_retry_delay(attempt)
                                .unwrap_or(default_delay)
                        },
                    ),
                };
                if let Some(after) = delay {
                    if attempt == 1 {
                        tracing::warn!(
                            %shard,
                            position,
                            ?after,
                            "an event has failed and is retried: {reason}"
                        );
                    }
                    return DeliveryOutcome::Retry { after, reason };
                }
                reason
            }
        };

        let dead_letter = self.dead_letter_topic(pending);
        tracing::warn!(
            %shard,
            position,
            attempt,
            ?dead_letter,
            "the last attempt for an event has failed: {reason}"
        );
        DeliveryOutcome::Failed {
            reason,
            dead_letter,
        }
    }

    /// Decides whether an unwanted event is dropped, parked (kept for an operator), or becomes a
    /// dead letter.
    fn drop_outcome(&self, pending: &PendingEvent, cause: DropReason) -> DeliveryOutcome {
        let shard = &pending.shard;
        let position = pending.position;

        let has_dead_letter_topic = self.subscription.dead_letter_topic.is_some();
        let dead_letter = self.dead_letter_topic(pending);
        if has_dead_letter_topic && dead_letter.is_none() {
            let reason = format!("{cause}, and the dead letter topic cannot take the event");
            tracing::warn!(%shard, position, "an event is given up: {reason}");
            return DeliveryOutcome::Failed {
                reason,
                dead_letter,
            };
        }

        if cause.should_park() {
            tracing::warn!(%shard, position, "an event is given up: {cause}");
            return DeliveryOutcome::Failed {
                reason: cause.to_string(),
                dead_letter,
            };
        }

        if !has_dead_letter_topic && cause == DropReason::NoRoute {
            dropped::record(
                &self.parts.problems,
                &shard.topic,
                DropCause::NoRoute(&self.offer.group),
                1,
            );
        }
        tracing::warn!(%shard, position, ?dead_letter, "an event is dropped: {cause}");
        DeliveryOutcome::Dropped {
            reason: cause.to_string(),
            dead_letter,
        }
    }

    /// The stored name of the dead letter topic, if the app may publish there. An event of that
    /// topic has none: it would loop forever.
    fn dead_letter_topic(&self, pending: &PendingEvent) -> Option<String> {
        let topic = self
            .subscription
            .dead_letter_topic
            .as_deref()
            .filter(|topic| self.component.may_publish(topic))?;
        Some(self.component.stored_topic(topic))
            .filter(|stored| **stored != *pending.shard.topic.name)
    }
}

fn is_handler_missing(verdict: &AppVerdict) -> bool {
    matches!(
        verdict,
        AppVerdict::Drop(DropReason::NotFound | DropReason::NoHandler)
    )
}

/// Returns the envelope of an event, and its path or the id of its actor.
fn find_target(
    subscription: &TopicSubscription,
    pending: &PendingEvent,
    topic: &str,
    budget: &WorkBudget,
) -> Result<(ReceivedEvent, String), AppVerdict> {
    let event = &pending.event;
    budget
        .spend(ReceivedEvent::steps(&event.payload, event.metadata.iter()))
        .map_err(AppVerdict::unusable)?;

    let envelope = if subscription.is_raw {
        let id = format!("{}@{}", pending.shard, pending.position);
        ReceivedEvent::wrap_raw(
            &event.payload,
            &id,
            &subscription.pubsub,
            topic,
            &event.metadata,
        )
    } else if subscription.actor.is_none()
        && let Some(envelope) = ReceivedEvent::from_binary_mode(&event.payload, &event.metadata)
    {
        // Not for actors: the owner finds the actor of an event in its stored envelope.
        envelope
    } else {
        ReceivedEvent::read(event.payload.clone()).map_err(AppVerdict::unusable)?
    };

    let target = match &subscription.actor {
        Some(actors) => actors.id(&envelope, budget).map_err(AppVerdict::unusable)?,
        None => {
            let path = subscription
                .route(&envelope, budget)
                .map_err(AppVerdict::unusable)?;
            path.ok_or(AppVerdict::Drop(DropReason::NoRoute))?
                .to_owned()
        }
    };
    Ok((envelope, target))
}
