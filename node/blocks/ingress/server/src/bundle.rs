//! A bundle that has been read, from a directory or from the cluster.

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
    /// By the top directory of its files.
    pub kind: BundleKind,
    /// Proxies call a shared flow by this name.
    pub name: String,
    /// The cluster numbers the imports of a name.
    pub revision: u32,
    /// Where it is deployed. Empty: a directory of this node has it.
    pub environment: String,
    /// Read, but not compiled yet.
    pub files: Arc<BundleFiles>,
    /// The directory or zip on this node. Empty: the cluster has it.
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
        let place = self.environment_name(environment);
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
            environment_name: place,
        }
    }

    /// The environment in which it runs. A bundle of a directory runs in that of the node.
    pub(crate) fn environment_name<'a>(&'a self, environment: &'a IngressEnvironment) -> &'a str {
        [&*self.environment, &*environment.name]
            .into_iter()
            .find(|name| !name.is_empty())
            .unwrap_or(DEFAULT_ENVIRONMENT)
    }

    /// Equal digests mean equal proxies.
    pub fn digest(
        &self,
        shared: &BTreeMap<String, Arc<BundleFiles>>,
        environment: &LoadedEnvironment,
    ) -> u64 {
        let mut hasher = Xxh3::new();
        hasher.write(self.name.as_bytes());
        hasher.write(self.environment.as_bytes());
        hasher.write_u32(self.revision);
        shared.keys().for_each(|name| hasher.write(name.as_bytes()));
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
