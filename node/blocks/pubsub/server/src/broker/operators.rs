//! The queries and edits of topics by operators. The operator's node sends the same request to the
//! owner of each partition, and merges the responses.
//!
//! Requests and responses are JSON. An owner reads its stored rows, not its delivery state in
//! memory, so the responses agree with the log. `protocol` has the messages, and `owner` their
//! handlers.

mod owner;
mod protocol;

use callboard_actors::Error;
use callboard_admin::topics::{EventContent, EventPage, SeekCounts, TopicChange, TopicList};
use callboard_machine::partition::topic::TopicOp;
use callboard_types::TopicKey;

use super::context::BrokerContext;
use super::delayed::DelayedAddress;
use super::seek::GroupSeek;
use super::stats;
pub(super) use owner::serve;
use protocol::{
    DelayedEventCall, DelayedPageCall, EventContentCall, EventPageCall, GroupSeekCall, ListPart,
    MAX_PAGE, TopicEditCall, TopicListCall, merge_into_page,
};
pub use protocol::{EventAddress, EventSelection, TopicEdit, TopicFilter};

// The values of the last argument of `call_services`.
const IDEMPOTENT: bool = true;
const NOT_IDEMPOTENT: bool = false;

pub(super) async fn topics(
    context: &BrokerContext,
    filter: TopicFilter,
) -> Result<TopicList, Error> {
    let parts: Vec<ListPart> = context
        .actors
        .call_services(|_| true, TopicListCall(filter), IDEMPOTENT)
        .await?;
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
    selection: EventSelection<'_>,
    after: Option<EventAddress>,
    limit: usize,
) -> Result<EventPage, Error> {
    let (parked_of, retrying_of) = match selection {
        EventSelection::Kept => (None, None),
        EventSelection::Parked(group) => (Some(group.to_owned()), None),
        EventSelection::Retrying(group) => (None, Some(group.to_owned())),
    };
    let limit = limit.clamp(1, MAX_PAGE);
    let request = EventPageCall {
        topic: topic_names(topic),
        parked_of,
        retrying_of,
        after,
        limit,
    };

    let parts = context
        .actors
        .call_services(|_| true, request, IDEMPOTENT)
        .await?;
    let mut page = merge_into_page::<EventAddress>(parts, limit);
    // During an upgrade, an owner may not know this selection, and list all its events.
    if let EventSelection::Retrying(_) = selection {
        page.events.retain(|line| line.retry_at.is_some());
    }
    Ok(page)
}

pub(super) async fn delayed_events(
    context: &BrokerContext,
    topic: &TopicKey,
    after: Option<DelayedAddress>,
    limit: usize,
) -> Result<EventPage, Error> {
    let limit = limit.clamp(1, MAX_PAGE);
    let request = DelayedPageCall {
        topic: topic_names(topic),
        after,
        limit,
    };

    let parts = context
        .actors
        .call_services(|_| true, request, IDEMPOTENT)
        .await?;
    Ok(merge_into_page::<DelayedAddress>(parts, limit))
}

pub(super) async fn delayed_event(
    context: &BrokerContext,
    topic: &TopicKey,
    event: DelayedAddress,
) -> Result<Option<EventContent>, Error> {
    let request = DelayedEventCall {
        topic: topic_names(topic),
        event,
    };
    Ok(context
        .actors
        .call_services(|range| range.has_shard(event.shard), request, IDEMPOTENT)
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
    let request = EventContentCall {
        topic: topic_names(topic),
        parked_of: parked_group.map(str::to_owned),
        event,
    };
    Ok(context
        .actors
        .call_services(|range| range.has_shard(event.shard), request, IDEMPOTENT)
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
    let request = TopicEditCall {
        topic: topic_names(topic),
        edit,
    };
    // An edit must not be retried: a repeated purge would delete later events, too.
    let counts = context
        .actors
        .call_services(|_| true, request, NOT_IDEMPOTENT)
        .await?;
    let count = counts.into_iter().sum();

    // Check for a wildcard only after the edit, because an app may also publish to a name that
    // looks like a wildcard.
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
        let request = GroupSeekCall {
            topic,
            seek: seek.clone(),
        };
        let call = context
            .actors
            .call_services(|_| true, request, NOT_IDEMPOTENT);
        counts.extend(call.await?);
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

fn topic_names(topic: &TopicKey) -> [String; 3] {
    [&topic.namespace, &topic.pubsub, &topic.name].map(|text| text.to_string())
}
