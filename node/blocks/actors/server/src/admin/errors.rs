//! The errors that several handlers of the cluster API have in common.

use callboard_handler::errors::try_later;
use callboard_http::error::{ApiCode, ApiError};

use crate::Error;
use crate::api::errors::EndpointErrors;
use crate::owner::Error as OwnerError;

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

/// Returns the error for a key without a value.
pub fn no_state() -> ApiError {
    ApiError::new(ApiCode::NotFound, "nothing is stored under that key")
}
