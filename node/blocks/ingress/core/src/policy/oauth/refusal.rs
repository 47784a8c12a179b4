//! The reasons for refusing an OAuth request for a token or a code, and the three formats of the
//! error response.
//!
//! Sources: Apigee's "OAuth HTTP error response reference", and RFC 6749, section 5.2.

use http::StatusCode;
use http::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderValue, PRAGMA, WWW_AUTHENTICATE};
use serde_json::{Value, json};

use crate::fault::FlowFault;
use crate::message::HttpMessage;

/// The format of a policy's error responses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RefusalForm {
    /// An ordinary fault, as other policies raise.
    Fault,
    /// Apigee's format: `{"ErrorCode": .., "Error": ..}`.
    Vendor,
    /// The format of RFC 6749: `{"error": .., "error_description": ..}`.
    Standard,
}

/// The reason why a request for a token or a code is refused.
#[derive(Debug)]
pub enum GrantRefusal {
    InvalidClient,
    /// The required parameter of this name is missing.
    Missing(&'static str),
    /// A parameter cannot be resolved. Holds the names of the fault and the parameter.
    Unresolved(&'static str, &'static str),
    InvalidRequest(String),
    /// The code or the refresh token is not valid for this request.
    InvalidGrant(&'static str),
    InvalidScope,
    UnsupportedGrant(String),
    /// The response type is wrong. Holds the one that the policy expects.
    UnsupportedResponse(&'static str),
    /// Processing failed, although the request itself may be valid.
    Failed(FlowFault),
}

impl From<FlowFault> for GrantRefusal {
    fn from(fault: FlowFault) -> Self {
        Self::Failed(fault)
    }
}

impl GrantRefusal {
    pub fn into_fault(self, form: RefusalForm) -> FlowFault {
        const INVALID: &str = "invalid_request";
        let is_invalid_client = matches!(self, Self::InvalidClient);
        let (name, standard_name, text) = match self {
            Self::Failed(fault) => return fault,
            Self::InvalidClient if form == RefusalForm::Fault => {
                return FlowFault::for_step(
                    "oauth.v2",
                    "InvalidClientIdentifier",
                    "Invalid client identifier",
                );
            }
            Self::InvalidClient => (
                "invalid_client",
                "invalid_client",
                "ClientId is Invalid".to_owned(),
            ),
            Self::Missing(parameter) => (INVALID, INVALID, format!("Required param : {parameter}")),
            Self::Unresolved(name, parameter) => {
                (name, INVALID, format!("Required param : {parameter}"))
            }
            Self::InvalidRequest(text) => (INVALID, INVALID, text),
            Self::InvalidGrant(text) => (INVALID, "invalid_grant", text.to_owned()),
            Self::InvalidScope => (INVALID, "invalid_scope", "Invalid Scope".to_owned()),
            Self::UnsupportedGrant(grant) => (
                "UnSupportedGrantType",
                "unsupported_grant_type",
                format!("Unsupported grant type : {grant}"),
            ),
            Self::UnsupportedResponse(expected) => (
                INVALID,
                "unsupported_response_type",
                format!("Response type must be {expected}"),
            ),
        };

        let status = if is_invalid_client {
            StatusCode::UNAUTHORIZED
        } else {
            StatusCode::BAD_REQUEST
        };
        let body = match form {
            RefusalForm::Fault if name == INVALID => return oauth_fault(status, name, text),
            RefusalForm::Fault => return FlowFault::for_step("oauth.v2", name, text),
            RefusalForm::Vendor => {
                let code = if is_invalid_client { name } else { INVALID };
                json!({ "ErrorCode": code, "Error": text })
            }
            RefusalForm::Standard => json!({ "error": standard_name, "error_description": text }),
        };

        let mut response = json_response(status, &body);
        if is_invalid_client && form == RefusalForm::Standard {
            response.headers.insert(
                WWW_AUTHENTICATE,
                HeaderValue::from_static("Basic realm=\"oauth\""),
            );
        }
        FlowFault {
            response: Some(Box::new(response)),
            ..oauth_fault(status, name, text)
        }
    }
}

/// Creates the fault `steps.oauth.v2.<name>`.
pub fn oauth_fault(status: StatusCode, name: &str, text: impl Into<String>) -> FlowFault {
    FlowFault::new(status, format!("steps.oauth.v2.{name}"), text)
}

/// Creates the fault `keymanagement.service.<name>`, which concerns stored tokens and apps.
pub fn key_fault(status: StatusCode, name: &str, text: &str) -> FlowFault {
    FlowFault::new(status, format!("keymanagement.service.{name}"), text)
}

/// Builds a JSON response that must not be cached.
pub fn json_response(status: StatusCode, body: &Value) -> HttpMessage {
    let mut response = HttpMessage::response(status);
    response.set_content(body.to_string());
    for (name, value) in [
        (CONTENT_TYPE, "application/json"),
        (CACHE_CONTROL, "no-store"),
        (PRAGMA, "no-cache"),
    ] {
        response
            .headers
            .insert(name, HeaderValue::from_static(value));
    }
    response
}
