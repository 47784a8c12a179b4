//! The tags of a service. Discovery requests can filter by tag, and access rules can name
//! tags of consumers.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::input::{self, MAX_BODY};
use super::lookup::require_service;
use super::validate;
use crate::call::Call;
use crate::draft::Draft;
use crate::error::{ErrorCode, RegistryError};
use crate::response::{Failure, Handled, HandlerResponse};

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct TagMap {
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    tags: BTreeMap<String, String>,
}

/// `GET microservices/{id}/tags`
pub fn get(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let service = require_service(call, draft)?;
    let tags = draft
        .peek(&call.tenant.tags(&service.service_id))?
        .unwrap_or_default();
    Ok(HandlerResponse::json(&TagMap { tags }))
}

/// `POST microservices/{id}/tags`: replaces all tags.
pub fn post(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let TagMap { tags } = input::parse_body(call, MAX_BODY)?;
    let service = require_service(call, draft)?;
    replace(call, &service.service_id, &tags, draft)?;
    Ok(HandlerResponse::empty())
}

/// `PUT microservices/{id}/tags/{key}?value=`: changes a tag that the service has.
pub fn put(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let key = call.parameter(3);
    let value = call.request.query("value").unwrap_or_default();
    validate::tag(key)?;
    validate::tag(value)?;

    let service = require_service(call, draft)?;
    let mut tags = draft
        .get(&call.tenant.tags(&service.service_id))?
        .unwrap_or_default();
    let stored_value = tags.get_mut(key).ok_or_else(|| tag_not_found(key))?;
    value.clone_into(stored_value);
    replace(call, &service.service_id, &tags, draft)?;
    Ok(HandlerResponse::empty())
}

/// `DELETE microservices/{id}/tags/{key},{key}`: deletes all of them, or none if one is missing.
pub fn delete(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let keys: BTreeSet<&str> = call.parameter(3).split(',').collect();
    for key in &keys {
        validate::tag(key)?;
    }

    let service = require_service(call, draft)?;
    let mut tags = draft
        .get(&call.tenant.tags(&service.service_id))?
        .unwrap_or_default();
    for key in keys {
        tags.remove(key).ok_or_else(|| tag_not_found(key))?;
    }

    replace(call, &service.service_id, &tags, draft)?;
    Ok(HandlerResponse::empty())
}

fn tag_not_found(key: &str) -> RegistryError {
    RegistryError::new(
        ErrorCode::TagNotExists,
        format!("the service has no tag '{key}'"),
    )
}

/// Validates `tags` and replaces all tags of the service with them.
pub fn replace(
    call: &Call<'_>,
    service_id: &str,
    tags: &BTreeMap<String, String>,
    draft: &mut Draft<'_>,
) -> Result<(), Failure> {
    let quota = call.settings.quotas.tags;
    if tags.len() > quota {
        return Err(RegistryError::invalid(format!("a service has at most {quota} tags")).into());
    }
    for text in tags.iter().flat_map(|(key, value)| [key, value]) {
        validate::tag(text)?;
    }

    let key = call.tenant.tags(service_id);
    if draft.get(&key)?.unwrap_or_default() == *tags {
        return Ok(());
    }

    if tags.is_empty() {
        draft.delete(&key);
    } else {
        draft.put(&key, tags);
    }
    // Bump the discovery revision, so that clients drop their cached responses.
    draft.put(&call.tenant.instance_change(service_id), &());
    Ok(())
}

#[cfg(test)]
mod tests;
