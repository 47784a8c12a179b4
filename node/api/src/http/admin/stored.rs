//! One stored actor: an operator reads it, calls it, changes its state, or deletes it. The routes are listed in
//! [`callboard_admin::data`].
//!
//! SDKs keep the state of an active actor in memory. So the owner ends the activation before each change, and the next
//! call reads the state again.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use callboard_actors::Error;
use callboard_actors::owner::Error as OwnerError;
use callboard_admin::data::{ActorStateLine, MethodAnswer, StoredActor};
use callboard_base::clock;
use callboard_engine::actor::mailbox::TurnRefusal;
use callboard_engine::parse::json::compact;
use callboard_engine::parse::names;
use callboard_engine::placement::bucket::is_of_buckets;
use callboard_http::body::Body;
use callboard_http::error::{ApiCode, ApiError, json as json_answer, no_content};
use callboard_invoke::method;
use callboard_machine::partition::{ActorOp, CommandRejection, check_actor};
use callboard_raft::StateRow;
use callboard_types::ActorKey;
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{HeaderMap, Request, Response};
use serde::Serialize;
use serde_json::value::RawValue;

use super::{QueryParameters, cursor, no_state, rfc3339, schedules, unavailable};
use crate::context::NodeContext;
use crate::operations::actors::errors::{DELETE_ACTOR, EndpointErrors, SAVE_STATE};
use crate::operations::actors::transaction::revision;
use crate::operations::actors::{ActorCall, invoke};
use crate::operations::idempotency::{KEY_HEADERS, invalid_key};

/// How much of a value or an answer is shown.
const SHOWN_BYTES: usize = 64 << 10;
/// How many reminders of an actor are shown, and how many if their data is too large for one answer.
const REMINDERS_SHOWN: usize = 100;
const LARGE_REMINDERS_SHOWN: usize = 2;
/// An owner refuses a change while a turn runs. The change is tried this often, with this pause.
const TRIES: usize = 100;
const PAUSE: Duration = Duration::from_millis(30);
/// The app id that an actor sees as its caller.
const CALLER: &str = "callboard-operator";

pub async fn actor(node: &NodeContext, query: &QueryParameters) -> Result<Response<Body>, ApiError> {
    let (actor, limit, after) = (actor_of(node, query)?, query.limit()?, query.after::<1>()?);
    let after = after.as_ref().map(|[key]| key.as_str());
    let (mut rows, more) = node.actors.state_page(&actor, after).await.map_err(unavailable)?;
    let more = more || rows.len() > limit;
    rows.truncate(limit);
    let (reminders, shown) = match node.actors.reminders(&actor, REMINDERS_SHOWN + 1).await {
        Err(Error::Owner(OwnerError::TooLarge(_))) => {
            (node.actors.reminders(&actor, LARGE_REMINDERS_SHOWN + 1).await, LARGE_REMINDERS_SHOWN)
        }
        found => (found, REMINDERS_SHOWN),
    };
    let reminders = reminders.map_err(unavailable)?;
    Ok(answer(&StoredActor {
        namespace: actor.namespace.to_string(),
        actor_type: actor.actor_type.to_string(),
        id: actor.actor_id.to_string(),
        state: rows.iter().map(state_line).collect(),
        next: rows.last().filter(|_| more).map(|row| cursor(&[row.key.as_str()])),
        reminders: reminders.iter().take(shown).map(|(name, row)| schedules::line(node, &actor, name, row)).collect(),
        more_reminders: reminders.len() > shown,
    }))
}

/// The app's answer is sent as text inside JSON. Otherwise a browser could take it for a page of the node.
pub async fn call(
    node: &NodeContext,
    query: &QueryParameters,
    request: Request<Body>,
) -> Result<Response<Body>, ApiError> {
    let actor = actor_of(node, query)?;
    let method = method::normalize(required(query, "method")?).map_err(ApiError::bad_request)?;
    // The other headers have the operator's credentials, which the app must not get.
    let mut headers = HeaderMap::new();
    for name in KEY_HEADERS {
        for value in request.headers().get_all(&name) {
            headers.try_append(&name, value.clone()).map_err(|_| invalid_key())?;
        }
    }
    let body = body_of(request, node.config.http.max_body).await?;
    // Some SDKs refuse an empty body that claims to be JSON.
    if !body.is_empty() {
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    }
    let begun = clock::monotonic();
    let call = ActorCall { caller: CALLER, method: &method, query: None, headers, body, timeout: None };
    let response = Box::pin(invoke(node, &actor, call)).await?;
    let duration_ms = clock::monotonic().saturating_since(begun).as_secs_f64() * 1e3;
    let (body, is_partial) = shown(response.body());
    Ok(answer(&MethodAnswer { status: response.status().as_u16(), body, is_partial, duration_ms }))
}

pub async fn set_value(
    node: &NodeContext,
    query: &QueryParameters,
    request: Request<Body>,
) -> Result<Response<Body>, ApiError> {
    let (actor, key) = (actor_of(node, query)?, required(query, "key")?);
    let body = body_of(request, node.config.http.max_body).await?;
    let not_json = |error: serde_json::Error| ApiError::bad_request(format_args!("the value is not JSON: {error}"));
    let value = Bytes::from(compact(serde_json::from_slice::<&RawValue>(&body).map_err(not_json)?.get()).into_owned());
    let expires_at = node.actors.state(&actor, key).await.map_err(unavailable)?.and_then(|old| old.expires_at);
    edit(node, query, &actor, key, ActorOp::Upsert { key: key.to_owned(), value, expires_at }).await
}

