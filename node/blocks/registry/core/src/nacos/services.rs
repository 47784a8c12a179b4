//! The handlers for Nacos services and their instances.
//!
//! An instance belongs to the connection that has registered it last. Only that connection removes
//! it. The node of the connection renews its lease, so the instance also expires if that node
//! fails.

use std::collections::BTreeSet;

use http::StatusCode;
use serde::Deserialize;
use serde_json::json;

use super::instance::{NacosInstance, UPDATED_ENABLED};
use super::name::{application_to_group, tenant_for_domain};
use crate::applications::{Application, application_services_prefix};
use crate::call::Call;
use crate::draft::{Draft, encode, read};
use crate::error::RegistryError;
use crate::json;
use crate::model::{
    CONNECTION, MicroService, MicroServiceInstance, NACOS_FRAMEWORK, ServiceFramework,
};
use crate::request::{NACOS_CALL, RegistryRequest, Verb};
use crate::response::{Failure, Handled, HandlerResponse};
use crate::v4::center::is_center;
use crate::v4::offline::OUT_OF_SERVICE;
use crate::v4::rows::VersionKey;
use crate::v4::{instances, services, validate};

/// The version given to Nacos services, which have none of their own.
const VERSION: &str = "1.0.0";
/// The property that lets services of other applications find a service.
pub const CROSS_APP: &str = "allowCrossApp";
/// How many instances of one service a connection may have.
const MAX_BATCH: usize = 1_000;
/// The number of bytes that a substring search covers in one step of the budget.
const BYTES_PER_STEP: usize = 16;

/// Domain, service id and instance id of an instance that a connection has registered.
pub type LeaseName = [String; 3];

#[derive(Default, Deserialize)]
#[serde(default)]
struct RegistrationBody {
    instance: Option<NacosInstance>,
    instances: Vec<NacosInstance>,
}

/// `POST services/{application}/{name}/{connection}`: replaces the instances that the connection
/// has in this service. Responds with their [`LeaseName`]s.
pub fn register(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let body: RegistrationBody =
        json::read(&call.request.body, &[]).map_err(RegistryError::invalid)?;
    if body.instances.len() > MAX_BATCH {
        return Err(
            RegistryError::invalid(format!("a batch has {MAX_BATCH} instances at most")).into(),
        );
    }

    let rows = body
        .instance
        .into_iter()
        .chain(body.instances)
        .map(|instance| instance.into_row(call.parameter(3)));
    let rows = rows.collect::<Result<Vec<_>, _>>()?;

    let (service_id, ids) = put_instances(call, rows, draft)?;
    remove_connection_instances(call, &service_id, &ids, draft)?;

    let leases = ids
        .into_iter()
        .map(|id| [call.tenant.domain.clone(), service_id.clone(), id]);
    Ok(HandlerResponse::json(&leases.collect::<Vec<LeaseName>>()))
}

/// `DELETE services/{application}/{name}/{connection}`. Responds as [`register`] does.
pub fn deregister(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    if let Some(service_id) = find_service_id(call, draft)? {
        remove_connection_instances(call, &service_id, &BTreeSet::new(), draft)?;
    }
    Ok(HandlerResponse::json_text("[]"))
}

/// Adds or replaces instances of the service in the path, which is created if necessary. Returns
/// the ids of the service and of the instances.
pub fn put_instances(
    call: &Call<'_>,
    mut rows: Vec<MicroServiceInstance>,
    draft: &mut Draft<'_>,
) -> Result<(String, BTreeSet<String>), Failure> {
    let mut service = new_service(call)?;
    service.service_id = services::put_if_absent(call, service.clone(), draft)?;
    for row in &mut rows {
        let key = call.tenant.instance(&service.service_id, &row.instance_id);
        if let Some(stored) = draft.get(&key)? {
            keep_disabled(stored.into_reported(), row);
        }
    }

    let ids = instances::put_all(call, &service, rows, |_, _| true, draft)?;
    Ok((service.service_id, BTreeSet::from_iter(ids)))
}

/// Keeps an instance that an update has disabled out of service when its client registers again.
///
/// Unlike an offline mark, this ends with the instance. Deployment scripts disable an instance
/// before they stop it, and expect its successor to get calls.
fn keep_disabled(mut stored: MicroServiceInstance, row: &mut MicroServiceInstance) {
    if stored.status == OUT_OF_SERVICE
        && !row.properties.contains_key(UPDATED_ENABLED)
        && let Some((name, enabled)) = stored.properties.remove_entry(UPDATED_ENABLED)
        && enabled == "false"
    {
        row.status = stored.status;
        row.properties.insert(name, enabled);
    }
}

/// Returns the id of the service in the path, in the version that clients of Nacos create.
pub fn find_service_id(call: &Call<'_>, draft: &Draft<'_>) -> Result<Option<String>, Failure> {
    draft.peek(&call.tenant.service_name(VersionKey {
        environment: "",
        app_id: call.parameter(1),
        name: call.parameter(2),
        version: VERSION,
    }))
}

/// Returns the service in the path as `group@@name`.
pub fn grouped_name(call: &Call<'_>) -> String {
    let group = application_to_group(call.parameter(1));
    format!("{group}@@{}", call.parameter(2))
}

