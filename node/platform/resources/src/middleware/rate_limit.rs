//! `middleware.http.ratelimit`: a token bucket for each client and path. A bucket holds the
//! requests of one second.
//!
//! As in Dapr, `X-Forwarded-For` and `X-Real-IP` name the client. So the limit stops an attacker
//! only behind a proxy that sets these headers.
//!
//! Source: Dapr's reference page "Rate limiting".

use std::hash::{BuildHasher, RandomState};
use std::net::{IpAddr, Ipv6Addr};

use callboard_http::escaping::clean;
use callboard_policy::path_readings::decode_fully;
use callboard_util::Instant;
use http::HeaderMap;
use http::header::{HeaderName, HeaderValue};
use lru::LruCache;
use parking_lot::Mutex;

use super::component::MiddlewareSettings;

const RATE_SETTING: &str = "maxRequestsPerSecond";
const DEFAULT_RATE: f64 = 100.0;
/// The maximum number of buckets, which needs a limit because clients choose their paths. Beyond
/// it, the least recently used bucket is evicted.
const MAX_BUCKETS: usize = 16_384;

#[derive(Debug)]
pub(super) struct ClientRates {
    per_second: f64,
    hasher: RandomState,
    /// The remaining tokens of each bucket and when it was last refilled, by the hash of client and
    /// path.
    buckets: Mutex<LruCache<u64, (f64, Instant)>>,
}

impl ClientRates {
    pub(crate) fn new(settings: &MiddlewareSettings) -> Result<Self, String> {
        let per_second = match (settings.get(RATE_SETTING), settings.0.first()) {
            (Some(text), _) => text
                .trim()
                .parse::<f64>()
                .ok()
                .filter(|rate| rate.is_finite() && *rate > 0.0),
            (None, Some((other, _))) => {
                return Err(format!("there is no setting {other}: write {RATE_SETTING}"));
            }
            (None, None) => Some(DEFAULT_RATE),
        };
        let per_second = per_second
            .ok_or_else(|| format!("metadata property {RATE_SETTING} must be a positive value"))?;

        Ok(Self {
            per_second,
            hasher: RandomState::new(),
            buckets: Mutex::new(LruCache::unbounded()),
        })
    }

    /// Counts a request, and returns how many more may follow at once. `None`: this one is over the
    /// limit.
    pub fn take(&self, client: &str, path: &str, now: Instant) -> Option<u64> {
        // All spellings of a path share one bucket.
        let key = self
            .hasher
            .hash_one((client, clean(&decode_fully(path)).trim_end_matches('/')));
        let capacity = self.per_second.max(1.0).floor();

        let mut buckets = self.buckets.lock();
        if buckets.len() >= MAX_BUCKETS && !buckets.contains(&key) {
            buckets.pop_lru();
        }
        let (tokens, refilled_at) = buckets.get_or_insert_mut(key, || (capacity, now));
        *tokens = capacity
            .min(*tokens + now.saturating_since(*refilled_at).as_secs_f64() * self.per_second);
        *refilled_at = now.max(*refilled_at);

        if *tokens < 1.0 {
            return None;
        }
        *tokens -= 1.0;
        Some(*tokens as u64)
    }

    /// Adds the headers that tell a client its limit.
    pub fn add_headers(&self, remaining: Option<u64>, headers: &mut HeaderMap) {
        for (name, text) in [
            ("x-rate-limit-limit", format!("{:.2}", self.per_second)),
            ("x-rate-limit-duration", "1".to_owned()),
            ("ratelimit-limit", self.per_second.round().to_string()),
            ("ratelimit-reset", "1".to_owned()),
            ("ratelimit-remaining", remaining.unwrap_or(0).to_string()),
        ] {
            if let Ok(value) = HeaderValue::try_from(text) {
                headers.insert(HeaderName::from_static(name), value);
            }
        }
    }
}

/// Identifies the client of a request. All IPv6 addresses of one /64 network are one client.
pub(super) fn client_key(headers: &HeaderMap, peer: Option<IpAddr>) -> String {
    // The last entry is from the nearest proxy. The client may have written the earlier ones.
    let last_entry = |name: &str| {
        headers
            .get_all(name)
            .iter()
            .next_back()?
            .to_str()
            .ok()?
            .rsplit(',')
            .next()
            .map(str::trim)
    };
    let forwarded = ["x-forwarded-for", "x-real-ip"]
        .into_iter()
        .filter_map(last_entry)
        .find(|text| !text.is_empty());

    let address = forwarded.map_or(peer, |text| text.parse().ok());
    match address.map(|address| address.to_canonical()) {
        Some(IpAddr::V4(address)) => address.to_string(),
        Some(IpAddr::V6(address)) => {
            Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64)).to_string()
        }
        None => forwarded.unwrap_or_default().to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::super::settings;
    use super::*;

    #[test]
    fn each_client_has_the_requests_of_one_second_for_each_path() {
        let rates = ClientRates::new(&settings(&[("MaxRequestsPerSecond", "2")])).unwrap();
        let take = |client: &str, path: &str, millis: u64| {
            rates.take(client, path, Instant(millis * 1_000))
        };
        assert_eq!(
            ["/x", "//x/", "/%78"].map(|path| take("a", path, 0)),
            [Some(1), Some(0), None]
        );
        assert_eq!([take("b", "/x", 0), take("a", "/y", 0)], [Some(1); 2]);
        assert_eq!(
            [400, 600, 600, 9_000].map(|millis| take("a", "/x", millis)),
            [None, Some(0), None, Some(1)]
        );
        for number in 0..=MAX_BUCKETS {
            take("a", &number.to_string(), 9_000);
        }
        assert_eq!(rates.buckets.lock().len(), MAX_BUCKETS);
    }

    #[test]
    fn a_rate_must_be_positive_and_have_its_name() {
        for setting in [
            (RATE_SETTING, "0"),
            (RATE_SETTING, "-1"),
            (RATE_SETTING, "NaN"),
            (RATE_SETTING, ""),
            ("maxRequestPerSecond", "1"),
        ] {
            assert!(
                ClientRates::new(&settings(&[setting])).is_err(),
                "{setting:?}"
            );
        }
        assert_eq!(
            ClientRates::new(&settings(&[]))
                .unwrap()
                .take("a", "/", Instant::ZERO),
            Some(99)
        );
    }

    #[test]
    fn the_headers_of_a_proxy_name_the_client() {
        for (name, value, client) in [
            ("x-forwarded-for", "10.0.0.1, 10.0.0.2", "10.0.0.2"),
            ("x-real-ip", "2001:db8::7", "2001:db8::"),
            ("accept", "10.0.0.1", "127.0.0.1"),
        ] {
            let headers = HeaderMap::from_iter([(
                HeaderName::from_static(name),
                HeaderValue::from_static(value),
            )]);
            assert_eq!(client_key(&headers, Some([127, 0, 0, 1].into())), client);
        }
    }
}
