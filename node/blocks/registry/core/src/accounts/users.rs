//! The endpoints that create, read, update and delete the accounts of the registry.

use serde::{Deserialize, Serialize};

use super::built_in::ROOT;
use super::model::{
    self, AccountBody, AccountRecord, MAX_NAME, account_key, all_accounts, required_account,
    role_key,
};
use super::{domains, password};
use crate::call::Call;
use crate::draft::Draft;
use crate::error::{ErrorBody, ErrorCode, RegistryError};
use crate::response::{Failure, Handled, HandlerResponse};
use crate::v4::validate;

/// The maximum number of roles of one account.
const MAX_ROLES: usize = 5;
/// The maximum number of accounts that one request creates.
const MAX_BATCH_SIZE: usize = 20;

/// Why an account is not created.
enum CreateAccountError {
    /// Only this account is refused. Others of the same request may be created.
    Refused(RegistryError),
    /// The whole request fails.
    Failed(Failure),
}

impl From<RegistryError> for CreateAccountError {
    fn from(error: RegistryError) -> Self {
        CreateAccountError::Refused(error)
    }
}

impl From<Failure> for CreateAccountError {
    fn from(failure: Failure) -> Self {
        CreateAccountError::Failed(failure)
    }
}

/// `POST /v4/accounts`
pub fn create(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let body: AccountBody = model::parse_body(call)?;
    password::check_new(&body.name, &body.password)?;
    match insert_account(call, body, draft.count(&all_accounts()), draft) {
        Ok(()) => Ok(HandlerResponse::empty()),
        Err(CreateAccountError::Refused(error)) => Err(error.into()),
        Err(CreateAccountError::Failed(failure)) => Err(failure),
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct CreateManyBody {
    accounts: Vec<AccountBody>,
}

#[derive(Serialize)]
struct CreatedList<'a> {
    accounts: Vec<CreatedItem<'a>>,
}

#[derive(Serialize)]
struct CreatedItem<'a> {
    name: &'a str,
    #[serde(flatten)]
    error: Option<ErrorBody<'a>>,
}

/// `POST /v4/accounts/batch-create`: creates several accounts. The response has the result of each.
/// An account without a password cannot log in until an administrator gives it one.
pub fn create_many(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let CreateManyBody { accounts } = model::parse_body(call)?;
    if !(1..=MAX_BATCH_SIZE).contains(&accounts.len()) {
        return Err(RegistryError::invalid(format!(
            "1 to {MAX_BATCH_SIZE} accounts can be created at once"
        ))
        .into());
    }

    let mut account_count = draft.count(&all_accounts());
    let mut results = Vec::new();
    for body in accounts {
        let name = body.name.clone();
        let password_check = if body.password.is_empty() {
            Ok(())
        } else {
            password::check_new(&name, &body.password)
        };
        let result = password_check
            .map_err(CreateAccountError::from)
            .and_then(|()| insert_account(call, body, account_count, draft));

        match result {
            Ok(()) => {
                account_count += 1;
                results.push((name, None));
            }
            Err(CreateAccountError::Refused(error)) => results.push((name, Some(error))),
            Err(CreateAccountError::Failed(failure)) => return Err(failure),
        }
    }

    let accounts = results.iter().map(|(name, error)| CreatedItem {
        name,
        error: error.as_ref().map(RegistryError::body),
    });
    Ok(HandlerResponse::json(&CreatedList {
        accounts: accounts.collect(),
    }))
}

/// Validates and stores a new account. `account_count` is the current number of accounts.
fn insert_account(
    call: &Call<'_>,
    body: AccountBody,
    account_count: usize,
    draft: &mut Draft<'_>,
) -> Result<(), CreateAccountError> {
    let AccountBody {
        id,
        name,
        password,
        roles,
        domains,
        status,
        ..
    } = body;
    validate::non_empty("name", &name, MAX_NAME)?;
    validate::name("name", &name, MAX_NAME)?;
    validate::no_whitespace("id", &id, 64)?;
    check_status(&status)?;
    check_roles(&roles, draft)?;

    if draft.get(&account_key(&name))?.is_some() {
        return Err(RegistryError::new(
            ErrorCode::AccountExists,
            format!("account [{name}] exists"),
        )
        .into());
    }
    let quota = call.settings.quotas.accounts;
    if account_count >= quota {
        return Err(RegistryError::new(
            ErrorCode::AccountQuota,
            format!("there are at most {quota} accounts"),
        )
        .into());
    }

    let now = call.request.now.to_string();
    let mut account = AccountRecord {
        id: if id.is_empty() { draft.new_id() } else { id },
        name,
        roles,
        // The clients of ServiceComb name no domains, so default to that of the request.
        domains: vec![call.tenant.domain.clone()],
        status: if status.is_empty() {
            "active".to_owned()
        } else {
            status
        },
        create_time: now.clone(),
        update_time: now,
        // Even an account without a password needs a fresh stamp. Otherwise the tokens of a deleted
        // account with the same name and id could be valid for it.
        token_stamp: draft.new_id(),
        password_hash: String::new(),
        access_keys: Vec::new(),
    };
    domains::assign(&mut account, domains)?;
    if !password.is_empty() {
        account.set_password(&password, call.request.now, draft);
    }

    draft.put(&account_key(&account.name), &account);
    Ok(())
}

