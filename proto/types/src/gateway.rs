//! The identity of an *enrolled gateway*: a node that has none of the cluster's keys, and has got
//! its certificate from a storage node.
//!
//! All other nodes are *full members*. They trust each other, and have no such identity.

use std::fmt;
use std::str::FromStr;

use crate::ProofId;

/// The work for which a gateway has enrolled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum GatewayRole {
    /// Serves one app, and reaches the data of that app's namespace.
    Sidecar,
    /// Passes requests from outside to the apps of all namespaces.
    Ingress,
}

impl GatewayRole {
    /// Returns the name in certificates, flags and the cluster API.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Sidecar => "sidecar",
            Self::Ingress => "ingress",
        }
    }
}

impl fmt::Display for GatewayRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The text is not the name of a [`GatewayRole`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UnknownGatewayRole;

impl fmt::Display for UnknownGatewayRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the role of a gateway is sidecar or ingress")
    }
}

impl std::error::Error for UnknownGatewayRole {}

impl FromStr for GatewayRole {
    type Err = UnknownGatewayRole;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        [Self::Sidecar, Self::Ingress]
            .into_iter()
            .find(|role| role.name() == text)
            .ok_or(UnknownGatewayRole)
    }
}

/// What an enrolled gateway has proven about itself. Its certificate says this, and its node id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GatewayIdentity {
    /// Decides which messages it may send.
    pub role: GatewayRole,
    /// The namespace of its app.
    pub namespace: String,
    /// The only app for which it speaks.
    pub app_id: String,
    /// The pod or the token with which it has enrolled.
    pub proof: ProofId,
}

impl GatewayIdentity {
    /// Whether it has the role of an ingress.
    pub fn is_ingress(&self) -> bool {
        self.role == GatewayRole::Ingress
    }

    /// Whether `namespace` is its own, whatever its role is.
    pub fn is_in(&self, namespace: &str) -> bool {
        self.namespace == namespace
    }

    /// Whether it speaks for this app.
    pub fn is_app(&self, namespace: &str, app_id: &str) -> bool {
        self.is_in(namespace) && self.app_id == app_id
    }

    /// Whether it may learn the names in `namespace`, such as those of actor types. An ingress
    /// needs those of all namespaces.
    pub fn may_see(&self, namespace: &str) -> bool {
        self.is_ingress() || self.is_in(namespace)
    }
}

impl fmt::Display for GatewayIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {}/{}", self.role, self.namespace, self.app_id)
    }
}
