//! Services: create, read, change, delete.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sha1::{Digest, Sha1};

use super::center::{is_center, is_shared, shared_rows};
use super::input::{self, MAX_BODY, MAX_PROPERTIES, PropertiesBody};
use super::lookup::required;
use super::rows::VersionKey;
use super::{instances, rules, tags, validate};
use crate::answer::{Failure, Handled, RegistryAnswer, write_list};
use crate::applications::keep_application;
use crate::call::Call;
use crate::draft::Draft;
use crate::error::{ErrorCode, RegistryError};
use crate::model::{AccessRule, MicroService, MicroServiceInstance};
use crate::tenant::Tenant;

/// A service may declare so many schemas, even if the quota is smaller.
const DECLARED_SCHEMAS: usize = 100;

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
struct OneService {
    service: MicroService,
}

#[derive(Serialize)]
struct SomeServices {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    services: Vec<MicroService>,
}

/// `POST microservices`: a service, with tags, rules and instances if they are in the body. A
/// service that exists keeps its content.
pub fn create(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let (
        mut service,
        CreateBody {
            rules,
            tags,
            instances,
            ..
        },
    ) = read_creation(call)?;
    check(&service, call.settings.quotas.schemas.max(DECLARED_SCHEMAS))?;
    service.service_id = put_new(call, service.clone(), draft)?;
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
    Ok(RegistryAnswer::json(&ServiceId { service_id }))
}

/// The service of `POST microservices` with its defaults, and the rest of the body.
pub fn read_creation(call: &Call<'_>) -> Result<(MicroService, CreateBody), RegistryError> {
    let mut body: CreateBody = input::body(call, MAX_BODY)?;
    let service = body
        .service
        .take()
        .ok_or_else(|| RegistryError::invalid("the body has no service"))?;
    Ok((with_defaults(service, call.request.now), body))
}

/// Stores the service, unless one with its name or alias exists. Returns the id of the stored one.
pub fn put_new(
    call: &Call<'_>,
    mut service: MicroService,
    draft: &mut Draft<'_>,
) -> Result<String, Failure> {
    let tenant = &call.tenant;
    let conflict = || {
        let detail = "ServiceID conflict or found the same service with different id.";
        RegistryError::new(ErrorCode::ServiceExists, detail)
    };
    let by_name = draft.get(&tenant.service_name(VersionKey::of(&service)))?;
    let by_alias = match VersionKey::alias_of(&service) {
        Some(alias) => draft.get(&tenant.service_alias(alias))?,
        None => None,
    };
    if let Some(stored) = by_name.or(by_alias) {
        let same = service.service_id.is_empty() || service.service_id == stored;
        return if same {
            Ok(stored)
        } else {
            Err(conflict().into())
        };
    }
    if !is_center(tenant, &service) {
        let count = draft.count(&tenant.service(&service.service_id));
        validate::quota("SERVICE", call.settings.quotas.services, count, 1)?;
    }
    if service.service_id.is_empty() {
        service.service_id = id_of(tenant, VersionKey::of(&service));
    }
    let key = tenant.service(&service.service_id);
    if draft.get(&key)?.is_some() {
        return Err(conflict().into());
    }
    draft.put(
        &tenant.service_name(VersionKey::of(&service)),
        &service.service_id,
    );
    if let Some(alias) = VersionKey::alias_of(&service) {
        draft.put(&tenant.service_alias(alias), &service.service_id);
    }
    draft.put(&key, &service);
    keep_application(tenant, &service, draft);
    Ok(service.service_id)
}

/// The id that the original registry gives such a service: clients rely on getting it again.
pub fn id_of(tenant: &Tenant, key: VersionKey<'_>) -> String {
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

/// Whether the service asks for an id that [`id_of`] could give to another service. That service
/// could then not register, and clients that know its id would find this one.
pub fn has_id_of_another(tenant: &Tenant, service: &MicroService) -> bool {
    let (asked, own) = (&service.service_id, id_of(tenant, VersionKey::of(service)));
    *asked != own
        && asked.len() == own.len()
        && asked.bytes().all(|digit| digit.is_ascii_hexdigit())
}

pub fn with_defaults(mut service: MicroService, now: i64) -> MicroService {
    let default = |field: &mut String, value: &str| {
        if field.is_empty() {
            value.clone_into(field);
        }
    };
    default(&mut service.app_id, "default");
    default(&mut service.version, "0.0.1");
    default(&mut service.level, "BACK");
    default(&mut service.status, "UP");
    service.timestamp = now.to_string();
    service.mod_timestamp = service.timestamp.clone();
    service
}

fn check(service: &MicroService, max_schemas: usize) -> Result<(), RegistryError> {
    validate::visible("serviceId", &service.service_id, 64)?;
    validate::name("appId", &service.app_id, 160)?;
    validate::within("serviceName", &service.service_name, 128)?;
    validate::name("serviceName", &service.service_name, 128)?;
    validate::version("version", &service.version)?;
    validate::environment(&service.environment)?;
    validate::at_most("description", &service.description, 256)?;
    validate::one_of("level", &service.level, &["FRONT", "MIDDLE", "BACK"])?;
    validate::one_of("status", &service.status, &["UP", "DOWN"])?;
    validate::letters("alias", &service.alias, "_-.:", 128)?;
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
        validate::within("schemas", schema, 160)?;
        validate::name("schemas", schema, 160)?;
    }
    for path in &service.paths {
        validate::letters("path", &path.path, ".,?'\\/+&;%$#=~_-@{}", usize::MAX)?;
    }
    if let Some(framework) = &service.framework {
        validate::name("framework.name", &framework.name, 64)?;
        validate::at_most("framework.version", &framework.version, 64)?;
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
        let mut services = draft.below(&tenant.services())?;
        services.retain(|service| {
            access.sees(service) && (with_shared || !is_shared(settings, tenant, service))
        });
        return Ok(RegistryAnswer::json(&SomeServices { services }));
    }
    let hidden = if with_shared {
        Vec::new()
    } else {
        shared_rows(settings, tenant, draft)?
    };
    let all = tenant.services();
    let shown = draft
        .texts_below(&all)
        .filter(|service| !hidden.iter().any(|row| row == service));
    let mut body = b"{".to_vec();
    write_list(&mut body, "services", &shown.collect::<Vec<_>>());
    body.push(b'}');
    Ok(RegistryAnswer::json_text(body))
}

/// `GET microservices/{id}`
pub fn get(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    Ok(RegistryAnswer::json(&OneService {
        service: required(call, draft)?,
    }))
}

/// `PUT microservices/{id}/properties`: replaces all properties.
pub fn put_properties(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let PropertiesBody { properties } = input::body(call, MAX_PROPERTIES)?;
    let mut service = required(call, draft)?;
    service.properties = properties;
    service.mod_timestamp = call.request.now.to_string();
    draft.put(&call.tenant.service(&service.service_id), &service);
    Ok(RegistryAnswer::empty())
}

#[cfg(test)]
mod tests;
