//! Reads the resources again when their files change.
//!
//! The node checks the files once a second. It reads them when they have changed and then stayed
//! the same between two checks, so that it never reads a file that is being written. A check takes
//! a few microseconds, and it also works for mounts and links as Kubernetes uses them. File system
//! watches are not an option, because a machine has only a limited number of them for all its
//! nodes.
//!
//! If a changed file is broken or empty, its old content stays in use, and the log names the file.
//! If the files contradict each other, if a pipeline would lose its middleware, or if a
//! WorkflowAccessPolicy is broken, nothing changes. If the secrets of a state store cannot be read
//! again, the store keeps its old ones. The node lists each file with an error as a problem for
//! operators. That text gives no reason, because an error of a parser may quote a secret.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use callboard_base::blocking::spawn_blocking;
use callboard_base::clock;
use callboard_base::problems::{NodeProblems, Problem, kinds};
use callboard_base::tasks::Tasks;
use callboard_config::secrets::SecretsConfig;
use callboard_os::own_files::OwnFiles;
use tokio::sync::Notify;

use super::{ResourceCheck, ResourceKey, Resources};
use crate::document::ResourceDocument;
use crate::files::{DirectoryState, is_deleted, read_referenced};
use crate::remote::RemoteComponent;
use crate::{
    EnvVars, Error, IgnoredResource, LiveResources, ResourceFault, ResourceFiles, ResourceReader,
    StateComponent, document, encryption, store, workflow,
};

/// How often the files are checked for a change.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long changed files must stay as they are before they are read. They may be half written.
const SETTLE_TIME: Duration = Duration::from_millis(500);
const SEE_LOG: &str = "read the reason in the log of that node, and correct the files";

/// The directories and files with the resources, and the node that reads them.
#[derive(Debug, Clone)]
pub struct ResourceSource {
    /// `--resources-path`: directories, or single files.
    pub directories: Vec<PathBuf>,
    /// The files of `--config`.
    pub configurations: Vec<PathBuf>,
    /// Whether the user has given `--config`.
    pub has_config_flag: bool,
    /// `--ignore-middleware`.
    pub ignored_middleware: Vec<String>,
    /// `--forward-components`.
    pub forwarded: Vec<String>,
    /// Whether the app speaks gRPC. See [`ResourceReader::app_speaks_grpc`].
    pub app_speaks_grpc: bool,
    /// Whether a state store with the default name must exist, even if the files define only
    /// others.
    pub needs_default_store: bool,
    /// `--built-in`: the user confirms that it replaces the servers that the files name.
    pub confirms_built_in: bool,
    /// `--built-in-broker`: the same, for brokers.
    pub confirms_built_in_broker: bool,
    /// A resource with `scopes` must name this app.
    pub app_id: String,
    /// `NAMESPACE`, if the environment sets it.
    pub namespace: Option<String>,
    /// The environment variables, for `envRef` and for Configuration files.
    pub env: EnvVars,
    /// Where the secrets of stores that are not local come from.
    pub secrets: SecretsConfig,
    /// The node's own files, which no resource may access.
    pub own_files: OwnFiles,
}

/// The usable files in directories that the user has not specified.
#[derive(Debug, Default)]
pub struct UsableFiles {
    /// The files without errors that have a supported resource.
    pub files: Vec<PathBuf>,
    /// The errors of other files.
    pub faults: Vec<ResourceFault>,
    /// The resources of the remaining files. None of them is supported.
    pub unsupported: Vec<String>,
}

