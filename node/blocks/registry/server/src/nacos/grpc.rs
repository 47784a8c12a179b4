//! The two gRPC methods of Nacos: a unary one for all requests, and a stream on which the node
//! pushes changes.
//!
//! Opening the stream begins a session, which holds the client's instances and subscriptions until
//! the stream ends.

use std::sync::Arc;
use std::time::Duration;

use callboard_base::held::SMALL_BODY;
use callboard_base::tasks::TaskKind;
use callboard_http::body::Body;
use callboard_http::error::text;
use callboard_http::grpc::frame::{self, GrpcMessages, UnaryStart};
use callboard_http::grpc::headers::is_grpc;
use callboard_http::grpc::status::GRPC_CONTENT_TYPE;
use callboard_http::grpc::{Code, GrpcStatus};
use callboard_registry_core::nacos::{NacosMessage, NacosRequest};
use futures_util::{StreamExt, stream};
use http::header::CONTENT_TYPE;
use http::{Request, Response, StatusCode};
use http_body_util::StreamBody;
use hyper::body::Frame;
use prost::Message;
use tokio::sync::mpsc;

use super::calls::NacosConnection;
use super::envelope::NacosEnvelope;
use super::stream::{SessionEnd, SessionStream};
use crate::runner::COMPUTE_USER;

/// The largest request in bytes.
const MAX_REQUEST: u64 = 2 << 20;
/// The largest message of a client on its stream.
const MAX_STREAM_MESSAGE: u64 = 32 << 10;
/// How long a client may take for the first message of its stream.
const SETUP_TIMEOUT: Duration = Duration::from_secs(10);

impl NacosConnection {
    /// Handles a gRPC call. For `client`, see
    /// [`ServiceRegistry::client_key`](crate::ServiceRegistry::client_key). The body needs no
    /// limit, because each message has one.
    pub async fn handle(&self, client: String, request: Request<Body>) -> Response<Body> {
        let (head, body) = request.into_parts();
        if !head.headers.get(CONTENT_TYPE).is_some_and(is_grpc) {
            return text(
                StatusCode::UNSUPPORTED_MEDIA_TYPE,
                "this port speaks gRPC with clients of Nacos\n",
            );
        }

        let result = match head.uri.path() {
            "/Request/request" => self.handle_unary(body).await,
            "/BiRequestStream/requestBiStream" => self.open_stream(client, body).await,
            _ => Err(GrpcStatus::new(
                Code::Unimplemented,
                "this port serves only clients of Nacos",
            )),
        };
        match result {
            Ok(body) => {
                let mut response = Response::new(body);
                response
                    .headers_mut()
                    .insert(CONTENT_TYPE, GRPC_CONTENT_TYPE);
                response
            }
            Err(status) => status.into_response(),
        }
    }

    async fn handle_unary(&self, body: Body) -> Result<Body, GrpcStatus> {
        let start = UnaryStart::read(body, SMALL_BODY).await?;

        // Only a client that has logged in may send a large message. Its token is at the start.
        if start.bytes().len() as u64 > SMALL_BODY {
            let (message, login) = NacosEnvelope::from_start(start.bytes()).open()?;
            if let Err(refusal) = login.check(&self.sessions.parts.router.settings.get()) {
                start.discard().await;
                return unary_response(message.response(Err(refusal)));
            }
        }

        let request = start.finish(MAX_REQUEST).await;
        if let Err(frame::Error::TooLarge { .. }) = request {
            return Err(GrpcStatus::new(
                Code::ResourceExhausted,
                format!("a request has {MAX_REQUEST} bytes at most"),
            ));
        }

        // An envelope has no repeated field, so it needs no memory beyond its bytes.
        let envelope = NacosEnvelope::decode(request?).map_err(frame::Error::from)?;
        let (message, login) = envelope.open()?;
        let result = self.handle_message(&message, &login).await;
        unary_response(message.response(result))
    }

    /// Opens a session, which replaces the connection's previous one, and returns its stream of
    /// pushes.
    async fn open_stream(&self, client: String, body: Body) -> Result<Body, GrpcStatus> {
        let parts = &self.sessions.parts;
        let mut messages = GrpcMessages::new(body, MAX_STREAM_MESSAGE);
        let setup = tokio::time::timeout(SETUP_TIMEOUT, self.read_first_request(&mut messages));
        let Some(Ok(Some(NacosRequest::Setup { wants_ack }))) =
            parts.context.shutdown.run_until_cancelled(setup).await
        else {
            return Err(GrpcStatus::new(
                Code::InvalidArgument,
                "the stream must begin with a ConnectionSetupRequest",
            ));
        };
        let ack = if wants_ack {
            Some(NacosEnvelope::frame(NacosMessage::setup_ack())?)
        } else {
            None
        };

        let is_internal = false;
        parts
            .router
            .readiness
            .wait(is_internal)
            .await
            .map_err(|reason| GrpcStatus::new(Code::Unavailable, reason))?;

        let too_many = || {
            GrpcStatus::new(
                Code::ResourceExhausted,
                "this address has too many connections",
            )
        };
        let session = self
            .sessions
            .open(client, self.audience)
            .ok_or_else(too_many)?;
        let previous = self.session.send_replace(Some(Arc::downgrade(&session)));
        if let Some(previous) = previous.and_then(|weak| weak.upgrade()) {
            previous.dismissed.cancel();
        }

        let (frames, mut pushed) = mpsc::channel(1);
        let sessions = self.sessions.clone();
        parts
            .context
            .tasks
            .spawn(TaskKind::Work, "nacos-session", async move {
                let end = SessionStream {
                    session: &session,
                    frames,
                }
                .run(messages)
                .await;
                tracing::debug!(
                    client = %session.client,
                    ?end,
                    "the session of a client of Nacos has ended"
                );
                sessions.close(&session);
                // A dismissed client keeps its instances, to take them over when it reconnects.
                if end == SessionEnd::Left {
                    sessions
                        .parts
                        .context
                        .shutdown
                        .run_until_cancelled(session.withdraw())
                        .await;
                }
            });

        let frames = stream::iter(ack)
            .chain(stream::poll_fn(move |cx| pushed.poll_recv(cx)))
            .map(Frame::data);
        let status = GrpcStatus::new(Code::Unavailable, "the session has ended: connect again");
        let end = Frame::trailers(status.into_trailers());
        Ok(Body::stream(StreamBody::new(
            frames.chain(stream::iter([end])).map(Ok),
        )))
    }

    async fn read_first_request(&self, messages: &mut GrpcMessages) -> Option<NacosRequest> {
        let pool = self.sessions.parts.context.tasks.external_compute();
        let (message, _) = messages
            .next::<NacosEnvelope>(pool, COMPUTE_USER)
            .await
            .ok()??
            .open()
            .ok()?;
        self.parse(&message).await.ok()
    }
}

fn unary_response(message: NacosMessage) -> Result<Body, GrpcStatus> {
    Ok(Body::with_trailers(
        NacosEnvelope::frame(message)?,
        GrpcStatus::new(Code::Ok, "").into_trailers(),
    ))
}
