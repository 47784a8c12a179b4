//! The cluster API's handlers for topics, with which operators inspect and repair pub/sub. Each
//! finds the topic, and calls the broker. A *parked* event is one that a consumer group has given
//! up on.

use callboard_actors::Error;
use callboard_actors::admin::errors::read_failed;
use callboard_actors::admin::namespaces::choose_namespace;
use callboard_admin::requests::{
    DiscardParked, GetEvent, ListEvents, ListParked, ListTopics, PurgeTopic, RedeliverParked,
    RemoveConsumerGroup, SeekConsumerGroup, SendBackLetters,
};
use callboard_admin::topics::{EventContent, EventPage, SeekCounts, TopicChange, TopicList};
use callboard_base::clock;
use callboard_http::error::{ApiCode, ApiError};
use callboard_types::TopicKey;

use crate::api::PubsubApi;
use crate::broker::{
    DelayedAddress, EventAddress, EventSelection, GroupSeek, SeekTime, TopicEdit, TopicFilter,
};

/// Lists the topics that match the request, with their consumer groups.
///
/// # Errors
///
/// A parameter is invalid, or an owner does not respond.
pub async fn list(api: &PubsubApi, request: ListTopics) -> Result<TopicList, ApiError> {
    let ListTopics {
        namespace,
        pubsub,
        topic,
    } = request;
    api.broker
        .topics(TopicFilter {
            namespace,
            pubsub,
            topic,
            pattern: None,
        })
        .await
        .map_err(read_failed)
}

/// Lists one page of the stored or the delayed events of a topic.
///
/// # Errors
///
/// A parameter is invalid, the topic does not exist, or an owner does not respond.
pub async fn events(api: &PubsubApi, request: ListEvents) -> Result<EventPage, ApiError> {
    if request.delayed {
        return delayed_events(api, request).await;
    }

    let after = request
        .after
        .map(|text| parse_address("after", &text))
        .transpose()?;
    let topic = resolve_topic(
        api,
        request.namespace,
        &request.pubsub,
        &request.topic,
        request.retrying.as_deref(),
    )
    .await?;
    let selection = request
        .retrying
        .as_deref()
        .map_or(EventSelection::Kept, EventSelection::Retrying);
    api.broker
        .events(&topic, selection, after, request.limit.0)
        .await
        .map_err(read_failed)
}

async fn delayed_events(api: &PubsubApi, request: ListEvents) -> Result<EventPage, ApiError> {
    let invalid = || ApiError::bad_request("after names a delayed event as its list does");
    let after = request
        .after
        .map(|text| DelayedAddress::parse(&text).ok_or_else(invalid))
        .transpose()?;
    let topic = resolve_topic(
        api,
        request.namespace,
        &request.pubsub,
        &request.topic,
        None,
    )
    .await?;

    api.broker
        .delayed_events(&topic, after, request.limit.0)
        .await
        .map_err(read_failed)
}

/// Lists one page of the events that a consumer group has parked.
///
/// # Errors
///
/// A parameter is invalid, the group does not exist, or an owner does not respond.
pub async fn parked(api: &PubsubApi, request: ListParked) -> Result<EventPage, ApiError> {
    let after = request
        .after
        .map(|text| parse_address("after", &text))
        .transpose()?;
    let topic = resolve_topic(
        api,
        request.namespace,
        &request.pubsub,
        &request.topic,
        Some(&request.group),
    )
    .await?;

    api.broker
        .events(
            &topic,
            EventSelection::Parked(&request.group),
            after,
            request.limit.0,
        )
        .await
        .map_err(read_failed)
}

