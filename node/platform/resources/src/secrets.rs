//! Secret stores. They resolve a `secretKeyRef`, and apps read them by the secrets API.
//!
//! Three kinds are supported: `secretstores.local.env`, the node's environment variables;
//! `secretstores.local.file`, a JSON file that is read together with the resources; and in a pod
//! `secretstores.kubernetes`. For all others, `--secrets-from` names a *stand-in*: a JSON file or
//! the environment, which serves their secrets instead. Without it they are reported and ignored.
//!
//! A resource names its store in `auth.secretStore`. The default is the built-in store
//! `kubernetes`, which exists in a sidecar of Kubernetes, and with a stand-in.
//!
//! The name of a secret in a file is its path, joined by `nestedSeparator` (`:`), as in
//! `redis:password`. With `multiValued`, a secret is a top-level entry of the file, and the key is
//! the path below it.
//!
//! A secret that is not found is an error, because the resource must not be used without it. The
//! error names the reference, and never contains a secret.
//!
//! `file` and `kubernetes` read those stores, `lookup` has the results, and `rules` has the
//! *scopes*, which say what the app may read from each store.

mod file;
mod kubernetes;
pub(crate) mod lookup;
mod rules;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use callboard_config::FORWARDING_HINT;
use callboard_config::secrets::{SecretsConfig, SecretsStandIn};

pub(crate) use self::file::ReadFile;
use self::file::read_secrets_file;
use self::kubernetes::KubernetesSecrets;
use self::lookup::{SecretLookupError, SecretTexts};
pub use self::rules::SecretRules;
use super::document::{
    ComponentSpec, EnvVars, ResourceDocument, ResourceReader, SecretKeyRef, is_truthy,
    may_read_variable,
};
use super::error::{IgnoreReason, IgnoredResource};

const ENV: &str = "secretstores.local.env";
const FILE: &str = "secretstores.local.file";
pub(super) const KUBERNETES: &str = "secretstores.kubernetes";
/// The name of the store that needs no file.
pub(super) const BUILTIN: &str = "kubernetes";
const STAND_IN_HINT: &str = "--secrets-from lets a JSON file or the environment stand in";
const DEFAULT_SEPARATOR: &str = ":";

#[derive(PartialEq)]
enum SecretStore {
    Env {
        prefix: String,
        /// Whether an unset variable is an error, as a missing secret is in a vault.
        is_strict: bool,
    },
    File(BTreeMap<String, SecretTexts>),
    Kubernetes(Box<KubernetesSecrets>),
}

impl SecretStore {
    /// Returns the names under which `other` exposes this store's secret `name`, or a part of it.
    fn aliases_in(&self, other: &Self, name: &str) -> Vec<String> {
        if let Self::Env {
            prefix: own_prefix, ..
        } = self
            && let Self::Env {
                prefix: other_prefix,
                ..
            } = other
        {
            return match format!("{own_prefix}{name}").strip_prefix(other_prefix.as_str()) {
                Some(alias) => vec![alias.to_owned()],
                None => Vec::new(),
            };
        }

        let Self::File(own_secrets) = self else {
            return Vec::new();
        };
        let Self::File(secrets) = other else {
            return Vec::new();
        };

        // Compare values, because two stores may reach the same file by different paths.
        let is_shared = |text: &String| {
            own_secrets
                .get(name)
                .is_some_and(|texts| texts.values().any(|value| value == text))
        };
        let shared = secrets
            .iter()
            .filter(|(alias, texts)| alias.starts_with(name) && texts.values().any(is_shared));
        shared.map(|(alias, _)| alias.clone()).collect()
    }
}

/// The secret stores by name. A store that cannot be used has an error instead.
#[derive(Default, PartialEq)]
pub struct SecretStores {
    stores: BTreeMap<String, Result<SecretStore, String>>,
    /// The files with secrets, also those that cannot be read.
    files: BTreeSet<PathBuf>,
    /// The names of the stores that need a stand-in but have none.
    unsupported: BTreeSet<String>,
    /// The names of the stores that use the stand-in, and therefore share their secrets.
    using_stand_in: BTreeSet<String>,
    /// Whether the store [`BUILTIN`] is hidden from the app. Resources can still read it, as in
    /// Dapr.
    hides_builtin: bool,
}

/// Prints only names, never secrets.
impl fmt::Debug for SecretStores {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.stores.keys()).finish()
    }
}

/// Whether the document is a secret store of any kind.
pub(super) fn is_store(document: &ResourceDocument) -> bool {
    document.kind == "Component"
        && document
            .spec_type()
            .is_some_and(|kind| kind.starts_with("secretstores."))
}

