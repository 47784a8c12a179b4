//! The queries and edits of operators. The operator's node sends the same request to the owner of
//! each partition, and merges the responses.
//!
//! Requests and responses are JSON. An owner reads its rows, not the windows, so all owners agree
//! with the log.

use std::sync::Arc;

use bytes::Bytes;
use callboard_actors::Error;
use callboard_actors::owner::{Error as OwnerError, OwnedEpoch};
use callboard_actors::protocol::ServiceRequest;
use callboard_admin::topics::{
    EventContent, EventLine, EventPage, SeekCounts, TopicChange, TopicLine, TopicList,
};
use callboard_machine::partition::topic::{EventRecord, ParkedRecord, StoredEvent, TopicOp};
use callboard_pubsub_core::shard::publish::SHARDS;
use callboard_raft::PartitionReader;
use callboard_storage::Error as StoreError;
use callboard_types::{HashRange, MAX_PARTITIONS, PartitionId, ShardKey, TopicKey, covers};
use callboard_util::human::rfc3339;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::context::BrokerContext;
use super::dead_letters;
use super::delayed::{self, DelayedAddress};
use super::seek::GroupSeek;
use super::shard_log::ShardLog;
use super::stats;

/// The name of the broker among the services of the owners.
pub(super) const SERVICE: &str = "pubsub";
/// The maximum number of topics that one partition lists.
const MAX_LISTED_TOPICS: usize = 4_096;
/// The maximum number of events in a page, and of rows in one read.
const MAX_PAGE: usize = 1_000;
/// One partition ends its part of a page after this many bytes of events.
const PAGE_BYTES: u64 = 8 << 20;
/// The content of an event is cut here, in bytes.
const MAX_CONTENT_BYTES: usize = 64 << 10;

/// Which topics are listed. `None` stands for all.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct TopicFilter {
    /// The namespace of their apps.
    pub namespace: Option<String>,
    /// The name of their component.
    pub pubsub: Option<String>,
    /// The stored name of the topic.
    pub topic: Option<String>,
    /// Only the topics that a subscription with this stored name [`covers`].
    pub pattern: Option<String>,
}

/// Names an event within its topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct EventAddress {
    shard: u32,
    position: u64,
}

/// A change that an operator makes to a topic.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum TopicEdit {
    /// Gives parked events to their group again, at the end of their shard.
    Redeliver {
        /// The name of the consumer group.
        group: String,
        /// The event, or `None` for all that are parked.
        event: Option<EventAddress>,
    },
    /// Gives the dead letters of this topic back to the groups that have given them up.
    SendBack {
        /// Only those of this consumer group.
        group: Option<String>,
        /// The event, or `None` for all dead letters in the topic.
        event: Option<EventAddress>,
    },
    /// Deletes parked events.
    Discard {
        /// The name of the consumer group.
        group: String,
        /// The event, or `None` for all that are parked.
        event: Option<EventAddress>,
    },
    /// Deletes all kept and delayed events. Parked ones stay.
    Purge,
    /// Forgets a group that has no subscriber, with its parked events.
    RemoveGroup {
        /// The name of the consumer group.
        group: String,
    },
}

/// An operator's request to the owner of a partition. A topic is its namespace, component and name.
#[derive(Serialize, Deserialize)]
enum TopicOwnerRequest {
    /// The response is a [`ListPart`].
    List(TopicFilter),
    /// The response is a [`PagePart`].
    DelayedPage {
        topic: [String; 3],
        after: Option<DelayedAddress>,
        limit: usize,
    },
    /// The response is an [`EventContent`] or `null`.
    DelayedEvent {
        topic: [String; 3],
        event: DelayedAddress,
    },
    /// The response is a [`PagePart`].
    Page {
        topic: [String; 3],
        parked_of: Option<String>,
        after: Option<EventAddress>,
        limit: usize,
    },
    /// The response is an [`EventContent`] or `null`.
    Event {
        topic: [String; 3],
        parked_of: Option<String>,
        event: EventAddress,
    },
    /// The response is a list of [`SeekCounts`]: one for each shard.
    Seek { topic: [String; 3], seek: GroupSeek },
    /// The response is the number of events.
    Change { topic: [String; 3], edit: TopicEdit },
}

