//! Parts of the Dapr API that this runtime does not have. The error names the part, so that the
//! user knows that the request was right but the part is missing.

use callboard_http::error::{ApiCode, ApiError};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnsupportedApi {
    Cryptography,
    Conversation,
}

impl UnsupportedApi {
    /// Finds the part by the path segment behind the version.
    pub fn of_path(segment: &str) -> Option<Self> {
        Some(match segment {
            "crypto" | "subtlecrypto" => UnsupportedApi::Cryptography,
            "conversation" => UnsupportedApi::Conversation,
            _ => return None,
        })
    }

    /// Finds the part by a method of the gRPC API, with or without a suffix such as `Alpha1`.
    pub fn of_method(name: &str) -> Option<Self> {
        let plain = ["Alpha1", "Alpha2", "Beta1"]
            .iter()
            .find_map(|stage| name.strip_suffix(stage))
            .unwrap_or(name);
        Some(match plain {
            "Encrypt" | "Decrypt" => UnsupportedApi::Cryptography,
            "Converse" => UnsupportedApi::Conversation,
            plain if plain.starts_with("Subtle") => UnsupportedApi::Cryptography,
            _ => return None,
        })
    }

    pub fn refused(self) -> ApiError {
        let what = match self {
            UnsupportedApi::Cryptography => "cryptography API",
            UnsupportedApi::Conversation => "conversation API",
        };
        ApiError::new(
            ApiCode::ApiUnimplemented,
            format!("this API is not implemented: this runtime has no {what}"),
        )
    }
}
