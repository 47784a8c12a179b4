//! Serves an operator's queries and edits of topics at the owner of a partition, for the shards in
//! that partition. A *parked* event is one that a consumer group has given up on.

use std::ops::ControlFlow;
use std::sync::{Arc, Weak};

use callboard_actors::owner::{EpochCalls, Error as OwnerError, OwnedEpoch};
use callboard_admin::topics::{EventContent, EventLine, SeekCounts};
use callboard_machine::partition::topic::{EventRecord, ParkedRecord, StoredEvent, TopicOp};
use callboard_pubsub_core::shard::publish::SHARDS;
use callboard_raft::PartitionReader;
use callboard_storage::Error as StoreError;
use callboard_types::{HashRange, MAX_PARTITIONS, PartitionId, ShardKey, TopicKey};
use callboard_util::human::rfc3339;

use super::protocol::{
    DelayedEventCall, DelayedPageCall, EventAddress, EventContentCall, EventPageCall,
    GroupSeekCall, ListPart, MAX_PAGE, PagePart, TopicEdit, TopicEditCall, TopicFilter,
    TopicListCall, merge_parts,
};
use crate::broker::context::BrokerContext;
use crate::broker::dead_letters;
use crate::broker::delayed::{self, DelayedAddress};
use crate::broker::group_scan::visit_groups;
use crate::broker::shard_log::ShardLog;
use crate::broker::stats;

/// The maximum number of topics that one partition lists.
const MAX_LISTED_TOPICS: usize = 4_096;

/// One partition ends its part of a page after this many bytes of events.
const PAGE_BYTES: u64 = 8 << 20;
/// The content of an event is cut here, in bytes.
const MAX_CONTENT_BYTES: usize = 64 << 10;

/// Registers the handlers for an operator's requests to the owner of a partition.
pub(in crate::broker) fn serve(
    calls: &mut EpochCalls,
    context: &Weak<BrokerContext>,
    epoch: &OwnedEpoch,
) {
    calls.serve(epoch, handle_list);
    calls.serve(epoch, handle_delayed_page);
    calls.serve(epoch, handle_delayed_event);
    calls.serve(epoch, handle_page);
    calls.serve(epoch, handle_event);
    calls.serve(&(context.clone(), epoch.clone()), handle_seek);
    calls.serve(&(context.clone(), epoch.clone()), handle_change);
}

async fn handle_list(
    epoch: OwnedEpoch,
    TopicListCall(filter): TopicListCall,
) -> Result<ListPart, OwnerError> {
    let range = epoch.range();
    epoch.read(move |reader| list(reader, range, &filter)).await
}

async fn handle_delayed_page(
    epoch: OwnedEpoch,
    DelayedPageCall {
        topic,
        after,
        limit,
    }: DelayedPageCall,
) -> Result<PagePart<DelayedAddress>, OwnerError> {
    let shards = shards_in_range(topic, epoch.range());
    let limit = limit.clamp(1, MAX_PAGE);
    epoch
        .read(move |reader| delayed_page(reader, &shards, after, limit))
        .await
}

async fn handle_delayed_event(
    epoch: OwnedEpoch,
    DelayedEventCall {
        topic: [namespace, pubsub, name],
        event,
    }: DelayedEventCall,
) -> Result<Option<EventContent>, OwnerError> {
    let shard = TopicKey::new(namespace, pubsub, name).shard(event.shard);
    let found = epoch
        .read(move |reader| delayed::find(reader, &shard, event))
        .await?;
    Ok(found.map(|(record, line)| event_content(record, line)))
}

async fn handle_page(
    epoch: OwnedEpoch,
    EventPageCall {
        topic,
        parked_of,
        retrying_of,
        after,
        limit,
    }: EventPageCall,
) -> Result<PagePart, OwnerError> {
    let shards = shards_in_range(topic, epoch.range());
    let limit = limit.clamp(1, MAX_PAGE);
    epoch
        .read(move |reader| {
            page(
                &shards,
                after,
                limit,
                |shard, from, limit| match &retrying_of {
                    Some(group) => read_retried(reader, shard, group, from, limit),
                    None => read_event_lines(reader, shard, parked_of.as_deref(), from, limit),
                },
            )
        })
        .await
}

