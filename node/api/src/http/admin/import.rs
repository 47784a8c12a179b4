//! Takes the rows that `callboard import` and `callboard restore` send. [`callboard_admin::restore`] lists the
//! requests.
//!
//! The rows of one actor, or of one bucket of the state API, are committed together. Existing rows are kept, unless the
//! request has `overwrite=true`. The answer says how many rows were written.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use callboard_actors::protocol::LoadTerms;
use callboard_actors::protocol::load::{LoadedActor, decode_actors};
use callboard_admin::restore::ImportedType;
use callboard_base::clock;
use callboard_http::body::Body;
use callboard_http::error::{ApiCode, ApiError, json as json_answer, no_content};
use callboard_machine::limits::MAX_COMMAND_BYTES;
use callboard_machine::meta::{MetaCommand, MetaResponse};
use callboard_machine::revision::{MAX_FLOOR, floor_after};
use callboard_registry_core::restore;
use http::{Request, Response};

use super::QueryParameters;
use crate::context::NodeContext;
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
    let terms = terms_of(node, query)?;
    let body = body_of(request, MAX_BODY).await?;
    let LoadedActor { actor, ops } = LoadedActor::decode(&body).map_err(ApiError::bad_request)?;
    let imported = node.actors.import(&actor, ops, terms).await.map_err(|error| IMPORT.answer(&error))?;
    Ok(json_answer(serde_json::to_vec(&imported).unwrap_or_default()))
}

pub async fn batch(
    node: &Arc<NodeContext>,
    query: &QueryParameters,
    request: Request<Body>,
) -> Result<Response<Body>, ApiError> {
    let terms = terms_of(node, query)?;
    let actors = decode_actors(body_of(request, MAX_BODY).await?).map_err(ApiError::bad_request)?;
    let outcome = node.actors.load(actors, terms).await;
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

pub async fn floor(node: &Arc<NodeContext>, request: Request<Body>) -> Result<Response<Body>, ApiError> {
    let body = body_of(request, MAX_SMALL_BODY).await?;
    let floor = floor_above(serde_json::from_slice(&body).map_err(ApiError::bad_request)?)?;
    node.actors.raise_revisions(floor).await.map_err(try_later)?;
    Ok(no_content())
}

/// The floor after a source whose highest known revision is `known`.
pub(super) fn floor_above(known: u64) -> Result<u64, ApiError> {
    if known > MAX_FLOOR {
        return Err(ApiError::bad_request(format_args!("the source has the revision {known}, which is too high")));
    }
    Ok(floor_after(known, clock::wall()))
}

fn terms_of(node: &NodeContext, query: &QueryParameters) -> Result<LoadTerms, ApiError> {
    let overwrite = match query.get("overwrite").unwrap_or_default() {
        "" | "false" => false,
        "true" => true,
        _ => return Err(ApiError::bad_request("overwrite is true or false")),
    };
    let run = query.get("run").map(|_| run_of(query)).transpose()?;
    if let Some(run) = run {
        check_run(node, run)?;
    }
    Ok(LoadTerms { overwrite, run })
}

/// The partitions or the mark refuse such a run, too. But after the answer of a partition the command would repeat its
/// request for a minute.
fn check_run(node: &NodeContext, run: u64) -> Result<(), ApiError> {
    let mark = restore::mark(&node.registry.rows());
    // This node's copy of the mark may be behind.
    if run > mark.run {
        return Ok(());
    }
    let generation = node.cluster.joined.local.peers.identity().recovery_generation;
    mark.check_run(run, generation).map_err(ApiError::bad_request)
}

pub(super) fn run_of(query: &QueryParameters) -> Result<u64, ApiError> {
    query.get("run").and_then(|run| run.parse().ok()).ok_or_else(|| ApiError::bad_request("run is a number"))
}

pub(super) async fn body_of(request: Request<Body>, limit: u64) -> Result<Bytes, ApiError> {
    let body = request.into_body().collect(limit).await;
    body.map_err(|error| ApiError::unread(error, ApiError::body_read))
}

pub(super) fn try_later(why: impl std::fmt::Display) -> ApiError {
    ApiError::new(ApiCode::Unavailable, why.to_string()).retry_after(Duration::from_secs(1))
}
