//! The interface through which the flows of API proxies access the cache that all nodes share. The
//! node implements it, since this crate does no I/O.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{CacheCharge, CacheEntryId, CacheError, CacheRemoval, EncodedCacheValue};

/// The shared cache of the environment in which a flow runs.
pub trait CacheStore: Send + Sync {
    /// Reads an entry, if it exists. The read sees every change that any node has acknowledged
    /// before.
    ///
    /// # Errors
    ///
    /// The cluster does not respond within `timeout`.
    fn look_up(
        &self,
        id: &CacheEntryId,
        timeout: Duration,
    ) -> impl Future<Output = Result<Option<EncodedCacheValue>, CacheError>> + Send;

    /// Writes an entry, and returns once it is on disk.
    ///
    /// # Errors
    ///
    /// The proxy has used its budget, or the cluster does not respond.
    fn populate(&self, write: CacheWrite) -> impl Future<Output = Result<(), CacheError>> + Send;

    /// Removes entries, and the responses that `ResponseCache` keeps on each node under the same
    /// keys.
    ///
    /// # Errors
    ///
    /// The cluster does not respond.
    fn invalidate(
        &self,
        removal: CacheRemoval,
    ) -> impl Future<Output = Result<(), CacheError>> + Send;
}

/// The record stored under an id. It is part of the disk format.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct CacheRow {
    /// The proxy that has written it.
    pub proxy: String,
    /// The value that `LookupCache` returns.
    pub value: EncodedCacheValue,
}

/// A write request of `PopulateCache`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct CacheWrite {
    /// The id of the entry. An existing entry with this id is replaced.
    pub id: CacheEntryId,
    /// The entry.
    pub row: CacheRow,
    /// The lifetime of the entry, measured from the commit.
    pub time_to_live: Duration,
    /// How many bytes all entries of the proxy may take.
    pub budget: u64,
}

impl CacheRow {
    /// Decodes a row. Returns `None` if the bytes are invalid.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes).ok()
    }

    /// Returns the row's charge against its proxy's budget. `expires_at` is in milliseconds
    /// since 1970.
    pub fn charge(&self, expires_at: i64) -> CacheCharge {
        CacheCharge {
            proxy: self.proxy.clone(),
            value_bytes: self.value.size(),
            expires_at,
        }
    }
}
