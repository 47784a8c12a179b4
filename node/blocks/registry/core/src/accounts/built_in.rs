//! The account and the roles that every registry with accounts has.

use super::model::{AccountRecord, RoleRecord, account_key, role_key};
use super::password;
use crate::caller::ALL_DOMAINS;
use crate::draft::Draft;
use crate::response::Failure;
use crate::rights::{PermittedResource, RolePermission};

/// The account that has every permission. It cannot be changed or deleted.
pub const ROOT: &str = "root";
/// The role that has every permission.
pub const ADMIN: &str = "admin";
/// The role that has every permission but those on accounts and roles.
pub const DEVELOPER: &str = "developer";

/// Writes the built-in roles and the root account, unless they exist. The leader runs it before
/// it takes requests.
///
/// # Errors
///
/// The password is too weak.
pub fn create_root(password: &str, now: i64, draft: &mut Draft<'_>) -> Result<(), Failure> {
    const DEVELOPER_RESOURCES: [&str; 5] =
        ["config", "service", "governance", "ops", "service/schema"];

    for (name, extra_kinds) in [(ADMIN, &["account", "role"][..]), (DEVELOPER, &[])] {
        if draft.get(&role_key(name))?.is_some() {
            continue;
        }

        let kinds = extra_kinds.iter().chain(&DEVELOPER_RESOURCES);
        let resources = kinds.map(|kind| PermittedResource {
            kind: (*kind).to_owned(),
            ..Default::default()
        });
        let perms = vec![RolePermission {
            resources: resources.collect(),
            verbs: vec!["*".to_owned()],
        }];
        let role = RoleRecord {
            id: draft.new_id(),
            name: name.to_owned(),
            perms,
            create_time: now.to_string(),
            update_time: now.to_string(),
        };
        draft.put(&role_key(&role.name), &role);
    }

    if draft.get(&account_key(ROOT))?.is_none() {
        password::check_new(ROOT, password)?;
        let mut root = AccountRecord {
            id: draft.new_id(),
            name: ROOT.to_owned(),
            roles: vec![ADMIN.to_owned()],
            domains: vec![ALL_DOMAINS.to_owned()],
            status: "active".to_owned(),
            create_time: now.to_string(),
            ..AccountRecord::default()
        };
        root.set_password(password, now, draft);
        draft.put(&account_key(ROOT), &root);
    }
    Ok(())
}
