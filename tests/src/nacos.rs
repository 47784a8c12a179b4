//! A minimal client for the registry's Nacos API that sends single messages. Unlike a real client,
//! it never reconnects.

use std::collections::BTreeMap;

use callboard_proto::Any;
use http::uri::PathAndQuery;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::client::Grpc;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Streaming};
use tonic_prost::ProstCodec;

use crate::ports;
use crate::wait::TIMEOUT;

/// Nacos clients expect gRPC at this distance above the HTTP port.
const GRPC_OFFSET: u16 = 1_000;

/// Returns a free port for `--nacos-port`, whose gRPC port is free too.
pub fn free_port() -> u16 {
    ports::free_pair(GRPC_OFFSET)
}

#[derive(Clone, PartialEq, prost::Message)]
struct NacosPayload {
    #[prost(message, required, tag = "2")]
    metadata: PayloadMetadata,
    #[prost(message, required, tag = "3")]
    body: Any,
}

#[derive(Clone, PartialEq, prost::Message)]
struct PayloadMetadata {
    #[prost(string, tag = "3")]
    kind: String,
    #[prost(btree_map = "string, string", tag = "7")]
    headers: BTreeMap<String, String>,
}

impl NacosPayload {
    fn new(kind: &str, token: &str, body: &Value) -> Self {
        let headers = [("accessToken".to_owned(), token.to_owned())].into();
        let body = Any {
            type_url: String::new(),
            value: body.to_string().into(),
        };
        Self {
            metadata: PayloadMetadata {
                kind: format!("{kind}Request"),
                headers,
            },
            body,
        }
    }

    fn json(&self) -> Value {
        serde_json::from_slice(&self.body.value).expect("a body is JSON")
    }
}

/// A gRPC connection to a node's Nacos API. Dropping it ends its stream.
pub struct NacosClient {
    pub token: String,
    grpc: Grpc<Channel>,
    sender: mpsc::Sender<NacosPayload>,
    pushes: Streaming<NacosPayload>,
}

impl NacosClient {
    /// Connects and opens the push stream. `port` is the value of `--nacos-port`.
    pub async fn connect(port: u16) -> Self {
        let endpoint = Endpoint::try_from(format!("http://127.0.0.1:{}", port + GRPC_OFFSET))
            .expect("an address");
        let mut grpc = Grpc::new(endpoint.connect().await.expect("the port is open"));

        let (sender, stream) = mpsc::channel(1);
        sender
            .send(NacosPayload::new("ConnectionSetup", "", &json!({})))
            .await
            .expect("the stream is open");

        grpc.ready().await.expect("a connection");
        let path = PathAndQuery::from_static("/BiRequestStream/requestBiStream");
        let pushes = grpc
            .streaming(
                Request::new(ReceiverStream::new(stream)),
                path,
                ProstCodec::default(),
            )
            .await;

        Self {
            token: String::new(),
            grpc,
            sender,
            pushes: pushes.expect("a stream").into_inner(),
        }
    }

    /// Sends a request and returns the response body. `kind` is the type name without the suffix
    /// `Request`.
    pub async fn request(&mut self, kind: &str, body: Value) -> Value {
        self.grpc.ready().await.expect("a connection");
        let request = Request::new(NacosPayload::new(kind, &self.token, &body));
        let response = self.grpc.unary(
            request,
            PathAndQuery::from_static("/Request/request"),
            ProstCodec::default(),
        );
        NacosPayload::json(response.await.expect("a response").get_ref())
    }

    /// Sends a request that must succeed.
    pub async fn request_ok(&mut self, kind: &str, body: Value) -> Value {
        let response = self.request(kind, body).await;
        assert_eq!(response["resultCode"], 200, "{kind}: {response}");
        response
    }

    /// Waits for the next pushed change, acknowledging liveness probes meanwhile. Returns `None` if
    /// the node has ended the stream.
    pub async fn next_push(&mut self) -> Option<Value> {
        let next = async {
            loop {
                let push = self.pushes.message().await.ok()??;
                self.sender
                    .send(NacosPayload::new("PushAck", "", &json!({})))
                    .await
                    .ok()?;
                if push.metadata.kind != "ClientDetectionRequest" {
                    return Some(push.json());
                }
            }
        };

        tokio::time::timeout(TIMEOUT * 4, next)
            .await
            .expect("a push, or the end of the stream")
    }
}