/// Returns one event with its data.
///
/// # Errors
///
/// A parameter is invalid, the event does not exist, or an owner does not respond.
pub async fn event(api: &PubsubApi, request: GetEvent) -> Result<EventContent, ApiError> {
    if request.group.is_none()
        && let Some(event) = DelayedAddress::parse(&request.event)
    {
        let topic = resolve_topic(
            api,
            request.namespace,
            &request.pubsub,
            &request.topic,
            None,
        )
        .await?;
        return api
            .broker
            .delayed_event(&topic, event)
            .await
            .map_err(read_failed)?
            .ok_or_else(no_event);
    }

    let event = parse_address("event", &request.event)?;
    let group = request.group.as_deref();
    let topic = resolve_topic(
        api,
        request.namespace,
        &request.pubsub,
        &request.topic,
        group,
    )
    .await?;

    api.broker
        .event(&topic, group, event)
        .await
        .map_err(read_failed)?
        .ok_or_else(no_event)
}

/// Redelivers one or all parked events of a consumer group.
///
/// # Errors
///
/// A parameter is invalid, the group or the event does not exist, or an owner does not respond.
pub async fn redeliver(api: &PubsubApi, request: RedeliverParked) -> Result<TopicChange, ApiError> {
    let event = request
        .event
        .map(|text| parse_address("event", &text))
        .transpose()?;
    let topic = resolve_topic(
        api,
        request.namespace,
        &request.pubsub,
        &request.topic,
        Some(&request.group),
    )
    .await?;

    let changed = apply_edit(
        api,
        &topic,
        TopicEdit::Redeliver {
            group: request.group,
            event,
        },
    )
    .await?;
    if event.is_some() && changed.done == 0 {
        Err(no_event())
    } else {
        Ok(changed)
    }
}

/// Sends dead letters back to the consumer groups that gave up on them.
///
/// # Errors
///
/// A parameter is invalid, the topic does not exist, the named event cannot be sent back, or an
/// owner does not respond.
pub async fn send_back(api: &PubsubApi, request: SendBackLetters) -> Result<TopicChange, ApiError> {
    let event = request
        .event
        .map(|text| parse_address("event", &text))
        .transpose()?;
    let topic = resolve_topic(
        api,
        request.namespace,
        &request.pubsub,
        &request.topic,
        None,
    )
    .await?;

    let changed = apply_edit(
        api,
        &topic,
        TopicEdit::SendBack {
            group: request.group.clone(),
            event,
        },
    )
    .await?;
    let Some(event) = event else {
        return Ok(changed);
    };
    if changed.done != 0 {
        return Ok(changed);
    }

    // The requested event was not sent back, so find out why.
    let found = api
        .broker
        .event(&topic, None, event)
        .await
        .map_err(read_failed)?
        .ok_or_else(no_event)?;
    let reason = match found.line.dead_letter {
        None => "the event is no dead letter".to_owned(),
        Some(letter) if letter.sent_back_at.is_some() => {
            "the dead letter was sent back already".to_owned()
        }
        Some(letter)
            if request
                .group
                .as_ref()
                .is_some_and(|group| *group != letter.group) =>
        {
            format!("the dead letter is of the group {}", letter.group)
        }
        Some(letter) => format!(
            "the group {} is removed, or the event is a copy of a dead letter",
            letter.group
        ),
    };
    Err(ApiError::new(ApiCode::Conflict, reason))
}

/// Moves a consumer group to a point in time.
///
/// # Errors
///
/// A parameter is invalid, the group does not exist or cannot be moved, or an owner does not
/// respond.
pub async fn seek(api: &PubsubApi, request: SeekConsumerGroup) -> Result<SeekCounts, ApiError> {
    let usage = "to is oldest, now, a past time such as 2025-01-31T08:00:00Z, or a duration \
                 before now such as 90m";
    let to =
        SeekTime::parse(&request.to, clock::wall()).ok_or_else(|| ApiError::bad_request(usage))?;
    let topic = resolve_topic(
        api,
        request.namespace,
        &request.pubsub,
        &request.topic,
        Some(&request.group),
    )
    .await?;

    let seek = GroupSeek {
        group: request.group,
        to,
        applies_again: request.apply_again,
    };
    api.broker.seek(&topic, seek).await.map_err(change_failed)
}

