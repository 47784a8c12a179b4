//! The failures of the cache that API proxies share across all nodes.

use serde::{Deserialize, Serialize};

/// Why a cache operation failed. Clients may see the text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum CacheError {
    /// The cluster did not respond in time, or an entry cannot be read. A change may still have
    /// been applied.
    #[error("The cache is not available")]
    Unavailable,
    /// The proxy has used its budget. Nothing was changed.
    #[error("The cache of this proxy is full")]
    Full,
    /// The value exceeds the size limit. Nothing was changed.
    #[error("The value is too large for the cache")]
    TooLarge,
}
