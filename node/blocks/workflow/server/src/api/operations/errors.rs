//! The errors of workflow calls, and their mapping to status codes.
//!
//! The SDKs' task hub reports a refusal with its own gRPC status, while Dapr's runtime API wraps it
//! in a code and a text that depend on the endpoint.

use std::fmt::Display;

use callboard_actors::api::errors::common_error;
use callboard_http::error::{ApiCode, ApiError, TRANSIENT_RETRY_AFTER};
use callboard_http::grpc::Code;
use callboard_workflow_core::refusal::InstanceRefusalKind;

use crate::access::AccessRefusal;
use crate::error::Error;
use crate::search::SearchError;

/// Why a call has failed.
#[derive(Debug)]
pub enum WorkflowCallError {
    /// An error that is the same for all endpoints.
    Common(ApiError),
    /// A refusal, for which each endpoint of the runtime API has its own code. The SDKs get this
    /// status and this text.
    Refused(Code, String),
}

impl WorkflowCallError {
    /// Converts this into the error of an endpoint of the runtime API.
    pub fn into_endpoint_error(self, code: ApiCode, prefix: impl Display) -> ApiError {
        match self {
            Self::Common(error) => error,
            Self::Refused(_, message) => ApiError::new(code, format!("{prefix}: {message}")),
        }
    }

    pub fn is_not_found(&self) -> bool {
        matches!(self, Self::Refused(Code::NotFound, _))
    }
}

impl From<WorkflowCallError> for ApiError {
    fn from(error: WorkflowCallError) -> Self {
        match error {
            WorkflowCallError::Common(error) => error,
            WorkflowCallError::Refused(status, message) => {
                ApiError::new(ApiCode::WorkflowRefused, message).with_grpc(status)
            }
        }
    }
}

impl From<Error> for WorkflowCallError {
    fn from(error: Error) -> Self {
        let refusal = match error {
            Error::Refused(refusal) => refusal,
            Error::Actors(error) => {
                return match common_error(&error) {
                    Some(common) => Self::Common(common),
                    None => Self::Refused(Code::Internal, error.to_string()),
                };
            }
        };

        let status = match refusal.kind() {
            InstanceRefusalKind::NotFound | InstanceRefusalKind::NoSuchEvent => Code::NotFound,
            InstanceRefusalKind::AlreadyExists => Code::AlreadyExists,
            InstanceRefusalKind::NotCompleted
            | InstanceRefusalKind::Stalled
            | InstanceRefusalKind::Replaced => Code::FailedPrecondition,
            InstanceRefusalKind::Invalid => Code::InvalidArgument,
            InstanceRefusalKind::Denied => Code::PermissionDenied,
            InstanceRefusalKind::Corrupt => Code::DataLoss,
            InstanceRefusalKind::Busy => {
                return Self::Common(
                    ApiError::new(ApiCode::TooManyRequests, refusal.message)
                        .retry_after(TRANSIENT_RETRY_AFTER),
                );
            }
        };
        Self::Refused(status, refusal.message)
    }
}

impl From<AccessRefusal> for WorkflowCallError {
    fn from(refusal: AccessRefusal) -> Self {
        let message = refusal.to_string();
        match refusal {
            AccessRefusal::Denied => Self::Refused(Code::PermissionDenied, message),
            AccessRefusal::NoNode { .. } => Self::Common(
                ApiError::new(ApiCode::Unavailable, message).retry_after(TRANSIENT_RETRY_AFTER),
            ),
        }
    }
}

impl From<SearchError> for WorkflowCallError {
    fn from(error: SearchError) -> Self {
        match error {
            SearchError::InvalidCursor => {
                Self::Common(ApiError::bad_request("the continuation token is not valid"))
            }
            SearchError::Actors(error) => Error::Actors(error).into(),
        }
    }
}
