//! The `govern` endpoints for consoles, which return services with all their related records.

use std::collections::BTreeMap;

use serde::Serialize;

use super::center::is_shared;
use super::dependencies::{find_consumer_ids, find_provider_ids, visible_services};
use super::lookup::require_service;
use super::{contracts, schemas, statistics};
use crate::call::Call;
use crate::draft::Draft;
use crate::error::RegistryError;
use crate::model::{InstanceCount, MicroService, RegistryStatistics, SchemaRecord, ServiceDetail};
use crate::response::{Failure, Handled, HandlerResponse};
use crate::tenant::Tenant;

#[derive(Serialize)]
struct DetailedService {
    service: ServiceDetail,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct DetailList {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    all_services_detail: Vec<ServiceDetail>,
    #[serde(skip_serializing_if = "Option::is_none")]
    statistics: Option<RegistryStatistics>,
}

/// `GET govern/microservices/{id}`
pub fn get(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let service = require_service(call, draft)?;
    let tenant = &call.tenant;
    let MicroService {
        service_id,
        environment,
        app_id,
        service_name,
        ..
    } = &service;

    let stored_schemas = schemas::stored_schemas(tenant, service_id, draft)?;
    let texts = load_contracts(tenant, std::slice::from_ref(&service), draft)?;
    let versions =
        draft.scan_with_keys(&tenant.versions_of_name(environment, app_id, service_name))?;

    let detail = ServiceDetail {
        instances: draft.scan(&tenant.instances(service_id))?,
        schema_infos: schemas::schema_infos(&service, &stored_schemas, &texts),
        rules: draft.scan(&tenant.rules(service_id))?,
        providers: visible_services(call, &find_provider_ids(tenant, service_id, draft)?, draft)?,
        consumers: visible_services(call, &find_consumer_ids(tenant, &service, draft)?, draft)?,
        tags: draft.peek(&tenant.tags(service_id))?.unwrap_or_default(),
        micro_service_versions: versions
            .into_iter()
            .filter_map(|(mut key_parts, _)| key_parts.pop())
            .collect(),
        micro_service: service,
        statics: None,
    };
    Ok(HandlerResponse::json(&DetailedService { service: detail }))
}

/// The parts of each service that a listing includes.
struct DetailParts<'a> {
    options: Vec<&'a str>,
    /// Whether to report only the number of instances.
    count_only: bool,
    /// The texts of contracts, by digest.
    texts: BTreeMap<String, String>,
}

impl DetailParts<'_> {
    fn includes(&self, option: &str) -> bool {
        self.options.contains(&option) || self.options.contains(&"all")
    }
}

/// `GET govern/microservices?options=`: services with the parts that the options name.
pub fn list(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let options = call
        .request
        .query("options")
        .unwrap_or_default()
        .split(',')
        .collect();
    let count_only = call.request.query("countOnly") == Some("1");
    let mut parts = DetailParts {
        options,
        count_only,
        texts: BTreeMap::new(),
    };

    // The numbers include all services, so only callers that see all services get them.
    let with_statistics = parts.includes("statistics") && !call.access.is_limited();
    let statistics = if with_statistics {
        Some(statistics::count_all(call, draft)?)
    } else {
        None
    };

    let mut all_services_detail = Vec::new();
    if parts.options != ["statistics"] {
        let services = filter_services(call, draft)?;
        if parts.includes("schemas") {
            parts.texts = load_contracts(&call.tenant, &services, draft)?;
        }
        for service in services {
            all_services_detail.push(build_detail(call, service, &parts, draft)?);
        }
    }

    Ok(HandlerResponse::json(&DetailList {
        all_services_detail,
        statistics,
    }))
}

