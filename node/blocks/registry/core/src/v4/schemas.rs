//! The contracts (API descriptions) of a service. ServiceComb's API calls them schemas, and their
//! checksum a *summary*.
//!
//! The service lists the ids of its schemas; a schema gets its text and summary later. If the
//! operator turns [`RegistrySettings::schemas_editable`] off, both are final in production, so that
//! consumers can rely on them. Every change writes the service's row, too. So concurrent changes of
//! one service's schemas, and its deletion, conflict with each other.
//!
//! [`RegistrySettings::schemas_editable`]: crate::RegistrySettings::schemas_editable

use std::collections::BTreeMap;

use http::header::HeaderName;
use serde::{Deserialize, Serialize};

use super::contracts::{self, SchemaKey};
use super::input::{self, MAX_BODY};
use super::lookup::require_service;
use super::rows::domain_schemas;
use super::validate;
use crate::call::Call;
use crate::draft::Draft;
use crate::error::{ErrorCode, RegistryError};
use crate::model::{MicroService, SchemaInfo, SchemaRecord};
use crate::response::{Failure, Handled, HandlerResponse};
use crate::tenant::Tenant;

/// The maximum total size of the contracts in one response.
pub const MAX_CONTRACT_BYTES: usize = 32 << 20;
pub const SUMMARY_HEADER: HeaderName = HeaderName::from_static("x-schema-summary");

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct SchemaList {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    schemas: Vec<SchemaInfo>,
}

#[derive(Serialize)]
struct SchemaText {
    schema: String,
}

/// `GET microservices/{id}/schemas?withSchema=`
pub fn list(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let with_texts = match call.request.query("withSchema") {
        None | Some("" | "0") => false,
        Some("1") => true,
        Some(_) => {
            return Err(RegistryError::invalid("parameter withSchema must be 1 or 0").into());
        }
    };

    let service = require_service(call, draft)?;
    let stored = stored_schemas(&call.tenant, &service.service_id, draft)?;
    let size: usize = stored.values().map(|record| record.size).sum();
    if with_texts && size > MAX_CONTRACT_BYTES {
        let detail = format!(
            "the schemas have {size} bytes, and one answer has at most {MAX_CONTRACT_BYTES}: \
             read them one by one"
        );
        return Err(RegistryError::invalid(detail).into());
    }

    let texts = if with_texts {
        contracts::read_texts(stored.values(), draft)?
    } else {
        BTreeMap::new()
    };
    Ok(HandlerResponse::json(&SchemaList {
        schemas: schema_infos(&service, &stored, &texts),
    }))
}

/// Describes all schemas that the service lists, from their `stored` records and their `texts` by
/// digest.
pub fn schema_infos(
    service: &MicroService,
    stored: &BTreeMap<String, SchemaRecord>,
    texts: &BTreeMap<String, String>,
) -> Vec<SchemaInfo> {
    let info = |schema_id: &String| {
        let SchemaRecord {
            summary, digest, ..
        } = stored.get(schema_id).cloned().unwrap_or_default();
        SchemaInfo {
            schema_id: schema_id.clone(),
            summary,
            schema: texts.get(&digest).cloned().unwrap_or_default(),
        }
    };
    service.schemas.iter().map(info).collect()
}

/// Loads the schemas that have a text, by id.
pub fn stored_schemas(
    tenant: &Tenant,
    service_id: &str,
    draft: &Draft<'_>,
) -> Result<BTreeMap<String, SchemaRecord>, Failure> {
    let stored = draft.scan_with_keys(&tenant.schemas(service_id))?;
    Ok(stored
        .into_iter()
        .filter_map(|(mut key_parts, record)| Some((key_parts.pop()?, record)))
        .collect())
}

/// `GET microservices/{id}/schemas/{schemaId}`
pub fn get(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    require_service(call, draft)?;
    let record = require_schema(call, draft)?;
    let schema = contracts::read_texts([&record], draft)?
        .remove(&record.digest)
        .unwrap_or_default();
    Ok(HandlerResponse::json(&SchemaText { schema }).header(SUMMARY_HEADER, &record.summary))
}

/// Loads the schema that the request path names, or fails with error 400016.
fn require_schema(call: &Call<'_>, draft: &mut Draft<'_>) -> Result<SchemaRecord, Failure> {
    validate_schema_id(call.parameter(3))?;
    let record = draft.get(&call.tenant.schema(call.parameter(1), call.parameter(3)))?;
    Ok(record
        .ok_or_else(|| RegistryError::new(ErrorCode::SchemaNotExists, "schema ref not found."))?)
}

