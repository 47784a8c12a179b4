//! Forwards calls of the gRPC API.
//!
//! Every request of Dapr names its Component or app in field 1; a stream does so in field 1 of the
//! options in its first message. So the node needs no schema of the APIs that it lacks, and fields
//! that it does not know reach daprd.
//!
//! Source: `dapr/proto/runtime/v1` of Dapr 1.19.

use std::future::ready;

use bytes::Bytes;
use callboard_handler::{streams, unary};
use callboard_http::body::Body;
use callboard_http::error::ApiError;
use callboard_http::grpc::{Code, GrpcStatus, frame, status};
use callboard_invoke::access::is_callback_method;
use callboard_invoke::headers::CALLEE_APP_ID;
use callboard_invoke::target::APP_ID;
use callboard_proto::dapr::runtime::subscribe_topic_events_request_alpha1::SubscribeTopicEventsRequestType;
use callboard_proto::dapr::runtime::{
    BulkPublishRequest, GetBulkSecretResponse, GetSecretRequest, PublishEventRequest,
    SubscribeTopicEventsRequestAlpha1,
};
use callboard_resources::FORWARDED_ACTOR_ADVICE;
use callboard_resources::api::ApiProtocol;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use http::{Request, Response};
use http_body::Frame;
use http_body_util::{BodyStream, StreamBody};
use prost::{Message, Name};

use crate::forwarder::DaprForwarder;
use crate::rules::{self, ComponentAccess};

/// A kind of gRPC call that names a Component or an app.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ForwardableRpc {
    /// A call of an app's own service. Its metadata names the app.
    Proxied,
    /// `InvokeService`.
    Invoke,
    /// `PublishEvent`.
    Publish,
    /// `BulkPublishEvent`.
    BulkPublish,
    /// `SubscribeTopicEvents`.
    SubscribeTopic,
    /// `SubscribeConfiguration`.
    SubscribeConfiguration,
    /// `GetSecret`.
    Secret,
    /// `GetBulkSecret`.
    AllSecrets,
    /// `ExecuteStateTransaction`.
    Transaction,
    /// `Encrypt`, `Decrypt` or `SetBinaryFile`.
    UploadStream,
    /// Any other call of a Component with one request message.
    Unary,
}

impl ForwardableRpc {
    fn streams_requests(self) -> bool {
        matches!(self, Self::SubscribeTopic | Self::UploadStream)
    }

    /// Returns the Component or app that the first message names, or `None` if it is malformed.
    fn target(self, message: &[u8]) -> Option<String> {
        let named = if self.streams_requests() {
            StreamOpening::decode(message).ok()?.options?
        } else {
            NamedRequest::decode(message).ok()?
        };
        Some(named.name)
    }

    /// Reads what a call for the Component `name` does, and refuses metadata that daprd ignores.
    fn access(self, name: &str, message: Bytes) -> Result<ComponentAccess, ApiError> {
        Ok(match self {
            Self::Publish => {
                let request: PublishEventRequest = decode(message)?;
                rules::refuse_idempotency_key(name, request.metadata.keys())?;
                ComponentAccess::Publish(request.topic)
            }
            Self::BulkPublish => {
                let request: BulkPublishRequest = decode(message)?;
                rules::refuse_idempotency_key(name, request.metadata.keys())?;
                for entry in &request.entries {
                    rules::refuse_idempotency_key(name, entry.metadata.keys())?;
                }
                ComponentAccess::Publish(request.topic)
            }
            Self::SubscribeTopic => {
                let request: SubscribeTopicEventsRequestAlpha1 = decode(message)?;
                let Some(SubscribeTopicEventsRequestType::InitialRequest(initial)) =
                    request.subscribe_topic_events_request_type
                else {
                    return Err(ApiError::bad_request("initial request is required"));
                };
                if initial
                    .metadata
                    .keys()
                    .any(|key| key.eq_ignore_ascii_case("actorType"))
                {
                    return Err(ApiError::bad_request(format!(
                        "{name}: {FORWARDED_ACTOR_ADVICE}"
                    )));
                }
                ComponentAccess::Subscribe(initial.topic)
            }
            Self::Secret => ComponentAccess::Secret(decode::<GetSecretRequest>(message)?.key),
            Self::AllSecrets => ComponentAccess::AllSecrets,
            Self::Transaction => ComponentAccess::Transaction,
            Self::Proxied
            | Self::Invoke
            | Self::SubscribeConfiguration
            | Self::UploadStream
            | Self::Unary => ComponentAccess::Other,
        })
    }
}

