//! Errors that the handlers of several blocks have in common.

use std::fmt::Display;

use callboard_http::error::{ApiCode, ApiError, TRANSIENT_RETRY_AFTER};

/// Returns the 503 error for a transient failure, which tells the client when to retry.
pub fn try_later(reason: impl Display) -> ApiError {
    ApiError::new(ApiCode::Unavailable, reason.to_string()).retry_after(TRANSIENT_RETRY_AFTER)
}

/// Returns the 500 error for a response that cannot be encoded.
pub fn unencodable(error: impl Display) -> ApiError {
    ApiError::new(
        ApiCode::Error,
        format!("the answer cannot be encoded: {error}"),
    )
}
