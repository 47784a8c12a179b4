//! The handlers of the cluster API that list, share, move and free *names*: actor types, consumer
//! groups and services.
//!
//! With `--name-owners`, each name belongs to certain apps, so that no other app can use it. The
//! owners are rows of the registry (`callboard_registry_core::names`).

use callboard_actors::admin::errors::read_failed;
use callboard_admin::cluster::{NameOwnership, NamesAnswer};
use callboard_admin::requests::{FreeName, ListNames, MoveName, ShareName};
use callboard_base::clock;
use callboard_handler::cursor::{decode_cursor, encode_cursor};
use callboard_handler::errors::try_later;
use callboard_http::error::{ApiCode, ApiError};
use callboard_pubsub_server::broker::TopicFilter;
use callboard_registry_core::RegistryRequest;
use callboard_registry_core::names::{
    self, OwnedKind, OwnedName, OwnedNameLine, OwnerChange, OwnerEdit, OwnerReason,
};
use callboard_registry_server::admin::services::read_rows;
use http::StatusCode;

use crate::context::NodeContext;

pub async fn list(node: &NodeContext, request: ListNames) -> Result<NamesAnswer, ApiError> {
    let limit = request.limit.0;
    let after = decode_cursor(request.after.as_deref())?;
    let lines = read_rows(&node.blocks.registry, |rows| {
        names::list(rows, request.namespace.as_deref(), after, limit)
    })
    .await?;

    let is_page_full = lines.len() == limit;
    let last = if is_page_full { lines.last() } else { None };
    let next = last.map(|line| encode_cursor(&[&line.namespace, &line.kind, &line.name]));
    Ok(NamesAnswer {
        names: lines.into_iter().map(ownership).collect(),
        next,
        enforced: node.blocks.registry.names().is_enabled(),
    })
}

pub async fn share(node: &NodeContext, request: ShareName) -> Result<NameOwnership, ApiError> {
    let (namespace, name) = resolve_name(node, request.namespace, &request.kind, &request.name)?;
    let change = OwnerChange {
        namespace,
        name,
        app_id: request.app,
        edit: OwnerEdit::Share,
    };
    commit(node, change.request(clock::wall().as_secs())).await
}

pub async fn transfer(node: &NodeContext, request: MoveName) -> Result<NameOwnership, ApiError> {
    let (namespace, name) = resolve_name(node, request.namespace, &request.kind, &request.name)?;
    let change = OwnerChange {
        namespace,
        name,
        app_id: request.app,
        edit: OwnerEdit::Move,
    };
    commit(node, change.request(clock::wall().as_secs())).await
}

pub async fn free(node: &NodeContext, request: FreeName) -> Result<NameOwnership, ApiError> {
    let (namespace, name) = resolve_name(node, request.namespace, &request.kind, &request.name)?;

    // A consumer group that a topic still has is not freed, because its next owner would get the
    // events that wait for it.
    if name.kind == OwnedKind::ConsumerGroup {
        let filter = TopicFilter {
            namespace: Some(namespace.clone()),
            ..TopicFilter::default()
        };
        let listed = node
            .blocks
            .pubsub
            .broker
            .topics(filter)
            .await
            .map_err(read_failed)?;
        let topic_with_group = listed
            .topics
            .iter()
            .find(|line| line.groups.iter().any(|entry| entry.group == name.text));
        if let Some(line) = topic_with_group {
            let message = format!(
                "the topic {:?} has this group: run `callboard topics remove-group` first",
                line.topic
            );
            return Err(ApiError::new(ApiCode::Conflict, message));
        }
    }

    commit(
        node,
        names::free_request(&namespace, &name, clock::wall().as_secs()),
    )
    .await
}

/// Resolves the namespace and the name that a request refers to.
fn resolve_name(
    node: &NodeContext,
    namespace: Option<String>,
    kind: &str,
    name: &str,
) -> Result<(String, OwnedName), ApiError> {
    let kind = OwnedKind::parse(kind);
    let kind =
        kind.ok_or_else(|| ApiError::bad_request("kind is actor-type, consumer-group or service"))?;
    let namespace = namespace.as_deref().unwrap_or(&node.config.namespace);
    Ok((
        namespace.to_owned(),
        node.blocks.registry.names().name(namespace, kind, name),
    ))
}

fn ownership(
    OwnedNameLine {
        namespace,
        kind,
        name,
        apps,
        reason,
    }: OwnedNameLine,
) -> NameOwnership {
    let reason = match reason {
        OwnerReason::Operator => "operator",
        OwnerReason::AppId => "app-id",
        OwnerReason::Component => "component",
        OwnerReason::FirstUse => "first-use",
    };

    NameOwnership {
        namespace,
        kind,
        name,
        apps: apps.into_iter().collect(),
        reason: reason.to_owned(),
    }
}

/// Sends a change of owners to the registry, and returns the resulting ownership.
async fn commit(node: &NodeContext, request: RegistryRequest) -> Result<NameOwnership, ApiError> {
    let response = node.blocks.registry.handle_request(request).await;
    let text = String::from_utf8_lossy(&response.body).into_owned();

    match response.status {
        StatusCode::OK => serde_json::from_str(&text)
            .map(ownership)
            .map_err(try_later),
        StatusCode::BAD_REQUEST => Err(ApiError::bad_request(text)),
        StatusCode::NOT_FOUND => Err(ApiError::new(ApiCode::NotFound, text)),
        StatusCode::CONFLICT => Err(ApiError::new(ApiCode::Conflict, text)),
        _ => Err(ApiError::new(
            ApiCode::Unavailable,
            format!("the owners may not be changed yet: {text}"),
        )),
    }
}
