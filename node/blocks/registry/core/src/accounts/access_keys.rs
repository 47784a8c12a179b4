//! Access keys, with which the SDKs of Alibaba Cloud sign their requests to the catalogue (the
//! read-only listing of services). They open no other API.
//!
//! The keys are in the row of their account. So they are deleted with it, and backups treat them as
//! secrets. The id of a key is the name of the account, a dot and a random part.

use serde_json::{Value, json};

use super::built_in::ADMIN;
use super::model::{AccountAccessKey, AccountRecord, account_key, required_account};
use super::signature::RequestSignature;
use crate::call::Call;
use crate::draft::Draft;
use crate::error::{ErrorCode, RegistryError};
use crate::response::{Failure, Handled, HandlerResponse};

/// The maximum number of keys of one account.
const MAX_KEYS: usize = 5;

/// Creates an access key: `POST /v4/accounts/{name}/access-keys`. Only this response contains the
/// secret.
pub fn create(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let Some(settings) = &call.settings.accounts else {
        return Err(RegistryError::new(ErrorCode::Forbidden, "accounts are off").into());
    };
    let mut account = managed_account(call, draft)?;
    if account.access_keys.len() >= MAX_KEYS {
        let detail = format!("an account has at most {MAX_KEYS} access keys: delete one");
        return Err(RegistryError::new(ErrorCode::NotEnoughQuota, detail).into());
    }

    let id = format!("{}.{}", account.name, draft.new_id());
    // The id is public, and reveals the seed of this request. So the secret must not come from the
    // seed alone.
    let secret = settings.signer()?.derive_secret(&id);
    let key = AccountAccessKey {
        id,
        secret,
        create_time: call.request.now.to_string(),
    };
    let response = json!({
        "accessKeyId": key.id,
        "accessKeySecret": key.secret,
        "createTime": key.create_time,
    });

    account.access_keys.push(key);
    draft.put(&account_key(&account.name), &account);
    Ok(HandlerResponse::json(&response))
}

/// `GET /v4/accounts/{name}/access-keys`
pub fn list(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let keys = managed_account(call, draft)?.access_keys;
    let data: Vec<Value> = keys
        .iter()
        .map(|key| json!({"accessKeyId": key.id, "createTime": key.create_time}))
        .collect();
    Ok(HandlerResponse::json(
        &json!({"total": data.len(), "data": data}),
    ))
}

/// `DELETE /v4/accounts/{name}/access-keys/{id}`
pub fn delete(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let mut account = managed_account(call, draft)?;
    let index = account
        .access_keys
        .iter()
        .position(|key| key.id == call.parameter(3))
        .ok_or_else(|| RegistryError::invalid("the account has no such access key"))?;

    account.access_keys.remove(index);
    draft.put(&account_key(&account.name), &account);
    Ok(HandlerResponse::empty())
}

/// Loads the account named in the path, if it is the caller's own or the caller is an
/// administrator.
fn managed_account(call: &Call<'_>, draft: &mut Draft<'_>) -> Result<AccountRecord, Failure> {
    let name = call.parameter(1);
    let caller = call.access.caller.as_ref();
    let may_manage = caller
        .is_some_and(|caller| caller.name == name || caller.roles.iter().any(|role| role == ADMIN));
    if !may_manage {
        let detail = "only an administrator can manage the access keys of another account";
        return Err(RegistryError::new(ErrorCode::Forbidden, detail).into());
    }
    required_account(name, draft)
}

/// Verifies a signature, and returns the account whose key made it.
pub fn verify_signer(
    signature: &RequestSignature<'_>,
    draft: &Draft<'_>,
) -> Result<AccountRecord, Failure> {
    let unknown = || RegistryError::new(ErrorCode::Unauthorized, "there is no such access key");
    let (name, _random) = signature.key_id.rsplit_once('.').ok_or_else(unknown)?;
    let account = draft.peek(&account_key(name))?.ok_or_else(unknown)?;
    let key = account
        .access_keys
        .iter()
        .find(|key| key.id == signature.key_id)
        .ok_or_else(unknown)?;

    signature.verify(&key.secret)?;
    Ok(account)
}
