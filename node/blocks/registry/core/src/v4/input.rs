//! Reads the JSON bodies of requests to ServiceComb's registry API, within size limits.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::call::Call;
use crate::error::RegistryError;
use crate::json;

/// The maximum size of a body, in bytes. These limits are those of ServiceComb's Service Center.
pub const MAX_BODY: usize = 2_097_152;
pub const MAX_INSTANCE: usize = 5 * 1024;
pub const MAX_PROPERTIES: usize = 3 * 1024;

/// The names of all fields in the bodies of requests, which `json::read` accepts in any case.
const FIELD_NAMES: [&str; 62] = [
    "service",
    "services",
    "instance",
    "instances",
    "rules",
    "tags",
    "serviceId",
    "serviceIds",
    "instanceId",
    "appId",
    "serviceName",
    "version",
    "description",
    "level",
    "schemas",
    "schema",
    "schemaId",
    "summary",
    "paths",
    "path",
    "property",
    "status",
    "properties",
    "timestamp",
    "modTimestamp",
    "providers",
    "provider",
    "consumer",
    "alias",
    "environment",
    "registerBy",
    "framework",
    "name",
    "endpoints",
    "hostName",
    "healthCheck",
    "mode",
    "port",
    "interval",
    "times",
    "url",
    "dataCenterInfo",
    "region",
    "availableZone",
    "ruleId",
    "ruleType",
    "attribute",
    "pattern",
    "dependencies",
    "force",
    "rev",
    "matches",
    "consumerServiceId",
    "tenant",
    "password",
    "roles",
    "perms",
    "resources",
    "verbs",
    "labels",
    "currentPassword",
    "accounts",
];

/// The body that replaces the properties of a service or an instance.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct PropertiesBody {
    pub properties: BTreeMap<String, String>,
}

/// Reads a JSON body of at most `limit` bytes.
pub fn parse_body<T: DeserializeOwned>(call: &Call<'_>, limit: usize) -> Result<T, RegistryError> {
    let body = &call.request.body;
    if body.len() > limit {
        return Err(RegistryError::invalid(format!(
            "the body has {} bytes, the limit is {limit}",
            body.len()
        )));
    }
    json::read(body, &FIELD_NAMES).map_err(RegistryError::invalid)
}