/// Returns the visible services that match the filters in the query string.
fn filter_services(call: &Call<'_>, draft: &Draft<'_>) -> Result<Vec<MicroService>, Failure> {
    let matches = |name: &str, value: &str| {
        call.request
            .query(name)
            .is_none_or(|filter| filter.is_empty() || filter == value)
    };
    let with_shared = matches!(call.request.query("withShared"), Some("true" | "1"));
    let properties = parse_property_filters(call)?;

    let mut services = draft.scan(&call.tenant.services())?;
    services.retain(|service| {
        matches("env", &service.environment)
            && matches("appId", &service.app_id)
            && matches("serviceName", &service.service_name)
            && call.access.may_see(service)
            && properties.iter().all(|(name, value)| {
                service
                    .properties
                    .get(*name)
                    .is_some_and(|actual| actual == value)
            })
            && (with_shared || !is_shared(call.settings, &call.tenant, service))
    });
    Ok(services)
}

/// Parses all `property=name:value` query parameters.
fn parse_property_filters<'a>(
    call: &'a Call<'_>,
) -> Result<Vec<(&'a str, &'a str)>, RegistryError> {
    let query = &call.request.query;
    let mut properties = Vec::new();
    for (_, property) in query.iter().filter(|(name, _)| name == "property") {
        let filter = property
            .split_once(':')
            .ok_or_else(|| RegistryError::invalid("parameter property must be name:value"))?;
        properties.push(filter);
    }
    Ok(properties)
}

/// Loads the contracts of these services by digest, or none if together they are too large for one
/// response.
fn load_contracts(
    tenant: &Tenant,
    services: &[MicroService],
    draft: &mut Draft<'_>,
) -> Result<BTreeMap<String, String>, Failure> {
    let mut records: Vec<SchemaRecord> = Vec::new();
    for service in services {
        records.extend(draft.scan(&tenant.schemas(&service.service_id))?);
    }

    let size: usize = records.iter().map(|record| record.size).sum();
    if size > schemas::MAX_CONTRACT_BYTES {
        Ok(BTreeMap::new())
    } else {
        contracts::read_texts(&records, draft)
    }
}

/// Builds the listing entry for a service, which omits schema ids and instance properties.
fn build_detail(
    call: &Call<'_>,
    mut service: MicroService,
    parts: &DetailParts<'_>,
    draft: &Draft<'_>,
) -> Result<ServiceDetail, Failure> {
    let mut detail = ServiceDetail::default();
    let tenant = &call.tenant;
    let service_id = &service.service_id;

    if parts.includes("tags") {
        detail.tags = draft.peek(&tenant.tags(service_id))?.unwrap_or_default();
    }
    if parts.includes("rules") {
        detail.rules = draft.scan(&tenant.rules(service_id))?;
    }
    if parts.includes("schemas") {
        let stored = schemas::stored_schemas(tenant, service_id, draft)?;
        detail.schema_infos = schemas::schema_infos(&service, &stored, &parts.texts);
    }

    if parts.includes("dependencies") {
        // Consoles draw dependencies as lines. A dependency of a service on itself is left out.
        let without_self = |mut ids: Vec<String>| {
            ids.retain(|id| id != service_id);
            ids
        };
        detail.providers = visible_services(
            call,
            &without_self(find_provider_ids(tenant, service_id, draft)?),
            draft,
        )?;
        detail.consumers = visible_services(
            call,
            &without_self(find_consumer_ids(tenant, &service, draft)?),
            draft,
        )?;
    }

    if parts.includes("instances") && parts.count_only {
        let count = draft.scan_raw(&tenant.instances(service_id)).count();
        let instances = Some(InstanceCount {
            count,
            count_by_domain: 0,
        });
        detail.statics = Some(RegistryStatistics {
            instances,
            ..RegistryStatistics::default()
        });
    } else if parts.includes("instances") {
        detail.instances = draft.scan(&tenant.instances(service_id))?;
        for instance in &mut detail.instances {
            instance.properties.clear();
        }
    }

    service.schemas.clear();
    detail.micro_service = service;
    Ok(detail)
}

#[cfg(test)]
mod tests;
