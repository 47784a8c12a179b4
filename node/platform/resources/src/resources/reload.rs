//! Reads the resources again when their files change.
//!
//! The node checks the files twice a second. It reads them when they have changed and then stayed
//! the same between two checks, so that it never reads a file that is being written. A check takes
//! a few microseconds, and it also works for mounts and links as Kubernetes uses them. File system
//! watches are no alternative, because a machine has only a limited number of them for all its
//! nodes.
//!
//! If a changed file is broken or empty, its old content stays in use, and the log names the file.
//! If the files contradict each other, if a pipeline would lose its middleware, or if a
//! WorkflowAccessPolicy is broken, nothing changes. If the secrets of a state store cannot be read
//! again, the store keeps its old ones. The node lists each file with an error as a problem. That
//! text gives no reason, because an error of a parser may quote a secret.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use callboard_base::clock;
use callboard_base::problems::{NodeProblems, Problem, ProblemKind};
use callboard_base::tasks::Tasks;
use callboard_config::secrets::SecretsConfig;
use callboard_os::own_files::OwnFiles;
use tokio::sync::Notify;

use super::{ResourceCheck, ResourceKey, Resources};
use crate::document::ResourceDocument;
use crate::files::{FolderState, is_deleted, read_named};
use crate::{
    EnvVars, Error, IgnoredResource, LiveResources, ResourceFiles, ResourceReader, StateComponent,
    broker_checks, document, encryption, store, workflow,
};

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
const SEE_LOG: &str = "read the reason in the log of that node, and correct the files";

/// The folders and files with the resources, and the node that reads them.
#[derive(Debug, Clone)]
pub struct ResourceSource {
    /// `--resources-path`: folders, or single files.
    pub folders: Vec<PathBuf>,
    /// The files of `--config`.
    pub configurations: Vec<PathBuf>,
    /// The user has given `--config`.
    pub names_configuration: bool,
    /// `--ignore-middleware`.
    pub ignored_middleware: Vec<String>,
    /// See [`ResourceReader::app_speaks_grpc`].
    pub app_speaks_grpc: bool,
    /// There is a state store with the default name, also if the files only define others.
    pub default_store: bool,
    /// `--built-in-broker`.
    pub means_built_in_broker: bool,
    /// A resource with `scopes` must name this app.
    pub app_id: String,
    /// `NAMESPACE`, if the environment sets it.
    pub namespace: Option<String>,
    /// The environment variables, for `envRef` and for Configuration files.
    pub env: EnvVars,
    /// Where the secrets of stores that are not local come from.
    pub secrets: SecretsConfig,
    /// No resource reaches these files.
    pub own_files: OwnFiles,
}

/// What can be used of folders that the user has not named.
#[derive(Debug, Default)]
pub struct UsableFiles {
    /// The files without errors that have a supported resource.
    pub files: Vec<PathBuf>,
    /// The errors of other files.
    pub faults: Vec<String>,
    /// The resources of the remaining files. None of them is supported.
    pub unsupported: Vec<String>,
}

