//! Keeps the API proxies that this node serves in line with their sources, so that a change needs
//! no restart.
//!
//! The sources are a local directory, the environment file, and the rows of the registry, which
//! hold the cluster's bundles, its environment file and its *organization* (the apps, target
//! servers and maps of the management API). Without its environment, the ingress serves nothing.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use callboard_base::blocking::spawn_blocking;
use callboard_base::tasks::{TaskKind, Tasks};
use callboard_config::IngressConfig;
use callboard_ingress_core::bundle::BundleKind;
use callboard_registry_core::environment::DocumentSummary;
use parking_lot::RwLock;
use tokio::sync::watch;

use super::certificates::HostCertificates;
use super::deployments::{
    DeployedBundle, ServedProxies, compile_all, compile_and_log_warnings, shared_flows, stub_caller,
};
use super::environment::LoadedEnvironment;
use super::error::SourceProblem;
use super::secrets::NodeSecrets;
use super::sources::DesiredDeployments;
use super::store::{BundleStore, ClusterDeployments, ClusterOrganization};
use super::{IngressContext, health, probes, sources};

/// How long a request waits for the deployments of a node that has just started.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(10);
/// How often directories and files are read.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The minimum delay between two reads of the cluster's rows, which may change often.
const MIN_RELOAD_DELAY: Duration = Duration::from_millis(50);

/// What this node serves. A task keeps it in line with the directory, the environment file and the
/// cluster.
pub(crate) struct LiveDeployments {
    pub config: IngressConfig,
    pub store: BundleStore,
    /// Serializes this node's changes to the organization. Otherwise most concurrent changes would
    /// have to be retried.
    pub organization_lock: tokio::sync::Mutex<()>,
    secrets: NodeSecrets,
    tasks: Tasks,
    served: RwLock<Arc<ServedProxies>>,
    /// Increases whenever the node begins to serve something else.
    changes: watch::Sender<u64>,
    /// Whether everything that the cluster has deployed is served. Until then, a path may belong to
    /// a proxy that is still missing.
    is_complete: watch::Sender<bool>,
}

impl LiveDeployments {
    /// Serves nothing until [`start`](Self::start).
    pub fn new(context: &IngressContext) -> Self {
        let config = context.config.clone();
        let registry = context.registry.clone();

        Self {
            store: BundleStore {
                registry,
                directory: context.dir.join("bundles"),
                keeps_copies: config.port.is_some(),
            },
            config,
            organization_lock: tokio::sync::Mutex::default(),
            secrets: NodeSecrets::from_process(context.own_files.clone()),
            tasks: context.tasks.clone(),
            served: RwLock::default(),
            changes: watch::Sender::default(),
            is_complete: watch::Sender::default(),
        }
    }

    pub fn served(&self) -> Arc<ServedProxies> {
        self.served.read().clone()
    }

    /// Whether this node has an `--ingress-port`.
    pub fn is_serving(&self) -> bool {
        self.config.port.is_some()
    }

    /// Returns a receiver that is notified when the served proxies change.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Waits until everything that the cluster has deployed is served. Until then, the wrong proxy
    /// could get a request.
    ///
    /// Returns `false` on timeout, or if the node's environment file is missing.
    pub async fn wait_until_complete(&self) -> bool {
        if *self.is_complete.borrow() {
            return !self.served.read().is_environment_missing;
        }

        let mut complete = self.is_complete.subscribe();
        let reached =
            tokio::time::timeout(STARTUP_TIMEOUT, complete.wait_for(|complete| *complete)).await;
        reached.is_ok_and(|reached| reached.is_ok()) && !self.served().is_environment_missing
    }

    /// Serves what is deployed, until the node stops.
    ///
    /// # Errors
    ///
    /// The environment file is invalid. A broken bundle is not an error: the others are served.
    pub fn start(self: Arc<Self>) -> anyhow::Result<()> {
        if !self.is_serving() {
            // The node may have served proxies before.
            self.store.remove_unused_files(&[], &[]);
            return Ok(());
        }

        let local = sources::read_local(
            &self.config,
            None,
            &self.secrets,
            &DesiredDeployments::default(),
        );
        if let Some(path) = &self.config.environment {
            // An invalid environment file fails the start, because proxies would run without their
            // keys and limits.
            sources::read_environment(Some(path))?;
        }
        for problem in &local.problems {
            tracing::error!(problem = problem.to_string(), "a bundle is not served");
        }

        let served = compile_all(&local, &self.served(), &self.config);
        self.serve(&local, served);
        self.tasks
            .clone()
            .spawn(TaskKind::Service, "ingress-deployments", async move {
                self.follow(local).await;
            });
        Ok(())
    }

