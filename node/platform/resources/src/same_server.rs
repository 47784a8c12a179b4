//! Components that name the same server. Names of a broker share their topics; stores only get a
//! warning.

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

/// Resolves a connection setting. Its secret need not exist: two references to the same secret have
/// the same value.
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
