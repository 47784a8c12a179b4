//! The owner of rows: a domain, and a project in it.

use serde::{Deserialize, Serialize};

/// The longest name of a domain or a project, in bytes. Both are a part of each key.
pub const MAX_TENANT_NAME: usize = 256;

/// The owner of data. Requests of one tenant do not see the data of another.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Tenant {
    /// Most APIs take it from `X-Domain-Name`. Without one it is `default`.
    pub domain: String,
    /// A part of the domain. Most APIs take it from the path.
    pub project: String,
}

impl Tenant {
    /// As in `tenant` fields of the API.
    pub fn name(&self) -> String {
        format!("{}/{}", self.domain, self.project)
    }
}
