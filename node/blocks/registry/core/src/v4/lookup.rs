//! Finds services: by the id in the path, or by name.

use super::validate;
use crate::call::Call;
use crate::draft::Draft;
use crate::error::{ErrorCode, RegistryError};
use crate::model::MicroService;
use crate::response::Failure;
use crate::tenant::Tenant;

/// Loads the service that the request path names, or fails with error 400012.
pub fn require_service(call: &Call<'_>, draft: &mut Draft<'_>) -> Result<MicroService, Failure> {
    let service_id = call.parameter(1);
    validate::service_id(service_id)?;
    let service = draft.get(&call.tenant.service(service_id))?;
    Ok(service.ok_or_else(|| {
        RegistryError::new(ErrorCode::ServiceNotExists, "Service does not exist.")
    })?)
}

/// Returns the version and id of each service with this environment, application and name. If there
/// is none, `name` is tried as an alias.
pub fn find_versions(
    tenant: &Tenant,
    [environment, app_id, name]: [&str; 3],
    draft: &Draft<'_>,
) -> Result<Vec<(String, String)>, Failure> {
    let mut rows = draft.scan_with_keys(&tenant.versions_of_name(environment, app_id, name))?;
    if rows.is_empty() {
        rows = draft.scan_with_keys(&tenant.versions_of_alias(environment, app_id, name))?;
    }
    Ok(rows
        .into_iter()
        .map(|(mut key_parts, service_id)| (key_parts.pop().unwrap_or_default(), service_id))
        .collect())
}