/// `PUT microservices/{id}/schemas/{schemaId}`: adds or changes one schema.
pub fn put(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let mut schema: SchemaInfo = input::parse_body(call, MAX_BODY)?;
    call.parameter(3).clone_into(&mut schema.schema_id);
    validate_schema(&schema)?;

    let mut service = require_service(call, draft)?;
    let stored = stored_schemas(&call.tenant, &service.service_id, draft)?;
    let record = stored.get(&schema.schema_id);
    let is_listed = service.schemas.contains(&schema.schema_id);

    if is_protected(call, &service) {
        refuse_unlisted(&service, &[&schema])?;
        // An equal text is not a change: all instances of a new version upload the same contract.
        if record.is_some_and(|record| is_final(record) && *record != to_record(&schema)) {
            let detail = format!(
                "schema '{}' of a service in production cannot be changed",
                schema.schema_id
            );
            return Err(RegistryError::new(ErrorCode::SchemaLocked, detail).into());
        }
    }

    let quota = call.settings.quotas.schemas;
    let count = if is_listed {
        stored.len()
    } else {
        service.schemas.len()
    };
    if record.is_none() && count >= quota {
        let detail = format!("a service has at most {quota} schemas");
        return Err(RegistryError::new(ErrorCode::NotEnoughQuota, detail).into());
    }

    let has_changed = store(&call.tenant, &service, &schema, record, draft)?;
    if has_changed {
        if !is_listed {
            service.schemas.push(schema.schema_id);
        }
        put_service(call, service, draft);
    }
    Ok(HandlerResponse::empty())
}

/// `POST microservices/{id}/schemas`: replaces all schemas of the service. In production,
/// the request only adds what is missing.
pub fn replace(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let SchemaList { schemas } = input::parse_body(call, MAX_BODY)?;
    let requested = validate_schemas(&schemas, call.settings.quotas.schemas)?;

    let mut service = require_service(call, draft)?;
    let stored = stored_schemas(&call.tenant, &service.service_id, draft)?;
    let protected = is_protected(call, &service);

    let mut changed = false;
    if protected {
        refuse_unlisted(&service, &schemas.iter().collect::<Vec<_>>())?;
    } else {
        for (schema_id, record) in stored
            .iter()
            .filter(|(schema_id, _)| !requested.contains_key(schema_id.as_str()))
        {
            remove(&call.tenant, &service, (schema_id, record), draft)?;
            changed = true;
        }
    }

    for schema in requested.into_values() {
        let record = stored.get(&schema.schema_id);
        if !(protected && record.is_some_and(is_final)) {
            changed |= store(&call.tenant, &service, schema, record, draft)?;
        }
    }

    let ids: Vec<String> = schemas.into_iter().map(|schema| schema.schema_id).collect();
    if service.schemas != ids && (!protected || service.schemas.is_empty()) {
        service.schemas = ids;
        changed = true;
    }

    if changed {
        put_service(call, service, draft);
    }
    Ok(HandlerResponse::empty())
}

/// `DELETE microservices/{id}/schemas/{schemaId}`: deletes a schema. The service still lists the
/// id.
pub fn delete(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let service = require_service(call, draft)?;
    let record = require_schema(call, draft)?;
    remove(&call.tenant, &service, (call.parameter(3), &record), draft)?;
    put_service(call, service, draft);
    Ok(HandlerResponse::empty())
}

/// Deletes all schemas of a service. The same draft must delete the service.
pub fn delete_all(tenant: &Tenant, service_id: &str, draft: &mut Draft<'_>) -> Result<(), Failure> {
    let stored = stored_schemas(tenant, service_id, draft)?;
    let users = stored.iter().map(|(schema_id, record)| {
        (
            SchemaKey {
                tenant,
                service_id,
                schema_id,
            },
            &*record.digest,
        )
    });

    contracts::remove_users(users, draft)?;
    draft.delete_prefix(&tenant.schemas(service_id));
    Ok(())
}

/// Deletes all schemas of a domain. The same draft must delete its services.
pub fn delete_domain(domain: &str, draft: &mut Draft<'_>) -> Result<(), Failure> {
    let prefix = domain_schemas(domain);
    let mut schemas = Vec::new();
    for (key_parts, record) in draft.scan_with_keys(&prefix)? {
        if let Ok([domain, project, service_id, schema_id]) = <[String; 4]>::try_from(key_parts) {
            let tenant = Tenant { domain, project };
            // Reading the service makes the commit fail if one of its schemas changes meanwhile.
            draft.get(&tenant.service(&service_id))?;
            schemas.push((tenant, service_id, schema_id, record.digest));
        }
    }

    let users = schemas
        .iter()
        .map(|(tenant, service_id, schema_id, digest)| {
            (
                SchemaKey {
                    tenant,
                    service_id,
                    schema_id,
                },
                &**digest,
            )
        });
    contracts::remove_users(users, draft)?;
    draft.delete_prefix(&prefix);
    Ok(())
}

