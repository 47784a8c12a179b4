//! Which Components and subscriptions an app has. Only the nodes beside its instances know that.

use std::sync::{Arc, OnceLock};

use callboard_admin::apps::{AppComponentLine, AppSubscriptionLine};
use callboard_config::{Config, WITHOUT_APP};
use callboard_dapr::pubsub::subscription::TopicSubscription;
use callboard_network::questions::{NodeQuestion, QuestionHandlers};
use callboard_pubsub_server::subscriber::Subscriber;
use callboard_resources::{LiveResources, Resources};
use callboard_util::human::shortened;
use serde::{Deserialize, Serialize};

use crate::operations::metadata;

/// How many Components one node names, how many paths of a subscription, and how many characters of
/// a text.
const MAX_COMPONENTS: usize = 1_000;
const MAX_TARGETS: usize = 8;
const MAX_TEXT: usize = 400;

/// Asks a node for the id and the namespace of its app. Gossip names only the apps that have a
/// port.
#[derive(Serialize, Deserialize)]
pub(crate) struct AppNameQuestion;

impl NodeQuestion for AppNameQuestion {
    const NAME: &'static str = "app-name";
    type Answer = Option<[String; 2]>;
}

/// Asks the nodes of the app with this id. The others answer `None`.
#[derive(Serialize, Deserialize)]
pub(crate) struct AppInventoryQuestion(pub String);

impl NodeQuestion for AppInventoryQuestion {
    const NAME: &'static str = "app-inventory";
    type Answer = Option<AppInventory>;
}

/// What one instance has. Its lines name no nodes.
#[derive(Serialize, Deserialize)]
pub(crate) struct AppInventory {
    pub namespace: String,
    pub components: Vec<AppComponentLine>,
    pub subscriptions: Vec<AppSubscriptionLine>,
}

/// Adds the answers of this node. It answers already before its `subscriber` has started.
pub fn answer(
    handlers: QuestionHandlers,
    config: Arc<Config>,
    resources: Arc<LiveResources>,
    subscriber: Arc<OnceLock<Subscriber>>,
) -> QuestionHandlers {
    let names =
        (config.app_id != WITHOUT_APP).then(|| [config.app_id.clone(), config.namespace.clone()]);
    let handlers = handlers.on(move |_: AppNameQuestion| names.clone());
    handlers.on(
        move |AppInventoryQuestion(app_id): AppInventoryQuestion| -> Option<AppInventory> {
            let resources = resources.now();
            let subscriptions = subscriber
                .get()
                .map(Subscriber::subscriptions)
                .unwrap_or_default();
            (app_id == config.app_id).then(|| AppInventory {
                namespace: config.namespace.clone(),
                components: components(&resources),
                subscriptions: subscriptions
                    .iter()
                    .map(|one| subscription(one, &resources))
                    .collect(),
            })
        },
    )
}

fn components(resources: &Resources) -> Vec<AppComponentLine> {
    let line = |name: &str, kind: &str| AppComponentLine {
        name: shortened(name, MAX_TEXT),
        kind: shortened(kind, MAX_TEXT),
        ..AppComponentLine::default()
    };
    let unused = resources.unused.iter().map(|one| AppComponentLine {
        ignored: Some(shortened(&one.reason, MAX_TEXT)),
        ..line(&one.name, &one.kind)
    });
    let stores = resources.stores.iter().map(|store| AppComponentLine {
        key_prefix: Some(store.prefix.clone()),
        is_encrypted: store.encryption.is_some(),
        ..line(&store.name, &store.kind)
    });
    // Dapr's metadata leaves out the default pub/sub.
    let pubsubs = resources
        .pubsubs
        .iter()
        .map(|one| line(&one.name, &one.kind));
    let others = metadata::others(resources).filter(|one| {
        resources
            .pubsub(one.name)
            .is_none_or(|bus| bus.kind != one.kind)
    });
    unused
        .chain(stores)
        .chain(pubsubs)
        .chain(others.map(|one| line(one.name, one.kind)))
        .take(MAX_COMPONENTS)
        .collect()
}

fn subscription(one: &TopicSubscription, resources: &Resources) -> AppSubscriptionLine {
    let component = resources
        .pubsub(&one.pubsub)
        .filter(|component| component.may_subscribe(&one.topic));
    let targets = match &one.actor {
        Some(actors) => vec![format!("{}.{}", actors.actor_type, actors.method)],
        None => one
            .rules
            .iter()
            .take(MAX_TARGETS)
            .map(|rule| shortened(&rule.path, MAX_TEXT))
            .collect(),
    };
    AppSubscriptionLine {
        pubsub: one.pubsub.clone(),
        topic: one.topic.clone(),
        kind: one.kind.as_str().to_owned(),
        group: component.map(|component| one.group.as_ref().unwrap_or(&component.group).clone()),
        targets,
        dead_letter_topic: one.dead_letter_topic.clone(),
        nodes: Vec::new(),
    }
}
