//! The secret scopes of a Configuration, which decide what secrets an app may read.

use std::collections::BTreeSet;

use serde::Deserialize;

use super::SecretStores;
use crate::misspelling::resembles;

/// `spec.secrets` of a Configuration: which secrets the app may read.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct SecretRules {
    scopes: Vec<SecretScope>,
    #[serde(skip)]
    denies_all: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct SecretScope {
    store_name: String,
    default_access: String,
    allowed_secrets: Vec<String>,
    denied_secrets: Vec<String>,
}

impl SecretRules {
    /// Rules that deny all secrets of all stores.
    pub fn deny_all() -> Self {
        Self {
            scopes: Vec::new(),
            denies_all: true,
        }
    }

    /// Describes the first error in the rules that could let the app read a secret that should be
    /// denied.
    pub(crate) fn find_ineffective_rule(&self) -> Option<String> {
        let mut stores = BTreeSet::new();
        for scope in &self.scopes {
            let SecretScope {
                store_name,
                default_access,
                ..
            } = scope;
            if store_name.trim().is_empty() {
                return Some("a scope has no storeName".to_owned());
            }
            if !stores.insert(store_name) {
                return Some(format!("the store {store_name:?} has two scopes"));
            }

            let is_known = ["", "allow", "deny"]
                .iter()
                .any(|known| default_access.eq_ignore_ascii_case(known));
            if !is_known {
                return Some(format!(
                    "defaultAccess {default_access:?} is neither allow nor deny"
                ));
            }
        }
        None
    }

    /// Returns warnings about scopes of stores that are not `defined`. Several apps may share one
    /// Configuration, so this is an error only if one of the `usable` stores has a similar name and
    /// no scope.
    pub(crate) fn check_names(
        &self,
        defined: &BTreeSet<String>,
        usable: &SecretStores,
    ) -> Result<Vec<String>, String> {
        let exists = |store: &str| defined.contains(store) || usable.stores.contains_key(store);
        let unknown = self
            .scopes
            .iter()
            .map(|scope| &scope.store_name)
            .filter(|name| !exists(name));

        let check = |name: &String| {
            let text = format!(
                "spec.secrets: a scope names the store {name:?}, which no resource defines"
            );
            let similar = usable
                .names()
                .find(|(store, _)| !self.has_scope(store) && resembles(name, store));
            match similar {
                Some((store, _)) => Err(format!("{text}; the store {store:?} would have no scope")),
                None => Ok(text),
            }
        };
        unknown.map(check).collect()
    }

    /// Whether the rules may deny a secret of `store`.
    pub fn restricts(&self, store: &str) -> bool {
        self.denies_all || self.has_scope(store)
    }

    pub(super) fn has_scope(&self, store: &str) -> bool {
        self.scopes.iter().any(|scope| scope.store_name == store)
    }

    /// Whether the app may read the secret `name` of `store`. A list of allowed secrets excludes
    /// all others. Without such a list, the denied secrets are excluded, and the others have the
    /// default access, which is `allow` if the file does not set it to `deny`.
    pub fn allows(&self, store: &str, name: &str) -> bool {
        if self.denies_all {
            return false;
        }
        let Some(scope) = self.scopes.iter().find(|scope| scope.store_name == store) else {
            return true;
        };

        let is_listed_in = |names: &[String]| names.iter().any(|listed| listed == name);
        if scope.allowed_secrets.is_empty() {
            !is_listed_in(&scope.denied_secrets)
                && !scope.default_access.eq_ignore_ascii_case("deny")
        } else {
            is_listed_in(&scope.allowed_secrets)
        }
    }
}
