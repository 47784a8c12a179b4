//! Pub/sub for operators: reads the parameters, and asks the broker. The routes are listed in
//! [`callboard_admin::topics`].

use callboard_actors::Error;
use callboard_admin::topics::{TopicChange, TopicList};
use callboard_http::body::Body;
use callboard_http::error::{ApiCode, ApiError, no_content};
use callboard_pubsub_server::broker::{EventAddress, TopicEdit, TopicFilter};
use callboard_types::TopicKey;
use http::Response;

use super::stored::{answer, choose_namespace, required};
use super::{QueryParameters, unavailable};
use crate::context::NodeContext;

/// The parameters of every request that changes a topic.
const TOPIC_PARAMETERS: [&str; 3] = ["namespace", "pubsub", "topic"];
/// The further ones of a change of parked events.
const PARKED_PARAMETERS: [&str; 2] = ["group", "event"];

pub async fn list(node: &NodeContext, query: &QueryParameters) -> Result<Response<Body>, ApiError> {
    Ok(answer(&listed(node, query).await?))
}

pub async fn events(node: &NodeContext, query: &QueryParameters) -> Result<Response<Body>, ApiError> {
    page(node, query, None).await
}

pub async fn parked(node: &NodeContext, query: &QueryParameters) -> Result<Response<Body>, ApiError> {
    page(node, query, Some(required(query, "group")?)).await
}

pub async fn event(node: &NodeContext, query: &QueryParameters) -> Result<Response<Body>, ApiError> {
    let event = address(query, "event")?.ok_or_else(|| ApiError::bad_request("event is missing"))?;
    let topic = topic_of(node, query).await?;
    let found = node.broker.event(&topic, query.given("group"), event).await.map_err(unavailable)?;
    found.map(|found| answer(&found)).ok_or_else(no_event)
}

pub async fn redeliver(node: &NodeContext, query: &QueryParameters) -> Result<Response<Body>, ApiError> {
    change_parked(node, query, |group, event| TopicEdit::Redeliver { group, event }).await
}

pub async fn discard(node: &NodeContext, query: &QueryParameters) -> Result<Response<Body>, ApiError> {
    change_parked(node, query, |group, event| TopicEdit::Discard { group, event }).await
}

pub async fn purge(node: &NodeContext, query: &QueryParameters) -> Result<Response<Body>, ApiError> {
    query.refuse_others(&TOPIC_PARAMETERS)?;
    Ok(answer(&change(node, query, TopicEdit::Purge).await?))
}

pub async fn remove_group(node: &NodeContext, query: &QueryParameters) -> Result<Response<Body>, ApiError> {
    query.refuse_others(&[&TOPIC_PARAMETERS[..], &["group"][..]].concat())?;
    change(node, query, TopicEdit::RemoveGroup { group: required(query, "group")?.to_owned() }).await?;
    Ok(no_content())
}

async fn listed(node: &NodeContext, query: &QueryParameters) -> Result<TopicList, ApiError> {
    let [namespace, pubsub, topic] = TOPIC_PARAMETERS.map(|name| query.given(name).map(str::to_owned));
    node.broker.topics(TopicFilter { namespace, pubsub, topic }).await.map_err(unavailable)
}

/// The topic that a request names. It must exist, and have the request's `group`: a misspelled name is an error, and
/// not an empty answer.
async fn topic_of(node: &NodeContext, query: &QueryParameters) -> Result<TopicKey, ApiError> {
    let (pubsub, name) = (required(query, "pubsub")?, required(query, "topic")?);
    let TopicList { topics, .. } = listed(node, query).await?;
    let namespace = choose_namespace(node, query, topics.iter().map(|line| line.namespace.as_str()).collect())?;
    let Some(line) = topics.iter().find(|line| line.namespace == namespace) else {
        return Err(ApiError::new(ApiCode::NotFound, format!("the component {pubsub} has no topic {name}")));
    };
    if let Some(group) = query.given("group")
        && !line.groups.iter().any(|known| known.group == group)
    {
        return Err(ApiError::new(ApiCode::NotFound, format!("the topic {name} has no consumer group {group}")));
    }
    Ok(TopicKey::new(namespace, pubsub, name))
}

async fn page(node: &NodeContext, query: &QueryParameters, of: Option<&str>) -> Result<Response<Body>, ApiError> {
    let (after, limit) = (address(query, "after")?, query.limit()?);
    let topic = topic_of(node, query).await?;
    Ok(answer(&node.broker.events(&topic, of, after, limit).await.map_err(unavailable)?))
}

async fn change_parked(
    node: &NodeContext,
    query: &QueryParameters,
    edit: fn(String, Option<EventAddress>) -> TopicEdit,
) -> Result<Response<Body>, ApiError> {
    query.refuse_others(&[&TOPIC_PARAMETERS[..], &PARKED_PARAMETERS[..]].concat())?;
    let (group, event) = (required(query, "group")?.to_owned(), address(query, "event")?);
    let changed = change(node, query, edit(group, event)).await?;
    if event.is_some() && changed.done == 0 { Err(no_event()) } else { Ok(answer(&changed)) }
}

async fn change(node: &NodeContext, query: &QueryParameters, edit: TopicEdit) -> Result<TopicChange, ApiError> {
    let topic = topic_of(node, query).await?;
    node.broker.change(&topic, edit).await.map_err(|error| {
        if let Error::Invalid(why) = error {
            ApiError::new(ApiCode::Conflict, why)
        } else {
            ApiError::new(ApiCode::Unavailable, format!("a part of the change may be done: {error}"))
        }
    })
}

fn address(query: &QueryParameters, name: &str) -> Result<Option<EventAddress>, ApiError> {
    let wrong = || ApiError::bad_request(format!("{name} names an event as its list does, such as 3-17"));
    query.given(name).map(|text| EventAddress::parse(text).ok_or_else(wrong)).transpose()
}

fn no_event() -> ApiError {
    ApiError::new(ApiCode::NotFound, "there is no such event; it may have been handled or deleted")
}
