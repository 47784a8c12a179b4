//! Caches the public keys (JWKS) that one issuer of tokens publishes, so that verifying a token
//! seldom needs a network call.
//!
//! The first request with a token fetches them, so a node can start while the server is
//! unreachable. They are fetched again when they are old, or when a token names an unknown key. One
//! fetch runs at a time. Without keys, or with keys that are too old, no token is accepted.

use std::sync::Arc;
use std::time::Duration;

use callboard_util::Instant;
use futures_util::lock::Mutex as AsyncMutex;
use parking_lot::Mutex;

use crate::keys::{WebKey, find_by_id};

#[derive(Debug)]
struct CachedKeys {
    keys: Arc<[WebKey]>,
    received: Instant,
}

/// One key set, shared by all requests that need it.
#[derive(Debug)]
pub struct KeyCache {
    refresh_after: Duration,
    cached: Mutex<Option<CachedKeys>>,
    /// When the last fetch ended. The request that fetches holds the lock.
    last_fetch: AsyncMutex<Option<Instant>>,
}

impl KeyCache {
    /// How long keys stay valid while their server does not respond. The time is limited because
    /// the server may have withdrawn a key.
    pub const MAX_AGE: Duration = Duration::from_secs(60 * 60);
    /// The minimum time between the end of a fetch and the next one, so that the requests that have
    /// waited do not fetch again.
    pub const MIN_FETCH_INTERVAL: Duration = Duration::from_secs(5);

    /// Creates an empty cache that fetches keys again when they are older than `refresh_after`.
    pub fn new(refresh_after: Duration) -> Self {
        debug_assert!(
            refresh_after <= Self::MAX_AGE,
            "keys are fetched again while they still count"
        );
        Self {
            refresh_after,
            cached: Mutex::new(None),
            last_fetch: AsyncMutex::new(None),
        }
    }

    /// Returns the keys for a token with this `kid`, fetching them if needed. Returns `None` if the
    /// server has not provided a key set.
    ///
    /// `fetch` must limit its own time. A fetch that is dropped with its request does not delay the
    /// next one. Otherwise a client that keeps disconnecting could prevent every fetch.
    pub async fn current<F: Future<Output = Option<Vec<WebKey>>>>(
        &self,
        id: Option<&str>,
        now: impl Fn() -> Instant,
        fetch: impl FnOnce() -> F,
    ) -> Option<Arc<[WebKey]>> {
        let fetch_lock = if self.has_key(id, self.refresh_after, now()) {
            None
        } else if self.has_key(id, Self::MAX_AGE, now()) {
            // Only one request waits. The others use the old keys.
            self.last_fetch.try_lock()
        } else {
            Some(self.last_fetch.lock().await)
        };

        if let Some(mut last_fetch) = fetch_lock
            && last_fetch
                .is_none_or(|ended| now().saturating_since(ended) >= Self::MIN_FETCH_INTERVAL)
        {
            if let Some(keys) = fetch().await {
                *self.cached.lock() = Some(CachedKeys {
                    keys: keys.into(),
                    received: now(),
                });
            }
            *last_fetch = Some(now());
        }

        self.keys_with_max_age(Self::MAX_AGE, now())
    }

    fn has_key(&self, id: Option<&str>, max_age: Duration, now: Instant) -> bool {
        self.keys_with_max_age(max_age, now)
            .is_some_and(|keys| find_by_id(&keys, id).next().is_some())
    }

    fn keys_with_max_age(&self, max_age: Duration, now: Instant) -> Option<Arc<[WebKey]>> {
        let cached = self.cached.lock();
        cached
            .as_ref()
            .filter(|cached| now.saturating_since(cached.received) <= max_age)
            .map(|cached| cached.keys.clone())
    }
}
