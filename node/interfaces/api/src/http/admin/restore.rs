//! The handlers of the cluster API that begin and end the restore of a backup.
//!
//! They change its *mark*, the registry row that allows one restore at a time, and its *hold*,
//! which keeps the partitions from serving half-restored data. A *run* is one attempt at the
//! restore. [`callboard_registry_core::restore_mark`] has the order of the requests.
//!
//! A request that is cut off leaves the mark open, so the same request can finish its work, on any
//! node.

use bytes::Bytes;
use callboard_actors::filtered_scan::{after_namespace, before_actor};
use callboard_admin::body::RawJson;
use callboard_admin::requests::{
    AbandonRestore, BeginRestore, CompleteRestore, InspectRestoreTarget, RecordRestoreProgress,
    RestoreRegistryRows,
};
use callboard_base::clock;
use callboard_dapr::reminder::job;
use callboard_handler::errors::{try_later, unencodable};
use callboard_http::error::ApiError;
use callboard_machine::partition::topic::HEAD_KEY;
use callboard_machine::partition::{CommandRejection, HoldScope, RestoreHold};
use callboard_registry_core::restore_mark::{
    MarkChange, RestoreMark, RestorePhase, RestoreRequest, RestoreTarget, RunStep,
};
use callboard_registry_core::{RegistryRequest, restore};
use callboard_types::{SHARDS_NAMESPACE, ShardKey};

use super::import::floor_above;
use crate::context::NodeContext;

pub async fn target(node: &NodeContext, _: InspectRestoreTarget) -> Result<RawJson, ApiError> {
    let state = node.cluster.joined.meta.state();
    let cluster = state.cluster.map(|id| id.to_string()).unwrap_or_default();
    let data = find_existing_data(node).await?.map(str::to_owned);
    let open = restore::mark(&node.blocks.registry.rows()).open;

    RawJson::from_value(&RestoreTarget {
        cluster,
        data,
        max_partitions: state.partition_map().max_count(),
        open,
    })
    .map_err(unencodable)
}

/// Begins or resumes a restore: opens its mark, holds the partitions, and raises the revisions.
pub async fn begin(
    node: &NodeContext,
    _: BeginRestore,
    body: RawJson,
) -> Result<RawJson, ApiError> {
    let request: RestoreRequest = body.parse().map_err(ApiError::bad_request)?;
    let floor = floor_above(request.highest)?;

    let mut mark = change_mark(node, MarkChange::Begin(Box::new(request.clone()))).await?;
    let phase = mark.open.as_ref().map(|open| open.phase);
    if phase != Some(RestorePhase::Completing) {
        tracing::info!(run = mark.run, "the restore of {} begins", request.plan);
        node.blocks
            .actors
            .set_restore_hold(RestoreHold {
                run: mark.run,
                scope: request.plan.scope(),
            })
            .await
            .map_err(try_later)?;
    }
    if phase == Some(RestorePhase::Checking) {
        mark = check_cluster(node, mark.run, &request).await?;
    }

    node.blocks
        .actors
        .raise_revisions(floor)
        .await
        .map_err(try_later)?;
    call_registry(node, restore::floor_request(floor, clock::wall().as_secs())).await?;

    RawJson::from_value(&mark).map_err(unencodable)
}

pub async fn registry_rows(
    node: &NodeContext,
    request: RestoreRegistryRows,
    body: Bytes,
) -> Result<(), ApiError> {
    call_registry(
        node,
        restore::rows_request(request.run, body, clock::wall().as_secs()),
    )
    .await?;
    Ok(())
}

pub async fn progress(node: &NodeContext, request: RecordRestoreProgress) -> Result<(), ApiError> {
    change_mark(
        node,
        MarkChange::Of(request.run, RunStep::Progress(request.steps)),
    )
    .await?;
    Ok(())
}

pub async fn complete(node: &NodeContext, request: CompleteRestore) -> Result<RawJson, ApiError> {
    let mark = end(node, MarkChange::Of(request.run, RunStep::Complete)).await?;
    RawJson::from_value(&mark).map_err(unencodable)
}

pub async fn abandon(node: &NodeContext, _: AbandonRestore) -> Result<RawJson, ApiError> {
    let mark = end(node, MarkChange::Abandon).await?;
    RawJson::from_value(&mark).map_err(unencodable)
}

/// Refuses a list of stored rows while it would show only a part of a backup.
pub fn check_hold(node: &NodeContext) -> Result<(), ApiError> {
    if restore::holds_all(&node.blocks.registry.rows()) {
        Err(try_later(CommandRejection::Restoring))
    } else {
        Ok(())
    }
}

/// Checks the cluster's data under the hold, so no write can come between this check and the
/// first row.
async fn check_cluster(
    node: &NodeContext,
    run: u64,
    request: &RestoreRequest,
) -> Result<RestoreMark, ApiError> {
    if let Err(refusal) = request.check_data(find_existing_data(node).await?) {
        end(node, MarkChange::Of(run, RunStep::Refuse)).await?;
        return Err(ApiError::bad_request(refusal));
    }

    // A cluster that has topics keeps them, because the backup's older events and cursors would
    // replace events that wait.
    let keeps_topics = request.plan.is_whole() && has_topics(node).await?;
    change_mark(node, MarkChange::Of(run, RunStep::Accept { keeps_topics })).await
}

