//! The owners of actor types, consumer groups and services, for operators.
//!
//! | request | answer |
//! |---|---|
//! | `GET names?namespace=&limit=&after=` | `names`, `next`, and `enforced`: whether the cluster has `--name-owners` |
//! | `POST names/share?namespace=&kind=&name=&app=` | the name with its owners; the app is one of them |
//! | `POST names/move?namespace=&kind=&name=&app=` | the same; the app is the only one |
//! | `POST names/free?namespace=&kind=&name=` | the name with the owners that it had |
//!
//! Each name is an [`OwnedNameLine`](names::OwnedNameLine). A change without `namespace` is for that of this node.

use callboard_base::clock;
use callboard_http::body::Body;
use callboard_http::error::{ApiCode, ApiError, json as json_answer};
use callboard_pubsub_server::broker::TopicFilter;
use callboard_registry_core::RegistryRequest;
use callboard_registry_core::names::{self, OwnedKind, OwnedName, OwnerChange, OwnerEdit};
use http::{Response, StatusCode};
use serde_json::json;

use super::registry::read_rows;
use super::stored::{answer, required};
use super::{QueryParameters, cursor, unavailable};
use crate::context::NodeContext;

pub async fn list(node: &NodeContext, query: &QueryParameters) -> Result<Response<Body>, ApiError> {
    let limit = query.limit()?;
    let after = query.after()?;
    let lines = read_rows(node, |rows| names::list(rows, query.given("namespace"), after, limit)).await?;
    let last = lines.last().filter(|_| lines.len() == limit);
    let next = last.map(|line| cursor(&[&line.namespace, &line.kind, &line.name]));
    Ok(answer(&json!({ "names": lines, "next": next, "enforced": node.registry.names().is_on() })))
}

pub async fn change(node: &NodeContext, query: &QueryParameters, edit: OwnerEdit) -> Result<Response<Body>, ApiError> {
    let (namespace, name) = name_of(node, query)?;
    let change = OwnerChange { namespace, name, app_id: required(query, "app")?.to_owned(), edit };
    commit(node, change.request(clock::wall().as_secs())).await
}

pub async fn free(node: &NodeContext, query: &QueryParameters) -> Result<Response<Body>, ApiError> {
    query.refuse_others(&["namespace", "kind", "name"])?;
    let (namespace, name) = name_of(node, query)?;
    // The next user of a group would get the events that wait for it.
    if name.kind == OwnedKind::ConsumerGroup {
        let filter = TopicFilter { namespace: Some(namespace.clone()), pubsub: None, topic: None };
        let listed = node.broker.topics(filter).await.map_err(unavailable)?;
        if let Some(line) = listed.topics.iter().find(|line| line.groups.iter().any(|known| known.group == name.text)) {
            let why = format!("the topic {:?} has this group: run `callboard topics remove-group` first", line.topic);
            return Err(ApiError::new(ApiCode::Conflict, why));
        }
    }
    commit(node, names::free_request(&namespace, &name, clock::wall().as_secs())).await
}

/// The namespace and the name in a request.
fn name_of(node: &NodeContext, query: &QueryParameters) -> Result<(String, OwnedName), ApiError> {
    let kind = OwnedKind::of_word(required(query, "kind")?);
    let kind = kind.ok_or_else(|| ApiError::bad_request("kind is actor-type, consumer-group or service"))?;
    let namespace = query.given("namespace").unwrap_or(&node.config.namespace);
    Ok((namespace.to_owned(), node.registry.names().name(namespace, kind, required(query, "name")?)))
}

async fn commit(node: &NodeContext, request: RegistryRequest) -> Result<Response<Body>, ApiError> {
    let answered = node.registry.answer(request).await;
    let text = String::from_utf8_lossy(&answered.body).into_owned();
    match answered.status {
        StatusCode::OK => Ok(json_answer(text)),
        StatusCode::BAD_REQUEST => Err(ApiError::bad_request(text)),
        StatusCode::NOT_FOUND => Err(ApiError::new(ApiCode::NotFound, text)),
        StatusCode::CONFLICT => Err(ApiError::new(ApiCode::Conflict, text)),
        _ => Err(ApiError::new(ApiCode::Unavailable, format!("the owners may not be changed yet: {text}"))),
    }
}