/// One partition's part of the list of topics.
#[derive(Serialize, Deserialize)]
struct ListPart {
    /// One line for each shard, and one for each registered group.
    lines: Vec<TopicLine>,
    /// Whether the partition may have more.
    is_cut: bool,
}

/// One partition's part of a page.
#[derive(Serialize, Deserialize)]
struct PagePart<A = EventAddress> {
    events: Vec<(A, EventLine)>,
    /// Whether the partition may have more events after the last one.
    is_cut: bool,
}

impl EventAddress {
    /// Parses [`EventLine::event`]: the shard, `-`, and the position.
    pub fn parse(text: &str) -> Option<Self> {
        let (shard, position) = text.split_once('-')?;
        Some(Self {
            shard: shard.parse().ok()?,
            position: position.parse().ok()?,
        })
    }

    fn format(self) -> String {
        format!("{}-{}", self.shard, self.position)
    }
}

impl TopicFilter {
    pub(super) fn matches(&self, namespace: &str, pubsub: &str, topic: &str) -> bool {
        let parts = [
            (&self.namespace, namespace),
            (&self.pubsub, pubsub),
            (&self.topic, topic),
        ];
        parts.into_iter().all(|(expected, actual)| {
            expected
                .as_deref()
                .is_none_or(|expected| expected == actual)
        }) && self
            .pattern
            .as_deref()
            .is_none_or(|pattern| covers(pattern, topic))
    }
}

pub(super) async fn topics(
    context: &BrokerContext,
    filter: TopicFilter,
) -> Result<TopicList, Error> {
    let parts: Vec<ListPart> = query_all_owners(context, &TopicOwnerRequest::List(filter)).await?;
    let directory = context.directory.borrow().clone();
    let is_partial = parts.iter().any(|part| part.is_cut);
    Ok(TopicList {
        is_partial,
        ..stats::sum_by_topic(parts.into_iter().flat_map(|part| part.lines), &directory)
    })
}

pub(super) async fn events(
    context: &BrokerContext,
    topic: &TopicKey,
    parked_group: Option<&str>,
    after: Option<EventAddress>,
    limit: usize,
) -> Result<EventPage, Error> {
    let parked_group = parked_group.map(str::to_owned);
    let limit = limit.clamp(1, MAX_PAGE);
    let request = TopicOwnerRequest::Page {
        topic: topic_names(topic),
        parked_of: parked_group,
        after,
        limit,
    };

    let parts = query_all_owners(context, &request).await?;
    Ok(merge_into_page::<EventAddress>(parts, limit))
}

pub(super) async fn delayed_events(
    context: &BrokerContext,
    topic: &TopicKey,
    after: Option<DelayedAddress>,
    limit: usize,
) -> Result<EventPage, Error> {
    let limit = limit.clamp(1, MAX_PAGE);
    let request = TopicOwnerRequest::DelayedPage {
        topic: topic_names(topic),
        after,
        limit,
    };

    let parts = query_all_owners(context, &request).await?;
    Ok(merge_into_page::<DelayedAddress>(parts, limit))
}

pub(super) async fn delayed_event(
    context: &BrokerContext,
    topic: &TopicKey,
    event: DelayedAddress,
) -> Result<Option<EventContent>, Error> {
    let request = TopicOwnerRequest::DelayedEvent {
        topic: topic_names(topic),
        event,
    };
    Ok(query_owners(context, Some(event.shard), &request)
        .await?
        .pop()
        .flatten())
}

pub(super) async fn event(
    context: &BrokerContext,
    topic: &TopicKey,
    parked_group: Option<&str>,
    event: EventAddress,
) -> Result<Option<EventContent>, Error> {
    let request = TopicOwnerRequest::Event {
        topic: topic_names(topic),
        parked_of: parked_group.map(str::to_owned),
        event,
    };
    Ok(query_owners(context, Some(event.shard), &request)
        .await?
        .pop()
        .flatten())
}

