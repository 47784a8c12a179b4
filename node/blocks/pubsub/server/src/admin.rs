//! Pub/sub for operators: finds the topic, and calls the broker.

use callboard_actors::Error;
use callboard_admin::requests::{
    DiscardParked, GetEvent, ListEvents, ListParked, ListTopics, PurgeTopic, RedeliverParked,
    RemoveConsumerGroup, SeekConsumerGroup, SendBackLetters,
};
use callboard_admin::topics::{EventContent, EventPage, SeekCounts, TopicChange, TopicList};
use callboard_base::clock;
use callboard_http::error::{ApiCode, ApiError};
use callboard_pubsub_server::broker::{
    DelayedAddress, EventAddress, GroupSeek, SeekTime, TopicEdit, TopicFilter,
};
use callboard_types::TopicKey;

use super::errors::read_failed;
use super::namespaces::choose_namespace;
use crate::context::NodeContext;

pub async fn list(node: &NodeContext, request: ListTopics) -> Result<TopicList, ApiError> {
    let ListTopics {
        namespace,
        pubsub,
        topic,
    } = request;
    node.broker
        .topics(TopicFilter {
            namespace,
            pubsub,
            topic,
            pattern: None,
        })
        .await
        .map_err(read_failed)
}

pub async fn events(node: &NodeContext, request: ListEvents) -> Result<EventPage, ApiError> {
    if request.delayed {
        return delayed(node, request).await;
    }

    let after = request
        .after
        .map(|text| parse_address("after", &text))
        .transpose()?;
    let topic = resolve_topic(
        node,
        request.namespace,
        &request.pubsub,
        &request.topic,
        None,
    )
    .await?;

    node.broker
        .events(&topic, None, after, request.limit.0)
        .await
        .map_err(read_failed)
}

async fn delayed(node: &NodeContext, request: ListEvents) -> Result<EventPage, ApiError> {
    let invalid = || ApiError::bad_request("after names a delayed event as its list does");
    let after = request
        .after
        .map(|text| DelayedAddress::parse(&text).ok_or_else(invalid))
        .transpose()?;
    let topic = resolve_topic(
        node,
        request.namespace,
        &request.pubsub,
        &request.topic,
        None,
    )
    .await?;

    node.broker
        .delayed_events(&topic, after, request.limit.0)
        .await
        .map_err(read_failed)
}

pub async fn parked(node: &NodeContext, request: ListParked) -> Result<EventPage, ApiError> {
    let after = request
        .after
        .map(|text| parse_address("after", &text))
        .transpose()?;
    let topic = resolve_topic(
        node,
        request.namespace,
        &request.pubsub,
        &request.topic,
        Some(&request.group),
    )
    .await?;

    node.broker
        .events(&topic, Some(&request.group), after, request.limit.0)
        .await
        .map_err(read_failed)
}

pub async fn event(node: &NodeContext, request: GetEvent) -> Result<EventContent, ApiError> {
    if let Some(event) = DelayedAddress::parse(&request.event).filter(|_| request.group.is_none()) {
        let topic = resolve_topic(
            node,
            request.namespace,
            &request.pubsub,
            &request.topic,
            None,
        )
        .await?;
        return node
            .broker
            .delayed_event(&topic, event)
            .await
            .map_err(read_failed)?
            .ok_or_else(no_event);
    }

    let event = parse_address("event", &request.event)?;
    let group = request.group.as_deref();
    let topic = resolve_topic(
        node,
        request.namespace,
        &request.pubsub,
        &request.topic,
        group,
    )
    .await?;

    node.broker
        .event(&topic, group, event)
        .await
        .map_err(read_failed)?
        .ok_or_else(no_event)
}

pub async fn redeliver(
    node: &NodeContext,
    request: RedeliverParked,
) -> Result<TopicChange, ApiError> {
    let event = request
        .event
        .map(|text| parse_address("event", &text))
        .transpose()?;
    let topic = resolve_topic(
        node,
        request.namespace,
        &request.pubsub,
        &request.topic,
        Some(&request.group),
    )
    .await?;

    let changed = change(
        node,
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

pub async fn send_back(
    node: &NodeContext,
    request: SendBackLetters,
) -> Result<TopicChange, ApiError> {
    let event = request
        .event
        .map(|text| parse_address("event", &text))
        .transpose()?;
    let topic = resolve_topic(
        node,
        request.namespace,
        &request.pubsub,
        &request.topic,
        None,
    )
    .await?;

    let changed = change(
        node,
        &topic,
        TopicEdit::SendBack {
            group: request.group.clone(),
            event,
        },
    )
    .await?;
    let Some(event) = event.filter(|_| changed.done == 0) else {
        return Ok(changed);
    };

    // The requested event was not sent back, so find out why.
    let found = node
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

pub async fn seek(node: &NodeContext, request: SeekConsumerGroup) -> Result<SeekCounts, ApiError> {
    let usage = "to is oldest, now, a past time such as 2025-01-31T08:00:00Z, or a duration \
                 before now such as 90m";
    let to =
        SeekTime::parse(&request.to, clock::wall()).ok_or_else(|| ApiError::bad_request(usage))?;
    let topic = resolve_topic(
        node,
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
    node.broker.seek(&topic, seek).await.map_err(change_failed)
}

pub async fn discard(node: &NodeContext, request: DiscardParked) -> Result<TopicChange, ApiError> {
    let event = request
        .event
        .map(|text| parse_address("event", &text))
        .transpose()?;
    let topic = resolve_topic(
        node,
        request.namespace,
        &request.pubsub,
        &request.topic,
        Some(&request.group),
    )
    .await?;

    let changed = change(
        node,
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

pub async fn purge(node: &NodeContext, request: PurgeTopic) -> Result<TopicChange, ApiError> {
    let topic = resolve_topic(
        node,
        request.namespace,
        &request.pubsub,
        &request.topic,
        None,
    )
    .await?;
    change(node, &topic, TopicEdit::Purge).await
}

pub async fn remove_group(
    node: &NodeContext,
    request: RemoveConsumerGroup,
) -> Result<(), ApiError> {
    let topic = resolve_topic(
        node,
        request.namespace,
        &request.pubsub,
        &request.topic,
        Some(&request.group),
    )
    .await?;

    change(
        node,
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
    node: &NodeContext,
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
    let TopicList { topics, .. } = node.broker.topics(filter).await.map_err(read_failed)?;

    let namespace = choose_namespace(
        node,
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

async fn change(
    node: &NodeContext,
    topic: &TopicKey,
    edit: TopicEdit,
) -> Result<TopicChange, ApiError> {
    node.broker.change(topic, edit).await.map_err(change_failed)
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
