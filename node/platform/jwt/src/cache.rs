//! The keys that one server publishes.
//!
//! The first request with a token fetches them, so a node starts while the server is away. They are
//! fetched again when they are old, or when a token names an unknown key. One fetch runs at a time.
//! Without keys, or with keys that are too old, no token is accepted.

use std::sync::Arc;
use std::time::Duration;

use callboard_util::Instant;
use futures_util::lock::Mutex as AsyncMutex;
use parking_lot::Mutex;

use crate::keys::{WebKey, named};

#[derive(Debug)]
struct KnownKeys {
    keys: Arc<[WebKey]>,
    received: Instant,
}

/// One key set, shared by all requests that need it.
#[derive(Debug)]
pub struct KeyCache {
    fresh: Duration,
    known: Mutex<Option<KnownKeys>>,
    /// When the last fetch ended. The request that fetches holds the lock.
    fetched: AsyncMutex<Option<Instant>>,
}

impl KeyCache {
    /// How long keys count while their server does not answer. It may have withdrawn one.
    pub const USABLE: Duration = Duration::from_secs(60 * 60);
    /// The least time from the end of a fetch to the next one. So the requests that have waited do
    /// not fetch again.
    pub const PAUSE: Duration = Duration::from_secs(5);

    /// Keys that are older than `fresh` are fetched again.
    pub fn new(fresh: Duration) -> Self {
        debug_assert!(
            fresh <= Self::USABLE,
            "keys are fetched again while they still count"
        );
        Self {
            fresh,
            known: Mutex::new(None),
            fetched: AsyncMutex::new(None),
        }
    }

    /// The keys for a token with this `kid`. `None`: the server has not answered with a key set.
    ///
    /// `fetch` must limit its own time. A fetch that is dropped with its request does not count.
    /// Otherwise a client could prevent every fetch.
    pub async fn current<F: Future<Output = Option<Vec<WebKey>>>>(
        &self,
        id: Option<&str>,
        now: impl Fn() -> Instant,
        fetch: impl FnOnce() -> F,
    ) -> Option<Arc<[WebKey]>> {
        let permit = if self.has_key(id, self.fresh, now()) {
            None
        } else if self.has_key(id, Self::USABLE, now()) {
            // Only one request waits. The others use the old keys.
            self.fetched.try_lock()
        } else {
            Some(self.fetched.lock().await)
        };
        if let Some(mut fetched) = permit
            && fetched.is_none_or(|ended| now().saturating_since(ended) >= Self::PAUSE)
        {
            if let Some(keys) = fetch().await {
                *self.known.lock() = Some(KnownKeys {
                    keys: keys.into(),
                    received: now(),
                });
            }
            *fetched = Some(now());
        }
        self.not_older(Self::USABLE, now())
    }

    fn has_key(&self, id: Option<&str>, age: Duration, now: Instant) -> bool {
        self.not_older(age, now)
            .is_some_and(|keys| named(&keys, id).next().is_some())
    }

    fn not_older(&self, age: Duration, now: Instant) -> Option<Arc<[WebKey]>> {
        let known = self.known.lock();
        known
            .as_ref()
            .filter(|known| now.saturating_since(known.received) <= age)
            .map(|known| known.keys.clone())
    }
}