/// The field that all requests have in common.
#[derive(Message)]
struct NamedRequest {
    #[prost(string, tag = "1")]
    name: String,
}

/// The field that the first messages of all streams have in common.
#[derive(Message)]
struct StreamOpening {
    #[prost(message, optional, tag = "1")]
    options: Option<NamedRequest>,
}

impl DaprForwarder {
    /// Takes and forwards a call if it names a forwarded Component or app.
    ///
    /// Returns `None` for any other call, whose `request` then still yields all its messages.
    pub fn try_grpc<'a>(
        &'a self,
        rpc: ForwardableRpc,
        request: &'a mut Request<Body>,
    ) -> BoxFuture<'a, Option<Response<Body>>> {
        Box::pin(async move {
            if rpc == ForwardableRpc::Proxied {
                return self.try_proxied(request).await;
            }

            let message = match self.peek_message(rpc, request.body_mut()).await {
                Ok(message) => message,
                Err(status) => return Some(status.into_response()),
            };
            let name = rpc.target(&message)?;
            let result = if rpc == ForwardableRpc::Invoke && self.has_app(&name) {
                self.send(ApiProtocol::Grpc, &name, take_dapr_call(request))
                    .await
            } else if rpc != ForwardableRpc::Invoke && self.has_component(&name) {
                self.check_and_send_grpc(rpc, &name, message, take_dapr_call(request))
                    .await
            } else {
                return None;
            };
            Some(result.unwrap_or_else(unary::error_response))
        })
    }

    async fn try_proxied(&self, request: &mut Request<Body>) -> Option<Response<Body>> {
        // The node's own proxy refuses these.
        if is_callback_method(request.uri().path()) {
            return None;
        }

        let headers = request.headers_mut();
        let callee = headers.get(CALLEE_APP_ID).or(headers.get(APP_ID))?.clone();
        let target = callee.to_str().ok().filter(|target| self.has_app(target))?;

        // daprd must see no other app than the checked one.
        headers.remove(CALLEE_APP_ID);
        headers.insert(APP_ID, callee.clone());
        let result = self
            .send(ApiProtocol::Grpc, target, std::mem::take(request))
            .await;
        Some(result.unwrap_or_else(unary::error_response))
    }

    /// Returns the first message of `body` without consuming it.
    async fn peek_message(
        &self,
        rpc: ForwardableRpc,
        body: &mut Body,
    ) -> Result<Bytes, GrpcStatus> {
        let limit = self.node.config.http.max_body;
        let mut incoming = std::mem::take(body);

        let read;
        if rpc.streams_requests() {
            let reading = frame::read_through_first(&mut incoming, limit);
            read = streams::first_message(&self.node, reading).await?;
            let replayed = stream::iter([Ok(Frame::data(read.clone()))]);
            *body = Body::stream(StreamBody::new(replayed.chain(BodyStream::new(incoming))));
        } else {
            read = frame::with_prefix(&frame::read_unary(incoming, limit).await?);
            *body = Body::full(read.clone());
        }
        Ok(frame::extract_message(read, limit)?)
    }

    async fn check_and_send_grpc(
        &self,
        rpc: ForwardableRpc,
        name: &str,
        message: Bytes,
        request: Request<Body>,
    ) -> Result<Response<Body>, ApiError> {
        let resources = self.node.resources.current();
        let access = rpc.access(name, message)?;
        rules::check(&resources, name, &access)?;
        rules::refuse_idempotency_key(name, request.headers().keys())?;

        let is_subscription = matches!(
            rpc,
            ForwardableRpc::SubscribeTopic | ForwardableRpc::SubscribeConfiguration
        );
        // After a broken stream, Python's SDK waits for the node's health and tries only once.
        if is_subscription {
            self.wait_for_grpc_port().await;
        }

        let response = self.send(ApiProtocol::Grpc, name, request).await?;
        if let Some(code) = status::code_from_headers(response.headers()) {
            if matches!(code, Code::Internal | Code::Unavailable | Code::Unknown) {
                self.on_server_error(name, &access);
            }
            return Ok(response.map(|_| Body::empty()));
        }
        if is_subscription {
            return Ok(response.map(|events| self.until_closing(events)));
        }
        let scopes = &resources.configuration.secrets;
        if rpc != ForwardableRpc::AllSecrets || !scopes.restricts(name) {
            return Ok(response);
        }

        let limit = self.node.config.http.max_body;
        let (head, body) = response.into_parts();
        let message = frame::read_unary(body, limit).await.ok();
        let mut secrets: GetBulkSecretResponse = message
            .and_then(|message| decode(message).ok())
            .ok_or_else(|| rules::unreadable_secrets(name))?;
        secrets.data.retain(|key, _| scopes.allows(name, key));
        Ok(unary::ok_response(&secrets, head.headers, limit))
    }

    /// Ends a subscription when the node closes or daprd is lost, with the status that makes an SDK
    /// subscribe again. Trailers from daprd come before that status, and end the body.
    fn until_closing(&self, events: Body) -> Body {
        let ended = Frame::trailers(streams::ended_by_node().into_trailers());
        let frames = BodyStream::new(events)
            .take_while(|frame| ready(frame.is_ok()))
            .take_until(self.node.closing.clone().cancelled_owned())
            .chain(stream::iter([Ok(ended)]));
        Body::stream(StreamBody::new(frames))
    }
}

