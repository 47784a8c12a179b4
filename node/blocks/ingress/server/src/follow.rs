//! Looks for changes of folders, files and the cluster's deployments, and serves what is new.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use callboard_base::tasks::{TaskKind, Tasks};
use callboard_config::IngressConfig;
use callboard_ingress_core::bundle::BundleKind;
use callboard_registry_core::environment::DocumentSummary;
use parking_lot::RwLock;
use tokio::sync::watch;

use super::certificates::HostCertificates;
use super::deployments::{
    DeployedBundle, ServedProxies, caller_of, compile_all, compiled_aloud, shared_flows,
};
use super::environment::LoadedEnvironment;
use super::secrets::NodeSecrets;
use super::sources::WantedDeployments;
use super::store::{BundleStore, ClusterDeployments, ClusterOrganization};
use super::{IngressContext, health, probes, sources};

/// How long a request waits for the deployments of a node that has just started.
const LONGEST_START: Duration = Duration::from_secs(10);
/// How often folders and files are read.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The shortest pause between two readings of the cluster's rows, which may change often.
const SHORTEST_PAUSE: Duration = Duration::from_millis(50);

/// What this node serves. A task keeps it in line with the folder, the environment file and the
/// cluster.
pub(crate) struct LiveDeployments {
    pub config: IngressConfig,
    pub store: BundleStore,
    /// This node changes the organization for one request at a time. Otherwise most changes would
    /// begin again.
    pub organization_turn: tokio::sync::Mutex<()>,
    secrets: NodeSecrets,
    tasks: Tasks,
    served: RwLock<Arc<ServedProxies>>,
    /// Increases whenever the node begins to serve something else.
    changes: watch::Sender<u64>,
    /// Everything that the cluster has deployed is served. Before, a path may belong to a proxy
    /// that is still missing.
    is_complete: watch::Sender<bool>,
}

