//! A request to the ingress's Apigee-compatible management API, and the error with which it is
//! refused.

use bytes::Bytes;
use callboard_http::body::Body;
use callboard_http::error;
use callboard_ingress_core::bundle::BundleKind;
use http::{HeaderMap, Method, Response, StatusCode};
use serde_json::{Value, json};

/// The status and the message with which a management request is refused.
pub struct ManagementError(pub StatusCode, pub String);

pub(super) type ManagementResult = Result<Value, ManagementError>;

pub(super) fn refuse(status: StatusCode, reason: impl Into<String>) -> ManagementError {
    ManagementError(status, reason.into())
}

impl ManagementError {
    /// The error as JSON, in the shape of Apigee's API.
    pub fn into_response(self) -> Response<Body> {
        let Self(status, message) = self;
        let mut response = error::json(
            json!({ "code": "ingress", "message": message, "contexts": [] }).to_string(),
        );
        *response.status_mut() = status;
        response
    }
}

impl From<ManagementError> for Response<Body> {
    fn from(error: ManagementError) -> Self {
        error.into_response()
    }
}

/// A request, with the segments of its path.
pub(crate) struct ManagementCall<'a> {
    pub verb: &'a Method,
    /// The segments after the name of the organization.
    pub path: Vec<&'a str>,
    pub query: Vec<(String, String)>,
    pub(super) headers: &'a HeaderMap,
    pub body: Bytes,
}

impl ManagementCall<'_> {
    pub(super) fn parameter(&self, name: &str) -> Option<&str> {
        self.query
            .iter()
            .find(|(key, _)| key == name)
            .map(|(_, value)| &**value)
    }
}

pub(super) fn parse_bundle_kind(segment: &str) -> Option<BundleKind> {
    match segment {
        "apis" => Some(BundleKind::Proxy),
        "sharedflows" => Some(BundleKind::SharedFlow),
        _ => None,
    }
}

pub(super) fn parse_revision(text: &str) -> Result<u32, ManagementError> {
    text.parse()
        .map_err(|_| refuse(StatusCode::BAD_REQUEST, format!("{text:?} is no revision")))
}
