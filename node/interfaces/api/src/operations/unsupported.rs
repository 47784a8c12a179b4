//! Parts of the Dapr API that this runtime does not have, and serves only by forwarding. The error
//! names the part, so that the user knows that the request was right but the part is missing.

use callboard_config::FORWARDING_HINT;
use callboard_handler::path::ApiVersion;
use callboard_handler::{RequestClass, RequestPool};
use callboard_http::error::{ApiCode, ApiError};

/// A missing part.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnsupportedApi {
    Cryptography,
    SubtleCryptography,
    ConversationAlpha1,
    ConversationAlpha2,
    BinaryStore,
    /// The one method of the binary store whose request is a stream.
    BinaryUpload,
    Search,
    Vector,
}

impl UnsupportedApi {
    /// Finds the part by the version of a path, and the segment after it.
    pub fn from_path_segment(version: ApiVersion, segment: &str) -> Option<Self> {
        Some(match segment {
            "crypto" => Self::Cryptography,
            "subtlecrypto" => Self::SubtleCryptography,
            "conversation" if version == ApiVersion::Alpha1 => Self::ConversationAlpha1,
            "conversation" => Self::ConversationAlpha2,
            "binarystore" => Self::BinaryStore,
            "search" => Self::Search,
            "vector" => Self::Vector,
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
            "Encrypt" | "Decrypt" => Self::Cryptography,
            "Converse" if name.ends_with("Alpha1") => Self::ConversationAlpha1,
            "Converse" => Self::ConversationAlpha2,
            "SetBinaryFile" => Self::BinaryUpload,
            "GetBinaryFile" | "DeleteBinaryFile" => Self::BinaryStore,
            "CreateIndex" | "GetIndex" | "ListIndexes" | "DeleteIndex" | "IndexDocuments"
            | "GetDocuments" | "DeleteDocuments" | "Search" => Self::Search,
            "CreateCollection" | "GetCollection" | "ListCollections" | "DeleteCollection"
            | "UpsertVectors" | "GetVectors" | "DeleteVectors" | "QueryVectors"
            | "BatchQueryVectors" => Self::Vector,
            base_name if base_name.starts_with("Subtle") => Self::SubtleCryptography,
            _ => return None,
        })
    }

    /// Returns the admission rules.
    pub fn class(self) -> &'static RequestClass {
        const fn calls(name: &'static str, version: &'static str) -> RequestClass {
            RequestClass::new(name, version).in_pool(RequestPool::Calls)
        }

        match self {
            Self::Cryptography => const { &calls("crypto", "v1alpha1") },
            Self::SubtleCryptography => const { &calls("subtlecrypto", "v1alpha1") },
            Self::ConversationAlpha1 => const { &calls("conversation", "v1alpha1") },
            Self::ConversationAlpha2 => const { &calls("conversation", "v1alpha2") },
            Self::BinaryStore | Self::BinaryUpload => const { &calls("binarystore", "v1alpha1") },
            Self::Search => const { &calls("search", "v1alpha1") },
            Self::Vector => const { &calls("vector", "v1alpha1") },
        }
    }

    /// Returns the name of the API, for errors and spans.
    pub fn name(self) -> &'static str {
        match self {
            Self::Cryptography | Self::SubtleCryptography => "cryptography",
            Self::ConversationAlpha1 | Self::ConversationAlpha2 => "conversation",
            Self::BinaryStore | Self::BinaryUpload => "binary store",
            Self::Search => "search",
            Self::Vector => "vector",
        }
    }

    pub fn to_error(self) -> ApiError {
        let api = self.name();
        let message = format!(
            "this API is not implemented: this runtime has no {api} API; {FORWARDING_HINT}"
        );
        ApiError::new(ApiCode::ApiUnimplemented, message)
    }
}
