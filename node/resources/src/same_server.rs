//! Components that name the same server. Names of a broker share their topics; stores only get a warning.

use std::collections::BTreeMap;

use callboard_engine::policy::fingerprint::fingerprint;
use callboard_pubsub_core::server_identity::ServerIdentity;

use super::Resources;
use super::document::{ComponentSpec, EnvVars};
use super::secrets::SecretStores;

/// The server of a Component. Its secrets need not exist: two references to the same secret have the same value.
pub(super) fn identity(
    spec: &ComponentSpec,
    secret_store: Option<&str>,
    secrets: &SecretStores,
    env: EnvVars,
) -> Option<ServerIdentity> {
    ServerIdentity::of(&spec.kind, |name| {
        let item = spec.settings().filter(|item| item.name.trim().eq_ignore_ascii_case(name)).last()?;
        let Some(secret) = item.value.secret() else { return item.value.text(env).ok().flatten() };
        let reference = [secret_store.unwrap_or_default(), secret.name.as_str(), secret.key()];
        Some(secrets.find(secret_store, secret, env).unwrap_or_else(|_| fingerprint(reference.map(str::as_bytes))))
    })
}

/// A warning for each server that several stores of one type name.
pub(super) fn warnings(resources: &Resources) -> Vec<String> {
    let mut names = BTreeMap::<_, Vec<&str>>::new();
    for store in resources.stores.iter().chain(&resources.locks).chain(&resources.configurations) {
        if let Some(server) = &store.server {
            names.entry((&store.kind, server)).or_default().push(&store.name);
        }
    }
    names.retain(|_, names| names.len() > 1);
    let warnings = names.into_iter().map(|((kind, _), names)| {
        let names = names.join(" and ");
        format!("{names} ({kind}) name the same server, but each name has its own data here: use one name to share it")
    });
    warnings.collect()
}

#[cfg(test)]
mod tests {
    use crate::pubsub::tests::read;

    #[test]
    fn two_stores_of_one_type_and_server_get_a_warning() {
        let component = |name: &str, kind: &str, host: &str| {
            let spec = format!("{{type: {kind}.redis, metadata: [{{name: redisHost, {host}}}]}}");
            format!("kind: Component\nmetadata: {{name: {name}}}\nspec: {spec}\n---\n")
        };
        for (kind, host) in [("state", "value: x"), ("lock", "value: x"), ("configuration", "secretKeyRef: {name: x}")]
        {
            let files = [component("a", kind, host), component("b", kind, host), component("c", kind, "value: z")];
            let notes = read(&files.concat(), None).notes;
            assert!(notes.len() == 1 && notes[0].starts_with(&format!("a and b ({kind}.redis) name")), "{notes:?}");
        }
        let files = ["state", "lock"].map(|kind| component(kind, kind, "value: x"));
        assert!(read(&files.concat(), None).notes.is_empty());
    }
}
