//! The `govern` endpoints for a tenant's statistics, applications and dependency graph.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::center::is_shared;
use super::dependencies::{find_provider_ids, load_services};
use super::validate;
use crate::call::Call;
use crate::draft::Draft;
use crate::model::{AppCount, InstanceCount, MicroService, RegistryStatistics, ServiceCount};
use crate::response::{Failure, Handled, HandlerResponse};

#[derive(Serialize)]
struct TenantStatistics {
    statistics: RegistryStatistics,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct AppList {
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    app_ids: BTreeSet<String>,
}

/// The dependency graph of services. Clients expect all fields, even those that are always empty.
#[derive(Serialize)]
struct RelationGraph {
    nodes: Vec<RelationNode>,
    lines: Vec<RelationLine>,
    circles: Option<()>,
}

#[derive(Debug, Clone, Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct RelationNode {
    id: String,
    name: String,
    app_id: String,
    version: String,
    r#type: &'static str,
    color: &'static str,
    position: &'static str,
}

#[derive(Serialize)]
struct RelationLine {
    from: RelationNode,
    /// The provider, with only its id and name set.
    to: RelationNode,
    r#type: &'static str,
    color: &'static str,
    descriptor: &'static str,
}

/// Loads the tenant's services, excluding those shared with all tenants.
fn unshared_services(call: &Call<'_>, draft: &Draft<'_>) -> Result<Vec<MicroService>, Failure> {
    let mut services = draft.scan(&call.tenant.services())?;
    services.retain(|service| !is_shared(call.settings, &call.tenant, service));
    Ok(services)
}

/// `GET govern/statistics`
pub fn get(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    Ok(HandlerResponse::json(&TenantStatistics {
        statistics: count_all(call, draft)?,
    }))
}

/// Counts the tenant's services, instances and applications.
pub fn count_all(call: &Call<'_>, draft: &Draft<'_>) -> Result<RegistryStatistics, Failure> {
    let services = unshared_services(call, draft)?;
    let tenant = &call.tenant;

    // All versions of a name count as one service.
    let mut instance_counts = BTreeMap::new();
    for service in &services {
        let MicroService {
            service_id,
            environment,
            app_id,
            service_name,
            ..
        } = service;
        *instance_counts
            .entry([environment, app_id, service_name])
            .or_default() += draft.scan_raw(&tenant.instances(service_id)).count();
    }

    let online_count = instance_counts.values().filter(|count| **count > 0).count();
    let count_by_domain = draft.scan_raw(&tenant.domain_instances()).count();
    let apps: BTreeSet<&String> = services.iter().map(|service| &service.app_id).collect();
    Ok(RegistryStatistics {
        services: Some(ServiceCount {
            count: instance_counts.len(),
            online_count,
        }),
        instances: Some(InstanceCount {
            count: instance_counts.values().sum(),
            count_by_domain,
        }),
        apps: Some(AppCount { count: apps.len() }),
    })
}

/// `GET govern/apps?env=`
pub fn apps(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let environment = call.request.query("env").unwrap_or_default();
    validate::environment(environment)?;

    let services = unshared_services(call, draft)?.into_iter();
    let matching = services.filter(|service| {
        let is_in_environment = environment.is_empty() || environment == service.environment;
        is_in_environment && call.access.may_see(service)
    });
    Ok(HandlerResponse::json(&AppList {
        app_ids: matching.map(|service| service.app_id).collect(),
    }))
}

/// `GET govern/relations`
pub fn relations(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let mut nodes = Vec::new();
    let mut lines = Vec::new();
    for service in unshared_services(call, draft)? {
        let provider_ids = find_provider_ids(&call.tenant, &service.service_id, draft)?;
        let providers = load_services(&call.tenant, &provider_ids, draft)?;

        let MicroService {
            service_id: id,
            service_name: name,
            app_id,
            version,
            ..
        } = service;
        let from = RelationNode {
            id,
            name,
            app_id,
            version,
            ..RelationNode::default()
        };
        lines.extend(providers.into_iter().map(|provider| {
            let to = RelationNode {
                id: provider.service_id,
                name: provider.service_name,
                ..RelationNode::default()
            };
            RelationLine {
                from: from.clone(),
                to,
                r#type: "",
                color: "",
                descriptor: "",
            }
        }));
        nodes.push(from);
    }

    Ok(HandlerResponse::json(&RelationGraph {
        nodes,
        lines,
        circles: None,
    }))
}