pub(super) async fn change(
    context: &BrokerContext,
    topic: &TopicKey,
    edit: TopicEdit,
) -> Result<TopicChange, Error> {
    if let TopicEdit::RemoveGroup { group } = &edit {
        unregister(context, topic, group).await?;
    }

    let targets_events = !matches!(edit, TopicEdit::RemoveGroup { .. });
    let counts: Vec<u64> = query_all_owners(
        context,
        &TopicOwnerRequest::Change {
            topic: topic_names(topic),
            edit,
        },
    )
    .await?;
    let count = counts.into_iter().sum();

    // This comes last, because an app may also publish to a name that looks like a wildcard.
    if targets_events && count == 0 {
        refuse_wildcard(context, topic).await?;
    }
    Ok(TopicChange { done: count })
}

/// Refuses a wildcard. The events are in the topics that it covers, so an operator would mistake a
/// count of 0 for "there are none".
async fn refuse_wildcard(context: &BrokerContext, topic: &TopicKey) -> Result<(), Error> {
    match covered_topics(context, topic).await?.first() {
        Some([_, _, name]) => Err(Error::Invalid(format!(
            "{} is a wildcard: name one of its topics, such as {name}",
            topic.name
        ))),
        None => Ok(()),
    }
}

/// Moves a group in `topic`, and in each topic that it covers if it is a pattern.
pub(super) async fn seek(
    context: &BrokerContext,
    topic: &TopicKey,
    seek: GroupSeek,
) -> Result<SeekCounts, Error> {
    let mut counts: Vec<Vec<SeekCounts>> = Vec::new();
    for topic in covered_topics(context, topic)
        .await?
        .into_iter()
        .chain([topic_names(topic)])
    {
        let request = TopicOwnerRequest::Seek {
            topic,
            seek: seek.clone(),
        };
        counts.extend(query_all_owners::<Vec<SeekCounts>>(context, &request).await?);
    }

    let mut sum = SeekCounts::default();
    for shard_counts in counts.into_iter().flatten() {
        sum.replayed += shard_counts.replayed;
        sum.skipped += shard_counts.skipped;
        sum.withheld += shard_counts.withheld;
    }
    Ok(sum)
}

/// Returns the names of the other topics that `pattern` covers.
async fn covered_topics(
    context: &BrokerContext,
    pattern: &TopicKey,
) -> Result<Vec<[String; 3]>, Error> {
    let [namespace, pubsub, name] = topic_names(pattern);
    let filter = TopicFilter {
        namespace: Some(namespace),
        pubsub: Some(pubsub),
        topic: None,
        pattern: Some(name),
    };
    let list = topics(context, filter).await?;

    let others = list
        .topics
        .into_iter()
        .filter(|line| *line.topic != *pattern.name);
    let covered: Vec<[String; 3]> = others
        .map(|line| [line.namespace, line.pubsub, line.topic])
        .collect();

    if list.is_partial && !covered.is_empty() {
        return Err(Error::Invalid(
            "the wildcard covers too many topics: name each topic".to_owned(),
        ));
    }
    Ok(covered)
}

/// Removes a group from the registry. Refuses if it would immediately get its cursors back.
async fn unregister(context: &BrokerContext, topic: &TopicKey, group: &str) -> Result<(), Error> {
    let directory = context.directory.borrow().clone();
    if directory.groups_for(topic).contains_key(group) {
        return Err(Error::Invalid(format!(
            "group {group} has a subscriber: stop it first"
        )));
    }

    for record in context.registry(topic).await? {
        if record.group == group && *record.topic != *topic.name && record.covers(&topic.name) {
            return Err(Error::Invalid(format!(
                "group {group} subscribes to {}: remove it there first",
                record.topic
            )));
        }
    }

    context
        .change_registry(
            topic,
            TopicOp::Unregister {
                topic: topic.name.to_string(),
                group: group.to_owned(),
            },
        )
        .await
}

/// Merges parts in the order of their addresses. The page ends where the first part was cut: later
/// events of other parts would leave a gap.
fn merge_parts<A: Ord + Copy>(parts: Vec<PagePart<A>>, limit: usize) -> PagePart<A> {
    let cuts = parts
        .iter()
        .filter(|part| part.is_cut)
        .filter_map(|part| part.events.last());
    let cut = cuts.map(|(address, _)| *address).min();

    let mut events: Vec<_> = parts.into_iter().flat_map(|part| part.events).collect();
    events.retain(|(address, _)| cut.is_none_or(|cut| *address <= cut));
    events.sort_by_key(|(address, _)| *address);

    let has_more = cut.is_some() || events.len() > limit;
    events.truncate(limit);
    PagePart {
        events,
        is_cut: has_more,
    }
}

