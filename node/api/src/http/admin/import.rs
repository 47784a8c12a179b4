//! Takes the rows that `callboard import` and `callboard restore` send. [`callboard_admin::restore`] lists the
//! requests.
//!
//! The rows of one actor, or of one bucket of the state API, are committed together. Existing rows are kept, unless the
//! request has `overwrite=true`. The answer says how many rows were written.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use callboard_actors::protocol::load::{BatchOutcome, LoadedActor, decode_actors};
use callboard_admin::restore::{ImportedType, RestoreMark, RestoreTarget};
use callboard_base::clock;
use callboard_base::http::body::Body;
use callboard_base::http::error::{ApiCode, ApiError, json as json_answer, no_content};
use callboard_cluster::upgrade;
use callboard_engine::reminder::job;
use callboard_machine::limits::MAX_COMMAND_BYTES;
use callboard_machine::meta::{MetaCommand, MetaResponse, PROTOCOL_2, PROTOCOL_3};
use callboard_machine::partition::ActorOp;
use callboard_machine::partition::topic::HEAD_KEY;
use callboard_machine::revision::{MAX_FLOOR, floor_after};
use callboard_registry_core::{RegistryRequest, restore};
use callboard_types::{ActorKey, SHARDS_NAMESPACE, ShardKey, is_of_topics};
use http::{Request, Response};

use super::QueryParameters;
use crate::context::NodeContext;
use crate::filtered_scan::{before, behind_namespace};
use crate::operations::actors::errors::IMPORT;

/// The most bytes of a body that has no rows.
const MAX_SMALL_BODY: u64 = 16 << 10;

/// Large enough for the largest command, including the overhead of its encoding.
pub const MAX_BODY: u64 = 2 * MAX_COMMAND_BYTES as u64;

pub async fn import(
    node: &Arc<NodeContext>,
    query: &QueryParameters,
    request: Request<Body>,
) -> Result<Response<Body>, ApiError> {
    let overwrite = overwrites(query)?;
    let body = body_of(request, MAX_BODY).await?;
    let LoadedActor { actor, ops } = LoadedActor::decode(&body).map_err(ApiError::bad_request)?;
    if ops.first() == Some(&ActorOp::DeleteActor) {
        check_upgrade(node).await?;
    }
    check_topics(node, &actor).await?;
    let imported = node.actors.import(&actor, ops, overwrite).await.map_err(|error| IMPORT.answer(&error))?;
    Ok(json_answer(serde_json::to_vec(&imported).unwrap_or_default()))
}

/// While the cluster may have nodes of protocol 1, every actor needs a request of its own.
pub async fn batch(
    node: &Arc<NodeContext>,
    query: &QueryParameters,
    request: Request<Body>,
) -> Result<Response<Body>, ApiError> {
    let overwrite = overwrites(query)?;
    let actors = decode_actors(body_of(request, MAX_BODY).await?).map_err(ApiError::bad_request)?;
    if let Some(one) = actors.iter().find(|one| is_of_topics(&one.actor.namespace)) {
        check_topics(node, &one.actor).await?;
    }
    let has_batches = node.cluster.joined.meta.state().uses(PROTOCOL_2);
    let outcome =
        if has_batches { node.actors.load(actors, overwrite).await } else { BatchOutcome::leaving(actors.len()) };
    Ok(json_answer(serde_json::to_vec(&outcome).unwrap_or_default()))
}

pub async fn actor_type(node: &Arc<NodeContext>, request: Request<Body>) -> Result<Response<Body>, ApiError> {
    let body = body_of(request, MAX_SMALL_BODY).await?;
    let ImportedType { namespace, actor_type, app } = serde_json::from_slice(&body).map_err(ApiError::bad_request)?;
    let command = MetaCommand::RegisterTypes { namespace, app_id: app, types: vec![actor_type] };
    match node.cluster.joined.meta.propose(command).await.map_err(try_later)? {
        MetaResponse::Done => Ok(no_content()),
        MetaResponse::Rejected(why) => Err(ApiError::bad_request(why)),
    }
}

pub async fn target(node: &Arc<NodeContext>) -> Result<Response<Body>, ApiError> {
    check_upgrade(node).await?;
    let cluster = node.cluster.joined.meta.state().cluster.map(|id| id.to_string()).unwrap_or_default();
    let has_state = has_state(node).await?;
    let has_reminders = has_reminders(node).await?;
    let has_topics = has_topics(node).await?;
    let registry = &node.cluster.registry;
    if !registry.catch_up().await {
        return Err(try_later("the registry has no leader that can be reached"));
    }
    let (of_users, mark) = {
        let rows = registry.rows();
        (restore::stored_by_users(&rows), restore::mark(&rows))
    };
    let data = has_topics.then_some("events").or(has_state.then_some("state"));
    let data = data.or(has_reminders.then_some("reminders or jobs")).or(of_users);
    let mark: Option<RestoreMark> = mark.and_then(|mark| serde_json::from_slice(&mark).ok());
    let target = RestoreTarget { cluster, data: data.map(str::to_owned), mark, has_topics };
    Ok(json_answer(serde_json::to_vec(&target).unwrap_or_default()))
}

