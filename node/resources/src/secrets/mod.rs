//! Secret stores. They resolve a `secretKeyRef`, and apps read them by the secrets API.
//!
//! Two local kinds are supported: `secretstores.local.env`, the node's environment variables, and
//! `secretstores.local.file`, a JSON file that is read together with the resources. All other kinds are reported and
//! ignored. A resource names its store in `auth.secretStore`; there is no default.
//!
//! The name of a secret in a file is its path, joined by `nestedSeparator` (`:`), as in `redis:password`. With
//! `multiValued`, a secret is a top-level entry of the file, and the key is the path below it.
//!
//! A secret that is not found is an error, because the resource must not be used without it. The error names the
//! reference, and never contains a secret.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};

use serde::Deserialize;
use serde_json::Value;

use super::document::{ComponentSpec, EnvVars, ResourceDocument, SecretKeyRef, is_truthy, may_be_read};
use super::misspelling::resembles;

const ENV: &str = "secretstores.local.env";
const FILE: &str = "secretstores.local.file";

/// Returns the content of a file.
pub(super) type ReadFile<'a> = &'a dyn Fn(&Path) -> std::io::Result<String>;

/// The values of one secret, by key.
pub type SecretTexts = BTreeMap<String, String>;

#[derive(PartialEq)]
enum SecretStore {
    Env { prefix: String },
    File(BTreeMap<String, SecretTexts>),
}

/// The secret stores by name. A store that cannot be used has an error instead.
#[derive(Default, PartialEq)]
pub struct SecretStores {
    stores: BTreeMap<String, Result<SecretStore, String>>,
    /// The files with secrets, also those that cannot be read.
    files: BTreeSet<PathBuf>,
}

/// Only names, never secrets.
impl fmt::Debug for SecretStores {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.stores.keys()).finish()
    }
}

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
    pub fn closed() -> Self {
        Self { scopes: Vec::new(), denies_all: true }
    }

    /// The first mistake in the rules. Because of it, the app could read a secret that its user wants to deny.
    pub(super) fn fault(&self) -> Option<String> {
        let mut stores = BTreeSet::new();
        self.scopes.iter().find_map(|SecretScope { store_name, default_access, .. }| {
            if store_name.trim().is_empty() {
                return Some("a scope has no storeName".to_owned());
            }
            if !stores.insert(store_name) {
                return Some(format!("the store {store_name:?} has two scopes"));
            }
            let is_known = ["", "allow", "deny"].iter().any(|known| default_access.eq_ignore_ascii_case(known));
            (!is_known).then(|| format!("defaultAccess {default_access:?} is neither allow nor deny"))
        })
    }

    /// Warnings about scopes of stores that are not `defined`. Several apps may share one Configuration, so this is an
    /// error only if one of the `usable` stores has a similar name and no scope.
    pub(super) fn check_names(&self, defined: &BTreeSet<String>, usable: &SecretStores) -> Result<Vec<String>, String> {
        let has_scope = |store: &str| self.scopes.iter().any(|scope| scope.store_name == store);
        let unknown = self.scopes.iter().map(|scope| &scope.store_name).filter(|name| !defined.contains(*name));
        let check = |name: &String| {
            let text = format!("spec.secrets: a scope names the store {name:?}, which no resource defines");
            match usable.names().find(|(store, _)| !has_scope(store) && resembles(name, store)) {
                Some((store, _)) => Err(format!("{text}; the store {store:?} would have no scope")),
                None => Ok(text),
            }
        };
        unknown.map(check).collect()
    }

    /// A list of allowed secrets excludes all others. Without such a list, the denied secrets are excluded, and the
    /// others have the default access, which is `allow` if the file does not set it to `deny`.
    pub fn allow(&self, store: &str, name: &str) -> bool {
        if self.denies_all {
            return false;
        }
        let Some(scope) = self.scopes.iter().find(|scope| scope.store_name == store) else { return true };
        let lists = |names: &[String]| names.iter().any(|listed| listed == name);
        match scope.allowed_secrets.is_empty() {
            false => lists(&scope.allowed_secrets),
            true => !lists(&scope.denied_secrets) && !scope.default_access.eq_ignore_ascii_case("deny"),
        }
    }
}

