//! The stored and API representations of accounts and roles, and their request bodies.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::password;
use crate::call::Call;
use crate::draft::Draft;
use crate::error::{ErrorCode, RegistryError};
use crate::json;
use crate::keys::{RegistryTable, RowKey};
use crate::response::Failure;
use crate::rights::RolePermission;

/// The maximum size of a request body, in bytes.
const MAX_BODY: usize = 64 * 1024;
/// The maximum length of the name of an account or a role, in characters.
pub const MAX_NAME: usize = 64;

/// The names of all fields in the bodies of requests, which `json::read` accepts in any case.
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

/// Parses the JSON body of a request.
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
    /// The password hash, or empty if the account cannot log in. Omitted from responses.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub password_hash: String,
    /// A random value that changes with the password. A token is valid only if it carries the same
    /// stamp. Omitted from responses.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub token_stamp: String,
    /// The keys with which the account signs requests. Omitted from responses.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub access_keys: Vec<AccountAccessKey>,
    pub roles: Vec<String>,
    /// The assigned domains. An administrator has all domains, so read them with
    /// `domains::effective_domains`.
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

    /// Sets the password, and revokes all of the account's tokens.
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

/// The account fields of a request body. Each endpoint reads some of the fields.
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

/// Loads an account, or fails with error 400200.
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

/// Returns the combined permissions of `roles`.
pub fn permissions(roles: &[String], draft: &Draft<'_>) -> Result<Vec<RolePermission>, Failure> {
    let mut permissions = Vec::new();
    for role in roles {
        if let Some(record) = draft.peek(&role_key(role))? {
            permissions.extend(record.perms);
        }
    }
    Ok(permissions)
}

/// Refuses an inactive account with error 403201.
pub fn check_active(account: &AccountRecord) -> Result<(), RegistryError> {
    if account.is_active() {
        return Ok(());
    }

    let detail = format!("account [{}] is inactive", account.name);
    Err(RegistryError::new(ErrorCode::AccountBlocked, detail))
}
