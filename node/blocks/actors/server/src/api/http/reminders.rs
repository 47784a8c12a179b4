//! The HTTP handlers that read, list and delete reminders.

use callboard_http::body::Body;
use callboard_http::error::{ApiError, json, no_content};
use callboard_types::ActorKey;
use http::{Request, Response};
use serde_json::value::RawValue;

use super::{read_body, write_source};
use crate::api::context::ActorApi;
use crate::api::operations::reminders::{self, view};

pub async fn get(api: &ActorApi, actor: &ActorKey, name: &str) -> Result<Response<Body>, ApiError> {
    let reminder = reminders::get(api, actor, name).await?;
    Ok(json(view(actor, &reminder).to_json()))
}

pub async fn delete(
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

/// Lists the reminders of an actor as `{"reminders":[{"name":…, …as in GET}]}`.
pub async fn list(api: &ActorApi, actor: &ActorKey) -> Result<Response<Body>, ApiError> {
    let reminders = reminders::list_for_actor(api, actor).await?;

    let mut out = String::from("{\"reminders\":[");
    for (index, (name, reminder)) in reminders.iter().enumerate() {
        if index > 0 {
            out.push(',');
        }
        let view = view(actor, reminder).to_json();
        out.push_str("{\"name\":");
        out.push_str(&serde_json::Value::from(name.as_str()).to_string());
        out.push(',');
        // Continue the object with the members of the view, up to its closing brace.
        out.push_str(view.strip_prefix('{').unwrap_or(&view));
    }
    out.push_str("]}");
    Ok(json(out))
}
