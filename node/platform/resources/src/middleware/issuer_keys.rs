//! Fetches the public keys of an issuer, with which the bearer middleware verifies its tokens.
//!
//! The [`KeyCache`] says when they are fetched. Clients cannot cause more than one fetch in each
//! [`KeyCache::MIN_FETCH_INTERVAL`], even if they disconnect early.
//!
//! Source: OpenID Connect Discovery 1.0, section 4.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use callboard_http::body::Body;
use callboard_http::client::forward_proxy::ForwardProxies;
use callboard_http::client::http1::{ALWAYS_OPEN, Http1Pool, HttpExchange, PoolLimits};
use callboard_http::client::net::{ServerAddress, TlsTarget};
use callboard_http::client::tls;
use callboard_jwt::KeyCache;
use callboard_jwt::keys::{WebKey, parse_key_set};
use callboard_util::Instant;
use callboard_util::work::parse_json;
use http::header::{HOST, LOCATION, PROXY_AUTHORIZATION, USER_AGENT};
use http::{Request, Response, StatusCode, Uri};
use serde_json::Value;
use tokio::sync::Mutex;
use tokio_rustls::rustls::pki_types::ServerName;

/// After this time the keys are fetched again, as in Dapr.
const REFRESH_AFTER: Duration = Duration::from_secs(10 * 60);
/// The time for one fetch, with discovery and redirects.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_DOCUMENT_BYTES: u64 = 1 << 20;
const MAX_REDIRECTS: usize = 3;
const SINGLE_CONNECTION: PoolLimits = PoolLimits {
    max_connections: 1,
    max_idle: 1,
    idle_timeout: KeyCache::MIN_FETCH_INTERVAL,
    max_head_bytes: 64 << 10,
};

type KeysFuture = Pin<Box<dyn Future<Output = Result<Vec<WebKey>, String>> + Send>>;

struct KeyFetch {
    started_at: Instant,
    keys: KeysFuture,
}

pub(super) struct IssuerKeys {
    pub issuer: String,
    /// `jwksURL`. `None`: the issuer's discovery document names it.
    url: Option<Uri>,
    cache: KeyCache,
    /// The fetch in progress. If its client disconnects, the next request continues the fetch.
    /// Otherwise a client could cancel every fetch.
    running: Mutex<Option<KeyFetch>>,
}

impl fmt::Debug for IssuerKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.issuer)
    }
}

impl IssuerKeys {
    pub(crate) fn new(issuer: &str, url: Option<&str>) -> Result<Self, String> {
        let url = url.map(parse_url).transpose()?;
        if url.is_none() {
            // Validate the issuer now, so that the error does not wait for the first request.
            discovery_url(issuer)?;
        }
        Ok(Self {
            issuer: issuer.to_owned(),
            url,
            cache: KeyCache::new(REFRESH_AFTER),
            running: Mutex::new(None),
        })
    }

    /// Returns the keys for a token with this `kid`, or `None` if the issuer has not responded.
    pub async fn current(
        &self,
        id: Option<&str>,
        now: impl Fn() -> Instant + Copy,
    ) -> Option<Arc<[WebKey]>> {
        self.cache.current(id, now, move || self.fetch(now())).await
    }

    async fn fetch(&self, now: Instant) -> Option<Vec<WebKey>> {
        let mut running = self.running.lock().await;
        // Discard a fetch that was abandoned long ago, because its response may be out of date.
        running.take_if(|fetch| now.saturating_since(fetch.started_at) >= FETCH_TIMEOUT);

        let start = || KeyFetch {
            started_at: now,
            keys: Box::pin(fetch_with_timeout(self.issuer.clone(), self.url.clone())),
        };
        let fetched = running.get_or_insert_with(start).keys.as_mut().await;
        *running = None;

        if let Err(error) = &fetched {
            tracing::warn!(
                issuer = self.issuer,
                "the keys for bearer tokens cannot be fetched: {error}"
            );
        }
        fetched.ok()
    }
}

async fn fetch_with_timeout(issuer: String, url: Option<Uri>) -> Result<Vec<WebKey>, String> {
    tokio::time::timeout(FETCH_TIMEOUT, fetch_keys(&issuer, url))
        .await
        .map_err(|_| "no answer in time".to_owned())?
}

async fn fetch_keys(issuer: &str, url: Option<Uri>) -> Result<Vec<WebKey>, String> {
    let url = match url {
        Some(url) => url,
        None => {
            let discovery = fetch_json(discovery_url(issuer)?).await?;
            if discovery["issuer"].as_str() != Some(issuer) {
                return Err(format!(
                    "the discovery document is of the issuer {}",
                    discovery["issuer"]
                ));
            }
            parse_url(
                discovery["jwks_uri"]
                    .as_str()
                    .ok_or("the discovery document has no jwks_uri")?,
            )?
        }
    };

    parse_key_set(&fetch_json(url).await?).ok_or_else(|| "the answer is not a key set".to_owned())
}

fn discovery_url(issuer: &str) -> Result<Uri, String> {
    parse_url(&format!(
        "{}/.well-known/openid-configuration",
        issuer.trim_end_matches('/')
    ))
}

fn parse_url(text: &str) -> Result<Uri, String> {
    let is_absolute =
        |url: &Uri| matches!(url.scheme_str(), Some("http" | "https")) && url.host().is_some();
    text.parse::<Uri>()
        .ok()
        .filter(is_absolute)
        .ok_or_else(|| format!("{text:?} is not a URL with http or https"))
}

