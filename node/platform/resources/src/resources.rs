//! The Dapr resources that apply to a node, and how they are built from the YAML documents of its
//! files. A broken or unsupported resource becomes a *complaint* (`IgnoredResource`), and does not
//! stop the others.
//!
//! `found` collects the documents, `pipelines` builds the middleware, and `twin_stores` warns of
//! stores that name the same server. `current` shares the result, and `reload` replaces it when the
//! files change.

pub(crate) mod current;
mod found;
mod pipelines;
pub mod reload;
mod twin_stores;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use callboard_config::FORWARDING_HINT;
use callboard_dapr::pubsub::component::PubsubComponent;
use callboard_dapr::pubsub::subscription::TopicSubscription;
use callboard_policy::resiliency::{ResiliencyPolicies, spec};

use self::found::{FoundDocuments, ResourceKey};
use super::binding::{BINDING_TYPES, BindingComponent};
use super::configuration::Configuration;
use super::document::{ResourceDocument, ResourceMetadata, ResourceReader};
use super::endpoint::HttpEndpoint;
use super::error::{Error, IgnoreReason, IgnoredResource, ResourceFault};
use super::executor::PolicyExecutors;
use super::files::ResourceFiles;
use super::forwarded::{self, ForwardedComponent};
use super::middleware::{HttpMiddleware, HttpPipeline};
use super::remote::RemoteComponent;
use super::secrets::SecretStores;
use super::store::StateComponent;
use super::unused::UnusedResource;
use super::workflow::access::{self, WorkflowAccessList};
use super::{binding, broker_checks, document, files, pubsub, same_server, secrets, store};

/// The prefix of lock store types.
const LOCK_TYPE_PREFIX: &str = "lock.";

/// The resources that are meant for this node.
#[derive(Debug, Default)]
pub struct Resources {
    /// The HTTPEndpoint resources, in the order of their files.
    pub endpoints: Vec<Arc<HttpEndpoint>>,
    /// The state stores, which are names for the built-in one.
    pub stores: Vec<Arc<StateComponent>>,
    /// The lock stores. Locks, too, are kept in the built-in store.
    pub locks: Vec<Arc<StateComponent>>,
    /// The configuration stores. Their items are in the built-in store, and all apps share them.
    pub configuration_stores: Vec<Arc<StateComponent>>,
    /// The pub/sub components, which are names for the built-in broker.
    pub pubsubs: Vec<Arc<PubsubComponent>>,
    /// The names of the stores and pub/sub components above that name a server on another host.
    pub remote_components: Vec<String>,
    /// Those of them for which the user has not confirmed the built-in one.
    pub unconfirmed: Vec<RemoteComponent>,
    /// The Subscription resources, in the order of their files.
    pub subscriptions: Vec<Arc<TopicSubscription>>,
    /// Whether `pubsubs` has the default component, because no file has defined one since the node
    /// started.
    has_default_pubsub: bool,
    /// Replaces `{uuid}` in settings. It stays the same when the files are read again.
    pub uuid: String,
    /// The bindings of the types that a node runs.
    pub bindings: Vec<BindingComponent>,
    /// The types of all other bindings, by name. The error of a call names the type.
    pub unsupported_bindings: BTreeMap<String, String>,
    /// The routes of unsupported bindings that may be input bindings, and those at which a daprd
    /// may deliver events. The app has handlers there, even if the node sends them nothing.
    pub unsupported_routes: Vec<String>,
    /// The Components that a daprd serves for this app, by name.
    pub forwarded: BTreeMap<String, ForwardedComponent>,
    /// The names and namespaces of the Resiliency resources.
    pub resiliencies: Vec<ResourceMetadata>,
    /// The executors of their policies. `None` without a Resiliency.
    pub executors: Option<Arc<PolicyExecutors>>,
    /// The WorkflowAccessPolicy resources.
    pub workflow_access: WorkflowAccessList,
    /// The settings from the `--config` files, or the defaults if there are none.
    pub configuration: Configuration,
    /// The secret stores, which serve the secrets API and the other resources.
    pub secrets: SecretStores,
    /// The middleware Components, by name.
    pub middleware: BTreeMap<String, Arc<HttpMiddleware>>,
    /// `spec.httpPipeline`, for requests to the HTTP API.
    pub api_pipeline: HttpPipeline,
    /// `spec.appHttpPipeline`, for calls of the app.
    pub app_pipeline: HttpPipeline,
    /// Warnings about the resources as a whole.
    pub(crate) warnings: Vec<String>,
    /// The resources that are ignored as a whole.
    pub unused: Vec<UnusedResource>,
    /// The text of each resource, to find out which ones have changed.
    texts: BTreeMap<ResourceKey, String>,
    /// The errors, by file.
    faults: BTreeSet<(PathBuf, String)>,
    /// How many errors there are, by the type and the name of the resource.
    pub fault_counts: BTreeMap<ResourceKey, usize>,
    files: ResourceFiles,
}

