//! The metadata of this node, as the API returns it.
//!
//! Clients request it often (one SDK does so for every actor that it activates), so it is built
//! only from data in memory. The types here have the shape of the HTTP response: like Dapr, it
//! leaves out zeros and empty lists.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use callboard_app::AppView;
use callboard_config::{AppConfig, Config, DAPR_VERSION};
use callboard_dapr::pubsub::envelope::EventMetadata;
use callboard_dapr::pubsub::subscription::TopicSubscription;
use callboard_handler::NodePhase;
use callboard_http::error::{ApiCode, ApiError};
use callboard_resources::{Resources, StateComponent};
use callboard_util::parse::duration::format_go;
use parking_lot::RwLock;
use serde::Serialize;

use crate::context::NodeContext;

pub const RUNTIME_VERSION: &str = DAPR_VERSION;

/// How many keys `PUT metadata/{key}` may create, and how many bytes they may have together.
pub(crate) const MAX_EXTENDED_KEYS: usize = 1_024;
const MAX_EXTENDED_BYTES: usize = 4 << 20;
const EXTENDED_RETRY_AFTER: Duration = Duration::from_secs(1);
const VERSION_KEY: &str = "daprRuntimeVersion";
/// The capabilities of the built-in state store.
const STORE_CAPABILITIES: [&str; 4] = ["ETAG", "TRANSACTIONAL", "TTL", "ACTOR"];
/// The features that are on by default. Only `HotReload` can be switched off.
const FEATURES: [&str; 2] = ["ActorStateTTL", "HotReload"];
/// Dapr hosts these internal actor types while a workflow worker is connected. They are listed here
/// too, because tools wait for them.
const WORKFLOW_ACTORS: [&str; 3] = ["activity", "retentioner", "workflow"];

/// The response of the metadata API.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeMetadata<'a> {
    pub id: &'a str,
    pub runtime_version: &'static str,
    pub enabled_features: Vec<&'a str>,
    /// The deprecated copy of `actorRuntime.activeActors`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub actors: Vec<ActiveTypeCount>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub components: Vec<ComponentInfo<'a>>,
    pub extended: BTreeMap<&'a str, &'a str>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub subscriptions: Vec<SubscriptionInfo<'a>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub http_endpoints: Vec<NamedItem<'a>>,
    pub app_connection_properties: AppConnection<'a>,
    pub actor_runtime: ActorRuntime,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub resiliencies: Vec<NamedItem<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub workflows: Option<ConnectedWorkers>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub workflow_access_policies: Vec<NamedItem<'a>>,
}

#[derive(Serialize)]
pub struct ConnectedWorkers {
    #[serde(rename = "connectedWorkers")]
    pub count: usize,
}

#[derive(Serialize, Clone)]
pub struct ActiveTypeCount {
    #[serde(rename = "type")]
    pub actor_type: String,
    #[serde(skip_serializing_if = "is_zero")]
    pub count: usize,
}

#[derive(Serialize)]
pub struct ComponentInfo<'a> {
    pub name: &'a str,
    #[serde(rename = "type")]
    pub kind: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    pub version: &'a str,
    pub capabilities: &'static [&'static str],
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct SubscriptionInfo<'a> {
    pub pubsubname: &'a str,
    pub topic: &'a str,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub rules: Vec<RoutingRuleInfo<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub metadata: Option<&'a EventMetadata>,
    pub dead_letter_topic: &'a str,
    #[serde(rename = "type")]
    pub kind: &'static str,
}

#[derive(Serialize)]
pub struct RoutingRuleInfo<'a> {
    #[serde(rename = "match", skip_serializing_if = "str::is_empty")]
    pub condition: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    pub path: &'a str,
}

#[derive(Serialize)]
pub struct NamedItem<'a> {
    pub name: &'a str,
}

#[derive(Serialize, Default)]
#[serde(rename_all = "camelCase")]
pub struct AppConnection<'a> {
    #[serde(skip_serializing_if = "is_zero_port")]
    pub port: u16,
    #[serde(skip_serializing_if = "str::is_empty")]
    pub protocol: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    pub channel_address: &'a str,
    #[serde(skip_serializing_if = "is_zero")]
    pub max_concurrency: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub health: Option<AppHealth<'a>>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct AppHealth<'a> {
    /// The path that is probed, or `None` for gRPC apps.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub health_check_path: Option<&'a str>,
    pub health_probe_interval: String,
    pub health_probe_timeout: String,
    #[serde(skip_serializing_if = "is_zero_count")]
    pub health_threshold: u32,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ActorRuntime {
    pub runtime_status: &'static str,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub active_actors: Vec<ActiveTypeCount>,
    pub host_ready: bool,
    #[serde(skip_serializing_if = "str::is_empty")]
    pub placement: &'static str,
}

fn is_zero(count: &usize) -> bool {
    *count == 0
}

fn is_zero_port(port: &u16) -> bool {
    *port == 0
}

fn is_zero_count(count: &u32) -> bool {
    *count == 0
}

/// The data that the metadata is built from.
pub struct MetadataSources<'a> {
    pub config: &'a Config,
    pub phase: NodePhase,
    pub app: &'a AppView,
    /// Activations of this node by type.
    pub active: Vec<(String, usize)>,
    /// The number of open streams of workflow workers.
    pub workers: usize,
    pub resources: &'a Resources,
    /// The subscriptions of all three kinds (declarative, programmatic and streaming), including
    /// those whose component does not exist.
    pub subscriptions: Vec<Arc<TopicSubscription>>,
    pub extended: &'a BTreeMap<String, String>,
}

