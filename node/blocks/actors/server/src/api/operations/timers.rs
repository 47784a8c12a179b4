//! The operations on timers. As in Dapr, they are possible only for types that this node's app
//! hosts.

use std::collections::BTreeMap;

use callboard_actors_core::timer::{self, TimerRequest};
use callboard_dapr::reminder::ScheduleView;
use callboard_http::error::{ApiCode, ApiError};
use callboard_types::{ActorKey, FailurePolicy};
use callboard_util::parse::names;

use super::errors;
use crate::WriteSource;
use crate::api::context::ActorApi;
use crate::timer_reads::RegisteredTimer;

pub async fn put(
    api: &ActorApi,
    actor: &ActorKey,
    source: WriteSource,
    name: &str,
    request: TimerRequest,
) -> Result<(), ApiError> {
    names::check_timer_name(name).map_err(ApiError::bad_request)?;
    if !api.actors.hosts_actor(actor).await {
        let (actor_type, id) = (&actor.actor_type, &actor.actor_id);
        let reason = format_args!(
            "can't create timer for actor {actor_type}||{id}: actor type not registered"
        );
        return Err(errors::PUT_TIMER.error(reason));
    }

    api.actors
        .check_source(actor, source)
        .map_err(|error| errors::PUT_TIMER.error(error))?;
    api.actors
        .put_timer(actor, name, request)
        .map_err(|error| match error {
            timer::Error::Schedule(error) => errors::PUT_TIMER.schedule_error(&error),
            timer::Error::Full { .. } | timer::Error::TooLarge { .. } => {
                errors::PUT_TIMER.error(error)
            }
        })
}

pub async fn get(
    api: &ActorApi,
    actor: &ActorKey,
    name: &str,
) -> Result<RegisteredTimer, ApiError> {
    names::check_timer_name(name).map_err(ApiError::bad_request)?;
    check_hosted(api, actor).await?;

    let found = api
        .actors
        .read_timers(actor, Some(name), &api.queries)
        .await;
    let mut found = found.map_err(|reason| errors::GET_TIMER.error(reason))?;
    found.remove(name).ok_or_else(|| {
        ApiError::new(
            ApiCode::ActorTimerNotFound,
            format!("actor timer not found: {name}"),
        )
    })
}

pub async fn list(
    api: &ActorApi,
    actor: &ActorKey,
) -> Result<BTreeMap<String, RegisteredTimer>, ApiError> {
    check_hosted(api, actor).await?;
    let found = api.actors.read_timers(actor, None, &api.queries).await;
    found.map_err(|reason| errors::LIST_TIMERS.error(reason))
}

async fn check_hosted(api: &ActorApi, actor: &ActorKey) -> Result<(), ApiError> {
    if api.actors.hosts_actor(actor).await {
        return Ok(());
    }
    let message = "operations on actor timers are only possible on hosted actor types";
    Err(ApiError::new(ApiCode::ActorTimerNonHosted, message))
}

/// Returns a timer as the API shows it.
pub fn view<'a>(actor: &'a ActorKey, timer: &'a RegisteredTimer) -> ScheduleView<'a> {
    ScheduleView {
        actor_type: &actor.actor_type,
        actor_id: &actor.actor_id,
        data: timer.data.as_deref().map(str::as_bytes),
        due_time: &timer.due_time,
        period: &timer.period,
        ttl: &timer.ttl,
        callback: &timer.callback,
        policy: FailurePolicy::default(),
    }
}

/// Deletes a timer. Refuses a handler whose turn the node has stopped waiting for, because it could
/// delete the timer of a later turn.
pub fn delete(
    api: &ActorApi,
    actor: &ActorKey,
    source: WriteSource,
    name: &str,
) -> Result<(), ApiError> {
    api.actors
        .check_source(actor, source)
        .map_err(|error| ApiError::new(ApiCode::Conflict, error.to_string()))?;
    api.actors.delete_timer(actor, name);
    Ok(())
}
