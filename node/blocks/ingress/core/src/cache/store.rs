//! What flows ask of the node that reaches the cache.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{CacheCharge, CacheEntryId, CacheError, CacheRemoval, EncodedCacheValue};

/// The shared cache of the environment in which a flow runs.
pub trait CacheStore: Send + Sync {
    /// Sees every change that was acknowledged before, at any node. `None`: there is no such entry.
    ///
    /// # Errors
    ///
    /// The cluster does not answer within this time.
    fn look_up(
        &self,
        id: &CacheEntryId,
        timeout: Duration,
    ) -> impl Future<Output = Result<Option<EncodedCacheValue>, CacheError>> + Send;

    /// Returns when the entry is on disk.
    ///
    /// # Errors
    ///
    /// The proxy has used its budget, or the cluster does not answer.
    fn populate(&self, write: CacheWrite) -> impl Future<Output = Result<(), CacheError>> + Send;

    /// Removes entries, and the responses that nodes keep under the same keys.
    ///
    /// # Errors
    ///
    /// The cluster does not answer.
    fn invalidate(
        &self,
        removal: CacheRemoval,
    ) -> impl Future<Output = Result<(), CacheError>> + Send;
}

/// What is stored under an id. It is part of the disk format.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct CacheRow {
    /// The proxy that has written it.
    pub proxy: String,
    /// What `LookupCache` gets.
    pub value: EncodedCacheValue,
}

/// What `PopulateCache` asks for.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct CacheWrite {
    /// An entry with this id is replaced.
    pub id: CacheEntryId,
    /// The entry.
    pub row: CacheRow,
    /// It counts from the commit.
    pub time_to_live: Duration,
    /// How many bytes all entries of the proxy may take.
    pub budget: u64,
}

impl CacheRow {
    /// `None`: these bytes are no row.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes).ok()
    }

    /// What the row takes of its proxy's budget. `expires_at`: in milliseconds since 1970.
    pub fn charge(&self, expires_at: i64) -> CacheCharge {
        CacheCharge {
            proxy: self.proxy.clone(),
            value_bytes: self.value.size(),
            expires_at,
        }
    }
}