    /// Reloads the deployments periodically and when the registry changes, until the node stops.
    async fn follow(self: &Arc<Self>, mut last: DesiredDeployments) {
        let mut rows = self.store.registry.watch();
        // After a restart the local rows may be stale, so requests wait until the registry has
        // caught up.
        let mut catching_up = pin!(tokio::time::timeout(STARTUP_TIMEOUT, async {
            while !self.store.registry.catch_up().await {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }));
        let mut has_caught_up = false;
        let mut was_complete = false;

        loop {
            let (desired, is_complete) = self.load_desired(&last).await;
            // Old copies are removed when the node has everything, even if nothing else has
            // changed.
            if desired != last || (is_complete && !was_complete) {
                self.change_to(&desired, is_complete).await;
                last = desired;
            }
            was_complete = is_complete;

            if has_caught_up && !*self.is_complete.borrow() {
                if !is_complete {
                    tracing::warn!(
                        "not everything that the cluster has deployed is here; the rest is served"
                    );
                }
                self.is_complete.send_replace(true);
            }

            tokio::select! {
                biased;
                () = self.tasks.stopping() => return,
                caught_up = &mut catching_up, if !has_caught_up => {
                    has_caught_up = true;
                    if caught_up.is_err() {
                        tracing::warn!(
                            "the cluster does not answer, so the last known proxies are served"
                        );
                    }
                }
                () = tokio::time::sleep(POLL_INTERVAL) => {}
                changed = rows.changed() => if changed.is_ok() {
                    tokio::time::sleep(MIN_RELOAD_DELAY).await;
                },
            }
        }
    }

    /// Compiles the desired deployments on a blocking thread, and serves them.
    async fn change_to(self: &Arc<Self>, desired: &DesiredDeployments, is_complete: bool) {
        for problem in &desired.problems {
            tracing::error!(problem = problem.to_string(), "a change is not served");
        }

        let deployments = self.clone();
        let snapshot = desired.clone();
        let compiling = spawn_blocking(move || {
            if is_complete {
                let environment_digest = snapshot
                    .cluster_environment
                    .as_ref()
                    .map_or("", |environment_digest| {
                        environment_digest.summary.digest.as_str()
                    });
                deployments.store.remove_unused_files(
                    &snapshot.bundles,
                    &[
                        environment_digest,
                        snapshot.organization.summary.digest.as_str(),
                    ],
                );
            }
            compile_all(&snapshot, &deployments.served(), &deployments.config)
        });

        match compiling.await {
            Ok(served) => self.serve(desired, served),
            Err(error) => tracing::error!(%error, "the deployments cannot be compiled"),
        }
    }

    /// Reports the problems of `served`, starts its health probes, and makes it current.
    fn serve(&self, desired: &DesiredDeployments, served: ServedProxies) {
        health::report(self.tasks.problems(), desired, &served, &self.config);

        for bundle in &served.deployed {
            let DeployedBundle {
                name,
                revision,
                error,
                ..
            } = bundle;
            match error {
                Some(error) => tracing::error!(
                    name,
                    revision,
                    error = error.to_string(),
                    "a bundle cannot be served"
                ),
                None => tracing::debug!(name, revision, "a bundle is served"),
            }
        }
        for secret in &served.environment.missing_secrets {
            tracing::error!(
                secret = secret.to_string(),
                "this node lacks a secret of the environment, and refuses what needs it"
            );
        }
        if served.is_environment_missing {
            tracing::error!(
                "the ingress refuses all requests until it can read its environment file"
            );
        } else if self.config.tls_port.is_some() && served.certificates.is_empty() {
            tracing::warn!(
                "the TLS port refuses all clients: the environment file has no `certificates`"
            );
        }

        let served = Arc::new(served);
        probes::start(&served, &self.tasks);
        *self.served.write() = served;
        self.changes.send_modify(|count| *count += 1);
    }

    /// Loads the desired deployments. Also returns whether the node could read all of them.
    async fn load_desired(&self, last: &DesiredDeployments) -> (DesiredDeployments, bool) {
        let deployments = self.store.deployments().await;

        // A node with an environment file of its own does not fetch the cluster's, which may hold
        // secrets.
        let uses_cluster = self.config.environment.is_none();
        let stored = match &deployments {
            Some(cluster) if uses_cluster => cluster.environment.as_ref(),
            Some(_) | None => None,
        };
        let read = match stored {
            Some(stored) => {
                self.store
                    .read_environment(stored, last.cluster_environment.as_ref())
                    .await
            }
            None => None,
        };
        let is_environment_unreadable = stored.is_some() && read.is_none();
        let cluster_environment = if is_environment_unreadable {
            last.cluster_environment.clone()
        } else {
            read
        };

        let organization = match &deployments {
            Some(cluster) => {
                self.store
                    .read_organization(cluster, &last.organization)
                    .await
            }
            None => Some(last.organization.clone()),
        };
        let is_organization_missing = organization.is_none();
        let organization = organization.unwrap_or_else(|| last.organization.clone());

        let before = DesiredDeployments {
            organization,
            ..last.clone()
        };
        let config = self.config.clone();
        let secrets = self.secrets.clone();
        let local = spawn_blocking(move || {
            sources::read_local(&config, cluster_environment, &secrets, &before)
        });
        let mut desired = match local.await {
            Ok(local) => local,
            Err(error) => {
                tracing::error!(%error, "the folder of proxies cannot be read");
                return (last.clone(), false);
            }
        };

        if is_environment_unreadable {
            desired.problems.push(SourceProblem::new(
                "the cluster's environment",
                "no replica of the registry sends it",
            ));
            desired.is_environment_missing |= desired.cluster_environment.is_none();
        }
        if is_organization_missing {
            tracing::warn!(
                "the latest apps, target servers and maps of the cluster are not here yet"
            );
            // A node that has never read the organization must not begin to serve. One that already
            // serves may continue, because the document is only created by its first change.
            desired.is_environment_missing |=
                last.organization.summary.digest.is_empty() && !self.has_served();
        }

        let Some(deployments) = deployments else {
            // The cluster may have an environment file or flow hooks, which the bundles of the
            // directory would need.
            desired.is_environment_missing |= !desired.bundles.is_empty();
            return (desired, false);
        };
        let environment_name = desired.environment.settings.name.clone();
        let deployed = self
            .store
            .read_bundles(&deployments, &environment_name, &last.bundles)
            .await;
        desired.bundles.extend(deployed.bundles);
        (
            desired,
            deployed.is_complete && !is_environment_unreadable && !is_organization_missing,
        )
    }

    fn has_served(&self) -> bool {
        *self.is_complete.borrow() && !self.served().is_environment_missing
    }

    /// Returns the organization that these rows name, or `None` if it cannot be read.
    pub async fn organization_for(
        &self,
        deployments: &ClusterDeployments,
    ) -> Option<Arc<ClusterOrganization>> {
        let cached = self.served().organization.clone();
        self.store.read_organization(deployments, &cached).await
    }

    /// The environment for a bundle that is being deployed: that of this node, or of the cluster if
    /// this node has no ingress. Such a node reads it only into its memory, and reads no named
    /// secrets. Returns `None` if it cannot be read.
    pub async fn environment_for(
        &self,
        cluster: Option<&DocumentSummary>,
    ) -> Option<Arc<LoadedEnvironment>> {
        let served = self.served();
        let local = (!served.is_environment_missing).then(|| served.environment.clone());
        let stored = match cluster {
            Some(stored) if !self.is_serving() => stored,
            Some(_) | None => return local,
        };

        let file = self.store.read_environment(stored, None).await?;
        file.load("").map(Arc::new).ok()
    }
}

/// Checks the configured proxies and environment file without a running node. Returns all problems,
/// and logs the warnings.
pub fn problems(config: &IngressConfig) -> Vec<SourceProblem> {
    let local = sources::read_local(
        config,
        None,
        &NodeSecrets::from_process(Default::default()),
        &DesiredDeployments::default(),
    );

    let settings = &local.environment.settings;
    let certificate_problem = HostCertificates::new(&settings.certificates).err();
    let shared = shared_flows(&local.bundles);
    let bundle_problems = local.bundles.iter().filter_map(|bundle| {
        let proxy = match bundle.kind {
            BundleKind::Proxy => bundle.clone(),
            BundleKind::SharedFlow => stub_caller(bundle),
        };
        let error = compile_and_log_warnings(proxy.source(&shared, settings)).err()?;
        Some(SourceProblem::new(bundle.origin.display(), error))
    });
    let bundle_problems: Vec<SourceProblem> = bundle_problems.collect();
    let secret_problems = local.environment.missing_secrets.clone();

    local
        .problems
        .into_iter()
        .chain(secret_problems)
        .chain(certificate_problem)
        .chain(bundle_problems)
        .collect()
}
