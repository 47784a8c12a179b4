//! The id that all calls of one reentrant call chain share.

use std::fmt;
use std::sync::Arc;

/// The name of a call chain. The limit on the size of headers limits its length.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ReentrancyId(pub Arc<str>);

impl ReentrancyId {
    /// The value of the header `Dapr-Reentrancy-Id`.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl<T: Into<Arc<str>>> From<T> for ReentrancyId {
    fn from(id: T) -> Self {
        Self(id.into())
    }
}

impl fmt::Display for ReentrancyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
