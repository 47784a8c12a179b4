//! One round of the periodic upkeep of a topic's shard: refreshes its statistics, and retains or
//! deletes the events that no consumer group needs any more. `retention` in the core crate makes
//! the plan.

use std::collections::BTreeSet;
use std::time::Duration;

use callboard_actors::Error;
use callboard_base::clock;
use callboard_machine::partition::topic::{GroupRecord, ShardHead, ShardProgress, TopicOp};
use callboard_pubsub_core::shard::retention::{self, RetentionFacts, RetentionPlan};
use callboard_pubsub_core::shard::window::MAX_READ_EVENTS;
use callboard_raft::PartitionReader;
use callboard_storage::Error as StoreError;
use callboard_types::{ShardKey, Timestamp};

use super::shard_log::ShardLog;
use super::stats;
use crate::dropped::{self, DropCause};

/// The maximum number of reads of expired events in one round. Their purge changes the shard, so
/// the next round follows soon.
const MAX_EXPIRED_READS: usize = 64;
/// A round follows a change after this time.
pub(super) const UPKEEP_DELAY: Duration = Duration::from_secs(1);
/// Without a change, rounds run this often. An empty shard loses its task instead.
pub(super) const UPKEEP_INTERVAL: Duration = Duration::from_secs(60);
/// The interval if all events are retained, and no trim is due earlier.
const ALL_RETAINED_INTERVAL: Duration = Duration::from_secs(3_600);
/// The interval while an ephemeral group has no subscriber, because it may end.
const ENDING_GROUP_INTERVAL: Duration = Duration::from_secs(2);

/// One round of upkeep, with the state of the shard's task at its start.
pub(super) struct ShardUpkeep {
    /// The groups that have a window: the shard's task is delivering to them.
    pub opened: BTreeSet<String>,
    /// The groups that have a window or a subscriber.
    pub running: BTreeSet<String>,
    /// The time since the shard's task began, or a group last lost its subscribers.
    pub watched_for: Duration,
}

/// The schedule of a shard's upkeep if the shard does not change.
#[derive(Clone, Copy)]
pub(super) struct NextUpkeep {
    pub after: Duration,
    /// Whether the shard has an ephemeral group. It then keeps its task even if it is empty, to
    /// remove that cursor.
    pub has_ephemeral_group: bool,
}

/// How a round has ended.
pub(super) enum UpkeepEnd {
    Done(NextUpkeep),
    /// The cursor of an open window has been removed, so the window does not match the log.
    CursorGone,
}

impl ShardUpkeep {
    /// Refreshes the shard's statistics, then plans and commits its retention.
    pub async fn run(self, log: &ShardLog) -> Result<UpkeepEnd, Error> {
        // During a restore, cursors and groups may still be missing. A plan from such rows would
        // delete needed events, so check before the read. The statistics are refreshed either way.
        let may_delete = log.epoch.begin_work().map(drop);

        let shard = log.shard.clone();
        let read = log.epoch.read(move |reader| {
            let progress = reader.shard(&shard)?;
            let line = stats::shard_line(reader, &shard, &progress)?;
            Ok((
                expired_before(reader, &shard, progress.head)?,
                line,
                progress,
            ))
        });
        let (expired_before, line, progress) = read.await?;
        log.context.shard_stats.lock().insert(
            (log.shard.clone(), log.epoch.epoch()),
            stats::ShardStats::new(line, &progress),
        );

        if !self
            .opened
            .iter()
            .all(|group| progress.groups.contains_key(group))
        {
            return Ok(UpkeepEnd::CursorGone);
        }
        may_delete?;

        let topic = &log.shard.topic;
        let component = log.context.component_registry(topic).await?;
        let registry = component.for_topic(&topic.name);
        let head = progress.head;
        let retention_time = retention::retention_time(&registry, &topic.name, head);
        let shard = log.shard.clone();
        let (aged_before, trim_due) = log
            .epoch
            .read(move |reader| find_aged(reader, &shard, head, retention_time))
            .await?;

        let facts = RetentionFacts {
            topic: &topic.name,
            progress: &progress,
            registry: &registry,
            component_groups: component.records.len(),
            running: &self.running,
            expired_before,
            aged_before,
            watched_for: self.watched_for,
            is_over_budget: log.epoch.are_topics_over_budget(),
            now: clock::wall(),
        };
        let plan = facts.plan();
        apply_plan(log, plan, &registry, head).await?;

        Ok(UpkeepEnd::Done(self.next_round(&progress, trim_due)))
    }