/// Whether the document is a secret store of any kind.
pub(super) fn is_store(document: &ResourceDocument) -> bool {
    document.kind == "Component" && document.spec_type().is_some_and(|kind| kind.starts_with("secretstores."))
}

/// Whether the secret store is of a kind that is supported.
pub(super) fn is_known(document: &ResourceDocument) -> bool {
    document.spec_type().is_some_and(|kind| [ENV, FILE].contains(&kind))
}

/// Why a store gives no secret. The message contains no secret.
#[derive(Debug, thiserror::Error)]
pub enum SecretLookupError {
    /// No store has this name.
    #[error("there is no such store")]
    UnknownStore,
    /// The store could not be loaded, for this reason.
    #[error("{0}")]
    UnusableStore(String),
    /// The store has no secret of this name.
    #[error("secret {0} not found")]
    NotFound(String),
}

impl SecretStores {
    pub(crate) fn take(&mut self, document: ResourceDocument, env: EnvVars, read: ReadFile<'_>) -> Result<(), String> {
        let name = document.metadata.name.clone();
        let Self { stores, files } = self;
        let store = document.spec().and_then(|spec: ComponentSpec| match spec.kind.as_str() {
            ENV => Ok(SecretStore::Env { prefix: spec.setting("prefix", env)?.unwrap_or_default() }),
            FILE => file(&spec, env, read, files).map(SecretStore::File),
            kind => Err(format!("secret stores of type {kind} are not supported, only {ENV} and {FILE} are")),
        });
        let taken = store.as_ref().map(|_| ()).map_err(Clone::clone);
        stores.insert(name, store);
        taken
    }

    pub(super) fn files(&self) -> &BTreeSet<PathBuf> {
        &self.files
    }

    /// The names and types of the stores that can be used.
    pub fn names(&self) -> impl Iterator<Item = (&str, &'static str)> {
        self.stores.iter().filter_map(|(name, store)| match store {
            Ok(SecretStore::Env { .. }) => Some((name.as_str(), ENV)),
            Ok(SecretStore::File(_)) => Some((name.as_str(), FILE)),
            Err(_) => None,
        })
    }

    /// A secret for an app. As in Dapr, a variable that is not set has an empty text.
    ///
    /// # Errors
    ///
    /// The store does not exist or cannot be used, or its file has no such secret.
    pub fn get(
        &self,
        store: &str,
        name: &str,
        env: impl Fn(&str) -> Option<String>,
    ) -> Result<SecretTexts, SecretLookupError> {
        match self.usable(store)? {
            SecretStore::Env { prefix } => {
                let variable = format!("{prefix}{name}");
                let text = if may_be_read(&variable) { env(&variable) } else { None };
                Ok(SecretTexts::from([(name.to_owned(), text.unwrap_or_default())]))
            }
            SecretStore::File(secrets) => {
                secrets.get(name).cloned().ok_or_else(|| SecretLookupError::NotFound(name.to_owned()))
            }
        }
    }

    /// All secrets of a store, by name. `variables`: the environment.
    ///
    /// # Errors
    ///
    /// The store does not exist or cannot be used.
    pub fn all(
        &self,
        store: &str,
        variables: impl Iterator<Item = (String, String)>,
    ) -> Result<BTreeMap<String, SecretTexts>, SecretLookupError> {
        match self.usable(store)? {
            SecretStore::Env { prefix } => {
                let secret = |(variable, text): (String, String)| {
                    let name = variable.strip_prefix(prefix).filter(|_| may_be_read(&variable))?.to_owned();
                    Some((name.clone(), SecretTexts::from([(name, text)])))
                };
                Ok(variables.filter_map(secret).collect())
            }
            SecretStore::File(secrets) => Ok(secrets.clone()),
        }
    }

