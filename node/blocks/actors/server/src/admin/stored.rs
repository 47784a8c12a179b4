//! One stored actor: an operator reads it, calls it, changes its state, or deletes it.
//!
//! SDKs keep the state of an active actor in memory. So the owner ends the activation before each
//! change, and the next call reads the state again.

use std::time::Duration;

use bytes::Bytes;
use callboard_actors_core::mailbox::TurnRefusal;
use callboard_admin::body::{InvalidBody, RawJson};
use callboard_admin::data::{ActorStateLine, MethodAnswer, StoredActor};
use callboard_admin::requests::{
    CallActor, DeleteActor, DeleteActorValue, GetActor, SetActorValue,
};
use callboard_app::method;
use callboard_base::clock;
use callboard_handler::cursor::{decode_cursor, encode_cursor};
use callboard_handler::idempotency::{KEY_HEADERS, invalid_key};
use callboard_handler::texts::preview;
use callboard_http::error::{ApiCode, ApiError};
use callboard_machine::partition::{ActorOp, check_actor};
use callboard_raft::StateRow;
use callboard_types::ActorKey;
use callboard_util::human::rfc3339;
use callboard_util::parse::json::compact;
use callboard_util::parse::names;
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{HeaderMap, StatusCode};
use serde_json::value::RawValue;

use super::context::ActorAdmin;
use super::errors::{no_state, read_failed, write_failed};
use super::namespaces::namespace_for_type;
use super::schedules;
use crate::Error;
use crate::api::errors::{DELETE_ACTOR, EndpointErrors, SAVE_STATE};
use crate::api::operations::{ActorCall, invoke};
use crate::api::transaction::parse_etag;
use crate::owner::Error as OwnerError;

/// The maximum number of reminders listed for an actor.
const MAX_REMINDERS: usize = 100;
/// The number of reminders listed if their data is too large for one response.
const MAX_LARGE_REMINDERS: usize = 2;
/// The maximum number of attempts of a change, which the owner refuses while a turn runs.
const MAX_ATTEMPTS: usize = 100;
const RETRY_DELAY: Duration = Duration::from_millis(30);
/// The app id that an actor sees as its caller.
const CALLER: &str = "callboard-operator";

/// Returns one page of an actor's state, and its first reminders.
///
/// # Errors
///
/// A name or the cursor is invalid, or the actor's partition cannot be read.
pub async fn actor(admin: &ActorAdmin, request: GetActor) -> Result<StoredActor, ApiError> {
    let actor = resolve_actor(
        admin,
        request.namespace.as_deref(),
        &request.actor_type,
        &request.id,
    )?;

    let limit = request.limit.0;
    let after = decode_cursor::<1>(request.after.as_deref())?;
    let after = after.as_ref().map(|[key]| key.as_str());
    let (mut rows, more) = admin
        .actors
        .state_page(&actor, after)
        .await
        .map_err(read_failed)?;
    let more = more || rows.len() > limit;
    rows.truncate(limit);

    let (reminders, max_reminders) = match admin.actors.reminders(&actor, MAX_REMINDERS + 1).await {
        Err(Error::Owner(OwnerError::TooLarge(_))) => (
            admin
                .actors
                .reminders(&actor, MAX_LARGE_REMINDERS + 1)
                .await,
            MAX_LARGE_REMINDERS,
        ),
        found => (found, MAX_REMINDERS),
    };
    let reminders = reminders.map_err(read_failed)?;

    let next = if more {
        rows.last().map(|row| encode_cursor(&[row.key.as_str()]))
    } else {
        None
    };
    Ok(StoredActor {
        namespace: actor.namespace.to_string(),
        actor_type: actor.actor_type.to_string(),
        id: actor.actor_id.to_string(),
        state: rows.iter().map(state_line).collect(),
        next,
        reminders: reminders
            .iter()
            .take(max_reminders)
            .map(|(name, row)| schedules::schedule_line(admin, &actor, name, row))
            .collect(),
        more_reminders: reminders.len() > max_reminders,
    })
}