/// The result of `--check` for the resources.
#[derive(Debug, PartialEq)]
pub struct ResourceCheck {
    /// The errors, each with its file if it has one.
    pub faults: Vec<ResourceFault>,
    /// How many resources or parts of them are not supported.
    pub ignored: usize,
    /// See [`Resources::redis_stores`].
    pub redis_stores: Vec<String>,
    /// The Components that fail their calls, unless the cluster has their data.
    pub unchosen: Vec<RemoteComponent>,
}

impl Resources {
    /// Reads all resource directories and Configuration files.
    ///
    /// # Errors
    ///
    /// A directory or a Configuration file cannot be read, a resource is defined twice, or a rule
    /// would have no effect.
    pub fn load(
        directories: &[PathBuf],
        configurations: &[PathBuf],
        reader: ResourceReader<'_>,
    ) -> Result<Self, Error> {
        let (resources, complaints) = Self::read(directories, configurations, reader)?;
        complaints.iter().for_each(IgnoredResource::log);
        resources.log_policy_warnings();
        resources.log_components(None);
        Ok(resources)
    }

    /// Looks for errors in the resources. Parts that are only unsupported are written to the log.
    ///
    /// # Errors
    ///
    /// As [`Resources::load`].
    pub fn check(
        directories: &[PathBuf],
        configurations: &[PathBuf],
        reader: ResourceReader<'_>,
    ) -> Result<ResourceCheck, Error> {
        let (resources, complaints) = Self::read(directories, configurations, reader)?;
        let (broken, others): (Vec<_>, Vec<_>) = complaints
            .iter()
            .partition(|complaint| complaint.fault().is_some());
        for other in &others {
            other.log();
        }
        resources.log_components(None);

        let broken = broken.into_iter().filter_map(|complaint| {
            let IgnoredResource {
                path, kind, name, ..
            } = complaint;
            let subject = if kind.is_empty() {
                path.display().to_string()
            } else {
                format!("{}: {kind} {name:?}", path.display())
            };
            let reason = complaint.fault()?.clone();
            Some(ResourceFault { subject, reason })
        });

        let missing = resources.undefined_policies().map(|name| ResourceFault {
            subject: "Resiliency".to_owned(),
            reason: format!("a target names the policy {name}, which no resource defines"),
        });
        let refused =
            broker_checks::refused_subscriptions(&resources.pubsubs, &resources.subscriptions);
        let faults = broken.chain(missing).chain(refused).collect();

        Ok(ResourceCheck {
            faults,
            ignored: others.len(),
            redis_stores: resources.redis_stores(),
            unchosen: resources.unconfirmed,
        })
    }

