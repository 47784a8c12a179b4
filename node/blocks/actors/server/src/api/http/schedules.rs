//! The HTTP handlers that read and list reminders and timers, and delete reminders.

use callboard_dapr::reminder::ScheduleView;
use callboard_http::body::Body;
use callboard_http::error::{ApiError, json, no_content};
use callboard_types::ActorKey;
use callboard_util::parse::json::quoted;
use http::{Request, Response};
use serde_json::value::RawValue;

use super::{read_body, write_source};
use crate::api::context::ActorApi;
use crate::api::operations::{reminders, timers};

pub async fn get_reminder(
    api: &ActorApi,
    actor: &ActorKey,
    name: &str,
) -> Result<Response<Body>, ApiError> {
    let reminder = reminders::get(api, actor, name).await?;
    Ok(json(reminders::view(actor, &reminder).to_json()))
}

pub async fn delete_reminder(
    api: &ActorApi,
    actor: &ActorKey,
    name: &str,
    request: Request<Body>,
) -> Result<Response<Body>, ApiError> {
    let source = write_source(&request);
    let body = read_body(api, request).await?;
    // The body is not used, but one that is not JSON is refused.
    if !body.is_empty() {
        serde_json::from_slice::<&RawValue>(&body).map_err(ApiError::malformed)?;
    }

    reminders::delete(api, actor, source, name)
        .await
        .map(|()| no_content())
}

pub async fn list_reminders(api: &ActorApi, actor: &ActorKey) -> Result<Response<Body>, ApiError> {
    let found = reminders::list_for_actor(api, actor).await?;
    let views = found
        .iter()
        .map(|(name, reminder)| (name, reminders::view(actor, reminder)));
    Ok(named_list("reminders", views))
}

pub async fn get_timer(
    api: &ActorApi,
    actor: &ActorKey,
    name: &str,
) -> Result<Response<Body>, ApiError> {
    let timer = timers::get(api, actor, name).await?;
    Ok(json(timers::view(actor, &timer).to_json()))
}

pub async fn list_timers(api: &ActorApi, actor: &ActorKey) -> Result<Response<Body>, ApiError> {
    let found = timers::list(api, actor).await?;
    let views = found
        .iter()
        .map(|(name, timer)| (name, timers::view(actor, timer)));
    Ok(named_list("timers", views))
}

/// Responds with an object whose `member` lists the views, each with its `name`.
fn named_list<'a>(
    member: &str,
    views: impl Iterator<Item = (&'a String, ScheduleView<'a>)>,
) -> Response<Body> {
    let mut out = format!("{{\"{member}\":[");
    for (index, (name, view)) in views.enumerate() {
        if index > 0 {
            out.push(',');
        }
        let view = view.to_json();
        out.push_str("{\"name\":");
        out.push_str(&quoted(name));
        out.push(',');
        // Continue the object with the members of the view, up to its closing brace.
        out.push_str(view.strip_prefix('{').unwrap_or(&view));
    }
    out.push_str("]}");
    json(out)
}
