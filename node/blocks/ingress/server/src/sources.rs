//! Reads bundles (the files of API proxies and shared flows) and the ingress's environment file
//! from the paths on the command line. `store` reads those of the cluster.
//!
//! They are read again and again, so a source that cannot be read keeps its last version.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use callboard_config::IngressConfig;
use callboard_ingress_core::bundle::{BundleError, BundleFiles, BundleKind, XmlElement};

pub use super::bundle::BundleSource;
pub use super::environment::BLANK_FILE;
use super::environment::LoadedEnvironment;
use super::error::SourceProblem;
use super::secrets::NodeSecrets;
use super::store::{ClusterEnvironment, ClusterOrganization};

/// The reason why the bundle or the environment at a path cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum IngressFileError {
    /// The file or directory cannot be read.
    #[error("{0}: {1}")]
    Read(PathBuf, std::io::Error),
    /// The files are not a bundle.
    #[error("{0}: {1}")]
    Bundle(PathBuf, BundleError),
    /// The environment is invalid, or a file that it names cannot be read.
    #[error("{0}: {1}")]
    Environment(PathBuf, String),
}

impl From<IngressFileError> for SourceProblem {
    fn from(error: IngressFileError) -> Self {
        match error {
            IngressFileError::Read(path, reason) => Self::new(path.display(), reason),
            IngressFileError::Bundle(path, reason) => Self::new(path.display(), reason),
            IngressFileError::Environment(path, reason) => Self::new(path.display(), reason),
        }
    }
}

/// Reads the environment and the bundles of this node.
///
/// `cluster` is the cluster's environment file, which is used if the command line names none.
/// `last` provides the organization, and the fallback for anything that cannot be read.
pub(crate) fn read_local(
    config: &IngressConfig,
    cluster: Option<ClusterEnvironment>,
    secrets: &NodeSecrets,
    last: &DesiredDeployments,
) -> DesiredDeployments {
    let result = match (&config.environment, &cluster) {
        (None, Some(file)) => {
            let source = "the cluster's environment";
            file.load(source)
                .map_err(|error| SourceProblem::new(source, error))
        }
        (path, _) => match read_environment(path.as_deref()) {
            Ok(file) if file.is_emptied_since(&last.environment) => {
                Err(SourceProblem::new(&file.source, BLANK_FILE))
            }
            result => result.map_err(SourceProblem::from),
        },
    };

    let organization = last.organization.clone();
    let mut desired = DesiredDeployments {
        cluster_environment: cluster,
        organization,
        ..DesiredDeployments::default()
    };

    let mut environment = result.unwrap_or_else(|problem| {
        desired.problems.push(problem);
        desired.is_environment_missing = last.environment.source.is_empty();
        LoadedEnvironment::clone(&last.environment)
    });
    secrets.reload_into(&mut environment);
    environment.set_managed(&desired.organization.content);

    // Connection pools are keyed by the address of the environment, so reusing the `Arc` of an
    // unchanged one keeps them.
    let is_same = environment == *last.environment;
    desired.environment = if is_same {
        last.environment.clone()
    } else {
        Arc::new(environment)
    };

    let local_bundles = config
        .proxies
        .as_deref()
        .map(read_directory)
        .unwrap_or_default();
    for (path, result) in local_bundles {
        match result {
            Ok(bundle) => desired.bundles.push(bundle),
            Err(problem) => {
                desired.problems.push(problem.into());
                desired.bundles.extend(
                    last.bundles
                        .iter()
                        .filter(|bundle| bundle.origin == path)
                        .cloned(),
                );
            }
        }
    }

    desired
}

/// Reads the environment file at `path`, or returns the default environment without a path.
///
/// # Errors
///
/// The file cannot be read, or is not a valid environment.
pub fn read_environment(path: Option<&Path>) -> Result<LoadedEnvironment, IngressFileError> {
    let Some(path) = path else {
        return Ok(LoadedEnvironment::default());
    };

    let source = path.display().to_string();
    let text = callboard_resources::read_text(path)
        .map_err(|error| IngressFileError::Read(path.to_owned(), error))?;
    let directory = path.parent().unwrap_or(Path::new("."));
    LoadedEnvironment::parse(&text, &source, Some(directory))
        .map_err(|reason| IngressFileError::Environment(path.to_owned(), reason))
}