    /// Whether the files define stores or brokers, and all of them are of the type `in-memory`.
    pub fn are_all_in_memory(&self) -> bool {
        let stores = self.stores.iter().map(|store| (&store.name, &store.kind));
        let brokers = self
            .pubsubs
            .iter()
            .map(|broker| (&broker.name, &broker.kind));
        let mut defined = stores
            .chain(brokers)
            .filter(|(name, _)| self.texts.contains_key(&reload::component_key(name)))
            .peekable();
        defined.peek().is_some() && defined.all(|(_, kind)| kind.ends_with(".in-memory"))
    }

    /// Notes that a Component, which has been added, names a server on another host.
    fn add_remote(&mut self, name: String, kind: String) {
        if !self
            .pubsub(&name)
            .is_some_and(|broker| broker.rules.is_confirmed)
        {
            self.unconfirmed.push(RemoteComponent {
                is_actor_store: self.store(&name).is_some_and(|store| store.is_actor_store),
                name: name.clone(),
                kind,
            });
        }
        self.remote_components.push(name);
    }

    /// The names of the state stores that name a Redis of this machine.
    pub fn redis_stores(&self) -> Vec<String> {
        self.stores
            .iter()
            .filter(|store| store.is_redis() && !self.remote_components.contains(&store.name))
            .map(|store| store.name.clone())
            .collect()
    }

    fn read(
        directories: &[PathBuf],
        configurations: &[PathBuf],
        reader: ResourceReader<'_>,
    ) -> Result<(Self, Vec<IgnoredResource>), Error> {
        let files = ResourceFiles::read(directories, configurations, |_| None)?;
        let previous = None;
        Self::from_files(
            files,
            reader,
            &|path| files::read_referenced(path, reader.own_files),
            previous,
        )
    }

    /// The policies that a target names but no resource defines.
    fn undefined_policies(&self) -> impl Iterator<Item = &String> {
        self.executors
            .iter()
            .flat_map(|executors| &executors.policies.missing)
    }

    /// Logs each warning, store and pub/sub component of the files that differs from `previous`.
    fn log_components(&self, previous: Option<&Self>) {
        for warning in self
            .warnings
            .iter()
            .filter(|warning| previous.is_none_or(|previous| !previous.warnings.contains(warning)))
        {
            tracing::warn!("{warning}");
        }

        for (name, ForwardedComponent { kind, .. }) in &self.forwarded {
            if previous.is_none_or(|previous| !previous.forwarded.contains_key(name)) {
                tracing::info!(
                    "calls for {name} ({kind}) are forwarded to daprd; actors, workflows and \
                     backups do not use it"
                );
            }
        }

        let is_known = |candidate: &Arc<PubsubComponent>| {
            previous.is_some_and(|previous| previous.pubsubs.contains(candidate))
        };
        for component in self
            .defined_pubsubs()
            .filter(|candidate| !is_known(candidate))
        {
            pubsub::log_component(component);
        }

        let stores = self
            .stores
            .iter()
            .chain(&self.locks)
            .chain(&self.configuration_stores);
        for store in stores {
            let key = ("Component".to_owned(), store.name.clone());
            let text = self.texts.get(&key);
            if text.is_some() && text != previous.and_then(|previous| previous.texts.get(&key)) {
                store.log();
            }
        }
    }

    fn log_policy_warnings(&self) {
        for name in self.undefined_policies() {
            tracing::warn!(
                "a target of a Resiliency names the policy {name}, which no resource defines"
            );
        }

        for name in self
            .executors
            .iter()
            .flat_map(|executors| &executors.policies.without_effect)
        {
            tracing::warn!(
                "the policy {name} changes nothing: owners are found without it, and a reminder \
                 has its failurePolicy"
            );
        }
    }

    /// The HTTPEndpoint with exactly this name.
    pub fn endpoint(&self, name: &str) -> Option<&Arc<HttpEndpoint>> {
        self.endpoints.iter().find(|endpoint| endpoint.name == name)
    }

    /// The pub/sub component with exactly this name.
    pub fn pubsub(&self, name: &str) -> Option<&Arc<PubsubComponent>> {
        self.pubsubs.iter().find(|component| component.name == name)
    }

