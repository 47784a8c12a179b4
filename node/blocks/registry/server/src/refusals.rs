//! The responses of a node that cannot run a request.

use callboard_registry_core::enrolled::ForbiddenCall;
use callboard_registry_core::{ErrorCode, Failure, HandlerResponse, RegistryRequest, refusal};
use http::StatusCode;

/// Builds the response for when the registry cannot run the request now.
pub fn unavailable(request: &RegistryRequest, detail: &str) -> HandlerResponse {
    refusal(request, ErrorCode::Unavailable, detail)
}

/// Builds the response to a request that this enrolled gateway may not pass on.
pub fn forbidden(request: &RegistryRequest, reason: ForbiddenCall) -> HandlerResponse {
    HandlerResponse {
        status: StatusCode::FORBIDDEN,
        ..refusal(request, ErrorCode::NoPermission, &reason.to_string())
    }
}

/// Converts the failure of a handler into a response.
pub fn failure_response(request: &RegistryRequest, failure: Failure) -> HandlerResponse {
    match failure {
        Failure::Response(response) => *response,
        Failure::NeedsRows(_) => unavailable(request, "no replica of the registry can be reached"),
        Failure::Corrupt(error) => {
            tracing::error!(error, "a row of the registry cannot be read");
            refusal(request, ErrorCode::Internal, "a stored row cannot be read")
        }
    }
}
