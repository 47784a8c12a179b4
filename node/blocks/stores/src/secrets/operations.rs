//! Reads secrets for the HTTP and gRPC handlers, as far as the app's Configuration resource allows.

use callboard_base::clock;
use callboard_http::error::{ApiCode, ApiError};
use callboard_http::hints;
use callboard_resources::{Resources, SecretTexts};

use super::context::SecretApi;
use crate::metrics::ComponentKind;

/// Returns the values of one secret, by key. `namespace` comes from the request's metadata, and
/// applies to Kubernetes.
///
/// # Errors
///
/// There is no such store or secret, or a Configuration does not allow it.
pub async fn get(
    api: &SecretApi,
    store: &str,
    name: &str,
    namespace: Option<&str>,
) -> Result<SecretTexts, ApiError> {
    let resources = api.node.resources.current();
    let started_at = clock::monotonic();
    check_store_exists(&resources, store)?;

    let result = read(&resources, store, name, namespace).await;
    api.component_metrics
        .record(ComponentKind::Secret, (store, "get"), started_at, &result);
    result
}

async fn read(
    resources: &Resources,
    store: &str,
    name: &str,
    namespace: Option<&str>,
) -> Result<SecretTexts, ApiError> {
    if !resources
        .secrets
        .allows(&resources.configuration.secrets, store, name)
    {
        let message = format!("access denied by policy to get {name:?} from {store:?}");
        return Err(ApiError::new(ApiCode::PermissionDenied, message));
    }

    resources
        .secrets
        .get(store, name, namespace, |variable| {
            std::env::var(variable).ok()
        })
        .await
        .map_err(|message| {
            let message = format!(
                "failed getting secret with key {name} from secret store {store}: {message}"
            );
            ApiError::new(ApiCode::SecretGet, message)
        })
}

/// Returns all secrets that the app may read, by name.
///
/// # Errors
///
/// There is no such store, or it cannot list its secrets.
pub async fn get_all(
    api: &SecretApi,
    store: &str,
    namespace: Option<&str>,
) -> Result<Vec<(String, SecretTexts)>, ApiError> {
    let resources = api.node.resources.current();
    let started_at = clock::monotonic();
    check_store_exists(&resources, store)?;

    let variables = std::env::vars_os()
        .filter_map(|(name, text)| Some((name.into_string().ok()?, text.into_string().ok()?)))
        .collect();
    let secrets = resources
        .secrets
        .all(store, namespace, variables)
        .await
        .map_err(|message| {
            ApiError::new(
                ApiCode::SecretGet,
                format!("failed getting secrets from secret store {store}: {message}"),
            )
        });
    api.component_metrics.record(
        ComponentKind::Secret,
        (store, "bulk_get"),
        started_at,
        &secrets,
    );

    Ok(secrets?
        .into_iter()
        .filter(|(name, _)| {
            resources
                .secrets
                .allows(&resources.configuration.secrets, store, name)
        })
        .collect())
}

fn check_store_exists(resources: &Resources, store: &str) -> Result<(), ApiError> {
    let names = || resources.secrets.names().map(|(name, _)| name);
    let error = |code, message| {
        ApiError::new(code, message).log_hint(hints::choices("secret stores", names()))
    };

    if names().next().is_none() {
        let message = resources
            .secrets
            .with_hint(store, "secret store is not configured");
        return Err(error(ApiCode::SecretStoreNotConfigured, message));
    }

    if !names().any(|name| name == store) {
        let message = resources.secrets.with_hint(
            store,
            &format!("failed finding secret store with key {store}"),
        );
        return Err(error(ApiCode::SecretStoreNotFound, message));
    }
    Ok(())
}
