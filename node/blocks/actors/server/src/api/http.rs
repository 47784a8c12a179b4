//! The actors API over HTTP: decodes requests for the [operations](crate::operations::actors), and
//! encodes responses as JSON.
//!
//! The content type of a request is ignored, because the SDKs send different ones.

use std::sync::Arc;

use bytes::Bytes;
use callboard_actors::WriteSource;
use callboard_actors_core::timer::TimerRequest;
use callboard_dapr::reminder::ReminderRequest;
use callboard_http::body;
use callboard_http::body::Body;
use callboard_http::error::{ApiError, no_content};
use callboard_ingress_server::ActorCaller;
use callboard_invoke::identity::INGRESS_APP;
use callboard_invoke::{CallShares, method};
use callboard_policy::path_readings;
use callboard_types::ActorKey;
use callboard_util::parse::json;
use http::{Request, Response};

use super::route::ActorRoute;
use crate::context::NodeContext;
use crate::operations::actors as api;

mod reminders;
mod state;

/// Handles one call of the actors API. Requests about reminders, timers and deletions are rare.
/// Their futures are boxed, so that those of calls and state stay small.
pub async fn handle(
    node: &Arc<NodeContext>,
    calls: &CallShares,
    route: ActorRoute,
    request: Request<Body>,
) -> Result<Response<Body>, ApiError> {
    let path = route.actor();
    let actor = api::actor(node, path.actor_type.clone(), path.actor_id.clone())?;

    match route {
        ActorRoute::Method { method, .. } => {
            let _slot = calls.acquire_for_actor_call(
                request.version(),
                request.headers(),
                &actor.actor_type,
            )?;
            invoke(node, &node.config.app_id, &actor, &method, request).await
        }
        ActorRoute::SaveState { .. } => state::save(node, &actor, request).await,
        ActorRoute::GetState { key, .. } => state::get(node, &actor, &key).await,
        ActorRoute::PutReminder { name, .. } => {
            let source = write_source(&request);
            let request = read_registration(node, request, ReminderRequest::from_json).await?;
            Box::pin(api::reminders::put(node, &actor, source, &name, request))
                .await
                .map(|()| no_content())
        }
        ActorRoute::GetReminder { name, .. } => Box::pin(reminders::get(node, &actor, &name)).await,
        ActorRoute::DeleteReminder { name, .. } => {
            Box::pin(reminders::delete(node, &actor, &name, request)).await
        }
        ActorRoute::ListReminders { .. } => Box::pin(reminders::list(node, &actor)).await,
        ActorRoute::PutTimer { name, .. } => {
            let source = write_source(&request);
            let request = read_registration(node, request, TimerRequest::from_json).await?;
            Box::pin(api::timers::put(node, &actor, source, &name, request))
                .await
                .map(|()| no_content())
        }
        // Succeeds even if there is no such timer.
        ActorRoute::DeleteTimer { name, .. } => {
            api::timers::delete(node, &actor, write_source(&request), &name).map(|()| no_content())
        }
        ActorRoute::DeleteActor { .. } => {
            let _slot = calls.acquire_for_actor_type(request.version(), &actor.actor_type)?;
            let role = request.extensions().get().copied();
            let source = write_source(&request);
            Box::pin(api::delete(node, &actor, source, role))
                .await
                .map(|()| no_content())
        }
    }
}

/// Lets the HTTP ingress call methods of actors, with the checks and errors of this API. The path
/// of the request is the method. The reference to the node is weak, because the node owns the
/// ingress.
pub fn actor_caller(node: &Arc<NodeContext>) -> ActorCaller {
    let node = Arc::downgrade(node);
    Arc::new(move |kind, id, request| {
        let node = node.upgrade();
        Box::pin(async move {
            let Some(node) = node else {
                return ApiError::bad_request("the node has stopped").into_response();
            };

            let method = request.uri().path().trim_matches('/').to_owned();
            // A client may have chosen the id.
            if let Err(error) = path_readings::check_external_id(&id) {
                return ApiError::bad_request(error).into_response();
            }

            let response = match api::actor(&node, kind.into(), id.into()) {
                Ok(actor) => invoke(&node, INGRESS_APP, &actor, &method, request).await,
                Err(error) => Err(error),
            };
            response.unwrap_or_else(ApiError::into_response)
        })
    })
}

/// Calls a method of an actor. `caller` is the app id that the actor sees.
async fn invoke(
    node: &NodeContext,
    caller: &str,
    actor: &ActorKey,
    method: &str,
    request: Request<Body>,
) -> Result<Response<Body>, ApiError> {
    let method = method::normalize(method).map_err(ApiError::bad_request)?;
    let (head, body) = request.into_parts();
    let read_error =
        |error: body::Error| ApiError::bad_request(format_args!("failed to read body: {error}"));
    let body = body
        .collect(node.config.http.max_body)
        .await
        .map_err(|error| ApiError::from_body_error(error, read_error))?;

    let call = api::ActorCall {
        caller,
        method: &method,
        query: head.uri.query(),
        headers: head.headers,
        body,
        timeout: None,
    };
    Ok(api::invoke(node, actor, call).await?.map(Body::full))
}

fn write_source(request: &Request<Body>) -> WriteSource {
    api::write_source(request.headers(), request.extensions())
}

/// Reads the whole body of a request.
async fn read_body(node: &NodeContext, request: Request<Body>) -> Result<Bytes, ApiError> {
    let body = request.into_body().collect(node.config.http.max_body).await;
    body.map_err(|error| ApiError::from_body_error(error, ApiError::malformed))
}

/// Reads a reminder or a timer from the body of a request. As in Dapr, errors in the body come
/// before those in the name.
async fn read_registration<T>(
    node: &NodeContext,
    request: Request<Body>,
    parse: fn(&[u8]) -> Result<T, json::Error>,
) -> Result<T, ApiError> {
    parse(&read_body(node, request).await?).map_err(ApiError::malformed)
}