/// Whether the node has a store of this type itself.
fn is_supported(kind: &str, config: &SecretsConfig) -> bool {
    [ENV, FILE].contains(&kind) || (kind == KUBERNETES && config.kubernetes.is_some())
}

impl SecretStores {
    /// Adds the store that a document defines. `previous` has the stores that these replace.
    pub(crate) fn add(
        &mut self,
        document: ResourceDocument,
        reader: ResourceReader<'_>,
        read: ReadFile<'_>,
        previous: Option<&Self>,
    ) -> Result<(), IgnoreReason> {
        let name = document.metadata.name.clone();
        let kind = document.spec_type().unwrap_or_default().to_owned();

        let store = if is_supported(&kind, reader.secrets) {
            let previous = previous.and_then(|previous| previous.kubernetes_store(&name));
            document
                .spec()
                .and_then(|spec: ComponentSpec| self.open(&spec, reader, read, previous))
        } else if let Some(stand_in) = &reader.secrets.stand_in {
            self.open_stand_in(&name, stand_in, read)
        } else {
            let qualifier = if kind == KUBERNETES {
                " outside a pod"
            } else {
                ""
            };
            let reason = format!(
                "secret stores of type {kind} are not supported{qualifier}; {STAND_IN_HINT}, or \
                 {FORWARDING_HINT}"
            );
            self.unsupported.insert(name.clone());
            return self
                .insert(name, Err(reason))
                .map_err(IgnoreReason::Unsupported);
        };

        self.insert(name, store).map_err(IgnoreReason::Broken)
    }

    /// Adds the store [`BUILTIN`], if this node has it and no file has defined it. Returns the
    /// error of its stand-in, if any.
    ///
    /// `is_denied` says whether the files deny this app access to it.
    pub(crate) fn add_builtin(
        &mut self,
        is_denied: bool,
        reader: ResourceReader<'_>,
        read: ReadFile<'_>,
        previous: Option<&Self>,
    ) -> Option<IgnoredResource> {
        if self.stores.contains_key(BUILTIN) {
            return None;
        }

        let config = reader.secrets;
        self.hides_builtin = is_denied || config.hides_builtin_store;

        let store = match config.kubernetes.clone() {
            Some(access) if config.is_kubernetes_mode => {
                let previous = previous.and_then(|previous| previous.kubernetes_store(BUILTIN));
                let namespace = reader.namespace.map(str::to_owned);
                Ok(SecretStore::Kubernetes(Box::new(KubernetesSecrets::new(
                    access, namespace, previous,
                ))))
            }
            Some(_) | None => self.open_stand_in(BUILTIN, config.stand_in.as_ref()?, read),
        };

        let Err(reason) = self.insert(BUILTIN.to_owned(), store) else {
            return None;
        };
        let reason = IgnoreReason::Broken(reason);
        let Some(SecretsStandIn::File(path)) = config.stand_in.clone() else {
            return None;
        };
        Some(IgnoredResource {
            path,
            kind: "Component".to_owned(),
            name: BUILTIN.to_owned(),
            reason,
        })
    }

    /// Keeps the store or its error, and returns the error.
    fn insert(&mut self, name: String, store: Result<SecretStore, String>) -> Result<(), String> {
        let result = store.as_ref().map(|_| ()).map_err(Clone::clone);
        self.stores.insert(name, store);
        result
    }

    fn open(
        &mut self,
        spec: &ComponentSpec,
        reader: ResourceReader<'_>,
        read: ReadFile<'_>,
        previous: Option<&KubernetesSecrets>,
    ) -> Result<SecretStore, String> {
        let setting = |name: &str| spec.setting(name, reader.env);
        match (spec.kind.as_str(), &reader.secrets.kubernetes) {
            (ENV, _) => Ok(SecretStore::Env {
                prefix: setting("prefix")?.unwrap_or_default(),
                is_strict: false,
            }),
            (FILE, _) => {
                let path = setting("secretsFile")?.ok_or("secretsFile is missing")?;
                self.files.insert(PathBuf::from(&path));
                let separator =
                    setting("nestedSeparator")?.unwrap_or_else(|| DEFAULT_SEPARATOR.to_owned());
                let multi_valued = setting("multiValued")?.is_some_and(|text| is_truthy(&text));
                read_secrets_file(Path::new(&path), &separator, multi_valued, read)
                    .map(SecretStore::File)
            }
            (KUBERNETES, Some(access)) => {
                if setting("kubeconfigPath")?.is_some_and(|path| !path.is_empty()) {
                    return Err(
                        "kubeconfigPath is not supported: the store has the rights of its pod"
                            .to_owned(),
                    );
                }
                let namespace = reader
                    .namespace
                    .map(str::to_owned)
                    .or(setting("defaultNamespace")?);
                Ok(SecretStore::Kubernetes(Box::new(KubernetesSecrets::new(
                    access.clone(),
                    namespace,
                    previous,
                ))))
            }
            (kind, _) => Err(format!("secret stores of type {kind} are not supported")),
        }
    }