    /// The pub/sub components of the files, without the default one.
    pub fn defined_pubsubs(&self) -> impl Iterator<Item = &Arc<PubsubComponent>> {
        let defined = if self.has_default_pubsub {
            &[]
        } else {
            self.pubsubs.as_slice()
        };
        defined.iter()
    }

    /// The binding with exactly this name.
    pub fn binding(&self, name: &str) -> Option<&BindingComponent> {
        self.bindings.iter().find(|binding| binding.name == name)
    }

    /// A store of the state API. That API also writes the items of configuration stores.
    pub fn store(&self, name: &str) -> Option<&Arc<StateComponent>> {
        self.stores
            .iter()
            .chain(&self.configuration_stores)
            .find(|store| store.name == name)
    }

    /// Parses the files. `read` returns the file of a secret store. `previous` are the old
    /// resources, for state stores whose secrets cannot be read again.
    ///
    /// # Errors
    ///
    /// A Configuration file cannot be parsed, a resource is defined twice, or a rule would have no
    /// effect.
    pub fn from_files(
        files: ResourceFiles,
        reader: ResourceReader<'_>,
        read: secrets::ReadFile<'_>,
        previous: Option<&Self>,
    ) -> Result<(Self, Vec<IgnoredResource>), Error> {
        let mut found = FoundDocuments::default();
        for (path, text) in &files.resources {
            found.add_file(text, path, reader)?;
        }
        for (path, reason) in &files.unreadable {
            found.add_unreadable_file(path, reason);
        }

        let uuid = previous.map_or_else(
            || uuid::Uuid::new_v4().to_string(),
            |previous| previous.uuid.clone(),
        );
        let mut resources = Resources {
            uuid,
            ..Resources::default()
        };
        for (path, text) in &files.configurations {
            resources.add_configuration(text, path, reader, &mut found)?;
        }
        resources.workflow_access = found.take_workflow_access(reader.app_id, &files)?;

        let FoundDocuments {
            documents,
            texts,
            mut complaints,
            warnings,
            may_define_store: names_stores,
            may_define_pubsub: names_pubsubs,
            secret_stores,
            component_names,
            forwarded_routes,
        } = found;
        if let Some(name) = reader
            .forwarded
            .iter()
            .find(|name| !component_names.contains(*name))
        {
            return Err(Error::WithoutEffect(format!(
                "--forward-components: no valid file in --resources-path defines the Component \
                 {name:?}; the node needs it for its scopes and routes"
            )));
        }
        let documents = resources.remove_denied(documents, &mut complaints);

        if !names_stores {
            resources
                .stores
                .push(Arc::new(StateComponent::default_for_app(reader.app_id)));
        }
        resources.has_default_pubsub =
            !names_pubsubs && previous.is_none_or(|previous| previous.has_default_pubsub);
        if resources.has_default_pubsub {
            resources
                .pubsubs
                .push(Arc::new(PubsubComponent::default_for_app(reader.app_id)));
        }

        resources.unsupported_routes = forwarded_routes;
        resources.texts.extend(texts);
        resources.files = files;

        let component = |(_, document): &(PathBuf, ResourceDocument)| {
            document
                .spec_type()
                .map(|component| (document.key(), component.to_owned()))
        };
        let components: BTreeMap<ResourceKey, String> =
            documents.iter().filter_map(component).collect();
        let (secrets, failures) =
            resources.add_documents(documents, &secret_stores, reader, read, previous);
        complaints.extend(failures);
        forwarded::check_subscriptions(&resources.subscriptions, reader)
            .map_err(Error::WithoutEffect)?;

        resources.warnings = resources
            .configuration
            .secrets
            .check_names(&secret_stores, &secrets)
            .map_err(Error::WithoutEffect)?;
        resources.warnings.extend(warnings);
        resources
            .warnings
            .extend(orphaned_subscription_warnings(&resources));
        for stores in [
            &resources.stores,
            &resources.locks,
            &resources.configuration_stores,
        ] {
            resources.warnings.extend(twin_stores::warnings(stores));
        }

        resources.secrets = secrets;
        resources.build_pipelines(reader, &complaints)?;
        resources.record_complaints(&complaints, &components);
        Ok((resources, complaints))
    }

