//! The actors API over HTTP: decodes requests for the [`operations`], and encodes responses as
//! JSON.
//!
//! The content type of a request is ignored, because the SDKs send different ones.

use bytes::Bytes;
use callboard_actors_core::timer::TimerRequest;
use callboard_app::caller::INGRESS_APP;
use callboard_app::method;
use callboard_dapr::reminder::ReminderRequest;
use callboard_http::body;
use callboard_http::body::Body;
use callboard_http::error::{ApiError, no_content};
use callboard_policy::path_readings;
use callboard_types::ActorKey;
use callboard_util::parse::json;
use http::{Request, Response};

use super::context::ActorApi;
use super::operations;
use super::route::ActorRoute;
use crate::WriteSource;

mod schedules;
mod state;

/// Handles one call of the actors API. Requests about reminders, timers and deletions are rare.
/// Their futures are boxed, so that those of calls and state stay small.
pub async fn handle(
    api: &ActorApi,
    route: ActorRoute,
    request: Request<Body>,
) -> Result<Response<Body>, ApiError> {
    let path = route.actor();
    let actor = operations::actor(api, path.actor_type.clone(), path.actor_id.clone())?;

    match route {
        ActorRoute::Method { method, .. } => {
            let _slot = api.calls.acquire_for_actor_call(
                request.version(),
                request.headers(),
                &actor.actor_type,
                &method,
            )?;
            invoke(api, &api.node.config.app_id, &actor, &method, request).await
        }
        ActorRoute::SaveState { .. } => state::save(api, &actor, request).await,
        ActorRoute::GetState { key, .. } => state::get(api, &actor, &key).await,
        ActorRoute::PutReminder { name, .. } => {
            let source = write_source(&request);
            let request = read_registration(api, request, ReminderRequest::from_json).await?;
            Box::pin(operations::reminders::put(
                api, &actor, source, &name, request,
            ))
            .await
            .map(|()| no_content())
        }
        ActorRoute::GetReminder { name, .. } => {
            Box::pin(schedules::get_reminder(api, &actor, &name)).await
        }
        ActorRoute::DeleteReminder { name, .. } => {
            Box::pin(schedules::delete_reminder(api, &actor, &name, request)).await
        }
        ActorRoute::ListReminders { .. } => Box::pin(schedules::list_reminders(api, &actor)).await,
        ActorRoute::GetTimer { name, .. } => {
            Box::pin(schedules::get_timer(api, &actor, &name)).await
        }
        ActorRoute::ListTimers { .. } => Box::pin(schedules::list_timers(api, &actor)).await,
        ActorRoute::PutTimer { name, .. } => {
            let source = write_source(&request);
            let request = read_registration(api, request, TimerRequest::from_json).await?;
            Box::pin(operations::timers::put(api, &actor, source, &name, request))
                .await
                .map(|()| no_content())
        }
        // Succeeds even if there is no such timer.
        ActorRoute::DeleteTimer { name, .. } => {
            operations::timers::delete(api, &actor, write_source(&request), &name)
                .map(|()| no_content())
        }
        ActorRoute::DeleteActor { .. } => {
            let _slot = api
                .calls
                .acquire_for_actor_type(request.version(), &actor.actor_type)?;
            let role = request.extensions().get().copied();
            let source = write_source(&request);
            Box::pin(operations::delete(api, &actor, source, role))
                .await
                .map(|()| no_content())
        }
    }
}

impl ActorApi {
    /// Calls a method of an actor for the HTTP ingress, with the checks and errors of this API.
    ///
    /// The path of `request` is the method.
    pub async fn call_from_ingress(
        &self,
        actor_type: String,
        id: String,
        request: Request<Body>,
    ) -> Response<Body> {
        let method = request.uri().path().trim_matches('/').to_owned();
        // An external client may have chosen the id, which becomes part of the path that the app
        // gets.
        if let Err(error) = path_readings::check_external_id(&id) {
            return ApiError::bad_request(error).into_response();
        }

        let response = match operations::actor(self, actor_type.into(), id.into()) {
            Ok(actor) => invoke(self, INGRESS_APP, &actor, &method, request).await,
            Err(error) => Err(error),
        };
        response.unwrap_or_else(ApiError::into_response)
    }
}

/// Calls a method of an actor. `caller` is the app id that the actor sees.
async fn invoke(
    api: &ActorApi,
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
        .collect(api.node.config.http.max_body)
        .await
        .map_err(|error| ApiError::from_body_error(error, read_error))?;

    let call = operations::ActorCall {
        caller,
        method: &method,
        query: head.uri.query(),
        headers: head.headers,
        body,
        timeout: None,
    };
    Ok(operations::invoke(api, actor, call).await?.map(Body::full))
}

fn write_source(request: &Request<Body>) -> WriteSource {
    operations::write_source(request.headers(), request.extensions())
}

/// Reads the whole body of a request.
async fn read_body(api: &ActorApi, request: Request<Body>) -> Result<Bytes, ApiError> {
    let body = request
        .into_body()
        .collect(api.node.config.http.max_body)
        .await;
    body.map_err(|error| ApiError::from_body_error(error, ApiError::malformed))
}

/// Reads a reminder or a timer from the body of a request. As in Dapr, errors in the body are
/// reported before those in the name.
async fn read_registration<T>(
    api: &ActorApi,
    request: Request<Body>,
    parse: fn(&[u8]) -> Result<T, json::Error>,
) -> Result<T, ApiError> {
    parse(&read_body(api, request).await?).map_err(ApiError::malformed)
}