fn validate_schema_id(schema_id: &str) -> Result<(), RegistryError> {
    validate::non_empty("schemaId", schema_id, 160)?;
    validate::name("schemaId", schema_id, 160)
}

fn validate_schema(schema: &SchemaInfo) -> Result<(), RegistryError> {
    validate_schema_id(&schema.schema_id)?;
    if schema.schema.is_empty() {
        return Err(RegistryError::invalid(format!(
            "schema '{}' has no text",
            schema.schema_id
        )));
    }
    validate::charset("summary", &schema.summary, "", 128)
}

/// Validates the schemas of a request, and returns them by id.
fn validate_schemas(
    schemas: &[SchemaInfo],
    quota: usize,
) -> Result<BTreeMap<&str, &SchemaInfo>, RegistryError> {
    let by_id: BTreeMap<&str, &SchemaInfo> = schemas
        .iter()
        .map(|schema| (&*schema.schema_id, schema))
        .collect();
    if schemas.is_empty() || schemas.len() > quota || by_id.len() < schemas.len() {
        return Err(RegistryError::invalid(format!(
            "a service has 1 to {quota} schemas with different ids"
        )));
    }

    for schema in schemas {
        validate_schema(schema)?;
        validate::non_empty("summary", &schema.summary, 128)?;
    }
    Ok(by_id)
}

/// Whether schemas of this service are final once they have a text and a summary. Apps of nodes
/// always have the same version, so their nodes replace the schemas.
fn is_protected(call: &Call<'_>, service: &MicroService) -> bool {
    let is_node_app = call.request.is_internal && service.is_provided_by_nodes();
    service.environment == "production" && !call.settings.schemas_editable && !is_node_app
}

fn is_final(record: &SchemaRecord) -> bool {
    !record.summary.is_empty()
}

/// Refuses schemas that the service does not list, unless its list is still empty.
///
/// The list of a production service is fixed at its creation, or else by its first upload.
fn refuse_unlisted(service: &MicroService, schemas: &[&SchemaInfo]) -> Result<(), RegistryError> {
    let unlisted = schemas
        .iter()
        .find(|schema| !service.schemas.contains(&schema.schema_id));
    match unlisted {
        Some(schema) if !service.schemas.is_empty() => {
            let detail = format!(
                "a service in production gets no further schemas: '{}'",
                schema.schema_id
            );
            Err(RegistryError::new(ErrorCode::UndefinedSchema, detail))
        }
        Some(_) | None => Ok(()),
    }
}

fn to_record(schema: &SchemaInfo) -> SchemaRecord {
    let SchemaInfo {
        summary,
        schema: text,
        ..
    } = schema;
    SchemaRecord {
        summary: summary.clone(),
        digest: contracts::text_digest(text),
        size: text.len(),
    }
}

/// Stores a schema in place of the one that is `stored`. Returns whether they differ.
fn store(
    tenant: &Tenant,
    service: &MicroService,
    schema: &SchemaInfo,
    stored: Option<&SchemaRecord>,
    draft: &mut Draft<'_>,
) -> Result<bool, Failure> {
    let SchemaInfo {
        schema_id,
        schema: text,
        ..
    } = schema;
    let record = to_record(schema);
    if stored == Some(&record) {
        return Ok(false);
    }

    let key = SchemaKey {
        tenant,
        service_id: &service.service_id,
        schema_id,
    };
    if stored.is_none_or(|stored| stored.digest != record.digest) {
        contracts::add_user(key, &record.digest, text, draft)?;
        if let Some(stored) = stored {
            contracts::remove_users([(key, &*stored.digest)], draft)?;
        }
    }

    draft.put(&tenant.schema(&service.service_id, schema_id), &record);
    Ok(true)
}

fn remove(
    tenant: &Tenant,
    service: &MicroService,
    (schema_id, record): (&str, &SchemaRecord),
    draft: &mut Draft<'_>,
) -> Result<(), Failure> {
    draft.delete(&tenant.schema(&service.service_id, schema_id));
    let key = SchemaKey {
        tenant,
        service_id: &service.service_id,
        schema_id,
    };
    contracts::remove_users([(key, &*record.digest)], draft)
}

fn put_service(call: &Call<'_>, mut service: MicroService, draft: &mut Draft<'_>) {
    service.mod_timestamp = call.request.now.to_string();
    draft.put(&call.tenant.service(&service.service_id), &service);
}

#[cfg(test)]
mod tests;
