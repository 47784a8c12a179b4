//! A bundle (the files of an API proxy or a shared flow) that has been read from a directory or
//! from the cluster, but is not yet compiled. Its digest tells whether it must be compiled again.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::Hasher;
use std::path::PathBuf;
use std::sync::Arc;

use callboard_ingress_core::bundle::{BundleFiles, BundleKind};
use callboard_ingress_core::environment::IngressEnvironment;
use callboard_ingress_core::flow::ProxySource;
use callboard_registry_core::bundles::BundleFile;
use xxhash_rust::xxh3::Xxh3;

use super::environment::{DEFAULT_ENVIRONMENT, LoadedEnvironment};

/// A bundle that is to be served.
#[derive(Debug, Clone, PartialEq)]
pub struct BundleSource {
    /// The kind of the bundle, according to its top directory.
    pub kind: BundleKind,
    /// The bundle's name, by which proxies call it if it is a shared flow.
    pub name: String,
    /// The revision. The cluster numbers the imports of each name.
    pub revision: u32,
    /// The environment it is deployed to, or empty if it comes from a local directory.
    pub environment: String,
    /// The bundle's files, not yet compiled.
    pub files: Arc<BundleFiles>,
    /// The directory or zip file on this node, or empty if the bundle comes from the cluster.
    pub origin: PathBuf,
    /// Paths and digests of its files, if the cluster has it.
    pub listing: Vec<(String, BundleFile)>,
}

/// The name of the kind in the registry.
pub(crate) const fn kind_name(kind: BundleKind) -> &'static str {
    match kind {
        BundleKind::Proxy => "proxy",
        BundleKind::SharedFlow => "sharedflow",
    }
}

impl BundleSource {
    /// What a proxy is compiled from.
    pub fn source<'a>(
        &'a self,
        shared_flows: &'a BTreeMap<String, Arc<BundleFiles>>,
        environment: &'a IngressEnvironment,
    ) -> ProxySource<'a> {
        let environment_name = self.environment_name(environment);
        let Self {
            name,
            revision,
            files,
            ..
        } = self;
        ProxySource {
            name,
            revision: *revision,
            files,
            shared_flows,
            environment,
            environment_name,
        }
    }

    /// The environment in which it runs. A bundle of a directory runs in that of the node.
    pub(crate) fn environment_name<'a>(&'a self, environment: &'a IngressEnvironment) -> &'a str {
        [&*self.environment, &*environment.name]
            .into_iter()
            .find(|name| !name.is_empty())
            .unwrap_or(DEFAULT_ENVIRONMENT)
    }

    /// Hashes all inputs of the compilation, so that equal digests mean equal proxies.
    pub fn digest(
        &self,
        shared: &BTreeMap<String, Arc<BundleFiles>>,
        environment: &LoadedEnvironment,
    ) -> u64 {
        let mut hasher = Xxh3::new();
        hasher.write(self.name.as_bytes());
        hasher.write(self.environment.as_bytes());
        hasher.write_u32(self.revision);

        for name in shared.keys() {
            hasher.write(name.as_bytes());
        }
        for (path, content) in std::iter::once(&self.files)
            .chain(shared.values())
            .flat_map(|files| &files.files)
        {
            hasher.write(path.as_bytes());
            hasher.write(content);
        }

        hasher.write(format!("{:?}", environment.settings).as_bytes());
        hasher.finish()
    }
}

/// The shared flows that the hooks of these proxies need, and that are not among the bundles.
pub(crate) fn missing_hook_flows<'a>(
    bundles: &'a [BundleSource],
    settings: &'a IngressEnvironment,
) -> BTreeSet<&'a str> {
    let with_kind = |kind| bundles.iter().filter(move |bundle| bundle.kind == kind);
    let hooks = with_kind(BundleKind::Proxy)
        .flat_map(|proxy| settings.hooks_in(proxy.environment_name(settings)));

    let mut needed: BTreeSet<&str> = hooks.map(|(_, hook)| hook.shared_flow.as_str()).collect();
    needed.retain(|name| with_kind(BundleKind::SharedFlow).all(|flow| flow.name != *name));
    needed
}