/// Calls a method of an actor.
///
/// The app's response is sent as text inside JSON. Otherwise a browser could take it for a page of
/// the node.
///
/// # Errors
///
/// A name is invalid, no app hosts the type, or the call fails.
pub async fn call(
    admin: &ActorAdmin,
    request: CallActor,
    body: Bytes,
    request_headers: &HeaderMap,
) -> Result<MethodAnswer, ApiError> {
    let actor = resolve_actor(
        admin,
        request.namespace.as_deref(),
        &request.actor_type,
        &request.id,
    )?;
    let method = method::normalize(&request.method).map_err(ApiError::bad_request)?;

    // Fail at once for an unknown type, which is probably misspelled: the router would wait for a
    // host of it.
    let has_host = !admin
        .view
        .borrow()
        .hosts(&actor.namespace, &actor.actor_type)
        .is_empty();
    if !has_host && !admin.actors.knows_type(&actor) {
        return Err(ApiError::new(
            ApiCode::NotFound,
            format!("no app hosts the actor type {}", actor.actor_type),
        ));
    }

    // Forward only the idempotency key. The other headers have the operator's credentials, which
    // the app must not get.
    let mut headers = HeaderMap::new();
    for name in KEY_HEADERS {
        for value in request_headers.get_all(&name) {
            headers
                .try_append(&name, value.clone())
                .map_err(|_| invalid_key())?;
        }
    }
    // Some SDKs refuse an empty body that claims to be JSON.
    if !body.is_empty() {
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    }

    let started_at = clock::monotonic();
    let call = ActorCall {
        caller: CALLER,
        method: &method,
        query: None,
        headers,
        body,
        timeout: None,
    };
    let response = Box::pin(invoke(&admin.api, &actor, call))
        .await
        .map_err(|error| {
            if error.code == ApiCode::ActorInvokeMethod {
                error.with_status(StatusCode::BAD_GATEWAY)
            } else {
                error
            }
        })?;
    let duration_ms = clock::monotonic()
        .saturating_since(started_at)
        .as_secs_f64()
        * 1e3;

    let (body, is_partial) = preview(response.body());
    Ok(MethodAnswer {
        status: response.status().as_u16(),
        body,
        is_partial,
        duration_ms,
    })
}

/// Sets one value of an actor's state, and keeps its expiry.
///
/// # Errors
///
/// The request is invalid, the etag does not match, the actor stays busy, or the write fails.
pub async fn set_value(
    admin: &ActorAdmin,
    request: SetActorValue,
    body: RawJson,
) -> Result<(), ApiError> {
    let actor = resolve_actor(
        admin,
        request.namespace.as_deref(),
        &request.actor_type,
        &request.id,
    )?;
    let key = request.key.as_str();
    let not_json =
        |error: InvalidBody| ApiError::bad_request(format_args!("the value is not JSON: {error}"));
    let json = body.parse::<&RawValue>().map_err(not_json)?;
    let value = Bytes::from(compact(json.get()).into_owned());

    let expires_at = admin
        .actors
        .state(&actor, key)
        .await
        .map_err(read_failed)?
        .and_then(|old| old.expires_at);

    edit(
        admin,
        request.etag.as_deref(),
        &actor,
        key,
        ActorOp::Upsert {
            key: key.to_owned(),
            value,
            expires_at,
        },
    )
    .await
}

/// Deletes one value of an actor's state.
///
/// # Errors
///
/// There is no such value, the etag does not match, the actor stays busy, or the write fails.
pub async fn delete_value(admin: &ActorAdmin, request: DeleteActorValue) -> Result<(), ApiError> {
    let actor = resolve_actor(
        admin,
        request.namespace.as_deref(),
        &request.actor_type,
        &request.id,
    )?;
    let key = request.key.as_str();
    admin
        .actors
        .state(&actor, key)
        .await
        .map_err(read_failed)?
        .ok_or_else(no_state)?;

    edit(
        admin,
        request.etag.as_deref(),
        &actor,
        key,
        ActorOp::Delete {
            key: key.to_owned(),
        },
    )
    .await
}

