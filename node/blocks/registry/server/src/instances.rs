//! Calls registered instances to check their health and to fetch their contracts. These calls are
//! rare, so each has a connection of its own.
//!
//! A client has chosen the address, so the rules of [`callboard_http::client::egress`] apply.
//! Redirects are not followed. The caller limits the time.

use std::time::Duration;

use bytes::Bytes;
use callboard_base::descriptors::TO_SERVICES;
use callboard_http::body::Body;
use callboard_http::client::http1::{ALWAYS_OPEN, Http1Pool, PoolLimits};
use callboard_http::client::net::{ServerAddress, TlsTarget};
use callboard_http::client::tls;
use callboard_registry_core::v4::probes::InstanceProbe;
use http::header::{ACCEPT, CONTENT_LENGTH, HOST};
use http::{Method, Request, StatusCode, Uri};

const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// How long an instance may take for its health check.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
const LIMITS: PoolLimits = PoolLimits {
    max_connections: 1,
    max_idle: 1,
    idle_timeout: Duration::ZERO,
    max_head_bytes: 64 << 10,
};

/// Whether the instance passes its health check.
pub async fn is_healthy(probe: &InstanceProbe) -> bool {
    let check = async {
        match probe {
            InstanceProbe::Connect(url) => {
                let address = server_address(&url.parse::<Uri>().ok()?)?;
                Some(address.connect().await.is_ok())
            }
            InstanceProbe::Get(url) => {
                let body_limit = 0;
                let (status, _) = fetch(Method::GET, url, body_limit).await?;
                Some(status.is_success() || status.is_redirection())
            }
        }
    };
    tokio::time::timeout(PROBE_TIMEOUT, check).await == Ok(Some(true))
}

/// Sends a request and returns the status and body, or `None` if there is no response.
///
/// A body of more than `limit` bytes counts as empty.
pub async fn fetch(method: Method, url: &str, limit: u64) -> Option<(StatusCode, Bytes)> {
    let url: Uri = url.parse().ok()?;
    let address = server_address(&url)?;
    let mut request = json_request(method, url.path_and_query()?.as_str())?;
    request
        .headers_mut()
        .insert(HOST, address.authority().parse().ok()?);

    let pool = Http1Pool::new(address, LIMITS).with_shared_limit(&TO_SERVICES);
    let (head, exchange) = pool.send(request, ALWAYS_OPEN).await.ok()?.into_parts();
    let body = exchange.collect(limit).await.ok()?;
    Some((head.status, body.unwrap_or_default()))
}

/// Builds a bodyless request that accepts JSON. Returns `None` if the path is invalid.
pub fn json_request(method: Method, path: &str) -> Option<Request<Body>> {
    let request = Request::builder()
        .uri(path)
        .header(ACCEPT, "application/json, */*;q=0.1");
    let request = if method == Method::POST {
        request.header(CONTENT_LENGTH, "0")
    } else {
        request
    };
    request.method(method).body(Body::empty()).ok()
}

fn server_address(url: &Uri) -> Option<ServerAddress> {
    let host = url.host()?;
    let is_https = url.scheme_str() == Some("https");
    let tls = if is_https {
        let name = host.trim_matches(['[', ']']).to_owned().try_into().ok()?;
        Some(TlsTarget {
            config: tls::public(),
            name,
        })
    } else {
        None
    };

    let port = url.port_u16().unwrap_or(if is_https { 443 } else { 80 });
    Some(ServerAddress {
        host: host.to_owned(),
        port,
        tls,
        timeout: DIAL_TIMEOUT,
        is_external: true,
    })
}