    fn usable(&self, store: &str) -> Result<&SecretStore, SecretLookupError> {
        let store = self.stores.get(store).ok_or(SecretLookupError::UnknownStore)?;
        store.as_ref().map_err(|why| SecretLookupError::UnusableStore(why.clone()))
    }

    /// The value of a secret for another resource. It is never empty.
    pub(crate) fn find(&self, store: Option<&str>, reference: &SecretKeyRef, env: EnvVars) -> Result<String, String> {
        let (name, key) = (&reference.name, reference.key());
        let store = store.ok_or_else(|| format!("secret {name:?}: the resource names no auth.secretStore"))?;
        let text = match self.stores.get(store) {
            Some(Ok(SecretStore::Env { prefix })) if key == name => Some(format!("{prefix}{name}"))
                .filter(|variable| may_be_read(variable))
                .and_then(|variable| env(&variable)),
            Some(Ok(SecretStore::Env { .. })) => None,
            Some(Ok(SecretStore::File(secrets))) => secrets.get(name).and_then(|texts| texts.get(key)).cloned(),
            Some(Err(why)) => return Err(format!("secret {name:?}: store {store:?} cannot be used: {why}")),
            None => return Err(format!("secret {name:?}: there is no secret store {store:?}")),
        };
        let text = text.filter(|text| !text.is_empty());
        text.ok_or_else(|| format!("secret {name:?}: store {store:?} has no text under the key {key:?}"))
    }
}

fn file(
    spec: &ComponentSpec,
    env: EnvVars,
    read: ReadFile<'_>,
    files: &mut BTreeSet<PathBuf>,
) -> Result<BTreeMap<String, SecretTexts>, String> {
    let path = spec.setting("secretsFile", env)?.ok_or("secretsFile is missing")?;
    files.insert(PathBuf::from(&path));
    let separator = spec.setting("nestedSeparator", env)?.unwrap_or_else(|| ":".to_owned());
    let multi_valued = spec.setting("multiValued", env)?.is_some_and(|text| is_truthy(&text));
    let text = read(Path::new(&path)).map_err(|why| format!("read {path}: {why}"))?;
    let root: BTreeMap<String, Value> = serde_json::from_str(&text).map_err(|why| format!("{path}: {why}"))?;
    let mut secrets = BTreeMap::<String, SecretTexts>::new();
    for (name, value) in &root {
        let mut texts = SecretTexts::new();
        // In an entry with several values, the path of each begins below the entry. A single value has the name of the
        // entry.
        let is_nested = value.is_object() || value.is_array();
        flatten(if multi_valued && is_nested { "" } else { name }, value, &separator, &mut texts);
        if multi_valued {
            secrets.insert(name.clone(), texts);
        } else {
            secrets.extend(texts.into_iter().map(|(name, text)| (name.clone(), SecretTexts::from([(name, text)]))));
        }
    }
    Ok(secrets)
}

/// Collects all values below `value`, by their path.
fn flatten(at: &str, value: &Value, separator: &str, texts: &mut SecretTexts) {
    let below = |name: &str| if at.is_empty() { name.to_owned() } else { format!("{at}{separator}{name}") };
    match value {
        Value::Null => {}
        Value::Bool(flag) => drop(texts.insert(at.to_owned(), flag.to_string())),
        Value::Number(number) => drop(texts.insert(at.to_owned(), number.to_string())),
        Value::String(text) => drop(texts.insert(at.to_owned(), text.clone())),
        Value::Array(values) => {
            for (n, value) in values.iter().enumerate() {
                flatten(&below(&n.to_string()), value, separator, texts);
            }
        }
        Value::Object(values) => {
            for (name, value) in values {
                flatten(&below(name), value, separator, texts);
            }
        }
    }
}
