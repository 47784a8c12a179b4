//! The owners of actor types, consumer groups and services, for operators.
//!
//! | request | answer |
//! |---|---|
//! | `GET names?namespace=&limit=&after=` | `names`, `next`, and `enforced`: whether the cluster has `--name-owners` |
//! | `POST names/share?namespace=&kind=&name=&app=` | the name with its owners; the app is one of them |
//! | `POST names/move?namespace=&kind=&name=&app=` | the same; the app is the only one |
//!
//! Each name is an [`OwnedNameLine`](names::OwnedNameLine). A change without `namespace` is for that of this node.

use callboard_base::clock;
use callboard_base::http::body::Body;
use callboard_base::http::error::{ApiCode, ApiError, json as json_answer};
use callboard_registry_core::names::{self, OwnedKind, OwnerChange, OwnerEdit};
use http::{Response, StatusCode};
use serde_json::json;

use super::registry::read_rows;
use super::stored::{answer, required};
use super::{QueryParameters, cursor};
use crate::context::NodeContext;

pub async fn list(node: &NodeContext, query: &QueryParameters) -> Result<Response<Body>, ApiError> {
    let limit = query.limit()?;
    let after = query.after()?;
    let lines = read_rows(node, |rows| names::list(rows, query.given("namespace"), after, limit)).await?;
    let last = lines.last().filter(|_| lines.len() == limit);
    let next = last.map(|line| cursor(&[&line.namespace, &line.kind, &line.name]));
    Ok(answer(&json!({ "names": lines, "next": next, "enforced": node.cluster.registry.names().is_on() })))
}

pub async fn change(node: &NodeContext, query: &QueryParameters, edit: OwnerEdit) -> Result<Response<Body>, ApiError> {
    let registry = &node.cluster.registry;
    let kind = OwnedKind::of_word(required(query, "kind")?);
    let kind = kind.ok_or_else(|| ApiError::bad_request("kind is actor-type, consumer-group or service"))?;
    let namespace = query.given("namespace").unwrap_or(&node.config.namespace);
    let change = OwnerChange {
        namespace: namespace.to_owned(),
        name: registry.names().name(namespace, kind, required(query, "name")?),
        app_id: required(query, "app")?.to_owned(),
        edit,
    };
    let answered = registry.answer(change.request(clock::wall().as_secs())).await;
    let text = String::from_utf8_lossy(&answered.body).into_owned();
    match answered.status {
        StatusCode::OK => Ok(json_answer(text)),
        StatusCode::BAD_REQUEST => Err(ApiError::bad_request(text)),
        _ => Err(ApiError::new(ApiCode::Unavailable, format!("the owners may not be changed yet: {text}"))),
    }
}
