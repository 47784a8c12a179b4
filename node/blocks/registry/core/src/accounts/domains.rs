//! The domains that an account may use. A domain is the upper level of a registry tenant, and
//! contains projects. The account's roles apply in every project of these domains, and in no other
//! domain.
//!
//! An administrator has every domain, because it could create an account for any of them.

use super::built_in::ADMIN;
use super::model::AccountRecord;
use crate::caller::ALL_DOMAINS;
use crate::error::RegistryError;
use crate::tenant::MAX_TENANT_NAME;
use crate::v4::validate;

/// The maximum number of domains of one account.
const MAX_DOMAINS: usize = 100;

/// Returns the domains that the account may use.
pub(super) fn effective_domains(account: &AccountRecord) -> Vec<String> {
    if is_admin(account) {
        vec![ALL_DOMAINS.to_owned()]
    } else {
        account.domains.clone()
    }
}

/// Validates `domains` and assigns them to the account. An empty list leaves its domains unchanged.
pub(super) fn assign(
    account: &mut AccountRecord,
    domains: Vec<String>,
) -> Result<(), RegistryError> {
    if domains.is_empty() {
        return Ok(());
    }

    if domains.len() > MAX_DOMAINS {
        return Err(RegistryError::invalid(format!(
            "an account has at most {MAX_DOMAINS} domains"
        )));
    }
    for domain in &domains {
        validate::non_empty("domains", domain, MAX_TENANT_NAME)?;
    }
    if is_admin(account) && domains != [ALL_DOMAINS] {
        return Err(RegistryError::invalid(
            "an account with the role admin has every domain",
        ));
    }

    account.domains = domains;
    Ok(())
}

fn is_admin(account: &AccountRecord) -> bool {
    account.roles.iter().any(|role| role == ADMIN)
}
