//! Reads the cluster's bundles and environment file from the registry, and caches their files on
//! disk, so that the node can restart alone.
//!
//! The environment file and the *organization* (what the management API configures) are documents.
//! Each has a large row, fetched on demand, and a summary with its digest and an *excerpt*: its
//! flow hooks, the shared flows that run for all proxies. A restore may bring only the excerpt, and
//! the digest is then empty.

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use callboard_base::blocking::spawn_blocking;
use callboard_ingress_core::bundle::{BundleFiles, BundleKind};
use callboard_ingress_core::environment::IngressEnvironment;
use callboard_ingress_core::flow_hook::AttachedHook;
use callboard_ingress_core::organization::Organization;
use callboard_os::private_dir;
use callboard_registry_core::bundles::{self, BundleFile, BundleName, digest};
use callboard_registry_core::draft::LargeRow;
use callboard_registry_core::environment::{self, DocumentSummary, IngressDocument};
use callboard_registry_server::ServiceRegistry;
use futures_util::future::join_all;
use serde_json::json;
use tokio::io::AsyncWriteExt;

use super::bundle::{BundleSource, kind_name};
use super::environment::{DEFAULT_ENVIRONMENT, LoadedEnvironment};

/// The name under which the registry stores the organization, beside the environment file.
pub const ORGANIZATION: &str = "organization";

/// A snapshot of the deployments in the registry's rows.
pub struct ClusterDeployments {
    /// The cluster's environment file.
    pub environment: Option<DocumentSummary>,
    organization: Option<DocumentSummary>,
    deployed: Vec<DeployedRevision>,
}

/// The cluster's environment file, as this node has read it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterEnvironment {
    /// The summary from the registry. Its digest is the file name of the cached copy.
    pub summary: DocumentSummary,
    pub text: String,
}

impl ClusterEnvironment {
    /// Builds the registry document for an environment file.
    ///
    /// The excerpt is itself an environment file. It includes the name, because that decides which
    /// hooks run.
    pub fn document(text: Bytes, settings: &IngressEnvironment) -> IngressDocument {
        let excerpt =
            json!({ "name": settings.name, "flowHooks": settings.flow_hooks }).to_string();
        IngressDocument {
            text,
            excerpt,
            salt: rand::random(),
        }
    }

    /// Parses the file, and adds the hooks from the excerpt, which a restore may have brought.
    pub fn load(&self, source: &str) -> Result<LoadedEnvironment, String> {
        let mut file = LoadedEnvironment::parse(&self.text, source, None)?;
        let excerpt = LoadedEnvironment::parse(&self.summary.excerpt, source, None)?;
        file.settings.flow_hooks.extend(excerpt.settings.flow_hooks);
        Ok(file)
    }
}

/// The organization that operators have configured through the management API, as this node has
/// read it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClusterOrganization {
    /// The summary from the registry. Its digest is the file name of the cached copy.
    pub summary: DocumentSummary,
    pub content: Organization,
}

impl ClusterOrganization {
    /// Builds the registry document for an organization. Its excerpt is the list of hooks.
    pub fn document(content: &Organization) -> serde_json::Result<IngressDocument> {
        let excerpt = serde_json::to_string(&content.flow_hooks)?;
        Ok(IngressDocument {
            text: serde_json::to_vec(content)?.into(),
            excerpt,
            salt: rand::random(),
        })
    }

    /// Merges into `content` the hooks that a restore has brought. Returns `None` if they cannot be
    /// parsed.
    fn new(summary: DocumentSummary, mut content: Organization) -> Option<Self> {
        if !summary.excerpt.is_empty() {
            for hook in serde_json::from_str::<Vec<AttachedHook>>(&summary.excerpt).ok()? {
                content.flow_hooks.retain(|existing| {
                    existing.environment != hook.environment || existing.point != hook.point
                });
                content.flow_hooks.push(hook);
            }
        }
        Some(Self { summary, content })
    }
}

struct DeployedRevision {
    environment: String,
    kind: BundleKind,
    name: String,
    revision: u32,
    deployed_at: i64,
    listing: Vec<(String, BundleFile)>,
}

/// The bundles that the cluster has deployed. If this node cannot read one, its last known revision
/// is used.
pub struct ClusterBundles {
    pub bundles: Vec<BundleSource>,
    pub is_complete: bool,
}

/// Reads the cluster's bundles from the registry, and keeps copies of their files on this node's
/// disk.
pub struct BundleStore {
    pub registry: Arc<ServiceRegistry>,
    /// The directory of the cached copies, each named by its digest.
    pub directory: PathBuf,
    /// Whether files are cached on disk. Only a node that serves proxies does so.
    pub keeps_copies: bool,
}

