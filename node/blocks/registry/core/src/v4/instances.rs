//! Instances of services: register, change, remove, and their heartbeats.
//!
//! Every change of an instance also writes its service's marker row, `Tenant::instance_change`,
//! because the revision of a discovery response comes from it. A heartbeat writes nothing: it
//! renews a lease of the [`LeaseTable`](super::leases::LeaseTable).

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::center::is_center;
use super::input::{self, MAX_BODY, MAX_INSTANCE, MAX_PROPERTIES, PropertiesBody};
use super::leases::effective_check;
use super::offline::{self, InstanceAvailability, OUT_OF_SERVICE};
use super::validate;
use crate::call::Call;
use crate::draft::Draft;
use crate::error::{ErrorCode, RegistryError};
use crate::keys::{self, RowKey};
use crate::model::{
    CALLBOARD, CONNECTION, MicroService, MicroServiceInstance, RESERVED_PROPERTY_PREFIX, SIDECAR,
    ServiceFramework,
};
use crate::response::{Failure, Handled, HandlerResponse};
use crate::tenant::Tenant;

const STATUSES: [&str; 5] = ["UP", "DOWN", "STARTING", "TESTING", "OUTOFSERVICE"];
/// The maximum number of instances that one request adds or changes.
const MAX_CHANGED: usize = 10_000;

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct RegisterBody {
    instance: Option<MicroServiceInstance>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct RegisteredInstance<'a> {
    instance_id: &'a str,
}

fn check_count(instances: usize) -> Result<(), RegistryError> {
    if instances > MAX_CHANGED {
        let detail =
            format!("the request is for {instances} instances, the limit is {MAX_CHANGED}");
        return Err(RegistryError::invalid(detail));
    }
    Ok(())
}

fn instance_not_found(detail: impl Into<String>) -> RegistryError {
    RegistryError::new(ErrorCode::InstanceNotExists, detail)
}

/// `POST microservices/{id}/instances`
pub(crate) fn register(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let service_id = call.parameter(1);
    validate::service_id(service_id)?;
    let RegisterBody { instance } = input::parse_body(call, MAX_INSTANCE)?;
    let instance = instance.ok_or_else(|| RegistryError::invalid("the body has no instance"))?;

    let service = draft
        .peek(&call.tenant.service(service_id))?
        .ok_or_else(|| {
            RegistryError::new(
                ErrorCode::ServiceNotExists,
                "Invalid 'serviceID' in request body.",
            )
        })?;

    let instance_ids = add(call, &service, vec![instance], draft)?;
    Ok(HandlerResponse::json(&RegisteredInstance {
        instance_id: instance_ids.first().map_or("", String::as_str),
    }))
}

/// Adds instances to a service, and returns their ids. For an instance that exists, this is only a
/// heartbeat.
pub(crate) fn add(
    call: &Call<'_>,
    service: &MicroService,
    instances: Vec<MicroServiceInstance>,
    draft: &mut Draft<'_>,
) -> Result<Vec<String>, Failure> {
    // A restarted node may have the same id but different ports or properties. Only then is the row
    // replaced.
    let should_replace = |stored: &MicroServiceInstance, instance: &MicroServiceInstance| {
        let has_same_properties = instance.properties.iter().all(|(name, value)| {
            stored.properties.get(name) == Some(value)
                || call.settings.instance_properties.contains_key(name)
        });
        call.request.is_internal && (stored.endpoints != instance.endpoints || !has_same_properties)
    };
    put_all(call, service, instances, should_replace, draft)
}

