//! The faults of the policies that make or check JSON Web Tokens.

use callboard_jwt::TokenError;

/// Why a token is not made or not accepted. The name of a variant is Apigee's name for the
/// fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum JwtError {
    #[error("Failed to Decode Token")]
    FailedToDecode,
    #[error("Invalid JSON in the header or the payload")]
    InvalidJsonFormat,
    #[error("No algorithm found in the header")]
    NoAlgorithmFoundInHeader,
    #[error("Algorithm in header did not match the algorithm of the policy")]
    AlgorithmMismatch,
    #[error("Algorithm in header did not match any algorithm of the policy")]
    AlgorithmInTokenNotPresentInConfiguration,
    #[error("Unhandled critical header")]
    UnhandledCriticalHeader,
    #[error("Invalid token")]
    InvalidToken,
    #[error("The Token has expired")]
    TokenExpired,
    #[error("The Token is not yet valid")]
    TokenNotYetValid,
    #[error("Issuer mismatch")]
    JwtIssuerMismatch,
    #[error("Subject mismatch")]
    JwtSubjectMismatch,
    #[error("Audience mismatch")]
    JwtAudienceMismatch,
    #[error("Invalid Claim")]
    InvalidClaim,
    #[error("The token has no key id")]
    KeyIdMissing,
    #[error("Could not find a matching Public Key")]
    NoMatchingPublicKey,
    #[error("The key set is invalid, or cannot be fetched")]
    InvalidKeyConfiguration,
    #[error("Failed to parse key")]
    KeyParsingFailed,
    #[error("Insufficient key length")]
    InsufficientKeyLength,
    #[error("Wrong type of key for the algorithm")]
    WrongKeyType,
    #[error("Signing failed")]
    SigningFailed,
    #[error("A time of the policy is not valid")]
    InvalidConfiguration,
}

impl From<TokenError> for JwtError {
    fn from(error: TokenError) -> Self {
        match error {
            TokenError::Structure | TokenError::Encoding | TokenError::ContentType(_) => {
                Self::FailedToDecode
            }
            TokenError::Header(_) | TokenError::Claims(_) => Self::InvalidJsonFormat,
            TokenError::NoAlgorithm => Self::NoAlgorithmFoundInHeader,
            TokenError::WrongAlgorithm { .. } => Self::AlgorithmMismatch,
            TokenError::SignatureLength(_) | TokenError::Signature => Self::InvalidToken,
            TokenError::UnreadableKey => Self::KeyParsingFailed,
            TokenError::ShortSecret => Self::InsufficientKeyLength,
            TokenError::PublicSecret => Self::WrongKeyType,
            TokenError::SigningFailed => Self::SigningFailed,
        }
    }
}