impl ResourceSource {
    /// Describes the node for [`Resources::from_files`].
    pub fn reader(&self) -> ResourceReader<'_> {
        ResourceReader {
            app_id: &self.app_id,
            namespace: self.namespace.as_deref(),
            env: self.env,
            secrets: &self.secrets,
            own_files: &self.own_files,
            ignored_middleware: &self.ignored_middleware,
            forwarded: &self.forwarded,
            app_speaks_grpc: self.app_speaks_grpc,
        }
    }

    /// Reads the resources for the start of the node, and logs those that have no effect.
    ///
    /// # Errors
    ///
    /// As [`Resources::load`].
    pub fn load(&self) -> Result<Resources, Error> {
        for unused in self.find_unused_rules()? {
            tracing::warn!("{unused}");
        }
        let resources = self.complete(Resources::load(
            &self.directories,
            &self.configurations,
            self.reader(),
        )?);

        let undefined = resources
            .stores
            .iter()
            .find(|store| !resources.texts.contains_key(&component_key(&store.name)));
        if let Some(store) = undefined {
            tracing::info!(
                "no file defines the state store {} for this app: it is the built-in one",
                store.name
            );
        }
        if resources.stores.is_empty() && !resources.faults.is_empty() {
            tracing::warn!(
                "this app has no state store: beside a broken file that may define one, there is \
                 no default one"
            );
        }
        Ok(resources)
    }

    /// Finds Configurations with rules in the resource directories, where they do not count.
    fn find_unused_rules(&self) -> Result<Vec<ResourceFault>, Error> {
        let config_paths: Vec<_> = self
            .configurations
            .iter()
            .filter_map(|path| path.canonicalize().ok())
            .collect();

        let mut unused = Vec::new();
        for (path, text) in ResourceFiles::read(&self.directories, &[], |_| None)?.resources {
            let has_rules = document::split(&text)
                .into_iter()
                .filter_map(|part| ResourceDocument::parse_configuration(part).ok().flatten())
                .any(|found| found.has_rules() && found.is_for(self.reader()));
            if !has_rules
                || path
                    .canonicalize()
                    .is_ok_and(|path| config_paths.contains(&path))
            {
                continue;
            }

            unused.push(ResourceFault {
                subject: path.display().to_string(),
                reason: "the rules of this Configuration count only if --config names it"
                    .to_owned(),
            });
        }
        Ok(unused)
    }

    /// Whether a file may encrypt the state store with the default name. If so, the unencrypted
    /// default store must not take its place.
    pub fn may_encrypt_default_store(&self) -> bool {
        let Ok(files) = ResourceFiles::read(&self.directories, &[], |_| None) else {
            return false;
        };
        let mentions_default = |text: &str| {
            text.split(|c: char| !c.is_alphanumeric())
                .any(|word| word == store::DEFAULT_NAME)
        };

        files
            .resources
            .iter()
            .any(|(_, text)| encryption::is_mentioned_in(text) && mentions_default(text))
            || files
                .unreadable
                .iter()
                .any(|(path, _)| mentions_default(&path.to_string_lossy()))
    }

    /// Whether a file may have a WorkflowAccessPolicy. If so, the node must not skip the files
    /// because of an error.
    pub fn may_guard_workflows(&self) -> bool {
        let Ok(files) = ResourceFiles::read(&self.directories, &[], |_| None) else {
            return false;
        };
        files
            .resources
            .iter()
            .any(|(_, text)| workflow::access::is_mentioned_in(text))
    }

    /// Whether a flag confirms that the built-in store or broker replaces this server.
    pub fn confirms(&self, component: &RemoteComponent) -> bool {
        self.confirms_built_in || (self.confirms_built_in_broker && component.is_broker())
    }

    /// Applies the confirmations, and adds the store with the default name if it must exist and the
    /// files do not define it.
    fn complete(&self, mut resources: Resources) -> Resources {
        resources
            .unconfirmed
            .retain(|remote| !self.confirms(remote));
        let is_defined = resources
            .texts
            .contains_key(&component_key(store::DEFAULT_NAME));
        if self.needs_default_store && !is_defined && resources.store(store::DEFAULT_NAME).is_none()
        {
            resources
                .stores
                .push(Arc::new(StateComponent::default_for_app(&self.app_id)));
        }
        resources
    }

    /// Checks the resources for errors.
    ///
    /// # Errors
    ///
    /// As [`Resources::load`].
    pub fn check(&self) -> Result<ResourceCheck, Error> {
        let mut found = Resources::check(&self.directories, &self.configurations, self.reader())?;

        for mut unused in self.find_unused_rules()? {
            // If the user has named a Configuration, the others are probably for other apps.
            if self.has_config_flag {
                tracing::warn!("{unused}");
            } else {
                unused.reason += "; if they are for another app, give --config=/dev/null";
                found.faults.push(unused);
            }
        }

        found.unchosen.retain(|remote| !self.confirms(remote));
        Ok(found)
    }

    /// Chooses the files that have no errors, and at least one resource that is supported.
    ///
    /// # Errors
    ///
    /// A directory cannot be read, or two files define the same resource.
    pub fn usable_files(&self) -> Result<UsableFiles, Error> {
        let (all, complaints) = Resources::read(&self.directories, &[], self.reader())?;
        let fault = |complaint: &IgnoredResource| {
            Some(ResourceFault {
                subject: complaint.path.display().to_string(),
                reason: complaint.fault()?.clone(),
            })
        };
        let faults = complaints.iter().filter_map(fault).collect();
        let mut usable = UsableFiles {
            faults,
            ..UsableFiles::default()
        };

        for (path, text) in all.files.resources {
            let file_complaints: Vec<_> = complaints
                .iter()
                .filter(|complaint| complaint.path == path)
                .collect();
            let documents = document::split(&text)
                .into_iter()
                .map(ResourceDocument::parse);
            let documents = documents
                .filter(|document| !matches!(document, Ok(None)))
                .count();

            if file_complaints
                .iter()
                .any(|complaint| complaint.fault().is_some())
            {
                continue;
            }
            if file_complaints.len() < documents {
                usable.files.push(path);
            } else {
                usable
                    .unsupported
                    .extend(file_complaints.into_iter().map(IgnoredResource::summary));
            }
        }
        Ok(usable)
    }

    /// Checks the files until the node stops. `reload` (for SIGHUP) makes it read them at once,
    /// also with hot reload switched off.
    pub async fn watch(self, live: Arc<LiveResources>, reload: Arc<Notify>, tasks: Tasks) {
        let source = Arc::new(self);
        let mut loaded_state = None;
        let mut last_state = None;
        let mut refreshed = clock::monotonic();
        report(tasks.problems(), &live.current(), Vec::new());

        let reload_files = || {
            let source = source.clone();
            let live = live.clone();
            let problems = tasks.problems().clone();
            blocking(move || source.reload(&live, &problems))
        };

        loop {
            let is_hot = live.current().configuration.hot_reload && source.has_files();
            let next_check = if last_state == loaded_state {
                clock::next_beat(CHECK_INTERVAL)
            } else {
                tokio::time::sleep(SETTLE_TIME)
            };
            tokio::select! {
                biased;
                () = tasks.stopping() => return,
                () = reload.notified() => {
                    tracing::info!("SIGHUP: the files with resources are read again");
                    let _ = reload_files().await;
                    continue;
                }
                () = next_check, if is_hot => {}
            }

            let scanner = source.clone();
            let current = live.current();
            let state = blocking(move || scanner.file_state(&current)).await;
            let is_stable = state == last_state;
            last_state.clone_from(&state);

            let age = clock::monotonic().saturating_since(refreshed);
            let has_stale_secrets = live
                .current()
                .secrets
                .refresh_interval()
                .is_some_and(|interval| age >= interval);
            if state.is_some() && (state != loaded_state || has_stale_secrets) && is_stable {
                loaded_state = state;
                let _ = reload_files().await;
                refreshed = clock::monotonic();
            }
        }
    }

    fn has_files(&self) -> bool {
        !self.directories.is_empty() || !self.configurations.is_empty()
    }

    /// Captures the state of all files, including those with the secrets of local stores.
    fn file_state(&self, current: &Resources) -> DirectoryState {
        DirectoryState::capture(
            &self.directories,
            self.configurations.iter().chain(current.secrets.files()),
        )
    }

    /// Reads the files, and replaces the resources if they have changed.
    fn reload(&self, live: &LiveResources, problems: &NodeProblems) {
        let current = live.current();
        let mut rejected_changes = Vec::new();
        let fallback = |path: &Path| current.files.text(path).map(str::to_owned);
        // Files from the user's home directory are listed here one by one. Skip a deleted one, or
        // its absence would block changes to all others.
        let directories: Vec<_> = self
            .directories
            .iter()
            .filter(|path| !is_deleted(path))
            .cloned()
            .collect();

        let read = ResourceFiles::read(&directories, &self.configurations, fallback).and_then(
            |mut files| {
                rejected_changes = self.restore_broken(&mut files, &current);
                self.parse(files, &current)
            },
        );
        let (mut resources, complaints) = match read {
            Ok(read) => read,
            Err(error) => {
                tracing::error!(
                    "cannot read the changed resources; the old ones stay in use: {error}"
                );
                let message = "the changed resource files cannot be used, so the former resources \
                            stay in use";
                rejected_changes.push(Problem::new(kinds::RESOURCE_INVALID, message, SEE_LOG));
                return report(problems, &current, rejected_changes);
            }
        };

        report(problems, &resources, rejected_changes);
        let is_new = |complaint: &&IgnoredResource| {
            let fault = complaint
                .fault()
                .map(|fault| (complaint.path.clone(), fault.clone()));
            current.files.text(&complaint.path) != resources.files.text(&complaint.path)
                || fault.is_some_and(|fault| !current.faults.contains(&fault))
        };
        complaints
            .iter()
            .filter(is_new)
            .for_each(IgnoredResource::log);

        // Secrets that are temporarily unreadable must not replace those that were read before.
        let breaks_nothing = resources
            .fault_counts
            .keys()
            .all(|resource| current.fault_counts.contains_key(resource));
        let secrets_changed = resources.secrets != current.secrets && breaks_nothing;
        if secrets_changed {
            tracing::info!("the secrets of a store have changed");
        }

        // A renamed file counts, too: when it breaks later, its old content is looked up by the new
        // name.
        let files_changed = resources.files != current.files;
        let resources_changed = resources.log_changes(&current);
        if resources_changed || secrets_changed || files_changed {
            resources.reuse_executors(&current);
            resources.log_policy_warnings();
            resources.log_components(Some(&current));
            for part in resources
                .configuration
                .telemetry
                .apply_changes(&current.configuration.telemetry, self.env)
            {
                tracing::warn!(
                    "{part} has changed: the node uses the old one until it starts again"
                );
            }
            live.replace(Arc::new(resources));
        }
    }

    fn parse(
        &self,
        files: ResourceFiles,
        current: &Resources,
    ) -> Result<(Resources, Vec<IgnoredResource>), Error> {
        let read = |path: &Path| read_referenced(path, &self.own_files);
        let (resources, complaints) =
            Resources::from_files(files, self.reader(), &read, Some(current))?;
        Ok((self.complete(resources), complaints))
    }

    /// Replaces the text of files that are now broken by their old text. A new file that is broken
    /// is ignored. Returns a problem for each of these files.
    fn restore_broken(&self, files: &mut ResourceFiles, current: &Resources) -> Vec<Problem> {
        let mut restored = Vec::new();
        let previous_text = |path: &Path| current.files.text(path).unwrap_or_default();
        // An error in one file may be caused by another one. So all files are parsed together, and
        // again after each replacement.
        for _ in 0..files.all().count() {
            let changed = |path: &Path| files.text(path) != Some(previous_text(path));
            let Some((path, reason)) = self.find_newly_broken(files, current, changed) else {
                break;
            };
            tracing::error!(
                path = %path.display(),
                "the file is broken; its old content stays in use: {reason}"
            );
            files.replace(&path, previous_text(&path));
            restored.push(file_problem(
                &path,
                "is broken, so its latest change has no effect",
            ));
        }
        restored
    }

    /// Finds a changed file with an error that it did not have before.
    fn find_newly_broken(
        &self,
        files: &ResourceFiles,
        current: &Resources,
        changed: impl Fn(&Path) -> bool,
    ) -> Option<(PathBuf, String)> {
        // A program that writes a file again may empty it first. To remove its resources, the user
        // deletes the file.
        let emptied = files
            .all()
            .find(|(path, text)| text.trim().is_empty() && changed(path));
        if let Some((path, _)) = emptied {
            return Some((path.clone(), "it is empty".to_owned()));
        }

        let fault = match self.parse(files.clone(), current) {
            Ok((resources, _)) => resources.faults.into_iter().find(|fault| {
                let (path, _reason) = fault;
                changed(path) && !current.faults.contains(fault)
            }),
            Err(Error::Configuration { path, why: reason }) => Some((path, reason)),
            // These errors cannot be blamed on one file, so the whole reload fails.
            Err(Error::Read { .. } | Error::Duplicate { .. } | Error::WithoutEffect(_)) => None,
        };
        fault.filter(|(path, _)| changed(path))
    }
}

