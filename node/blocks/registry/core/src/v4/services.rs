//! The endpoints that create, read and change services in ServiceComb's registry API. `removal`
//! deletes them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sha1::{Digest, Sha1};

use super::center::{is_center, is_shared, shared_rows};
use super::input::{self, MAX_BODY, MAX_PROPERTIES, PropertiesBody};
use super::lookup::require_service;
use super::rows::VersionKey;
use super::{instances, rules, tags, validate};
use crate::applications::record_application;
use crate::call::Call;
use crate::draft::Draft;
use crate::error::{ErrorCode, RegistryError};
use crate::model::{AccessRule, MicroService, MicroServiceInstance};
use crate::response::{Failure, Handled, HandlerResponse, write_list};
use crate::tenant::Tenant;

/// The number of schemas that a service may always declare, even if the quota is smaller.
const MIN_SCHEMA_LIMIT: usize = 100;

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct CreateBody {
    service: Option<MicroService>,
    rules: Vec<AccessRule>,
    tags: BTreeMap<String, String>,
    instances: Vec<MicroServiceInstance>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ServiceId<'a> {
    service_id: &'a str,
}

#[derive(Serialize)]
struct GetServiceBody {
    service: MicroService,
}

#[derive(Serialize)]
struct ListServicesBody {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    services: Vec<MicroService>,
}

/// `POST microservices`: creates a service, with tags, rules and instances if they are in the body.
/// A service that exists keeps its content.
pub fn create(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let (mut service, body) = parse_create_body(call)?;
    let CreateBody {
        rules,
        tags,
        instances,
        ..
    } = body;
    validate_service(&service, call.settings.quotas.schemas.max(MIN_SCHEMA_LIMIT))?;

    service.service_id = put_if_absent(call, service.clone(), draft)?;
    let service_id = &service.service_id;
    if !tags.is_empty() {
        tags::replace(call, service_id, &tags, draft)?;
    }
    if !rules.is_empty() {
        rules::add(call, service_id, rules, draft)?;
    }
    if !instances.is_empty() {
        instances::add(call, &service, instances, draft)?;
    }

    Ok(HandlerResponse::json(&ServiceId { service_id }))
}

/// Parses the body of `POST microservices` into the service, with defaults applied, and the rest.
pub fn parse_create_body(call: &Call<'_>) -> Result<(MicroService, CreateBody), RegistryError> {
    let mut body: CreateBody = input::parse_body(call, MAX_BODY)?;
    let service = body
        .service
        .take()
        .ok_or_else(|| RegistryError::invalid("the body has no service"))?;
    Ok((with_defaults(service, call.request.now), body))
}

/// Stores the service, unless one with its name or alias exists. Returns the id of the stored one.
pub fn put_if_absent(
    call: &Call<'_>,
    mut service: MicroService,
    draft: &mut Draft<'_>,
) -> Result<String, Failure> {
    let tenant = &call.tenant;
    let conflict = || {
        let detail = "ServiceID conflict or found the same service with different id.";
        RegistryError::new(ErrorCode::ServiceExists, detail)
    };

    let by_name = draft.get(&tenant.service_name(VersionKey::for_service(&service)))?;
    let by_alias = match VersionKey::for_alias(&service) {
        Some(alias) => draft.get(&tenant.service_alias(alias))?,
        None => None,
    };
    if let Some(stored_id) = by_name.or(by_alias) {
        let id_matches = service.service_id.is_empty() || service.service_id == stored_id;
        return if id_matches {
            Ok(stored_id)
        } else {
            Err(conflict().into())
        };
    }

    if !is_center(tenant, &service) {
        let count = draft.count(&tenant.service(&service.service_id));
        validate::quota("SERVICE", call.settings.quotas.services, count, 1)?;
    }

    if service.service_id.is_empty() {
        service.service_id = derive_id(tenant, VersionKey::for_service(&service));
    }
    let key = tenant.service(&service.service_id);
    if draft.get(&key)?.is_some() {
        return Err(conflict().into());
    }

    draft.put(
        &tenant.service_name(VersionKey::for_service(&service)),
        &service.service_id,
    );
    if let Some(alias) = VersionKey::for_alias(&service) {
        draft.put(&tenant.service_alias(alias), &service.service_id);
    }
    draft.put(&key, &service);
    record_application(tenant, &service, draft);
    Ok(service.service_id)
}

