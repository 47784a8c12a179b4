//! Identifies the server that a Component names, to find Components that name the same one. Such
//! pub/sub Components share their topics, whereas stores only cause a warning.

use callboard_dapr::pubsub::server_identity::{ServerIdentity, is_remote_server};
use callboard_policy::fingerprint::fingerprint;

use super::document::{ComponentSpec, EnvVars, ResourceDocument};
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

/// Whether the document is a store or a broker that names a server on another host.
pub(super) fn is_remote(document: &ResourceDocument, secrets: &SecretStores, env: EnvVars) -> bool {
    let block = document.spec_type().and_then(|kind| kind.split('.').next());
    if !matches!(block, Some("state" | "pubsub" | "lock" | "configuration")) {
        return false;
    }

    document.clone().spec().is_ok_and(|spec: ComponentSpec| {
        is_remote_server(&spec.kind, |name| {
            setting(&spec, name, document.secret_store(), secrets, env)
        })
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

#[cfg(test)]
mod tests {
    use crate::pubsub::tests::read;

    #[test]
    fn stores_and_brokers_on_other_hosts_are_listed() {
        for (kind, setting, value, is_remote) in [
            ("state.redis", "redisHost", "redis:6379", true),
            ("pubsub.redis", "redisHost", "redis:6379", true),
            ("lock.redis", "redisHost", "10.0.0.1", true),
            ("state.postgresql", "connectionString", "host=db", true),
            ("state.redis", "redisHost", "localhost:6379", false),
            (
                "state.mysql",
                "connectionString",
                "u@tcp(localhost:1)/",
                false,
            ),
            ("state.sqlite", "connectionString", "data.db", false),
            ("state.callboard", "redisHost", "redis:6379", false),
            ("bindings.http", "url", "http://web", false),
        ] {
            let spec =
                format!("{{type: {kind}, metadata: [{{name: {setting}, value: '{value}'}}]}}");
            let file = format!("kind: Component\nmetadata: {{name: a}}\nspec: {spec}");
            assert_eq!(
                read(&file, None).remote_components == ["a"],
                is_remote,
                "{spec}"
            );
        }
    }
}