fn merge_into_page<A: Ord + Copy>(parts: Vec<PagePart<A>>, limit: usize) -> EventPage {
    let PagePart { events, is_cut } = merge_parts(parts, limit);
    let next = events
        .last()
        .filter(|_| is_cut)
        .map(|(_, line)| line.event.clone());
    EventPage {
        events: events.into_iter().map(|(_, line)| line).collect(),
        next,
    }
}

async fn query_all_owners<A: DeserializeOwned>(
    context: &BrokerContext,
    request: &TopicOwnerRequest,
) -> Result<Vec<A>, Error> {
    query_owners(context, None, request).await
}

/// Sends the request to the owner of `shard`, or to all owners if that is `None`.
async fn query_owners<A: DeserializeOwned>(
    context: &BrokerContext,
    shard: Option<u32>,
    request: &TopicOwnerRequest,
) -> Result<Vec<A>, Error> {
    // A repeated purge would delete later events, too.
    let is_idempotent = !matches!(
        request,
        TopicOwnerRequest::Change { .. } | TopicOwnerRequest::Seek { .. }
    );
    let body = to_json(request);
    let for_range = |range| ServiceRequest {
        service: SERVICE.into(),
        range,
        body: body.clone(),
        is_idempotent,
    };

    let responses = context
        .actors
        .call_services(
            |range| shard.is_none_or(|shard| range.has_shard(shard)),
            for_range,
        )
        .await?;

    let unreadable = |_| OwnerError::Unknown("the owner's answer cannot be read".into()).into();
    responses
        .iter()
        .map(|response| serde_json::from_slice(response).map_err(unreadable))
        .collect()
}

fn to_json(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).unwrap_or_default().into()
}

fn topic_names(topic: &TopicKey) -> [String; 3] {
    [&topic.namespace, &topic.pubsub, &topic.name].map(|text| text.to_string())
}

/// Handles an operator's request at the owner of a partition.
pub(super) async fn handle_request(
    context: Arc<BrokerContext>,
    epoch: OwnedEpoch,
    body: Bytes,
) -> Result<Bytes, OwnerError> {
    let request: TopicOwnerRequest = serde_json::from_slice(&body)
        .map_err(|_| OwnerError::Unknown("the owner does not know the request".into()))?;

    let range = epoch.range();
    let open_log = |shard: ShardKey| ShardLog {
        shard,
        epoch: epoch.clone(),
        context: context.clone(),
    };

    match request {
        TopicOwnerRequest::List(filter) => {
            let part = epoch
                .read(move |reader| list(reader, range, &filter))
                .await?;
            Ok(to_json(&part))
        }
        TopicOwnerRequest::DelayedPage {
            topic,
            after,
            limit,
        } => {
            let shards = shards_in_range(topic, range);
            let limit = limit.clamp(1, MAX_PAGE);
            let part = epoch
                .read(move |reader| delayed_page(reader, &shards, after, limit))
                .await?;
            Ok(to_json(&part))
        }
        TopicOwnerRequest::DelayedEvent {
            topic: [namespace, pubsub, name],
            event,
        } => {
            let shard = TopicKey::new(namespace, pubsub, name).shard(event.shard);
            let found = epoch
                .read(move |reader| delayed::find(reader, &shard, event))
                .await?;
            Ok(to_json(
                &found.map(|(record, line)| event_content(record, line)),
            ))
        }
        TopicOwnerRequest::Page {
            topic,
            parked_of: parked_group,
            after,
            limit,
        } => {
            let shards = shards_in_range(topic, range);
            let limit = limit.clamp(1, MAX_PAGE);
            let part = epoch
                .read(move |reader| page(reader, &shards, parked_group.as_deref(), after, limit))
                .await?;
            Ok(to_json(&part))
        }
        TopicOwnerRequest::Event {
            topic: [namespace, pubsub, name],
            parked_of: parked_group,
            event,
        } => {
            let shard = TopicKey::new(namespace, pubsub, name).shard(event.shard);
            let found = epoch
                .read(move |reader| {
                    read_event_lines(reader, &shard, parked_group.as_deref(), event.position, 1)
                })
                .await?;
            let found = found
                .into_iter()
                .find(|(stored, _)| stored.position == event.position);
            Ok(to_json(
                &found.map(|(stored, line)| event_content(stored.event, line)),
            ))
        }
        TopicOwnerRequest::Seek { topic, seek } => {
            let mut counts = Vec::new();
            for shard in shards_in_range(topic, range) {
                counts.push(seek.run(&open_log(shard)).await?);
            }
            Ok(to_json(&counts))
        }
        TopicOwnerRequest::Change { topic, edit } => {
            let mut count = 0_u64;
            for shard in shards_in_range(topic, range) {
                let log = open_log(shard);
                // Delayed events go first. Otherwise one could be released between the two steps,
                // and stay.
                if matches!(edit, TopicEdit::Purge) {
                    count += delayed::purge(&log).await?;
                }
                count += change_shard(&log, &edit).await?;
            }
            Ok(to_json(&count))
        }
    }
}

