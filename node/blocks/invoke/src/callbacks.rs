//! Protects the paths of an app that only the app's own node may call. The node uses them to run
//! turns, to deactivate actors, to run jobs, to report changes of configuration items, and to read
//! the app's settings. Without this protection, any caller could run an actor's code during one of
//! its turns.
//!
//! These paths are the same for all apps, and are closed to all callers. The routes of
//! subscriptions and bindings are closed only to callers from outside the cluster: see
//! [`callboard_app::callback_routes`].

use std::sync::Arc;
use std::time::Duration;

use callboard_app::callback_paths::{is_grpc_callback, is_notification, is_reserved};
use callboard_app::{APP_START_TIMEOUT, AppChannel, Error as AppError};
use callboard_dapr::actor_config::HostedTypes;
use callboard_http::internal_headers;
use callboard_policy::path_readings::fold_case;
use http::HeaderMap;
use http::request::Parts;

use super::failure::InClusterError;

/// A request extension that marks a callback path as explicitly opened by an ingress route.
///
/// It never opens the paths of actors or of `/dapr`.
#[derive(Debug, Clone, Copy)]
pub struct OpenedCallback;

/// Refuses calls that only the node may make.
///
/// An app without actors may use actor paths for its own purposes. Until the app has declared its
/// types it may host any, so such a call waits.
pub(super) async fn refuse_callback(
    channel: &AppChannel,
    request: &Parts,
    body_length: Option<u64>,
) -> Result<(), InClusterError> {
    let Parts {
        method,
        uri,
        headers,
        ..
    } = request;
    let path = uri.path();

    let blocks_notifications =
        !channel.speaks_grpc() && !headers.contains_key(internal_headers::CALLBACK_ALLOWED);
    if is_grpc_callback(path)
        || (blocks_notifications && is_notification(method, uri, headers, body_length))
    {
        return Err(refusal(path));
    }
    // Most paths would not be reserved even if the app hosted every actor type.
    if !is_reserved(path, |_| true) {
        return Ok(());
    }

    // Boxed, so that this rare wait does not enlarge the future of every call.
    let hosted = Box::pin(wait_for_hosted_types(channel, headers)).await?;
    let Some(hosted) = hosted.filter(|hosted| !hosted.types.is_empty()) else {
        return Ok(());
    };

    let is_hosted = |actor_type: &str| {
        hosted
            .types
            .keys()
            .any(|name| fold_case(name) == actor_type)
    };
    if is_reserved(path, is_hosted) {
        Err(refusal(path))
    } else {
        Ok(())
    }
}

pub(super) fn refusal(path: &str) -> InClusterError {
    InClusterError::Denied(format!("only the node of the app may call {path}"))
}

/// Waits until the app has declared its actor types.
async fn wait_for_hosted_types(
    channel: &AppChannel,
    headers: &HeaderMap,
) -> Result<Option<Arc<HostedTypes>>, InClusterError> {
    let timeout = if headers.contains_key(internal_headers::FAIL_FAST) {
        Duration::ZERO
    } else {
        APP_START_TIMEOUT
    };

    let mut app = channel.watch();
    if let Ok(Ok(view)) = tokio::time::timeout(timeout, app.wait_for(|view| view.config_read)).await
    {
        return Ok(view.declared.clone());
    }
    Err(AppError::NotSent(channel.unavailable_reason().unwrap_or_default()).into())
}
