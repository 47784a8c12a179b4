//! The answers of a node that cannot run a request.

use callboard_registry_core::{ErrorCode, Failure, RegistryAnswer, RegistryRequest, refusal};

/// The answer when the registry cannot run the request now.
pub fn unavailable(request: &RegistryRequest, detail: &str) -> RegistryAnswer {
    refusal(request, ErrorCode::Unavailable, detail)
}

/// The answer for a handler that has failed.
pub fn answer_of(request: &RegistryRequest, failure: Failure) -> RegistryAnswer {
    match failure {
        Failure::Answer(answer) => *answer,
        Failure::NeedsRows(_) => unavailable(request, "no replica of the registry can be reached"),
        Failure::Corrupt(error) => {
            tracing::error!(error, "a row of the registry cannot be read");
            refusal(request, ErrorCode::Internal, "a stored row cannot be read")
        }
    }
}