impl LiveDeployments {
    /// Serves nothing until [`start`](Self::start).
    pub fn new(context: &IngressContext) -> Self {
        let (config, registry) = (context.config.clone(), context.registry.clone());
        Self {
            store: BundleStore {
                registry,
                folder: context.dir.join("bundles"),
                keeps_copies: config.port.is_some(),
            },
            config,
            organization_turn: tokio::sync::Mutex::default(),
            secrets: NodeSecrets::of_process(context.own_files.clone()),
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

    /// Wakes when the node begins to serve something else.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Waits until everything that the cluster has deployed is served. Before, a wrong proxy could
    /// get a request. `false`: this takes too long, or the node lacks its environment file.
    pub async fn wait_until_complete(&self) -> bool {
        if *self.is_complete.borrow() {
            return !self.served.read().lacks_environment;
        }
        let mut complete = self.is_complete.subscribe();
        let reached =
            tokio::time::timeout(LONGEST_START, complete.wait_for(|complete| *complete)).await;
        reached.is_ok_and(|reached| reached.is_ok()) && !self.served().lacks_environment
    }

    /// Serves what is deployed, until the node stops.
    ///
    /// # Errors
    ///
    /// The environment file is invalid. A broken bundle is no error: the others are served.
    pub fn start(self: Arc<Self>) -> anyhow::Result<()> {
        if !self.is_serving() {
            // The node may have served proxies before.
            self.store.forget_files(&[], &[]);
            return Ok(());
        }
        let local = sources::local(
            &self.config,
            None,
            &self.secrets,
            &WantedDeployments::default(),
        );
        if let Some(path) = &self.config.environment {
            // Without it, proxies would run without their keys and limits.
            sources::read_environment(Some(path))?;
        }
        local
            .problems
            .iter()
            .for_each(|problem| tracing::error!(problem, "a bundle is not served"));
        let served = compile_all(&local, &self.served(), &self.config);
        self.serve(&local, served);
        self.tasks
            .clone()
            .spawn(TaskKind::Service, "ingress-deployments", async move {
                self.follow(local).await;
            });
        Ok(())
    }

    async fn follow(self: &Arc<Self>, mut last: WantedDeployments) {
        let mut rows = self.store.registry.watch();
        // After a restart the rows may be old.
        let mut catching_up = pin!(tokio::time::timeout(LONGEST_START, async {
            while !self.store.registry.catch_up().await {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }));
        let (mut has_caught_up, mut was_complete) = (false, false);
        loop {
            let (wanted, is_complete) = self.wanted(&last).await;
            // Old copies are removed when the node has everything, even if nothing else has
            // changed.
            if wanted != last || (is_complete && !was_complete) {
                self.change_to(&wanted, is_complete).await;
                last = wanted;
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
                        tracing::warn!("the cluster does not answer, so the last known proxies are served");
                    }
                }
                () = tokio::time::sleep(POLL_INTERVAL) => {}
                changed = rows.changed() => if changed.is_ok() {
                    tokio::time::sleep(SHORTEST_PAUSE).await;
                },
            }
        }
    }

    async fn change_to(self: &Arc<Self>, wanted: &WantedDeployments, is_complete: bool) {
        for problem in &wanted.problems {
            tracing::error!(problem, "a change is not served");
        }
        let deployments = self.clone();
        let copy = wanted.clone();
        let compiling = tokio::task::spawn_blocking(move || {
            if is_complete {
                let file = copy
                    .of_cluster
                    .as_ref()
                    .map_or("", |file| file.summary.digest.as_str());
                deployments.store.forget_files(
                    &copy.bundles,
                    &[file, copy.organization.summary.digest.as_str()],
                );
            }
            compile_all(&copy, &deployments.served(), &deployments.config)
        });
        match compiling.await {
            Ok(served) => self.serve(wanted, served),
            Err(error) => tracing::error!(%error, "the deployments cannot be compiled"),
        }
    }

    fn serve(&self, wanted: &WantedDeployments, served: ServedProxies) {
        health::report(self.tasks.problems(), wanted, &served, &self.config);
        for bundle in &served.deployed {
            let DeployedBundle {
                name,
                revision,
                error,
                ..
            } = bundle;
            match error {
                Some(error) => tracing::error!(name, revision, error, "a bundle cannot be served"),
                None => tracing::debug!(name, revision, "a bundle is served"),
            }
        }
        for secret in &served.environment.missing {
            tracing::error!(
                secret,
                "this node lacks a secret of the environment, and refuses what needs it"
            );
        }
        if served.lacks_environment {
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

    /// What is to be served, and whether the node can read all of it.
    async fn wanted(&self, last: &WantedDeployments) -> (WantedDeployments, bool) {
        let deployments = self.store.deployments().await;
        // A node with a file of its own does not fetch the secrets of the cluster's.
        let uses_cluster = self.config.environment.is_none();
        let stored = deployments
            .as_ref()
            .and_then(|all| all.environment.as_ref())
            .filter(|_| uses_cluster);
        let read = match stored {
            Some(stored) => {
                self.store
                    .read_environment(stored, last.of_cluster.as_ref())
                    .await
            }
            None => None,
        };
        let is_unread = stored.is_some() && read.is_none();
        let of_cluster = if is_unread {
            last.of_cluster.clone()
        } else {
            read
        };
        let organization = match &deployments {
            Some(all) => self.store.read_organization(all, &last.organization).await,
            None => Some(last.organization.clone()),
        };
        let lacks_organization = organization.is_none();
        let organization = organization.unwrap_or_else(|| last.organization.clone());
        let before = WantedDeployments {
            organization,
            ..last.clone()
        };
        let (config, secrets) = (self.config.clone(), self.secrets.clone());
        let local = tokio::task::spawn_blocking(move || {
            sources::local(&config, of_cluster, &secrets, &before)
        });
        let mut wanted = match local.await {
            Ok(local) => local,
            Err(error) => {
                tracing::error!(%error, "the folder of proxies cannot be read");
                return (last.clone(), false);
            }
        };
        if is_unread {
            wanted
                .problems
                .push("the cluster's environment: no replica of the registry sends it".to_owned());
            wanted.lacks_environment |= wanted.of_cluster.is_none();
        }
        if lacks_organization {
            tracing::warn!(
                "the latest apps, target servers and maps of the cluster are not here yet"
            );
            // The first change makes the document, so a node that has served without it may go on.
            wanted.lacks_environment |=
                last.organization.summary.digest.is_empty() && !self.has_served();
        }
        let Some(deployments) = deployments else {
            // The cluster may have an environment file or flow hooks, which the bundles of the
            // folder would need.
            wanted.lacks_environment |= !wanted.bundles.is_empty();
            return (wanted, false);
        };
        let own = wanted.environment.settings.name.clone();
        let deployed = self
            .store
            .bundles_of(&deployments, &own, &last.bundles)
            .await;
        wanted.bundles.extend(deployed.bundles);
        (
            wanted,
            deployed.is_complete && !is_unread && !lacks_organization,
        )
    }

    fn has_served(&self) -> bool {
        *self.is_complete.borrow() && !self.served().lacks_environment
    }

    /// The organization that these rows name. `None`: it cannot be read.
    pub async fn organization_for(
        &self,
        deployments: &ClusterDeployments,
    ) -> Option<Arc<ClusterOrganization>> {
        let known = self.served().organization.clone();
        self.store.read_organization(deployments, &known).await
    }

    /// The environment for a bundle that is being deployed: that of this node, or of the cluster if
    /// this node has no ingress. Such a node reads it only into its memory, and reads no named
    /// secrets. `None`: it cannot be read.
    pub async fn environment_for(
        &self,
        cluster: Option<&DocumentSummary>,
    ) -> Option<Arc<LoadedEnvironment>> {
        let served = self.served();
        let own = (!served.lacks_environment).then(|| served.environment.clone());
        let Some(stored) = cluster.filter(|_| !self.is_serving()) else {
            return own;
        };
        let file = self.store.read_environment(stored, None).await?;
        file.load("").map(Arc::new).ok()
    }
}

/// All problems of the proxies and the environment file in a node's settings, for a check without a
/// node. The log gets the warnings.
pub fn problems(config: &IngressConfig) -> Vec<String> {
    let local = sources::local(
        config,
        None,
        &NodeSecrets::of_process(Default::default()),
        &WantedDeployments::default(),
    );
    let settings = &local.environment.settings;
    let of_certificates = HostCertificates::new(&settings.certificates).err();
    let shared = shared_flows(&local.bundles);
    let of_bundles = local.bundles.iter().filter_map(|bundle| {
        let proxy = match bundle.kind {
            BundleKind::Proxy => bundle.clone(),
            BundleKind::SharedFlow => caller_of(bundle),
        };
        let error = compiled_aloud(proxy.source(&shared, settings)).err()?;
        Some(format!("{}: {error}", bundle.origin.display()))
    });
    let of_bundles: Vec<String> = of_bundles.collect();
    let of_secrets = local.environment.missing.clone();
    local
        .problems
        .into_iter()
        .chain(of_secrets)
        .chain(of_certificates)
        .chain(of_bundles)
        .collect()
}