    /// Returns the documents that `spec.components.deny` allows, and adds the others to
    /// `complaints`.
    fn remove_denied(
        &self,
        documents: Vec<(PathBuf, ResourceDocument)>,
        complaints: &mut Vec<IgnoredResource>,
    ) -> Vec<(PathBuf, ResourceDocument)> {
        let (denied, documents): (Vec<_>, Vec<_>) = documents
            .into_iter()
            .partition(|(_, document)| self.configuration.denies(document));

        for (path, document) in denied {
            let reason =
                IgnoreReason::Unsupported("spec.components.deny names its type".to_owned());
            complaints.push(IgnoredResource {
                path,
                kind: document.kind,
                name: document.metadata.name,
                reason,
            });
        }
        documents
    }

    /// Adds the resources in `documents`. Returns the secret stores, and the resources that failed.
    fn add_documents(
        &mut self,
        documents: Vec<(PathBuf, ResourceDocument)>,
        secret_stores: &BTreeSet<String>,
        reader: ResourceReader<'_>,
        read: secrets::ReadFile<'_>,
        previous: Option<&Self>,
    ) -> (SecretStores, Vec<IgnoredResource>) {
        let (stores, others): (Vec<_>, Vec<_>) =
            documents.into_iter().partition(|(_, candidate)| {
                secrets::is_store(candidate) && !forwarded::is_forwarded(candidate, reader)
            });
        let mut complaints: Vec<IgnoredResource> = Vec::new();
        let mut complain = |result: Result<(), IgnoreReason>, path, (kind, name): ResourceKey| {
            if let Err(reason) = result {
                complaints.push(IgnoredResource {
                    path,
                    kind,
                    name,
                    reason,
                });
            }
        };

        // Secret stores come first, because the other resources may refer to their secrets.
        let mut secrets = SecretStores::default();
        let former_secrets = previous.map(|previous| &previous.secrets);
        for (path, document) in stores {
            let key = document.key();
            complain(
                secrets.add(document, reader, read, former_secrets),
                path,
                key,
            );
        }
        let denies_builtin = secret_stores.contains(secrets::BUILTIN)
            || self.configuration.denies_type(secrets::KUBERNETES, "v1");
        let broken_builtin = secrets.add_builtin(denies_builtin, reader, read, former_secrets);

        let mut policies = Vec::new();
        for (path, document) in others {
            let key = document.key();
            let is_remote = !forwarded::is_forwarded(&document, reader)
                && same_server::is_remote(&document, &secrets, reader.env);
            let remote_kind = document
                .spec_type()
                .filter(|_| is_remote)
                .map(str::to_owned);
            let result = self.add_document(document, reader, &secrets, &mut policies, previous);
            if let (Ok(()), Some(kind)) = (&result, remote_kind) {
                self.add_remote(key.1.clone(), kind);
            }
            complain(result, path, key);
        }
        complaints.extend(broken_builtin);

        if !policies.is_empty() {
            self.executors = Some(Arc::new(PolicyExecutors::new(
                ResiliencyPolicies::from_resources(&policies),
            )));
        }
        (secrets, complaints)
    }

    /// Records which resources have errors or are unused. `components` has the type of each
    /// Component.
    fn record_complaints(
        &mut self,
        complaints: &[IgnoredResource],
        components: &BTreeMap<ResourceKey, String>,
    ) {
        let faults = complaints
            .iter()
            .filter_map(|complaint| Some((complaint.path.clone(), complaint.fault()?.clone())));
        self.faults = faults.collect();

        for IgnoredResource { kind, name, .. } in complaints
            .iter()
            .filter(|complaint| complaint.fault().is_some())
        {
            let component = components
                .get(&(kind.clone(), name.clone()))
                .unwrap_or(kind);
            *self
                .fault_counts
                .entry((component.clone(), name.clone()))
                .or_default() += 1;
        }

        for complaint in complaints {
            let spec_type = components.get(&(complaint.kind.clone(), complaint.name.clone()));
            self.unused
                .extend(UnusedResource::from_ignored(complaint, spec_type));
        }
    }

