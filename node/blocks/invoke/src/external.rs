//! Calls to URLs outside the cluster.
//!
//! If the call itself contains the URL, the node uses the machine's trust store, and returns
//! redirects to the caller.
//!
//! An HTTPEndpoint, a Dapr resource that gives a base URL a name, has its own headers and TLS
//! settings, and the node follows its redirects as Go's client does: 301, 302 and 303 change the
//! method to GET; 307 and 308 repeat the request if its body is still available; credentials go
//! neither to another host nor from HTTPS to plain HTTP. Only these calls use the forward proxies
//! of the environment, as in Dapr.
//!
//! Connections are pooled by origin and TLS settings. The number of pools is limited.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use callboard_app::response;
use callboard_app::response::AppResponse;
use callboard_base::descriptors::TO_SERVICES;
use callboard_base::tasks::{TaskKind, Tasks};
use callboard_http::body::Body;
use callboard_http::client::forward_proxy::ForwardProxies;
use callboard_http::client::http1::{ALWAYS_OPEN, Http1Pool, PoolLimits, SendError};
use callboard_http::client::net::{ServerAddress, TlsTarget};
use callboard_http::client::tls;
use callboard_http::tunnel;
use callboard_policy::path_readings;
use callboard_resources::HttpEndpoint;
use http::header::{
    AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE, COOKIE, HOST, HeaderValue, LOCATION,
    PROXY_AUTHORIZATION, WWW_AUTHENTICATE,
};
use http::{HeaderMap, Method, Request, Response, StatusCode, Uri};
use parking_lot::Mutex;
use tokio_rustls::rustls::pki_types::ServerName;

const DIAL_TIMEOUT: Duration = Duration::from_secs(15);
/// The dial timeout for instances of services. It is short because the call can go to a different
/// instance, but allows for one lost packet.
const INSTANCE_DIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// How long an idle connection is kept. It is less than the 5 seconds after which many servers
/// close one.
const IDLE_TIMEOUT: Duration = Duration::from_secs(4);
const LIMITS: PoolLimits = PoolLimits {
    max_connections: 1_024,
    max_idle: 16,
    idle_timeout: IDLE_TIMEOUT,
    max_head_bytes: 64 << 10,
};
/// How many origins have a connection pool.
const MAX_POOLS: usize = 256;
const SWEEP_INTERVAL: Duration = Duration::from_secs(5);
/// How many redirects of one call are followed.
const MAX_REDIRECTS: usize = 10;
/// Bodies up to this size are kept, so that they can be sent again after a redirect.
const MAX_REPLAY_BYTES: u64 = 64 << 10;