/// Builds the metadata.
pub fn build<'a>(sources: &'a MetadataSources<'a>) -> NodeMetadata<'a> {
    let actors = active_actors(sources);
    let resources = sources.resources;
    let pairs = sources
        .extended
        .iter()
        .map(|(key, value)| (key.as_str(), value.as_str()));
    let mut extended: BTreeMap<&str, &str> = pairs.collect();
    extended.insert(VERSION_KEY, RUNTIME_VERSION);

    NodeMetadata {
        id: &sources.config.app_id,
        runtime_version: RUNTIME_VERSION,
        enabled_features: enabled_features(resources),
        actor_runtime: actor_runtime(sources, actors.clone()),
        actors,
        components: resources
            .stores
            .iter()
            .map(|store| state_store_info(store))
            .chain(non_state_components(resources))
            .collect(),
        extended,
        subscriptions: sources
            .subscriptions
            .iter()
            .map(|item| subscription_info(item))
            .collect(),
        http_endpoints: resources
            .endpoints
            .iter()
            .map(|endpoint| NamedItem {
                name: &endpoint.name,
            })
            .collect(),
        app_connection_properties: sources
            .config
            .app
            .as_ref()
            .map_or_else(AppConnection::default, app_connection),
        resiliencies: resources
            .resiliencies
            .iter()
            .map(|item| NamedItem { name: &item.name })
            .collect(),
        workflows: (sources.workers > 0).then_some(ConnectedWorkers {
            count: sources.workers,
        }),
        workflow_access_policies: resources
            .workflow_access
            .names
            .iter()
            .map(|name| NamedItem { name })
            .collect(),
    }
}

fn enabled_features(resources: &Resources) -> Vec<&str> {
    let configuration = &resources.configuration;
    let defaults = FEATURES
        .into_iter()
        .filter(|name| configuration.hot_reload || *name != "HotReload");
    let configured = configuration
        .features
        .iter()
        .map(String::as_str)
        .filter(|name| !FEATURES.contains(name));
    defaults.chain(configured).collect()
}

fn subscription_info(subscription: &TopicSubscription) -> SubscriptionInfo<'_> {
    let rules = subscription.rules.iter().map(|rule| RoutingRuleInfo {
        condition: rule
            .condition
            .as_ref()
            .map_or("", |condition| condition.as_str()),
        path: &rule.path,
    });

    SubscriptionInfo {
        pubsubname: &subscription.pubsub,
        topic: &subscription.topic,
        rules: rules.collect(),
        metadata: Some(&subscription.metadata).filter(|metadata| !metadata.is_empty()),
        dead_letter_topic: subscription
            .dead_letter_topic
            .as_deref()
            .unwrap_or_default(),
        kind: subscription.kind.as_str(),
    }
}

fn state_store_info(store: &StateComponent) -> ComponentInfo<'_> {
    let capabilities = &STORE_CAPABILITIES;
    ComponentInfo {
        name: &store.name,
        kind: &store.kind,
        version: &store.version,
        capabilities,
    }
}

/// Lists all components except built-in state stores: secret stores, middleware, pub/sub, bindings,
/// lock stores, configuration stores and forwarded Components.
pub fn non_state_components(resources: &Resources) -> impl Iterator<Item = ComponentInfo<'_>> {
    let secrets = resources
        .secrets
        .names()
        .map(|(name, kind): (_, &str)| (name, kind));
    let middleware = resources
        .middleware
        .iter()
        .map(|(name, middleware)| (name.as_str(), middleware.kind.as_str()));
    let bindings = resources
        .bindings
        .iter()
        .map(|binding| (binding.name.as_str(), binding.kind.as_str()));
    let pubsubs = resources
        .defined_pubsubs()
        .map(|pubsub| (pubsub.name.as_str(), pubsub.kind.as_str()));
    let stores = resources
        .locks
        .iter()
        .chain(&resources.configuration_stores);
    let forwarded = resources
        .forwarded
        .iter()
        .map(|(name, component)| ComponentInfo {
            name,
            kind: &component.kind,
            version: "v1",
            // Only daprd knows them.
            capabilities: &[],
        });

    secrets
        .chain(middleware)
        .chain(bindings)
        .chain(pubsubs)
        .chain(stores.map(|store| (store.name.as_str(), store.kind.as_str())))
        .map(|(name, kind)| ComponentInfo {
            name,
            kind,
            version: "v1",
            capabilities: capabilities_for(kind),
        })
        .chain(forwarded)
}