impl ResourceSource {
    fn reader(&self) -> ResourceReader<'_> {
        let (namespace, ignored_middleware) = (
            self.namespace.as_deref(),
            self.ignored_middleware.as_slice(),
        );
        ResourceReader {
            app_id: &self.app_id,
            namespace,
            env: self.env,
            secrets: &self.secrets,
            own_files: &self.own_files,
            ignored_middleware,
            app_speaks_grpc: self.app_speaks_grpc,
        }
    }

    /// Reads the resources for the start of the node, and logs those that have no effect.
    ///
    /// # Errors
    ///
    /// As [`Resources::load`].
    pub fn load(&self) -> Result<Resources, Error> {
        self.find_unused_rules()?;
        let resources = self.complete(Resources::load(
            &self.folders,
            &self.configurations,
            self.reader(),
        )?);
        if let Some(store) = resources
            .stores
            .iter()
            .find(|one| !resources.texts.contains_key(&key_of(&one.name)))
        {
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

    /// Looks for Configurations with rules in the resource folders, where they do not count. If the
    /// user has named a Configuration, the others may be for other apps, and the log only names
    /// them.
    fn find_unused_rules(&self) -> Result<(), Error> {
        let named: Vec<_> = self
            .configurations
            .iter()
            .filter_map(|path| path.canonicalize().ok())
            .collect();
        for (path, text) in ResourceFiles::read(&self.folders, &[], |_| None)?.resources {
            let has_rules = document::split(&text)
                .into_iter()
                .filter_map(|part| ResourceDocument::parse_configuration(part).ok().flatten())
                .any(|found| found.has_rules() && found.is_for(self.reader()));
            if !has_rules || path.canonicalize().is_ok_and(|path| named.contains(&path)) {
                continue;
            }
            let why = format!(
                "{}: the rules of this Configuration count only if --config names it",
                path.display()
            );
            if !self.names_configuration {
                let remedy = "if they are for another app, give --config=/dev/null";
                return Err(Error::WithoutEffect(format!("{why}; {remedy}")));
            }
            tracing::warn!("{why}");
        }
        Ok(())
    }

    /// Whether a file may encrypt the state store with the default name. No store without
    /// encryption may replace it.
    pub fn may_encrypt_default_store(&self) -> bool {
        let Ok(files) = ResourceFiles::read(&self.folders, &[], |_| None) else {
            return false;
        };
        let names_it = |text: &str| {
            text.split(|c: char| !c.is_alphanumeric())
                .any(|word| word == store::DEFAULT_NAME)
        };
        files
            .resources
            .iter()
            .any(|(_, text)| encryption::may_be_in(text) && names_it(text))
            || files
                .unreadable
                .iter()
                .any(|(path, _)| names_it(&path.to_string_lossy()))
    }

    /// Whether a file may have a WorkflowAccessPolicy. No error may make the node start without it.
    pub fn may_guard_workflows(&self) -> bool {
        let Ok(files) = ResourceFiles::read(&self.folders, &[], |_| None) else {
            return false;
        };
        files
            .resources
            .iter()
            .any(|(_, text)| workflow::access::may_be_in(text))
    }

    /// Adds the store with the default name if it must exist and the files do not define it.
    fn complete(&self, mut resources: Resources) -> Resources {
        let is_defined = resources.texts.contains_key(&key_of(store::DEFAULT_NAME));
        if self.default_store && !is_defined && resources.store(store::DEFAULT_NAME).is_none() {
            resources
                .stores
                .push(Arc::new(StateComponent::of_app(&self.app_id)));
        }
        resources
    }

    /// The errors in the resources.
    ///
    /// # Errors
    ///
    /// As [`Resources::load`].
    pub fn check(&self) -> Result<ResourceCheck, Error> {
        self.find_unused_rules()?;
        let mut found = Resources::check(&self.folders, &self.configurations, self.reader())?;
        if !self.means_built_in_broker {
            found.faults.extend(
                found
                    .remote_brokers
                    .iter()
                    .map(|name| broker_checks::remote_fault(name)),
            );
        }
        Ok(found)
    }

    /// Lists the Components that name a broker on another host.
    fn report_brokers(&self, problems: &NodeProblems, resources: &Resources) {
        if !self.means_built_in_broker {
            let names = broker_checks::remote(&resources.pubsubs);
            problems.set(
                ProblemKind::BrokerNotReached,
                names.into_iter().map(broker_checks::remote_problem),
            );
        }
    }

    /// Chooses the files that have no errors, and at least one resource that is supported.
    ///
    /// # Errors
    ///
    /// A folder cannot be read, or two files define the same resource.
    pub fn usable(&self) -> Result<UsableFiles, Error> {
        let (all, complaints) = Resources::read(&self.folders, &[], self.reader())?;
        let fault = |complaint: &IgnoredResource| {
            Some(format!(
                "{} is not used: {}",
                complaint.path.display(),
                complaint.fault()?
            ))
        };
        let faults = complaints.iter().filter_map(fault).collect();
        let mut usable = UsableFiles {
            faults,
            ..UsableFiles::default()
        };
        for (path, text) in all.files.resources {
            let of_file: Vec<_> = complaints
                .iter()
                .filter(|complaint| complaint.path == path)
                .collect();
            let documents = document::split(&text)
                .into_iter()
                .map(ResourceDocument::parse);
            let documents = documents
                .filter(|document| !matches!(document, Ok(None)))
                .count();
            if of_file.iter().any(|complaint| complaint.fault().is_some()) {
                continue;
            }
            if of_file.len() < documents {
                usable.files.push(path);
            } else {
                usable
                    .unsupported
                    .extend(of_file.into_iter().map(IgnoredResource::summary));
            }
        }
        Ok(usable)
    }

    /// Checks the files until the node stops. `reload` (for SIGHUP) makes it read them at once,
    /// also with hot reload switched off.
    pub async fn follow(self, live: Arc<LiveResources>, reload: Arc<Notify>, tasks: Tasks) {
        let source = Arc::new(self);
        let (mut known, mut last) = (None, None);
        let mut refreshed = clock::monotonic();
        report(tasks.problems(), &live.now(), Vec::new());
        source.report_brokers(tasks.problems(), &live.now());
        let read_again = || {
            let source = source.clone();
            let live = live.clone();
            let problems = tasks.problems().clone();
            blocking(move || source.read_again(&live, &problems))
        };
        loop {
            let is_hot = live.now().configuration.hot_reload;
            tokio::select! {
                biased;
                () = tasks.stopping() => return,
                () = reload.notified() => {
                    tracing::info!("SIGHUP: the files with resources are read again");
                    let _ = read_again().await;
                    continue;
                }
                () = clock::next_beat(CHECK_INTERVAL), if is_hot => {}
            }
            let (looking, now) = (source.clone(), live.now());
            let look = blocking(move || looking.state(&now)).await;
            let is_at_rest = look == last;
            last.clone_from(&look);
            let age = clock::monotonic().saturating_since(refreshed);
            let has_stale_secrets = live
                .now()
                .secrets
                .refresh_interval()
                .is_some_and(|interval| age >= interval);
            if look.is_some() && (look != known || has_stale_secrets) && is_at_rest {
                known = look;
                let _ = read_again().await;
                refreshed = clock::monotonic();
            }
        }
    }

    /// Shows whether the files have changed, also those with the secrets of local stores.
    fn state(&self, now: &Resources) -> FolderState {
        FolderState::at(
            &self.folders,
            self.configurations.iter().chain(now.secrets.files()),
        )
    }

    /// Reads the files, and replaces the resources if they have changed.
    fn read_again(&self, live: &LiveResources, problems: &NodeProblems) {
        let now = live.now();
        let mut unused = Vec::new();
        let instead = |path: &Path| now.files.text(path).map(str::to_owned);
        // The files in the home directory are listed one by one. If one is deleted, the others can
        // still change.
        let folders: Vec<_> = self
            .folders
            .iter()
            .filter(|path| !is_deleted(path))
            .cloned()
            .collect();
        let read =
            ResourceFiles::read(&folders, &self.configurations, instead).and_then(|mut files| {
                unused = self.restore_broken(&mut files, &now);
                self.parse(files, &now)
            });
        let (mut resources, complaints) = match read {
            Ok(read) => read,
            Err(error) => {
                tracing::error!(
                    "cannot read the changed resources; the old ones stay in use: {error}"
                );
                let what = "the changed resource files cannot be used, so the former resources \
                            stay in use";
                unused.push(Problem::new(ProblemKind::ResourceInvalid, what, SEE_LOG));
                return report(problems, &now, unused);
            }
        };
        report(problems, &resources, unused);
        self.report_brokers(problems, &resources);
        let is_news = |complaint: &&IgnoredResource| {
            let fault = complaint
                .fault()
                .map(|fault| (complaint.path.clone(), fault.clone()));
            now.files.text(&complaint.path) != resources.files.text(&complaint.path)
                || fault.is_some_and(|fault| !now.faults.contains(&fault))
        };
        complaints
            .iter()
            .filter(is_news)
            .for_each(IgnoredResource::tell);
        // What cannot be read at the moment does not replace what could.
        let breaks_nothing = resources
            .faulty
            .keys()
            .all(|resource| now.faulty.contains_key(resource));
        let has_other_secrets = resources.secrets != now.secrets && breaks_nothing;
        if has_other_secrets {
            tracing::info!("the secrets of a store have changed");
        }
        // Also if a file only has another name: when it breaks, its old content is looked up by
        // that name.
        let has_other_files = resources.files != now.files;
        if resources.tell_changes(&now) || has_other_secrets || has_other_files {
            resources.keep_guards(&now);
            resources.tell_missing();
            resources.tell_stores(Some(&now));
            for part in resources
                .configuration
                .telemetry
                .follow(&now.configuration.telemetry, self.env)
            {
                tracing::warn!(
                    "{part} has changed: the node uses the old one until it starts again"
                );
            }
            if resources.configuration.wants_mtls && !now.configuration.wants_mtls {
                tracing::warn!(
                    "spec.mtls has changed: the node uses the old one until it starts again"
                );
            }
            live.put(Arc::new(resources));
        }
    }

    fn parse(
        &self,
        files: ResourceFiles,
        now: &Resources,
    ) -> Result<(Resources, Vec<IgnoredResource>), Error> {
        let read = |path: &Path| read_named(path, &self.own_files);
        let (resources, complaints) = Resources::of(files, self.reader(), &read, Some(now))?;
        Ok((self.complete(resources), complaints))
    }

    /// Replaces the text of files that are now broken by their old text. A new file that is broken
    /// is ignored. Returns a problem for each of these files.
    fn restore_broken(&self, files: &mut ResourceFiles, now: &Resources) -> Vec<Problem> {
        let mut restored = Vec::new();
        let before = |path: &Path| now.files.text(path).unwrap_or_default();
        // An error in one file may be caused by another one. So all files are parsed together, and
        // again after each replacement.
        for _ in 0..files.all().count() {
            let changed = |path: &Path| files.text(path) != Some(before(path));
            let Some((path, why)) = self.broken(files, now, changed) else {
                break;
            };
            tracing::error!(path = %path.display(), "the file is broken; its old content stays in use: {why}");
            files.replace(&path, before(&path));
            restored.push(file_problem(
                &path,
                "is broken, so its latest change has no effect",
            ));
        }
        restored
    }

    /// Finds a changed file with an error that it did not have before.
    fn broken(
        &self,
        files: &ResourceFiles,
        now: &Resources,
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
        let fault = match self.parse(files.clone(), now) {
            Ok((resources, _)) => resources
                .faults
                .into_iter()
                .find(|fault| changed(&fault.0) && !now.faults.contains(fault)),
            Err(Error::Configuration { path, why }) => Some((path, why)),
            // It is not clear which of the two files is wrong, so nothing changes.
            Err(Error::Read { .. } | Error::Duplicate { .. } | Error::WithoutEffect(_)) => None,
        };
        fault.filter(|(path, _)| changed(path))
    }
}

/// Lists the files of `resources` that have errors, and the changes that are `unused`.
fn report(problems: &NodeProblems, resources: &Resources, unused: Vec<Problem>) {
    let paths: BTreeSet<_> = resources.faults.iter().map(|(path, _)| path).collect();
    let faulty = paths
        .into_iter()
        .map(|path| file_problem(path, "has an error, so not all of it has its effect"));
    problems.set(ProblemKind::ResourceInvalid, faulty.chain(unused));
}

fn file_problem(path: &Path, state: &str) -> Problem {
    let path = path.display().to_string();
    Problem::new(
        ProblemKind::ResourceInvalid,
        format!("the resource file {path} {state}"),
        SEE_LOG,
    )
    .about(path)
}

/// The key of a component with this name.
fn key_of(name: &str) -> ResourceKey {
    ("Component".to_owned(), name.to_owned())
}

impl Resources {
    /// Logs which resources were added, changed and removed. Returns false if there are none.
    fn tell_changes(&self, before: &Self) -> bool {
        let all: BTreeSet<_> = before.texts.keys().chain(self.texts.keys()).collect();
        let mut any = false;
        for key @ (kind, name) in all {
            let what = match (before.texts.get(key), self.texts.get(key)) {
                (None, _) => "was added",
                (_, None) => "was removed",
                (Some(one), Some(other)) if one != other => "has changed",
                (Some(_), Some(_)) => continue,
            };
            any = true;
            tracing::info!(kind, name, "a resource {what}");
        }
        any
    }

    /// Keeps the circuit breakers with their state if no policy has changed.
    fn keep_guards(&mut self, before: &Self) {
        if let (Some(executors), Some(known)) = (&self.executors, &before.executors)
            && executors.policies == known.policies
        {
            self.executors = Some(known.clone());
        }
    }
}

/// Runs work on a blocking thread. Returns `None` if the runtime is ending.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    tokio::task::spawn_blocking(work).await.ok()
}

#[cfg(test)]
mod tests;