/// Takes a call of the Dapr service, without the metadata that names an app: daprd would pass a
/// method that it does not know to that app.
fn take_dapr_call(request: &mut Request<Body>) -> Request<Body> {
    request.headers_mut().remove(APP_ID);
    request.headers_mut().remove(CALLEE_APP_ID);
    std::mem::take(request)
}

fn decode<M: Name + Default>(message: Bytes) -> Result<M, ApiError> {
    match frame::decode(message) {
        Ok((message, _memory)) => Ok(message),
        Err(error) => Err(ApiError::bad_request(&error).with_grpc(error.code())),
    }
}

#[cfg(test)]
mod tests {
    use callboard_proto::dapr::runtime::BulkPublishRequestEntry;

    use super::*;

    #[test]
    fn an_entry_of_a_bulk_publish_takes_no_idempotency_key() {
        for (name, is_allowed) in [("partitionKey", true), ("callboard-idempotency-key", false)] {
            let entry = BulkPublishRequestEntry {
                metadata: [(name.to_owned(), "1".to_owned())].into(),
                ..Default::default()
            };
            let request = BulkPublishRequest {
                entries: vec![entry],
                ..Default::default()
            };

            let access = ForwardableRpc::BulkPublish.access("bus", request.encode_to_vec().into());
            assert_eq!(access.is_ok(), is_allowed, "{name}");
        }
    }

    #[test]
    fn the_last_name_in_a_message_counts_as_it_does_in_daprd() {
        let unary = ForwardableRpc::Unary.target(b"\x0a\x01a\x12\x01k\x0a\x01b");
        assert_eq!(unary.as_deref(), Some("b"));
        let stream = ForwardableRpc::UploadStream.target(b"\x0a\x03\x0a\x01a\x0a\x03\x0a\x01b");
        assert_eq!(stream.as_deref(), Some("b"));
        assert_eq!(ForwardableRpc::Unary.target(b"\x0a\x01a\x0a\x05b"), None);
    }
}