    fn open_stand_in(
        &mut self,
        name: &str,
        stand_in: &SecretsStandIn,
        read: ReadFile<'_>,
    ) -> Result<SecretStore, String> {
        self.using_stand_in.insert(name.to_owned());
        match stand_in {
            SecretsStandIn::Env { prefix } => Ok(SecretStore::Env {
                prefix: prefix.clone(),
                is_strict: true,
            }),
            SecretsStandIn::File(path) => {
                self.files.insert(path.clone());
                let multi_valued = true;
                let secrets = read_secrets_file(path, DEFAULT_SEPARATOR, multi_valued, read);
                secrets
                    .map(SecretStore::File)
                    .map_err(|reason| format!("--secrets-from: {reason}"))
            }
        }
    }

    fn kubernetes_store(&self, store: &str) -> Option<&KubernetesSecrets> {
        let Ok(SecretStore::Kubernetes(secrets)) = self.stores.get(store)? else {
            return None;
        };
        Some(secrets.as_ref())
    }

    /// Returns how often the resources must be reloaded, if they refer to secrets that are not in a
    /// file.
    pub(super) fn refresh_interval(&self) -> Option<Duration> {
        self.stores
            .keys()
            .filter_map(|store| self.kubernetes_store(store)?.refresh_interval())
            .min()
    }

    /// Whether the app may read a secret. The stores of the stand-in share their secrets, so one of
    /// them without a scope obeys the scopes of all the others. Nor does it expose what a local
    /// store denies.
    pub fn allows(&self, rules: &SecretRules, store: &str, name: &str) -> bool {
        if self.using_stand_in.contains(store) && !rules.has_scope(store) {
            let this_store = self
                .stores
                .get(store)
                .and_then(|this_store| this_store.as_ref().ok());
            let is_denied_locally = self
                .stores
                .iter()
                .filter(|(other, _)| !self.using_stand_in.contains(*other))
                .any(|(other, opened)| {
                    let (Some(this_store), Ok(opened)) = (this_store, opened) else {
                        return false;
                    };
                    let aliases = this_store.aliases_in(opened, name);
                    aliases.iter().any(|alias| !rules.allows(other, alias))
                });
            return !is_denied_locally
                && self
                    .using_stand_in
                    .iter()
                    .all(|other| rules.allows(other, name));
        }

        rules.allows(store, name)
    }

    /// Adds a hint at `--secrets-from` to the message about a missing store, if a stand-in would
    /// provide that store.
    pub fn with_hint(&self, store: &str, message: &str) -> String {
        let is_builtin_missing =
            store == BUILTIN && !self.hides_builtin && !self.stores.contains_key(BUILTIN);
        if is_builtin_missing || self.unsupported.contains(store) {
            format!("{message}; {STAND_IN_HINT}, or {FORWARDING_HINT}")
        } else {
            message.to_owned()
        }
    }

    pub(super) fn files(&self) -> &BTreeSet<PathBuf> {
        &self.files
    }

    /// The names and types of the stores that the app can use. A stand-in shows its own type.
    pub fn names(&self) -> impl Iterator<Item = (&str, &'static str)> {
        self.stores
            .keys()
            .filter_map(|name| match self.usable(name) {
                Ok(SecretStore::Env { .. }) => Some((name.as_str(), ENV)),
                Ok(SecretStore::File(_)) => Some((name.as_str(), FILE)),
                Ok(SecretStore::Kubernetes(_)) => Some((name.as_str(), KUBERNETES)),
                Err(_) => None,
            })
    }

