//! The operations on timers. As in Dapr, they are possible only for types that this node's app
//! hosts.

use callboard_actors_core::timer::{self, TimerRequest};
use callboard_http::error::{ApiCode, ApiError};
use callboard_types::ActorKey;
use callboard_util::parse::names;

use super::errors;
use crate::WriteSource;
use crate::api::context::ActorApi;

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