fn check_status(status: &str) -> Result<(), RegistryError> {
    validate::one_of("status", status, &["", "active", "inactive"])
}

/// Checks the roles that an account will get.
fn check_roles(roles: &[String], draft: &mut Draft<'_>) -> Result<(), Failure> {
    if !(1..=MAX_ROLES).contains(&roles.len()) {
        return Err(
            RegistryError::invalid(format!("an account has 1 to {MAX_ROLES} roles")).into(),
        );
    }

    for name in roles {
        let Some(role) = draft.get(&role_key(name))? else {
            let name: String = name.chars().take(MAX_NAME).collect();
            return Err(RegistryError::new(
                ErrorCode::InvalidRoles,
                format!("there is no role [{name}]"),
            )
            .into());
        };
        // Gives the role a new revision. So a concurrent deletion of the role runs again and sees
        // the account.
        draft.put(&role_key(name), &role);
    }
    Ok(())
}

#[derive(Serialize)]
struct AccountList {
    total: usize,
    data: Vec<AccountRecord>,
}

/// Prepares an account for a response: removes its secrets, and fills in its effective domains.
fn redact(account: AccountRecord) -> AccountRecord {
    let domains = domains::effective_domains(&account);
    AccountRecord {
        password_hash: String::new(),
        token_stamp: String::new(),
        access_keys: Vec::new(),
        domains,
        ..account
    }
}

/// `GET /v4/accounts`
pub fn list(_: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let accounts = draft.scan(&all_accounts())?.into_iter();
    let data: Vec<_> = accounts.map(redact).collect();
    Ok(HandlerResponse::json(&AccountList {
        total: data.len(),
        data,
    }))
}

/// `GET /v4/accounts/{name}`
pub fn get(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let account = required_account(call.parameter(1), draft)?;
    Ok(HandlerResponse::json(&redact(account)))
}

/// Loads the account named in the path, if the caller may change or delete it.
fn required_mutable_account(
    call: &Call<'_>,
    draft: &mut Draft<'_>,
) -> Result<AccountRecord, Failure> {
    let name = call.parameter(1);
    if name == ROOT {
        return Err(RegistryError::new(
            ErrorCode::BuiltInAccount,
            "root cannot be changed or deleted",
        )
        .into());
    }
    if call
        .access
        .caller
        .as_ref()
        .is_some_and(|caller| caller.name == name)
    {
        return Err(RegistryError::new(ErrorCode::OwnAccount, "").into());
    }

    required_account(name, draft)
}

/// `PUT /v4/accounts/{name}`: changes the roles, the domains or the status.
pub fn update(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let AccountBody {
        roles,
        domains,
        status,
        ..
    } = model::parse_body(call)?;
    let mut account = required_mutable_account(call, draft)?;
    if roles.is_empty() && domains.is_empty() && status.is_empty() {
        return Err(
            RegistryError::invalid("the body has no roles, no domains and no status").into(),
        );
    }

    if !roles.is_empty() {
        check_roles(&roles, draft)?;
        account.roles = roles;
    }
    domains::assign(&mut account, domains)?;
    if !status.is_empty() {
        check_status(&status)?;
        account.status = status;
    }

    account.update_time = call.request.now.to_string();
    draft.put(&account_key(&account.name), &account);
    Ok(HandlerResponse::empty())
}

/// `DELETE /v4/accounts/{name}`
pub fn delete(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let account = required_mutable_account(call, draft)?;
    draft.delete(&account_key(&account.name));
    Ok(HandlerResponse::empty())
}
