//! The operations of the actors API on an actor's state, shared by HTTP and gRPC.

use std::fmt::Display;

use callboard_http::error::{ApiCode, ApiError};
use callboard_machine::partition::{ActorOp, StateValue};
use callboard_types::{ActorKey, Timestamp};

use super::{check_host, errors};
use crate::api::context::ActorApi;
use crate::{Error, WriteSource};

/// Commits a transaction for an actor that is active in this node's app. `ops` is an error if the
/// request was malformed; as in Dapr, the error for an actor that is not active takes precedence
/// over that.
pub async fn save<E: Display>(
    api: &ActorApi,
    actor: &ActorKey,
    source: WriteSource,
    ops: Result<Vec<ActorOp>, E>,
    now: Timestamp,
) -> Result<(), ApiError> {
    check_store_chosen(api)?;
    let ops = match ops {
        Ok(ops) => ops,
        Err(_) if !api.actors.is_active(actor) => return Err(not_active(&Error::NotActive)),
        Err(malformed) => return Err(errors::SAVE_STATE.error(malformed)),
    };

    match api.actors.transact(actor, source, ops, now).await {
        Ok(()) => Ok(()),
        Err(error @ (Error::NotActive | Error::Orphan(_))) => Err(not_active(&error)),
        Err(error) => Err(errors::SAVE_STATE.api_error(&error)),
    }
}

/// Returns the value under `key`, or `None` if there is none or it is empty.
pub async fn get(
    api: &ActorApi,
    actor: &ActorKey,
    key: &str,
) -> Result<Option<StateValue>, ApiError> {
    check_store_chosen(api)?;
    check_host(api, actor).await?;
    let value = api
        .actors
        .app_state(actor, key)
        .await
        .map_err(|error| errors::GET_STATE.api_error(&error))?;
    Ok(value.filter(|value| !value.value.is_empty()))
}

/// Returns when a value expires, in the format of the API.
pub fn expiry(value: &StateValue) -> Option<String> {
    let at = chrono::DateTime::from_timestamp_micros(value.expires_at?.as_micros())?;
    Some(at.to_rfc3339_opts(chrono::SecondsFormat::Secs, true))
}

/// Fails while the state of actors may be on a remote server, which the node does not contact.
fn check_store_chosen(api: &ActorApi) -> Result<(), ApiError> {
    let checked = api
        .node
        .resources
        .check_chosen(|remote| remote.is_actor_store);
    checked.map_err(|remote| ApiError::new(ApiCode::StateStoreNotConfigured, remote.to_string()))
}

fn not_active(error: &Error) -> ApiError {
    ApiError::new(ApiCode::ActorInstanceMissing, error.to_string())
}
