//! The client through which commands call the cluster API, and its errors.

use bytes::Bytes;
use callboard_admin::body::InvalidBody;
use callboard_admin::client::{AdminCallError, AdminClient, AdminRefusal};
use callboard_admin::{EncodedRequest, UnwritableRequest};
use http::StatusCode;

use crate::client::{ApiEndpoint, ApiRequest, ApiResponse};
use crate::table::printable;

/// A client for one node's cluster API. Opens a new connection for each request.
#[derive(Clone)]
pub struct OperatorClient {
    pub endpoint: ApiEndpoint,
    token: Option<String>,
}

impl OperatorClient {
    pub fn new(endpoint: ApiEndpoint, token: Option<&str>) -> Self {
        Self {
            endpoint,
            token: token.map(str::to_owned),
        }
    }

    /// Opens a connection for requests from [`Self::authorize`].
    pub async fn connect(&self) -> anyhow::Result<crate::client::ApiConnection> {
        self.endpoint.connect(self.token.is_some()).await
    }

    /// Converts `request` to an HTTP request with the operator's credentials.
    pub fn authorize(&self, request: EncodedRequest) -> ApiRequest {
        let EncodedRequest {
            method,
            target,
            content_type,
            body,
        } = request;
        let headers =
            Vec::from_iter(content_type.map(|kind| ("content-type".to_owned(), kind.to_owned())));

        ApiRequest {
            method: method.to_string(),
            path: target,
            headers,
            body,
        }
        .with_operator_token(self.token.as_deref())
    }
}

impl AdminClient for OperatorClient {
    type Error = ClusterApiError;

    async fn exchange(
        &self,
        request: EncodedRequest,
    ) -> Result<http::Response<Bytes>, ClusterApiError> {
        self.endpoint
            .fetch(self.authorize(request))
            .await
            .map(Into::into)
            .map_err(ClusterApiError::Unanswered)
    }
}

impl From<ApiResponse> for http::Response<Bytes> {
    fn from(api_response: ApiResponse) -> Self {
        let mut response = Self::new(api_response.body);
        *response.status_mut() = api_response.status;
        response
    }
}

/// An error from a cluster API request. The messages are written for the user.
#[derive(Debug, thiserror::Error)]
pub enum ClusterApiError {
    #[error(transparent)]
    Unwritable(UnwritableRequest),
    /// No node was found or reached, or its response broke off.
    #[error(transparent)]
    Unanswered(anyhow::Error),
    #[error("{}", refusal_text(.0))]
    Refused(AdminRefusal),
    #[error(
        "the node's answer cannot be read; if the node has another version, use the command of \
         that version"
    )]
    Unreadable(#[source] InvalidBody),
}

impl ClusterApiError {
    /// Whether the node has refused the request with this status.
    pub fn has_status(&self, status: StatusCode) -> bool {
        matches!(self, Self::Refused(refusal) if refusal.status == status)
    }
}

impl From<AdminCallError> for ClusterApiError {
    fn from(error: AdminCallError) -> Self {
        match error {
            AdminCallError::Unwritable(error) => Self::Unwritable(error),
            AdminCallError::Refused(refusal) => Self::Refused(refusal),
            AdminCallError::Unreadable(error) => Self::Unreadable(error),
        }
    }
}

/// Formats a refusal without control characters, and with a hint if the token is missing or wrong.
pub fn refusal_text(refusal: &AdminRefusal) -> String {
    let hint = match refusal.status {
        StatusCode::UNAUTHORIZED => {
            " (set CALLBOARD_OPERATOR_TOKEN to what `callboard token --operator` prints at a \
             storage node)"
        }
        _ => "",
    };

    if refusal.code.is_none() && refusal.message.starts_with('<') {
        return format!(
            "the server answered {} with a web page: name the HTTP port of a node",
            refusal.status
        );
    }
    printable(&refusal.to_string()) + hint
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_of_the_api_is_shown_as_text() {
        let text = |status, body: &str| {
            ClusterApiError::Refused(AdminRefusal::from_response(status, body.as_bytes()))
                .to_string()
        };
        for (body, reason) in [
            (
                r#"{"errorCode":"ERR_X","message":"no\u001bsuch reminder"}"#,
                "no such reminder (ERR_X)",
            ),
            ("[1]", "[1]"),
            ("plain\n", "plain"),
        ] {
            assert_eq!(
                text(StatusCode::NOT_FOUND, body),
                format!("the node answered 404 Not Found: {reason}")
            );
        }
        assert!(
            text(StatusCode::UNAUTHORIZED, "no token").contains("set CALLBOARD_OPERATOR_TOKEN")
        );
    }
}
