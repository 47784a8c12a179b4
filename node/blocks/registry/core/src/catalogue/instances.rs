//! The catalogue's `describeApplicationInstances`: the instances of one service of an application.
//! The API is that of Alibaba's Serverless App Engine, so it presents instances as containers.

use std::collections::BTreeMap;

use serde::Serialize;

use super::entries::{self, Endpoint, parse_seconds};
use super::error::CatalogueError;
use super::query::{self, Page};
use super::response::{CatalogueFailure, respond};
use crate::call::Call;
use crate::draft::Draft;
use crate::model::MicroServiceInstance;
use crate::response::Handled;

/// The status of an instance. Instances are listed in the order of these variants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
enum ContainerStatus {
    Error,
    Unknown,
    PodInitializing,
    Running,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
enum InstanceHealth {
    NotCheckedYet,
    ReadinessUnhealthy,
    Unhealthy,
    Healthy,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct InstancePage {
    current_page: u32,
    page_size: u32,
    total_size: usize,
    instances: Vec<CatalogueInstance>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct CatalogueInstance {
    instance_id: String,
    group_id: String,
    instance_container_ip: String,
    instance_container_status: ContainerStatus,
    instance_health_status: InstanceHealth,
    /// The registration time, in milliseconds since the Unix epoch.
    create_time_stamp: i64,
    package_version: String,
}

pub fn get(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    respond(
        call.request,
        "DescribeApplicationInstances",
        instance_page(call, draft),
    )
}

/// Returns one page of a group's instances.
///
/// `GroupId` is either a service's id, which selects one version, or its name, which selects all
/// versions in one environment.
fn instance_page(call: &Call<'_>, draft: &Draft<'_>) -> Result<InstancePage, CatalogueFailure> {
    let app_id = query::required(call, "AppId")?;
    let group = query::required(call, "GroupId")?;
    let page = Page::read(call, "CurrentPage", 1..=999_999_999)?;
    let reverse = query::boolean(call, "Reverse")?;
    let id_filter = query::optional(call, "InstanceId");
    let application = query::application(call, app_id, draft)?;

    let mut services = BTreeMap::new();
    for entry in entries::for_application(&application, call, draft)? {
        let entry = entry?;
        let names = [
            &*entry.service.service_id,
            &*entry.service.service_name,
            entry.name(),
        ];
        if names.contains(&group) {
            let rank = entry.rank(&entry.deployment(draft)?);
            services.insert(
                entry.service.service_id.clone(),
                (rank, entry.service.environment.clone()),
            );
        }
    }
    // A name may exist in several environments. Show that of the highest-ranked service.
    let (_, best_environment) = services
        .values()
        .max()
        .ok_or_else(|| CatalogueError::InvalidValue(group.to_owned()))?;

    let tenant = application.tenant();
    let mut matches = Vec::new();
    for (service_id, _) in services
        .iter()
        .filter(|(_, (_, environment))| environment == best_environment)
    {
        matches.extend(
            draft
                .scan(&tenant.instances(service_id))?
                .into_iter()
                .map(describe_instance),
        );
    }

    matches.retain(|instance| id_filter.is_none_or(|id_filter| id_filter == instance.instance_id));
    matches.sort_by(|left, right| {
        let key = |instance: &CatalogueInstance| {
            (
                instance.instance_container_status,
                instance.instance_id.clone(),
            )
        };
        key(left).cmp(&key(right))
    });
    if reverse {
        matches.reverse();
    }

    let total_size = matches.len();
    let instances = page.slice(matches.into_iter()).collect();
    Ok(InstancePage {
        current_page: page.number,
        page_size: page.size,
        total_size,
        instances,
    })
}

fn describe_instance(instance: MicroServiceInstance) -> CatalogueInstance {
    let (status, health) = match &*instance.status {
        "UP" | "TESTING" => (ContainerStatus::Running, InstanceHealth::Healthy),
        "STARTING" => (
            ContainerStatus::PodInitializing,
            InstanceHealth::NotCheckedYet,
        ),
        "DOWN" => (ContainerStatus::Error, InstanceHealth::Unhealthy),
        "OUTOFSERVICE" => (ContainerStatus::Running, InstanceHealth::ReadinessUnhealthy),
        _ => (ContainerStatus::Unknown, InstanceHealth::Unhealthy),
    };
    let host = instance
        .endpoints
        .iter()
        .find_map(|text| Endpoint::parse(text))
        .map(|endpoint| endpoint.host);

    CatalogueInstance {
        instance_container_ip: host.unwrap_or(&instance.host_name).to_owned(),
        instance_id: instance.instance_id,
        group_id: instance.service_id,
        instance_container_status: status,
        instance_health_status: health,
        create_time_stamp: parse_seconds(&instance.timestamp).saturating_mul(1000),
        package_version: instance.version,
    }
}
