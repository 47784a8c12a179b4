//! Machine-readable error details, as gRPC messages and as JSON.
//!
//! Source: the messages `ErrorInfo`, `ResourceInfo` and `BadRequest` of Google's
//! `google/rpc/error_details.proto`.

use callboard_proto::rpc::bad_request::FieldViolation;
use callboard_proto::{Any, rpc};
use prost::Message;
use serde_json::{Value, json};

/// The `domain` of `ErrorInfo`, as in Dapr.
const DOMAIN: &str = "dapr.io";

/// One entry in the details of an error.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ErrorDetail {
    /// The reason, with metadata.
    Reason(&'static str, Vec<(&'static str, String)>),
    /// The kind and the name of the resource that the request used.
    Resource(&'static str, String),
    /// An invalid field of the request, and why it is invalid.
    Field(String, String),
}

impl ErrorDetail {
    /// Encodes this detail for a gRPC status.
    pub fn to_any(&self) -> Any {
        match self {
            ErrorDetail::Reason(reason, entries) => {
                let metadata = entries
                    .iter()
                    .map(|(name, value)| ((*name).to_owned(), value.clone()))
                    .collect();
                let info = rpc::ErrorInfo {
                    reason: (*reason).to_owned(),
                    domain: DOMAIN.to_owned(),
                    metadata,
                };
                pack_any("ErrorInfo", &info)
            }
            ErrorDetail::Resource(kind, name) => {
                let info = rpc::ResourceInfo {
                    resource_type: (*kind).to_owned(),
                    resource_name: name.clone(),
                    ..rpc::ResourceInfo::default()
                };
                pack_any("ResourceInfo", &info)
            }
            ErrorDetail::Field(field, description) => {
                let violation = FieldViolation {
                    field: field.clone(),
                    description: description.clone(),
                };
                pack_any(
                    "BadRequest",
                    &rpc::BadRequest {
                        field_violations: vec![violation],
                    },
                )
            }
        }
    }

    /// Returns the JSON object for the `details` array, in Dapr's format.
    pub fn to_json(&self) -> Value {
        match self {
            ErrorDetail::Reason(reason, entries) => {
                let metadata = entries
                    .iter()
                    .map(|(name, value)| ((*name).to_owned(), Value::from(value.as_str())));
                let metadata = if entries.is_empty() {
                    Value::Null
                } else {
                    Value::Object(metadata.collect())
                };
                json!({
                    "@type": type_url("ErrorInfo"),
                    "reason": reason,
                    "domain": DOMAIN,
                    "metadata": metadata
                })
            }
            ErrorDetail::Resource(kind, name) => json!({
                "@type": type_url("ResourceInfo"),
                "resource_type": kind, "resource_name": name, "owner": "", "description": "",
            }),
            ErrorDetail::Field(field, description) => json!({
                "@type": type_url("BadRequest"),
                "field_violations": [{ "field": field, "description": description }],
            }),
        }
    }
}

/// Packs a message of the package `google.rpc`. `kind` is its name there, such as `ErrorInfo`.
pub fn pack_any(kind: &str, message: &impl Message) -> Any {
    Any {
        type_url: type_url(kind),
        value: message.encode_to_vec(),
    }
}

fn type_url(kind: &str) -> String {
    format!("type.googleapis.com/google.rpc.{kind}")
}
