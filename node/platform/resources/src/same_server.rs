//! Identifies the server that a Component names, to find Components that name the same one. Such
//! pub/sub Components share their topics, whereas stores only cause a warning.

use callboard_dapr::pubsub::server_identity::ServerIdentity;
use callboard_policy::fingerprint::fingerprint;

use super::document::{ComponentSpec, EnvVars};
use super::secrets::SecretStores;

/// Identifies the server of a Component.
pub(super) fn identity(
    spec: &ComponentSpec,
    secret_store: Option<&str>,
    secrets: &SecretStores,
    env: EnvVars,
) -> Option<ServerIdentity> {
    ServerIdentity::from_settings(&spec.kind, |name| {
        setting(spec, name, secret_store, secrets, env)
    })
}

/// Resolves a connection setting. A secret that cannot be read is replaced by a digest of its
/// reference, so that two references to the same secret still compare equal.
pub(super) fn setting(
    spec: &ComponentSpec,
    name: &str,
    secret_store: Option<&str>,
    secrets: &SecretStores,
    env: EnvVars,
) -> Option<String> {
    let item = spec
        .settings()
        .filter(|item| item.name.trim().eq_ignore_ascii_case(name))
        .last()?;
    let Some(secret) = item.value.secret() else {
        return item.value.text(env).ok().flatten();
    };

    let reference = [
        secret_store.unwrap_or_default(),
        secret.name.as_str(),
        secret.key(),
    ];
    Some(
        secrets
            .find(secret_store, secret, env)
            .unwrap_or_else(|_| fingerprint(reference.map(str::as_bytes))),
    )
}