pub async fn floor(node: &Arc<NodeContext>, request: Request<Body>) -> Result<Response<Body>, ApiError> {
    let body = body_of(request, MAX_SMALL_BODY).await?;
    let known: u64 = serde_json::from_slice(&body).map_err(ApiError::bad_request)?;
    if known > MAX_FLOOR {
        return Err(ApiError::bad_request(format_args!("the source has the revision {known}, which is too high")));
    }
    let floor = floor_after(known, clock::wall());
    node.actors.raise_revisions(floor).await.map_err(try_later)?;
    ask_registry(node, restore::floor_request(floor, clock::wall().as_secs())).await
}

pub async fn registry_rows(node: &Arc<NodeContext>, request: Request<Body>) -> Result<Response<Body>, ApiError> {
    let body = body_of(request, MAX_BODY).await?;
    check_upgrade(node).await?;
    ask_registry(node, restore::rows_request(body, clock::wall().as_secs())).await
}

pub async fn mark(node: &Arc<NodeContext>, request: Request<Body>) -> Result<Response<Body>, ApiError> {
    let body = body_of(request, MAX_SMALL_BODY).await?;
    check_upgrade(node).await?;
    ask_registry(node, restore::mark_request(body, clock::wall().as_secs())).await
}

fn overwrites(query: &QueryParameters) -> Result<bool, ApiError> {
    match query.get("overwrite").unwrap_or_default() {
        "" | "false" => Ok(false),
        "true" => Ok(true),
        _ => Err(ApiError::bad_request("overwrite is true or false")),
    }
}

async fn body_of(request: Request<Body>, limit: u64) -> Result<Bytes, ApiError> {
    let body = request.into_body().collect(limit).await;
    body.map_err(|error| ApiError::unread(error, ApiError::body_read))
}

/// The answer is not 409, because the commands repeat a request that gets 409.
async fn check_upgrade(node: &NodeContext) -> Result<(), ApiError> {
    upgrade::require(&node.cluster.joined.meta, PROTOCOL_2).await.map_err(ApiError::bad_request)
}

/// An older node would look for the rows of pub/sub in another partition.
async fn check_topics(node: &NodeContext, place: &ActorKey) -> Result<(), ApiError> {
    if !is_of_topics(&place.namespace) {
        return Ok(());
    }
    upgrade::require(&node.cluster.joined.meta, PROTOCOL_3).await.map_err(ApiError::bad_request)
}

/// The rows of shards do not count: an app registers its consumer groups when it starts, also in a new cluster.
async fn has_state(node: &NodeContext) -> Result<bool, ApiError> {
    let mut first = node.actors.scan_state(None, 1).await.map_err(try_later)?.rows.pop();
    if first.as_ref().is_some_and(|row| &*row.actor.namespace == SHARDS_NAMESPACE) {
        let after = behind_namespace(SHARDS_NAMESPACE);
        first = node.actors.scan_state(Some(after), 1).await.map_err(try_later)?.rows.pop();
    }
    Ok(first.is_some())
}

/// The jobs of cron bindings do not count: a node makes them when it starts, also in a new cluster.
async fn has_reminders(node: &NodeContext) -> Result<bool, ApiError> {
    let mut after = None;
    while let Some((actor, name, _)) = node.actors.scan_reminders(after, 1).await.map_err(try_later)?.rows.pop() {
        if job::app_of(&actor.actor_type).is_none() || !job::is_of_ticks(&name) {
            return Ok(true);
        }
        after = Some((actor, name));
    }
    Ok(false)
}

/// Whether a shard has a head. The registry of groups has none, and an interrupted restore has not written it yet.
async fn has_topics(node: &NodeContext) -> Result<bool, ApiError> {
    let mut after = before(SHARDS_NAMESPACE, "", "");
    loop {
        let Some(row) = node.actors.scan_state(Some(after), 1).await.map_err(try_later)?.rows.pop() else {
            return Ok(false);
        };
        match ShardKey::at(&row.actor) {
            // Only the head sorts after this key.
            Some(_) if row.key.as_str() != HEAD_KEY => after = (row.actor, "}".to_owned()),
            shard => return Ok(shard.is_some()),
        }
    }
}

async fn ask_registry(node: &NodeContext, request: RegistryRequest) -> Result<Response<Body>, ApiError> {
    let answer = node.cluster.registry.answer(request).await;
    let why = format!("the registry has answered {}: {}", answer.status, String::from_utf8_lossy(&answer.body));
    match answer.status {
        status if status.is_success() => Ok(no_content()),
        status if status.is_client_error() => Err(ApiError::bad_request(why)),
        _ => Err(try_later(why)),
    }
}

fn try_later(why: impl std::fmt::Display) -> ApiError {
    ApiError::new(ApiCode::Unavailable, why.to_string()).retry_after(Duration::from_secs(1))
}