    fn add_document(
        &mut self,
        document: ResourceDocument,
        reader: ResourceReader<'_>,
        secrets: &SecretStores,
        policies: &mut Vec<spec::ResiliencyResource>,
        previous: Option<&Self>,
    ) -> Result<(), IgnoreReason> {
        let name = document.metadata.name.clone();
        match document.kind.as_str() {
            "HTTPEndpoint" => {
                self.endpoints.push(Arc::new(HttpEndpoint::from_document(
                    document, reader.env, secrets,
                )?));
            }
            "Component" if forwarded::is_forwarded(&document, reader) => {
                let component =
                    ForwardedComponent::from_document(document, reader, secrets, &self.uuid)?;
                self.forwarded.insert(name, component);
            }
            "Component" if pubsub::is_component(&document) => {
                self.pubsubs.push(Arc::new(pubsub::parse_component(
                    document, reader, secrets, &self.uuid,
                )?));
            }
            "Subscription" => self
                .subscriptions
                .push(Arc::new(pubsub::parse_subscription(document)?)),
            "Component" => self.add_component(document, reader, secrets, previous)?,
            "Resiliency" => {
                let metadata = document.metadata.clone();
                let read = document
                    .spec()
                    .and_then(|spec| crate::resiliency::read(&name, spec));
                policies.push(read.map_err(|reason| {
                    format!("Could not read resiliency policy {name}: {reason}")
                })?);
                self.resiliencies.push(metadata);
            }
            "Configuration" => {
                tracing::info!(
                    name,
                    "a Configuration in a resource folder counts only when --config names it"
                );
            }
            kind => {
                return Err(IgnoreReason::Unsupported(format!(
                    "resources of kind {kind} are not supported"
                )));
            }
        }
        Ok(())
    }

    fn add_component(
        &mut self,
        document: ResourceDocument,
        reader: ResourceReader<'_>,
        secrets: &SecretStores,
        previous: Option<&Self>,
    ) -> Result<(), IgnoreReason> {
        if document
            .spec_type()
            .is_some_and(|kind| kind.starts_with(LOCK_TYPE_PREFIX))
        {
            self.locks.push(Arc::new(StateComponent::from_document(
                document, reader, secrets,
            )?));
            return Ok(());
        }

        if document
            .spec_type()
            .is_some_and(|kind| kind.starts_with(store::CONFIGURATION_TYPE_PREFIX))
        {
            let store = StateComponent::from_document(document, reader, secrets)?;
            self.configuration_stores.push(Arc::new(StateComponent {
                prefix: String::new(),
                ..store
            }));
            return Ok(());
        }

        if document
            .spec_type()
            .is_some_and(|kind| BINDING_TYPES.contains(&kind))
        {
            self.bindings.push(BindingComponent::from_document(
                document,
                reader.env,
                secrets,
                reader.own_files,
            )?);
            return Ok(());
        }

        if let Some(kind) = document
            .spec_type()
            .filter(|kind| kind.starts_with(binding::TYPE_PREFIX))
        {
            self.unsupported_bindings
                .insert(document.metadata.name.clone(), kind.to_owned());
            self.unsupported_routes
                .extend(binding::input_route(&document));
        }

        if pipelines::is_middleware(&document) {
            let name = document.metadata.name.clone();
            self.middleware.insert(
                name,
                pipelines::parse_middleware(document, reader.env, secrets, previous)?,
            );
            return Ok(());
        }

        if !store::is_store(&document) {
            let kind = document
                .spec_type()
                .filter(|kind| !kind.is_empty())
                .ok_or("spec.type is missing".to_owned())?;
            let mut reason = format!("components of type {kind} are not supported");
            if forwarded::is_forwardable(kind) {
                reason = format!("{reason}; {FORWARDING_HINT}");
            }
            return Err(IgnoreReason::Unsupported(reason));
        }
        self.add_state_store(document, reader, secrets, previous)
    }