/// Reads the bundles of a directory, sorted by path. The directory is a bundle itself, or has
/// bundles as directories and zips.
fn read_directory(directory: &Path) -> Vec<(PathBuf, Result<BundleSource, IngressFileError>)> {
    let read = |path: PathBuf| {
        let bundle = read_bundle_with(&path, FollowedLinks::All);
        (path, bundle)
    };

    if is_bundle(directory) || inner_kind(directory).is_some() {
        return vec![read(directory.to_owned())];
    }

    let entries = match std::fs::read_dir(directory) {
        Ok(entries) => entries,
        Err(error) => {
            return vec![(
                directory.to_owned(),
                Err(IngressFileError::Read(directory.to_owned(), error)),
            )];
        }
    };

    let mut paths: Vec<PathBuf> = entries
        .filter_map(|entry| Some(entry.ok()?.path()))
        .collect();
    paths.sort();
    paths
        .into_iter()
        .filter(|path| is_zip(path) || is_bundle(path))
        .map(read)
        .collect()
}

fn is_bundle(path: &Path) -> bool {
    [BundleKind::Proxy, BundleKind::SharedFlow]
        .iter()
        .any(|kind| path.join(kind.directory()).is_dir())
}

fn is_zip(path: &Path) -> bool {
    path.extension()
        .is_some_and(|extension| extension.eq_ignore_ascii_case("zip"))
}

/// Finds the zips in a directory, and the bundles at any depth below it.
///
/// Does not enter links or hidden directories. The result is empty if the path is itself a bundle
/// or contains none.
pub fn find_bundles(root: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut directories = Vec::new();
    if !is_bundle(root) && inner_kind(root).is_none() {
        directories.push(root.to_owned());
    }

    while let Some(directory) = directories.pop() {
        let Ok(entries) = std::fs::read_dir(&directory) else {
            continue;
        };
        for entry in entries.flatten() {
            let path = entry.path();
            if is_bundle(&path) || (directory == root && is_zip(&path)) {
                found.push(path.clone());
            }

            // A directory with both kinds stands for its proxy, so its shared flow is listed
            // separately.
            let shared = path.join(BundleKind::SharedFlow.directory());
            if shared.is_dir() && path.join(BundleKind::Proxy.directory()).is_dir() {
                found.push(shared);
            }

            let is_hidden = entry.file_name().as_encoded_bytes().starts_with(b".");
            if !is_hidden && entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                directories.push(path);
            }
        }
    }

    found.sort();
    found
}

/// Returns the kind of a bundle if `path` is its inner directory: `apiproxy` or `sharedflowbundle`.
fn inner_kind(path: &Path) -> Option<BundleKind> {
    let name = std::path::absolute(path).ok()?.file_name()?.to_owned();
    [BundleKind::Proxy, BundleKind::SharedFlow]
        .into_iter()
        .find(|kind| name == kind.directory() && path.is_dir())
}

/// Which symbolic links in the directory of a bundle are followed. Any other one is an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FollowedLinks {
    /// All links, for the node's own directory. Its operator has made the links, or Kubernetes has.
    All,
    /// Only links that stay inside the directory, for a bundle that is sent to the cluster. Its
    /// author must not get other files of the user who deploys it.
    Inner,
}

/// Reads a bundle that is to be deployed.
///
/// `path` is a zip, the directory of a bundle, or its inner directory such as `apiproxy`.
///
/// # Errors
///
/// The path is not a bundle, or a symbolic link leaves its directory.
pub fn read_bundle(path: &Path) -> Result<BundleSource, IngressFileError> {
    read_bundle_with(path, FollowedLinks::Inner)
}

fn read_bundle_with(path: &Path, links: FollowedLinks) -> Result<BundleSource, IngressFileError> {
    let source_path = path;
    let outer = inner_kind(path)
        .and_then(|_kind| Some(std::path::absolute(path).ok()?.parent()?.to_owned()));
    let path = outer.as_deref().unwrap_or(path);

    let unreadable = |error| IngressFileError::Read(path.to_owned(), error);
    let files = if path.is_dir() {
        let mut found = Vec::new();
        collect_files(path, path, links, &mut found).map_err(unreadable)?;
        // A directory with both kinds means its proxy, unless the user names the inner directory.
        let has_proxy = path.join(BundleKind::Proxy.directory()).is_dir();
        if let Some(kind) = inner_kind(source_path).or(has_proxy.then_some(BundleKind::Proxy)) {
            found.retain(|(name, _)| Path::new(name).starts_with(kind.directory()));
        }
        BundleFiles::from_paths(found)
    } else {
        BundleFiles::from_zip(&std::fs::read(path).map_err(unreadable)?)
    };
    let files = files.map_err(|error| IngressFileError::Bundle(path.to_owned(), error))?;

    Ok(BundleSource {
        kind: files.kind,
        name: declared_name(&files).unwrap_or_else(|| name_from_path(path)),
        revision: 1,
        environment: String::new(),
        files: Arc::new(files),
        origin: source_path.to_owned(),
        listing: Vec::new(),
    })
}

