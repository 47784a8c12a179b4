//! gRPC with clients and apps, on top of the node's HTTP server and client.
//!
//! ```text
//!   frame     messages in the body of a request or a response
//!   status    the status in the trailers, and its HTTP equivalent
//!   headers   HTTP headers as gRPC metadata
//!   detail    error details for programs
//! ```
//!
//! Source: "gRPC over HTTP2" (`doc/PROTOCOL-HTTP2.md` in gRPC's repository).

pub mod detail;
pub mod frame;
pub mod headers;
pub mod status;

use callboard_proto::Any;
use prost::Message;
pub use status::GrpcStatus;
pub use tonic::Code;

/// Packs JSON text the way the API sends it: as a `BytesValue` in an `Any`.
pub fn pack_json(json: &[u8]) -> Any {
    Any {
        type_url: "type.googleapis.com/google.protobuf.BytesValue".to_owned(),
        value: json.to_vec().encode_to_vec(),
    }
}