/// Adds or replaces instances of a service, and returns their ids.
///
/// `should_replace` receives a stored instance and the new one with the same id, and decides
/// whether the row is overwritten. The lease is renewed either way.
pub(crate) fn put_all(
    call: &Call<'_>,
    service: &MicroService,
    instances: Vec<MicroServiceInstance>,
    should_replace: impl Fn(&MicroServiceInstance, &MicroServiceInstance) -> bool,
    draft: &mut Draft<'_>,
) -> Result<Vec<String>, Failure> {
    let tenant = &call.tenant;
    let service_id = &service.service_id;
    check_count(instances.len())?;
    if call.request.is_internal && !instances.is_empty() && !is_center(tenant, service) {
        transfer_to_nodes(tenant, service_id, draft)?;
    }
    draft.expect_present(&tenant.service(service_id));
    let marks = offline::marks(tenant, service_id, draft)?;

    let mut ids = Vec::new();
    let mut new_count = 0;
    let mut changed = false;
    for mut instance in instances {
        validate_instance(&instance)?;
        if instance.instance_id.is_empty() {
            instance.instance_id = draft.new_id();
        }

        let key = tenant.instance(service_id, &instance.instance_id);
        ids.push(instance.instance_id.clone());
        if let Some(stored) = draft.get(&key)? {
            draft.renew_lease(&key);
            if !should_replace(&stored.into_reported(), &instance) {
                continue;
            }
        } else {
            new_count += 1;
        }
        draft.put(
            &key,
            &with_defaults(instance, service, call).with_marks(&marks),
        );
        changed = true;
    }

    if new_count > 0 && !is_center(tenant, service) {
        let count = draft.count(&tenant.instance(service_id, ""));
        validate::quota("INSTANCE", call.settings.quotas.instances, count, new_count)?;
    }
    if changed {
        draft.put(&tenant.instance_change(service_id), &());
    }
    Ok(ids)
}

/// Transfers a client's service that has no instances to the nodes, when a node registers its app
/// under that name.
///
/// The nodes keep the service until it is deleted, because an app has no instance while its node
/// restarts.
fn transfer_to_nodes(
    tenant: &Tenant,
    service_id: &str,
    draft: &mut Draft<'_>,
) -> Result<(), Failure> {
    let key = tenant.service(service_id);
    let instances = tenant.instances(service_id);
    if draft.has_prefix(&instances)
        || draft
            .peek(&key)?
            .is_none_or(|service| service.is_provided_by_nodes())
    {
        return Ok(());
    }

    draft.expect_empty_prefix(&instances);
    if let Some(service) = draft.get(&key)? {
        let framework = Some(ServiceFramework {
            name: CALLBOARD.to_owned(),
            ..ServiceFramework::default()
        });
        draft.put(
            &key,
            &MicroService {
                register_by: SIDECAR.to_owned(),
                framework,
                ..service
            },
        );
    }
    Ok(())
}

/// Fills in defaults and the fields that the registry assigns.
fn with_defaults(
    mut instance: MicroServiceInstance,
    service: &MicroService,
    call: &Call<'_>,
) -> MicroServiceInstance {
    let now = call.request.now;
    instance
        .properties
        .extend(call.settings.instance_properties.clone());
    if instance.status.is_empty() {
        "UP".clone_into(&mut instance.status);
    }

    MicroServiceInstance {
        service_id: service.service_id.clone(),
        version: service.version.clone(),
        health_check: Some(effective_check(instance.health_check.take())),
        timestamp: now.to_string(),
        mod_timestamp: now.to_string(),
        ..instance
    }
}

fn validate_instance(instance: &MicroServiceInstance) -> Result<(), RegistryError> {
    validate::charset("instanceId", &instance.instance_id, "_.-", 64)?;
    validate::not_blank("hostName", &instance.host_name, validate::MAX_HOST_NAME)?;
    for endpoint in &instance.endpoints {
        validate::not_blank("endpoints", endpoint, MAX_INSTANCE)?;
    }
    if !instance.status.is_empty() {
        validate::one_of("status", &instance.status, &STATUSES)?;
    }

    if let Some(check) = &instance.health_check {
        const MAX: i64 = i32::MAX as i64;
        validate::one_of("healthCheck.mode", &check.mode, &["push", "pull"])?;
        validate::number("healthCheck.port", check.port, 0, 65_535)?;
        validate::number("healthCheck.interval", check.interval, 1, MAX)?;
        validate::number("healthCheck.times", check.times, 0, MAX)?;
        validate::no_whitespace("healthCheck.url", &check.url, MAX_INSTANCE)?;
    }

    if let Some(data_center) = &instance.data_center_info {
        for name in [
            &data_center.name,
            &data_center.region,
            &data_center.available_zone,
        ] {
            validate::non_empty("dataCenterInfo", name, 128)?;
            validate::charset("dataCenterInfo", name, "_.-", 128)?;
        }
    }
    Ok(())
}

