//! Password login (`POST /v4/token`), password changes, and the list of lockouts. Each check of a
//! password is reported to `guard`, which locks out clients that guess.

use chrono::Duration;
use serde::Serialize;

use super::built_in::ADMIN;
use super::model::{self, AccountBody, AccountRecord, account_key, check_active};
use super::password;
use crate::call::Call;
use crate::draft::Draft;
use crate::error::{ErrorCode, RegistryError};
use crate::login::{LoginResult, login_key};
use crate::response::{Failure, Handled, HandlerResponse};
use crate::token::{self, TokenClaims};

#[derive(Serialize)]
struct TokenResponse {
    token: String,
}

/// `POST /v4/token`
pub fn create_token(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let body: AccountBody = model::parse_body(call)?;
    let lifetime = token::parse_lifetime(&body.token_expiration_time)?;
    let token = sign_in(call, &body.name, &body.password, lifetime, draft)?;
    Ok(HandlerResponse::json(&TokenResponse { token }))
}

/// Checks the password and issues a token. It must run on the leader, which tracks the lockouts.
pub fn sign_in(
    call: &Call<'_>,
    name: &str,
    password: &str,
    lifetime: Duration,
    draft: &mut Draft<'_>,
) -> Result<String, Failure> {
    let Some(settings) = &call.settings.accounts else {
        return Err(RegistryError::new(ErrorCode::Forbidden, "accounts are off").into());
    };
    let account = check_password(call, name, password, ErrorCode::WrongCredentials, draft)?;
    check_active(&account)?;

    let AccountRecord {
        name,
        roles,
        id,
        token_stamp: stamp,
        ..
    } = account;
    let claims = TokenClaims {
        account: name,
        roles,
        id,
        stamp,
    };
    Ok(settings.signer()?.sign(claims, lifetime, call.request.now))
}

/// Returns the account if the password is correct and the client is not locked out. Reports the
/// attempt for the login guard.
fn check_password(
    call: &Call<'_>,
    name: &str,
    password: &str,
    error_code: ErrorCode,
    draft: &mut Draft<'_>,
) -> Result<AccountRecord, Failure> {
    let key = login_key(name, &call.request.client);
    if let Some(lock) = call.request.locks.iter().find(|lock| lock.key == key) {
        let wait = lock.release_at - call.request.now;
        return Err(RegistryError::new(
            ErrorCode::AccountBlocked,
            format!("try again in {wait} seconds"),
        )
        .into());
    }
    // Such a login cannot be right, so it is no guess. It costs its client no hash either, and
    // must not take a place among the counted failures.
    if name.len() > model::MAX_NAME || password.len() > password::MAX_LENGTH {
        return Err(RegistryError::new(error_code, "").into());
    }

    let account = draft.get(&account_key(name))?;
    let is_correct = password::matches(
        account.as_ref().map(|account| &*account.password_hash),
        password,
    );
    draft.report_login(match account {
        Some(_) if is_correct => LoginResult::Right(key),
        Some(_) => LoginResult::Wrong(key),
        None => LoginResult::UnknownName(key),
    });

    if is_correct && let Some(account) = account {
        return Ok(account);
    }
    Err(RegistryError::new(error_code, "").into())
}

/// Changes a password and revokes the account's tokens: `POST /v4/accounts/{name}/password`.
///
/// Only an administrator may change the password of another account.
pub fn change_password(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let name = call.parameter(1);
    let AccountBody {
        current_password,
        password,
        ..
    } = model::parse_body(call)?;
    password::check_new(name, &password)?;

    let caller = call.access.caller.as_ref();
    let mut account = if caller.is_some_and(|caller| caller.name == name) {
        if current_password.is_empty() {
            return Err(RegistryError::invalid("currentPassword is empty").into());
        }
        if current_password == password {
            let detail = "the new password is the current one";
            return Err(RegistryError::new(ErrorCode::BadNewPassword, detail).into());
        }
        check_password(
            call,
            name,
            &current_password,
            ErrorCode::WrongPassword,
            draft,
        )?
    } else if caller.is_some_and(|caller| caller.roles.iter().any(|role| role == ADMIN)) {
        model::required_account(name, draft)?
    } else {
        let detail = "only an administrator can change the password of another account";
        return Err(RegistryError::new(ErrorCode::Forbidden, detail).into());
    };

    account.set_password(&password, call.request.now, draft);
    draft.put(&account_key(name), &account);
    Ok(HandlerResponse::empty())
}

#[derive(Serialize)]
struct LockList<'a> {
    total: usize,
    data: Vec<LockItem<'a>>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct LockItem<'a> {
    key: &'a str,
    status: &'static str,
    release_at: i64,
}

/// `GET /v4/account-locks`
pub fn list_locks(call: &Call<'_>, _: &mut Draft<'_>) -> Handled {
    let locks = call.request.locks.iter();
    let data: Vec<_> = locks
        .map(|lock| LockItem {
            key: &lock.key,
            status: "banned",
            release_at: lock.release_at,
        })
        .collect();
    Ok(HandlerResponse::json(&LockList {
        total: data.len(),
        data,
    }))
}
