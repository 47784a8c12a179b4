//! The catalogue's lists of services: `listAppServices` and the older `listAppServicesPage`, as in
//! the API of Alibaba's Serverless App Engine (SAE).

use std::collections::BTreeMap;

use serde::Serialize;

use super::entries::{self, CatalogueEntry, DUBBO, SPRING_CLOUD};
use super::error::CatalogueError;
use super::query::{self, Page};
use super::response::{CatalogueFailure, respond};
use crate::applications::Application;
use crate::call::Call;
use crate::draft::Draft;
use crate::response::{Failure, Handled};
use crate::tenant::Tenant;

const SERVICE_TYPES: [&str; 4] = [DUBBO, SPRING_CLOUD, "hsf", "k8sService"];
/// The registry types: this registry, a self-managed one, Nacos and Kubernetes.
const REGISTRY_TYPES: [&str; 4] = [THIS_REGISTRY, "1", NACOS, "9"];
const THIS_REGISTRY: &str = "0";
const NACOS: &str = "2";

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ListedService {
    app_id: String,
    app_name: String,
    /// The service's environment. An extension of the SAE API.
    #[serde(skip_serializing_if = "String::is_empty")]
    environment: String,
    /// The number of instances, which this API sends as a string.
    instance_count: String,
    namespace_id: String,
    namespace_name: String,
    registry_type: String,
    service_group: String,
    service_name: String,
    service_port_and_protocol: BTreeMap<u16, String>,
    service_ports: Vec<u16>,
    #[serde(skip_serializing_if = "Option::is_none")]
    service_protocol: Option<String>,
    service_type: String,
    service_version: String,
}

pub fn list(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    respond(
        call.request,
        "ListAppServices",
        listed_services(call, draft),
    )
}

fn listed_services(
    call: &Call<'_>,
    draft: &Draft<'_>,
) -> Result<Vec<ListedService>, CatalogueFailure> {
    let selectors = ["AppId", "NamespaceId", "VpcId"].map(|name| query::optional(call, name));
    let service_type = query::optional(call, "ServiceType")
        .map(|value| query::one_of(value, &SERVICE_TYPES))
        .transpose()?;
    let registry_type = query::one_of(
        query::optional(call, "RegistryType").unwrap_or(THIS_REGISTRY),
        &REGISTRY_TYPES,
    )?;
    if registry_type == NACOS {
        query::required(call, "NacosInstanceId")?;
        query::required(call, "NacosNamespaceId")?;
    }
    let page = Page::read(call, "PageNumber", 1..=9999)?;

    let is_match = |entry: &CatalogueEntry| {
        let is_in_registry = registry_type == THIS_REGISTRY
            || (registry_type == NACOS && entry.service.is_from_nacos());
        is_in_registry && service_type.is_none_or(|filter| filter == entry.service_type())
    };
    let entries: Vec<CatalogueEntry> = match selectors {
        [Some(app_id), None, None] => {
            let application = query::application(call, app_id, draft)?;
            select_page(
                entries::for_application(&application, call, draft)?,
                is_match,
                page,
            )?
        }
        [None, Some(namespace), None] => select_page(
            entries::for_tenant(parse_tenant(namespace, call), call, draft)?,
            is_match,
            page,
        )?,
        // The registry knows no virtual networks.
        [None, None, Some(_)] => Vec::new(),
        _ => {
            let reason = "exactly one of AppId, NamespaceId and VpcId must be specified";
            return Err(CatalogueError::InvalidParameter {
                name: "AppId",
                reason,
            }
            .into());
        }
    };

    Ok(entries
        .iter()
        .map(|entry| to_listed_service(entry, registry_type, draft))
        .collect::<Result<_, _>>()?)
}

/// Filters `entries`, and collects one page of them.
fn select_page(
    entries: impl Iterator<Item = Result<CatalogueEntry, Failure>>,
    is_match: impl Fn(&CatalogueEntry) -> bool,
    page: Page,
) -> Result<Vec<CatalogueEntry>, Failure> {
    let is_match_or_error = |entry: &Result<CatalogueEntry, Failure>| match entry {
        Ok(entry) => is_match(entry),
        Err(_) => true,
    };
    page.slice(entries.filter(is_match_or_error)).collect()
}

/// Parses a namespace as a tenant: `domain:project`, or `domain` for the project `default`.
fn parse_tenant(namespace: &str, call: &Call<'_>) -> Tenant {
    let (domain, project) = namespace.split_once(':').unwrap_or((namespace, "default"));
    Tenant {
        domain: call.access.resolve_domain(domain).to_owned(),
        project: project.to_owned(),
    }
}

fn to_listed_service(
    entry: &CatalogueEntry,
    registry_type: &str,
    draft: &Draft<'_>,
) -> Result<ListedService, Failure> {
    let deployment = entry.deployment(draft)?;
    let Application {
        domain,
        project,
        name,
    } = &entry.application;

    Ok(ListedService {
        app_id: entry.application.app_id(),
        app_name: name.clone(),
        environment: entry.service.environment.clone(),
        instance_count: deployment.instances.len().to_string(),
        namespace_id: format!("{domain}:{project}"),
        namespace_name: project.clone(),
        registry_type: registry_type.to_owned(),
        service_group: entry.group(&deployment).to_owned(),
        service_name: entry.name().to_owned(),
        service_ports: deployment.port_numbers(),
        service_protocol: deployment.protocol(),
        service_type: entry.service_type().to_owned(),
        service_version: entry.version().to_owned(),
        service_port_and_protocol: deployment.ports.into_iter().collect(),
    })
}

/// A page of services. This API sends its numbers as strings.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ServicePage {
    current_page: String,
    page_number: String,
    page_size: String,
    total_size: String,
    result: Vec<PagedService>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct PagedService {
    edas_app_id: String,
    edas_app_name: String,
    /// The service's environment. An extension of the SAE API.
    #[serde(skip_serializing_if = "String::is_empty")]
    environment: String,
    group: String,
    instance_num: usize,
    service_name: String,
    version: String,
}

pub fn page(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    // SAE wraps the page in a list.
    respond(
        call.request,
        "ListAppServicesPage",
        service_page(call, draft).map(|page| [page]),
    )
}

fn service_page(call: &Call<'_>, draft: &Draft<'_>) -> Result<ServicePage, CatalogueFailure> {
    let app_id = query::required(call, "AppId")?;
    let service_type = query::one_of(query::required(call, "ServiceType")?, &SERVICE_TYPES)?;
    let page = Page::read(call, "PageNumber", 0..=9999)?;
    let application = query::application(call, app_id, draft)?;

    let all = Page {
        number: 1,
        size: u32::MAX,
    };
    let entries = select_page(
        entries::for_application(&application, call, draft)?,
        |entry| entry.service_type() == service_type,
        all,
    )?;

    let to_paged_service = |entry: &CatalogueEntry| {
        let deployment = entry.deployment(draft)?;
        Ok(PagedService {
            edas_app_id: entry.application.app_id(),
            edas_app_name: entry.application.name.clone(),
            environment: entry.service.environment.clone(),
            group: entry.group(&deployment).to_owned(),
            instance_num: deployment.instances.len(),
            service_name: entry.name().to_owned(),
            version: entry.version().to_owned(),
        })
    };

    Ok(ServicePage {
        current_page: page.number.to_string(),
        page_number: page.number.to_string(),
        page_size: page.size.to_string(),
        total_size: entries.len().to_string(),
        result: page
            .slice(entries.iter())
            .map(to_paged_service)
            .collect::<Result<_, Failure>>()?,
    })
}