/// Derives a service id as ServiceComb's Service Center does. Clients rely on getting the same id
/// again.
pub fn derive_id(tenant: &Tenant, key: VersionKey<'_>) -> String {
    let VersionKey {
        environment,
        app_id,
        name,
        version,
    } = key;
    let (domain, project) = (&tenant.domain, &tenant.project);
    let path =
        format!("/cse-sr/ms/indexes/{domain}/{project}/{environment}/{app_id}/{name}/{version}");
    hex::encode(Sha1::digest(path))
}

/// Whether the service requests an id that [`derive_id`] could give to another service. That
/// service could then not register, and clients that know its id would find this one.
pub fn has_id_of_another(tenant: &Tenant, service: &MicroService) -> bool {
    let requested = &service.service_id;
    let derived = derive_id(tenant, VersionKey::for_service(service));
    *requested != derived
        && requested.len() == derived.len()
        && requested.bytes().all(|digit| digit.is_ascii_hexdigit())
}

/// Fills empty fields with their defaults, and sets both timestamps to `now`.
pub fn with_defaults(mut service: MicroService, now: i64) -> MicroService {
    let set_default = |field: &mut String, value: &str| {
        if field.is_empty() {
            value.clone_into(field);
        }
    };
    set_default(&mut service.app_id, "default");
    set_default(&mut service.version, "0.0.1");
    set_default(&mut service.level, "BACK");
    set_default(&mut service.status, "UP");

    service.timestamp = now.to_string();
    service.mod_timestamp = service.timestamp.clone();
    service
}

fn validate_service(service: &MicroService, max_schemas: usize) -> Result<(), RegistryError> {
    validate::no_whitespace("serviceId", &service.service_id, 64)?;
    validate::name("appId", &service.app_id, 160)?;
    validate::non_empty("serviceName", &service.service_name, 128)?;
    validate::name("serviceName", &service.service_name, 128)?;
    validate::version("version", &service.version)?;
    validate::environment(&service.environment)?;
    validate::max_length("description", &service.description, 256)?;
    validate::one_of("level", &service.level, &["FRONT", "MIDDLE", "BACK"])?;
    validate::one_of("status", &service.status, &["UP", "DOWN"])?;
    validate::charset("alias", &service.alias, "_-.:", 128)?;
    validate::one_of(
        "registerBy",
        &service.register_by,
        &["", "SDK", "SIDECAR", "PLATFORM", "UNKNOWN"],
    )?;

    if service.schemas.len() > max_schemas {
        return Err(RegistryError::invalid(format!(
            "a service has at most {max_schemas} schemas"
        )));
    }
    for schema in &service.schemas {
        validate::non_empty("schemas", schema, 160)?;
        validate::name("schemas", schema, 160)?;
    }

    for path in &service.paths {
        validate::charset("path", &path.path, ".,?'\\/+&;%$#=~_-@{}", usize::MAX)?;
    }
    if let Some(framework) = &service.framework {
        validate::name("framework.name", &framework.name, 64)?;
        validate::max_length("framework.version", &framework.version, 64)?;
    }
    Ok(())
}

/// `GET microservices?withShared=`
pub fn list(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let with_shared = matches!(call.request.query("withShared"), Some("true" | "1"));
    let Call {
        settings,
        tenant,
        access,
        ..
    } = call;

    if access.is_limited() {
        let mut services = draft.scan(&tenant.services())?;
        services.retain(|service| {
            access.may_see(service) && (with_shared || !is_shared(settings, tenant, service))
        });
        return Ok(HandlerResponse::json(&ListServicesBody { services }));
    }

    // The caller sees all services, so their rows are copied into the response without parsing.
    let hidden = if with_shared {
        Vec::new()
    } else {
        shared_rows(settings, tenant, draft)?
    };
    let prefix = tenant.services();
    let visible = draft
        .scan_raw(&prefix)
        .filter(|service| !hidden.iter().any(|row| row == service));

    let mut body = b"{".to_vec();
    write_list(&mut body, "services", &visible.collect::<Vec<_>>());
    body.push(b'}');
    Ok(HandlerResponse::json_text(body))
}

/// `GET microservices/{id}`
pub fn get(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    Ok(HandlerResponse::json(&GetServiceBody {
        service: require_service(call, draft)?,
    }))
}

/// `PUT microservices/{id}/properties`: replaces all properties.
pub fn put_properties(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let PropertiesBody { properties } = input::parse_body(call, MAX_PROPERTIES)?;
    let mut service = require_service(call, draft)?;
    service.properties = properties;
    service.mod_timestamp = call.request.now.to_string();
    draft.put(&call.tenant.service(&service.service_id), &service);
    Ok(HandlerResponse::empty())
}

#[cfg(test)]
mod tests;
