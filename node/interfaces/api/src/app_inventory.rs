//! Queries for the Components and subscriptions of an app, which only the nodes beside its
//! instances know. The cluster API sends them to all nodes to describe an app to operators.

use std::sync::{Arc, OnceLock};

use callboard_admin::apps::{AppComponentLine, AppSubscriptionLine};
use callboard_config::{Config, WITHOUT_APP};
use callboard_dapr::pubsub::subscription::TopicSubscription;
use callboard_network::peer::PeerHandlers;
use callboard_pubsub_server::subscriber::Subscriber;
use callboard_resources::{LiveResources, Resources};
use callboard_types::GatewayIdentity;
use callboard_util::human::ellipsize;
use serde::{Deserialize, Serialize};

use crate::operations::metadata;
use crate::operator_queries::OperatorQuery;

/// The maximum number of Components that one node reports.
const MAX_COMPONENTS: usize = 1_000;
/// The maximum number of paths reported for a subscription.
const MAX_TARGETS: usize = 8;
/// The maximum number of characters in a reported text.
const MAX_TEXT_CHARS: usize = 400;

/// A query for the id and the namespace of a node's app. It is needed because gossip names only the
/// apps that have a port.
#[derive(Serialize, Deserialize)]
pub(crate) struct AppNameQuery;

callboard_network::declare_calls! { "app-name" from Members: AppNameQuery => Option<[String; 2]>; }

impl OperatorQuery for AppNameQuery {
    fn restrict_response(names: Self::Response, gateway: &GatewayIdentity) -> Self::Response {
        names.filter(|[app_id, namespace]| gateway.is_app(namespace, app_id))
    }
}

/// A query for the inventory of the app with this id. Nodes of other apps respond with `None`.
#[derive(Serialize, Deserialize)]
pub(crate) struct AppInventoryQuery(pub String);

callboard_network::declare_calls! {
    "app-inventory" from Members: AppInventoryQuery => Option<AppInventory>;
}

/// Among the enrolled gateways, only those with the queried app id are asked.
impl OperatorQuery for AppInventoryQuery {
    fn restrict_response(inventory: Self::Response, gateway: &GatewayIdentity) -> Self::Response {
        inventory.filter(|inventory| gateway.is_in(&inventory.namespace))
    }
}

/// The Components and subscriptions of one app instance. The `nodes` of its lines are empty, for
/// the caller to fill in.
#[derive(Serialize, Deserialize)]
pub(crate) struct AppInventory {
    pub namespace: String,
    pub components: Vec<AppComponentLine>,
    pub subscriptions: Vec<AppSubscriptionLine>,
}

/// Registers this node's handlers for both queries. They respond even before `subscriber` has
/// started.
pub fn serve_peers(
    handlers: PeerHandlers,
    config: Arc<Config>,
    resources: Arc<LiveResources>,
    subscriber: Arc<OnceLock<Subscriber>>,
) -> PeerHandlers {
    let names =
        (config.app_id != WITHOUT_APP).then(|| [config.app_id.clone(), config.namespace.clone()]);
    let handlers = handlers.serve_query(move |_: AppNameQuery| names.clone());

    handlers.serve_query(
        move |AppInventoryQuery(app_id): AppInventoryQuery| -> Option<AppInventory> {
            let resources = resources.current();
            let subscriptions = subscriber
                .get()
                .map(Subscriber::subscriptions)
                .unwrap_or_default();
            (app_id == config.app_id).then(|| AppInventory {
                namespace: config.namespace.clone(),
                components: component_lines(&resources),
                subscriptions: subscriptions
                    .iter()
                    .map(|entry| subscription_line(entry, &resources))
                    .collect(),
            })
        },
    )
}

fn component_lines(resources: &Resources) -> Vec<AppComponentLine> {
    let line = |name: &str, kind: &str| AppComponentLine {
        name: ellipsize(name, MAX_TEXT_CHARS),
        kind: ellipsize(kind, MAX_TEXT_CHARS),
        ..AppComponentLine::default()
    };

    let unused = resources.unused.iter().map(|component| AppComponentLine {
        ignored: Some(ellipsize(&component.reason, MAX_TEXT_CHARS)),
        ..line(&component.name, &component.kind)
    });
    let stores = resources.stores.iter().map(|store| AppComponentLine {
        key_prefix: Some(store.prefix.clone()),
        is_encrypted: store.encryption.is_some(),
        ..line(&store.name, &store.kind)
    });
    // Dapr's metadata leaves out the default pub/sub, so pub/subs are listed here and removed from
    // `others`.
    let pubsubs = resources
        .pubsubs
        .iter()
        .map(|component| line(&component.name, &component.kind));
    let others = metadata::non_state_components(resources).filter(|component| {
        resources
            .pubsub(component.name)
            .is_none_or(|bus| bus.kind != component.kind)
    });

    unused
        .chain(stores)
        .chain(pubsubs)
        .chain(others.map(|component| line(component.name, component.kind)))
        .take(MAX_COMPONENTS)
        .collect()
}

fn subscription_line(
    subscription: &TopicSubscription,
    resources: &Resources,
) -> AppSubscriptionLine {
    let component = resources
        .pubsub(&subscription.pubsub)
        .filter(|component| component.may_subscribe(&subscription.topic));
    let targets = match &subscription.actor {
        Some(actors) => vec![format!("{}.{}", actors.actor_type, actors.method)],
        None => subscription
            .rules
            .iter()
            .take(MAX_TARGETS)
            .map(|rule| ellipsize(&rule.path, MAX_TEXT_CHARS))
            .collect(),
    };

    AppSubscriptionLine {
        pubsub: subscription.pubsub.clone(),
        topic: subscription.topic.clone(),
        kind: subscription.kind.as_str().to_owned(),
        group: component.map(|component| {
            subscription
                .group
                .as_ref()
                .unwrap_or(&component.group)
                .clone()
        }),
        targets,
        dead_letter_topic: subscription.dead_letter_topic.clone(),
        nodes: Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use callboard_types::{GatewayRole, ProofId};

    use super::*;

    #[test]
    fn a_gateway_describes_only_its_own_app() {
        let gateway = GatewayIdentity {
            role: GatewayRole::Sidecar,
            namespace: "dev".to_owned(),
            app_id: "blog".to_owned(),
            proof: ProofId(1),
        };

        for (names, is_own) in [
            (["blog", "dev"], true),
            (["blog", "prod"], false),
            (["bank", "dev"], false),
        ] {
            let response = Some(names.map(str::to_owned));
            let kept = AppNameQuery::restrict_response(response, &gateway);
            assert_eq!(kept.is_some(), is_own, "{names:?}");
        }

        for (namespace, is_own) in [("dev", true), ("prod", false)] {
            let inventory = AppInventory {
                namespace: namespace.to_owned(),
                components: Vec::new(),
                subscriptions: Vec::new(),
            };
            let kept = AppInventoryQuery::restrict_response(Some(inventory), &gateway);
            assert_eq!(kept.is_some(), is_own, "{namespace}");
        }
    }
}
