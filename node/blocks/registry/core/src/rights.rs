//! What roles permit, and what a token allows.
//!
//! An enrolled gateway has neither the accounts nor the key that signs tokens. It asks a storage
//! node about each token, and adds the [`TokenVerdict`] to the request.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Allows these verbs on these resources.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RolePermission {
    pub resources: Vec<PermittedResource>,
    /// `get`, `create`, `update`, `delete`, or `*` for all.
    pub verbs: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PermittedResource {
    #[serde(rename = "type")]
    pub kind: String,
    /// The labels that a service must all have. If empty, every resource of the type matches.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
}

/// The account that the token names, with its current roles and domains.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallerAccount {
    pub name: String,
    pub roles: Vec<String>,
    pub domains: Vec<String>,
}

/// What a node that has the accounts says about a token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TokenVerdict {
    /// The token is valid until it expires, or until accounts or roles change.
    Valid {
        /// The account to which it was issued.
        account: CallerAccount,
        /// The combined permissions of the account's roles.
        permissions: Vec<RolePermission>,
        /// The last second in which it is valid, since the Unix epoch.
        expires_at: i64,
    },
    /// The client gets this response.
    Refused {
        /// The HTTP status.
        status: u16,
        /// The error, as JSON.
        body: String,
    },
}
