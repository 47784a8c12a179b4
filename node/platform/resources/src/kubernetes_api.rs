//! Reads and writes objects at the API server of Kubernetes, with the rights of the pod's service
//! account.
//!
//! Each request reads the token and the certificate authority again, because the kubelet rotates
//! them. It also has a connection of its own, so any tokio runtime can send it.
//!
//! Source: "Accessing the Kubernetes API from a Pod" in the documentation of Kubernetes.

use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use callboard_config::secrets::KubernetesAccess;
use callboard_http::body::Body;
use callboard_http::client::http1::{ALWAYS_OPEN, Http1Pool, PoolLimits};
use callboard_http::client::net::{ServerAddress, TlsTarget};
use callboard_http::client::tls::{self, ClientTls};
use http::header::{AUTHORIZATION, CONTENT_TYPE, HOST};
use http::request::Builder;
use http::{Request, StatusCode};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::Value;
use tokio::sync::Semaphore;

/// The largest response in bytes.
const MAX_RESPONSE: u64 = 8 << 20;
/// The longest name of an object.
const MAX_NAME: usize = 253;
const SINGLE_CONNECTION: PoolLimits = PoolLimits {
    max_connections: 1,
    max_idle: 0,
    idle_timeout: Duration::ZERO,
    max_head_bytes: 16 << 10,
};

/// Limits the connections of this process to the API server, and the memory for their responses.
static REQUEST_PERMITS: Semaphore = Semaphore::const_new(4);

/// Why the API server returned no object. The message quotes no response, because that may have
/// secrets.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KubernetesError {
    /// The status 404.
    #[error("not found in Kubernetes")]
    NotFound,
    /// The status 403.
    #[error(
        "the API server of Kubernetes answers 403 Forbidden: the pod's service account needs a \
         role for this"
    )]
    Forbidden,
    /// There is no usable response, for the given reason. A later request may succeed.
    #[error("cannot use the API server of Kubernetes: {0}")]
    Unavailable(String),
}

/// Whether an object can have this name. Such a name is one segment of a path, and needs no
/// escaping.
pub fn is_valid_name(name: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    name.len() <= MAX_NAME
        && name.starts_with(is_plain)
        && name.chars().all(|c| is_plain(c) || c == '-' || c == '.')
}

/// Fetches the object at `path`, which must be escaped. `timeout` includes the wait for other
/// requests.
///
/// # Errors
///
/// The credentials cannot be read, the server refuses or does not respond, or its response is too
/// large or not a `T`.
pub async fn get<T: DeserializeOwned>(
    access: &KubernetesAccess,
    path: &str,
    timeout: Duration,
) -> Result<T, KubernetesError> {
    send(access, Request::get(path), Body::empty(), timeout).await
}

/// Posts an object to the collection at `path`, and returns it as the API server has completed it.
///
/// # Errors
///
/// As [`get`].
pub async fn create<T: DeserializeOwned>(
    access: &KubernetesAccess,
    path: &str,
    object: &Value,
    timeout: Duration,
) -> Result<T, KubernetesError> {
    let request = Request::post(path).header(CONTENT_TYPE, "application/json");
    send(access, request, Body::full(object.to_string()), timeout).await
}

/// Creates or changes an object by server-side apply. The query of `path` must name a
/// `fieldManager`.
///
/// # Errors
///
/// As [`get`]. A conflict with another writer is [`KubernetesError::Unavailable`].
pub async fn apply(
    access: &KubernetesAccess,
    path: &str,
    object: &Value,
    timeout: Duration,
) -> Result<(), KubernetesError> {
    let request = Request::patch(path).header(CONTENT_TYPE, "application/apply-patch+yaml");
    send::<IgnoredAny>(access, request, Body::full(object.to_string()), timeout)
        .await
        .map(drop)
}

async fn send<T: DeserializeOwned>(
    access: &KubernetesAccess,
    request: Builder,
    body: Body,
    timeout: Duration,
) -> Result<T, KubernetesError> {
    let (status, body) = tokio::time::timeout(timeout, exchange(access, request, body, timeout))
        .await
        .map_err(|_| KubernetesError::Unavailable(format!("no answer within {timeout:?}")))?
        .map_err(|error| KubernetesError::Unavailable(format!("{error:#}")))?;

    match status {
        StatusCode::OK | StatusCode::CREATED => serde_json::from_slice(&body)
            .map_err(|_| KubernetesError::Unavailable("its answer is malformed".to_owned())),
        StatusCode::NOT_FOUND => Err(KubernetesError::NotFound),
        StatusCode::FORBIDDEN => Err(KubernetesError::Forbidden),
        other => Err(KubernetesError::Unavailable(format!("it answers {other}"))),
    }
}

async fn exchange(
    access: &KubernetesAccess,
    request: Builder,
    body: Body,
    timeout: Duration,
) -> anyhow::Result<(StatusCode, Bytes)> {
    let _permit = REQUEST_PERMITS.acquire().await?;
    let token = read_credential(access, "token").await?;
    let root_ca = Some(read_credential(access, "ca.crt").await?);
    let config = tls::endpoint(&ClientTls {
        root_ca,
        ..ClientTls::default()
    })?;

    let tls = Some(TlsTarget {
        config,
        name: access.host.clone().try_into()?,
    });
    let address = ServerAddress {
        host: access.host.clone(),
        port: access.port,
        tls,
        timeout,
        is_external: false,
    };

    let request = request
        .header(HOST, address.authority())
        .header(AUTHORIZATION, format!("Bearer {}", token.trim()))
        .body(body)?;

    let pool = Http1Pool::new(address, SINGLE_CONNECTION);
    let (head, body) = pool.send(request, ALWAYS_OPEN).await?.into_parts();
    let body = body.collect(MAX_RESPONSE).await?;
    Ok((
        head.status,
        body.with_context(|| format!("its answer has more than {MAX_RESPONSE} bytes"))?,
    ))
}

async fn read_credential(access: &KubernetesAccess, name: &str) -> anyhow::Result<String> {
    let path = access.credentials.join(name);
    tokio::fs::read_to_string(&path)
        .await
        .with_context(|| format!("read {}", path.display()))
}
