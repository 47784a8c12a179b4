//! A request to the app in a turn of an actor, and the headers that only such requests have.
//!
//! Source: Dapr's "Actors API reference", the part "Dapr calling to user service code".

use bytes::Bytes;
use callboard_types::ReentrancyId;
use http::header::{CONTENT_TYPE, HeaderName, HeaderValue};
use http::{HeaderMap, Request as HttpRequest, Uri};

/// The id of a turn's call chain. The app sends it back with calls that it makes during the turn.
pub const REENTRANCY_ID: HeaderName = HeaderName::from_static("dapr-reentrancy-id");

/// Names the activation that a turn belongs to. An SDK discards its object of the actor if that is
/// from another activation.
pub const ACTIVATION_ID: HeaderName = HeaderName::from_static("dapr-actor-activation-id");

/// The number of the reminder's occurrence, from 1.
pub const OCCURRENCE: HeaderName = HeaderName::from_static("callboard-reminder-occurrence");
/// Marks an error of the app that a retry would not fix.
pub const PERMANENT: HeaderName = HeaderName::from_static("callboard-permanent");

/// Tells an app that the call came through the API.
pub const API_CALL: HeaderName = HeaderName::from_static("dapr-api-call");

/// Whether the node itself fires a reminder or a timer by this request. A caller of the API may use
/// the same path, but its request has `API_CALL`. The ingress refuses such paths.
pub(super) fn is_firing<B>(request: &HttpRequest<B>) -> bool {
    if request.headers().contains_key(API_CALL) {
        return false;
    }

    // `/actors/{type}/{id}/method/remind/{name}`
    let mut segments = request.uri().path().split('/').skip(5);
    matches!(
        (segments.next(), segments.next()),
        (Some("remind" | "timer"), Some(_))
    )
}

/// The request that a turn sends to the app. It is kept until the turn has ended, because it may
/// have to be sent again.
#[derive(Debug, Clone)]
pub struct AppCall {
    /// Path and query.
    pub uri: Uri,
    /// The request headers. The channel adds `Host` and the app token.
    pub headers: HeaderMap,
    /// The whole body, which the app gets unchanged.
    pub body: Bytes,
}

impl AppCall {
    /// Converts the call into an HTTP request. Its method is always `PUT`, even if the caller used
    /// a different one.
    pub fn into_request(self) -> HttpRequest<Bytes> {
        let mut request = HttpRequest::new(self.body);
        *request.method_mut() = http::Method::PUT;
        *request.uri_mut() = self.uri;
        *request.headers_mut() = self.headers;
        request
    }

    /// Returns a copy of the request that carries the id of its call chain.
    pub fn with_chain(&self, chain: Option<&ReentrancyId>) -> Self {
        let mut call = self.clone();
        if let Some(chain) =
            chain.and_then(|chain| HeaderValue::from_bytes(chain.as_str().as_bytes()).ok())
        {
            call.headers.insert(REENTRANCY_ID, chain);
        }
        call
    }

    /// Creates a callback of the runtime itself: a reminder or a timer.
    pub fn callback(uri: Uri, body: Vec<u8>) -> Self {
        let mut headers = HeaderMap::new();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        Self {
            uri,
            headers,
            body: body.into(),
        }
    }
}