impl BundleStore {
    /// Returns the cluster's deployments, or `None` if this node has not received the registry's
    /// rows yet.
    pub async fn deployments(&self) -> Option<ClusterDeployments> {
        let read = self.registry.read_rows(|rows| ClusterDeployments {
            environment: environment::summary(rows, DEFAULT_ENVIRONMENT),
            organization: environment::summary(rows, ORGANIZATION),
            deployed: bundles::environments(rows)
                .into_iter()
                .flat_map(|environment_name| {
                    bundles::deployed(rows, &environment_name).into_iter().map(
                        move |(kind, name, deployment)| DeployedRevision {
                            environment: environment_name.clone(),
                            listing: bundles::files(rows, (&kind, &name), deployment.revision),
                            kind: parse_kind(&kind),
                            name,
                            revision: deployment.revision,
                            deployed_at: deployment.deployed_at,
                        },
                    )
                })
                .collect(),
        });
        read.await
    }

    /// Reads the bundles of an environment, or of all environments if the name is empty.
    ///
    /// `last` is the result of the previous read.
    pub async fn read_bundles(
        &self,
        deployments: &ClusterDeployments,
        environment: &str,
        last: &[BundleSource],
    ) -> ClusterBundles {
        let mut result = ClusterBundles {
            bundles: Vec::new(),
            is_complete: true,
        };

        let revisions = deployments
            .deployed
            .iter()
            .filter(|deployed| environment.is_empty() || deployed.environment == environment);
        let mut revisions: Vec<&DeployedRevision> = revisions.collect();
        // If two proxies have the same path, every node serves the one that was deployed first.
        revisions
            .sort_by_key(|deployed| (deployed.deployed_at, &deployed.name, &deployed.environment));

        for DeployedRevision {
            environment,
            kind,
            name,
            revision,
            listing,
            ..
        } in revisions
        {
            let is_same = |previous: &&BundleSource| {
                previous.name == *name
                    && previous.environment == *environment
                    && previous.kind == *kind
            };
            let last = last.iter().find(is_same);
            if let Some(last) =
                last.filter(|last| last.revision == *revision && last.listing == *listing)
            {
                result.bundles.push(last.clone());
                continue;
            }

            let bundle = (kind_name(*kind), name.as_str());
            match self.read_files(bundle, *revision, listing).await {
                Some(files) => result.bundles.push(BundleSource {
                    kind: *kind,
                    name: name.clone(),
                    revision: *revision,
                    environment: environment.clone(),
                    files: Arc::new(files),
                    origin: PathBuf::new(),
                    listing: listing.clone(),
                }),
                None => {
                    tracing::warn!(name, revision, "the files of a bundle are not here yet");
                    result.bundles.extend(last.cloned());
                    result.is_complete = false;
                }
            }
        }

        result
    }

    /// Reads a revision, whether or not it is deployed.
    ///
    /// Returns `None` if there is no such revision, or no replica of the registry responds.
    pub async fn read_revision(
        &self,
        kind: BundleKind,
        name: &str,
        revision: u32,
    ) -> Option<BundleSource> {
        let bundle = (kind_name(kind), name);
        let lookup = self.registry.read_rows(|rows| {
            let is_known = bundles::revisions(rows, bundle)
                .iter()
                .any(|(number, _)| *number == revision);
            is_known.then(|| bundles::files(rows, bundle, revision))
        });
        let listing = lookup.await??;

        let files = Arc::new(self.read_files(bundle, revision, &listing).await?);
        Some(BundleSource {
            kind,
            name: name.to_owned(),
            revision,
            environment: String::new(),
            files,
            origin: PathBuf::new(),
            listing,
        })
    }

    async fn read_files(
        &self,
        bundle: BundleName<'_>,
        revision: u32,
        listing: &[(String, BundleFile)],
    ) -> Option<BundleFiles> {
        let (kind, _name) = bundle;
        let mut files = BundleFiles::new(parse_kind(kind));
        let reads = listing.iter().map(|(path, file)| async move {
            Some((
                path.clone(),
                self.read_file(bundle, revision, path, file).await?,
            ))
        });

        for file in join_all(reads).await {
            let (path, content) = file?;
            files.files.insert(path, content);
        }
        Some(files)
    }

