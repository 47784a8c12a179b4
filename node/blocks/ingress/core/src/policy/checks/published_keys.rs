//! Fetches and caches the JSON Web Key Sets that a `VerifyJWT` policy names by URL.
//!
//! A fetch is an outgoing call of the flow, so its destination is restricted like that of a
//! `ServiceCallout`.

use std::sync::Arc;
use std::time::Duration;

use callboard_jwt::KeyCache;
use callboard_jwt::keys::{WebKey, parse_key_set};
use callboard_util::Instant;
use callboard_util::work::parse_json;
use indexmap::IndexMap;
use parking_lot::Mutex;

use crate::message::HttpMessage;
use crate::outside::{Outside, ResponseUse};
use crate::target::TargetUrl;
use crate::target::exchange::PreparedCall;
use crate::variable::context::FlowClock;

/// After this time the keys are fetched again, as in Apigee.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5 * 60);
const TIMEOUT: Duration = Duration::from_secs(10);
const MAX_DOCUMENT_BYTES: u64 = 256 << 10;
/// The maximum number of cached sets, since a variable can name many URLs. The least recently used
/// set is evicted.
const MAX_SETS: usize = 64;

/// The sets of one policy, by URL. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct PublishedKeys(Arc<Mutex<IndexMap<String, Arc<KeyCache>>>>);

impl PublishedKeys {
    /// Returns the keys for a token with this `kid`, or `None` if the server has not responded with
    /// a key set.
    pub async fn current(
        &self,
        url: TargetUrl,
        key_id: Option<&str>,
        clock: &dyn FlowClock,
        outside: &impl Outside,
    ) -> Option<Arc<[WebKey]>> {
        let cache = self.cache_for(&url.text);
        let now = move || {
            Instant(
                u64::try_from(clock.steady())
                    .unwrap_or(0)
                    .saturating_mul(1_000),
            )
        };
        cache
            .current(key_id, now, move || fetch(url, clock, outside))
            .await
    }

    /// Returns the cache for `url`, and marks it as the most recently used.
    fn cache_for(&self, url: &str) -> Arc<KeyCache> {
        let mut sets = self.0.lock();
        let (url, set) = sets
            .shift_remove_entry(url)
            .unwrap_or_else(|| (url.to_owned(), Arc::new(KeyCache::new(REFRESH_INTERVAL))));
        if sets.len() >= MAX_SETS {
            sets.shift_remove_index(0);
        }
        sets.insert(url, set.clone());
        set
    }
}

async fn fetch(
    url: TargetUrl,
    clock: &dyn FlowClock,
    outside: &impl Outside,
) -> Option<Vec<WebKey>> {
    let mut call = PreparedCall::for_url(
        url,
        HttpMessage::request(),
        ResponseUse::Whole(MAX_DOCUMENT_BYTES),
    );
    call.timeout = TIMEOUT;
    let response = call
        .send(outside, clock, call.ends_at(clock))
        .await
        .response
        .ok()?;

    if !response.status.is_success() {
        return None;
    }
    parse_jwks(response.bytes()?)
}

/// Parses a JSON Web Key Set. Returns `None` if the document is not one.
pub fn parse_jwks(document: &[u8]) -> Option<Vec<WebKey>> {
    parse_key_set(&parse_json(document).ok()?)
}
