//! The operations of the actors API, shared by HTTP and gRPC. They check names, call
//! [`Actors`](crate::Actors), and turn its errors into API errors.
//!
//! `call` invokes methods; `state`, `reminders` and `timers` handle an actor's data. `transaction`
//! parses state transactions, and `errors` has Dapr's codes and texts.

mod call;
pub mod errors;
pub mod reminders;
pub mod state;
pub mod timers;
pub mod transaction;

use std::sync::Arc;

use callboard_actors_core::mailbox::TurnRefusal;
use callboard_cluster_core::OperatorRole;
use callboard_http::error::{ApiCode, ApiError};
use callboard_http::trace_context::TraceContext;
use callboard_types::{ActorKey, RESERVED_TYPE_PREFIX};
use callboard_util::parse::names;
use http::{Extensions, HeaderMap};

use super::context::ActorApi;
use crate::owner::Error as OwnerError;
use crate::{Error, WriteSource};
pub use call::{ActorCall, invoke};

/// Checks the names, and returns the actor. Refuses reserved types.
pub fn actor(
    api: &ActorApi,
    actor_type: Arc<str>,
    actor_id: Arc<str>,
) -> Result<ActorKey, ApiError> {
    names::check_type(&actor_type).map_err(ApiError::bad_request)?;
    names::check_id(&actor_id).map_err(ApiError::bad_request)?;
    let actor = api.actors.key(actor_type, actor_id);
    callboard_machine::partition::check_actor(&actor).map_err(ApiError::bad_request)?;
    check_reserved(&actor.actor_type)?;
    Ok(actor)
}

/// Identifies the source of a write from the context of its request. The node has added a
/// `traceparent` to each request by now, so only its extension [`TraceContext`] tells whether it
/// came with one.
pub fn write_source(headers: &HeaderMap, extensions: &Extensions) -> WriteSource {
    let caller_trace = extensions
        .get::<TraceContext>()
        .filter(|trace| trace.parent.is_some());
    WriteSource::from_request(caller_trace.map(|trace| trace.context), headers)
}

fn check_reserved(actor_type: &str) -> Result<(), ApiError> {
    if !actor_type.starts_with(RESERVED_TYPE_PREFIX) {
        return Ok(());
    }

    let message = format!(
        "actor type \"{actor_type}\" is reserved for the Dapr workflow runtime; direct actor API \
         access is not permitted"
    );
    Err(ApiError::new(ApiCode::ActorTypeReserved, message))
}

/// Checks that this node's app hosts the actor's type. Only such apps may use the actor's state.
async fn check_host(api: &ActorApi, actor: &ActorKey) -> Result<(), ApiError> {
    if api.actors.is_active(actor) || Box::pin(api.actors.hosts_actor(actor)).await {
        return Ok(());
    }

    let message = format!(
        "only an app that hosts the actor type {} may use the state of its actors",
        actor.actor_type
    );
    Err(ApiError::new(ApiCode::PermissionDenied, message))
}

/// Deletes the actor's state and reminders in one commit. `role` is set if the caller has the token
/// of an operator.
pub async fn delete(
    api: &ActorApi,
    actor: &ActorKey,
    source: WriteSource,
    role: Option<OperatorRole>,
) -> Result<(), ApiError> {
    if role != Some(OperatorRole::Operator) {
        check_host(api, actor).await?;
        api.actors
            .check_source(actor, source)
            .map_err(|error| errors::DELETE_ACTOR.api_error(&error))?;
    }

    match api.actors.delete(actor).await {
        Ok(()) => Ok(()),
        Err(Error::Owner(OwnerError::Refused(refusal @ TurnRefusal::TurnRunning))) => {
            Err(ApiError::new(ApiCode::Conflict, refusal.to_string()))
        }
        Err(error) => Err(errors::DELETE_ACTOR.api_error(&error)),
    }
}
