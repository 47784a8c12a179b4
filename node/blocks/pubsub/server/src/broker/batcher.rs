//! Group commit of publishes: those that come while their shard commits share its next command.
//!
//! A command costs more than the event in it: a request to the owner, an entry of the log, and a
//! write of the shard's head row. So a node has one command of small publishes under way for each
//! shard, and collects the next one meanwhile. A publish that comes alone never waits. One that is
//! large, or finds the batch full, gets a command of its own at once.
//!
//! Invariants: a publish completes only after the command with its events; it waits for at most
//! one other command.
//!
//! Source: Kafka's producer does the same for each partition, with `linger.ms=0`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use callboard_actors::owner::Error as OwnerError;
use callboard_actors::{Actors, Error};
use callboard_base::clock;
use callboard_base::tasks::Tasks;
use callboard_machine::partition::ActorOp;
use callboard_machine::partition::topic::{BacklogLimit, EventRecord, TopicOp};
use callboard_types::{ErrorClass, ShardKey};
use callboard_util::Instant;
use parking_lot::Mutex;
use tokio::sync::oneshot;

/// A publish with more bytes gains nothing from a batch.
const MAX_BATCHED_PUBLISH_BYTES: usize = 16 << 10;
/// The maximum number of bytes that wait for one shard.
const MAX_BATCH_BYTES: usize = 256 << 10;
/// The age of a running command at which publishes stop waiting for it. An owner without a
/// majority holds a command for a long time, and the next one may already reach its successor.
const STALE_AFTER: Duration = Duration::from_millis(50);

/// The result of a publish. All publishers of a batch share the same error.
type PublishOutcome = Result<(), Arc<Error>>;

/// Commits operations at the owners of shards.
pub(super) trait ShardWriter: Send + Sync + 'static {
    /// Commits the operation as one command.
    fn commit(
        &self,
        shard: &ShardKey,
        op: TopicOp,
    ) -> impl Future<Output = Result<(), Error>> + Send;
}

impl ShardWriter for Actors {
    async fn commit(&self, shard: &ShardKey, op: TopicOp) -> Result<(), Error> {
        self.write(
            &shard.storage_key(),
            vec![ActorOp::Topic {
                shard: shard.clone(),
                op,
            }],
            clock::wall(),
        )
        .await
    }
}

/// Batches the publishes of one node by shard.
pub(super) struct PublishBatcher<W> {
    writer: W,
    tasks: Tasks,
    /// The next batch of each shard. A shard has an entry for as long as its [`RunningBatch`]
    /// exists.
    waiting: Mutex<BTreeMap<ShardKey, PublishBatch>>,
}

/// The next command of a shard.
struct PublishBatch {
    /// When the command before it began.
    since: Instant,
    limit: BacklogLimit,
    events: Vec<EventRecord>,
    bytes: usize,
    publishers: Vec<oneshot::Sender<PublishOutcome>>,
}

/// A guard for the command that a shard's next batch waits for. Dropping it starts that batch, even
/// if the command's publisher was cancelled.
struct RunningBatch<W: ShardWriter> {
    batcher: Arc<PublishBatcher<W>>,
    shard: ShardKey,
}

/// How a publish gets into the log.
enum BatchDecision<W: ShardWriter> {
    /// In a command of its own, which no batch waits for.
    Alone,
    /// In a command of its own, which the next batch waits for.
    First(RunningBatch<W>),
    /// As part of the next batch.
    Batched(oneshot::Receiver<PublishOutcome>),
}

impl<W: ShardWriter> PublishBatcher<W> {
    pub fn new(writer: W, tasks: Tasks) -> Arc<Self> {
        Arc::new(Self {
            writer,
            tasks,
            waiting: Mutex::default(),
        })
    }