/// Discards one or all parked events of a consumer group.
///
/// # Errors
///
/// A parameter is invalid, the group or the event does not exist, or an owner does not respond.
pub async fn discard(api: &PubsubApi, request: DiscardParked) -> Result<TopicChange, ApiError> {
    let event = request
        .event
        .map(|text| parse_address("event", &text))
        .transpose()?;
    let topic = resolve_topic(
        api,
        request.namespace,
        &request.pubsub,
        &request.topic,
        Some(&request.group),
    )
    .await?;

    let changed = apply_edit(
        api,
        &topic,
        TopicEdit::Discard {
            group: request.group,
            event,
        },
    )
    .await?;
    if event.is_some() && changed.done == 0 {
        Err(no_event())
    } else {
        Ok(changed)
    }
}

/// Deletes the events of a topic.
///
/// # Errors
///
/// A parameter is invalid, the topic does not exist, or an owner does not respond.
pub async fn purge(api: &PubsubApi, request: PurgeTopic) -> Result<TopicChange, ApiError> {
    let topic = resolve_topic(
        api,
        request.namespace,
        &request.pubsub,
        &request.topic,
        None,
    )
    .await?;
    apply_edit(api, &topic, TopicEdit::Purge).await
}

/// Removes a consumer group from a topic.
///
/// # Errors
///
/// The group does not exist or cannot be removed, or an owner does not respond.
pub async fn remove_group(api: &PubsubApi, request: RemoveConsumerGroup) -> Result<(), ApiError> {
    let topic = resolve_topic(
        api,
        request.namespace,
        &request.pubsub,
        &request.topic,
        Some(&request.group),
    )
    .await?;

    apply_edit(
        api,
        &topic,
        TopicEdit::RemoveGroup {
            group: request.group,
        },
    )
    .await?;
    Ok(())
}

/// Resolves the topic that a request names.
///
/// The topic must exist and have the request's `group`, so that a misspelled name yields an error
/// rather than an empty response.
async fn resolve_topic(
    api: &PubsubApi,
    namespace: Option<String>,
    pubsub: &str,
    name: &str,
    group: Option<&str>,
) -> Result<TopicKey, ApiError> {
    let filter = TopicFilter {
        namespace: namespace.clone(),
        pubsub: Some(pubsub.to_owned()),
        topic: Some(name.to_owned()),
        pattern: None,
    };
    let TopicList { topics, .. } = api.broker.topics(filter).await.map_err(read_failed)?;

    let namespace = choose_namespace(
        &api.actors,
        namespace.as_deref(),
        topics.iter().map(|line| line.namespace.as_str()).collect(),
    )?;
    let Some(line) = topics.iter().find(|line| line.namespace == namespace) else {
        return Err(ApiError::new(
            ApiCode::NotFound,
            format!("the component {pubsub} has no topic {name}"),
        ));
    };

    if let Some(group) = group
        && !line.groups.iter().any(|entry| entry.group == group)
    {
        return Err(ApiError::new(
            ApiCode::NotFound,
            format!("the topic {name} has no consumer group {group}"),
        ));
    }

    Ok(TopicKey::new(namespace, line.pubsub.as_str(), name))
}

async fn apply_edit(
    api: &PubsubApi,
    topic: &TopicKey,
    edit: TopicEdit,
) -> Result<TopicChange, ApiError> {
    api.broker.change(topic, edit).await.map_err(change_failed)
}

fn change_failed(error: Error) -> ApiError {
    if let Error::Invalid(reason) = error {
        ApiError::new(ApiCode::Conflict, reason)
    } else {
        ApiError::new(
            ApiCode::Unavailable,
            format!("a part of the change may be done: {error}"),
        )
    }
}

fn parse_address(parameter: &str, text: &str) -> Result<EventAddress, ApiError> {
    let invalid = || {
        ApiError::bad_request(format!(
            "{parameter} names an event as its list does, such as 3-17"
        ))
    };
    EventAddress::parse(text).ok_or_else(invalid)
}

fn no_event() -> ApiError {
    ApiError::new(
        ApiCode::NotFound,
        "there is no such event; it may have been handled or deleted",
    )
}