pub async fn delete_value(node: &NodeContext, query: &QueryParameters) -> Result<Response<Body>, ApiError> {
    let (actor, key) = (actor_of(node, query)?, required(query, "key")?);
    node.actors.state(&actor, key).await.map_err(unavailable)?.ok_or_else(no_state)?;
    edit(node, query, &actor, key, ActorOp::Delete { key: key.to_owned() }).await
}

pub async fn delete(node: &NodeContext, query: &QueryParameters) -> Result<Response<Body>, ApiError> {
    let actor = actor_of(node, query)?;
    between_turns(DELETE_ACTOR, || node.actors.delete(&actor)).await
}

async fn edit(
    node: &NodeContext,
    query: &QueryParameters,
    actor: &ActorKey,
    key: &str,
    change: ActorOp,
) -> Result<Response<Body>, ApiError> {
    let mut ops = Vec::new();
    if let Some(etag) = query.given("etag") {
        let revision = Some(revision(etag).map_err(ApiError::bad_request)?);
        ops.push(ActorOp::Expect { key: key.to_owned(), revision });
    }
    ops.push(change);
    between_turns(SAVE_STATE, || node.actors.edit(actor, ops.clone())).await
}

/// Repeats a change until it finds the actor between two turns. A refused change has had no effect.
async fn between_turns<F: Future<Output = Result<(), Error>>>(
    errors: EndpointErrors,
    change: impl Fn() -> F,
) -> Result<Response<Body>, ApiError> {
    for _ in 0..TRIES {
        match Box::pin(change()).await {
            Ok(()) => return Ok(no_content()),
            Err(Error::Owner(OwnerError::Refused(TurnRefusal::TurnRunning))) => {}
            Err(Error::Owner(OwnerError::Rejected(CommandRejection::Unexpected { .. }))) => {
                return Err(ApiError::new(ApiCode::Conflict, "the value has changed since it was read: read it again"));
            }
            Err(error) => return Err(errors.answer(&error)),
        }
        tokio::time::sleep(PAUSE).await;
    }
    Err(ApiError::new(ApiCode::Conflict, "the actor is busy with calls, so nothing was changed: try again"))
}

fn actor_of(node: &NodeContext, query: &QueryParameters) -> Result<ActorKey, ApiError> {
    let (actor_type, id) = (required(query, "type")?, required(query, "id")?);
    names::check_type(actor_type).map_err(ApiError::bad_request)?;
    names::check_id(id).map_err(ApiError::bad_request)?;
    let actor = ActorKey::new(namespace_of_type(node, query, actor_type)?, actor_type, id);
    check_actor(&actor).map_err(ApiError::bad_request)?;
    Ok(actor)
}

/// The namespace that a request about an actor type means.
pub fn namespace_of_type(node: &NodeContext, query: &QueryParameters, actor_type: &str) -> Result<String, ApiError> {
    let meta = node.actors.meta().borrow().clone();
    let with_type = meta.types.keys().filter(|(_, name)| name == actor_type).map(|(namespace, _)| namespace.as_str());
    choose_namespace(node, query, with_type.collect())
}

/// The namespace that the request names. Else that of this node, unless only others have what the request is about.
pub fn choose_namespace(
    node: &NodeContext,
    query: &QueryParameters,
    having: BTreeSet<&str>,
) -> Result<String, ApiError> {
    let own = node.actors.namespace();
    match (query.given("namespace"), Vec::from_iter(having).as_slice()) {
        (Some(named), _) if is_of_buckets(named) => Err(ApiError::bad_request("namespace must not have a NUL")),
        (Some(named), _) => Ok(named.to_owned()),
        (None, [only]) => Ok((*only).to_owned()),
        (None, all) if all.is_empty() || all.contains(&own) => Ok(own.to_owned()),
        (None, all) => {
            let why = format!("the namespaces {} have that name; name one with --namespace", all.join(", "));
            Err(ApiError::new(ApiCode::Conflict, why))
        }
    }
}

fn state_line(row: &StateRow) -> ActorStateLine {
    let (value, is_partial) = shown(&row.value.value);
    ActorStateLine {
        key: row.key.clone(),
        value,
        is_partial,
        size: row.value.value.len() as u64,
        etag: row.value.revision.to_string(),
        expires_at: row.value.expires_at.map(rfc3339),
    }
}

/// The beginning of some bytes as text, and whether that text differs from them.
pub fn shown(bytes: &[u8]) -> (String, bool) {
    let text = String::from_utf8_lossy(&bytes[..bytes.len().min(SHOWN_BYTES)]).into_owned();
    let is_partial = text.as_bytes() != bytes;
    (text, is_partial)
}

pub fn required<'a>(query: &'a QueryParameters, name: &str) -> Result<&'a str, ApiError> {
    query.given(name).ok_or_else(|| ApiError::bad_request(format_args!("{name} is missing")))
}

pub async fn body_of(request: Request<Body>, most: u64) -> Result<Bytes, ApiError> {
    request.into_body().collect(most).await.map_err(|error| ApiError::unread(error, ApiError::body_read))
}

pub fn answer(value: &impl Serialize) -> Response<Body> {
    json_answer(serde_json::to_vec(value).unwrap_or_default())
}
