//! Gives the flow of an API proxy the shared cache of its environment.
//!
//! A *flow* is the sequence of policies that a request passes through, and an *environment* holds
//! the settings with which proxies run. `RequestOutside` does the I/O of one request.

use std::time::Duration;

use callboard_ingress_core::cache::{
    CacheEntryId, CacheError, CacheRemoval, CacheStore, CacheWrite, EncodedCacheValue,
};

use super::RequestOutside;

impl CacheStore for RequestOutside {
    async fn look_up(
        &self,
        id: &CacheEntryId,
        timeout: Duration,
    ) -> Result<Option<EncodedCacheValue>, CacheError> {
        self.ingress
            .caches
            .look_up(&self.served.environment.settings.name, id, timeout)
            .await
    }

    async fn populate(&self, write: CacheWrite) -> Result<(), CacheError> {
        self.ingress
            .caches
            .populate(&self.served.environment.settings.name, write)
            .await
    }

    async fn invalidate(&self, removal: CacheRemoval) -> Result<(), CacheError> {
        self.ingress
            .caches
            .invalidate(&self.served.environment.settings.name, removal)
            .await
    }
}