/// Why a call to an external server failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("invalid URL {0:?}")]
    Url(String),
    #[error("{0}")]
    Tls(#[from] tls::Error),
    #[error("{0}")]
    Send(#[from] SendError),
    #[error("{0}")]
    Body(#[from] callboard_http::body::Error),
    #[error("stopped after 10 redirects")]
    Redirects,
    /// Following a redirect has failed. The first server has already seen the request.
    #[error(transparent)]
    AfterRedirect(Box<Error>),
    #[error("the endpoint lacks a secret: {0}")]
    MissingSecret(String),
}

/// The key of a connection pool. Calls with equal keys share connections.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct ConnectionOrigin {
    /// The HTTPEndpoint whose TLS settings are used. Empty if the URL comes from the call.
    endpoint: String,
    /// A hash of the endpoint's TLS settings, so that changed settings get new connections.
    tls_digest: u64,
    https: bool,
    host: String,
    port: u16,
    dial_timeout: Duration,
}

/// Calls servers outside the cluster. It keeps a pool of connections for each origin.
#[derive(Default)]
pub struct ExternalClient {
    pools: Mutex<HashMap<ConnectionOrigin, Arc<Http1Pool>>>,
    proxies: ForwardProxies,
    tasks: Tasks,
}

impl ExternalClient {
    /// Starts the client, with a task that closes idle connections.
    pub(crate) fn start(tasks: &Tasks) -> Arc<Self> {
        let proxies = ForwardProxies::read(|name| std::env::var(name).ok());
        let external = Arc::new(Self {
            pools: Mutex::default(),
            proxies,
            tasks: tasks.clone(),
        });

        let client = external.clone();
        let node_tasks = tasks.clone();
        tasks.spawn(TaskKind::Service, "external-sweep", async move {
            loop {
                tokio::select! {
                    biased;
                    () = node_tasks.stopping() => return,
                    () = tokio::time::sleep(SWEEP_INTERVAL) => client.sweep(),
                }
            }
        });
        external
    }

    /// Calls `<url>/<path and query of the request>`. Returns redirects unchanged.
    pub(crate) async fn call_url(
        &self,
        url: &str,
        request: Request<Body>,
    ) -> Result<Response<Body>, Error> {
        let url = join_url(url, request.uri())?;
        self.send(&url, None, DIAL_TIMEOUT, request).await
    }

    /// Calls an instance of a service, like [`ExternalClient::call_url`].
    pub(crate) async fn call_instance(
        &self,
        url: &str,
        request: Request<Body>,
    ) -> Result<Response<Body>, Error> {
        let url = join_url(url, request.uri())?;
        self.send(&url, None, INSTANCE_DIAL_TIMEOUT, request).await
    }

    /// Opens a connection to an instance of a service, unless there is one. Sends no request.
    pub(crate) async fn connect_instance(&self, url: &str) -> Result<(), Error> {
        let url = url.parse().map_err(|_| Error::Url(url.to_owned()))?;
        Ok(self
            .pool(&url, None, INSTANCE_DIAL_TIMEOUT)?
            .ensure_connected()
            .await?)
    }

    /// Calls a named endpoint and follows its redirects.
    pub(crate) async fn call_endpoint(
        &self,
        endpoint: &HttpEndpoint,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, Error> {
        if let Some(secret) = &endpoint.missing_secret {
            return Err(Error::MissingSecret(secret.clone()));
        }

        let mut url = join_url(&endpoint.base_url, request.uri())?;
        for (name, value) in &endpoint.headers {
            // Any of them may be a key, which must not follow a redirect to another origin.
            let mut value = value.clone();
            value.set_sensitive(true);
            request.headers_mut().insert(name, value);
        }
        if tunnel::is_tunnel(&request) {
            return self.send(&url, Some(endpoint), DIAL_TIMEOUT, request).await;
        }

        let mut replay = RequestReplay::capture(&mut request).await?;
        for redirects in 0..=MAX_REDIRECTS {
            let response = match self.send(&url, Some(endpoint), DIAL_TIMEOUT, request).await {
                Ok(response) => response,
                Err(error) if redirects == 0 => return Err(error),
                Err(error) => return Err(Error::AfterRedirect(Box::new(error))),
            };
            let Some(next) = redirect_target(&response, &url) else {
                return Ok(response);
            };
            if !replay.apply_redirect(response.status(), &url, &next) {
                return Ok(response);
            }
            request = replay.request();
            url = next;
        }
        Err(Error::Redirects)
    }

    async fn send(
        &self,
        url: &Uri,
        endpoint: Option<&HttpEndpoint>,
        dial_timeout: Duration,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, Error> {
        let pool = self.pool(url, endpoint, dial_timeout)?;
        let authority = url.authority().map_or("", |authority| authority.as_str());
        let host = authority.rsplit('@').next().unwrap_or(authority);
        request.headers_mut().insert(
            HOST,
            HeaderValue::from_bytes(host.as_bytes()).map_err(|_| Error::Url(url.to_string()))?,
        );

        let path = url.path_and_query().map_or("/", |path| path.as_str());
        // A forward proxy needs the whole URL as the target. An upgraded connection (a tunnel)
        // talks to the server itself.
        let http_proxy = if tunnel::is_tunnel(&request) {
            None
        } else {
            pool.route().absolute_form_proxy()
        };
        let target = if http_proxy.is_some() {
            format!("http://{host}{path}")
        } else {
            path.to_owned()
        };
        *request.uri_mut() = target.parse().map_err(|_| Error::Url(url.to_string()))?;
        *request.version_mut() = http::Version::HTTP_11;

        if tunnel::is_tunnel(&request) {
            let (stream, _) = pool.route().dial_server().await.map_err(SendError::from)?;
            return Ok(tunnel::open_on(stream, pool.address(), request, &self.tasks).await?);
        }

        if let Some(credentials) = http_proxy.and_then(|proxy| proxy.credentials.clone()) {
            request
                .headers_mut()
                .insert(PROXY_AUTHORIZATION, credentials);
        }
        let (head, mut exchange) = pool.send(request, ALWAYS_OPEN).await?.into_parts();
        if callboard_http::streams::announces_events(&head.headers) {
            exchange.leave_pool();
        }
        let body = response::stream_body(AppResponse::Http1(exchange)).await;
        Ok(Response::from_parts(head, body))
    }

    /// Returns the pool for the origin of `url`, with the TLS settings of `endpoint`. Opens no
    /// connection.
    ///
    /// # Errors
    ///
    /// The URL has no valid host, or the TLS settings cannot be used.
    pub fn pool(
        &self,
        url: &Uri,
        endpoint: Option<&HttpEndpoint>,
        dial_timeout: Duration,
    ) -> Result<Arc<Http1Pool>, Error> {
        let invalid = || Error::Url(url.to_string());
        let https = url.scheme_str() == Some("https");
        let host = url
            .host()
            .filter(|host| !host.is_empty())
            .ok_or_else(invalid)?;
        let port = url.port_u16().unwrap_or(if https { 443 } else { 80 });
        let name = endpoint
            .map(|endpoint| endpoint.name.clone())
            .unwrap_or_default();
        let tls_digest = endpoint.map_or(0, |endpoint| endpoint.tls_digest);
        let origin = ConnectionOrigin {
            endpoint: name,
            tls_digest,
            https,
            host: host.to_owned(),
            port,
            dial_timeout,
        };

        let mut pools = self.pools.lock();
        if let Some(pool) = pools.get(&origin) {
            return Ok(pool.clone());
        }

        let tls = if https {
            let bare_host = host
                .trim_start_matches('[')
                .trim_end_matches(']')
                .to_owned();
            let name = ServerName::try_from(bare_host).map_err(|_| invalid())?;
            let config = match endpoint {
                Some(endpoint) => tls::endpoint(&endpoint.tls)?,
                None => tls::public(),
            };
            Some(TlsTarget { config, name })
        } else {
            None
        };

        if pools.len() >= MAX_POOLS {
            // Evicting a pool is safe, because calls in flight hold their own reference to it.
            pools.retain(|_, pool| !pool.is_unused());
            if pools.len() >= MAX_POOLS {
                pools.clear();
            }
        }

        let address = ServerAddress {
            host: host.to_owned(),
            port,
            tls,
            timeout: dial_timeout,
            is_external: true,
        };
        let route = if endpoint.is_some() {
            self.proxies.route(address)
        } else {
            address.into()
        };
        let pool = Http1Pool::new(route, LIMITS).with_shared_limit(&TO_SERVICES);
        pools.insert(origin, pool.clone());
        Ok(pool)
    }

    fn sweep(&self) {
        let pools: Vec<Arc<Http1Pool>> = self.pools.lock().values().cloned().collect();
        for pool in pools {
            pool.sweep();
        }
    }
}

/// Joins `base` and the path and query of `uri`, with one slash between them.
///
/// # Errors
///
/// The result is not a URL with a scheme and a host, or a server could read the path as one outside
/// of `base`.
pub fn join_url(base: &str, uri: &Uri) -> Result<Uri, Error> {
    if path_readings::has_traversal(uri.path()) {
        return Err(Error::Url(uri.path().to_owned()));
    }

    let path = uri.path_and_query().map_or("/", |path| path.as_str());
    let url = format!("{}{path}", base.trim_end_matches('/'));
    let parsed: Uri = url.parse().map_err(|_| Error::Url(url.clone()))?;

    // The parser accepts `http:` without a host, so the host is checked here.
    let is_absolute =
        parsed.scheme().is_some() && parsed.host().is_some_and(|host| !host.is_empty());
    if is_absolute {
        Ok(parsed)
    } else {
        Err(Error::Url(url))
    }
}

/// Returns the URL to which the response redirects, if it is a redirect.
fn redirect_target(response: &Response<Body>, from: &Uri) -> Option<Uri> {
    let redirects = [
        StatusCode::MOVED_PERMANENTLY,
        StatusCode::FOUND,
        StatusCode::SEE_OTHER,
        StatusCode::TEMPORARY_REDIRECT,
        StatusCode::PERMANENT_REDIRECT,
    ];
    if !redirects.contains(&response.status()) {
        return None;
    }
    resolve_location(from, response.headers().get(LOCATION)?.to_str().ok()?)
}

/// Resolves a `Location` header against the URL that returned it.
pub fn resolve_location(from: &Uri, location: &str) -> Option<Uri> {
    let location = location.split('#').next().unwrap_or_default();
    let scheme = from.scheme_str()?;
    let authority = from.authority()?.as_str();

    let absolute = if location.starts_with("http://") || location.starts_with("https://") {
        location.to_owned()
    } else if let Some(rest) = location.strip_prefix("//") {
        format!("{scheme}://{rest}")
    } else if location.starts_with('/') {
        format!("{scheme}://{authority}{}", clean_target(location))
    } else if let Some(query) = location.strip_prefix('?') {
        format!("{scheme}://{authority}{}?{query}", from.path())
    } else {
        let directory = from
            .path()
            .rsplit_once('/')
            .map_or("", |(directory, _)| directory);
        format!(
            "{scheme}://{authority}{}",
            clean_target(&format!("{directory}/{location}"))
        )
    };
    absolute.parse().ok()
}

/// Cleans the path of a target. The query stays unchanged.
fn clean_target(target: &str) -> String {
    match target.split_once('?') {
        Some((path, query)) => format!("{}?{query}", callboard_http::escaping::clean(path)),
        None => callboard_http::escaping::clean(target).into_owned(),
    }
}

/// A copy of a request, for resending it after a redirect.
struct RequestReplay {
    method: Method,
    headers: HeaderMap,
    /// The body, or `None` if it was streamed and cannot be resent.
    body: Option<Bytes>,
}

impl RequestReplay {
    /// Copies the request, buffering its body if that is known to be small.
    async fn capture(request: &mut Request<Body>) -> Result<Self, Error> {
        let is_small = request
            .body()
            .known_length()
            .is_some_and(|length| length <= MAX_REPLAY_BYTES);
        if is_small && request.body().as_full().is_none() {
            let whole = std::mem::take(request.body_mut())
                .collect(MAX_REPLAY_BYTES)
                .await?;
            *request.body_mut() = Body::full(whole);
        }

        let body = request.body().as_full().cloned();
        Ok(Self {
            method: request.method().clone(),
            headers: request.headers().clone(),
            body,
        })
    }

    /// Changes the request as the redirect demands. Returns false if it cannot be sent again.
    fn apply_redirect(&mut self, status: StatusCode, from: &Uri, to: &Uri) -> bool {
        let keeps_method_and_body =
            status == StatusCode::TEMPORARY_REDIRECT || status == StatusCode::PERMANENT_REDIRECT;
        if keeps_method_and_body && self.body.is_none() {
            return false;
        }

        if !keeps_method_and_body {
            if self.method != Method::GET && self.method != Method::HEAD {
                self.method = Method::GET;
            }
            self.body = Some(Bytes::new());
            self.headers.remove(CONTENT_LENGTH);
            self.headers.remove(CONTENT_TYPE);
        }

        let loses_tls = from.scheme_str() == Some("https") && to.scheme_str() != Some("https");
        if from.authority() != to.authority() || loses_tls {
            let sensitive = self
                .headers
                .iter()
                .filter(|(_, value)| value.is_sensitive())
                .map(|(name, _)| name.clone());
            let sensitive: Vec<_> = sensitive.collect();
            for name in sensitive
                .into_iter()
                .chain([AUTHORIZATION, COOKIE, WWW_AUTHENTICATE])
            {
                self.headers.remove(name);
            }
        }
        true
    }

    fn request(&self) -> Request<Body> {
        let mut request = Request::new(self.body.clone().map_or_else(Body::empty, Body::full));
        *request.method_mut() = self.method.clone();
        *request.headers_mut() = self.headers.clone();
        request
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_base_url_and_a_path_join_with_one_slash() {
        for (base, path, joined_url) in [
            ("http://h", "/m?q=1", "http://h/m?q=1"),
            ("http://h:8080/", "/m", "http://h:8080/m"),
            ("https://h/api/", "/m", "https://h/api/m"),
        ] {
            assert_eq!(
                join_url(base, &path.parse().unwrap()).unwrap().to_string(),
                joined_url
            );
        }
        for bad in ["http://", "http://a b", "https://[::1"] {
            assert!(join_url(bad, &"/m".parse().unwrap()).is_err(), "{bad}");
        }
    }

    #[test]
    fn locations_are_resolved_against_the_url_that_returned_them() {
        let from: Uri = "http://h:1/a/b?x=1".parse().unwrap();
        for (location, url) in [
            ("https://other/c", "https://other/c"),
            ("//other/c", "http://other/c"),
            ("/c?y=2", "http://h:1/c?y=2"),
            ("c", "http://h:1/a/c"),
            ("../c#part", "http://h:1/c"),
            ("?y=2", "http://h:1/a/b?y=2"),
        ] {
            assert_eq!(
                resolve_location(&from, location).unwrap().to_string(),
                url,
                "{location}"
            );
        }
    }

    #[test]
    fn redirects_change_the_method_and_do_not_send_credentials_to_other_hosts() {
        let replay = || RequestReplay {
            method: Method::POST,
            headers: [(AUTHORIZATION, HeaderValue::from_static("x"))]
                .into_iter()
                .collect(),
            body: Some(Bytes::from_static(b"body")),
        };
        let (here, there): (Uri, Uri) =
            ("http://a/".parse().unwrap(), "http://b/".parse().unwrap());
        let mut found = replay();
        assert!(found.apply_redirect(StatusCode::FOUND, &here, &here));
        assert_eq!(
            (&found.method, found.body.as_deref()),
            (&Method::GET, Some(&b""[..]))
        );
        assert!(found.headers.contains_key(AUTHORIZATION));
        let mut repeated = replay();
        let mut token = HeaderValue::from_static("x");
        token.set_sensitive(true);
        repeated.headers.insert("x-token", token);
        assert!(repeated.apply_redirect(StatusCode::TEMPORARY_REDIRECT, &here, &there));
        assert_eq!(
            (&repeated.method, repeated.body.as_deref()),
            (&Method::POST, Some(&b"body"[..]))
        );
        assert!(!repeated.headers.contains_key(AUTHORIZATION));
        assert!(!repeated.headers.contains_key("x-token"));
        let secure: Uri = "https://a/".parse().unwrap();
        for (from, to, is_kept) in [(&here, &secure, true), (&secure, &here, false)] {
            let mut moved = replay();
            assert!(moved.apply_redirect(StatusCode::FOUND, from, to));
            assert_eq!(
                moved.headers.contains_key(AUTHORIZATION),
                is_kept,
                "{from} to {to}"
            );
        }
        let mut streamed = RequestReplay {
            body: None,
            ..replay()
        };
        assert!(!streamed.apply_redirect(StatusCode::PERMANENT_REDIRECT, &here, &here));
    }
}