    /// Adds a state store. If it cannot be read, keeps its previous version and returns the error.
    fn add_state_store(
        &mut self,
        document: ResourceDocument,
        reader: ResourceReader<'_>,
        secrets: &SecretStores,
        previous: Option<&Self>,
    ) -> Result<(), IgnoreReason> {
        let key = document.key();
        let store = match StateComponent::from_document(document, reader, secrets) {
            Ok(store) => Arc::new(store),
            // The secrets with the store's keys may not be readable at the moment. The old keys are
            // still valid, so keep the store.
            Err(reason) => {
                let (_kind, name) = &key;
                if let Some(previous) = previous
                    && previous.texts.contains_key(&key)
                    && let Some(store) = previous.store(name)
                {
                    self.stores.push(store.clone());
                }
                return Err(reason);
            }
        };

        if store.is_actor_store
            && let Some(first) = self.stores.iter().find(|other| other.is_actor_store)
        {
            let first = &first.name;
            let second = &store.name;
            let reason = format!(
                "{first} is already the actor state store, {second} cannot be a second one"
            );
            return Err(IgnoreReason::Unsupported(reason));
        }
        self.stores.push(store);
        Ok(())
    }

    /// Reads a Configuration file. It may also contain a Resiliency or a WorkflowAccessPolicy.
    fn add_configuration(
        &mut self,
        text: &str,
        path: &Path,
        reader: ResourceReader<'_>,
        found: &mut FoundDocuments,
    ) -> Result<(), Error> {
        let broken = |reason| Error::Configuration {
            path: path.to_owned(),
            why: reason,
        };
        for text in document::split(&document::expand_variables(text, reader.env)) {
            if access::is_mentioned_in(text) {
                found.add_file(text, path, reader)?;
                continue;
            }
            let Some(document) = ResourceDocument::parse_configuration(text).map_err(broken)?
            else {
                continue;
            };
            if document.kind == "Resiliency" {
                found.add_document(document, text, path, reader)?;
                continue;
            }

            let (declared_kind, name) = document.key();
            let kind = "Configuration".to_owned();
            // Several files may have the same name, and all of them count.
            self.texts
                .entry((kind.clone(), name.clone()))
                .or_default()
                .push_str(text);
            let mut reasons = self.configuration.merge(document).map_err(broken)?;
            // As in Dapr, a file of a different kind is used anyway, because it may have access
            // rules.
            if !declared_kind.is_empty() && declared_kind != kind {
                reasons.push(IgnoreReason::OtherKind(declared_kind));
            }

            for reason in reasons {
                found.complaints.push(IgnoredResource {
                    path: path.to_owned(),
                    kind: kind.clone(),
                    name: name.clone(),
                    reason,
                });
            }
        }
        Ok(())
    }
}

/// Returns a warning for each Subscription whose component does not exist.
fn orphaned_subscription_warnings(resources: &Resources) -> Vec<String> {
    let orphaned = resources
        .subscriptions
        .iter()
        .filter(|subscription| !resources.forwarded.contains_key(&subscription.pubsub))
        .filter(|subscription| resources.pubsub(&subscription.pubsub).is_none());
    orphaned
        .map(|subscription| {
            format!(
                "topic {} has no subscriber: there is no pub/sub {}",
                subscription.topic, subscription.pubsub
            )
        })
        .collect()
}

#[cfg(test)]
mod tests;

#[cfg(test)]
mod safety_test;

#[cfg(test)]
mod workflow_test;
