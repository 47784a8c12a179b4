//! `describeApplicationInstances`: the instances of one service of an application.

use std::collections::BTreeMap;

use serde::Serialize;

use super::answer::{Refused, answer};
use super::entries::{self, Endpoint, seconds};
use super::error::CatalogueError;
use super::query::{self, Page};
use crate::answer::Handled;
use crate::call::Call;
use crate::draft::Draft;
use crate::model::MicroServiceInstance;

/// In the order in which instances are listed.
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
    instances: Vec<ShownInstance>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ShownInstance {
    instance_id: String,
    group_id: String,
    instance_container_ip: String,
    instance_container_status: ContainerStatus,
    instance_health_status: InstanceHealth,
    /// In milliseconds since the Unix epoch.
    create_time_stamp: i64,
    package_version: String,
}

pub fn get(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    answer(
        call.request,
        "DescribeApplicationInstances",
        instance_page(call, draft),
    )
}

/// A group of instances is a version of a service, or all versions in one environment: `GroupId` is
/// the service's id or name.
fn instance_page(call: &Call<'_>, draft: &Draft<'_>) -> Result<InstancePage, Refused> {
    let (app_id, group) = (
        query::required(call, "AppId")?,
        query::required(call, "GroupId")?,
    );
    let page = Page::read(call, "CurrentPage", 1..=999_999_999)?;
    let reverse = query::boolean(call, "Reverse")?;
    let wanted = query::optional(call, "InstanceId");
    let application = query::application(call, app_id, draft)?;
    let mut services = BTreeMap::new();
    for entry in entries::of_application(&application, call, draft)? {
        let entry = entry?;
        if [
            &*entry.service.service_id,
            &*entry.service.service_name,
            entry.name(),
        ]
        .contains(&group)
        {
            let rank = entry.rank(&entry.deployment(draft)?);
            services.insert(
                entry.service.service_id.clone(),
                (rank, entry.service.environment.clone()),
            );
        }
    }
    let (_, chosen) = services
        .values()
        .max()
        .ok_or_else(|| CatalogueError::InvalidValue(group.to_owned()))?;
    let (tenant, mut found) = (application.tenant(), Vec::new());
    for (service_id, _) in services
        .iter()
        .filter(|(_, (_, environment))| environment == chosen)
    {
        found.extend(
            draft
                .below(&tenant.instances(service_id))?
                .into_iter()
                .map(shown),
        );
    }
    found.retain(|instance| wanted.is_none_or(|wanted| wanted == instance.instance_id));
    found.sort_by(|one, other| {
        let key = |instance: &ShownInstance| {
            (
                instance.instance_container_status,
                instance.instance_id.clone(),
            )
        };
        key(one).cmp(&key(other))
    });
    if reverse {
        found.reverse();
    }
    let total_size = found.len();
    let instances = page.cut(found.into_iter()).collect();
    Ok(InstancePage {
        current_page: page.number,
        page_size: page.size,
        total_size,
        instances,
    })
}

fn shown(instance: MicroServiceInstance) -> ShownInstance {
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
        .find_map(|text| Endpoint::read(text))
        .map(|endpoint| endpoint.host);
    ShownInstance {
        instance_container_ip: host.unwrap_or(&instance.host_name).to_owned(),
        instance_id: instance.instance_id,
        group_id: instance.service_id,
        instance_container_status: status,
        instance_health_status: health,
        create_time_stamp: seconds(&instance.timestamp).saturating_mul(1000),
        package_version: instance.version,
    }
}
