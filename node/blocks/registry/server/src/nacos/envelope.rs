//! The message `Payload`, which holds every request, response and push (`nacos_grpc_service.proto`
//! of Nacos).

use std::collections::BTreeMap;

use bytes::Bytes;
use callboard_base::clock;
use callboard_base::held::{BodyOrigin, HeldResponse};
use callboard_http::grpc::{Code, GrpcStatus, frame};
use callboard_proto::Any;
use callboard_registry_core::nacos::{NacosLogin, NacosMessage};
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
    /// Takes the metadata from the first bytes of an encoded envelope, and leaves the body empty.
    ///
    /// The protobuf libraries write fields in the order of their numbers, so the metadata comes
    /// first. If it does not, or is incomplete, it is empty, too.
    pub(super) fn from_start(start: Bytes) -> Self {
        /// Field number 2, length-delimited.
        const METADATA_KEY: u8 = (2 << 3) | 2;

        let metadata = start.strip_prefix(&[METADATA_KEY]).and_then(|mut rest| {
            let length = prost::decode_length_delimiter(&mut rest).ok()?;
            Some(start.slice_ref(rest.get(..length)?))
        });
        Self {
            metadata: metadata.unwrap_or_default(),
            body: None,
        }
    }

    /// Decodes the message and the login of its sender.
    ///
    /// # Errors
    ///
    /// The metadata is too large or malformed.
    pub fn open(self) -> Result<(NacosMessage, NacosLogin), GrpcStatus> {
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
        let login = NacosLogin {
            token: token.and_then(|(_, token)| token.parse().ok()),
            received_at: clock::wall().as_secs(),
        };
        Ok((NacosMessage { kind, body }, login))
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

        HeldResponse::try_hold(
            BodyOrigin::External,
            frame::encode(&Self { metadata, body }),
        )
        .map_err(|full| GrpcStatus::new(Code::ResourceExhausted, full.to_string()))
    }
}
