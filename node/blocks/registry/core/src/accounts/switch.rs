//! Switches the registry's accounts on and off. They are on as long as the cluster has a secret for
//! signing tokens.

use serde::{Deserialize, Serialize};

use super::built_in::create_root;
use crate::call::{Call, Route, RunsAt};
use crate::draft::{Draft, read};
use crate::error::RegistryError;
use crate::keys::{RegistryTable, RowKey};
use crate::request::{RegistryRequest, Verb};
use crate::response::{Handled, HandlerResponse};
use crate::settings::AccountSettings;
use crate::store::{RowStore, StoredRow};
use crate::token::TokenSigner;

const PATH: [&str; 2] = ["internal", "accounts"];
/// The methods of `/internal/accounts`, which only nodes call.
pub(crate) const ROUTES: &[Route] = &[
    (Verb::Put, RunsAt::Leader, put),
    (Verb::Delete, RunsAt::Leader, delete),
];

/// The value that an enrolled sidecar gets in place of the secret.
pub(crate) const WITHHELD_SECRET: &[u8] = b"null";

#[derive(Serialize, Deserialize)]
struct SwitchBody {
    password: String,
    secret: String,
}

/// Builds the request that enables accounts, unless they are already enabled. `secret` must have at
/// least 32 random characters.
pub fn enable_request(password: &str, secret: &str, now: i64) -> RegistryRequest {
    let body = SwitchBody {
        password: password.to_owned(),
        secret: secret.to_owned(),
    };
    // Serializing two strings cannot fail.
    let body = serde_json::to_vec(&body).expect("a switch is JSON");
    RegistryRequest::internal(Verb::Put, &PATH, "", body, now)
}

/// Builds the request that disables accounts. Accounts and roles are kept, but tokens become
/// invalid.
pub fn disable_request(now: i64) -> RegistryRequest {
    RegistryRequest::internal(Verb::Delete, &PATH, "", "", now)
}

fn put(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let body: SwitchBody = serde_json::from_slice(&call.request.body)
        .map_err(|error| RegistryError::invalid(error.to_string()))?;

    if draft.get(&secret_key())?.is_none() {
        draft.put(&secret_key(), &body.secret);
    }
    create_root(&body.password, call.request.now, draft)?;
    Ok(HandlerResponse::empty())
}

fn delete(_call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    if draft.get(&secret_key())?.is_some() {
        draft.delete(&secret_key());
    }
    Ok(HandlerResponse::empty())
}

fn secret_key() -> RowKey<String> {
    RowKey::new(RegistryTable::TokenSecret, &[])
}

/// Returns the key of the marker that tells an enrolled sidecar of a change of accounts or roles.
pub(crate) fn access_change_key() -> RowKey<()> {
    RowKey::new(RegistryTable::TokenSecret, &["change"])
}

/// Returns a number that changes on an enrolled sidecar whenever a token may get another verdict.
pub fn access_revision(rows: &RowStore) -> u64 {
    [secret_key().bytes(), access_change_key().bytes()]
        .into_iter()
        .filter_map(|key| rows.get(key))
        .map(StoredRow::revision)
        .max()
        .unwrap_or_default()
}

/// Whether a change of this row switches accounts on or off.
pub fn is_switch(key: &[u8]) -> bool {
    key == &**secret_key().bytes()
}

/// Loads the account settings, or returns `None` if accounts are off.
pub fn load_settings(rows: &RowStore) -> Option<AccountSettings> {
    let row = rows.get(secret_key().bytes())?;
    let secret: Option<String> = read(row.value()).ok()?;
    Some(AccountSettings {
        tokens: secret.map(|secret| TokenSigner::new(secret.as_bytes())),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::MemoryRegistry;

    #[test]
    fn accounts_are_on_as_long_as_there_is_a_secret() {
        let mut registry = MemoryRegistry::default();
        let mut run = |request: &RegistryRequest| {
            let (response, _) = registry.run(request);
            (
                response.status.as_u16(),
                load_settings(&registry.store).is_some(),
            )
        };
        assert_eq!(
            run(&enable_request("weak", &"s".repeat(64), 1)),
            (400, false)
        );
        assert_eq!(
            run(&enable_request("Strong_pwd_1", &"s".repeat(64), 1)),
            (200, true)
        );
        assert_eq!(
            run(&enable_request("Other_pwd_1", &"t".repeat(64), 1)),
            (200, true)
        );
        assert_eq!(run(&disable_request(1)), (200, false));
        assert_eq!(run(&disable_request(1)), (200, false));
    }
}
