//! Faults, Apigee's term for the errors that end the flow of an API proxy, and the response that
//! the client gets unless a fault rule builds a different one.

use callboard_policy::path_readings::AmbiguousPath;
use callboard_util::work::OverBudget;
use http::StatusCode;
use http::header::{CONTENT_TYPE, HeaderValue, RETRY_AFTER, WWW_AUTHENTICATE};
use serde_json::json;

use crate::message::HttpMessage;

/// Why a flow has stopped. The client gets it as JSON, unless a fault rule builds a different
/// response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FlowFault {
    /// `errorcode` in the response, such as `steps.servicecallout.ExecutionFailed`.
    pub code: String,
    /// `faultstring` in the response.
    pub text: String,
    /// The status of the response.
    pub status: StatusCode,
    /// `detail.reason` in the response.
    pub reason: Option<&'static str>,
    /// The response that RaiseFault built or that a target sent. `None` means the default response.
    pub response: Option<Box<HttpMessage>>,
    /// Whether the outcome is ambiguous: servers may read the request in different ways, or the
    /// cache may or may not have an entry. `continueOnError` does not skip such a fault, because a
    /// later check may depend on the step that has failed.
    pub is_ambiguous: bool,
}

/// The body of an error of a route that has no bundle: `{"error":"Forbidden","message":"..."}`.
pub(crate) fn plain_error(status: StatusCode, text: &str) -> String {
    json!({ "error": status.canonical_reason(), "message": text }).to_string()
}

impl From<AmbiguousPath> for FlowFault {
    fn from(_: AmbiguousPath) -> Self {
        Self::ambiguous(
            "protocol.http.InvalidPath",
            "Servers may read this path in different ways",
        )
    }
}

impl From<OverBudget> for FlowFault {
    fn from(error: OverBudget) -> Self {
        if error.is_transient() {
            return Self::overloaded(&error.to_string());
        }
        Self::new(
            StatusCode::PAYLOAD_TOO_LARGE,
            "ingress.OverBudget",
            format!("The message is refused: {error}"),
        )
    }
}

impl FlowFault {
    /// Creates a fault with the default response and no `reason`.
    pub fn new(status: StatusCode, code: impl Into<String>, text: impl Into<String>) -> Self {
        Self {
            code: code.into(),
            text: text.into(),
            status,
            reason: None,
            response: None,
            is_ambiguous: false,
        }
    }

    /// Creates a 400 fault for a request that servers may read in different ways, if those lead to
    /// different decisions.
    pub(crate) fn ambiguous(code: &str, text: impl Into<String>) -> Self {
        Self {
            is_ambiguous: true,
            ..Self::new(StatusCode::BAD_REQUEST, code, text)
        }
    }

    /// Creates a 500 fault for a policy of type `kind`.
    pub(crate) fn for_step(kind: &str, code: &str, text: impl Into<String>) -> Self {
        Self::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            format!("steps.{kind}.{code}"),
            text,
        )
    }

    /// Creates a fault for a target that is unreachable or did not respond in time.
    pub fn unavailable(
        code: &str,
        status: StatusCode,
        text: &str,
        reason: Option<&'static str>,
    ) -> Self {
        Self {
            reason,
            ..Self::new(status, format!("messaging.adaptors.http.flow.{code}"), text)
        }
    }

    /// Creates a 503 fault with `Retry-After`, for a node that is temporarily out of memory or
    /// threads.
    pub fn overloaded(text: &str) -> Self {
        let fault = Self::unavailable(
            "ServiceUnavailable",
            StatusCode::SERVICE_UNAVAILABLE,
            text,
            None,
        );

        let mut response = fault.to_response();
        response
            .headers
            .insert(RETRY_AFTER, HeaderValue::from_static("1"));
        Self {
            response: Some(Box::new(response)),
            ..fault
        }
    }

    /// Creates the 504 fault for a request that has passed its deadline.
    pub(crate) fn timed_out() -> Self {
        Self::new(
            StatusCode::GATEWAY_TIMEOUT,
            "flow.APITimedOut",
            "API timed out",
        )
    }

    /// `fault.name`: the last part of the code.
    pub fn name(&self) -> &str {
        self.code.rsplit('.').next().unwrap_or(&self.code)
    }

    /// The response to the client.
    pub fn to_response(&self) -> HttpMessage {
        match &self.response {
            Some(response) => (**response).clone(),
            None => self.default_response(),
        }
    }

    /// Gives the fault a plain JSON response, for a client that knows nothing of bundles. An
    /// existing response is kept.
    #[must_use]
    pub fn with_plain_response(self) -> Self {
        if self.response.is_some() {
            return self;
        }

        let mut response = HttpMessage::response(self.status);
        let text = match self.status {
            StatusCode::UNAUTHORIZED if self.code.starts_with("steps.jwt.") => {
                response
                    .headers
                    .insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
                if self.name() == "TokenExpired" {
                    "The token has expired"
                } else {
                    "The token is missing or invalid"
                }
            }
            StatusCode::UNAUTHORIZED => "The API key is missing or invalid",
            StatusCode::TOO_MANY_REQUESTS => "The rate limit is reached",
            _ => self.text.as_str(),
        };

        response.set_content(plain_error(self.status, text));
        response
            .headers
            .insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        Self {
            response: Some(Box::new(response)),
            ..self
        }
    }

    fn default_response(&self) -> HttpMessage {
        let mut message = HttpMessage::response(self.status);
        let mut detail = json!({ "errorcode": self.code });
        if let Some(reason) = self.reason {
            detail["reason"] = reason.into();
        }

        let body = json!({ "fault": { "faultstring": self.text, "detail": detail } });
        message.set_content(body.to_string());
        message
            .headers
            .insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        message
    }
}