pub fn not_found(subject: &str) -> Failure {
    let body = json!({ "detail": format!("no client of Nacos has registered this {subject}") });
    Failure::Response(Box::new(HandlerResponse::json_with(
        StatusCode::NOT_FOUND,
        &body,
    )))
}

pub fn new_service(call: &Call<'_>) -> Result<MicroService, RegistryError> {
    let name = call.parameter(2);
    if name.is_empty() || name.contains("@@") || !name.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(RegistryError::invalid(
            "a service name is made of visible ASCII characters, without '@@'",
        ));
    }

    let service = MicroService {
        app_id: call.parameter(1).to_owned(),
        service_name: name.to_owned(),
        version: VERSION.to_owned(),
        register_by: "SDK".to_owned(),
        framework: Some(ServiceFramework {
            name: NACOS_FRAMEWORK.to_owned(),
            version: String::new(),
        }),
        // In Nacos, a client uses the services of all groups.
        properties: [(CROSS_APP.to_owned(), "true".to_owned())].into(),
        ..MicroService::default()
    };
    if is_center(&call.tenant, &service) {
        return Err(RegistryError::invalid(
            "this name belongs to the registry itself",
        ));
    }

    Ok(services::with_defaults(service, call.request.now))
}

/// Removes the instances of the caller's connection that are not among `retained`.
fn remove_connection_instances(
    call: &Call<'_>,
    service_id: &str,
    retained: &BTreeSet<String>,
    draft: &mut Draft<'_>,
) -> Result<(), Failure> {
    let connection = call.parameter(3);
    let prefix = call.tenant.instances(service_id);
    for row in draft.stored().scan(prefix.bytes()) {
        // A service may have thousands of instances, so search the JSON for the connection's id
        // before parsing it.
        draft
            .budget()
            .spend((row.value().len() / BYTES_PER_STEP) as u64)?;
        if !str::from_utf8(row.value()).is_ok_and(|text| text.contains(connection)) {
            continue;
        }

        let MicroServiceInstance {
            instance_id,
            properties,
            ..
        } = read(row.value())?;
        if properties
            .get(CONNECTION)
            .is_some_and(|owner| owner == connection)
            && !retained.contains(&instance_id)
        {
            let key = call.tenant.instance(service_id, &instance_id);
            // Reading the row makes the commit fail if another connection has taken the instance
            // over by then.
            draft.get(&key)?;
            draft.delete(&key);
            draft.put(&call.tenant.instance_change(service_id), &());
        }
    }
    Ok(())
}

/// Builds the request that renews these leases. Its response is a JSON list of those whose
/// instances are gone.
pub fn renewal_request(leases: &[LeaseName]) -> RegistryRequest {
    RegistryRequest::internal(Verb::Put, &[NACOS_CALL, "leases"], "", encode(&leases), 0)
}

/// `PUT leases`
pub fn renew(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let leases: Vec<LeaseName> = read(&call.request.body)?;
    let mut gone = Vec::new();
    for lease in &leases {
        let [domain, service_id, id] = lease;
        let key = tenant_for_domain(domain).instance(service_id, id);
        if instances::renew(&key, draft).is_err() {
            gone.push(lease);
        }
    }
    Ok(HandlerResponse::json(&gone))
}

/// `GET services/{application}/{name}?clusters=&healthyOnly=`: a JSON list of the instances of all
/// versions.
pub fn find(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let [application, name] = [1, 2].map(|index| call.parameter(index));
    validate::non_empty("serviceName", name, usize::MAX)?;
    let clusters = call.request.query("clusters").unwrap_or_default();
    let includes_unhealthy = call.request.query("healthyOnly") != Some("true");
    let is_match = |instance: &NacosInstance| {
        let is_in_cluster = clusters.is_empty()
            || clusters
                .split(',')
                .any(|cluster| cluster == instance.cluster_name);
        is_in_cluster && instance.enabled && (instance.healthy || includes_unhealthy)
    };

    let service = grouped_name(call);
    let mut hosts = Vec::new();
    for service_id in draft.scan(&call.tenant.versions_of_name("", application, name))? {
        let rows = draft.scan(&call.tenant.instances(&service_id))?.into_iter();
        hosts.extend(
            rows.filter_map(|row| NacosInstance::from_row(row, &service))
                .filter(is_match),
        );
    }

    Ok(HandlerResponse::json(&hosts))
}

/// `GET services/{application}?page=&size=`: the names of the services that have instances, or
/// that were created explicitly. The first page is 1.
pub fn list(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let tenant = &call.tenant;
    let application = Application::new(tenant, call.parameter(1));
    let prefix = application_services_prefix(&application, "");
    let mut names = BTreeSet::new();
    for service_id in draft.scan(&prefix)? {
        if let Some(service) = draft.peek(&tenant.service(&service_id))?
            && (draft.has_prefix(&tenant.instances(&service_id)) || service.is_defined_in_nacos())
            && call.access.may_see(&service)
            && !is_center(tenant, &service)
        {
            names.insert(service.service_name);
        }
    }

    let number = |name| {
        call.request
            .query(name)
            .and_then(|text| text.parse::<usize>().ok())
            .unwrap_or_default()
    };
    let skipped = number("page")
        .saturating_sub(1)
        .saturating_mul(number("size"));
    let page: Vec<_> = names.iter().skip(skipped).take(number("size")).collect();
    Ok(HandlerResponse::json(
        &json!({ "count": names.len(), "serviceNames": page }),
    ))
}
