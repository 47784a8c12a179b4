//! One round of a shard's upkeep: refreshes its figures, and deletes what no group needs any more.

use std::collections::BTreeSet;
use std::time::Duration;

use callboard_actors::Error;
use callboard_base::clock;
use callboard_machine::partition::topic::{GroupRecord, ShardHead, TopicOp};
use callboard_pubsub_core::shard::retention::{self, RetentionFacts};
use callboard_pubsub_core::shard::window::READ_AT_ONCE;
use callboard_raft::PartitionReader;
use callboard_storage::Error as StoreError;
use callboard_types::ShardKey;

use super::figures;
use super::shard_log::ShardLog;
use crate::dropped::{self, DropCause};

/// The most reads of expired events in one round. Their purge changes the shard, so the next round follows soon.
const EXPIRED_READS: usize = 64;

/// What the task of the shard knows when the round begins.
pub(super) struct ShardUpkeep {
    /// The groups that have a window.
    pub opened: BTreeSet<String>,
    /// Those, and the groups that have a subscriber.
    pub running: BTreeSet<String>,
    pub watched_for: Duration,
}

/// How a round has ended.
pub(super) enum UpkeepEnd {
    Done,
    /// The cursor of an open window has been removed, so the window does not match the log.
    CursorGone,
}

impl ShardUpkeep {
    pub async fn run(self, log: &ShardLog) -> Result<UpkeepEnd, Error> {
        // During a restore, cursors and groups may still be missing. A plan from such rows would delete needed events.
        let may_delete = log.epoch.begin_work().map(drop);
        let shard = log.shard.clone();
        let read = log.epoch.read(move |reader| {
            let progress = reader.shard(&shard)?;
            let line = figures::shard_line(reader, &shard, &progress)?;
            Ok((expired_before(reader, &shard, progress.head)?, line, progress))
        });
        let (expired_before, line, progress) = read.await?;
        log.context.figures.lock().insert((log.shard.clone(), log.epoch.epoch()), line);
        if !self.opened.iter().all(|group| progress.groups.contains_key(group)) {
            return Ok(UpkeepEnd::CursorGone);
        }
        may_delete?;
        let topic = &log.shard.topic;
        let registry = log.context.registry(topic).await?;
        // A restore may have begun meanwhile.
        drop(log.epoch.begin_work()?);
        let facts = RetentionFacts {
            topic: &topic.name,
            progress: &progress,
            registry: &registry,
            running: &self.running,
            expired_before,
            watched_for: self.watched_for,
            now: clock::wall(),
        };
        let plan = facts.plan();
        if !plan.ops.is_empty() {
            log.commit(plan.ops).await?;
        }
        for (group, count) in plan.lost {
            dropped::record(log.context.tasks.problems(), topic, DropCause::GroupRemoved(&group), count);
        }
        for GroupRecord { topic: name, group, .. } in plan.forgotten {
            tracing::warn!(
                %topic, %group,
                "a consumer group has not run for 7 days; its waiting and parked events are deleted"
            );
            log.context.change_registry(topic, TopicOp::Unregister { topic: name, group }).await?;
        }
        Ok(UpkeepEnd::Done)
    }
}

/// The first position that has not expired, as far as one round reads. Mostly that takes one event.
fn expired_before(reader: &PartitionReader, shard: &ShardKey, head: ShardHead) -> Result<u64, StoreError> {
    let (mut before, now) = (head.first, clock::wall());
    for limit in std::iter::once(1).chain([READ_AT_ONCE; EXPIRED_READS]) {
        let Some(later) = retention::expired_before(&reader.events(shard, before, limit)?, now) else { break };
        before = later;
    }
    Ok(before)
}
