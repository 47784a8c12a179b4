//! Deletes services, with everything that belongs to them: on request, when they have been idle, or
//! when a restore replaces them.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::center::is_center;
use super::idle_versions::ServiceVersion;
use super::input::{self, MAX_BODY};
use super::rows::VersionKey;
use super::{offline, schemas, validate};
use crate::applications::remove_unused_application;
use crate::call::Call;
use crate::draft::Draft;
use crate::error::{ErrorCode, RegistryError};
use crate::model::MicroService;
use crate::response::{Failure, Handled, HandlerResponse};
use crate::tenant::Tenant;

/// The maximum number of services that one request deletes.
const MAX_DELETED: usize = 1_000;

/// `DELETE microservices/{id}?force=`
pub(crate) fn delete(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let force = is_forced(call)?;
    validate::service_id(call.parameter(1))?;
    remove(&call.tenant, call.parameter(1), force, draft)??;
    Ok(HandlerResponse::empty())
}

fn is_forced(call: &Call<'_>) -> Result<bool, RegistryError> {
    match call.request.query("force") {
        None | Some("" | "false" | "0") => Ok(false),
        Some("true" | "1") => Ok(true),
        Some(_) => Err(RegistryError::invalid(
            "parameter force must be false or true",
        )),
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct DeleteBody {
    service_ids: BTreeSet<String>,
    /// Overrides the `force` query parameter, if set.
    force: Option<bool>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct DeleteResult {
    service_id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    err_message: Option<String>,
}

/// `DELETE microservices`: deletes several services. The response has the result of each.
pub(crate) fn delete_many(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let DeleteBody { service_ids, force } = input::parse_body(call, MAX_BODY)?;
    let force = force.unwrap_or(is_forced(call)?);
    if !(1..=MAX_DELETED).contains(&service_ids.len()) {
        let detail = format!(
            "there are {} serviceIds, 1 to {MAX_DELETED} are allowed",
            service_ids.len()
        );
        return Err(RegistryError::invalid(detail).into());
    }
    for service_id in &service_ids {
        validate::service_id(service_id)?;
    }

    let mut results = Vec::new();
    for service_id in service_ids {
        let refusal = remove(&call.tenant, &service_id, force, draft)?.err();
        results.push(DeleteResult {
            service_id,
            err_message: refusal.map(|error| error.to_string()),
        });
    }

    Ok(HandlerResponse::json(&BTreeMap::from([(
        "services", results,
    )])))
}

/// Deletes a service. The inner error says why this service may not be deleted.
pub(crate) fn remove(
    tenant: &Tenant,
    service_id: &str,
    force: bool,
    draft: &mut Draft<'_>,
) -> Result<Result<(), RegistryError>, Failure> {
    let refuse = |code, detail: &str| Ok(Err(RegistryError::new(code, detail)));
    let Some(service) = draft.get(&tenant.service(service_id))? else {
        return refuse(ErrorCode::ServiceNotExists, "Service does not exist.");
    };
    if is_center(tenant, &service) {
        return refuse(
            ErrorCode::InvalidParameters,
            "not allow to delete service center",
        );
    }

    if !force {
        if has_consumers(tenant, &service, draft)? {
            return refuse(
                ErrorCode::HasConsumers,
                "Can not delete this service, other service rely it.",
            );
        }
        if draft.has_prefix(&tenant.instances(service_id)) {
            return refuse(
                ErrorCode::DeployedInstances,
                "Can not delete the service deployed instance(s).",
            );
        }
        draft.expect_empty_prefix(&tenant.instances(service_id));
    }

    delete_service(tenant, &service, draft)?;
    Ok(Ok(()))
}

/// Deletes versions of services that had no instance at the leader's last scan. A version stays
/// if an instance was registered since then.
///
/// # Errors
///
/// [`Failure::Corrupt`]: a stored row cannot be read.
pub fn remove_idle(versions: &[ServiceVersion], draft: &mut Draft<'_>) -> Result<(), Failure> {
    for (tenant, service_id) in versions {
        let instances = tenant.instances(service_id);
        if let Some(service) = draft.get(&tenant.service(service_id))?
            && !is_center(tenant, &service)
            && !draft.has_prefix(&instances)
        {
            draft.expect_empty_prefix(&instances);
            delete_service(tenant, &service, draft)?;
        }
    }
    Ok(())
}

/// Stores a service of a backup. An app may have registered the same name and version since, under
/// a different id. That service is deleted, and this one gets its instances. The registry's own
/// service is not restored.
pub(crate) fn restore_service(
    tenant: &Tenant,
    service: &MicroService,
    draft: &mut Draft<'_>,
) -> Result<(), Failure> {
    if is_center(tenant, service) {
        return Ok(());
    }

    let id = &service.service_id;
    let name_key = tenant.service_name(VersionKey::for_service(service));
    if let Some(other_id) = draft.get(&name_key)?.filter(|other_id| other_id != id)
        && let Some(replaced) = draft.get(&tenant.service(&other_id))?
    {
        let instances = draft.scan(&tenant.instances(&other_id))?;
        let marks = offline::marks(tenant, &other_id, draft)?;
        delete_service(tenant, &replaced, draft)?;

        if !marks.is_empty() {
            draft.put(&tenant.offline_marks(id), &marks);
        }
        for mut instance in instances {
            instance.service_id.clone_from(id);
            draft.put(&tenant.instance(id, &instance.instance_id), &instance);
        }
        draft.put(&tenant.instance_change(id), &());
    }

    draft.put(&tenant.service(id), service);
    draft.put(&name_key, id);
    Ok(())
}

/// Deletes a service and everything that belongs to it, without checking whether it is in use.
pub(crate) fn delete_service(
    tenant: &Tenant,
    service: &MicroService,
    draft: &mut Draft<'_>,
) -> Result<(), Failure> {
    delete_dependencies(tenant, service, draft)?;
    schemas::delete_all(tenant, &service.service_id, draft)?;
    delete_rows(tenant, service, draft);
    remove_unused_application(tenant, service, draft)
}

fn delete_rows(tenant: &Tenant, service: &MicroService, draft: &mut Draft<'_>) {
    let service_id = &service.service_id;
    draft.delete(&tenant.service_name(VersionKey::for_service(service)));
    if let Some(alias) = VersionKey::for_alias(service) {
        draft.delete(&tenant.service_alias(alias));
    }
    draft.delete_prefix(&tenant.instances(service_id));
    draft.delete(&tenant.instance_change(service_id));
    draft.delete(&tenant.offline_marks(service_id));
    draft.delete(&tenant.tags(service_id));
    draft.delete_prefix(&tenant.rules(service_id));
    draft.delete(&tenant.service(service_id));
}

/// The name by which consumers depend on all versions of a service.
fn provider_name(service: &MicroService) -> [&str; 3] {
    [&service.environment, &service.app_id, &service.service_name]
}

/// Whether another service depends on this one.
fn has_consumers(
    tenant: &Tenant,
    service: &MicroService,
    draft: &Draft<'_>,
) -> Result<bool, Failure> {
    for (key_parts, ()) in draft.scan_with_keys(&tenant.consumers(provider_name(service)))? {
        let consumer = key_parts.last().filter(|id| **id != service.service_id);
        if let Some(consumer) = consumer
            && draft.peek(&tenant.service(consumer))?.is_some()
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Deletes the service's dependencies and, if it is the last version, those of other services on
/// it.
fn delete_dependencies(
    tenant: &Tenant,
    service: &MicroService,
    draft: &mut Draft<'_>,
) -> Result<(), Failure> {
    let service_id = &service.service_id;
    let name = provider_name(service);

    for (key_parts, ()) in draft.scan_with_keys(&tenant.providers(service_id))? {
        if let [.., environment, app_id, name] = &*key_parts {
            draft.delete(&tenant.consumer([environment, app_id, name], service_id));
        }
    }
    draft.delete_prefix(&tenant.providers(service_id));

    // Consumers depend on the name, so their rows stay while another version exists.
    let [environment, app_id, service_name] = name;
    for version_id in draft.scan(&tenant.versions_of_name(environment, app_id, service_name))? {
        if version_id != *service_id && draft.peek(&tenant.service(&version_id))?.is_some() {
            return Ok(());
        }
    }

    for (key_parts, ()) in draft.scan_with_keys(&tenant.consumers(name))? {
        if let Some(consumer) = key_parts.last() {
            draft.delete(&tenant.provider(consumer, name));
        }
    }
    draft.delete_prefix(&tenant.consumers(name));
    Ok(())
}

#[cfg(test)]
mod tests;
