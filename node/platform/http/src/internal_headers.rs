//! Headers that nodes use among themselves for an invocation. Callers and HTTP apps never see them.
//!
//! Between nodes, an invocation is always an HTTP request. If the caller or the app speaks gRPC,
//! these headers hold what HTTP cannot express.

use http::header::{CONTENT_TYPE, HeaderName, HeaderValue};
use http::{HeaderMap, Request, Uri};

use super::escaping::{PlusMeaning, UnescapeError, percent_decode};

/// The method, if decoding the path would change it.
pub const METHOD: HeaderName = HeaderName::from_static("callboard-method");
/// The type URL of the data in a request or a response.
pub const TYPE_URL: HeaderName = HeaderName::from_static("callboard-type-url");
/// The complete gRPC status that the app has answered with.
pub const STATUS: HeaderName = HeaderName::from_static("callboard-app-status");
/// Marks a gRPC call that is passed on unchanged.
pub const PROXIED: HeaderName = HeaderName::from_static("callboard-proxied");

/// The call does not wait for an app that restarts: a policy of the user says how often to try.
pub const FAIL_FAST: HeaderName = HeaderName::from_static("callboard-at-once");

/// The route of the ingress has opened this path of the app, although it may be a callback.
pub const OPENED: HeaderName = HeaderName::from_static("callboard-opened");

/// In an actor call of the ingress: the methods that take events are closed to it.
pub const CLOSED: HeaderName = HeaderName::from_static("callboard-closed");

/// The idempotency key of an actor call or a publish. A caller sends it to its node, and no app
/// gets it.
pub const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("callboard-idempotency-key");

/// The type of a typed message, as callers over HTTP see it.
pub const PROTOBUF: HeaderValue = HeaderValue::from_static("application/x-protobuf");

/// Adds the headers that a request to an app's node needs. `method`: only if it differs from the
/// decoded path.
pub fn add<B>(request: &mut Request<B>, method: Option<&[u8]>) {
    if let Some(Ok(method)) = method.map(HeaderValue::from_bytes) {
        request.headers_mut().insert(METHOD, method);
    }
    if let Some(TypeUrl(type_url)) = request.extensions_mut().remove()
        && let Ok(type_url) = HeaderValue::try_from(type_url)
    {
        request.headers_mut().insert(TYPE_URL, type_url);
    }
}

/// The method of such a request, as the caller has sent it.
///
/// # Errors
///
/// The path has a malformed escape.
pub fn method(headers: &HeaderMap, uri: &Uri) -> Result<Vec<u8>, UnescapeError> {
    match headers.get(&METHOD) {
        Some(method) => Ok(method.as_bytes().to_vec()),
        None => percent_decode(
            uri.path().trim_start_matches('/').as_bytes(),
            PlusMeaning::Literal,
        ),
    }
}

/// Removes all of these headers.
pub fn strip(headers: &mut HeaderMap) {
    for name in [
        METHOD,
        TYPE_URL,
        STATUS,
        PROXIED,
        FAIL_FAST,
        OPENED,
        CLOSED,
        IDEMPOTENCY_KEY,
    ] {
        headers.remove(name);
    }
}

/// Prepares a response for a caller over HTTP: removes all of these headers. If a gRPC app has
/// answered with a typed message, the content type becomes protobuf.
pub fn prepare_for_http_caller(headers: &mut HeaderMap) {
    if headers.contains_key(TYPE_URL) {
        headers.insert(CONTENT_TYPE, PROTOBUF);
    }
    strip(headers);
}

/// The type URL of a request's data. The gRPC API stores it in the request's extensions, and
/// [`add`] writes the header.
#[derive(Debug, Clone)]
pub struct TypeUrl(pub String);