/// Deletes an actor's state and reminders.
///
/// # Errors
///
/// A name is invalid or unknown, the actor stays busy, or the write fails.
pub async fn delete(admin: &ActorAdmin, request: DeleteActor) -> Result<(), ApiError> {
    let actor = resolve_actor(
        admin,
        request.namespace.as_deref(),
        &request.actor_type,
        &request.id,
    )?;
    // The data of a type that no app hosts any more can still be deleted.
    if !admin.actors.knows_type(&actor) {
        let (state, _) = admin
            .actors
            .state_page(&actor, None)
            .await
            .map_err(read_failed)?;
        let reminders = admin
            .actors
            .reminders(&actor, 1)
            .await
            .map_err(read_failed)?;
        if state.is_empty() && reminders.is_empty() {
            let message = format!(
                "no app has the actor type {}, and nothing is stored for this actor",
                actor.actor_type
            );
            return Err(ApiError::new(ApiCode::NotFound, message));
        }
    }

    retry_between_turns(DELETE_ACTOR, || admin.actors.delete(&actor)).await
}

/// Applies `change` to one key between two turns, on condition of `etag` if there is one.
async fn edit(
    admin: &ActorAdmin,
    etag: Option<&str>,
    actor: &ActorKey,
    key: &str,
    change: ActorOp,
) -> Result<(), ApiError> {
    let mut ops = Vec::new();
    if let Some(etag) = etag {
        let revision = Some(parse_etag(etag).map_err(ApiError::bad_request)?);
        ops.push(ActorOp::Expect {
            key: key.to_owned(),
            revision,
        });
    }
    ops.push(change);

    retry_between_turns(SAVE_STATE, || admin.actors.edit(actor, ops.clone())).await
}

/// Repeats a change until it finds the actor between two turns. A refused change has had no effect.
async fn retry_between_turns<F: Future<Output = Result<(), Error>>>(
    errors: EndpointErrors,
    change: impl Fn() -> F,
) -> Result<(), ApiError> {
    for _ in 0..MAX_ATTEMPTS {
        match Box::pin(change()).await {
            Ok(()) => return Ok(()),
            Err(Error::Owner(OwnerError::Refused(TurnRefusal::TurnRunning))) => {}
            Err(error) if error.is_conflict() => {
                return Err(ApiError::new(
                    ApiCode::Conflict,
                    "the value has changed since it was read: read it again",
                ));
            }
            Err(error) => return Err(write_failed(errors, &error)),
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }

    Err(ApiError::new(
        ApiCode::Conflict,
        "the actor is busy with calls, so nothing was changed: try again",
    ))
}

fn resolve_actor(
    admin: &ActorAdmin,
    namespace: Option<&str>,
    actor_type: &str,
    id: &str,
) -> Result<ActorKey, ApiError> {
    names::check_type(actor_type).map_err(ApiError::bad_request)?;
    names::check_id(id).map_err(ApiError::bad_request)?;

    let actor = ActorKey::new(
        namespace_for_type(&admin.actors, namespace, actor_type)?,
        actor_type,
        id,
    );
    check_actor(&actor).map_err(ApiError::bad_request)?;
    Ok(actor)
}

/// Describes a state row, with a preview of its value.
pub fn state_line(row: &StateRow) -> ActorStateLine {
    let (value, is_partial) = preview(&row.value.value);
    ActorStateLine {
        key: row.key.clone(),
        value,
        is_partial,
        size: row.value.value.len() as u64,
        etag: row.value.revision.to_string(),
        expires_at: row.value.expires_at.map(rfc3339),
    }
}
