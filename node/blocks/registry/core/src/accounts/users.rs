//! Accounts: create, read, change, delete.

use serde::{Deserialize, Serialize};

use super::built_in::ROOT;
use super::model::{
    self, AccountBody, AccountRecord, MAX_NAME, account_key, all_accounts, required_account,
    role_key,
};
use super::{domains, password};
use crate::answer::{Failure, Handled, RegistryAnswer};
use crate::call::Call;
use crate::draft::Draft;
use crate::error::{ErrorBody, ErrorCode, RegistryError};
use crate::v4::validate;

/// The maximum number of roles of one account.
const MAX_ROLES: usize = 5;
/// The maximum number of accounts that one request creates.
const MAX_CREATED: usize = 20;

/// Why an account is not created.
enum NotCreated {
    /// Only this account is refused. Others of the same request may be created.
    Refused(RegistryError),
    /// The whole request fails.
    Failed(Failure),
}

impl From<RegistryError> for NotCreated {
    fn from(error: RegistryError) -> Self {
        NotCreated::Refused(error)
    }
}

impl From<Failure> for NotCreated {
    fn from(failure: Failure) -> Self {
        NotCreated::Failed(failure)
    }
}

/// `POST /v4/accounts`
pub fn create(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let body: AccountBody = model::body(call)?;
    password::check_new(&body.name, &body.password)?;
    match put_new(call, body, draft.count(&all_accounts()), draft) {
        Ok(()) => Ok(RegistryAnswer::empty()),
        Err(NotCreated::Refused(error)) => Err(error.into()),
        Err(NotCreated::Failed(failure)) => Err(failure),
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

/// `POST /v4/accounts/batch-create`: several at once. The answer has the result of each. An account
/// without a password cannot log in until an administrator gives it one.
pub fn create_many(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let CreateManyBody { accounts } = model::body(call)?;
    if !(1..=MAX_CREATED).contains(&accounts.len()) {
        return Err(RegistryError::invalid(format!(
            "1 to {MAX_CREATED} accounts can be created at once"
        ))
        .into());
    }
    let mut existing = draft.count(&all_accounts());
    let mut results = Vec::new();
    for body in accounts {
        let name = body.name.clone();
        let good = if body.password.is_empty() {
            Ok(())
        } else {
            password::check_new(&name, &body.password)
        };
        match good
            .map_err(NotCreated::from)
            .and_then(|()| put_new(call, body, existing, draft))
        {
            Ok(()) => {
                existing += 1;
                results.push((name, None));
            }
            Err(NotCreated::Refused(error)) => results.push((name, Some(error))),
            Err(NotCreated::Failed(failure)) => return Err(failure),
        }
    }
    let accounts = results.iter().map(|(name, error)| CreatedItem {
        name,
        error: error.as_ref().map(RegistryError::body),
    });
    Ok(RegistryAnswer::json(&CreatedList {
        accounts: accounts.collect(),
    }))
}

/// `existing`: how many accounts there are.
fn put_new(
    call: &Call<'_>,
    body: AccountBody,
    existing: usize,
    draft: &mut Draft<'_>,
) -> Result<(), NotCreated> {
    let AccountBody {
        id,
        name,
        password,
        roles,
        domains,
        status,
        ..
    } = body;
    validate::within("name", &name, MAX_NAME)?;
    validate::name("name", &name, MAX_NAME)?;
    validate::visible("id", &id, 64)?;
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
    if existing >= quota {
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
        // The clients of ServiceComb name no domains.
        domains: vec![call.tenant.domain.clone()],
        status: if status.is_empty() {
            "active".to_owned()
        } else {
            status
        },
        create_time: now.clone(),
        update_time: now,
        // An account without a password needs a stamp, too: a deleted account may have had the same
        // name and id.
        token_stamp: draft.new_id(),
        password_hash: String::new(),
        access_keys: Vec::new(),
    };
    domains::bind(&mut account, domains)?;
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

/// The account as answers have it.
fn shown(account: AccountRecord) -> AccountRecord {
    let domains = domains::domains_of(&account);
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
    let accounts = draft.below(&all_accounts())?.into_iter();
    let data: Vec<_> = accounts.map(shown).collect();
    Ok(RegistryAnswer::json(&AccountList {
        total: data.len(),
        data,
    }))
}

/// `GET /v4/accounts/{name}`
pub fn get(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    Ok(RegistryAnswer::json(&shown(required_account(
        call.parameter(1),
        draft,
    )?)))
}

/// The account of the path, if the caller may change or delete it.
fn changeable(call: &Call<'_>, draft: &mut Draft<'_>) -> Result<AccountRecord, Failure> {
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

/// `PUT /v4/accounts/{name}`: other roles, other domains, or another status.
pub fn update(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let AccountBody {
        roles,
        domains,
        status,
        ..
    } = model::body(call)?;
    let mut account = changeable(call, draft)?;
    if roles.is_empty() && domains.is_empty() && status.is_empty() {
        return Err(
            RegistryError::invalid("the body has no roles, no domains and no status").into(),
        );
    }
    if !roles.is_empty() {
        check_roles(&roles, draft)?;
        account.roles = roles;
    }
    domains::bind(&mut account, domains)?;
    if !status.is_empty() {
        check_status(&status)?;
        account.status = status;
    }
    account.update_time = call.request.now.to_string();
    draft.put(&account_key(&account.name), &account);
    Ok(RegistryAnswer::empty())
}

/// `DELETE /v4/accounts/{name}`
pub fn delete(call: &Call<'_>, draft: &mut Draft<'_>) -> Handled {
    let account = changeable(call, draft)?;
    draft.delete(&account_key(&account.name));
    Ok(RegistryAnswer::empty())
}