async fn handle_event(
    epoch: OwnedEpoch,
    EventContentCall {
        topic: [namespace, pubsub, name],
        parked_of: parked_group,
        event,
    }: EventContentCall,
) -> Result<Option<EventContent>, OwnerError> {
    let shard = TopicKey::new(namespace, pubsub, name).shard(event.shard);
    let found = epoch
        .read(move |reader| {
            read_event_lines(reader, &shard, parked_group.as_deref(), event.position, 1)
        })
        .await?;
    let found = found
        .into_iter()
        .find(|(stored, _)| stored.position == event.position);
    Ok(found.map(|(stored, line)| event_content(stored.event, line)))
}

async fn handle_seek(
    (context, epoch): (Weak<BrokerContext>, OwnedEpoch),
    GroupSeekCall { topic, seek }: GroupSeekCall,
) -> Result<Vec<SeekCounts>, OwnerError> {
    let mut counts = Vec::new();
    for log in open_logs(&context, &epoch, topic)? {
        counts.push(seek.run(&log).await?);
    }
    Ok(counts)
}

async fn handle_change(
    (context, epoch): (Weak<BrokerContext>, OwnedEpoch),
    TopicEditCall { topic, edit }: TopicEditCall,
) -> Result<u64, OwnerError> {
    let mut count = 0_u64;
    for log in open_logs(&context, &epoch, topic)? {
        // Delayed events go first. Otherwise one could be released between the two steps,
        // and stay.
        if matches!(edit, TopicEdit::Purge) {
            count += delayed::purge(&log).await?;
        }
        count += change_shard(&log, &edit).await?;
    }
    Ok(count)
}

/// Returns the logs of all shards of the topic that may exist in the partition.
fn open_logs(
    context: &Weak<BrokerContext>,
    epoch: &OwnedEpoch,
    topic: [String; 3],
) -> Result<Vec<ShardLog>, OwnerError> {
    let context = context
        .upgrade()
        .ok_or(OwnerError::NotServing(epoch.partition()))?;
    let open = |shard| ShardLog {
        shard,
        epoch: epoch.clone(),
        context: Arc::clone(&context),
    };
    let shards = shards_in_range(topic, epoch.range());
    Ok(shards.into_iter().map(open).collect())
}

/// Returns all shards of the topic that may exist in `range`.
///
/// There may be more than `SHARDS`: events that commit with the state of an actor or bucket go to a
/// shard that is numbered by the hash of that actor or bucket.
fn shards_in_range([namespace, pubsub, name]: [String; 3], range: HashRange) -> Vec<ShardKey> {
    let topic = TopicKey::new(namespace, pubsub, name);
    (0..MAX_PARTITIONS)
        .filter(|number| range.has_shard(*number))
        .map(|number| topic.shard(number))
        .collect()
}

