//! The errors that several handlers of the cluster API have in common.

use callboard_actors::Error;
use callboard_actors::owner::Error as OwnerError;
use callboard_admin::body::InvalidBody;
use callboard_http::error::{ApiCode, ApiError, TRANSIENT_RETRY_AFTER};

use crate::operations::actors::errors::EndpointErrors;

pub fn try_later(reason: impl std::fmt::Display) -> ApiError {
    ApiError::new(ApiCode::Unavailable, reason.to_string()).retry_after(TRANSIENT_RETRY_AFTER)
}

/// Converts the error of a failed read.
pub fn read_failed(error: Error) -> ApiError {
    if let Error::Owner(OwnerError::NotServing(partition)) = error {
        return try_later(format_args!(
            "the owner of partition {partition} does not answer, so the list would be incomplete"
        ));
    }

    if let Error::Invalid(reason) = error {
        ApiError::bad_request(reason)
    } else {
        try_later(error)
    }
}

/// Converts the error of a failed write. An invalid write gets 400 here, whereas Dapr's API
/// returns 500.
pub fn write_failed(endpoint: EndpointErrors, error: &Error) -> ApiError {
    if let Error::Invalid(reason) = error {
        ApiError::bad_request(reason)
    } else {
        endpoint.api_error(error)
    }
}

pub fn unencodable(error: InvalidBody) -> ApiError {
    ApiError::new(
        ApiCode::Error,
        format!("the answer cannot be encoded: {error}"),
    )
}

pub fn no_state() -> ApiError {
    ApiError::new(ApiCode::NotFound, "nothing is stored under that key")
}