    fn next_round(&self, progress: &ShardProgress, trim_due: Timestamp) -> NextUpkeep {
        let head = progress.head;
        let mut next = NextUpkeep {
            after: UPKEEP_INTERVAL,
            has_ephemeral_group: false,
        };

        if head.retained.events > 0 {
            let max_delay = if head.backlog_bytes() == 0 {
                ALL_RETAINED_INTERVAL
            } else {
                UPKEEP_INTERVAL
            };
            next.after = trim_due
                .saturating_since(clock::wall())
                .clamp(UPKEEP_DELAY, max_delay);
        }

        for (group, _) in progress
            .groups
            .iter()
            .filter(|(_, cursor)| cursor.terms.is_ephemeral)
        {
            next.has_ephemeral_group = true;
            if !self.running.contains(group) {
                next.after = next.after.min(ENDING_GROUP_INTERVAL);
            }
        }
        next
    }
}

/// Commits a retention plan, reports the events that it loses, and unregisters forgotten groups.
async fn apply_plan(
    log: &ShardLog,
    plan: RetentionPlan,
    registry: &[GroupRecord],
    head: ShardHead,
) -> Result<(), Error> {
    let mut ops = Vec::new();
    for group in plan.joining {
        ops.push(log.join_op(registry, group, head).await?);
    }
    ops.extend(plan.ops);

    // Check again, because a restore may have begun meanwhile.
    drop(log.epoch.begin_work()?);
    if !ops.is_empty() {
        log.commit(ops).await?;
    }

    let topic = &log.shard.topic;
    for (group, count) in plan.lost {
        dropped::record(
            log.context.tasks.problems(),
            topic,
            DropCause::GroupRemoved(&group),
            count,
        );
    }

    for GroupRecord {
        topic: name, group, ..
    } in plan.forgotten
    {
        tracing::warn!(
            %topic, %group,
            "a consumer group has not run for 7 days, and its space is needed; its waiting and \
             parked events are deleted"
        );
        log.context
            .change_registry(topic, TopicOp::Unregister { topic: name, group })
            .await?;
    }
    Ok(())
}

/// Returns the position before which events are older than the retention `time`, and when the
/// oldest event needs its trim. Until then this reads only that event.
fn find_aged(
    reader: &PartitionReader,
    shard: &ShardKey,
    head: ShardHead,
    time: Duration,
) -> Result<(u64, Timestamp), StoreError> {
    let now = clock::wall();
    if time.is_zero() {
        return Ok((head.next, now));
    }

    let oldest = reader.events(shard, head.first, 1)?.pop();
    let due = oldest.map_or(Timestamp::MAX, |oldest| retention::trim_due(&oldest, time));
    if now < due {
        return Ok((head.first, due));
    }

    let kept_from = now
        .as_micros()
        .saturating_sub(i64::try_from(time.as_micros()).unwrap_or(i64::MAX));
    Ok((
        reader.position_at(shard, head, Timestamp::from_micros(kept_from))?,
        due,
    ))
}

/// Returns the first position that has not expired, as far as one round reads. Usually this reads a
/// single event.
fn expired_before(
    reader: &PartitionReader,
    shard: &ShardKey,
    head: ShardHead,
) -> Result<u64, StoreError> {
    let mut before = head.first;
    let now = clock::wall();

    for limit in std::iter::once(1).chain([MAX_READ_EVENTS; MAX_EXPIRED_READS]) {
        let Some(later) = retention::expired_before(&reader.events(shard, before, limit)?, now)
        else {
            break;
        };
        before = later;
    }
    Ok(before)
}
