//! Pub/sub components and Subscriptions. [`callboard_dapr::pubsub`] decides what their settings
//! mean.
//!
//! A Component of any type `pubsub.*` is a name for the built-in broker. If no file defines one,
//! there is one with the name `pubsub`, as after `dapr init`. That default has no scopes, and would
//! open all topics. So it does not take the place of a component that is broken, that is meant for
//! other apps, or that the user removes while the node runs.
//!
//! Sources: Dapr's reference pages "Component spec" and "Subscription spec".

use callboard_dapr::pubsub::component::{
    ComponentUser, PubsubComponent, SCOPE_SETTINGS, is_known_setting,
};
use callboard_dapr::pubsub::subscription::{SubscriptionKind, SubscriptionSpec, TopicSubscription};
use callboard_util::work::WorkBudget;

use super::ResourceReader;
use super::document::{ComponentSpec, ResourceDocument};
use super::error::IgnoreReason;
use super::misspelling::{mentions, resembles};
use super::same_server;
use super::secrets::SecretStores;
use super::store::CONNECTION_SETTINGS;

const TYPE_PREFIX: &str = "pubsub.";

/// Whether the document is a pub/sub component of any type.
pub(super) fn is_component(document: &ResourceDocument) -> bool {
    document.kind == "Component"
        && document
            .spec_type()
            .is_some_and(|kind| kind.starts_with(TYPE_PREFIX))
}

/// Whether the user has meant the document as a pub/sub component, even if its kind or its type is
/// misspelled.
pub(super) fn is_intended_component(document: &ResourceDocument) -> bool {
    document
        .spec_type()
        .is_some_and(|kind| kind.starts_with(TYPE_PREFIX))
        || SCOPE_SETTINGS
            .iter()
            .any(|setting| mentions(&document.whole, setting))
}

/// Whether a text, which may not be valid YAML, looks like a pub/sub component.
pub(super) fn is_mentioned_in(text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    text.contains(TYPE_PREFIX)
        || SCOPE_SETTINGS
            .iter()
            .any(|setting| text.contains(&setting.to_ascii_lowercase()))
}

/// Reads a Component. `uuid` replaces the placeholder `{uuid}`.
pub(super) fn parse_component(
    document: ResourceDocument,
    reader: ResourceReader<'_>,
    secrets: &SecretStores,
    uuid: &str,
) -> Result<PubsubComponent, IgnoreReason> {
    let name = document.metadata.name.clone();
    let secret_store = document.secret_store().map(str::to_owned);
    let mentioned: Vec<_> = SCOPE_SETTINGS
        .into_iter()
        .filter(|scope| mentions(&document.whole, scope))
        .collect();
    let spec: ComponentSpec = document.spec()?;

    // A misspelled or misplaced scope would silently leave the topics unrestricted.
    for scope in mentioned {
        let is_exact = |name: &str| name.trim().eq_ignore_ascii_case(scope);
        let is_misspelled = spec
            .settings()
            .any(|item| resembles(&item.name, scope) && !is_exact(&item.name));
        if is_misspelled || !spec.settings().any(|item| is_exact(&item.name)) {
            return Err(format!(
                "topics would have no limit: write {scope} as a name in spec.metadata"
            )
            .into());
        }
    }

    let is_forwarded = reader.forwarded.contains(&name);
    let mut settings = Vec::new();
    for item in spec.settings() {
        // daprd interprets all other settings of a forwarded Component.
        let is_scope = SCOPE_SETTINGS
            .iter()
            .any(|scope| item.name.trim().eq_ignore_ascii_case(scope));
        if is_forwarded && !is_scope {
            continue;
        }

        let value = match item.value.secret() {
            // Settings without effect, such as the password of the external broker, are not
            // resolved, so their secrets need not exist.
            _ if !is_known_setting(&item.name) => String::new(),
            Some(secret) => secrets.require(secret_store.as_deref(), secret, reader.env)?,
            None => item.value.text(reader.env)?.unwrap_or_default(),
        };
        settings.push((item.name.clone(), value));
    }

    let pod_name = (reader.env)("POD_NAME").unwrap_or_default();
    let namespace = reader.namespace.unwrap_or_default();
    let user = ComponentUser {
        app_id: reader.app_id,
        namespace,
        pod_name: &pod_name,
        uuid,
    };
    let mut component = PubsubComponent::read(&name, &spec.kind, &spec.version, &settings, user)
        .map_err(|error| error.to_string())?;

    component.server = same_server::identity(&spec, secret_store.as_deref(), secrets, reader.env);
    Ok(component)
}

/// Reads a Subscription, in the form of `v1alpha1` or of `v2alpha1`.
pub(super) fn parse_subscription(document: ResourceDocument) -> Result<TopicSubscription, String> {
    let spec: serde_json::Value = document.spec()?;
    let spec = SubscriptionSpec::from_json(spec.to_string().as_bytes());
    spec.and_then(|spec| spec.compile(SubscriptionKind::Declarative, &WorkBudget::default()))
        .map_err(|error| error.to_string())
}