/// Returns the row key of the instance that the request path names.
fn key_from_path(call: &Call<'_>) -> Result<RowKey<MicroServiceInstance>, RegistryError> {
    let (service_id, instance_id) = (call.parameter(1), call.parameter(3));
    validate::service_id(service_id)?;
    validate::instance_id(instance_id)?;
    Ok(call.tenant.instance(service_id, instance_id))
}

/// `DELETE microservices/{id}/instances/{id}`
pub(crate) fn unregister(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let key = key_from_path(call)?;
    draft
        .get(&key)?
        .ok_or_else(|| instance_not_found("Instance's leaseId not exist."))?;
    draft.delete(&key);
    draft.put(&call.tenant.instance_change(call.parameter(1)), &());
    Ok(HandlerResponse::empty())
}

/// Removes the instances with these row keys, whose leases have expired.
///
/// # Errors
///
/// [`Failure::Corrupt`]: a stored row cannot be read.
pub fn remove_expired(row_keys: &[Bytes], draft: &mut Draft<'_>) -> Result<(), Failure> {
    let mut services = BTreeSet::new();
    for row_key in row_keys {
        let Ok([domain, project, service_id, instance_id]) =
            <[String; 4]>::try_from(keys::decode_parts(row_key))
        else {
            continue;
        };

        let tenant = Tenant { domain, project };
        let key = tenant.instance(&service_id, &instance_id);
        // The instance may have been registered as a persistent one since its lease expired.
        if draft.get(&key)?.is_some_and(|row| !row.is_persistent()) {
            draft.delete(&key);
            services.insert((tenant, service_id));
        }
    }

    for (tenant, service_id) in &services {
        draft.put(&tenant.instance_change(service_id), &());
    }
    Ok(())
}

/// `PUT microservices/{id}/instances/{id}/status?value=`
pub(crate) fn put_status(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let status = call.request.query("value").unwrap_or_default();
    validate::one_of("status", status, &STATUSES)?;
    let instance = instance_from_path(call, draft)?;
    set_status(call, instance, status, draft)?;
    Ok(HandlerResponse::empty())
}

/// Sets the status of an instance, or takes an instance of Nacos offline or online.
///
/// Clients of Nacos do not use this API, so the caller is an operator. The next registration would
/// replace a plain status.
fn set_status(
    call: &Call<'_>,
    instance: MicroServiceInstance,
    status: &str,
    draft: &mut Draft<'_>,
) -> Result<(), Failure> {
    let availability = match status {
        OUT_OF_SERVICE => Some(InstanceAvailability::Offline),
        "UP" if instance.is_offline() => Some(InstanceAvailability::Online),
        _ => None,
    };
    if instance.properties.contains_key(CONNECTION)
        && let Some((address, availability)) = instance.address().zip(availability)
    {
        let service_id = &instance.service_id;
        return offline::set_availability(&call.tenant, service_id, address, availability, draft);
    }

    update_row(call, instance, draft, |instance| {
        status.clone_into(&mut instance.status)
    })
}

/// `PUT microservices/{id}/instances/{id}/properties`: replaces all properties but the reserved
/// ones that nodes set.
pub(crate) fn put_properties(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let PropertiesBody { mut properties } = input::parse_body(call, MAX_PROPERTIES)?;
    properties.extend(call.settings.instance_properties.clone());

    let instance = instance_from_path(call, draft)?;
    update_row(call, instance, draft, |instance| {
        instance
            .properties
            .retain(|name, _| name.starts_with(RESERVED_PROPERTY_PREFIX));
        instance.properties.extend(properties);
    })?;
    Ok(HandlerResponse::empty())
}