/// Returns Dapr's capability names for a component of this type.
fn capabilities_for(kind: &str) -> &'static [&'static str] {
    match kind.split_once('.') {
        Some(("pubsub", _)) => &["SUBSCRIBE_WILDCARDS"],
        Some(("bindings", "cron")) => &["INPUT_BINDING"],
        Some(("bindings", _)) => &["OUTPUT_BINDING"],
        Some(_) | None => &[],
    }
}

/// Counts the activations of each hosted type. Types that are not hosted any more but still
/// active are included.
fn active_actors(sources: &MetadataSources<'_>) -> Vec<ActiveTypeCount> {
    let hosted = sources
        .app
        .hosted
        .iter()
        .flat_map(|hosted| hosted.types.keys());
    let mut counts: BTreeMap<String, usize> = hosted
        .map(|actor_type| (actor_type.to_string(), 0))
        .collect();

    if sources.workers > 0 {
        let Config {
            namespace, app_id, ..
        } = sources.config;
        counts.extend(
            WORKFLOW_ACTORS.map(|kind| (format!("dapr.internal.{namespace}.{app_id}.{kind}"), 0)),
        );
    }
    for (actor_type, count) in &sources.active {
        *counts.entry(actor_type.clone()).or_default() += count;
    }

    counts
        .into_iter()
        .map(|(actor_type, count)| ActiveTypeCount { actor_type, count })
        .collect()
}

fn app_connection(app: &AppConfig) -> AppConnection<'_> {
    AppConnection {
        port: app.port,
        protocol: app.protocol.as_str(),
        channel_address: &app.address,
        max_concurrency: app.max_concurrency.unwrap_or_default(),
        health: app.health.as_ref().map(|health| AppHealth {
            health_check_path: (!app.protocol.is_grpc()).then_some(health.path.as_str()),
            health_probe_interval: format_go(health.interval),
            health_probe_timeout: format_go(health.timeout),
            health_threshold: health.threshold,
        }),
    }
}

fn actor_runtime(sources: &MetadataSources<'_>, actors: Vec<ActiveTypeCount>) -> ActorRuntime {
    let waits_for_app = sources.config.app.is_some() && !sources.app.config_read;
    let initializing = sources.phase == NodePhase::Starting || waits_for_app;

    ActorRuntime {
        runtime_status: if initializing {
            "INITIALIZING"
        } else {
            "RUNNING"
        },
        active_actors: actors,
        host_ready: !initializing,
        placement: if initializing {
            ""
        } else {
            "placement: connected"
        },
    }
}

/// Adds a key and its value to the node's metadata. Callers see them under `extended`.
pub fn set(
    extended: &RwLock<BTreeMap<String, String>>,
    key: String,
    value: String,
) -> Result<(), ApiError> {
    let mut extended = extended.write();
    let others = extended.iter().filter(|(other, _)| **other != key);
    let mut keys = 1;
    let mut bytes = key.len() + value.len();
    for (other_key, other_value) in others {
        keys += 1;
        bytes += other_key.len() + other_value.len();
    }
    if keys > MAX_EXTENDED_KEYS || bytes > MAX_EXTENDED_BYTES {
        let message = format!(
            "metadata holds at most {MAX_EXTENDED_KEYS} keys and {MAX_EXTENDED_BYTES} bytes"
        );
        return Err(
            ApiError::new(ApiCode::TooManyRequests, message).retry_after(EXTENDED_RETRY_AFTER)
        );
    }

    extended.insert(key, value);
    Ok(())
}

/// Builds the current metadata, and passes it to `render`.
pub fn with_current<T>(node: &NodeContext, render: impl FnOnce(NodeMetadata<'_>) -> T) -> T {
    let app = node.app().watch().borrow().clone();
    let resources = node.resources.current();
    let extended = node.extended_metadata.read();

    let sources = MetadataSources {
        config: &node.config,
        phase: *node.phase.borrow(),
        app: &app,
        active: node.blocks.actors.active_counts(),
        workers: node.blocks.workflows.workers().stream_count(),
        resources: &resources,
        subscriptions: node.blocks.pubsub.subscriber.subscriptions(),
        extended: &extended,
    };
    render(build(&sources))
}
