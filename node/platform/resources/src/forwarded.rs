//! The Components of `--forward-components`, which a daprd serves.
//!
//! The node reads their files only for the rules that it applies itself, and creates no store,
//! broker or binding for them. Each name must have a file: otherwise its scopes and its callback
//! route would be unknown, and a misspelled name would leave the real Component built in.

use std::sync::Arc;

use callboard_dapr::pubsub::component::PubsubComponent;
use callboard_dapr::pubsub::subscription::{TopicSubscription, entry_paths};

use crate::document::{ComponentSpec, ResourceDocument, ResourceReader};
use crate::error::IgnoreReason;
use crate::secrets::SecretStores;
use crate::store::StateOutbox;
use crate::{binding, pubsub, store};

/// Why a subscription for actors is refused on a forwarded Component, and what to do.
pub const FORWARDED_ACTOR_ADVICE: &str = "use the built-in broker: a forwarded Component cannot \
    deliver events to actors, and daprd acknowledges those that have no route";

/// The first parts of the types whose calls can be forwarded.
const CATEGORIES: [&str; 11] = [
    "binarystore",
    "bindings",
    "configuration",
    "conversation",
    "crypto",
    "lock",
    "pubsub",
    "search",
    "secretstores",
    "state",
    "vector",
];

/// A forwarded Component that this app may use.
#[derive(Debug)]
pub struct ForwardedComponent {
    /// `spec.type`, such as `pubsub.kafka`.
    pub kind: String,
    /// The topic scopes of a pub/sub Component. Its other settings are not read.
    pub topic_scopes: Option<PubsubComponent>,
    /// The pub/sub Component of a state store's outbox, unless that is forwarded too.
    pub unreachable_outbox: Option<String>,
}

impl ForwardedComponent {
    pub(crate) fn from_document(
        document: ResourceDocument,
        reader: ResourceReader<'_>,
        secrets: &SecretStores,
        uuid: &str,
    ) -> Result<Self, IgnoreReason> {
        let kind = document.spec_type().unwrap_or_default().to_owned();
        if !is_forwardable(&kind) {
            return Err(format!("components of type {kind:?} cannot be forwarded").into());
        }

        let mut component = Self {
            kind,
            topic_scopes: None,
            unreachable_outbox: None,
        };
        if pubsub::is_component(&document) {
            component.topic_scopes =
                Some(pubsub::parse_component(document, reader, secrets, uuid)?);
        } else if let Some(StateOutbox::Topic { pubsub, .. }) =
            store::parse_outbox(&document.spec::<ComponentSpec>()?, reader)
            && !reader.forwarded.contains(&pubsub)
        {
            component.unreachable_outbox = Some(pubsub);
        }
        Ok(component)
    }
}

/// Returns the routes at which daprd delivers events because of the document `text`.
///
/// daprd also uses documents that the node drops: for an expression that the node cannot compile,
/// for misplaced scopes, or for `spec.components.deny`. So none of these checks applies here.
///
/// # Errors
///
/// The route of an input binding is not in the file. daprd has its own variables and secrets, so
/// the node cannot resolve a reference.
pub(crate) fn callback_routes(
    text: &str,
    reader: ResourceReader<'_>,
) -> Result<Vec<String>, String> {
    if reader.forwarded.is_empty() {
        return Ok(Vec::new());
    }
    let parsed = ResourceDocument::parse_configuration(text).ok().flatten();
    let Some(document) = parsed.filter(|document| document.is_for(reader)) else {
        return Ok(Vec::new());
    };

    if document.kind == "Subscription" {
        let spec: serde_json::Value = document.spec().unwrap_or_default();
        return Ok(entry_paths(&spec));
    }

    let is_binding = is_forwarded(&document, reader)
        && document
            .spec_type()
            .is_some_and(|kind| kind.starts_with(binding::TYPE_PREFIX));
    let Some(route) = binding::input_route(&document).filter(|_| is_binding) else {
        return Ok(Vec::new());
    };

    let name = document.metadata.name.clone();
    let spec: ComponentSpec = document.spec()?;
    let is_reference = spec
        .settings()
        .filter(|item| item.name.eq_ignore_ascii_case("route"))
        .any(|item| item.value.secret().is_some() || item.value.variable().is_some());
    if is_reference {
        return Err(format!(
            "write the route of the forwarded Component {name:?} as a value: the node must know \
             it to close it to the ingress"
        ));
    }
    Ok(vec![route])
}

/// Refuses a Subscription resource that sends the events of a forwarded Component to actors. It is
/// not enough to skip it: daprd reads the same file, and would discard the events.
pub(crate) fn check_subscriptions(
    subscriptions: &[Arc<TopicSubscription>],
    reader: ResourceReader<'_>,
) -> Result<(), String> {
    for subscription in subscriptions {
        let TopicSubscription { pubsub, topic, .. } = &**subscription;
        if subscription.actor.is_some() && reader.forwarded.contains(pubsub) {
            return Err(format!(
                "Subscription to {topic:?} of {pubsub:?}: {FORWARDED_ACTOR_ADVICE}"
            ));
        }
    }
    Ok(())
}

/// Whether `--forward-components` names the document.
pub(crate) fn is_forwarded(document: &ResourceDocument, reader: ResourceReader<'_>) -> bool {
    document.kind == "Component" && reader.forwarded.contains(&document.metadata.name)
}

/// Whether the calls for a Component of this type can be forwarded.
pub(crate) fn is_forwardable(kind: &str) -> bool {
    kind.split_once('.')
        .is_some_and(|(category, _)| CATEGORIES.contains(&category))
}