/// Returns the name of a directory or a zip. For `.`, this is the name of the current directory.
fn name_from_path(path: &Path) -> String {
    let absolute = std::path::absolute(path).unwrap_or_default();
    absolute
        .file_stem()
        .map(|name| name.to_string_lossy().into_owned())
        .unwrap_or_default()
}

/// Returns the name that the root document declares.
pub(crate) fn declared_name(files: &BundleFiles) -> Option<String> {
    let roots = files
        .documents("")
        .filter_map(|(_, text)| XmlElement::parse_bundle_file(text).ok());
    let mut names = roots.filter_map(|root| root.attribute("name").map(str::to_owned));
    names.next().filter(|name| !name.is_empty())
}

/// Recursively reads the bundle files in `directory` into `found`, named relative to `root`.
fn collect_files(
    root: &Path,
    directory: &Path,
    links: FollowedLinks,
    found: &mut Vec<(String, Bytes)>,
) -> std::io::Result<()> {
    for entry in std::fs::read_dir(directory)? {
        let path = entry?.path();
        let name = path
            .strip_prefix(root)
            .unwrap_or(&path)
            .to_string_lossy()
            .into_owned();
        let kinds = [BundleKind::Proxy, BundleKind::SharedFlow];
        let is_in_bundle = kinds
            .iter()
            .any(|kind| Path::new(&name).starts_with(kind.directory()));
        if !is_in_bundle {
            continue;
        }

        let is_checked = links == FollowedLinks::Inner && path.is_symlink();
        if is_checked && !path.canonicalize()?.starts_with(root.canonicalize()?) {
            return Err(std::io::Error::other(format!(
                "{name} is a symbolic link that leaves the folder"
            )));
        }

        if path.is_dir() {
            collect_files(root, &path, links, found)?;
        } else {
            found.push((name, std::fs::read(&path)?.into()));
        }
    }

    Ok(())
}

/// Everything that the deployments of a node are made from.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct DesiredDeployments {
    pub environment: Arc<LoadedEnvironment>,
    pub organization: Arc<ClusterOrganization>,
    pub bundles: Vec<BundleSource>,
    /// The errors of sources that could not be read. Their previous version is used instead.
    pub problems: Vec<SourceProblem>,
    /// The cluster's environment file as this node last read it, if the node uses it.
    pub cluster_environment: Option<ClusterEnvironment>,
    /// Whether the environment is missing. See [`crate::ServedProxies::is_environment_missing`].
    pub is_environment_missing: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_environment_that_cannot_be_used_leaves_the_last_one_and_never_an_empty_one() {
        let (config, secrets) = (
            IngressConfig::default(),
            NodeSecrets::from_process(Default::default()),
        );
        let next = |text: &str, last: &DesiredDeployments| {
            let file = ClusterEnvironment {
                summary: Default::default(),
                text: text.to_owned(),
            };
            read_local(&config, Some(file), &secrets, last)
        };
        let first = next("name: [", &DesiredDeployments::default());
        assert!(first.is_environment_missing);
        let kept = next("name: [", &next("name: prod", &first));
        assert!(!kept.is_environment_missing && kept.environment.settings.name == "prod");
    }

    #[test]
    fn bundles_are_found_at_any_depth() {
        let top = tempfile::tempdir().unwrap();
        for directory in [
            "a b/apiproxy",
            "a b/test/c/sharedflowbundle",
            ".git/d/apiproxy",
            "e/docs",
        ] {
            std::fs::create_dir_all(top.path().join(directory)).unwrap();
        }
        assert_eq!(
            find_bundles(top.path()),
            ["a b", "a b/test/c"].map(|directory| top.path().join(directory))
        );
        assert!(find_bundles(&top.path().join("a b")).is_empty());
    }

    #[test]
    fn a_folder_may_have_a_proxy_and_a_shared_flow() {
        let top = tempfile::tempdir().unwrap();
        for directory in ["a/apiproxy", "a/sharedflowbundle"] {
            std::fs::create_dir_all(top.path().join(directory)).unwrap();
            std::fs::write(top.path().join(directory).join("a.xml"), "<a/>").unwrap();
        }
        let kinds: Vec<_> = find_bundles(top.path())
            .iter()
            .map(|path| read_bundle(path).unwrap().kind)
            .collect();
        assert_eq!(kinds, [BundleKind::Proxy, BundleKind::SharedFlow]);
    }

    #[test]
    fn the_current_folder_has_a_name() {
        let here = std::env::current_dir().unwrap();
        assert_eq!(
            name_from_path(Path::new(".")),
            here.file_stem().unwrap().to_str().unwrap()
        );
        assert_eq!(name_from_path(Path::new("some/shop.zip")), "shop");
    }
}