/// Ends the restore by this change, and lets the partitions serve. Returns the mark as it was
/// before it was closed.
async fn end(node: &NodeContext, change: MarkChange) -> Result<RestoreMark, ApiError> {
    let mark = change_mark(node, change).await?;
    let scope = mark
        .successor()
        .map_or(HoldScope::Released, |next| next.plan.scope());
    let releases_topics =
        scope != HoldScope::Whole && mark.open.as_ref().is_some_and(|open| open.plan.is_whole());

    if releases_topics {
        node.blocks
            .pubsub
            .subscriber
            .aliases()
            .invalidate_all()
            .await;
    }
    node.blocks
        .actors
        .set_restore_hold(RestoreHold {
            run: mark.run,
            scope,
        })
        .await
        .map_err(try_later)?;
    if releases_topics {
        node.blocks
            .pubsub
            .subscriber
            .aliases()
            .separate_restored()
            .await
            .map_err(try_later)?;
    }

    change_mark(node, MarkChange::Of(mark.run, RunStep::Close)).await?;
    if let Some(open) = &mark.open {
        let is_complete = open.phase == RestorePhase::Completing;
        tracing::info!(is_complete, "the restore of {} has ended", open.plan);
    }
    Ok(mark)
}

/// Returns one kind of data that the cluster already has, if any. This node has the latest rows of
/// the registry afterwards.
async fn find_existing_data(node: &NodeContext) -> Result<Option<&'static str>, ApiError> {
    if !node.blocks.registry.catch_up().await {
        return Err(try_later("the registry has no leader that can be reached"));
    }

    Ok(if has_topics(node).await? {
        Some("events")
    } else if has_state(node).await? {
        Some("state")
    } else if has_reminders(node).await? {
        Some("reminders or jobs")
    } else {
        restore::stored_by_users(&node.blocks.registry.rows())
    })
}

/// Whether the cluster has any state.
///
/// The rows of topic shards do not count: an app registers its consumer groups when it starts, even
/// in a new cluster.
async fn has_state(node: &NodeContext) -> Result<bool, ApiError> {
    let actors = &node.blocks.actors;
    let mut page = actors.scan_state(None, 1).await.map_err(try_later)?;
    let Some(first) = page.rows.pop() else {
        return Ok(false);
    };
    if &*first.actor.namespace != SHARDS_NAMESPACE {
        return Ok(true);
    }

    let after = after_namespace(SHARDS_NAMESPACE);
    let page = actors.scan_state(Some(after), 1).await.map_err(try_later)?;
    Ok(!page.rows.is_empty())
}

/// Whether the cluster has any reminders or jobs.
///
/// The jobs of cron bindings do not count: a node creates them when it starts, even in a new
/// cluster.
async fn has_reminders(node: &NodeContext) -> Result<bool, ApiError> {
    let mut after = None;
    while let Some((actor, name, _)) = node
        .blocks
        .actors
        .scan_reminders(after, 1)
        .await
        .map_err(try_later)?
        .rows
        .pop()
    {
        if job::parse_app_id(&actor.actor_type).is_none() || !job::is_cron_binding_job(&name) {
            return Ok(true);
        }
        after = Some((actor, name));
    }
    Ok(false)
}

/// Whether the cluster has topics, which shows in a topic shard that has its head row. The shard
/// that registers consumer groups has no head, and an interrupted restore has not written one yet.
async fn has_topics(node: &NodeContext) -> Result<bool, ApiError> {
    let mut after = before_actor(SHARDS_NAMESPACE, "", "");
    loop {
        let mut page = node
            .blocks
            .actors
            .scan_state(Some(after), 1)
            .await
            .map_err(try_later)?;
        let Some(row) = page.rows.pop() else {
            return Ok(false);
        };
        match ShardKey::from_storage_key(&row.actor) {
            // Skip the shard's other rows: only the head sorts after this key.
            Some(_) if row.key.as_str() != HEAD_KEY => after = (row.actor, "}".to_owned()),
            shard => return Ok(shard.is_some()),
        }
    }
}

async fn change_mark(node: &NodeContext, change: MarkChange) -> Result<RestoreMark, ApiError> {
    let body = call_registry(
        node,
        restore::mark_request(&change, clock::wall().as_secs()),
    )
    .await?;
    serde_json::from_slice(&body).map_err(try_later)
}

/// Sends a request to the registry, and returns the body of its response.
///
/// A refusal becomes 400 rather than 409, because the CLI commands retry on 409.
async fn call_registry(node: &NodeContext, request: RegistryRequest) -> Result<Bytes, ApiError> {
    let response = Box::pin(node.blocks.registry.handle_request(request)).await;
    let text = String::from_utf8_lossy(&response.body);
    match response.status {
        status if status.is_success() => Ok(response.body),
        status if status.is_client_error() => Err(ApiError::bad_request(text)),
        status => Err(try_later(format_args!(
            "the registry has answered {status}: {text}"
        ))),
    }
}