/// Reads the instance that the request path names.
fn instance_from_path(
    call: &Call<'_>,
    draft: &mut Draft<'_>,
) -> Result<MicroServiceInstance, Failure> {
    let instance = draft.get(&key_from_path(call)?)?;
    Ok(instance.ok_or_else(|| instance_not_found("Service instance does not exist."))?)
}

/// Applies `change` and stores the result. An unchanged instance is not written, which preserves
/// the discovery revision.
fn update_row(
    call: &Call<'_>,
    before: MicroServiceInstance,
    draft: &mut Draft<'_>,
    change: impl FnOnce(&mut MicroServiceInstance),
) -> Result<(), Failure> {
    let marks = offline::marks(&call.tenant, &before.service_id, draft)?;
    let mut instance = before.clone().into_reported();
    change(&mut instance);
    let mut instance = instance.with_marks(&marks);

    if instance != before {
        instance.mod_timestamp = call.request.now.to_string();
        draft.put(
            &call
                .tenant
                .instance(&before.service_id, &before.instance_id),
            &instance,
        );
        draft.put(&call.tenant.instance_change(&before.service_id), &());
    }
    Ok(())
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct StatusBody {
    matches: PropertiesBody,
    status: String,
}

/// `PUT instances/status`: sets the status of all instances that have these properties.
pub(crate) fn put_status_of_matching(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let StatusBody {
        matches: PropertiesBody { properties: filter },
        status,
    } = input::parse_body(call, MAX_BODY)?;
    validate::one_of("status", &status, &STATUSES)?;
    if filter.is_empty() {
        return Err(RegistryError::invalid("matches has no properties").into());
    }

    let mut instances = draft.scan(&call.tenant.all_instances())?;
    instances.retain(|instance| {
        filter
            .iter()
            .all(|(name, value)| instance.properties.get(name) == Some(value))
    });
    check_count(instances.len())?;

    for MicroServiceInstance {
        service_id,
        instance_id,
        ..
    } in instances
    {
        if let Some(instance) = draft.get(&call.tenant.instance(&service_id, &instance_id))? {
            set_status(call, instance, &status, draft)?;
        }
    }
    Ok(HandlerResponse::empty())
}

/// `PUT microservices/{id}/instances/{id}/heartbeat`
pub(crate) fn heartbeat(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    renew(&key_from_path(call)?, draft)?;
    Ok(HandlerResponse::empty())
}

/// Renews the lease of an instance, or fails if the instance does not exist.
pub(crate) fn renew(
    key: &RowKey<MicroServiceInstance>,
    draft: &mut Draft<'_>,
) -> Result<(), RegistryError> {
    if draft.revision(key).is_none() {
        return Err(instance_not_found("leaseId not exist, instance not exist"));
    }
    draft.renew_lease(key);
    Ok(())
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct HeartbeatsBody {
    instances: BTreeSet<HeartbeatItem>,
}

/// An instance in the request and in the response.
#[derive(Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct HeartbeatItem {
    service_id: String,
    instance_id: String,
    #[serde(skip_deserializing, skip_serializing_if = "String::is_empty")]
    err_message: String,
}

/// `PUT heartbeats`: renews the leases of several instances. The response has the result of each.
pub(crate) fn heartbeats(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let HeartbeatsBody { instances } = input::parse_body(call, MAX_BODY)?;
    if instances.is_empty() {
        return Err(RegistryError::invalid("Request format invalid.").into());
    }

    let mut results = Vec::with_capacity(instances.len());
    for mut item in instances {
        let key = call.tenant.instance(&item.service_id, &item.instance_id);
        if let Err(error) = renew(&key, draft) {
            item.err_message = error.to_string();
        }
        results.push(item);
    }
    Ok(HandlerResponse::json(&BTreeMap::from([(
        "instances",
        results,
    )])))
}

#[cfg(test)]
mod tests;