/// Reports a problem for each file of `resources` that has errors, together with
/// `rejected_changes`.
fn report(problems: &NodeProblems, resources: &Resources, rejected_changes: Vec<Problem>) {
    let paths: BTreeSet<_> = resources.faults.iter().map(|(path, _)| path).collect();
    let faulty = paths
        .into_iter()
        .map(|path| file_problem(path, "has an error, so not all of it has its effect"));
    problems.set(kinds::RESOURCE_INVALID, faulty.chain(rejected_changes));
}

fn file_problem(path: &Path, state: &str) -> Problem {
    let path = path.display().to_string();
    Problem::new(
        kinds::RESOURCE_INVALID,
        format!("the resource file {path} {state}"),
        SEE_LOG,
    )
    .with_subject(path)
}

/// The key of a component with this name.
pub(super) fn component_key(name: &str) -> ResourceKey {
    ("Component".to_owned(), name.to_owned())
}

impl Resources {
    /// Logs which resources were added, changed and removed. Returns false if there are none.
    fn log_changes(&self, previous: &Self) -> bool {
        let all: BTreeSet<_> = previous.texts.keys().chain(self.texts.keys()).collect();
        let mut has_changes = false;
        for key @ (kind, name) in all {
            let change = match (previous.texts.get(key), self.texts.get(key)) {
                (None, _) => "was added",
                (_, None) => "was removed",
                (Some(old), Some(new)) if old != new => "has changed",
                (Some(_), Some(_)) => continue,
            };
            has_changes = true;
            tracing::info!(kind, name, "a resource {change}");
        }
        has_changes
    }

    /// Keeps the circuit breakers with their state if no policy has changed.
    fn reuse_executors(&mut self, previous: &Self) {
        if let (Some(executors), Some(old_executors)) = (&self.executors, &previous.executors)
            && executors.policies == old_executors.policies
        {
            self.executors = Some(old_executors.clone());
        }
    }
}

/// Runs work on a blocking thread. Returns `None` if the runtime is ending.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    spawn_blocking(work).await.ok()
}

#[cfg(test)]
mod tests;
