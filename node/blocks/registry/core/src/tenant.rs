//! The tenant to which rows of the registry belong: a domain, and a project in it.

use serde::{Deserialize, Serialize};

/// The maximum length of the name of a domain or a project, in bytes. Both are a part of each key.
pub const MAX_TENANT_NAME: usize = 256;

/// The owner of data. Requests of one tenant do not see the data of another.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Tenant {
    /// The domain. Most APIs take it from `X-Domain-Name`, and use `default` without that header.
    pub domain: String,
    /// The project within the domain. Most APIs take it from the path.
    pub project: String,
}

impl Tenant {
    /// Returns `domain/project`, as in the `tenant` fields of the API.
    pub fn name(&self) -> String {
        format!("{}/{}", self.domain, self.project)
    }
}