    /// Appends the events, all or none, and in this order. If the caller stops waiting, they may
    /// still be appended.
    pub async fn publish(
        self: &Arc<Self>,
        shard: &ShardKey,
        events: Vec<EventRecord>,
        limit: BacklogLimit,
    ) -> PublishOutcome {
        let _running = match self.join_batch(shard, &events, limit) {
            BatchDecision::Alone => None,
            BatchDecision::First(running) => Some(running),
            BatchDecision::Batched(outcome) => match outcome.await {
                // The batch was rejected as a whole. Retry these events alone, since they may still
                // fit into the backlog.
                Ok(Err(error)) if error.class() == ErrorClass::Rejected => None,
                Ok(outcome) => return outcome,
                Err(_ended) => {
                    return Err(Arc::new(
                        OwnerError::Unknown("the node has stopped".into()).into(),
                    ));
                }
            },
        };

        self.commit(shard, events, limit).await
    }

    /// Adds the events to the shard's next batch, or decides that they get their own command.
    fn join_batch(
        self: &Arc<Self>,
        shard: &ShardKey,
        events: &[EventRecord],
        limit: BacklogLimit,
    ) -> BatchDecision<W> {
        let bytes: usize = events.iter().map(EventRecord::size).sum();
        if bytes > MAX_BATCHED_PUBLISH_BYTES {
            return BatchDecision::Alone;
        }

        let mut waiting = self.waiting.lock();
        let Some(batch) = waiting.get_mut(shard) else {
            waiting.insert(shard.clone(), PublishBatch::new(limit));
            return BatchDecision::First(RunningBatch {
                batcher: self.clone(),
                shard: shard.clone(),
            });
        };

        if batch.publishers.is_empty() {
            batch.limit = limit;
        }
        let is_stale = clock::monotonic().saturating_since(batch.since) > STALE_AFTER;
        if is_stale || batch.limit != limit || batch.bytes + bytes > MAX_BATCH_BYTES {
            return BatchDecision::Alone;
        }

        let (publisher, outcome) = oneshot::channel();
        batch.events.extend_from_slice(events);
        batch.bytes += bytes;
        batch.publishers.push(publisher);
        BatchDecision::Batched(outcome)
    }

    /// Takes the batch that waits for a shard. If there is none, this marks the shard as idle.
    fn take_next_batch(&self, shard: &ShardKey) -> Option<PublishBatch> {
        let mut waiting = self.waiting.lock();
        let batch = waiting.get_mut(shard)?;
        if batch.publishers.is_empty() {
            waiting.remove(shard);
            return None;
        }
        Some(std::mem::replace(batch, PublishBatch::new(batch.limit)))
    }

    /// Commits the events as one command. The future is boxed: it is large, and most publishes only
    /// wait.
    async fn commit(
        &self,
        shard: &ShardKey,
        events: Vec<EventRecord>,
        limit: BacklogLimit,
    ) -> PublishOutcome {
        Box::pin(
            self.writer
                .commit(shard, TopicOp::Publish { events, limit }),
        )
        .await
        .map_err(Arc::new)
    }
}

impl PublishBatch {
    fn new(limit: BacklogLimit) -> Self {
        Self {
            since: clock::monotonic(),
            limit,
            events: Vec::new(),
            bytes: 0,
            publishers: Vec::new(),
        }
    }
}

impl<W: ShardWriter> Drop for RunningBatch<W> {
    fn drop(&mut self) {
        let Some(PublishBatch {
            limit,
            events,
            mut publishers,
            ..
        }) = self.batcher.take_next_batch(&self.shard)
        else {
            return;
        };

        let next = Self {
            batcher: self.batcher.clone(),
            shard: self.shard.clone(),
        };
        let commit = async move {
            let all_cancelled = async {
                for publisher in &mut publishers {
                    publisher.closed().await;
                }
            };
            let outcome = tokio::select! {
                biased;
                // Otherwise the router would keep retrying a command that has no caller.
                () = all_cancelled => return,
                outcome = next.batcher.commit(&next.shard, events, limit) => outcome,
            };

            drop(next);
            for publisher in publishers {
                // A publisher may have left.
                let _ = publisher.send(outcome.clone());
            }
        };

        // Dropping the future of `run_to_completion` moves the work to a task of its own, unless
        // the runtime has ended.
        drop(
            self.batcher
                .tasks
                .run_to_completion("publish", Box::pin(commit)),
        );
    }
}

#[cfg(test)]
mod tests;
