//! A bundle that has been read, from a folder or from the cluster.

use std::collections::BTreeMap;
use std::hash::Hasher;
use std::path::PathBuf;
use std::sync::Arc;

use callboard_ingress_core::bundle::{BundleFiles, BundleKind};
use callboard_ingress_core::environment::IngressEnvironment;
use callboard_ingress_core::flow::ProxySource;
use callboard_registry_core::bundles::BundleFile;
use xxhash_rust::xxh3::Xxh3;

use super::environment::{LoadedEnvironment, USUAL_ENVIRONMENT};

/// A bundle that is to be served.
#[derive(Debug, Clone, PartialEq)]
pub struct BundleSource {
    /// By the top folder of its files.
    pub kind: BundleKind,
    /// Proxies call a shared flow by this name.
    pub name: String,
    /// The cluster numbers the imports of a name.
    pub revision: u32,
    /// Where it is deployed. Empty: a folder of this node has it.
    pub environment: String,
    /// Read, but not compiled yet.
    pub files: Arc<BundleFiles>,
    /// The folder or zip on this node. Empty: the cluster has it.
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
        let names = [&*self.environment, &*environment.name, USUAL_ENVIRONMENT];
        let place = names.into_iter().find(|name| !name.is_empty()).unwrap_or_default();
        let Self { name, revision, files, .. } = self;
        ProxySource { name, revision: *revision, files, shared_flows, environment, place }
    }

    /// Equal digests mean equal proxies.
    pub fn digest(&self, shared: &BTreeMap<String, Arc<BundleFiles>>, environment: &LoadedEnvironment) -> u64 {
        let mut hasher = Xxh3::new();
        hasher.write(self.name.as_bytes());
        hasher.write(self.environment.as_bytes());
        hasher.write_u32(self.revision);
        for (path, content) in std::iter::once(&self.files).chain(shared.values()).flat_map(|files| &files.files) {
            hasher.write(path.as_bytes());
            hasher.write(content);
        }
        hasher.write(format!("{:?}", environment.settings).as_bytes());
        hasher.finish()
    }
}
