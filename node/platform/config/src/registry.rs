//! The settings of the service registry.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;

use callboard_types::RegistryQuotas;

use crate::ports::PortChoice;
use crate::tls::ServerCertificate;

/// The service registry on this node.
#[derive(Debug, Clone, Default)]
pub struct RegistryConfig {
    /// `--registry-port`: separate ports. Each serves the whole registry, like the port of the HTTP
    /// API.
    pub ports: Vec<PortChoice>,
    /// `--registry-engine-ports`. Only the value on the node that leads the registry counts.
    /// `None`: the default ports.
    pub engine_ports: Option<std::ops::RangeInclusive<u16>>,
    /// `--nacos-port`: one more port like those of `ports`, and the port for gRPC of Nacos, which
    /// is 1000 higher.
    pub nacos_ports: Option<[PortChoice; 2]>,
    /// `--registry-listen-addresses`. Empty: those of the HTTP API.
    pub listen: Vec<IpAddr>,
    /// `--registry-tls-cert` and `--registry-tls-key`: its ports speak TLS.
    pub tls: Option<ServerCertificate>,
    /// `--app-contract`: an OpenAPI document of the app, for clients and for the catalogue.
    pub contract: Option<PathBuf>,
    /// `--app-metadata`: the properties of the app's instance.
    pub app_metadata: BTreeMap<String, String>,
    /// `--registry-app-port`: where clients of the registry reach the node's app.
    pub app_port: Option<PortChoice>,
    /// `--registry-proxies`: how many proxies are in front of the node. Each adds the address of
    /// its client to a header.
    pub proxies: usize,
    /// `--registry-accounts`.
    pub accounts: AccountsConfig,
    /// `--registry-quota`. Only the value on the node that leads the registry counts.
    pub quotas: RegistryQuotas,
    /// `--registry-scope`.
    pub scope: RegistryScope,
    /// `--registry-editable-schemas`: contracts of services in production may be changed.
    pub schemas_editable: bool,
    /// `--registry-call-instances`: the node queries registered instances for their contracts, and
    /// checks their health.
    pub calls_instances: bool,
    /// `--registry-open-configuration`: clients read the values of the domain `default` without an
    /// account.
    pub is_configuration_open: bool,
    /// `--registry-double-encoding`: in the catalogue, types and paths of methods are JSON lists
    /// inside a string.
    pub methods_double_encoded: bool,
    /// `--registry-shared-services`: the services that consumers of every tenant can discover.
    pub shared_services: BTreeSet<String>,
    /// `--registry-instance-properties`: the properties that every instance gets.
    pub instance_properties: BTreeMap<String, String>,
}

impl RegistryConfig {
    /// Whether the node serves the registry on other ports than that of the HTTP API.
    pub fn has_own_ports(&self) -> bool {
        !self.ports.is_empty() || self.nacos_ports.is_some()
    }
}

/// `--registry-scope`: where the node's app is registered, and where the services that it calls are
/// looked for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegistryScope {
    /// The domain, which identifies the tenant together with `project`. Not empty.
    pub domain: String,
    /// A part of the domain. Not empty.
    pub project: String,
    /// The application that the service belongs to. Default: `default`.
    pub application: String,
    /// The environment, or empty for none.
    pub environment: String,
}

impl RegistryScope {
    /// Whether the domain is that of this namespace, or the default one.
    pub fn is_within(&self, namespace: &str) -> bool {
        self.domain == namespace || self.domain == Self::default().domain
    }
}

impl Default for RegistryScope {
    fn default() -> Self {
        let name = || "default".to_owned();
        Self {
            domain: name(),
            project: name(),
            application: name(),
            environment: String::new(),
        }
    }
}

/// `--registry-accounts`: whether callers of the registry need an account.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum AccountsConfig {
    /// The cluster's setting does not change.
    #[default]
    Unchanged,
    /// On, for the whole cluster. The account `root` gets this password when it is created.
    On {
        /// The password in plain text. It does not change the password of an existing account.
        root_password: String,
    },
    /// Off, for the whole cluster.
    Off,
}