/// Logs what the component is, and which settings have no effect.
pub(super) fn log_component(component: &PubsubComponent) {
    let PubsubComponent {
        name,
        kind,
        is_local,
        ignored,
        ..
    } = component;

    let description = if *is_local {
        "keeps no events, and reaches only this node"
    } else {
        "is the built-in broker"
    };
    let text = match ignored.as_slice() {
        [] => format!("pub/sub {name} ({kind}) {description}"),
        names => format!(
            "pub/sub {name} ({kind}) {description}: these settings have no effect: {}",
            names.join(", ")
        ),
    };

    let only_connection_ignored = ignored.iter().all(|name| {
        CONNECTION_SETTINGS
            .iter()
            .any(|known| known.eq_ignore_ascii_case(name))
    });
    if only_connection_ignored {
        tracing::info!("{text}");
    } else {
        tracing::warn!("{text}");
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::path::PathBuf;

    use crate::{ResourceFiles, ResourceReader, Resources, read_text};

    const SCOPED: &str = "kind: Component\nmetadata: {name: pubsub}\nspec:\n  type: pubsub.redis\n  metadata:\n  \
                          - {name: redisPassword, secretKeyRef: {name: absent}}\n  \
                          - {name: consumerID, value: '{uuid}'}\n  \
                          - {name: protectedTopics, value: pay}\n";

    pub(crate) fn read(text: &str, before: Option<&Resources>) -> Resources {
        let resources = vec![(PathBuf::from("a.yaml"), text.to_owned())];
        let reader = ResourceReader {
            app_id: "app",
            namespace: None,
            env: |_| None,
            secrets: &Default::default(),
            app_speaks_grpc: false,
            own_files: &Default::default(),
            ignored_middleware: &[],
            forwarded: &[],
        };
        Resources::from_files(
            ResourceFiles {
                resources,
                ..ResourceFiles::default()
            },
            reader,
            &read_text,
            before,
        )
        .unwrap()
        .0
    }

    #[test]
    fn a_mistake_in_a_scoped_component_never_leaves_one_without_scopes() {
        let scoped = read(SCOPED, None);
        let component = scoped.pubsub("pubsub").unwrap();
        assert!(component.may_publish("news") && !component.may_publish("pay"));
        assert_eq!(component.ignored, ["redisPassword"]);
        for (right, wrong) in [
            ("protectedTopics", "protectedTopic"),
            (
                "protectedTopics, value: pay",
                "publishingScopes, value: 'other=a,app=b'",
            ),
            ("  metadata:", "  metdata:"),
            ("Component", "Componet"),
            ("pubsub.redis", "pubsb.redis"),
            ("pay}", "pay"),
            ("spec:", "scopes: [other]\nspec:"),
        ] {
            assert!(
                read(&SCOPED.replace(right, wrong), None).pubsubs.is_empty(),
                "{wrong}"
            );
        }
        let removed = read("", Some(&scoped));
        assert!(removed.pubsubs.is_empty() && read("", Some(&removed)).pubsubs.is_empty());
    }

    #[test]
    fn without_a_file_there_is_a_default_component() {
        let first = read("", None);
        assert_eq!(
            read("", Some(&first)).pubsub("pubsub").unwrap().group,
            "app"
        );
        assert_eq!(first.defined_pubsubs().count(), 0);
    }

    #[test]
    fn a_group_of_one_process_keeps_its_name_when_the_files_are_read_again() {
        let first = read(SCOPED, None);
        assert_eq!(read(SCOPED, Some(&first)).pubsubs, first.pubsubs);
        assert_ne!(read(SCOPED, None).pubsubs[0].group, first.pubsubs[0].group);
    }

    #[test]
    fn subscriptions_are_read_in_both_forms_and_a_broken_one_is_a_fault() {
        let of = |name: &str, rest: &str| {
            let head = format!("Kind: subscription\nmetadata: {{name: {name}}}");
            format!("{head}\nspec: {{pubsubname: p, topic: {name}, {rest}\n---\n")
        };
        let text = [
            of("old", "route: /a, metadata: {rawPayload: true}}"),
            of(
                "new",
                "routes: {rules: [{match: event.type == 'x', path: /x}], default: /d}}\nscopes: [app]",
            ),
            of("theirs", "route: /a}\nscopes: [other]"),
            of(
                "broken",
                "routes: {rules: [{match: event.type ==, path: /x}]}}",
            ),
        ];
        let resources = read(&text.concat(), None);
        let found = resources
            .subscriptions
            .iter()
            .map(|one| (&*one.topic, one.rules.len(), one.is_raw));
        let found: Vec<_> = found.collect();
        assert_eq!(found, [("old", 1, true), ("new", 2, false)]);
        assert_eq!(
            resources.warnings[0],
            "topic old has no subscriber: there is no pub/sub p"
        );
        assert_eq!(
            resources.fault_counts.keys().collect::<Vec<_>>(),
            [&("Subscription".to_owned(), "broken".to_owned())]
        );
    }
}
