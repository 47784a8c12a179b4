//! The shared cache in memory, for tests.

use std::collections::BTreeMap;
use std::time::Duration;

use super::TestIngress;
use crate::cache::{
    CacheEntryId, CacheError, CacheRemoval, CacheStore, CacheWrite, EncodedCacheValue,
};

/// What a [`TestIngress`] has in the shared cache. Nothing expires.
#[derive(Debug, Default)]
pub struct MemoryCache {
    values: BTreeMap<CacheEntryId, EncodedCacheValue>,
    /// The time to live of the latest entry.
    pub last_time_to_live: Duration,
    /// The error that every request fails with, if set.
    pub failure: Option<CacheError>,
}

impl CacheStore for TestIngress {
    async fn look_up(
        &self,
        id: &CacheEntryId,
        _: Duration,
    ) -> Result<Option<EncodedCacheValue>, CacheError> {
        let cache = self.shared_cache.lock();
        if let Some(error) = cache.failure {
            return Err(error);
        }
        Ok(cache.values.get(id).cloned())
    }

    async fn populate(&self, write: CacheWrite) -> Result<(), CacheError> {
        let mut cache = self.shared_cache.lock();
        if let Some(error) = cache.failure {
            return Err(error);
        }
        cache.last_time_to_live = write.time_to_live;
        cache.values.insert(write.id, write.row.value);
        Ok(())
    }

    async fn invalidate(&self, removal: CacheRemoval) -> Result<(), CacheError> {
        let mut cache = self.shared_cache.lock();
        if let Some(error) = cache.failure {
            return Err(error);
        }
        cache.values.retain(|id, _| !removal.covers(id));
        self.cache
            .lock()
            .retain(|key, _| !removal.covers(&key.cache_id()));
        Ok(())
    }
}
