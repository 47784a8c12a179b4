//! The node's metadata over gRPC. The message contains the counts of active actors twice, because
//! some clients read only the older field.

use callboard_http::error::ApiError;
use callboard_proto::dapr::runtime::actor_runtime::ActorRuntimeStatus;
use callboard_proto::dapr::runtime::{
    ActiveActorsCount, ActorRuntime, AppConnectionHealthProperties, AppConnectionProperties,
    GetMetadataRequest, GetMetadataResponse, MetadataHttpEndpoint, MetadataResiliency,
    MetadataWorkflowAccessPolicy, MetadataWorkflows, PubsubSubscription, PubsubSubscriptionRule,
    PubsubSubscriptionRules, PubsubSubscriptionType, RegisteredComponents, SetMetadataRequest,
};

use crate::context::NodeContext;
use crate::operations::metadata::{self, ActiveTypeCount, NodeMetadata, SubscriptionInfo};

pub async fn get(
    node: &NodeContext,
    _request: GetMetadataRequest,
) -> Result<GetMetadataResponse, ApiError> {
    Ok(metadata::with_current(node, |metadata| {
        metadata_message(&metadata)
    }))
}

pub async fn set(node: &NodeContext, request: SetMetadataRequest) -> Result<(), ApiError> {
    metadata::set(&node.extended_metadata, request.key, request.value)
}

fn metadata_message(metadata: &NodeMetadata<'_>) -> GetMetadataResponse {
    let runtime = &metadata.actor_runtime;
    let components = metadata
        .components
        .iter()
        .map(|component| RegisteredComponents {
            name: component.name.to_owned(),
            r#type: component.kind.to_owned(),
            version: component.version.to_owned(),
            capabilities: to_strings(component.capabilities),
        });
    let status = if runtime.host_ready {
        ActorRuntimeStatus::Running
    } else {
        ActorRuntimeStatus::Initializing
    };
    let connected_workers = metadata
        .workflows
        .as_ref()
        .map_or(0, |workers| saturating_i32(workers.count));
    let policies = metadata.workflow_access_policies.iter();

    GetMetadataResponse {
        id: metadata.id.to_owned(),
        active_actors_count: active_actor_counts(&metadata.actors),
        registered_components: components.collect(),
        extended_metadata: metadata
            .extended
            .iter()
            .map(|(k, v)| ((*k).to_owned(), (*v).to_owned()))
            .collect(),
        subscriptions: metadata
            .subscriptions
            .iter()
            .map(subscription_message)
            .collect(),
        http_endpoints: metadata
            .http_endpoints
            .iter()
            .map(|endpoint| MetadataHttpEndpoint {
                name: endpoint.name.to_owned(),
            })
            .collect(),
        app_connection_properties: Some(app_connection_message(metadata)),
        runtime_version: metadata.runtime_version.to_owned(),
        enabled_features: to_strings(&metadata.enabled_features),
        actor_runtime: Some(ActorRuntime {
            runtime_status: status.into(),
            active_actors: active_actor_counts(&runtime.active_actors),
            host_ready: runtime.host_ready,
            placement: runtime.placement.to_owned(),
        }),
        resiliencies: metadata
            .resiliencies
            .iter()
            .map(|resiliency| MetadataResiliency {
                name: resiliency.name.to_owned(),
            })
            .collect(),
        workflows: Some(MetadataWorkflows { connected_workers }),
        workflow_access_policies: policies
            .map(|policy| MetadataWorkflowAccessPolicy {
                name: policy.name.into(),
            })
            .collect(),
        ..GetMetadataResponse::default()
    }
}

fn app_connection_message(metadata: &NodeMetadata<'_>) -> AppConnectionProperties {
    let app = &metadata.app_connection_properties;
    AppConnectionProperties {
        port: app.port.into(),
        protocol: app.protocol.to_owned(),
        channel_address: app.channel_address.to_owned(),
        max_concurrency: saturating_i32(app.max_concurrency),
        health: app
            .health
            .as_ref()
            .map(|health| AppConnectionHealthProperties {
                health_check_path: health.health_check_path.unwrap_or_default().to_owned(),
                health_probe_interval: health.health_probe_interval.clone(),
                health_probe_timeout: health.health_probe_timeout.clone(),
                health_threshold: i32::try_from(health.health_threshold).unwrap_or(i32::MAX),
            }),
    }
}

fn to_strings(texts: &[&str]) -> Vec<String> {
    texts.iter().map(|text| (*text).to_owned()).collect()
}

fn subscription_message(info: &SubscriptionInfo<'_>) -> PubsubSubscription {
    let rules = info.rules.iter();
    let rules = rules.map(|rule| PubsubSubscriptionRule {
        r#match: rule.condition.into(),
        path: rule.path.into(),
    });

    PubsubSubscription {
        pubsub_name: info.pubsubname.to_owned(),
        topic: info.topic.to_owned(),
        metadata: info
            .metadata
            .cloned()
            .unwrap_or_default()
            .into_iter()
            .collect(),
        rules: Some(PubsubSubscriptionRules {
            rules: rules.collect(),
        }),
        dead_letter_topic: info.dead_letter_topic.to_owned(),
        r#type: PubsubSubscriptionType::from_str_name(info.kind)
            .unwrap_or_default()
            .into(),
    }
}

fn active_actor_counts(actors: &[ActiveTypeCount]) -> Vec<ActiveActorsCount> {
    actors
        .iter()
        .map(|active| ActiveActorsCount {
            r#type: active.actor_type.clone(),
            count: saturating_i32(active.count),
        })
        .collect()
}

fn saturating_i32(count: usize) -> i32 {
    i32::try_from(count).unwrap_or(i32::MAX)
}
