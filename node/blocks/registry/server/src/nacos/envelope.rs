//! The message `Payload`, which holds every request, response and push (`nacos_grpc_service.proto`
//! of Nacos).

use std::collections::BTreeMap;

use bytes::Bytes;
use callboard_base::held::HeldResponse;
use callboard_http::grpc::{Code, GrpcStatus, frame};
use callboard_proto::Any;
use callboard_registry_core::nacos::NacosMessage;
use http::HeaderValue;
use prost::{Message, Name};

/// The maximum size of a message's kind and headers, in bytes.
const MAX_METADATA_BYTES: usize = 16 << 10;

/// A message as gRPC carries it.
#[derive(Clone, PartialEq, Message)]
pub struct NacosEnvelope {
    /// An [`EnvelopeMetadata`], kept as bytes so that its size can be checked before it is decoded.
    #[prost(bytes = "bytes", tag = "2")]
    metadata: Bytes,
    /// The body, whose value is JSON.
    #[prost(message, optional, tag = "3")]
    body: Option<Any>,
}

#[derive(Clone, PartialEq, Message)]
struct EnvelopeMetadata {
    #[prost(string, tag = "3")]
    kind: String,
    #[prost(btree_map = "string, string", tag = "7")]
    headers: BTreeMap<String, String>,
}

impl Name for NacosEnvelope {
    const NAME: &str = "Payload";
    const PACKAGE: &str = "";
}

impl NacosEnvelope {
    /// Decodes the message and the token of its sender.
    ///
    /// # Errors
    ///
    /// The metadata is too large or malformed.
    pub fn open(self) -> Result<(NacosMessage, Option<HeaderValue>), GrpcStatus> {
        if self.metadata.len() > MAX_METADATA_BYTES {
            return Err(GrpcStatus::new(
                Code::ResourceExhausted,
                format!("headers have {MAX_METADATA_BYTES} bytes at most"),
            ));
        }

        let EnvelopeMetadata { kind, headers } =
            EnvelopeMetadata::decode(self.metadata).map_err(frame::Error::from)?;
        let token = headers
            .iter()
            .find(|(name, _)| name.eq_ignore_ascii_case("accessToken"));
        let body = self.body.unwrap_or_default().value.into();
        Ok((
            NacosMessage { kind, body },
            token.and_then(|(_, token)| token.parse().ok()),
        ))
    }

    /// Encodes a message as a gRPC frame. It counts against the memory limit until it is sent.
    pub(super) fn frame(message: NacosMessage) -> Result<Bytes, GrpcStatus> {
        let metadata = EnvelopeMetadata {
            kind: message.kind,
            headers: BTreeMap::new(),
        }
        .encode_to_vec()
        .into();
        let body = Some(Any {
            type_url: String::new(),
            value: message.body.into(),
        });

        HeldResponse::try_hold(frame::encode(&Self { metadata, body }))
            .map_err(|full| GrpcStatus::new(Code::ResourceExhausted, full.to_string()))
    }
}