    /// Reads the cluster's environment file.
    ///
    /// Returns `None` if this node has no copy and no replica of the registry responds.
    pub async fn read_environment(
        &self,
        summary: &DocumentSummary,
        last: Option<&ClusterEnvironment>,
    ) -> Option<ClusterEnvironment> {
        if last.is_some_and(|last| last.summary == *summary) {
            return last.cloned();
        }
        if summary.digest.is_empty() {
            return Some(ClusterEnvironment {
                summary: summary.clone(),
                text: summary.excerpt.clone(),
            });
        }

        let key = environment::content_key(DEFAULT_ENVIRONMENT)
            .bytes()
            .clone();
        let content = self
            .read_row(key, &summary.digest, environment::digest)
            .await?;
        Some(ClusterEnvironment {
            summary: summary.clone(),
            text: environment::strip_salt(&content)?.to_owned(),
        })
    }

    /// Reads the cluster's organization.
    ///
    /// Returns `None` if this node has no copy and no replica of the registry sends a readable one.
    pub async fn read_organization(
        &self,
        deployments: &ClusterDeployments,
        last: &Arc<ClusterOrganization>,
    ) -> Option<Arc<ClusterOrganization>> {
        let Some(summary) = &deployments.organization else {
            return Some(Arc::default());
        };
        if last.summary == *summary {
            return Some(last.clone());
        }
        if summary.digest.is_empty() {
            return ClusterOrganization::new(summary.clone(), Organization::default())
                .map(Arc::new);
        }

        let key = environment::content_key(ORGANIZATION).bytes().clone();
        let row = self
            .read_row(key, &summary.digest, environment::digest)
            .await?;

        let parse =
            move || serde_json::from_str::<Organization>(environment::strip_salt(&row)?).ok();
        let content = spawn_blocking(parse).await.ok()??;
        ClusterOrganization::new(summary.clone(), content).map(Arc::new)
    }

    async fn read_file(
        &self,
        bundle: BundleName<'_>,
        revision: u32,
        path: &str,
        file: &BundleFile,
    ) -> Option<Bytes> {
        let key = bundles::content_key(bundle, revision, path).bytes().clone();
        self.read_row(key, &file.digest, digest).await
    }

    /// Reads the large row with `expected_digest` from this node's disk, or else from a replica of
    /// the registry.
    async fn read_row(
        &self,
        key: Bytes,
        expected_digest: &str,
        compute_digest: fn(&[u8]) -> String,
    ) -> Option<Bytes> {
        let cache_path = self.directory.join(expected_digest);
        let has_digest = |content: &[u8]| compute_digest(content) == expected_digest;
        if let Ok(content) = tokio::fs::read(&cache_path).await
            && has_digest(&content)
        {
            return Some(content.into());
        }

        let LargeRow::Found { value, .. } = self.registry.read_large(key).await? else {
            return None;
        };
        if !has_digest(&value) {
            return None;
        }

        // With this copy, the node can restart without another node.
        if self.keeps_copies
            && let Err(error) = self.write_copy(&cache_path, &value).await
        {
            tracing::warn!(
                %error,
                "a file of a bundle or the environment file cannot be kept on disk"
            );
        }
        Some(value)
    }

    /// Writes a copy that only the node's user can read, because it may contain credentials.
    async fn write_copy(&self, path: &Path, content: &[u8]) -> std::io::Result<()> {
        private_dir::create(&self.directory)?;

        let mut options = tokio::fs::OpenOptions::new();
        let mut file = options
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(path)
            .await?;

        file.write_all(content).await?;
        file.flush().await
    }

    /// Removes all copies but those of these bundles, and those with these digests.
    pub fn remove_unused_files(&self, bundles: &[BundleSource], digests: &[&str]) {
        let Ok(entries) = std::fs::read_dir(&self.directory) else {
            return;
        };

        let mut used: HashSet<String> = bundles
            .iter()
            .flat_map(|bundle| bundle.files.files.values())
            .map(|content| digest(content))
            .collect();
        used.extend(digests.iter().map(|digest| (*digest).to_owned()));

        for file in entries.flatten() {
            let is_used = file
                .file_name()
                .to_str()
                .is_some_and(|name| used.contains(name));
            if !is_used && let Err(error) = std::fs::remove_file(file.path()) {
                tracing::warn!(
                    %error,
                    file = %file.path().display(),
                    "a copy that is not needed stays"
                );
            }
        }
    }
}

fn parse_kind(name: &str) -> BundleKind {
    if name == kind_name(BundleKind::Proxy) {
        BundleKind::Proxy
    } else {
        BundleKind::SharedFlow
    }
}
