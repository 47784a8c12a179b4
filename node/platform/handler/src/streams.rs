//! Helpers for streaming gRPC calls, such as subscriptions. Clients keep these open indefinitely,
//! so the node must end them itself when it stops.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use callboard_http::body;
use callboard_http::body::Body;
use callboard_http::grpc::status::GRPC_CONTENT_TYPE;
use callboard_http::grpc::{Code, GrpcStatus, frame};
use futures_util::{Stream, StreamExt};
use http::Response;
use http::header::CONTENT_TYPE;
use http_body::Frame;
use http_body_util::{BodyStream, StreamBody};
use prost::Message;
use tokio::sync::watch;

use crate::context::{HandlerContext, NodePhase};

/// How long to wait for the first message of an app.
const FIRST_MESSAGE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long to wait for the first message while the node drains. It may already be in transit.
const DRAIN_GRACE_PERIOD: Duration = Duration::from_secs(1);

/// Waits until `read` yields the first message of a subscription. An idle stream does not delay the
/// shutdown of the node.
///
/// # Errors
///
/// The message cannot be read or does not arrive in time, or the node stops.
pub async fn first_message<M>(
    node: &HandlerContext,
    read: impl Future<Output = Result<M, frame::Error>>,
) -> Result<M, GrpcStatus> {
    let shutdown = async {
        wait_for_drain(node.phase.clone()).await;
        let closed = node.closing.cancelled();
        let _elapsed = tokio::time::timeout(DRAIN_GRACE_PERIOD, closed).await;
    };

    tokio::select! {
        biased;
        first = tokio::time::timeout(FIRST_MESSAGE_TIMEOUT, read) => match first {
            Ok(first) => first.map_err(GrpcStatus::from),
            Err(_) => Err(GrpcStatus::new(
                Code::DeadlineExceeded,
                "the initial request did not come",
            )),
        },
        () = shutdown => Err(ended_by_node()),
    }
}

/// Ends a client's stream of messages when the node drains. Tools keep their stream open between
/// requests, and would otherwise delay the shutdown.
pub fn until_draining(node: &HandlerContext, messages: Body) -> Body {
    Body::stream(StreamBody::new(
        BodyStream::new(messages).take_until(wait_for_drain(node.phase.clone())),
    ))
}

async fn wait_for_drain(mut phase: watch::Receiver<NodePhase>) {
    // An error means that the node is gone, which ends the wait too.
    let _ = phase.wait_for(|phase| *phase == NodePhase::Draining).await;
}

/// Builds a response with the message `first`, then the messages of `next`. It ends with the first
/// status in `next`, or with [`ended_by_node`] if there is none.
pub fn response<M, S>(first: Option<M>, next: S) -> Response<Body>
where
    M: Message + Unpin + 'static,
    S: Stream<Item = Result<M, GrpcStatus>> + Send + Unpin + 'static,
{
    let mut response = Response::new(Body::stream(StreamedMessages {
        first,
        next,
        ended: false,
    }));
    response
        .headers_mut()
        .insert(CONTENT_TYPE, GRPC_CONTENT_TYPE);
    response
}

/// Returns the status that makes apps open a new stream.
pub fn ended_by_node() -> GrpcStatus {
    GrpcStatus::new(Code::Unavailable, "the node has ended the stream")
}

/// A response body of gRPC messages, with the final status as its trailers.
struct StreamedMessages<M, S> {
    first: Option<M>,
    next: S,
    ended: bool,
}

impl<M: Message + Unpin, S: Stream<Item = Result<M, GrpcStatus>> + Unpin> http_body::Body
    for StreamedMessages<M, S>
{
    type Data = Bytes;
    type Error = body::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, body::Error>>> {
        if self.ended {
            return Poll::Ready(None);
        }

        let message = match self.first.take() {
            Some(first) => Ok(first),
            None => std::task::ready!(self.next.poll_next_unpin(cx))
                .unwrap_or_else(|| Err(ended_by_node())),
        };

        let frame = match message {
            Ok(message) => Frame::data(frame::encode(&message)),
            Err(status) => {
                self.ended = true;
                Frame::trailers(status.into_trailers())
            }
        };
        Poll::Ready(Some(Ok(frame)))
    }
}