/// Lists the matching shards of one partition, and the registered groups if it holds the registry.
fn list(
    reader: &PartitionReader,
    range: HashRange,
    filter: &TopicFilter,
) -> Result<ListPart, StoreError> {
    let max_lines = MAX_LISTED_TOPICS * SHARDS.div_ceil(range.modulus) as usize;
    let mut found = Vec::new();
    let mut after: Option<ShardKey> = None;
    while found.len() < max_lines {
        let shards = reader.shards(after.as_ref(), MAX_PAGE)?;
        let Some((last, _)) = shards.last() else {
            break;
        };
        after = Some(last.clone());
        for (shard, _) in shards {
            if found.len() < max_lines
                && filter.matches(
                    &shard.topic.namespace,
                    &shard.topic.pubsub,
                    &shard.topic.name,
                )
            {
                found.push(stats::shard_line(reader, &shard, &reader.shard(&shard)?)?);
            }
        }
    }

    if range.partition == PartitionId(0) {
        let max_found = found.len() + max_lines;
        visit_groups(reader, filter.namespace.as_deref(), |topic, record| {
            if filter.matches(&topic.namespace, &topic.pubsub, &topic.name) {
                found.push(stats::registered_line(&topic, record));
            }
            if found.len() < max_found {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        })?;
    }

    Ok(ListPart {
        is_cut: found.len() >= max_lines,
        lines: found,
    })
}

/// Reads one partition's part of a page. `read` returns the first events of a shard from a position
/// on, up to a limit.
fn page(
    shards: &[ShardKey],
    after: Option<EventAddress>,
    limit: usize,
    read: impl Fn(&ShardKey, u64, usize) -> Result<Vec<(StoredEvent, EventLine)>, StoreError>,
) -> Result<PagePart, StoreError> {
    let mut part = PagePart {
        events: Vec::new(),
        is_cut: false,
    };
    let mut bytes = 0;

    for shard in shards
        .iter()
        .filter(|shard| after.is_none_or(|after| after.shard <= shard.number))
    {
        let mut last = after
            .filter(|after| after.shard == shard.number)
            .map(|after| after.position);
        loop {
            part.is_cut = part.events.len() >= limit || bytes >= PAGE_BYTES;
            if part.is_cut {
                return Ok(part);
            }

            let from = last.map_or(0, |last| last.saturating_add(1));
            let found = read(shard, from, limit - part.events.len())?;
            if found.is_empty() {
                break;
            }
            for (stored, line) in found {
                last = Some(stored.position);
                bytes += stored.event.size() as u64;
                part.events.push((
                    EventAddress {
                        shard: shard.number,
                        position: stored.position,
                    },
                    line,
                ));
            }
        }
    }
    Ok(part)
}

fn delayed_page(
    reader: &PartitionReader,
    shards: &[ShardKey],
    after: Option<DelayedAddress>,
    limit: usize,
) -> Result<PagePart<DelayedAddress>, StoreError> {
    let mut parts = Vec::new();
    for shard in shards {
        let events = delayed::list(reader, shard, after, limit)?;
        let Some(&(last, _)) = events.last() else {
            continue;
        };
        let is_cut = !delayed::list(reader, shard, Some(last), 1)?.is_empty();
        parts.push(PagePart { events, is_cut });
    }
    Ok(merge_parts(parts, limit))
}

/// Reads the first events from a position on that the group will try again.
fn read_retried(
    reader: &PartitionReader,
    shard: &ShardKey,
    group: &str,
    from: u64,
    limit: usize,
) -> Result<Vec<(StoredEvent, EventLine)>, StoreError> {
    let progress = reader.shard(shard)?;
    let Some(group) = progress.groups.get(group) else {
        return Ok(Vec::new());
    };

    let (mut found, mut bytes) = (Vec::new(), 0);
    for (&position, failed) in group.attempts.range(from..) {
        if found.len() >= limit || bytes >= PAGE_BYTES {
            break;
        }
        let first = read_event_lines(reader, shard, None, position, 1)?.pop();
        if let Some((stored, mut line)) = first.filter(|(stored, _)| stored.position == position) {
            line.attempts = failed.attempts;
            line.retry_at = Some(rfc3339(failed.next_at.max(stored.published_at)));
            bytes += stored.event.size() as u64;
            found.push((stored, line));
        }
    }
    Ok(found)
}

/// Reads the first stored or parked events from a position on.
fn read_event_lines(
    reader: &PartitionReader,
    shard: &ShardKey,
    parked_group: Option<&str>,
    from: u64,
    limit: usize,
) -> Result<Vec<(StoredEvent, EventLine)>, StoreError> {
    let describe_stored = |stored: StoredEvent| {
        let line = EventLine {
            event: EventAddress {
                shard: shard.number,
                position: stored.position,
            }
            .format(),
            published_at: rfc3339(stored.published_at),
            key: stored.event.key.clone(),
            size: stored.event.data.len() as u64,
            expires_at: stored.event.expires_at.map(rfc3339),
            ..dead_letters::origin_line(stored.origin.as_deref())
        };
        (stored, line)
    };

    let describe_parked = |record: ParkedRecord| {
        let ParkedRecord {
            stored,
            attempts,
            parked_at,
            reason,
        } = record;
        let (stored, line) = describe_stored(stored);
        (
            stored,
            EventLine {
                parked_at: Some(rfc3339(parked_at)),
                attempts,
                reason,
                ..line
            },
        )
    };

    Ok(match parked_group {
        Some(group) => reader
            .parked(shard, group, from, limit)?
            .into_iter()
            .map(describe_parked)
            .collect(),
        None => reader
            .events(shard, from, limit)?
            .into_iter()
            .map(describe_stored)
            .collect(),
    })
}

fn event_content(event: EventRecord, line: EventLine) -> EventContent {
    let data = &event.data;
    let content = String::from_utf8_lossy(&data[..data.len().min(MAX_CONTENT_BYTES)]).into_owned();
    let is_partial = content.as_bytes() != &data[..];
    EventContent {
        line,
        metadata: event.metadata.into_iter().collect(),
        content,
        is_partial,
    }
}

/// Applies an edit to one shard. Returns how many events were deleted, or wait for a delivery
/// again.
async fn change_shard(log: &ShardLog, edit: &TopicEdit) -> Result<u64, OwnerError> {
    let progress = log.progress().await?;
    let head = progress.head;
    let parked = |group: &String| progress.groups.get(group).map(|group| group.parked);

    // A count of `None` means that there is nothing to commit.
    let (op, count) = match edit {
        TopicEdit::Purge => (
            TopicOp::Purge { before: head.next },
            (head.events() > 0).then(|| head.events()),
        ),
        TopicEdit::RemoveGroup { group } => (
            TopicOp::Leave {
                group: group.clone(),
            },
            parked(group),
        ),
        TopicEdit::Discard { group, event: None } => (
            TopicOp::Discard {
                group: group.clone(),
                position: None,
            },
            parked(group).filter(|parked| *parked > 0),
        ),
        TopicEdit::Discard {
            group,
            event: Some(event),
        } => {
            let is_parked = !parked_positions(log, group, Some(*event), 0)
                .await?
                .is_empty();
            (
                TopicOp::Discard {
                    group: group.clone(),
                    position: Some(event.position),
                },
                is_parked.then_some(1),
            )
        }
        TopicEdit::Redeliver { group, event } => {
            return redeliver(log, group, *event, head.next).await;
        }
        TopicEdit::SendBack { group, event } => {
            let positions = match event {
                None => head.first..head.next,
                Some(event) if event.shard == log.shard.number => {
                    event.position..event.position.saturating_add(1)
                }
                Some(_) => return Ok(0),
            };
            return dead_letters::send_back(log, positions, group.as_deref()).await;
        }
    };

    let Some(count) = count else { return Ok(0) };
    log.commit(vec![op]).await?;
    Ok(count)
}

/// Gives parked events back to their group, and returns how many.
///
/// An event that is parked again gets a position from `shard_end` on, so the loop terminates.
async fn redeliver(
    log: &ShardLog,
    group: &str,
    event: Option<EventAddress>,
    shard_end: u64,
) -> Result<u64, OwnerError> {
    let mut count = 0;
    let mut from = 0;
    loop {
        let mut positions = parked_positions(log, group, event, from).await?;
        positions.retain(|position| (from..shard_end).contains(position));
        let Some(last) = positions.last() else {
            return Ok(count);
        };
        count += positions.len() as u64;
        from = last + 1;

        let redeliver_op = |position: u64| TopicOp::Redeliver {
            group: group.to_owned(),
            position,
        };
        let ops: Vec<TopicOp> = positions.into_iter().map(redeliver_op).collect();
        log.commit(ops).await?;
    }
}

/// Returns the positions of the first parked events from `from` on, or just that of `only` if it is
/// parked in this shard.
async fn parked_positions(
    log: &ShardLog,
    group: &str,
    only: Option<EventAddress>,
    from: u64,
) -> Result<Vec<u64>, OwnerError> {
    let shard = log.shard.clone();
    let group = group.to_owned();
    let number = log.shard.number;
    let (from, limit) = only.map_or((from, MAX_PAGE), |only| (only.position, 1));
    let parked = log
        .epoch
        .read(move |reader| reader.parked(&shard, &group, from, limit))
        .await?;

    let positions = parked.into_iter().map(|parked| parked.stored.position);
    let is_selected =
        |position: &u64| only.is_none_or(|only| (only.shard, only.position) == (number, *position));
    Ok(positions.filter(is_selected).collect())
}
