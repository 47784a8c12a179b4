//! Warns of store Components that name the same server. With Dapr they may share data, but here
//! each name has its own.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::store::StateComponent;

/// Returns a warning for each server that several stores of one type name.
pub(super) fn warnings(stores: &[Arc<StateComponent>]) -> Vec<String> {
    let mut names = BTreeMap::<_, Vec<&str>>::new();
    for store in stores {
        if let Some(server) = &store.server {
            names
                .entry((&store.kind, server))
                .or_default()
                .push(&store.name);
        }
    }
    names.retain(|_, names| names.len() > 1);

    let warnings = names.into_iter().map(|((kind, _), names)| {
        let names = names.join(" and ");
        format!(
            "{names} ({kind}) name the same server, but each name has its own data here: use \
             one name to share it"
        )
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
        for (kind, host) in [
            ("state", "value: x"),
            ("lock", "value: x"),
            ("configuration", "secretKeyRef: {name: x}"),
        ] {
            let files = [
                component("a", kind, host),
                component("b", kind, host),
                component("c", kind, "value: z"),
            ];
            let notes = read(&files.concat(), None).warnings;
            assert!(
                notes.len() == 1 && notes[0].starts_with(&format!("a and b ({kind}.redis) name")),
                "{notes:?}"
            );
        }
        let files = ["state", "lock"].map(|kind| component(kind, kind, "value: x"));
        assert!(read(&files.concat(), None).warnings.is_empty());
    }
}
