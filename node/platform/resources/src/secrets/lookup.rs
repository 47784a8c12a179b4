//! The results and errors of a secret lookup.

use std::collections::BTreeMap;

use crate::kubernetes_api::KubernetesError;

/// The values of one secret, by key.
pub type SecretTexts = BTreeMap<String, String>;

/// Why a store returns no secret. The message contains no secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SecretLookupError {
    /// No store has this name.
    #[error("there is no such store")]
    UnknownStore,
    /// The store could not be loaded, for this reason.
    #[error("{0}")]
    UnusableStore(String),
    /// The store has no secret of this name.
    #[error("secret {0} not found")]
    NotFound(String),
    /// Neither the request, the node nor the store names a namespace of Kubernetes.
    #[error(
        "namespace is missing: set the metadata namespace, the variable NAMESPACE, or \
         defaultNamespace"
    )]
    NoNamespace,
    /// No Secret or namespace of Kubernetes can have this name.
    #[error(
        "a name in Kubernetes has 1 to 253 small letters, digits, `-` and `.`, and begins with a \
         letter or digit"
    )]
    InvalidName,
    /// The Secret may have the tokens or keys of the cluster.
    #[error("no store reads the Secrets of Callboard and Helm, or one with the key join-token")]
    Reserved,
    /// The API server returned no Secret.
    #[error(transparent)]
    Kubernetes(#[from] KubernetesError),
}
