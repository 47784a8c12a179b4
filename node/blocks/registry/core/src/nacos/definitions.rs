//! The handlers that create, read, change and delete a Nacos service itself. Its metadata are the
//! properties of its row.

use std::collections::BTreeMap;

use serde_json::json;

use super::instance::metadata_to_properties;
use super::name::{application_to_group, domain_to_namespace};
use super::services::{CROSS_APP, find_service_id, new_service, not_found};
use crate::call::Call;
use crate::draft::Draft;
use crate::error::RegistryError;
use crate::json;
use crate::model::{MicroService, PLATFORM};
use crate::response::{Failure, Handled, HandlerResponse};
use crate::v4::{removal, services};

/// `POST definitions/{application}/{name}`, with the metadata as the body.
pub fn create(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    if find_service_id(call, draft)?.is_some() {
        return Err(RegistryError::invalid("the service exists already").into());
    }

    let mut service = new_service(call)?;
    PLATFORM.clone_into(&mut service.register_by);
    service.properties.extend(read_metadata(call)?);
    services::put_if_absent(call, service, draft)?;
    Ok(HandlerResponse::empty())
}

/// `GET definitions/{application}/{name}`
pub fn get(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let mut service = stored_service(call, draft)?;
    service.properties.remove(CROSS_APP);
    Ok(HandlerResponse::json(&json!({
        "namespaceId": domain_to_namespace(&call.tenant.domain),
        "groupName": application_to_group(&service.app_id),
        "name": service.service_name,
        "metadata": service.properties,
        "protectThreshold": 0.0,
        "selector": { "type": "none" },
        "clusters": [],
    })))
}

/// `PUT definitions/{application}/{name}`: replaces the metadata with the body.
pub fn update(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let mut service = stored_service(call, draft)?;
    service.properties.retain(|name, _| name == CROSS_APP);
    service.properties.extend(read_metadata(call)?);
    service.mod_timestamp = call.request.now.to_string();
    draft.put(&call.tenant.service(&service.service_id), &service);
    Ok(HandlerResponse::empty())
}

/// `DELETE definitions/{application}/{name}`. It fails if the service has instances.
pub fn delete(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let service = stored_service(call, draft)?;
    let force = false;
    removal::remove(&call.tenant, &service.service_id, force, draft)??;
    Ok(HandlerResponse::empty())
}

fn stored_service(call: &Call<'_>, draft: &mut Draft<'_>) -> Result<MicroService, Failure> {
    let id = find_service_id(call, draft)?.ok_or_else(|| not_found("service"))?;
    let service = draft.get(&call.tenant.service(&id))?;
    service
        .filter(MicroService::is_from_nacos)
        .ok_or_else(|| not_found("service"))
}

fn read_metadata(call: &Call<'_>) -> Result<BTreeMap<String, String>, RegistryError> {
    metadata_to_properties(&json::read(&call.request.body, &[]).map_err(RegistryError::invalid)?)
}