/// Returns all shards of the topic that may exist in `range`.
///
/// A shard has the number of a key's hash, or that of the actor or bucket that has published
/// beside its state.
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
        let groups = reader.all_groups()?.into_iter();
        let groups = groups.filter(|(component, record)| {
            filter.matches(&component.namespace, &component.pubsub, &record.topic)
        });
        found.extend(
            groups
                .take(max_lines)
                .map(|(component, record)| stats::registered_line(&component, record)),
        );
    }

    Ok(ListPart {
        is_cut: found.len() >= max_lines,
        lines: found,
    })
}

/// Reads one partition's part of a page of stored or parked events.
fn page(
    reader: &PartitionReader,
    shards: &[ShardKey],
    parked_group: Option<&str>,
    after: Option<EventAddress>,
    limit: usize,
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
            let found =
                read_event_lines(reader, shard, parked_group, from, limit - part.events.len())?;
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
/// An event that is parked again gets a position from `next` on, so the loop terminates.
async fn redeliver(
    log: &ShardLog,
    group: &str,
    event: Option<EventAddress>,
    next: u64,
) -> Result<u64, OwnerError> {
    let mut count = 0;
    let mut from = 0;
    loop {
        let mut positions = parked_positions(log, group, event, from).await?;
        positions.retain(|position| (from..next).contains(position));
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

#[cfg(test)]
mod tests {
    use super::*;

    fn part(events: &[&str], is_cut: bool) -> PagePart {
        let line = |text: &str| EventLine {
            event: text.to_owned(),
            ..EventLine::default()
        };
        let events = events
            .iter()
            .map(|text| (EventAddress::parse(text).unwrap(), line(text)))
            .collect();
        PagePart { events, is_cut }
    }

    fn shown(parts: Vec<PagePart>, limit: usize) -> String {
        let page = merge_into_page(parts, limit);
        let events: Vec<_> = page.events.into_iter().map(|line| line.event).collect();
        format!("{} > {}", events.join(" "), page.next.unwrap_or_default())
    }

    #[test]
    fn topics_outside_a_pattern_take_no_room_in_its_list() {
        let filter = TopicFilter {
            pattern: Some("orders.*".to_owned()),
            ..TopicFilter::default()
        };
        assert_eq!(
            ["audit", "orders.new"].map(|topic| filter.matches("default", "pubsub", topic)),
            [false, true]
        );
    }

    #[test]
    fn a_page_is_in_order_and_leaves_no_gap_behind_a_part_that_was_cut() {
        let parts =
            |is_cut: bool| vec![part(&["1-9", "1-10"], is_cut), part(&["0-5", "2-0"], false)];
        assert_eq!(shown(parts(false), 4), "0-5 1-9 1-10 2-0 > ");
        assert_eq!(shown(parts(false), 2), "0-5 1-9 > 1-9");
        assert_eq!(shown(parts(true), 4), "0-5 1-9 1-10 > 1-10");
        assert_eq!(["3", "-1", "3-", "a-1"].map(EventAddress::parse), [None; 4]);
    }
}
