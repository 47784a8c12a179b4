//! `pubsub.in-memory`: each subscription has a queue on its own node, and gets one event or one
//! batch at a time.
//!
//! The queue takes the place of the broker, so it also waits between attempts. If a subscription
//! changes, its events go to the queue of its new form. If it ends, they are dropped.

use std::sync::Arc;
use std::time::Duration;

use callboard_dapr::pubsub::envelope::OutgoingEvent;
use callboard_machine::partition::topic::DeadLetterRecord;
use callboard_pubsub_core::dead_letter::label;
use callboard_pubsub_core::shard::outcome::DeliveryOutcome;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use super::calls::PendingEvent;
use super::handler::TopicHandler;

/// The size of a queue in bytes. A larger event fills it alone.
const QUEUE_BYTES: u32 = 16 << 20;
/// The bytes charged for each event on top of its content, which limits the number of events.
const EVENT_OVERHEAD_BYTES: u32 = 1 << 10;
/// How long a publisher waits for capacity.
const CAPACITY_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay before the next try if the app was unavailable.
const UNAVAILABLE_RETRY_DELAY: Duration = Duration::from_millis(200);

/// The sending end of a subscription's queue.
#[derive(Clone)]
pub struct LocalQueue {
    events: mpsc::Sender<(PendingEvent, OwnedSemaphorePermit)>,
    free_bytes: Arc<Semaphore>,
}

/// The receiving end of a subscription's queue.
pub struct QueuedEvents {
    queued: mpsc::Receiver<(PendingEvent, OwnedSemaphorePermit)>,
    /// Taken from the queue, and not yet handled.
    unfinished: Vec<PendingEvent>,
}

impl LocalQueue {
    pub fn new() -> (Self, QueuedEvents) {
        let (events, queued) = mpsc::channel((QUEUE_BYTES / EVENT_OVERHEAD_BYTES) as usize);
        (
            Self {
                events,
                free_bytes: Arc::new(Semaphore::new(QUEUE_BYTES as usize)),
            },
            QueuedEvents {
                queued,
                unfinished: Vec::new(),
            },
        )
    }

    /// Queues an event. Returns `false` if the queue is full: immediately, or with `should_wait`
    /// after ten seconds.
    pub async fn push(&self, pending: PendingEvent, should_wait: bool) -> bool {
        let metadata_bytes: usize = pending
            .event
            .metadata
            .iter()
            .map(|(name, value)| name.len() + value.len())
            .sum();
        let content_bytes =
            u32::try_from(pending.event.payload.len() + metadata_bytes).unwrap_or(u32::MAX);

        let permit = self.free_bytes.clone().acquire_many_owned(
            content_bytes
                .saturating_add(EVENT_OVERHEAD_BYTES)
                .min(QUEUE_BYTES),
        );
        let limit = if should_wait {
            CAPACITY_TIMEOUT
        } else {
            Duration::ZERO
        };
        let Ok(Ok(permit)) = tokio::time::timeout(limit, permit).await else {
            return false;
        };

        // The channel has a slot for each event that has a permit. It fails only if the
        // subscription has ended.
        let _ = self.events.try_send((pending, permit));
        true
    }
}

impl QueuedEvents {
    /// Delivers the next event or batch, with all its attempts, and returns its dead letters.
    /// `None`: the subscription has ended.
    pub async fn deliver_next(&mut self, handler: &TopicHandler) -> Option<Vec<OutgoingEvent>> {
        let mut batch = vec![
            handler
                .closed
                .run_until_cancelled(self.queued.recv())
                .await??,
        ];
        if let Some(bulk) = handler.subscription.bulk {
            let fill = async {
                while batch.len() < bulk.max_events
                    && let Some(next) = self.queued.recv().await
                {
                    batch.push(next);
                }
            };
            let _ = tokio::time::timeout(bulk.max_wait, fill).await;
        }

        let (events, _permits): (Vec<PendingEvent>, Vec<OwnedSemaphorePermit>) =
            batch.into_iter().unzip();
        self.unfinished.extend(events);

        let mut dead_letters = Vec::new();
        while let Some(slot) = handler.acquire_slot().await {
            let outcomes = handler.attempt(&self.unfinished).await;
            drop(slot);

            let mut delay = Duration::ZERO;
            for (pending, outcome) in std::mem::take(&mut self.unfinished)
                .into_iter()
                .zip(outcomes)
            {
                match outcome {
                    DeliveryOutcome::Done => {}
                    DeliveryOutcome::GivenBack => {
                        delay = delay.max(UNAVAILABLE_RETRY_DELAY);
                        self.unfinished.push(pending);
                    }
                    DeliveryOutcome::Interrupted => self.unfinished.push(PendingEvent {
                        is_isolated: true,
                        ..pending
                    }),
                    DeliveryOutcome::Retry { after, .. } => {
                        delay = delay.max(after);
                        self.unfinished.push(PendingEvent {
                            attempt: pending.attempt.saturating_add(1),
                            ..pending
                        });
                    }
                    DeliveryOutcome::Failed {
                        dead_letter,
                        reason,
                    }
                    | DeliveryOutcome::Dropped {
                        dead_letter,
                        reason,
                    } => {
                        if dead_letter.is_some() {
                            dead_letters.push(to_dead_letter(
                                pending,
                                &handler.offer.group,
                                reason,
                            ));
                        } else {
                            handler.count_dropped(1);
                        }
                    }
                }
            }

            if self.unfinished.is_empty() {
                break;
            }
            handler
                .closed
                .run_until_cancelled(tokio::time::sleep(delay))
                .await;
        }
        Some(dead_letters)
    }

    /// Gives the remaining events of a subscription that has `ended` to its next queue, or counts
    /// them as dropped.
    pub async fn hand_over(mut self, ended: &TopicHandler, next: Option<LocalQueue>) {
        self.queued.close();
        while let Ok((pending, _permits)) = self.queued.try_recv() {
            self.unfinished.push(pending);
        }

        let Some(next) = next else {
            return ended.count_dropped(self.unfinished.len());
        };
        let should_wait = false;
        for pending in self.unfinished {
            let is_queued = next.push(pending, should_wait).await;
            if !is_queued {
                ended.count_dropped(1);
            }
        }
    }
}

fn to_dead_letter(pending: PendingEvent, group: &str, reason: String) -> OutgoingEvent {
    let PendingEvent {
        shard,
        position,
        attempt: attempts,
        mut event,
        ..
    } = pending;

    let topic = shard.topic.name.to_string();
    label(
        &mut event.metadata,
        Some(&DeadLetterRecord {
            topic,
            group: group.to_owned(),
            position,
            attempts,
            reason,
        }),
    );
    OutgoingEvent {
        expires_at: None,
        ..event
    }
}
