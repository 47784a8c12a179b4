//! The broker in one epoch of one partition: it starts a task for each shard that has events, and
//! notifies it of changes.
//!
//! A *shard* is an ordered part of a topic. Its *head* has its first and next position, and its
//! counts.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use callboard_actors::owner::{EpochCalls, EpochService, Error, OwnedEpoch};
use callboard_base::tasks::TaskKind;
use callboard_machine::partition::topic::ShardHead;
use callboard_machine::partition::{ActorOp, PartitionEffect};
use callboard_pubsub_core::shard::retention;
use callboard_raft::PartitionReader;
use callboard_types::{PartitionId, ShardKey};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use super::context::BrokerContext;
use super::ephemeral;
use super::operators;
use super::runner::{RunnerEnd, ShardRunner};
use super::shard_log::{MAX_OPS_PER_COMMAND, RETRY_DELAY, ShardLog};
use crate::dropped::{self, DropCause};

/// The maximum number of shards in one read.
const MAX_READ_SHARDS: usize = 256;

/// Runs the shard tasks of one partition during one epoch.
pub(super) struct PartitionBroker {
    epoch: OwnedEpoch,
    /// The node's broker. It is weak because it holds the actor runtime, which holds this service.
    context: Weak<BrokerContext>,
    shards: Mutex<ActiveShards>,
    has_waiting: Notify,
}

#[derive(Default)]
struct ActiveShards {
    /// The shards that have a task, or wait for one.
    heads: BTreeMap<ShardKey, watch::Sender<ShardHead>>,
    waiting: Vec<(ShardKey, watch::Receiver<ShardHead>)>,
}

impl PartitionBroker {
    pub fn new(epoch: OwnedEpoch, context: Weak<BrokerContext>) -> Self {
        Self {
            epoch,
            context,
            shards: Mutex::default(),
            has_waiting: Notify::new(),
        }
    }

    /// Finds the shards that earlier epochs have left with events.
    async fn find_shards(&self) {
        let mut after: Option<ShardKey> = None;
        loop {
            let from = after.clone();
            let Ok(found) = self
                .epoch
                .read(move |reader| shards_after(reader, from.as_ref()))
                .await
            else {
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            };
            let Some((last, ..)) = found.last() else {
                return;
            };
            after = Some(last.clone());

            let mut shards = self.shards.lock();
            for (shard, head, needs_task) in found {
                // Keep a head that `on_applied` has stored meanwhile: it may be later than this
                // one.
                if needs_task && !shards.heads.contains_key(&shard) {
                    shards.add(shard, head);
                }
            }
        }
    }

    /// Starts the tasks of shards, and evicts their retained events. Without a shard, no timer
    /// runs.
    async fn serve_shards(self: &Arc<Self>, ended: &CancellationToken) {
        loop {
            self.start_waiting(ended);
            let has_shards = !self.shards.lock().heads.is_empty();
            tokio::select! {
                biased;
                () = self.epoch.eviction_due(), if has_shards => {
                    if let Err(error) = self.evict().await {
                        tracing::debug!(%error, "cannot evict retained events yet; trying again");
                    }
                }
                () = self.has_waiting.notified() => {}
            }
        }
    }

    /// Deletes the oldest retained events of each shard, because a disk needs the space.
    async fn evict(&self) -> Result<(), Error> {
        let mut trims = Vec::new();
        for (shard, head) in &self.shards.lock().heads {
            trims.extend(retention::eviction_op(*head.borrow()).map(|op| (shard.clone(), op)));
        }

        for chunk in trims.chunks(MAX_OPS_PER_COMMAND) {
            // Only a check: it fails while a restore may be replacing the shards.
            drop(self.epoch.begin_work()?);
            let ops = chunk
                .iter()
                .cloned()
                .map(|(shard, op)| ActorOp::Topic { shard, op })
                .collect();
            let (first_shard, _) = &chunk[0];
            self.epoch.commit(first_shard.storage_key(), ops).await?;
        }
        Ok(())
    }