    /// Reads a secret for an app. `namespace` comes from the request's metadata, and applies only
    /// to Kubernetes.
    ///
    /// As in Dapr, `local.env` returns an empty text for an unset variable.
    ///
    /// # Errors
    ///
    /// The store does not exist or cannot be used, or it does not provide this secret.
    pub async fn get(
        &self,
        store: &str,
        name: &str,
        namespace: Option<&str>,
        env: EnvVars,
    ) -> Result<SecretTexts, SecretLookupError> {
        match self.usable(store)? {
            SecretStore::Kubernetes(secrets) => secrets.get(name, namespace).await,
            SecretStore::Env { prefix, is_strict } => {
                let variable = format!("{prefix}{name}");
                let text = if may_read_variable(&variable) {
                    env(&variable)
                } else {
                    None
                };
                if *is_strict && text.is_none() {
                    return Err(SecretLookupError::NotFound(name.to_owned()));
                }
                Ok(SecretTexts::from([(
                    name.to_owned(),
                    text.unwrap_or_default(),
                )]))
            }
            SecretStore::File(secrets) => secrets
                .get(name)
                .cloned()
                .ok_or_else(|| SecretLookupError::NotFound(name.to_owned())),
        }
    }

    /// Reads all secrets of a store, by name. `variables` is the environment.
    ///
    /// # Errors
    ///
    /// The store does not exist or cannot be used, or Kubernetes returns no list.
    pub async fn all(
        &self,
        store: &str,
        namespace: Option<&str>,
        variables: Vec<(String, String)>,
    ) -> Result<BTreeMap<String, SecretTexts>, SecretLookupError> {
        match self.usable(store)? {
            SecretStore::Kubernetes(secrets) => secrets.all(namespace).await,
            SecretStore::Env { prefix, .. } => {
                let secret = |(variable, text): (String, String)| {
                    if !may_read_variable(&variable) {
                        return None;
                    }
                    let name = variable.strip_prefix(prefix)?.to_owned();
                    Some((name.clone(), SecretTexts::from([(name, text)])))
                };
                Ok(variables.into_iter().filter_map(secret).collect())
            }
            SecretStore::File(secrets) => Ok(secrets.clone()),
        }
    }

    fn usable(&self, store: &str) -> Result<&SecretStore, SecretLookupError> {
        if self.hides_builtin && store == BUILTIN {
            return Err(SecretLookupError::UnknownStore);
        }
        let store = self
            .stores
            .get(store)
            .ok_or(SecretLookupError::UnknownStore)?;
        store
            .as_ref()
            .map_err(|reason| SecretLookupError::UnusableStore(reason.clone()))
    }

    /// Resolves a secret like [`Self::find`], for a resource that must be ignored without it.
    pub(crate) fn require(
        &self,
        store: Option<&str>,
        reference: &SecretKeyRef,
        env: EnvVars,
    ) -> Result<String, IgnoreReason> {
        self.find(store, reference, env).map_err(|reason| {
            let store = store.unwrap_or(BUILTIN);
            let public = format!(
                "the secret {:?} cannot be read from the store {store:?}",
                reference.name
            );
            IgnoreReason::NoSecret {
                reason,
                public: self.with_hint(store, &public),
            }
        })
    }

    /// Resolves a secret for another resource. The value is never empty.
    pub(crate) fn find(
        &self,
        store: Option<&str>,
        reference: &SecretKeyRef,
        env: EnvVars,
    ) -> Result<String, String> {
        let name = &reference.name;
        let key = reference.key();
        let store = store.or(self.stores.contains_key(BUILTIN).then_some(BUILTIN));
        let store = store.ok_or_else(|| {
            self.with_hint(
                BUILTIN,
                &format!("secret {name:?}: the resource names no auth.secretStore"),
            )
        })?;

        let text = match self.stores.get(store) {
            Some(Ok(SecretStore::Env { prefix, .. })) if key == name => {
                let variable = format!("{prefix}{name}");
                if may_read_variable(&variable) {
                    env(&variable)
                } else {
                    None
                }
            }
            Some(Ok(SecretStore::Env { .. })) => None,
            Some(Ok(SecretStore::File(secrets))) => {
                secrets.get(name).and_then(|texts| texts.get(key)).cloned()
            }
            Some(Ok(SecretStore::Kubernetes(secrets))) => secrets
                .resolve(name)
                .map_err(|reason| format!("secret {name:?}: {reason}"))?
                .remove(key),
            Some(Err(reason)) => {
                return Err(format!(
                    "secret {name:?}: store {store:?} cannot be used: {reason}"
                ));
            }
            None => {
                return Err(self.with_hint(
                    store,
                    &format!("secret {name:?}: there is no secret store {store:?}"),
                ));
            }
        };

        let text = text.filter(|text| !text.is_empty());
        text.ok_or_else(|| {
            format!("secret {name:?}: store {store:?} has no text under the key {key:?}")
        })
    }
}
