//! The failures of the cache.

use serde::{Deserialize, Serialize};

/// Why the cache has not done what a flow has asked for. Clients may see the text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum CacheError {
    /// The cluster has not answered in time, or an entry cannot be read. A change may have had its
    /// effect.
    #[error("The cache is not available")]
    Unavailable,
    /// The proxy has used its budget. Nothing was changed.
    #[error("The cache of this proxy is full")]
    Full,
    /// Nothing was changed.
    #[error("The value is too large for the cache")]
    TooLarge,
}
