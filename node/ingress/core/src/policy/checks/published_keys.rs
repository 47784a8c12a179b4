//! The key sets that a `VerifyJWT` fetches from URLs. They are calls of the flow, under the same guard as callouts.
//!
//! A set is fetched again when it is old, or when a token names an unknown key. One fetch runs at a time for each URL,
//! and the next one begins [`PAUSE`] after its end at the earliest.

use std::sync::Arc;
use std::time::Duration;

use callboard_engine::policy::web_keys::{WebKey, key_set, named};
use callboard_engine::work::parse_json;
use indexmap::IndexMap;
use parking_lot::Mutex;

use crate::message::HttpMessage;
use crate::outside::{AnswerUse, Outside};
use crate::target::TargetUrl;
use crate::target::exchange::PreparedCall;
use crate::variable::context::FlowClock;

/// After this many milliseconds the keys are fetched again, as at the vendor.
const FRESH: i64 = 300_000;
/// How many milliseconds keys count while their server does not answer. It may have withdrawn one.
const USABLE: i64 = 3_600_000;
/// In milliseconds.
const PAUSE: i64 = 5_000;
const TIMEOUT: Duration = Duration::from_secs(10);
const MAX_DOCUMENT: u64 = 256 << 10;
/// A variable can name many URLs. The set that was used longest ago is dropped.
const MAX_SETS: usize = 64;

#[derive(Debug, Default)]
struct PublishedSet {
    /// The keys, and when they came.
    known: Mutex<Option<(Arc<[WebKey]>, i64)>>,
    /// When the last fetch ended. The request that fetches holds the lock.
    fetched: futures_util::lock::Mutex<Option<i64>>,
}

impl PublishedSet {
    fn not_older(&self, age: i64, now: i64) -> Option<Arc<[WebKey]>> {
        self.known.lock().as_ref().filter(|(_, came)| now - came <= age).map(|(keys, _)| keys.clone())
    }
}

/// The sets of one policy, by URL. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct PublishedKeys(Arc<Mutex<IndexMap<String, Arc<PublishedSet>>>>);

impl PublishedKeys {
    /// The keys for a token with this `kid`. `None`: the server has not answered with a key set.
    pub async fn current(
        &self,
        url: TargetUrl,
        id: &str,
        clock: &dyn FlowClock,
        outside: &impl Outside,
    ) -> Option<Arc<[WebKey]>> {
        let set = self.set_of(&url.text);
        let has_key =
            |age: i64| set.not_older(age, clock.steady()).is_some_and(|keys| named(&keys, Some(id)).next().is_some());
        let turn = if has_key(FRESH) {
            None
        } else if has_key(USABLE) {
            // Only one request waits. The others use the old keys.
            set.fetched.try_lock()
        } else {
            Some(set.fetched.lock().await)
        };
        if let Some(mut fetched) = turn
            && fetched.is_none_or(|ended| clock.steady() - ended >= PAUSE)
        {
            if let Some(keys) = fetch(url, clock, outside).await {
                *set.known.lock() = Some((keys.into(), clock.steady()));
            }
            // A fetch that ends with its client does not count. Otherwise a client could prevent every fetch.
            *fetched = Some(clock.steady());
        }
        set.not_older(USABLE, clock.steady())
    }

    fn set_of(&self, url: &str) -> Arc<PublishedSet> {
        let mut sets = self.0.lock();
        let (url, set) = sets.shift_remove_entry(url).unwrap_or_else(|| (url.to_owned(), Arc::default()));
        if sets.len() >= MAX_SETS {
            sets.shift_remove_index(0);
        }
        sets.insert(url, set.clone());
        set
    }
}

async fn fetch(url: TargetUrl, clock: &dyn FlowClock, outside: &impl Outside) -> Option<Vec<WebKey>> {
    let mut call = PreparedCall::of_url(url, HttpMessage::request(), AnswerUse::Whole(MAX_DOCUMENT));
    call.timeout = TIMEOUT;
    let answer = call.send(outside, clock, call.ends_at(clock)).await.answer.ok()?;
    keys_in(answer.bytes().filter(|_| answer.status.is_success())?)
}

/// `None`: the document is no key set.
pub fn keys_in(document: &[u8]) -> Option<Vec<WebKey>> {
    key_set(&parse_json(document).ok()?)
}
