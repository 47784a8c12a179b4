//! The endpoints that create, read, update and delete roles.

use serde::{Deserialize, Serialize};

use super::built_in::{ADMIN, DEVELOPER};
use super::model::{self, MAX_NAME, RoleRecord, all_accounts, all_roles, permissions, role_key};
use crate::call::Call;
use crate::draft::Draft;
use crate::error::{ErrorCode, RegistryError};
use crate::response::{Failure, Handled, HandlerResponse};
use crate::rights::RolePermission;
use crate::v4::validate;

#[derive(Default, Deserialize)]
#[serde(default)]
struct RoleBody {
    name: String,
    perms: Vec<RolePermission>,
}

/// `POST /v4/roles`
pub fn create(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let RoleBody { name, perms } = model::parse_body(call)?;
    validate::non_empty("name", &name, MAX_NAME)?;
    validate::name("name", &name, MAX_NAME)?;

    if draft.get(&role_key(&name))?.is_some() {
        return Err(
            RegistryError::new(ErrorCode::RoleExists, format!("role [{name}] exists")).into(),
        );
    }
    let quota = call.settings.quotas.roles;
    if draft.count(&all_roles()) >= quota {
        return Err(RegistryError::new(
            ErrorCode::RoleQuota,
            format!("there are at most {quota} roles"),
        )
        .into());
    }

    let now = call.request.now.to_string();
    let role = RoleRecord {
        id: draft.new_id(),
        name,
        perms,
        create_time: now.clone(),
        update_time: now,
    };
    draft.put(&role_key(&role.name), &role);
    Ok(HandlerResponse::empty())
}

/// `GET /v4/roles`
pub fn list(_: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let key = all_roles();
    // The rows are already the JSON of the response, so they are joined without parsing.
    let roles: Vec<&[u8]> = draft.scan_raw(&key).collect();
    let head = format!("{{\"total\":{},\"data\":[", roles.len());
    Ok(HandlerResponse::json_text(
        [head.as_bytes(), &roles.join(&b","[..]), b"]}"].concat(),
    ))
}

fn required_role(call: &Call<'_>, draft: &mut Draft<'_>) -> Result<RoleRecord, Failure> {
    let role = draft.get(&role_key(call.parameter(1)))?;
    Ok(role.ok_or_else(|| RegistryError::new(ErrorCode::RoleNotExists, ""))?)
}

/// `GET /v4/roles/{name}`
pub fn get(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    Ok(HandlerResponse::json(&required_role(call, draft)?))
}

/// Loads the role named in the path, and refuses built-in roles.
fn required_custom_role(call: &Call<'_>, draft: &mut Draft<'_>) -> Result<RoleRecord, Failure> {
    if [ADMIN, DEVELOPER].contains(&call.parameter(1)) {
        let detail = "admin and developer cannot be changed or deleted";
        return Err(RegistryError::new(ErrorCode::BuiltInRole, detail).into());
    }
    required_role(call, draft)
}

/// `PUT /v4/roles/{name}`: replaces the permissions.
pub fn update(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let RoleBody { perms, .. } = model::parse_body(call)?;
    let role = required_custom_role(call, draft)?;
    let role = RoleRecord {
        perms,
        update_time: call.request.now.to_string(),
        ..role
    };
    draft.put(&role_key(&role.name), &role);
    Ok(HandlerResponse::empty())
}

/// `DELETE /v4/roles/{name}`
pub fn delete(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let role = required_custom_role(call, draft)?;
    let mut accounts = draft.scan(&all_accounts())?.into_iter();
    if let Some(account) = accounts.find(|account| account.roles.contains(&role.name)) {
        let detail = format!("account [{}] has the role", account.name);
        return Err(RegistryError::new(ErrorCode::RoleBound, detail).into());
    }

    draft.delete(&role_key(&role.name));
    Ok(HandlerResponse::empty())
}

#[derive(Serialize)]
struct PermissionList {
    perms: Vec<RolePermission>,
}

/// `GET /v4/self-perms`: lists the caller's permissions.
pub fn caller_permissions(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let roles = call
        .access
        .caller
        .as_ref()
        .map_or(&[][..], |caller| &caller.roles);
    Ok(HandlerResponse::json(&PermissionList {
        perms: permissions(roles, draft)?,
    }))
}
