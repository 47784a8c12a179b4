//! Headers that nodes use among themselves for a service invocation, the call of one app's method
//! by another app. Callers and HTTP apps never see them.
//!
//! Between nodes, an invocation is always an HTTP request. If the caller or the app speaks gRPC,
//! these headers hold what HTTP cannot express.

use http::header::{CONTENT_TYPE, HeaderName, HeaderValue};
use http::{HeaderMap, Request, Uri};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};

use super::escaping::{PlusMeaning, UnescapeError, percent_decode};

/// The name of the invoked method, if it differs from the decoded path.
pub const METHOD: HeaderName = HeaderName::from_static("callboard-method");
/// The query of a gRPC caller, escaped, if a URI cannot hold it as it is.
pub const QUERY: HeaderName = HeaderName::from_static("callboard-query");
/// The type URL of the data in a request or a response.
pub const TYPE_URL: HeaderName = HeaderName::from_static("callboard-type-url");
/// The complete gRPC status that the app returned.
pub const STATUS: HeaderName = HeaderName::from_static("callboard-app-status");
/// Marks a gRPC call that is passed on unchanged.
pub const PROXIED: HeaderName = HeaderName::from_static("callboard-proxied");

/// Marks a call that does not wait for a restarting app, because a user's policy controls the
/// retries.
pub const FAIL_FAST: HeaderName = HeaderName::from_static("callboard-at-once");

/// Marks a call whose ingress route explicitly allows this path of the app, even if it is a
/// callback that normally only the node may call.
pub const CALLBACK_ALLOWED: HeaderName = HeaderName::from_static("callboard-opened");

/// Marks an actor call from the ingress, which must not reach the methods that receive events.
pub const EVENT_METHODS_DENIED: HeaderName = HeaderName::from_static("callboard-closed");

/// The idempotency key of an actor call or a publish. A caller sends it to its node, and no app
/// gets it.
pub const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("callboard-idempotency-key");

/// The content type of a typed message, as callers over HTTP see it.
pub const PROTOBUF: HeaderValue = HeaderValue::from_static("application/x-protobuf");

const NOT_IN_HEADER: &AsciiSet = &CONTROLS.add(b' ').add(b'%');

/// Adds the headers that a request to an app's node needs. Pass `method` only if it differs from
/// the decoded path.
pub fn add<B>(request: &mut Request<B>, method: Option<&[u8]>) {
    if let Some(Ok(method)) = method.map(HeaderValue::from_bytes) {
        request.headers_mut().insert(METHOD, method);
    }
    if let Some(TypeUrl(type_url)) = request.extensions_mut().remove()
        && let Ok(type_url) = HeaderValue::try_from(type_url.into_bytes())
    {
        request.headers_mut().insert(TYPE_URL, type_url);
    }
    if let Some(GrpcQuery(query)) = request.extensions_mut().remove()
        && let Ok(query) = utf8_percent_encode(&query, NOT_IN_HEADER)
            .to_string()
            .try_into()
    {
        request.headers_mut().insert(QUERY, query);
    }
}

/// Returns the query of an invocation as the caller sent it, and removes its header.
pub fn take_query(headers: &mut HeaderMap, uri: &Uri) -> String {
    let header = headers.remove(QUERY);
    let original = header
        .as_ref()
        .and_then(|value| percent_decode_str(value.to_str().ok()?).decode_utf8().ok());
    original
        .as_deref()
        .or(uri.query())
        .unwrap_or_default()
        .to_owned()
}

/// Returns the method of an invocation as the caller sent it.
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

/// Removes all internal headers.
pub fn strip(headers: &mut HeaderMap) {
    for name in [
        METHOD,
        QUERY,
        TYPE_URL,
        STATUS,
        PROXIED,
        FAIL_FAST,
        CALLBACK_ALLOWED,
        EVENT_METHODS_DENIED,
        IDEMPOTENCY_KEY,
    ] {
        headers.remove(name);
    }
}

/// Prepares a response for an HTTP caller by removing all internal headers. If a gRPC app returned
/// a typed message, the content type becomes protobuf.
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

/// The value for [`QUERY`], which is stored like a [`TypeUrl`].
#[derive(Debug, Clone)]
pub struct GrpcQuery(pub String);
