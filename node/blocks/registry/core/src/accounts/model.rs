//! Accounts and roles, as rows hold them and as the API shows them, and the bodies of requests.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::password;
use crate::call::Call;
use crate::draft::Draft;
use crate::error::{ErrorCode, RegistryError};
use crate::json;
use crate::keys::{RegistryTable, RowKey};
use crate::response::Failure;

/// Larger bodies are refused.
const MAX_BODY: usize = 64 * 1024;
/// The longest name of an account or a role, in characters.
pub const MAX_NAME: usize = 64;

/// The names of all fields in the bodies of requests.
const FIELD_NAMES: [&str; 14] = [
    "id",
    "name",
    "password",
    "currentPassword",
    "tokenExpirationTime",
    "roles",
    "domains",
    "status",
    "accounts",
    "perms",
    "resources",
    "verbs",
    "type",
    "labels",
];

/// Reads the body of a request.
pub fn parse_body<T: DeserializeOwned>(call: &Call<'_>) -> Result<T, RegistryError> {
    let body = &call.request.body;
    if body.len() > MAX_BODY {
        return Err(RegistryError::invalid(format!(
            "the body has {} bytes, the limit is {MAX_BODY}",
            body.len()
        )));
    }
    json::read(body, &FIELD_NAMES).map_err(RegistryError::invalid)
}

/// A row of the account table.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AccountRecord {
    pub id: String,
    pub name: String,
    /// Empty: the account cannot log in. Answers leave it out.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub password_hash: String,
    /// Random, and drawn with each password. A token is valid only if it has the same stamp.
    /// Answers leave it out.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub token_stamp: String,
    /// Answers leave them out.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub access_keys: Vec<AccountAccessKey>,
    pub roles: Vec<String>,
    /// An administrator has all domains, so read them with `domains::effective_domains`.
    pub domains: Vec<String>,
    /// `active` or `inactive`.
    pub status: String,
    /// Seconds since the Unix epoch, as text.
    pub create_time: String,
    pub update_time: String,
}

impl AccountRecord {
    pub fn is_active(&self) -> bool {
        self.status != "inactive"
    }

    /// Sets the password, and ends all tokens that the account has.
    pub fn set_password(&mut self, password: &str, now: i64, draft: &mut Draft<'_>) {
        self.password_hash = password::hash(password, &draft.new_id());
        self.token_stamp = draft.new_id();
        self.update_time = now.to_string();
    }
}

/// A key that signs requests. Only the secret itself can verify a signature, so it is not hashed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AccountAccessKey {
    pub id: String,
    pub secret: String,
    pub create_time: String,
}

/// What requests say of an account. Each endpoint reads some of the fields.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AccountBody {
    pub id: String,
    pub name: String,
    pub password: String,
    pub current_password: String,
    pub token_expiration_time: String,
    pub roles: Vec<String>,
    pub domains: Vec<String>,
    pub status: String,
}

/// A row of the role table.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RoleRecord {
    pub id: String,
    pub name: String,
    pub perms: Vec<RolePermission>,
    pub create_time: String,
    pub update_time: String,
}

/// Allows these verbs on these resources.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RolePermission {
    pub resources: Vec<PermittedResource>,
    /// `get`, `create`, `update`, `delete`, or `*` for all.
    pub verbs: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PermittedResource {
    #[serde(rename = "type")]
    pub kind: String,
    /// Only services that have all of these. Empty: every resource of the type.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
}

pub fn all_accounts() -> RowKey<AccountRecord> {
    RowKey::new(RegistryTable::Account, &[])
}

pub fn account_key(name: &str) -> RowKey<AccountRecord> {
    RowKey::new(RegistryTable::Account, &[name])
}

pub fn all_roles() -> RowKey<RoleRecord> {
    RowKey::new(RegistryTable::Role, &[])
}

pub fn role_key(name: &str) -> RowKey<RoleRecord> {
    RowKey::new(RegistryTable::Role, &[name])
}

/// The account, or error 400200.
pub fn required_account(name: &str, draft: &mut Draft<'_>) -> Result<AccountRecord, Failure> {
    let account = draft.get(&account_key(name))?;
    let truncated_name = || name.chars().take(MAX_NAME).collect::<String>();
    let unknown = || {
        RegistryError::new(
            ErrorCode::AccountNotExists,
            format!("there is no account [{}]", truncated_name()),
        )
    };
    Ok(account.ok_or_else(unknown)?)
}

/// The permissions of all these roles.
pub fn permissions(roles: &[String], draft: &Draft<'_>) -> Result<Vec<RolePermission>, Failure> {
    let mut permissions = Vec::new();
    for role in roles {
        permissions.extend(
            draft
                .peek(&role_key(role))?
                .map(|role| role.perms)
                .unwrap_or_default(),
        );
    }
    Ok(permissions)
}

/// Refuses an inactive account with error 403201.
pub fn check_active(account: &AccountRecord) -> Result<(), RegistryError> {
    let blocked = || {
        RegistryError::new(
            ErrorCode::AccountBlocked,
            format!("account [{}] is inactive", account.name),
        )
    };
    if account.is_active() {
        Ok(())
    } else {
        Err(blocked())
    }
}
