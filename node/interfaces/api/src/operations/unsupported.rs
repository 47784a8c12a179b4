//! Parts of the Dapr API that this runtime does not have. The error names the part, so that the
//! user knows that the request was right but the part is missing.

use callboard_http::error::{ApiCode, ApiError};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnsupportedApi {
    Cryptography,
    Conversation,
}

impl UnsupportedApi {
    /// Finds the part by the path segment after the version.
    pub fn from_path_segment(segment: &str) -> Option<Self> {
        Some(match segment {
            "crypto" | "subtlecrypto" => UnsupportedApi::Cryptography,
            "conversation" => UnsupportedApi::Conversation,
            _ => return None,
        })
    }

    /// Finds the part by a method of the gRPC API, with or without a suffix such as `Alpha1`.
    pub fn from_grpc_method(name: &str) -> Option<Self> {
        let base_name = ["Alpha1", "Alpha2", "Beta1"]
            .iter()
            .find_map(|stage| name.strip_suffix(stage))
            .unwrap_or(name);

        Some(match base_name {
            "Encrypt" | "Decrypt" => UnsupportedApi::Cryptography,
            "Converse" => UnsupportedApi::Conversation,
            base_name if base_name.starts_with("Subtle") => UnsupportedApi::Cryptography,
            _ => return None,
        })
    }

    pub fn to_error(self) -> ApiError {
        let api = match self {
            UnsupportedApi::Cryptography => "cryptography API",
            UnsupportedApi::Conversation => "conversation API",
        };
        ApiError::new(
            ApiCode::ApiUnimplemented,
            format!("this API is not implemented: this runtime has no {api}"),
        )
    }
}