    fn start_waiting(self: &Arc<Self>, ended: &CancellationToken) {
        let Some(context) = self.context.upgrade() else {
            return;
        };

        let waiting = std::mem::take(&mut self.shards.lock().waiting);
        for (shard, heads) in waiting {
            let log = Arc::new(ShardLog {
                shard,
                epoch: self.epoch.clone(),
                context: context.clone(),
            });
            let (partition, ended) = (self.clone(), ended.clone());
            context.tasks.spawn(TaskKind::Work, "shard", async move {
                tokio::select! {
                    biased;
                    () = ended.cancelled() => partition.remove_stats(&log),
                    () = log.context.tasks.stopping() => {}
                    () = partition.run_shard(&log, heads) => {}
                }
            });
        }
    }

    /// Runs a shard until it is empty. A runner that is outdated is replaced.
    async fn run_shard(&self, log: &Arc<ShardLog>, mut heads: watch::Receiver<ShardHead>) {
        loop {
            let head = *heads.borrow_and_update();
            let end = ShardRunner::new(log.clone(), head).run(&mut heads).await;

            // Under the lock, a change either is seen here or starts another task.
            let mut shards = self.shards.lock();
            if matches!(end, RunnerEnd::Empty) && !heads.has_changed().unwrap_or(false) {
                self.remove_stats(log);
                shards.heads.remove(&log.shard);
                return;
            }
        }
    }

    /// Counts the events that an entry has dropped, and reports an overflow.
    ///
    /// An entry that both appends and drops has hit the backlog limit. All other drops append
    /// nothing.
    fn count_drops(&self, shard: &ShardKey, before: ShardHead, after: ShardHead) {
        let count = after.dropped.saturating_sub(before.dropped);
        if count > 0
            && let Some(context) = self.context.upgrade()
        {
            context.counts.lock().dropped += count;
            if after.next > before.next {
                dropped::record(
                    context.tasks.problems(),
                    &shard.topic,
                    DropCause::Overflow,
                    count,
                );
            }
        }
    }

    fn remove_stats(&self, log: &ShardLog) {
        log.context
            .shard_stats
            .lock()
            .remove(&(log.shard.clone(), self.epoch.epoch()));
    }
}

/// Reads the next shards of the store, and whether each needs a task.
fn shards_after(
    reader: &PartitionReader,
    after: Option<&ShardKey>,
) -> Result<Vec<(ShardKey, ShardHead, bool)>, callboard_storage::Error> {
    let mut found = Vec::new();
    for (shard, head) in reader.shards(after, MAX_READ_SHARDS)? {
        let needs_task = head.all_bytes() > 0
            || reader
                .shard(&shard)?
                .groups
                .values()
                .any(|group| group.terms.is_ephemeral);
        found.push((shard, head, needs_task));
    }
    Ok(found)
}

impl ActiveShards {
    fn add(&mut self, shard: ShardKey, head: ShardHead) {
        let (sender, receiver) = watch::channel(head);
        self.heads.insert(shard.clone(), sender);
        self.waiting.push((shard, receiver));
    }
}

impl EpochService for PartitionBroker {
    fn run(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let ended = CancellationToken::new();
            let _ends_tasks = ended.clone().drop_guard();
            self.find_shards().await;

            let has_registry = self.epoch.partition() == PartitionId(0);
            tokio::select! {
                biased;
                () = self.serve_shards(&ended) => {}
                () = ephemeral::end_orphans(&self.context, &self.epoch), if has_registry => {}
            }
        })
    }

    fn on_applied(&self, effects: &[PartitionEffect]) {
        for effect in effects {
            // The shard without a name has the registry of groups, and no events.
            if let PartitionEffect::ShardChanged { shard, head } = effect
                && !shard.topic.name.is_empty()
            {
                let mut shards = self.shards.lock();
                if let Some(sender) = shards.heads.get(shard) {
                    let previous_head = sender.send_replace(*head);
                    self.count_drops(shard, previous_head, *head);
                } else {
                    shards.add(shard.clone(), *head);
                    self.has_waiting.notify_one();
                }
            }
        }
    }

    fn serve(self: Arc<Self>, calls: &mut EpochCalls) {
        operators::serve(calls, &self.context, &self.epoch);
    }
}
