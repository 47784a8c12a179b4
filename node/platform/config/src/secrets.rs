//! Where a node finds the secrets of stores that are not local.

use std::path::PathBuf;

/// The settings of secret stores that no resource file has.
#[derive(Debug, Clone, Default)]
pub struct SecretsConfig {
    /// Access to the Kubernetes API, or `None` outside a pod.
    pub kubernetes: Option<KubernetesAccess>,
    /// `--mode=kubernetes`: in a pod, the store `kubernetes` exists without a file.
    pub is_kubernetes_mode: bool,
    /// `--disable-builtin-k8s-secret-store`: only resources read that store, and the app does not.
    pub hides_builtin_store: bool,
    /// `--secrets-from`.
    pub stand_in: Option<SecretsStandIn>,
}

/// How a pod reaches the API server of Kubernetes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KubernetesAccess {
    /// `KUBERNETES_SERVICE_HOST`.
    pub host: String,
    /// `KUBERNETES_SERVICE_PORT`.
    pub port: u16,
    /// The directory with `token` and `ca.crt`.
    pub credentials: PathBuf,
}

/// The substitute for each secret store that the node cannot reach.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SecretsStandIn {
    /// The node's environment variables.
    Env {
        /// The text before the secret's name in the name of its variable.
        prefix: String,
    },
    /// A JSON object. Each member is a secret: a text, or an object with a text for each key.
    File(PathBuf),
}
