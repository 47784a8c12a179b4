//! Decides whether a call may go to a forwarded Component.
//!
//! The node's scopes apply as they do to its own Components. A feature that daprd would silently
//! ignore is refused, because the caller relies on it.

use callboard_handler::idempotency::is_idempotency_entry;
use callboard_http::error::{ApiCode, ApiError};
use callboard_resources::Resources;

/// What a call does with its Component, as far as the node's rules depend on it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ComponentAccess {
    /// Publishes to this topic.
    Publish(String),
    /// Opens a stream of this topic's events.
    Subscribe(String),
    /// Reads the secret with this name.
    Secret(String),
    /// Reads all secrets. The denied ones are removed from the response.
    AllSecrets,
    /// Runs a transaction, which may publish through an outbox.
    Transaction,
    /// Any other call.
    Other,
}

/// Checks a call for the forwarded Component `name`.
pub(crate) fn check(
    resources: &Resources,
    name: &str,
    access: &ComponentAccess,
) -> Result<(), ApiError> {
    let Some(component) = resources.forwarded.get(name) else {
        let message = format!(
            "this app may not use the forwarded Component {name}: it is meant for other apps, is \
             denied, or has an error"
        );
        return Err(ApiError::new(ApiCode::PermissionDenied, message));
    };

    let scopes = component.topic_scopes.as_ref();
    let (code, message) = match access {
        ComponentAccess::Publish(topic)
            if !scopes.is_some_and(|scopes| scopes.may_publish(topic)) =>
        {
            (
                ApiCode::PubsubForbidden,
                format!("topic {topic} of pubsub {name} is not allowed for this app"),
            )
        }
        ComponentAccess::Subscribe(topic)
            if !scopes.is_some_and(|scopes| scopes.may_subscribe(topic)) =>
        {
            (
                ApiCode::PubsubForbidden,
                format!("subscription to topic '{topic}' on pubsub '{name}' is not allowed"),
            )
        }
        ComponentAccess::Secret(key) if !resources.configuration.secrets.allows(name, key) => (
            ApiCode::PermissionDenied,
            format!("access denied by policy to get {key:?} from {name:?}"),
        ),
        ComponentAccess::Transaction => match &component.unreachable_outbox {
            Some(pubsub) => (
                ApiCode::PublishOutbox,
                format!("the outbox of the forwarded Component {name} cannot publish to {pubsub}"),
            ),
            None => return Ok(()),
        },
        ComponentAccess::Publish(_)
        | ComponentAccess::Subscribe(_)
        | ComponentAccess::Secret(_)
        | ComponentAccess::AllSecrets
        | ComponentAccess::Other => return Ok(()),
    };
    Err(ApiError::new(code, message))
}

/// Refuses a call for the Component `name` if one of the `keys` of its headers or its metadata
/// belongs to an idempotency key.
pub(crate) fn refuse_idempotency_key(
    name: &str,
    mut keys: impl Iterator<Item = impl AsRef<str>>,
) -> Result<(), ApiError> {
    if keys.any(|key| is_idempotency_entry(key.as_ref())) {
        return Err(ApiError::bad_request(format!(
            "the forwarded Component {name} takes no idempotency key"
        )));
    }
    Ok(())
}

/// Returns the error for a list of secrets that cannot be filtered. It quotes nothing of the list.
pub(crate) fn unreadable_secrets(store: &str) -> ApiError {
    let message =
        format!("the secrets of the forwarded Component {store} are malformed or too large");
    ApiError::new(ApiCode::SecretGet, message)
}