/// Reads a JSON document. A redirect never leads from `https` to `http`.
async fn fetch_json(mut url: Uri) -> Result<Value, String> {
    for _ in 0..=MAX_REDIRECTS {
        let (head, body) = get(&url)
            .await
            .map_err(|error| format!("{url}: {error}"))?
            .into_parts();
        if head.status == StatusCode::OK {
            let bytes = body
                .collect(MAX_DOCUMENT_BYTES)
                .await
                .map_err(|error| format!("{url}: {error}"))?;
            let bytes = bytes.ok_or_else(|| format!("{url}: the answer is too large"))?;
            return parse_json(&bytes).map_err(|error| format!("{url}: {error}"));
        }

        let location = head
            .headers
            .get(LOCATION)
            .and_then(|value| value.to_str().ok());
        let location = match location {
            Some(location) if head.status.is_redirection() => location,
            Some(_) | None => return Err(format!("{url}: {}", head.status)),
        };
        let next = match (url.scheme(), url.authority()) {
            (Some(scheme), Some(host)) if location.starts_with('/') => {
                parse_url(&format!("{scheme}://{host}{location}"))?
            }
            (_, _) => parse_url(location)?,
        };

        if is_secure(&url) && !is_secure(&next) {
            return Err(format!("{url}: a redirect leads to a URL without TLS"));
        }
        url = next;
    }
    Err(format!("{url}: too many redirects"))
}

fn is_secure(url: &Uri) -> bool {
    url.scheme_str() == Some("https")
}

async fn get(url: &Uri) -> anyhow::Result<Response<HttpExchange>> {
    let host = url.host().unwrap_or_default();
    let (tls, default_port) = if is_secure(url) {
        let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned())?;
        (
            Some(TlsTarget {
                config: tls::public(),
                name,
            }),
            443,
        )
    } else {
        (None, 80)
    };

    let authority = url
        .port_u16()
        .map_or_else(|| host.to_owned(), |port| format!("{host}:{port}"));
    let port = url.port_u16().unwrap_or(default_port);
    let address = ServerAddress {
        host: host.to_owned(),
        port,
        tls,
        timeout: FETCH_TIMEOUT,
        is_external: true,
    };
    let route = ForwardProxies::read(|name| std::env::var(name).ok()).route(address);

    let query = url
        .query()
        .map(|query| format!("?{query}"))
        .unwrap_or_default();
    let origin = if route.absolute_form_proxy().is_some() {
        format!("http://{authority}")
    } else {
        String::new()
    };
    let mut request = Request::get(format!("{origin}{}{query}", url.path()))
        .header(HOST, authority)
        .header(USER_AGENT, "callboard")
        .body(Body::empty())?;
    if let Some(credentials) = route
        .absolute_form_proxy()
        .and_then(|proxy| proxy.credentials.clone())
    {
        request
            .headers_mut()
            .insert(PROXY_AUTHORIZATION, credentials);
    }

    let pool = Http1Pool::new(route, SINGLE_CONNECTION);
    Ok(pool.send(request, ALWAYS_OPEN).await?)
}

#[cfg(test)]
mod tests {
    use callboard_tests::app::App;

    use super::*;

    #[tokio::test]
    async fn a_slow_fetch_goes_on_after_its_client_has_left() {
        let keys = IssuerKeys::new("http://127.0.0.1:1", None).unwrap();
        *keys.running.lock().await = Some(KeyFetch {
            started_at: Instant::ZERO,
            keys: Box::pin(async { Ok(Vec::new()) }),
        });
        assert!(
            keys.fetch(Instant::ZERO.saturating_add(FETCH_TIMEOUT - Duration::from_secs(1)))
                .await
                .is_some()
        );
    }

    #[tokio::test]
    async fn keys_are_fetched_seldom_and_do_not_count_for_ever() {
        let server = App::plain().await;
        let issuer = format!("http://{}", server.address);
        let discovery = serde_json::json!({"issuer": issuer, "jwks_uri": format!("{issuer}/keys")});
        server.respond_with(
            "/.well-known/openid-configuration",
            200,
            &discovery.to_string(),
        );
        server.respond_with("/keys", 200, r#"{"keys": [7, {"kid": "a"}]}"#);
        let keys = IssuerKeys::new(&issuer, None).unwrap();
        let at = |time: Duration| move || Instant::ZERO.saturating_add(time);
        for (id, time, fetches) in [
            ("a", Duration::ZERO, 1),
            ("unknown", KeyCache::MIN_FETCH_INTERVAL / 2, 1),
            ("a", KeyCache::MIN_FETCH_INTERVAL, 1),
            ("unknown", KeyCache::MIN_FETCH_INTERVAL, 2),
            ("a", REFRESH_AFTER * 2, 3),
        ] {
            let found = keys
                .current(Some(id), at(time))
                .await
                .map(|keys| keys.len());
            assert_eq!(
                (found, server.count("/keys")),
                (Some(1), fetches),
                "{id} after {time:?}"
            );
        }
        let other = IssuerKeys::new(&format!("{issuer}/"), None).unwrap();
        assert!(
            other.current(Some("a"), at(Duration::ZERO)).await.is_none(),
            "the document names another issuer"
        );
        server.stop().await;
        assert!(
            keys.current(Some("a"), at(KeyCache::MAX_AGE))
                .await
                .is_some()
        );
        assert!(
            keys.current(Some("a"), at(KeyCache::MAX_AGE * 2))
                .await
                .is_none()
        );
    }
}
